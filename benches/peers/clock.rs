//! The clock that all processes of this host share.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Nanoseconds since the host started, with suspended time.
pub type Nanos = u64;

/// `CLOCK_BOOTTIME`: monotonic, equal in all processes, and the clock of leaselock's deadlines.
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
    // A sleep takes up to a millisecond, even with a duration of zero.
    if left > 0 {
        tokio::time::sleep(Duration::from_nanos(left)).await;
    }
}
