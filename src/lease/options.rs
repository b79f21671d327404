//! The options of an acquisition: plain data, checked before the first request.

use std::sync::OnceLock;
use std::time::Duration;

use crate::protocol::expiry::holder_validity;
use crate::record::{MAX_RETENTION, MAX_TTL, MIN_RETENTION, MIN_TTL, Payload};
use crate::runtime::rng::{Randomness, SystemRandomness};
use crate::storage::USUAL_REQUEST;
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::{HolderId, Identity, Owner};

pub(crate) const DEFAULT_TTL: Duration = Duration::from_secs(30);
/// The timeout of a request on which no lease depends.
pub(crate) const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Google Cloud Storage and R2 accept about one write per second and object. Renewals stay well below that,
/// if the TTL allows.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
const MILLISECOND: Duration = Duration::from_millis(1);

/// The options of a user, before the check.
#[derive(Clone, Debug, Default, PartialEq)]
#[doc(hidden)]
pub struct LockOptions {
    pub ttl: Option<Duration>,
    pub renew_every: Option<Duration>,
    pub max_hold: Option<Duration>,
    pub min_hold: Option<Duration>,
    pub heartbeat_every: Option<Duration>,
    pub owner: Option<String>,
    pub note: Option<String>,
    pub identity: Option<String>,
    pub payload: Option<Payload>,
    pub manual_renewal: bool,
    pub no_store_clock: bool,
    pub no_local_handoff: bool,
    pub no_queue: bool,
    pub polling: PollPolicy,
}

/// The checked options, with defaults.
#[derive(Clone, Debug, PartialEq)]
#[doc(hidden)]
pub struct LeaseConfig {
    pub ttl: Duration,
    /// The interval of automatic renewals, before jitter.
    pub renew_every: Option<Duration>,
    /// The time without an acknowledged renewal after which a lease is at risk.
    pub at_risk_after: Duration,
    /// A sixth of the TTL.
    pub request_timeout: Duration,
    pub max_hold: Option<Duration>,
    pub min_hold: Option<Duration>,
    pub heartbeat_every: Option<Duration>,
    pub owner: Owner,
    pub identity: Option<Identity>,
    pub payload: Option<Payload>,
    pub store_clock: bool,
    pub polling: PollPolicy,
    /// Whether a lease can pass between calls. A payload, a limit or a minimum hold belongs to one holder alone.
    pub local_handoff: bool,
    /// Whether a call takes a ticket after a lost race, and then holds under its session.
    pub queue_on_contention: bool,
}

impl LeaseConfig {
    /// The time to the next automatic renewal.
    pub(crate) fn until_renewal(&self, rng: &dyn Randomness) -> Option<Duration> {
        self.renew_every.map(|every| until_renewal(every, rng))
    }

    /// The longest usual time of one request.
    pub(crate) fn request_allowance(&self) -> Duration {
        request_allowance(self.ttl)
    }
}

/// The interval with a jitter of a tenth, so that the renewals of many locks spread.
pub(crate) fn until_renewal(every: Duration, rng: &dyn Randomness) -> Duration {
    every / 10 * 9 + rng.up_to(every / 5)
}

/// The longest usual time of one request under a lease of `ttl`.
pub(crate) fn request_allowance(ttl: Duration) -> Duration {
    USUAL_REQUEST.min(ttl / 6)
}

impl LockOptions {
    /// The TTL that was given, as it would be on record.
    pub(crate) fn rounded_ttl(&self) -> Option<Duration> {
        self.ttl.map(round_to_milliseconds)
    }

