//! A resource pool: jobs share a few test databases, and each takes whichever is free.
//!
//! A semaphore would limit the number of jobs, but not tell a job *which* database is its own. So
//! each member has a lock. Run it with `cargo run --example pool`.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use leaselock::{Error, ErrorKind, LockGuard, Result, Store};
use tokio::{sync::Mutex, task::JoinSet};

const DATABASES: [&str; 3] = ["test-db/a", "test-db/b", "test-db/c"];
const PATIENCE: Duration = Duration::from_secs(30);
/// Each round reads the record of every member, so choose seconds for a bucket that bills requests.
const PAUSE: Duration = Duration::from_millis(100);

/// Acquires whichever of `names` is free, and [`LockGuard::name`] tells which. After `limit`, it
/// fails with the last refusal: `Busy` if the pool is full, or `Unavailable` if the store is down.
async fn acquire_any(store: &Store, names: &[&str], limit: Duration) -> Result<LockGuard> {
    let mut members: Vec<_> = names.iter().map(|name| store.lock(*name)).collect();
    let mut refusal = Error::new(ErrorKind::Unavailable, "no member of the pool answered in time");
    let search = async {
        loop {
            // Shuffle, or callers that start together would all race for the first member.
            members.sort_by_cached_key(|_| store.random().to_bits());
            for member in &members {
                // This also takes over from a crashed holder, once its lease has expired.
                match member.try_acquire().await {
                    // An outage may end before the limit, just as a hold may.
                    Err(error) if error.kind() == ErrorKind::Busy || error.is_transient() => {
                        refusal = error;
                    }
                    outcome => return outcome,
                }
            }
            // The jitter keeps waiters from coming back in step. They are served in no order.
            store.sleep(PAUSE.mul_f64(0.5 + store.random())).await?;
        }
    };
    // A race keeps the limit even if a request hangs. If the dropped acquisition has got its
    // member, that is released in the background, or expires if the program exits first.
    tokio::select! {
        outcome = search => return outcome,
        slept = store.sleep(limit) => slept?,
    }
    Err(refusal)
}

/// Uses one database for a moment. `in_use` is only there to prove that nobody else does.
async fn run_job(job: u32, store: Store, in_use: Arc<Mutex<HashSet<String>>>) -> Result<()> {
    let guard = acquire_any(&store, &DATABASES, PATIENCE).await?;
    let database = guard.name();
    assert!(in_use.lock().await.insert(database.to_owned()), "two jobs use {database}");
    println!("job {job} uses {database}");
    // `run` stops the work if the lease is lost, because another job may then get this database.
    guard.run(store.sleep(Duration::from_millis(50))).await??;
    in_use.lock().await.remove(database);
    guard.release().await?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let store = leaselock::open("memory:///").await?;

    let in_use = Arc::default();
    let mut jobs: JoinSet<_> =
        (0..8).map(|job| run_job(job, store.clone(), Arc::clone(&in_use))).collect();
    while let Some(outcome) = jobs.join_next().await {
        outcome??;
    }

    let everything = store.lock_all(DATABASES).acquire().await?;
    let refused = acquire_any(&store, &DATABASES, 20 * PAUSE).await.err().map(|error| error.kind());
    assert_eq!(refused, Some(ErrorKind::Busy), "a full pool must time out");
    println!("the full pool timed out");
    everything.release().await?;

    // To others, a detached lease looks like a crash: nobody renews or releases it.
    let doomed = store.lock(DATABASES[0]).ttl(Duration::from_secs(3)).auto_renew(false);
    doomed.acquire().await?.detach().await?;
    let guard = acquire_any(&store, &DATABASES[..1], PATIENCE).await?;
    println!("{} is back after its holder crashed", guard.name());
    guard.release().await?;
    Ok(())
}
