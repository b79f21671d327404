//! The options of an acquisition.
//!
//! Every primitive collects what the user asks for in [`LockOptions`], without checking it. Before
//! the first request, [`Primitive::ensure_supports`](super::primitive::Primitive::ensure_supports)
//! refuses the options that it could not honour. [`LockOptions::check`] then refuses values that
//! cannot work, fills in the defaults, and returns the [`LeaseConfig`] that the rest of the library
//! uses.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use proto::lease::bounds::{MILLISECOND, check_duration, check_length};
use proto::lease::{DEFAULT_TTL, LeaseConfig, PollPolicy};
use proto::record::{MAX_RETENTION, MIN_RETENTION, Payload};
use proto::types::error::Result;
use proto::types::holder::Owner;

use crate::inspect::{HolderInfo, this_process};

/// Options for acquiring and holding a lease. Every primitive takes the same options.
///
/// A [`Lock`](crate::Lock) has a method for each option. The other primitives have methods for the
/// most common ones, and take the rest as one value:
///
/// ```
/// use std::time::Duration;
/// use leaselock::LockOptions;
///
/// # fn example(store: leaselock::Store) {
/// let options = LockOptions::new().owner("billing").max_hold(Duration::from_secs(600));
/// let report = store.lock("reports/daily").options(options.clone());
/// let payment = store.once("payments/42").options(options).ttl(Duration::from_secs(10));
/// # }
/// ```
///
/// # Options that a primitive refuses
///
/// If a primitive cannot honour an option, its acquisition fails with
/// [`InvalidOptions`](crate::ErrorKind::InvalidOptions) before any request, and says why.
///
/// | option | works for |
/// | --- | --- |
/// | `ttl`, `owner`, `note`, `store_clock`, `local_handoff`, `max_hold` | everything |
/// | `dead_if`, `polling` | all but quorums |
/// | `fair` | all but quorums, elections and `once` |
/// | `queue(false)` | all but readers, writers and permits, and not together with `fair` |
/// | `renew_every` | all but readers and permits |
/// | `payload` | plain locks, writers, elections and quorums |
/// | `auto_renew(false)` | plain locks |
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct LockOptions {
    // The command and the packages for other languages set the fields themselves. `None` asks for the default.
    /// How long the lease lasts without a renewal.
    #[doc(hidden)]
    pub ttl: Option<Duration>,
    /// The interval of automatic renewals.
    #[doc(hidden)]
    pub renew_every: Option<Duration>,
    /// Whether the library renews the lease in the background.
    #[doc(hidden)]
    pub auto_renew: bool,
    /// The time after the acquisition at which the lease is lost in spite of renewals.
    #[doc(hidden)]
    pub max_hold: Option<Duration>,
    /// The label of the holder, for people who read the record.
    #[doc(hidden)]
    pub owner: Option<String>,
    /// Free text for people who read the record.
    #[doc(hidden)]
    pub note: Option<String>,
    /// The payload that the acquisition writes into the record.
    #[doc(hidden)]
    pub payload: Option<Payload>,
    /// Whether a waiter joins the queue as soon as another process is in its way.
    #[doc(hidden)]
    pub fair: bool,
    /// Whether a waiter may join the queue at all. Otherwise it only polls.
    #[doc(hidden)]
    pub queue: bool,
    /// Whether the store's clock may prove that another holder's lease has expired.
    #[doc(hidden)]
    pub store_clock: bool,
    /// Whether the lease may pass to a waiter of this process without a request.
    #[doc(hidden)]
    pub local_handoff: bool,
    /// How often to poll while the lock is busy.
    #[doc(hidden)]
    pub polling: PollPolicy,
    /// What a waiter asks whether a holder has died.
    pub(crate) dead_if: Option<DeadIf>,
}

impl Default for LockOptions {
    fn default() -> Self {
        Self {
            ttl: None,
            renew_every: None,
            auto_renew: true,
            max_hold: None,
            owner: None,
            note: None,
            payload: None,
            fair: false,
            queue: true,
            store_clock: true,
            local_handoff: true,
            polling: PollPolicy::new(),
            dead_if: None,
        }
    }
}

