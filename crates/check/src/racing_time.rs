//! [`RacingTime`] ends a series of races early on a slow store.

use std::time::Duration;

/// The time that a series of races has left.
///
/// A round counts for at most a fifth of the whole. Our clocks keep running while a process is
/// frozen, as a serverless function is between invocations, and one freeze must not end the series.
#[derive(Debug)]
pub struct RacingTime {
    left: Duration,
    longest_round: Duration,
    round_began: Duration,
}

impl RacingTime {
    /// Starts the first round at `now`, which is the time since any fixed moment.
    pub fn new(whole: Duration, now: Duration) -> Self {
        Self { left: whole, longest_round: whole / 5, round_began: now }
    }

    /// Ends a round at `now`, and returns whether there's time for another.
    pub fn end_round(&mut self, now: Duration) -> bool {
        let took = now.saturating_sub(self.round_began);
        self.round_began = now;
        self.left = self.left.saturating_sub(took.min(self.longest_round));
        !self.left.is_zero()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many rounds run in 15 s, if each takes as many seconds as `took` says.
    fn rounds(took: impl Fn(u64) -> u64) -> u64 {
        let mut time = RacingTime::new(Duration::from_secs(15), Duration::ZERO);
        let (mut rounds, mut now) = (1, took(0));
        while time.end_round(Duration::from_secs(now)) {
            now += took(rounds);
            rounds += 1;
        }
        rounds
    }

    #[test]
    fn slow_store_ends_the_series_but_one_freeze_does_not() {
        assert_eq!(rounds(|_| 1), 15);
        assert_eq!(rounds(|round| if round == 0 { 3600 } else { 1 }), 13);
        assert_eq!(rounds(|_| 10), 5);
    }
}
