//! How long to wait before trying again.

use std::sync::Arc;
use std::time::Duration;

use crate::runtime::rng::Randomness;

/// Bounds of a backoff.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BackoffRange {
    pub(crate) first: Duration,
    pub(crate) cap: Duration,
}

/// Between polls of a held lock.
pub(crate) const POLLING: BackoffRange =
    BackoffRange { first: Duration::from_millis(100), cap: Duration::from_secs(3) };
/// Between attempts of a request that failed.
pub(crate) const RETRYING: BackoffRange =
    BackoffRange { first: Duration::from_millis(50), cap: Duration::from_secs(2) };
/// Between attempts to take a ticket while others write the same record. Short, because a process that
/// acquires and releases the lock all the time must not keep waiters out of the queue for long.
pub(crate) const QUEUEING: BackoffRange =
    BackoffRange { first: Duration::from_millis(2), cap: Duration::from_millis(50) };

impl BackoffRange {
    /// The same with a first bound of at least `time`, up to the cap.
    pub(crate) fn at_least(self, time: Duration) -> Self {
        Self { first: time.clamp(self.first, self.cap), ..self }
    }

    /// The pause after this number of earlier ones.
    pub(crate) fn pause(self, earlier: u32, rng: &dyn Randomness) -> Duration {
        rng.up_to(self.first.saturating_mul(2_u32.saturating_pow(earlier)).min(self.cap))
    }
}

/// Endless exponential backoff with full jitter (Brooker 2015): each delay is uniform between zero and a
/// bound that doubles from the first to the cap.
#[derive(Debug)]
pub(crate) struct Backoff {
    range: BackoffRange,
    pauses: u32,
    rng: Arc<dyn Randomness>,
}

impl Backoff {
    pub(crate) fn new(range: BackoffRange, rng: Arc<dyn Randomness>) -> Self {
        Self { range, pauses: 0, rng }
    }

    pub(crate) fn next(&mut self) -> Duration {
        self.pauses = self.pauses.saturating_add(1);
        self.range.pause(self.pauses - 1, &*self.rng)
    }

    /// Starts again with the first bound.
    pub(crate) fn reset(&mut self) {
        self.pauses = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::rng::{Always, SeededRandomness};

    #[test]
    fn bounds_double_up_to_the_cap_until_reset() {
        let mut backoff = Backoff::new(POLLING, Arc::new(Always(u128::MAX)));
        let bounds: Vec<_> = (0..7).map(|_| backoff.next().as_millis()).collect();
        assert_eq!(bounds, [100, 200, 400, 800, 1600, 3000, 3000]);
        backoff.reset();
        assert_eq!(backoff.next().as_millis(), 100);
    }

    #[test]
    fn delays_have_jitter() {
        let mut backoff = Backoff::new(POLLING, Arc::new(SeededRandomness::new(1)));
        let delays: Vec<_> = (0..50).map(|_| backoff.next()).collect();
        assert!(delays.windows(2).any(|pair| pair[1] < pair[0]));
        assert!(delays.iter().all(|delay| *delay <= POLLING.cap));
    }
}
