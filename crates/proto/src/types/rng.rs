//! Random numbers from a caller-supplied source.
//!
//! The library needs randomness for ids and nonces, which must never repeat, and for jitter. Each
//! store handle draws all its random numbers from one [`Randomness`]: the operating system in
//! production, or [`SeededRandomness`] in a reproducible simulation.

use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// A source of random numbers, injected so that simulations are reproducible.
pub trait Randomness: Send + Sync + fmt::Debug + 'static {
    /// Returns 128 fresh random bits.
    fn bits(&self) -> u128;

    /// Returns a uniformly distributed duration from zero to `max` inclusive. Calls
    /// [`bits`](Self::bits) once.
    fn up_to(&self, max: Duration) -> Duration {
        let max_nanos = u64::try_from(max.as_nanos()).unwrap_or(u64::MAX);

        // Treat 64 random bits as a fraction in [0, 1), and multiply it by the number of possible
        // results. The product fits in 128 bits, and its upper half is the integer part. The bias
        // is at most 2^-64 per result.
        let fraction = u128::from(self.bits() as u64);
        let possible_results = u128::from(max_nanos) + 1;
        let nanos = (fraction * possible_results) >> 64;
        Duration::from_nanos(nanos as u64)
    }
}

/// A deterministic generator, using SplitMix64 (Steele, Lea and Flood 2014). For simulations only.
#[derive(Debug)]
pub struct SeededRandomness {
    state: Mutex<u64>,
}

impl SeededRandomness {
    /// Creates a generator whose output is determined by `seed`.
    pub fn new(seed: u64) -> Self {
        Self { state: Mutex::new(seed) }
    }
}

impl Randomness for SeededRandomness {
    fn bits(&self) -> u128 {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let high = u128::from(split_mix_64(&mut state));
        let low = u128::from(split_mix_64(&mut state));
        (high << 64) | low
    }
}

/// Advances `state` by one SplitMix64 step, and returns the next 64 bits. The constants come from
/// the published algorithm.
fn split_mix_64(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);

    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}

/// Always returns the same bits. 0 gives the shortest delay, and `u128::MAX` the longest.
#[cfg(test)]
#[derive(Debug)]
pub(crate) struct Always(pub(crate) u128);

#[cfg(test)]
impl Randomness for Always {
    fn bits(&self) -> u128 {
        let Self(bits) = self;
        *bits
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
