//! Virtual time. Tokio's clock is paused, so it jumps to the next timer whenever all tasks wait.

use std::sync::OnceLock;
use std::time::Duration;

use futures::future::BoxFuture;
use leaselock::clock::{BootTime, Clock, ClockReading, WallTime};
use tokio::task::LocalSet;
use tokio::time::Instant;

/// The wall clock at the start, in seconds since 1970.
const EPOCH: i64 = 1_798_000_000;
/// How long each host has been running at the start.
const UPTIME: Duration = Duration::from_secs(3600);
/// The library sleeps "for ever" until a time that would overflow an `Instant`.
const LONGEST_SLEEP: Duration = Duration::from_secs(365 * 86_400);

/// Runs `work` in virtual time, and abandons the tasks that it leaves behind.
pub(super) fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("needs no threads and no files");
    let tasks = LocalSet::new();
    let result = tasks.block_on(&runtime, work);

    // Guards that are dropped outside the runtime would read the real clock, and start releases.
    std::mem::forget(tasks);
    std::mem::forget(runtime);
    result
}

/// The seconds since the start of the simulation.
pub(super) fn now() -> f64 {
    start().elapsed().as_secs_f64()
}

pub(super) async fn sleep(seconds: f64) {
    tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
}

/// The clocks of one host.
#[derive(Clone, Debug)]
pub(super) struct HostClock {
    wall_offset_micros: i64,
}

impl HostClock {
    pub(super) const EXACT: Self = Self { wall_offset_micros: 0 };

    /// A host whose wall clock is wrong by up to 10 ms.
    pub(super) fn random() -> Self {
        Self { wall_offset_micros: fastrand::i64(-10_000..10_000) }
    }
}

impl Clock for HostClock {
    fn now(&self) -> ClockReading {
        let elapsed = start().elapsed();
        let micros = EPOCH * 1_000_000 + elapsed.as_micros() as i64 + self.wall_offset_micros;
        ClockReading { boot: BootTime::new(UPTIME + elapsed), wall: WallTime::from_micros(micros) }
    }

    fn sleep_until(&self, until: BootTime) -> BoxFuture<'static, ()> {
        let since_start = until.since_origin().saturating_sub(UPTIME).min(LONGEST_SLEEP);
        Box::pin(tokio::time::sleep_until(start() + since_start))
    }
}

fn start() -> Instant {
    static START: OnceLock<Instant> = OnceLock::new();
    *START.get_or_init(Instant::now)
}