    /// Checks the options, and adds defaults.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions). If two options contradict each other, the message has
    /// both values.
    pub fn check(&self) -> Result<LeaseConfig> {
        let ttl = self.rounded_ttl().unwrap_or(DEFAULT_TTL);
        within("the TTL", ttl, MIN_TTL, MAX_TTL)?;
        let request_allowance = request_allowance(ttl);
        let renew_every = self.renew_every.unwrap_or_else(|| default_renewal(ttl));
        let with_jitter = renew_every.saturating_add(renew_every / 10);
        let worst = with_jitter.saturating_add(request_allowance);
        if renew_every.is_zero() || worst >= holder_validity(ttl) {
            return invalid(format!(
                "renewing every {renew_every:?} is too rare for a TTL of {ttl:?}: with jitter and a \
                 slow request, a renewal could take {worst:?}, but a holder trusts its lease for \
                 {:?} only; use a TTL of at least three times the interval",
                holder_validity(ttl),
            ));
        }
        if let Some(max) = self.max_hold {
            within("the maximum hold", max, MILLISECOND, Duration::MAX)?;
            if let Some(min) = self.min_hold.filter(|min| *min > max) {
                return invalid(format!("the minimum hold {min:?} exceeds the maximum, {max:?}"));
            }
        }
        if let Some(min) = self.min_hold {
            within("the minimum hold", min, Duration::ZERO, MAX_TTL)?;
        }
        if let Some(progress) = self.heartbeat_every {
            within("the heartbeat interval", progress, MILLISECOND, Duration::MAX)?;
        }
        at_most("the owner's label", self.owner.as_deref().unwrap_or_default(), Owner::MAX_LABEL)?;
        at_most("the note", self.note.as_deref().unwrap_or_default(), Owner::MAX_NOTE)?;
        at_most("the identity", self.identity.as_deref().unwrap_or_default(), Identity::MAX_NAME)?;
        if self.identity.as_deref() == Some("") {
            return invalid("the identity is empty".to_owned());
        }
        let is_personal = self.manual_renewal || self.payload.is_some() || self.identity.is_some();
        let is_limited = self.min_hold.or(self.max_hold).or(self.heartbeat_every).is_some();
        Ok(LeaseConfig {
            local_handoff: !(self.no_local_handoff || is_personal || is_limited),
            queue_on_contention: !(self.no_queue
                || is_personal
                || self.renew_every.is_some()
                || self.note.is_some()),
            ttl,
            renew_every: (!self.manual_renewal).then_some(renew_every),
            at_risk_after: (ttl / 2).max(with_jitter),
            request_timeout: ttl / 6,
            max_hold: self.max_hold,
            min_hold: self.min_hold.filter(|min| !min.is_zero()),
            heartbeat_every: self.heartbeat_every,
            owner: Owner::of_this_process(
                self.owner.clone().unwrap_or_default(),
                self.note.clone(),
            ),
            identity: self.identity.clone().map(identity_of_this_process),
            payload: self.payload.clone(),
            store_clock: !self.no_store_clock,
            polling: self.polling.check()?,
        })
    }
}

fn identity_of_this_process(name: String) -> Identity {
    static PROCESS: OnceLock<HolderId> = OnceLock::new();
    // A forked child has the number of its parent, so neither replaces the other.
    let process = *PROCESS.get_or_init(|| HolderId::from_random(SystemRandomness.bits()));
    Identity { name, process }
}

/// Checks the retention of a result, and returns it as it would be on record.
///
/// # Errors
/// [`InvalidOptions`](ErrorKind::InvalidOptions), with the bound in the message.
pub(crate) fn check_retention(time: Duration) -> Result<Duration> {
    let time = round_to_milliseconds(time);
    within("the retention", time, MIN_RETENTION, MAX_RETENTION)?;
    Ok(time)
}

/// The nearest whole number of milliseconds. Records store no finer times, and a holder has to count with exactly
/// the time that others read there.
fn round_to_milliseconds(time: Duration) -> Duration {
    let time = time.saturating_add(MILLISECOND / 2);
    Duration::new(time.as_secs(), time.subsec_millis() * 1_000_000)
}

/// A third of the TTL, so that two renewals may fail. Short TTLs renew every 2 s, but at least every two
/// fifths of the TTL: with jitter, that is still before the warning at half of the TTL.
fn default_renewal(ttl: Duration) -> Duration {
    (ttl / 3).max(MIN_RENEWAL_INTERVAL.min(ttl / 5 * 2))
}

fn within(what: &str, value: Duration, least: Duration, most: Duration) -> Result<()> {
    if (least..=most).contains(&value) {
        return Ok(());
    }
    let bound =
        if value < least { format!("at least {least:?}") } else { format!("at most {most:?}") };
    invalid(format!("{what} is {value:?}, but must be {bound}"))
}

fn at_most(what: &str, text: &str, limit: usize) -> Result<()> {
    if text.len() <= limit {
        return Ok(());
    }
    invalid(format!("{what} has {} bytes, but may have at most {limit}", text.len()))
}

fn invalid<T>(message: String) -> Result<T> {
    Err(Error::new(ErrorKind::InvalidOptions, message))
}

/// How often a waiter polls a lock. Each poll is one conditional read.
///
/// The first polls come when the holder is likely to be done, by the lock's history. After that, or without a
/// history, the pauses double from the shortest to the longest. Jitter shortens each pause by up to a
/// quarter. When another process gets the lock, both start again.
///
/// The number of polls is limited. Half of the polls of the first minute may come at any time, the other half
/// after pauses that grow with the wait. Later polls are spread evenly.
///
/// ```
/// # use std::time::Duration;
/// # use leaselock::PollPolicy;
/// # fn wait(store: leaselock::Store) {
/// // Several hundred reads per second, for locks that are held for milliseconds.
/// let hot = store.lock("ledger/7").polling(PollPolicy::fast());
/// // Four reads per minute, for a lock that is held for hours.
/// let cold = store.lock("yearly").polling(PollPolicy::new().longest(Duration::from_secs(15)));
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PollPolicy {
    pub(crate) shortest: Duration,
    pub(crate) longest: Duration,
    pub(crate) first_minute: Option<u32>,
}

impl PollPolicy {
    /// The default: pauses from 5 ms to 5 s, and at most 30 reads in the first minute.
    #[must_use]
    pub const fn new() -> Self {
        let (shortest, longest) = (Duration::from_millis(5), Duration::from_secs(5));
        Self { shortest, longest, first_minute: Some(30) }
    }

