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

/// Endless exponential backoff with full jitter (Brooker 2015): each delay is uniform between zero and a
/// bound that doubles from the first to the cap.
#[derive(Debug)]
pub(crate) struct Backoff {
    range: BackoffRange,
    bound: Duration,
    rng: Arc<dyn Randomness>,
}

impl Backoff {
    pub(crate) fn new(range: BackoffRange, rng: Arc<dyn Randomness>) -> Self {
        Self { range, bound: range.first, rng }
    }

    pub(crate) fn next(&mut self) -> Duration {
        let bound = self.bound;
        self.bound = bound.saturating_mul(2).min(self.range.cap);
        self.rng.up_to(bound)
    }

    /// Starts again with the first bound.
    pub(crate) fn reset(&mut self) {
        self.bound = self.range.first;
    }
}

/// Pauses from the second conflict with other writers on, so that many processes that start at once do not
/// all keep reading and writing.
#[derive(Debug)]
pub(crate) struct ConflictBackoff {
    had_conflict: bool,
    backoff: Backoff,
}

impl ConflictBackoff {
    pub(crate) fn new(range: BackoffRange, rng: Arc<dyn Randomness>) -> Self {
        Self { had_conflict: false, backoff: Backoff::new(range, rng) }
    }

    /// The pause after another refused write.
    pub(crate) fn next(&mut self) -> Option<Duration> {
        std::mem::replace(&mut self.had_conflict, true).then(|| self.backoff.next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::rng::SeededRandomness;

    /// Always the largest allowed delay.
    #[derive(Debug)]
    struct Longest;

    impl Randomness for Longest {
        fn bits(&self) -> u128 {
            u128::MAX
        }
    }

    #[test]
    fn bounds_double_up_to_the_cap_until_reset() {
        let mut backoff = Backoff::new(POLLING, Arc::new(Longest));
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