/// The function that was given to [`LockOptions::dead_if`]. Only its clones are equal to it.
#[derive(Clone)]
pub(crate) struct DeadIf(Arc<dyn Fn(HolderInfo) -> BoxFuture<'static, bool> + Send + Sync>);

impl DeadIf {
    pub(crate) fn new<F: Future<Output = bool> + Send + 'static>(
        is_dead: impl Fn(HolderInfo) -> F + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(move |holder| is_dead(holder).boxed()))
    }

    /// Asks whether `holder` is certainly dead.
    pub(crate) fn is_dead(&self, holder: HolderInfo) -> BoxFuture<'static, bool> {
        (self.0)(holder)
    }
}

impl PartialEq for DeadIf {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl fmt::Debug for DeadIf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeadIf").finish_non_exhaustive()
    }
}

impl LockOptions {
    /// The TTL of a lease whose options have none: 30 s.
    pub const DEFAULT_TTL: Duration = DEFAULT_TTL;

    /// The defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// The TTL that the user has given, as it would be in the record. `None` if the user has given
    /// none. The default is not filled in here, because a lease that is resumed then takes the TTL of
    /// its entry.
    pub(crate) fn rounded_ttl(&self) -> Option<Duration> {
        self.ttl.map(round_to_milliseconds)
    }

    /// Checks the options, and fills in the defaults.
    ///
    /// # Errors
    /// [`InvalidOptions`](crate::ErrorKind::InvalidOptions). If two options contradict each other,
    /// the message has both values.
    pub(crate) fn check(&self) -> Result<LeaseConfig> {
        let ttl = self.rounded_ttl().unwrap_or(DEFAULT_TTL);
        // The interval is checked even if the user renews by hand, because the time of the warning
        // still follows from it.
        let timed = LeaseConfig::new(ttl, self.renew_every)?;
        self.check_max_hold()?;
        self.check_texts()?;

        let label = self.owner.clone().unwrap_or_default();
        Ok(LeaseConfig {
            renew_every: if self.auto_renew { timed.renew_every } else { None },
            max_hold: self.max_hold,
            owner: this_process(label, self.note.clone()),
            payload: self.payload.clone(),
            store_clock: self.store_clock,
            polling: self.polling.check()?,
            local_handoff: self.allows_local_handoff(),
            may_queue: self.queue,
            fair: self.fair,
            ..timed
        })
    }

    /// Checks the maximum hold, if it is set. It has no upper bound, because only this process
    /// enforces it.
    fn check_max_hold(&self) -> Result<()> {
        // With a maximum of zero, the lease would be lost as soon as it was acquired.
        if let Some(max) = self.max_hold {
            check_duration("the maximum hold", max, MILLISECOND..=Duration::MAX)?;
        }

        Ok(())
    }

    /// Checks the texts that go into the record, whose format limits their length. A longer text
    /// would make the record invalid, so that it could not be written.
    fn check_texts(&self) -> Result<()> {
        check_length("the owner's label", self.owner.as_deref(), Owner::MAX_LABEL)?;
        check_length("the note", self.note.as_deref(), Owner::MAX_NOTE)?;

        Ok(())
    }

    /// Whether a lease with these options may be handed off.
    ///
    /// In a hand-off, the next holder inherits the entry and its renewals without any write. So
    /// nothing about the lease may belong to one particular holder. A payload would not be written.
    /// The maximum hold also limits one particular hold, so we exclude it as a precaution.
    fn allows_local_handoff(&self) -> bool {
        self.local_handoff && !self.needs_own_entry() && self.max_hold.is_none()
    }

    /// Whether the acquisition has to write its entry itself, because that write carries its
    /// payload, or because nothing may renew the lease automatically. An entry that
    /// comes from a hand-off was written for somebody else, so these options would be silently
    /// ignored.
    fn needs_own_entry(&self) -> bool {
        !self.auto_renew || self.payload.is_some()
    }
}

/// Checks how long the result of work that runs once is to be kept, and returns that time as it
/// would be in the record.
///
/// # Errors
/// [`InvalidOptions`](crate::ErrorKind::InvalidOptions), with the bound in the message.
pub(crate) fn check_retention(retention: Duration) -> Result<Duration> {
    let retention = round_to_milliseconds(retention);
    // A record with a retention outside these bounds is invalid. Without this check, we would find
    // that out only after the work had run, when its result could not be stored.
    check_duration("the retention", retention, MIN_RETENTION..=MAX_RETENTION)?;
    Ok(retention)
}

