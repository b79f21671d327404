//! Retries read-only calls, such as `inspect` and listings, during a store outage.
//!
//! A record's state machine retries its own requests, but these calls bypass it. Without retries, a
//! single 503 would page whoever monitors the store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use proto::types::backoff::{Backoff, RETRYING};
use proto::types::error::{Error, Result};
use proto::types::rng::Randomness;

use crate::runtime::clock::{BootTime, Clock};
use crate::runtime::log_queue::log_later;

/// How long to keep retrying. An acquisition without a timeout tolerates an outage of the same
/// length.
const MAX_OUTAGE: Duration = Duration::from_secs(30);

/// Log the cause after this many failures, so that a user with a wrong address sees it before the
/// retries run out.
const FAILURES_BEFORE_WARNING: u32 = 4;

/// What a reader does after a transient error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnOutage {
    /// Retry until [`MAX_OUTAGE`] has elapsed since the first attempt started.
    Retry,
    /// Return the error.
    Fail,
}

/// Retry state shared by all readers of one store. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ReadRetrier {
    clock: Arc<dyn Clock>,
    rng: Arc<dyn Randomness>,
    /// We warn only once, because a listing can have about a hundred reads that fail together.
    has_warned: Arc<AtomicBool>,
}

/// Tracks the attempts of a single read.
#[derive(Debug)]
pub struct Attempts<'a> {
    retrier: &'a ReadRetrier,
    on_outage: OnOutage,
    began: BootTime,
    backoff: Backoff,
    failures: u32,
}

impl ReadRetrier {
    pub(super) fn new(clock: Arc<dyn Clock>, rng: Arc<dyn Randomness>) -> Self {
        Self { clock, rng, has_warned: Arc::default() }
    }

    /// Calls `read` until it succeeds or fails with an error that shouldn't be retried any further.
    pub async fn read<T, F: Future<Output = Result<T>>>(
        &self,
        on_outage: OnOutage,
        read: impl Fn() -> F,
    ) -> Result<T> {
        let mut attempts = self.begin(on_outage);
        loop {
            match read().await {
                Ok(answer) => return Ok(answer),
                Err(error) => self.clock.sleep_until(attempts.on_failure(error)?).await,
            }
        }
    }

    /// Starts tracking attempts, for a caller that runs its own retry loop.
    pub fn begin(&self, on_outage: OnOutage) -> Attempts<'_> {
        let backoff = Backoff::new(RETRYING, Arc::clone(&self.rng));
        Attempts { retrier: self, on_outage, began: self.clock.now().boot, backoff, failures: 0 }
    }
}

impl Attempts<'_> {
    /// Records a failed attempt. Returns when to retry, or `error` if the caller should give up.
    pub fn on_failure(&mut self, error: Error) -> Result<BootTime> {
        let now = self.retrier.clock.now().boot;
        let has_time = self.on_outage == OnOutage::Retry && now.since(self.began) < MAX_OUTAGE;
        if !has_time || !error.is_transient() {
            return Err(error);
        }

        self.failures += 1;
        if self.failures == FAILURES_BEFORE_WARNING {
            let has_warned = self.retrier.has_warned.swap(true, Ordering::Relaxed);
            if !has_warned {
                log_later!(
                    WARN,
                    target: "leaselock::outage",
                    "retrying for up to {MAX_OUTAGE:?}: {}",
                    error.without_hint()
                );
            }
        }
        Ok(now.plus(self.backoff.next_delay()))
    }
}
