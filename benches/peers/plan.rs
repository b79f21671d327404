//! The amounts of a run: rounds, cycles and times.

use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Plan {
    pub quick: bool,
    /// Each round runs every competitor once.
    pub rounds: usize,
    /// Rounds of the slow scenarios.
    pub long_rounds: usize,
    /// Cycles in a round with a lock that this process used before.
    pub warm_cycles: usize,
    /// Cycles in a round with new locks.
    pub cold_cycles: usize,
    /// How long a rate is measured.
    pub window: Duration,
    /// The same if contenders may wait for each other for seconds.
    pub contention_window: Duration,
    /// The same for each size of the scenario `growth`.
    pub growth_window: Duration,
    /// The numbers of contenders in the scenario `growth`.
    pub sizes: Vec<usize>,
    pub handoffs: Vec<(HoldTime, usize)>,
    pub takeovers: usize,
    /// How long many locks are held: a multiple of the 10 s between their renewals.
    pub footprint_window: Duration,
    pub held_locks: usize,
    pub latency_rounds: usize,
    pub latency_cycles: usize,
    pub latency_handoffs: usize,
    pub latency_window: Duration,
    /// How long a rate is measured on a high-latency store.
    pub cloud_window: Duration,
}

/// How long a lock is held before its hand-off.
#[derive(Clone, Copy, Debug)]
pub enum HoldTime {
    /// With a jitter of 25 %: otherwise it could match the fixed interval of a polling waiter.
    About(Duration),
    /// Uniformly distributed from 0.
    UpTo(Duration),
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
            growth_window: Duration::from_millis(1000),
            sizes: vec![1, 2, 4, 8, 16, 32, 64],
            handoffs: handoffs([16, 8, 6]),
            takeovers: 5,
            footprint_window: Duration::from_secs(30),
            held_locks: 10_000,
            latency_rounds: 2,
            latency_cycles: 20,
            latency_handoffs: 8,
            latency_window: Duration::from_millis(3000),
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
            growth_window: Duration::from_millis(400),
            sizes: vec![1, 4, 16],
            handoffs: handoffs([5, 3, 2]),
            takeovers: 1,
            footprint_window: Duration::from_secs(10),
            held_locks: 10_000,
            latency_rounds: 1,
            latency_cycles: 6,
            latency_handoffs: 3,
            latency_window: Duration::from_millis(800),
            cloud_window: Duration::from_secs(2),
        }
    }
}

fn handoffs(counts: [usize; 3]) -> Vec<(HoldTime, usize)> {
    let hold_times = [
        HoldTime::About(Duration::from_millis(20)),
        HoldTime::About(Duration::from_millis(200)),
        HoldTime::UpTo(Duration::from_secs(1)),
    ];
    hold_times.into_iter().zip(counts).collect()
}

impl HoldTime {
    pub fn draw(self) -> Duration {
        match self {
            Self::About(duration) => duration.mul_f64(0.75 + 0.5 * fastrand::f64()),
            Self::UpTo(limit) => limit.mul_f64(fastrand::f64()),
        }
    }
}

impl std::fmt::Display for HoldTime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::About(duration) => write!(f, "about {} ms", duration.as_millis()),
            Self::UpTo(limit) => write!(f, "0 to {} ms", limit.as_millis()),
        }
    }
}
