//! TTLs and timeouts for tests that run on the real clock.
//!
//! On a shared host, a test, a command or an emulator can *stall*: make no progress for several
//! seconds. A test should pass even if a stall of up to [`STALL`] happens at any moment. A lease's
//! TTL determines two limits, and a stall must fit within whichever of them the test relies on:
//!
//! - A request times out after a sixth of the TTL. Waiting acquisitions, automatic renewals and
//!   releases retry, but calls such as `renew` and `try_acquire` soon give up.
//! - A holder renews after at most 0.37 TTL, and trusts its lease for 0.9 TTL. The `run` command
//!   starts stopping its job earlier, after 0.68 TTL. If the test causes an outage, there must be
//!   time for the stall, the outage, and up to 2 s of backoff after the outage.
//!
//! The default TTL of 30 s satisfies both limits. Use the first of these options that works:
//!
//! 1. Keep the default TTL. Do so even for the waiters and observers of a short lease, because only
//!    the holder's TTL determines when a lease expires. If a holder has to notice a loss, call
//!    `confirm`, or renew every [`FAST_RENEWAL`].
//! 2. Use virtual time, in a [`World`](crate::world::World).
//! 3. Use a TTL from this module, but only for the one lease that has to expire or be renewed in
//!    real time.
//!
//! There are also two one-second limits that don't depend on the TTL. A test that relies on either
//! needs a stopped clock:
//!
//! - If a release still has no listing of the queue after a second, it admits no waiters.
//! - If a request's connection breaks after more than a second, the request isn't resent
//!   immediately.

use std::time::Duration;

/// The longest stall that tests allow for.
pub const STALL: Duration = Duration::from_secs(3);

/// A timeout, such as a maximum hold time, that outlasts a stall.
pub const BEYOND_STALL: Duration = Duration::from_secs(5);

/// [`BEYOND_STALL`] as a command-line argument.
pub const BEYOND_STALL_ARG: &str = "5s";

/// A renewal interval that lets a holder notice a loss quickly, however long its TTL is.
pub const FAST_RENEWAL: Duration = Duration::from_millis(500);

/// The TTL for a lease that only needs to expire. A stall can end the lease at any moment, so the
/// test must not rely on it being held.
pub const EXPIRING_TTL: Duration = Duration::from_secs(2);

/// A TTL that is long enough to survive a stall, but short enough for a test to wait out.
/// Individual requests may still time out.
pub const SHORT_TTL: Duration = Duration::from_secs(10);

/// [`SHORT_TTL`] as a command-line argument.
pub const SHORT_TTL_ARG: &str = "10s";

/// A TTL that is below the default, but long enough that a stall doesn't make any request time out.
pub const STALL_PROOF_TTL: Duration = Duration::from_secs(24);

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
        assert!(STALL_PROOF_TTL / 6 > STALL);
    }

    #[test]
    fn arguments_equal_their_durations() {
        assert_eq!(BEYOND_STALL_ARG, format!("{BEYOND_STALL:?}"));
        assert_eq!(SHORT_TTL_ARG, format!("{SHORT_TTL:?}"));
    }
}