/// Rounds to the nearest millisecond. Records store no finer durations, and a holder has to use
/// exactly the value that others read there.
fn round_to_milliseconds(duration: Duration) -> Duration {
    let shifted = duration.saturating_add(MILLISECOND / 2);
    Duration::new(shifted.as_secs(), shifted.subsec_millis() * 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::types::error::ErrorKind;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    /// Checks the default options after this change.
    fn check(change: impl FnOnce(&mut LockOptions)) -> Result<LeaseConfig> {
        let mut options = LockOptions::default();
        change(&mut options);
        options.check()
    }

    /// The message with which the default options are refused after this change.
    fn refusal(change: impl FnOnce(&mut LockOptions)) -> String {
        let error = check(change).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidOptions);
        error.message().to_owned()
    }

    #[test]
    fn default_times_follow_from_a_ttl_of_thirty_seconds() {
        let config = LockOptions::default().check().unwrap();

        assert_eq!(config.ttl, seconds(30));
        assert_eq!(config.renew_every, Some(seconds(10)));
        assert_eq!(config.at_risk_after, seconds(15));
        assert_eq!(config.request_timeout, seconds(5));
    }

    #[test]
    fn defaults_are_valid_for_every_ttl() {
        for millis in [1000, 1001, 1500, 2000, 3000, 5999, 6000, 30_000, 86_400_000] {
            let ttl = Duration::from_millis(millis);
            let config = check(|options| options.ttl = Some(ttl)).unwrap();
            assert!(config.renew_every.unwrap() <= ttl / 2);
        }
    }

    #[test]
    fn short_ttls_renew_no_faster_than_stores_accept_writes() {
        let config = check(|options| options.ttl = Some(seconds(5))).unwrap();

        assert_eq!(config.renew_every, Some(seconds(2)));
    }

    #[test]
    fn lease_is_not_at_risk_before_its_renewal_is_due() {
        let config = check(|options| options.renew_every = Some(seconds(15))).unwrap();

        assert_eq!(config.at_risk_after, Duration::from_millis(16_500));
    }

    #[test]
    fn options_of_one_holder_turn_off_hand_off_but_not_queueing() {
        let limited = check(|options| options.max_hold = Some(seconds(5))).unwrap();
        assert!(!limited.local_handoff && limited.may_queue);

        let with_note = check(|options| options.note = Some("batch 7".into())).unwrap();
        assert!(with_note.local_handoff && with_note.may_queue);

        let manual = check(|options| options.auto_renew = false).unwrap();
        assert!(!manual.local_handoff && manual.may_queue);
    }

    #[test]
    fn ttl_out_of_range_is_refused_with_the_bound() {
        for (ttl, bound) in [
            (Duration::from_millis(999), "at least 1s"),
            (seconds(86_401), "at most 86400s"),
            (Duration::MAX, "at most 86400s"),
        ] {
            let message = refusal(|options| options.ttl = Some(ttl));
            assert!(message.contains(bound), "{message}");
        }
    }

    #[test]
    fn durations_in_the_record_are_rounded_to_the_nearest_millisecond() {
        for (micros, millis) in [(6_052_499, 6052), (6_052_500, 6053), (999_999, 1000)] {
            let given = Duration::from_micros(micros);
            let rounded = Duration::from_millis(millis);
            assert_eq!(check(|options| options.ttl = Some(given)).unwrap().ttl, rounded);
            assert_eq!(check_retention(given).unwrap(), rounded);
        }
    }

    #[test]
    fn too_rare_renewal_is_refused_with_both_numbers() {
        let message = refusal(|options| {
            options.ttl = Some(seconds(10));
            options.renew_every = Some(seconds(8));
        });
        assert!(message.contains("8s") && message.contains("10s"), "{message}");

        refusal(|options| options.renew_every = Some(Duration::ZERO));
    }

    #[test]
    fn maximum_hold_of_zero_is_refused() {
        refusal(|options| options.max_hold = Some(Duration::ZERO));
    }

    #[test]
    fn texts_are_bounded() {
        refusal(|options| options.owner = Some("x".repeat(129)));
        refusal(|options| options.note = Some("x".repeat(1025)));
    }
}
