//! The only source of random numbers.

use std::fmt;
use std::time::Duration;

use crate::runtime::mutex::Mutex;

/// Injected, so that a simulation can be repeated.
pub trait Randomness: Send + Sync + fmt::Debug + 'static {
    /// 128 fresh random bits.
    fn bits(&self) -> u128;

    /// A uniform duration between zero and `limit`.
    fn up_to(&self, limit: Duration) -> Duration {
        let nanos = u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX);
        // The product of two 64-bit numbers, scaled down: uniform up to a bias of 2^-64.
        let scaled = (u128::from(self.bits() as u64) * (u128::from(nanos) + 1)) >> 64;
        Duration::from_nanos(scaled as u64)
    }
}

/// The operating system's randomness, read for every number: a forked process or a cloned virtual machine
/// must not repeat its parent's nonces (hazard H22).
#[derive(Debug)]
pub(crate) struct SystemRandomness;

impl Randomness for SystemRandomness {
    #[allow(clippy::disallowed_methods, reason = "only this file may")]
    fn bits(&self) -> u128 {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes)
            .expect("the operating system has no randomness: no nonce can be made safely");
        u128::from_ne_bytes(bytes)
    }
}

/// A repeatable sequence: SplitMix64 (Steele, Lea and Flood 2014). For simulations only.
#[derive(Debug)]
pub(crate) struct SeededRandomness(Mutex<u64>);

impl SeededRandomness {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Mutex::new(seed))
    }

    fn next(state: &mut u64) -> u64 {
        *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = *state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }
}

impl Randomness for SeededRandomness {
    fn bits(&self) -> u128 {
        let mut state = self.0.lock();
        let high = u128::from(Self::next(&mut state));
        (high << 64) | u128::from(Self::next(&mut state))
    }
}

/// Always the same bits: 0 gives the shortest pause, and `u128::MAX` the longest.
#[cfg(test)]
#[derive(Debug)]
pub(crate) struct Always(pub(crate) u128);

#[cfg(test)]
impl Randomness for Always {
    fn bits(&self) -> u128 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_seeds_repeat() {
        let draw = |seed| {
            let rng = SeededRandomness::new(seed);
            (rng.bits(), rng.bits())
        };
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
        assert_ne!(draw(1).0, draw(1).1);
    }

    #[test]
    fn durations_fill_the_range_up_to_the_limit() {
        let rng = SeededRandomness::new(3);
        let limit = Duration::from_millis(100);
        let draws: Vec<_> = (0..1000).map(|_| rng.up_to(limit)).collect();
        assert!(draws.iter().all(|draw| *draw <= limit));
        assert!(draws.iter().any(|draw| *draw > limit / 10 * 9));
        assert!(draws.iter().any(|draw| *draw < limit / 10));
        assert_eq!(rng.up_to(Duration::ZERO), Duration::ZERO);
    }
}
