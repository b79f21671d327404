//! A resource pool: jobs share a few test databases, and each job takes whichever one is free.
//!
//! A semaphore would limit the number of jobs, but wouldn't tell a job *which* database to use. So
//! each member of the pool has its own lock instead.
//!
//! Run with `cargo run --example pool`.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use leaselock::{Error, ErrorKind, LockGuard, Result, Store};
use tokio::{sync::Mutex, task::JoinSet};

const DATABASES: [&str; 3] = ["test-db/a", "test-db/b", "test-db/c"];
const PATIENCE: Duration = Duration::from_secs(30);
/// The delay between rounds. Each round reads every member's record, so use seconds if your bucket
/// is billed per request.
const PAUSE: Duration = Duration::from_millis(100);

/// Acquires whichever of `names` is free. Use [`LockGuard::name`] to find out which.
///
/// After `limit`, fails with the most recent error: `Busy` if the pool is full, or `Unavailable` if
/// the store is down.
async fn acquire_any(store: &Store, names: &[&str], limit: Duration) -> Result<LockGuard> {
    let mut members: Vec<_> = names.iter().map(|name| store.lock(*name)).collect();
    let mut refusal = Error::new(ErrorKind::Unavailable, "no member of the pool answered in time");
    let search = async {
        loop {
            // Shuffle, so that callers that start together don't all race for the first member.
            members.sort_by_cached_key(|_| store.random().to_bits());
            for member in &members {
                // This also takes over from a crashed holder once its lease has expired.
                match member.try_acquire().await {
                    // Retry transient errors too, since an outage may end before the timeout.
                    Err(error) if error.kind() == ErrorKind::Busy || error.is_transient() => {
                        refusal = error;
                    }
                    outcome => return outcome,
                }
            }
            // Jitter keeps waiters from retrying in lockstep. They're served in no particular
            // order.
            store.sleep(PAUSE.mul_f64(0.5 + store.random())).await?;
        }
    };
    // Race the search against a timer, so that the timeout holds even if a request hangs. If the
    // dropped search had just acquired a member, that lease is released in the background, or
    // expires if the program exits first.
    tokio::select! {
        outcome = search => return outcome,
        slept = store.sleep(limit) => slept?,
    }
    Err(refusal)
}

/// Uses one database briefly. `in_use` exists only to prove that no other job is using it too.
async fn run_job(job: u32, store: Store, in_use: Arc<Mutex<HashSet<String>>>) -> Result<()> {
    let guard = acquire_any(&store, &DATABASES, PATIENCE).await?;
    let database = guard.name();
    assert!(in_use.lock().await.insert(database.to_owned()), "two jobs use {database}");
    println!("job {job} uses {database}");
    // `run` stops the work if the lease is lost, since another job could then get this database.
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

    // Simulate a crash by detaching the lease, so that nothing renews or releases it.
    let doomed = store.lock(DATABASES[0]).ttl(Duration::from_secs(3)).auto_renew(false);
    doomed.acquire().await?.detach().await?;
    let guard = acquire_any(&store, &DATABASES[..1], PATIENCE).await?;
    println!("{} is back after its holder crashed", guard.name());
    guard.release().await?;
    Ok(())
}
