//! Virtual time. Tokio's clock is paused, so it jumps to the next timer whenever all tasks are
//! idle.

use std::sync::OnceLock;
use std::time::Duration;

use futures::future::BoxFuture;
use leaselock::clock::{BootTime, Clock, ClockReading, WallTime};
use tokio::task::LocalSet;
use tokio::time::Instant;

/// The wall-clock time at the start of the simulation, in seconds since 1970.
const EPOCH: i64 = 1_798_000_000;
/// Each host's uptime at the start of the simulation.
const UPTIME: Duration = Duration::from_secs(3600);
/// Cap on sleeps. To sleep forever, the library passes a time that would overflow an `Instant`.
const LONGEST_SLEEP: Duration = Duration::from_secs(365 * 86_400);

/// Runs `work` in virtual time, and abandons any tasks that it leaves running.
pub(super) fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("needs no threads and no files");
    let tasks = LocalSet::new();
    let result = tasks.block_on(&runtime, work);

    // Leak the tasks. A guard dropped outside the runtime would read the real clock and start a
    // release.
    std::mem::forget(tasks);
    std::mem::forget(runtime);
    result
}

/// Returns the seconds elapsed since the start of the simulation.
pub(super) fn now() -> f64 {
    start().elapsed().as_secs_f64()
}

pub(super) async fn sleep(seconds: f64) {
    tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
}

/// The boot clock and wall clock of one simulated host.
#[derive(Clone, Debug)]
pub(super) struct HostClock {
    wall_offset_micros: i64,
}

impl HostClock {
    pub(super) const EXACT: Self = Self { wall_offset_micros: 0 };

    /// Returns a clock whose wall time is off by a random amount of up to 10 ms.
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
