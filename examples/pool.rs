//! A pool of permits, each of which is a plain lock. Here, jobs share a few test databases.
//!
//! Unlike a semaphore, a pool tells a job *which* permit it has, and spreads its writes over many
//! records, so it can serve a busy service. Create one pool per process, and share it between
//! tasks. Every process must use the same names.
//!
//! A call tries at least three permits, unless the store fails. After that, the timeout works like
//! a lock's: once it has passed, no new try starts, but a try in flight finishes. A short timeout
//! leaves time for only a few tries, so a call can be refused while some permits are free.
//!
//! Run with `cargo run --example pool`.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use leaselock::{Error, ErrorKind, Lock, LockGuard, Result, Store};
use tokio::task::JoinSet;

/// The timeout of one try. With zero, a try would keep retrying a failing store, whatever the
/// pool's timeout.
const ONE_TRY: Duration = Duration::from_millis(1);
/// How many permits to try before the timeout counts. One busy permit can use up a short timeout.
const MIN_TRIES: usize = 3;
/// The average delay between rounds. Each round of a full pool reads every permit's record.
const PAUSE: Duration = Duration::from_millis(500);

pub(crate) struct Pool {
    store: Store,
    locks: Vec<Lock>,
    /// The indices of the permits that this process has released and not tried since, latest last.
    released: Mutex<Vec<usize>>,
}

impl Pool {
    pub(crate) fn new(store: &Store, locks: impl IntoIterator<Item = Lock>) -> Result<Self> {
        let locks = Vec::from_iter(locks);
        if locks.is_empty() {
            return Err(Error::new(ErrorKind::InvalidOptions, "a pool needs at least one lock"));
        }
        Ok(Self { store: store.clone(), locks, released: Mutex::default() })
    }

    /// Runs `work` under any free permit, as [`Lock::with`] does. [`LockGuard::name`] says which.
    ///
    /// # Errors
    /// After `timeout`, fails with the last try's error: `Busy` if that permit was busy, or
    /// `Unavailable`. If the lease is lost, cancels the work and fails with `Lost`.
    ///
    /// # Cancel safety
    /// Dropping the future releases the permit in the background.
    pub(crate) async fn with<T, E: From<Error>>(
        &self,
        timeout: Duration,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> Result<T, E> {
        let (index, guard) = self.acquire(timeout).await?;
        let outcome = guard.with(work).await;
        self.released().push(index);
        outcome
    }

    async fn acquire(&self, timeout: Duration) -> Result<(usize, LockGuard)> {
        let now = || self.store.clock().now().boot;
        let began = now();
        let time_left = || timeout.saturating_sub(now().since(began));
        let mut tries = 0;
        loop {
            for index in self.start_round() {
                self.released().retain(|released| *released != index);
                // This also takes over from a crashed holder once its lease has expired.
                let error = match self.locks[index].acquire_timeout(ONE_TRY).await {
                    Ok(guard) => return Ok((index, guard)),
                    Err(error) => error,
                };
                tries += 1;

                let is_busy = error.kind() == ErrorKind::Busy;
                // A failing store gets no extra tries, because each can take seconds.
                let owes_a_try = is_busy && tries < MIN_TRIES.min(self.locks.len());
                let can_wait = (is_busy || error.is_transient()) && !time_left().is_zero();
                if !owes_a_try && !can_wait {
                    return Err(error);
                }
            }
            // Jitter keeps waiters from retrying in lockstep.
            let pause = PAUSE.mul_f64(0.5 + self.store.random());
            self.store.sleep(pause.min(time_left())).await?;
        }
    }

    /// Returns our last permit, then the others in random order.
    ///
    /// The last permit is probably still free, and acquiring it again needs no read. We take it out
    /// of `released`, so a concurrent call starts with the one before it.
    fn start_round(&self) -> Vec<usize> {
        let last = self.released().pop();
        let mut order = Vec::from_iter(0..self.locks.len());
        order.sort_by_cached_key(|index| (Some(*index) != last, self.store.random().to_bits()));
        order
    }

    fn released(&self) -> MutexGuard<'_, Vec<usize>> {
        self.released.lock().expect("nothing panics under this mutex")
    }
}

async fn run_job(job: u32, pool: Arc<Pool>, store: Store) -> Result<()> {
    pool.with(Duration::from_secs(30), async move |guard| {
        println!("job {job} uses {}", guard.name());
        store.sleep(Duration::from_millis(50)).await
    })
    .await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let store = leaselock::open("memory:///").await?;
    let databases = ["test-db/a", "test-db/b", "test-db/c"].map(|name| store.lock(name));
    let pool = Arc::new(Pool::new(&store, databases)?);

    let mut jobs: JoinSet<_> =
        (0..8).map(|job| run_job(job, Arc::clone(&pool), store.clone())).collect();
    while let Some(outcome) = jobs.join_next().await {
        outcome??;
    }
    Ok(())
}
