//! The host's clocks, and timeouts that go by them. `leaselock::clock` explains why there are two.

use std::fmt;
use std::time::{Duration, SystemTime};

use futures::future::BoxFuture;
pub use proto::types::time::{BootTime, ClockReading, WallTime};

use crate::platform;
use crate::runtime::tasks::with_timers;

/// A process's source of time. Tests and simulations can supply their own to control the clocks.
pub trait Clock: Send + Sync + fmt::Debug + 'static {
    /// Reads both clocks.
    ///
    /// This must not block or allocate, because it runs on every call to
    /// `LockGuard::is_held`.
    fn now(&self) -> ClockReading;

    /// Completes once the monotonic clock has reached `until`. It may complete late, but never
    /// early.
    fn sleep_until(&self, until: BootTime) -> BoxFuture<'static, ()>;
}

/// The host's real clocks: a monotonic clock that includes time spent suspended, and the wall
/// clock.
///
/// [`std::time::Instant`] isn't a substitute. On Linux it stops while the host is suspended, so a
/// lease would appear to last forever.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

/// The maximum time to sleep before checking the clocks again.
///
/// The runtime's timers stop while the host is suspended, and don't fire when the wall clock jumps.
/// A single long sleep could therefore return long after a lease had ended (hazard H7).
pub const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl SystemClock {
    /// Reads the monotonic clock, which includes time spent suspended.
    fn boot() -> BootTime {
        BootTime::new(platform::time_since_boot())
    }
}

impl Clock for SystemClock {
    #[allow(clippy::disallowed_methods, reason = "only this file may")]
    fn now(&self) -> ClockReading {
        ClockReading { boot: Self::boot(), wall: SystemTime::now().into() }
    }

    #[allow(clippy::disallowed_methods, reason = "only this file may")]
    fn sleep_until(&self, until: BootTime) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                let left = until.since(Self::boot());
                if left.is_zero() {
                    return;
                }

                // Sleep in short intervals, because tokio's timer stops while the host is
                // suspended. `with_timers` is needed because the caller may be on any executor, and
                // tokio's `sleep` panics outside a tokio runtime.
                with_timers(|| tokio::time::sleep(left.min(CLOCK_CHECK_INTERVAL))).await;
            }
        })
    }
}

/// The error returned by `timeout`. Contains the duration that elapsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no response within {} ms", .0.as_millis())]
pub struct TimedOut(pub(crate) Duration);

/// Runs `work`, dropping it if it hasn't finished within `duration`, as measured by `clock`.
pub async fn timeout<T>(
    clock: &dyn Clock,
    duration: Duration,
    work: impl Future<Output = T>,
) -> Result<T, TimedOut> {
    let sleep = clock.sleep_until(clock.now().boot.plus(duration));

    // Poll the work first, so that a result that has already arrived isn't discarded when both are
    // ready. A fixed order also keeps simulations deterministic, since tokio would otherwise pick
    // at random.
    tokio::select! {
        biased;
        output = work => Ok(output),
        () = sleep => Err(TimedOut(duration)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn system_clock_moves_and_never_wakes_early() {
        let before = SystemClock.now();
        let until = before.boot.plus(Duration::from_millis(5));
        SystemClock.sleep_until(until).await;
        assert!(SystemClock.now().boot >= until);
    }

    #[tokio::test]
    async fn timeout_ends_only_work_that_hangs() {
        let limit = Duration::from_millis(1);
        let hung = timeout(&SystemClock, limit, std::future::pending::<()>()).await;
        assert_eq!(hung, Err(TimedOut(limit)));
        assert_eq!(timeout(&SystemClock, Duration::ZERO, async { 7 }).await, Ok(7));
    }
}