    /// Pauses of 2 to 6 ms, and any number of reads. A waiter notices a free lock within about 3 ms, for some
    /// 200 reads per second.
    #[must_use]
    pub const fn fast() -> Self {
        let (shortest, longest) = (Duration::from_millis(2), Duration::from_millis(6));
        Self { shortest, longest, first_minute: None }
    }

    /// The shortest pause: 1 ms to the longest.
    #[must_use]
    pub const fn shortest(self, pause: Duration) -> Self {
        Self { shortest: pause, ..self }
    }

    /// The longest pause: up to 1 h.
    #[must_use]
    pub const fn longest(self, pause: Duration) -> Self {
        Self { longest: pause, ..self }
    }

    /// The largest number of reads in the first minute of a wait: at least 5. `None` removes the limit.
    #[must_use]
    pub const fn reads_in_first_minute(self, reads: Option<u32>) -> Self {
        Self { first_minute: reads, ..self }
    }

    /// The shortest pause, the longest pause, and the reads in the first minute.
    #[must_use]
    pub const fn bounds(self) -> (Duration, Duration, Option<u32>) {
        (self.shortest, self.longest, self.first_minute)
    }

    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions), with the bound in the message.
    pub(crate) fn check(self) -> Result<Self> {
        let longest_allowed = Duration::from_secs(3600);
        within("the shortest pause between polls", self.shortest, MILLISECOND, longest_allowed)?;
        within("the longest pause between polls", self.longest, self.shortest, longest_allowed)?;
        if self.first_minute.is_some_and(|reads| reads < 5) {
            return invalid("the first minute of a wait needs at least 5 reads".to_owned());
        }
        Ok(self)
    }
}

impl Default for PollPolicy {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    /// The error for the defaults after this change.
    fn refusal(change: impl FnOnce(&mut LockOptions)) -> String {
        let mut options = LockOptions::default();
        change(&mut options);
        let error = options.check().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidOptions);
        error.to_string()
    }

    #[test]
    fn defaults_are_valid_for_every_ttl() {
        for ms in [1000, 1001, 1500, 2000, 3000, 5999, 6000, 30_000, 86_400_000] {
            let ttl = Duration::from_millis(ms);
            let terms = LockOptions { ttl: Some(ttl), ..LockOptions::default() }.check().unwrap();
            assert!(terms.renew_every.unwrap() <= ttl / 2);
        }
        let terms = LockOptions::default().check().unwrap();
        assert_eq!((terms.ttl, terms.renew_every), (seconds(30), Some(seconds(10))));
        assert_eq!(terms.request_timeout, seconds(5));
    }

    #[test]
    fn short_ttls_renew_no_faster_than_stores_accept_writes() {
        let options = LockOptions { ttl: Some(seconds(5)), ..LockOptions::default() };
        assert_eq!(options.check().unwrap().renew_every, Some(seconds(2)));
    }

    #[test]
    fn ttl_out_of_range_is_refused_with_the_bound() {
        for (ttl, bound) in
            [(Duration::from_millis(999), "at least 1s"), (seconds(86_401), "at most 86400s")]
        {
            let text = refusal(|it| it.ttl = Some(ttl));
            assert!(text.contains(bound), "{text}");
        }
        assert!(refusal(|it| it.ttl = Some(Duration::MAX)).contains("at most 86400s"));
    }

    #[test]
    fn times_on_record_are_rounded_to_the_nearest_millisecond() {
        for (micros, millis) in [(6_052_499, 6052), (6_052_500, 6053), (999_999, 1000)] {
            let given = Duration::from_micros(micros);
            let rounded = Duration::from_millis(millis);
            let options = LockOptions { ttl: Some(given), ..LockOptions::default() };
            assert_eq!(options.check().unwrap().ttl, rounded);
            assert_eq!(check_retention(given).unwrap(), rounded);
        }
    }

    #[test]
    fn too_rare_renewal_is_refused_with_both_numbers() {
        let text = refusal(|it| (it.ttl, it.renew_every) = (Some(seconds(10)), Some(seconds(8))));
        assert!(text.contains("8s") && text.contains("10s"), "{text}");
        refusal(|it| it.renew_every = Some(Duration::ZERO));
    }

    #[test]
    fn contradictory_holds_are_refused() {
        refusal(|it| (it.max_hold, it.min_hold) = (Some(seconds(5)), Some(seconds(6))));
        refusal(|it| it.min_hold = Some(seconds(90_000)));
        refusal(|it| it.max_hold = Some(Duration::ZERO));
        refusal(|it| it.heartbeat_every = Some(Duration::ZERO));
    }

    #[test]
    fn labels_and_notes_are_bounded() {
        refusal(|it| it.owner = Some("x".repeat(129)));
        refusal(|it| it.note = Some("x".repeat(1025)));
    }
}
