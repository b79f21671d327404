//! The clocks that measure leases.
//!
//! The library reads two clocks together, because each can be wrong in its own way. The monotonic
//! clock ([`BootTime`]) is never set and counts while the host is suspended, but may stand still
//! while a virtual machine is frozen. The wall clock ([`WallTime`]) catches up after such a freeze,
//! but may be set back. A holder measures its lease by whichever has moved further: see
//! [`ClockReading::since`].
//!
//! The library reads the time and sleeps only through a [`Clock`]. That is [`SystemClock`], unless
//! a test or a simulation [replaces it](crate::StoreBuilder::clock).

use std::fmt;
use std::time::{Duration, SystemTime};

use futures::future::BoxFuture;
pub use proto::types::time::{BootTime, ClockReading, WallTime};

use crate::platform;
use crate::runtime::tasks::with_timers;

/// The clocks of one process, injected so that tests and simulations can move them.
pub trait Clock: Send + Sync + fmt::Debug + 'static {
    /// Reads both clocks. This must not block or allocate, because every call of
    /// [`is_held`](crate::LockGuard::is_held) calls it.
    fn now(&self) -> ClockReading;

    /// Completes when the monotonic clock shows at least `until`. It may be late, but never early.
    fn sleep_until(&self, until: BootTime) -> BoxFuture<'static, ()>;
}

/// The host's own clocks: one that counts through suspend, and the wall clock.
///
/// [`std::time::Instant`] is no replacement: on Linux it stops while the host is suspended, and a
/// lease would seem to last forever.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

/// The longest time for which anything sleeps without looking at the clocks again.
///
/// The timers of the runtime stop while the host is suspended, and none of them fires when the wall
/// clock jumps. One long sleep could therefore end long after a lease has (hazard H7).
pub(crate) const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl SystemClock {
    /// Reads the monotonic clock that counts suspend.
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

                // We sleep in slices, because tokio's timer does not count a suspend of the host.
                // The caller may be on any executor, and tokio's `sleep` would panic outside tokio.
                with_timers(|| tokio::time::sleep(left.min(CLOCK_CHECK_INTERVAL))).await;
            }
        })
    }
}

/// The work was not done within this timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no response within {} ms", .0.as_millis())]
pub(crate) struct TimedOut(pub(crate) Duration);

/// Runs `work`, and drops it if it is not done after `duration` by `clock`.
pub(crate) async fn timeout<T>(
    clock: &dyn Clock,
    duration: Duration,
    work: impl Future<Output = T>,
) -> Result<T, TimedOut> {
    let sleep = clock.sleep_until(clock.now().boot.plus(duration));

    // If both are ready, the work wins, so that a result which has arrived is not thrown away. A
    // fixed order also keeps a simulation repeatable, since tokio would choose at random.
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
