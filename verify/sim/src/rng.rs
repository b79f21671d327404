//! Independent streams of random numbers, all derived from the run's seed.
//!
//! Each purpose, such as routing a request or delaying a host's timers, has its own stream. With a
//! single stream, one extra draw anywhere would change every later one, and failures would be
//! nearly impossible to shrink.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// Returns the random stream for one purpose. Drawing from it doesn't affect any other stream, so
/// removing a fault from a schedule leaves the rest unchanged.
pub(crate) fn stream(seed: u64, purpose: &[u64]) -> SmallRng {
    SmallRng::seed_from_u64(number(seed, purpose))
}

/// Returns a single random number for one purpose.
pub(crate) fn number(seed: u64, purpose: &[u64]) -> u64 {
    purpose.iter().fold(mixed(seed), |state, part| mixed(state ^ part.wrapping_mul(STEP)))
}

const STEP: u64 = 0x9E37_79B9_7F4A_7C15;

/// SplitMix64 (Steele, Lea and Flood 2014).
fn mixed(state: u64) -> u64 {
    let mut z = state.wrapping_add(STEP);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

/// The kinds of random draw that the simulation uses most.
pub(crate) trait Draw {
    /// Returns true with a probability of `percent` %.
    fn chance(&mut self, percent: u32) -> bool;
    /// Returns a duration from zero to `limit`, inclusive.
    fn up_to(&mut self, limit: Duration) -> Duration;
    /// Returns a duration from `least` to `most`, inclusive.
    fn between(&mut self, least: Duration, most: Duration) -> Duration;
    /// Returns one of `choices`.
    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T;
    /// Returns a number below `limit`.
    fn below(&mut self, limit: usize) -> usize;
    /// Discards one draw, in place of a choice that no longer exists. Otherwise all later draws
    /// would shift and every seed's run would change, including the runs shown in the
    /// documentation.
    fn skip_draw(&mut self);
}

impl Draw for SmallRng {
    fn chance(&mut self, percent: u32) -> bool {
        self.random_range(0..100) < percent
    }

    fn up_to(&mut self, limit: Duration) -> Duration {
        self.between(Duration::ZERO, limit)
    }

    fn between(&mut self, least: Duration, most: Duration) -> Duration {
        let nanos = |duration: Duration| duration.as_nanos() as u64;
        Duration::from_nanos(self.random_range(nanos(least)..=nanos(most.max(least))))
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random_range(0..limit)
    }

    fn skip_draw(&mut self) {
        self.chance(0);
    }
}
