//! Retry delays: capped exponential backoff with full jitter.
//!
//! The algorithm is "Full Jitter" from Marc Brooker, [Exponential Backoff And Jitter][source] (AWS
//! Architecture Blog, 2015). After `n` earlier delays, the next one is
//!
//! ```text
//! uniform(0, min(cap, first × 2^n))
//! ```
//!
//! The growing upper bound reduces the load on an overloaded store (hazard H13). The jitter spreads
//! out processes that failed at the same moment, such as the losers of a compare-and-swap, which
//! would collide again if they waited equally long.
//!
//! # Why not a crate
//!
//! `backoff` is unmaintained (RUSTSEC-2025-0012). `backon` (1.7) uses a different algorithm, whose
//! jitter *adds* up to 100% to each delay. It also uses its own random number generator, inside an
//! iterator that can't be cloned. That conflicts with two requirements:
//!
//! - Every random number must come from the injected [`Randomness`], so that simulations are
//!   reproducible.
//! - A record's state machine must be plain data that the model checker can clone. It therefore
//!   stores only a count, and calls [`BackoffRange::pause`].
//!
//! [source]: https://aws.amazon.com/blogs/architecture/exponential-backoff-and-jitter/

use std::sync::Arc;
use std::time::Duration;

use crate::types::rng::Randomness;

/// The parameters of a backoff.
#[derive(Clone, Copy, Debug)]
pub struct BackoffRange {
    /// The upper bound on the first delay.
    first: Duration,
    /// The upper bound on every delay.
    cap: Duration,
}

/// Backoff for polling a quorum, or a lock that is being observed.
pub const POLLING: BackoffRange =
    BackoffRange { first: Duration::from_millis(100), cap: Duration::from_secs(3) };

/// Backoff for retrying a failed request.
pub const RETRYING: BackoffRange =
    BackoffRange { first: Duration::from_millis(50), cap: Duration::from_secs(2) };

/// How long to keep retrying a throttled request, regardless of its usual limit on attempts.
///
/// Some stores accept only one write per second to an object, and a few quick attempts could all
/// fall within the same second. Even with the longest [`RETRYING`] delay, this leaves time for an
/// attempt at least two seconds after the first failure.
pub const THROTTLING_RETRY_TIMEOUT: Duration = Duration::from_secs(4);

impl BackoffRange {
    /// Raises the upper bound on the first delay to `first`, but not above the cap.
    ///
    /// Callers pass the store's round-trip time, because much shorter delays wouldn't keep two
    /// processes' attempts from overlapping.
    pub fn at_least(self, first: Duration) -> Self {
        Self { first: first.clamp(self.first, self.cap), ..self }
    }

    /// Returns a random delay, given the number of earlier delays. Draws from `rng` exactly once.
    pub fn pause(self, earlier_delays: u32, rng: &dyn Randomness) -> Duration {
        // Saturate, because a long outage can cause any number of attempts.
        let factor = 2_u32.saturating_pow(earlier_delays);
        let bound = self.first.saturating_mul(factor).min(self.cap);
        rng.up_to(bound)
    }
}

/// An endless sequence of delays for a retry loop. The loop decides when to give up.
#[derive(Debug)]
pub struct Backoff {
    range: BackoffRange,
    earlier_delays: u32,
    rng: Arc<dyn Randomness>,
}

impl Backoff {
    /// Creates a backoff that starts at its first delay.
    pub fn new(range: BackoffRange, rng: Arc<dyn Randomness>) -> Self {
        Self { range, earlier_delays: 0, rng }
    }

    /// Returns the next random delay.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.range.pause(self.earlier_delays, &*self.rng);
        self.earlier_delays = self.earlier_delays.saturating_add(1);
        delay
    }

    /// Restarts the sequence from the first delay.
    pub fn reset(&mut self) {
        self.earlier_delays = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::{Always, SeededRandomness};

    #[test]
    fn bounds_double_up_to_the_cap_until_reset() {
        let mut backoff = Backoff::new(POLLING, Arc::new(Always(u128::MAX)));
        let bounds: Vec<_> = (0..7).map(|_| backoff.next_delay().as_millis()).collect();
        assert_eq!(bounds, [100, 200, 400, 800, 1600, 3000, 3000]);
        backoff.reset();
        assert_eq!(backoff.next_delay().as_millis(), 100);
    }

    #[test]
    fn any_delay_can_be_zero_and_none_exceeds_the_cap() {
        assert_eq!(RETRYING.pause(u32::MAX, &Always(0)), Duration::ZERO);
        assert_eq!(RETRYING.pause(u32::MAX, &Always(u128::MAX)), RETRYING.cap);
    }

    #[test]
    fn first_bound_can_be_raised_up_to_the_cap() {
        let first_bound = |millis| RETRYING.at_least(Duration::from_millis(millis)).first;

        assert_eq!(first_bound(1), RETRYING.first);
        assert_eq!(first_bound(300), Duration::from_millis(300));
        assert_eq!(first_bound(60_000), RETRYING.cap);
    }

    #[test]
    fn delays_have_jitter() {
        let mut backoff = Backoff::new(POLLING, Arc::new(SeededRandomness::new(1)));
        let delays: Vec<_> = (0..50).map(|_| backoff.next_delay()).collect();
        assert!(delays.windows(2).any(|pair| pair[1] < pair[0]));
        assert!(delays.iter().all(|delay| *delay <= POLLING.cap));
    }
}
