//! The only place that reads clocks and sleeps.

use std::fmt;
use std::time::{Duration, SystemTime};

use futures::future::BoxFuture;

use crate::runtime::tasks::with_timers;
pub use crate::types::time::{BootTime, ClockReading, WallTime};

/// The clocks of one process, injected so that tests and simulations can move them.
pub trait Clock: Send + Sync + fmt::Debug + 'static {
    /// Both clocks now. Must not block and must not allocate.
    fn now(&self) -> ClockReading;

    /// Completes when the monotonic clock shows at least `until`. May be late, never early.
    fn sleep_until(&self, until: BootTime) -> BoxFuture<'static, ()>;
}

/// The machine's own clocks: one that counts through suspend, and the wall clock.
///
/// [`std::time::Instant`] is no replacement: on Linux it stops while the machine is suspended, and a lease
/// would seem to last forever (hazard H7).
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

/// How often sleeps and the followers of a lease check the clocks: timers stop during suspend, and none fires when the
/// wall clock jumps.
pub(crate) const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl SystemClock {
    fn boot() -> BootTime {
        #[cfg(any(target_os = "linux", target_os = "android"))]
        let id = rustix::time::ClockId::Boottime;
        // On macOS and iOS, CLOCK_MONOTONIC counts suspend.
        #[cfg(not(any(target_os = "linux", target_os = "android")))]
        let id = rustix::time::ClockId::Monotonic;
        BootTime::new(Duration::try_from(rustix::time::clock_gettime(id)).unwrap_or_default())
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
                // A caller may wait for a lease on any executor.
                with_timers(|| tokio::time::sleep(left.min(CLOCK_CHECK_INTERVAL))).await;
            }
        })
    }
}

/// The limit passed before the work was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no answer within {} ms", .0.as_millis())]
pub(crate) struct TimedOut(pub(crate) Duration);

/// Runs `work` for at most `limit` by `clock`, then drops it.
pub(crate) async fn timeout<T>(
    clock: &dyn Clock,
    limit: Duration,
    work: impl Future<Output = T>,
) -> Result<T, TimedOut> {
    let sleep = clock.sleep_until(clock.now().boot.plus(limit));
    tokio::select! {
        biased;
        output = work => Ok(output),
        () = sleep => Err(TimedOut(limit)),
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
