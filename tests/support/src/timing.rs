//! The times for tests that run on the real clock.
//!
//! On a shared host, a test, a command or an emulator can make no progress for seconds. We call
//! that a stall, and a test should pass if one of up to [`STALL`] comes at any moment. Two limits
//! follow from the TTL of a lease, and a stall must fit into those that the test relies on:
//!
//! - A request times out after a sixth of the TTL. Acquisitions that wait, automatic renewals and
//!   releases try again, but a call such as `renew` or `try_acquire` soon gives up.
//! - A holder renews after up to 0.37 TTL, and trusts its lease for 0.9 TTL. The command `run`
//!   begins to stop its job earlier, after 0.68 TTL. If the test causes an outage, the stall must
//!   fit in together with that outage and with the backoff of up to 2 s after it.
//!
//! The default TTL of 30 s satisfies both, so choose the first of these that fits:
//!
//! 1. Keep the default TTL. That includes the waiters and observers of a short lease, because a
//!    lease expires by the TTL of its holder. If a holder has to notice a loss, call `confirm`,
//!    or renew every [`FAST_RENEWAL`].
//! 2. Let the time pass in a [`World`](crate::world::World).
//! 3. Give the one lease that has to expire or be renewed in real time a TTL from this module.
//!
//! Two limits of one second do not depend on the TTL. After that time, a release admits no waiter if
//! it still lacks a listing of the queue, and a request whose connection breaks is not sent again at
//! once. A test that relies on either needs a clock that stands still.

use std::time::Duration;

/// The longest stall that tests allow for.
pub const STALL: Duration = Duration::from_secs(3);

/// A time limit, such as a maximum hold, that is not over after a stall.
pub const BEYOND_STALL: Duration = Duration::from_secs(5);

/// [`BEYOND_STALL`] as an argument of a command.
pub const BEYOND_STALL_ARG: &str = "5s";

/// A renewal interval with which a holder notices a loss soon, however long its TTL is.
pub const FAST_RENEWAL: Duration = Duration::from_millis(500);

/// The TTL of a lease that only has to expire. A stall can end it at any moment, so the test must
/// not rely on its being held.
pub const EXPIRING_TTL: Duration = Duration::from_secs(2);

/// The TTL of a lease that survives a stall, and that a test can still wait out. Single requests
/// under it may time out.
pub const SHORT_TTL: Duration = Duration::from_secs(10);

/// [`SHORT_TTL`] as an argument of a command.
pub const SHORT_TTL_ARG: &str = "10s";

/// A TTL below the default under which no request times out in a stall.
pub const PATIENT_TTL: Duration = Duration::from_secs(24);

/// Short for [`Duration::from_millis`].
pub const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Short for [`Duration::from_secs`].
pub const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_fits_into_each_limit() {
        assert!(BEYOND_STALL > STALL);
        assert!(SHORT_TTL.mul_f64(0.68 - 0.37) > STALL);
        assert!(PATIENT_TTL / 6 > STALL);
    }

    #[test]
    fn arguments_equal_their_durations() {
        assert_eq!(BEYOND_STALL_ARG, format!("{BEYOND_STALL:?}"));
        assert_eq!(SHORT_TTL_ARG, format!("{SHORT_TTL:?}"));
    }
}
