//! The checked options of an acquisition.
//!
//! Most times follow from the TTL. With the default of 30 s, measured from the last renewal:
//!
//! ```text
//!   0 s          10 s ± 1 s      15 s                  27 s           30.65 s
//!   ├────────────────┼────────────┼─────────────────────┼────────────────┼───►
//!   renewal sent     next one     at risk               holder stops     others may take over
//! ```

use std::time::Duration;

use crate::lease::bounds::{check_duration, invalid_options};
use crate::lease::poll_policy::PollPolicy;
use crate::protocol::expiry::holder_validity;
use crate::record::{MAX_TTL, MIN_TTL, Payload};
use crate::storage::USUAL_REQUEST;
use crate::types::error::Result;
use crate::types::holder::Owner;
use crate::types::rng::Randomness;

/// A compromise. A shorter TTL frees the lock of a crashed holder sooner, but costs more renewals,
/// and a shorter outage of the store ends the lease.
pub const DEFAULT_TTL: Duration = Duration::from_secs(30);

/// The timeout of a request on which no lease depends. It trades patience with a slow store against
/// the time for which a request that hangs keeps its caller waiting.
pub const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Google Cloud Storage and R2 accept about one write per second and object. By default, renewals
/// stay well below that rate if the TTL allows it.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(2);

/// Options that have been checked, with all defaults filled in.
#[derive(Clone, Debug, PartialEq)]
pub struct LeaseConfig {
    /// How long the lease lasts without a renewal, in whole milliseconds.
    pub ttl: Duration,
    /// The interval of automatic renewals, before jitter. `None` if the user renews by hand.
    pub renew_every: Option<Duration>,
    /// The time without an acknowledged renewal after which the lease is at risk.
    pub at_risk_after: Duration,
    /// The timeout of one request. It is a sixth of the TTL, so that a renewal which hangs leaves
    /// time for another attempt.
    pub request_timeout: Duration,
    /// As the option `max_hold`.
    pub max_hold: Option<Duration>,
    /// The user's label and note, with the host and the id of this process.
    pub owner: Owner,
    /// As the option `payload`.
    pub payload: Option<Payload>,
    /// Whether the store's clock may show that another holder's lease has expired.
    pub store_clock: bool,
    /// How often to poll while the lock is busy.
    pub polling: PollPolicy,
    /// Whether the lease may pass from one local acquisition to the next without a release.
    pub local_handoff: bool,
    /// As the option `queue`: whether a waiter may take a ticket. Otherwise it only polls.
    pub may_queue: bool,
    /// As the option `fair`.
    pub fair: bool,
}

impl LeaseConfig {
    /// A lease of `ttl` that is renewed at this interval, or at the default one. All else is as
    /// without any option, and the owner is blank.
    ///
    /// # Errors
    /// [`InvalidOptions`](crate::ErrorKind::InvalidOptions). If the two times contradict each other,
    /// the message has both.
    pub fn new(ttl: Duration, renew_every: Option<Duration>) -> Result<Self> {
        // A record with a TTL outside these bounds counts as corrupt, so we could not write it.
        check_duration("the TTL", ttl, MIN_TTL..=MAX_TTL)?;

        let renew_every = renew_every.unwrap_or_else(|| default_renewal_interval(ttl));
        check_renewal_interval(renew_every, ttl)?;

        Ok(Self {
            ttl,
            renew_every: Some(renew_every),
            // With a long interval, half of the TTL passes before a renewal is even due. The
            // warning then waits for the latest time at which one is due, or a healthy lease would
            // be at risk for much of every interval.
            at_risk_after: (ttl / 2).max(with_most_jitter(renew_every)),
            request_timeout: ttl / 6,
            max_hold: None,
            owner: Owner::default(),
            payload: None,
            store_clock: true,
            polling: PollPolicy::new(),
            local_handoff: true,
            may_queue: true,
            fair: false,
        })
    }

    /// Draws the delay until the next automatic renewal. `None` if the user renews by hand.
    pub fn until_renewal(&self, rng: &dyn Randomness) -> Option<Duration> {
        let interval = self.renew_every?;
        Some(until_renewal(interval, rng))
    }

    /// The time that we plan for one request to a healthy store: 5 s, or a sixth of the TTL if that
    /// is less. It is the time that the last attempt of a wait still gets, and for which we wait
    /// for a slow member of a quorum.
    pub fn request_allowance(&self) -> Duration {
        request_allowance(self.ttl)
    }
}

/// Draws a delay between 0.9 and 1.1 times `interval`. Without this jitter, locks that were
/// acquired together would be renewed together forever.
pub fn until_renewal(interval: Duration, rng: &dyn Randomness) -> Duration {
    interval / 10 * 9 + rng.up_to(interval / 5)
}

/// The longest delay that [`until_renewal`] can draw. The sum saturates, so that an absurd interval
/// is refused by the check of the options and does not panic.
fn with_most_jitter(interval: Duration) -> Duration {
    interval.saturating_add(interval / 10)
}

/// The time that we plan for one request to a healthy store, under a lease of `ttl`. That is 5 s,
/// unless the request times out earlier, after a sixth of the TTL.
pub fn request_allowance(ttl: Duration) -> Duration {
    USUAL_REQUEST.min(ttl / 6)
}

/// A third of the TTL, so that there is time for a second renewal if one fails.
///
/// For TTLs below 6 s, that would be more often than some stores accept writes. We then renew every
/// 2 s, but at least every two fifths of the TTL. Even with jitter, that is before the lease is at
/// risk at half of the TTL.
fn default_renewal_interval(ttl: Duration) -> Duration {
    let shortest = MIN_RENEWAL_INTERVAL.min(ttl / 5 * 2);
    (ttl / 3).max(shortest)
}

/// Refuses an interval with which a holder could lose its lease although nothing fails: the renewal
/// might be acknowledged only after the deadline. It also refuses zero, which would renew without
/// pause.
fn check_renewal_interval(interval: Duration, ttl: Duration) -> Result<()> {
    let slowest = with_most_jitter(interval).saturating_add(request_allowance(ttl));
    let validity = holder_validity(ttl);

    if interval.is_zero() || slowest >= validity {
        return Err(invalid_options(format!(
            "renewing every {interval:?} is too infrequent for a TTL of {ttl:?}: with jitter and a \
             slow request, a renewal could take {slowest:?}, but a holder trusts its lease for \
             {validity:?} only; use a TTL of at least three times the interval",
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::rng::Always;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn jitter_is_a_tenth_of_the_interval_in_each_direction() {
        assert_eq!(until_renewal(seconds(10), &Always(0)), seconds(9));
        assert_eq!(until_renewal(seconds(10), &Always(u128::MAX)), seconds(11));
    }
}
