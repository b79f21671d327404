//! A clock that is shared by all processes on this host.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Nanoseconds since boot, including time spent suspended.
pub type Nanos = u64;

/// Reads `CLOCK_BOOTTIME`, which is monotonic and the same in all processes. leaselock uses it for
/// its deadlines too.
pub fn now() -> Nanos {
    let time = clock_gettime(ClockId::Boottime);
    (time.tv_sec as u64) * 1_000_000_000 + time.tv_nsec as u64
}

pub fn since(start: Nanos) -> Duration {
    Duration::from_nanos(now().saturating_sub(start))
}

pub fn after(duration: Duration) -> Nanos {
    now() + duration.as_nanos() as u64
}

pub async fn sleep_until(time: Nanos) {
    let left = time.saturating_sub(now());
    // Even a zero-length sleep can take up to a millisecond.
    if left > 0 {
        tokio::time::sleep(Duration::from_nanos(left)).await;
    }
}
