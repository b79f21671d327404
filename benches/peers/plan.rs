//! The size of a run: how many rounds and cycles to measure, and for how long.

use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Plan {
    pub quick: bool,
    /// The number of rounds. Each round runs every competitor once.
    pub rounds: usize,
    /// The number of rounds for slow scenarios.
    pub long_rounds: usize,
    /// Cycles per round on a lock that this process has used before.
    pub warm_cycles: usize,
    /// Cycles per round on new locks.
    pub cold_cycles: usize,
    /// How long to measure a rate for.
    pub window: Duration,
    /// Replaces `window` when contenders may wait seconds for each other.
    pub contention_window: Duration,
    pub handoffs: usize,
    pub takeovers: usize,
    /// How long the `held` scenario holds its locks. This is a multiple of their 10 s renewal
    /// interval.
    pub footprint_window: Duration,
    pub held_locks: usize,
    pub latency_rounds: usize,
    pub latency_cycles: usize,
    pub latency_handoffs: usize,
    /// Replaces `window` on a high-latency store.
    pub cloud_window: Duration,
}

impl Plan {
    pub fn full() -> Self {
        Self {
            quick: false,
            rounds: 3,
            long_rounds: 2,
            warm_cycles: 100,
            cold_cycles: 60,
            window: Duration::from_millis(1500),
            contention_window: Duration::from_millis(3000),
            handoffs: 8,
            takeovers: 5,
            footprint_window: Duration::from_secs(30),
            held_locks: 10_000,
            latency_rounds: 2,
            latency_cycles: 20,
            latency_handoffs: 8,
            cloud_window: Duration::from_secs(20),
        }
    }

    pub fn quick() -> Self {
        Self {
            quick: true,
            rounds: 2,
            long_rounds: 1,
            warm_cycles: 30,
            cold_cycles: 15,
            window: Duration::from_millis(400),
            contention_window: Duration::from_millis(700),
            handoffs: 3,
            takeovers: 1,
            footprint_window: Duration::from_secs(10),
            held_locks: 10_000,
            latency_rounds: 1,
            latency_cycles: 6,
            latency_handoffs: 3,
            cloud_window: Duration::from_secs(2),
        }
    }
}
