//! Keeps the parent supplied with estimates of the whole batch's progress.
//!
//! The library's [`Estimator`] may only spend a share of the call's requests. Every worker
//! therefore publishes its count of requests in shared memory, and the first worker does the
//! estimating for all of them.

use std::convert::Infallible;
use std::io;
use std::num::NonZeroUsize;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use leaselock::Store;
use leaselock::each::{Estimate, Estimator};

use crate::clock::{self, Timestamp};
use crate::sys::process;

/// The shortest time between two estimates for a bar, and for a line a minute.
const BAR_INTERVAL: Duration = Duration::from_secs(2);
const LOG_INTERVAL: Duration = Duration::from_secs(28);

/// We pause for this many times as long as the last estimate took. Listing a directory takes few
/// requests, but much CPU time.
const PAUSE_FACTOR: u32 = 10;

#[derive(Clone, Copy)]
pub(super) struct Estimates {
    /// How many requests each worker has sent.
    requests: &'static [AtomicUsize],
    interval: Duration,
}

impl Estimates {
    /// Allocates the shared memory. Must be called before the workers are forked.
    pub(super) fn new(workers: usize, has_bar: bool) -> io::Result<Self> {
        let count = NonZeroUsize::new(workers).unwrap_or(NonZeroUsize::MIN);
        let interval = if has_bar { BAR_INTERVAL } else { LOG_INTERVAL };
        Ok(Self { requests: process::shared_atomics(count)?, interval })
    }

    /// Does `worker`'s part until the future is dropped, and passes any estimates to `send`.
    pub(super) async fn run(
        self,
        worker: usize,
        store: &Store,
        mut estimator: Estimator,
        send: impl Fn(Estimate),
    ) -> Infallible {
        let mut next = Timestamp::now().plus(self.interval);
        loop {
            clock::sleep(BAR_INTERVAL).await;
            self.requests[worker].store(store.requests_sent() as usize, Relaxed);
            let now = Timestamp::now();
            if worker != 0 || !next.reached(now) {
                continue;
            }

            let requests = self.requests.iter().map(|count| count.load(Relaxed) as u64).sum();
            match estimator.update(requests).await {
                Ok(Some(estimate)) => send(estimate),
                // For example, we may not list. The parent then shows what the workers know.
                Err(error) if !error.is_transient() => std::future::pending().await,
                Ok(None) | Err(_) => {}
            }
            next = now.plus(self.interval.max(now.elapsed() * PAUSE_FACTOR));
        }
    }
}
