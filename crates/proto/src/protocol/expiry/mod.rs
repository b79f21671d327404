//! When a lease ends, for its holder and for contenders.
//!
//! No two clocks have to agree about the time. A holder and a contender each measure a duration on
//! their own clock, and the holder always stops first:
//!
//! ```text
//! holder      sends the write ├───────── 0.9 × TTL ─────────┤ stops
//! store                          applies it
//! contender                         reads it ├───────── 1.02 × TTL + 50 ms ─────────┤ takes over
//! ```
//!
//! The holder measures from *before* it sent its write, and the contender from *after* it received
//! a read that showed the write. So delays only widen the gap, and the margins let the rates of the
//! two clocks differ by 13 %. The takeover is a compare-and-swap, so it fails if a renewal came
//! first.
//!
//! That is the *observation* rule. With it alone, a process that has just started would wait a
//! whole TTL for a holder that died last week. A second [rule](ExpiryRule) can end a lease sooner, by the
//! store's clock. Each of the two is safe by itself, so one is enough.
//!
//! An entry under a *ticket* is not renewed itself. These rules then apply to the ticket's own
//! record, see [`ticket`].

pub mod ticket;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::record::{HolderEntry, OnceResult, Record};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, ClockReading, WallTime};
use crate::types::token::FencingToken;

/// How long a holder may trust a lease of `ttl`, measured from before its write was sent.
///
/// The missing tenth covers a holder's clock that runs slower than a contender's.
pub fn holder_validity(ttl: Duration) -> Duration {
    ttl / 10 * 9
}

/// How long a holder uses a newly granted lease of `ttl` without renewing it, measured from its
/// first write. An older grant is renewed before any work begins, since little of it is left.
pub fn until_first_renewal(ttl: Duration) -> Duration {
    ttl / 2
}

/// How long a contender waits before it takes over a lease of `ttl`, measured from the receipt of
/// the first read that showed the lease.
///
/// The excess over `ttl` covers a contender's clock that runs faster than the holder's.
pub fn takeover_delay(ttl: Duration) -> Duration {
    ttl + ttl / 50 + Duration::from_millis(50)
}

/// How long the holder may still trust a lease of `ttl` whose write was sent after `sent`. It is
/// zero once the lease has ended.
pub fn remaining(ttl: Duration, sent: ClockReading, now: ClockReading) -> Duration {
    holder_validity(ttl).saturating_sub(now.since(sent))
}

/// Since when a contender has seen each holder's entry unchanged.
///
/// We time each entry and not the record's version, because others write the record too. Their
/// writes would otherwise keep the lease of a dead holder alive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Observations {
    entries: Vec<ObservedEntry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ObservedEntry {
    version: EntryVersion,
    first_seen: BootTime,
}

/// The fields of an entry that change whenever its lease begins anew.
///
/// If one of them were missing, a contender would go on timing an old lease, and take over a new
/// one that its holder still trusts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct EntryVersion {
    id: HolderId,
    token: FencingToken,
    renewals: u64,
}

impl From<&HolderEntry> for EntryVersion {
    fn from(entry: &HolderEntry) -> Self {
        Self { id: entry.id, token: entry.token, renewals: entry.renewals }
    }
}

impl Observations {
    /// Starts timing the entries of `record` that are new or renewed, and forgets those that it no
    /// longer has.
    ///
    /// `received` must be taken after the response arrived. The holder may have sent its write at
    /// any moment before that, so an earlier time would cut into its lease.
    pub fn observe(&mut self, record: &Record, received: BootTime) {
        let observed = |entry: &HolderEntry| ObservedEntry {
            version: EntryVersion::from(entry),
            first_seen: self.since(entry).unwrap_or(received),
        };
        // The age of an entry that only its ticket ends says nothing, and a crowd has hundreds.
        let timed = record.holders.iter().filter(|entry| entry.own_ttl().is_some());
        self.entries = timed.map(observed).collect();
    }

    /// Since when `entry` has been seen unchanged. Returns `None` if it has not been observed.
    pub fn since(&self, entry: &HolderEntry) -> Option<BootTime> {
        let version = EntryVersion::from(entry);
        let observed = self.entries.iter().find(|observed| observed.version == version)?;
        Some(observed.first_seen)
    }
}

/// What a contender knows about the store's clock, for the *store-clock* rule.
///
/// The store says when the record was last written, and what time it is now. Both come from the
/// store's clock, so their difference is the age of the record, even at the contender's first read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StoreTime {
    /// A lower bound of the store's time at the moment `at`.
    pub at_least: WallTime,
    /// That moment by the contender's monotonic clock.
    pub at: BootTime,
    /// That moment by the contender's wall clock.
    pub wall: WallTime,
    /// When the record was last written by the store's clock, rounded down to its resolution.
    pub last_modified: WallTime,
    /// By how much the record may be younger than it seems, because timestamps are rounded and the
    /// store's hosts disagree. Zero for exact timestamps.
    pub margin: Duration,
}

impl StoreTime {
    /// When `entry` expires by the store-clock rule, on the contender's monotonic clock.
    ///
    /// It is `self.at` if the entry had expired by then, and `None` if the rule proves nothing.
    pub(crate) fn end_of(self, entry: &HolderEntry) -> Option<BootTime> {
        let written_by_store = entry.written_by_store(self.last_modified);
        self.when_older_than(takeover_delay(entry.ttl), written_by_store, entry.renewed_at)
    }

    /// Whether the record was certainly older than `age` at the moment `self.at`.
    pub fn is_older_than(self, age: Duration) -> bool {
        self.when_older_than(age, self.last_modified, self.last_modified) == Some(self.at)
    }

    /// When a write is certainly older than `age`, on the contender's monotonic clock, and not
    /// before `self.at`.
    ///
    /// The write has two dates: one by the store's clock, and one by its writer's wall clock.
    fn when_older_than(
        self,
        age: Duration,
        written_by_store: WallTime,
        written_by_writer: WallTime,
    ) -> Option<BootTime> {
        // A write from the store's own future shows that its dates are wrong. They prove nothing,
        // now or later (hazard H23).
        if written_by_store > self.at_least {
            return None;
        }
        let age_by_store = self.at_least.since(written_by_store);
        let left_by_store = age.saturating_add(self.margin).saturating_sub(age_by_store);

        // The store's clock may have been set forward since the write, or a proxy may have supplied
        // the current time. A live lease would then look old. So our own wall clock must agree that
        // the time has passed, since the later of the two dates (hazard H44). We ignore a writer's
        // date that is far in our future: a clock that is a day ahead must not block us for a day.
        let is_writer_far_ahead = written_by_writer.since(self.wall) > age;
        let written = if is_writer_far_ahead {
            written_by_store
        } else {
            written_by_store.max(written_by_writer)
        };
        let left_by_wall = written.plus(age).since(self.wall);

        Some(self.at.plus(left_by_store.max(left_by_wall)))
    }
}

/// What a contender has found in the record of a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TicketStatus {
    /// The ticket has ended for good, because somebody found it expired. The entries under it may
    /// be removed.
    Ended,
    /// As `Ended`, but its owner has ended it.
    Closed,
    /// Nobody has ended the ticket. Even if its lease has expired, a renewal may still be applied.
    Open(Expiry),
}

/// The tickets whose records a contender has read, by their ids.
pub type TicketStatuses = BTreeMap<HolderId, TicketStatus>;

/// Everything besides the record from which a contender can tell that a lease has ended. An equal
/// host or label is no proof that a holder is dead (hazard H37).
#[derive(Clone, Debug)]
pub struct Evidence<'a> {
    /// The contender's clocks at the decision.
    pub now: ClockReading,
    /// Since when the contender has seen each entry unchanged.
    pub observations: &'a Observations,
    /// What it knows about the store's clock. `None` turns the store-clock rule off.
    pub store: Option<StoreTime>,
    /// The tickets of other holders.
    pub tickets: &'a TicketStatuses,
}

/// A rule that lets a contender take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ExpiryRule {
    /// The contender has seen the entry unchanged for long enough, by its own clock.
    Observation,
    /// The entry is old enough by the store's clock, and the contender's wall clock agrees.
    StoreClock,
}

impl ExpiryRule {
    /// The rule's label in logs and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Observation => "observation",
            Self::StoreClock => "store_clock",
        }
    }
}

/// Whether a lease has ended, as far as a contender can prove.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Expiry {
    /// It has, by this rule.
    Expired(ExpiryRule),
    /// It may still be valid. Unless it is renewed, it ends at this time on the contender's clock.
    AliveUntil(BootTime),
}

/// Checks by both rules whether the lease of `entry` has expired.
///
/// This ignores tickets. For an entry that only its ticket ends, `Expired` does not allow a
/// takeover, because such an entry is never renewed and always looks old after one TTL.
pub fn check_expiry(entry: &HolderEntry, evidence: &Evidence<'_>) -> Expiry {
    // An entry that we have not observed may have been written this very moment.
    let now = evidence.now.boot;
    let first_seen = evidence.observations.since(entry).unwrap_or(now);
    let end_by_observation = first_seen.plus(takeover_delay(entry.ttl));
    if now >= end_by_observation {
        return Expiry::Expired(ExpiryRule::Observation);
    }

    match evidence.store.and_then(|store| store.end_of(entry)) {
        Some(end_by_store) if now >= end_by_store => Expiry::Expired(ExpiryRule::StoreClock),
        Some(end_by_store) => Expiry::AliveUntil(end_by_observation.min(end_by_store)),
        None => Expiry::AliveUntil(end_by_observation),
    }
}

/// Whether the result of work that runs once is certainly older than its retention.
///
/// Only the store-clock rule applies, since no caller watches a result for days. Without the
/// store's time the result stays valid, because a wrong "yes" would run the work a second time.
pub fn is_result_expired(done: &OnceResult, store: Option<StoreTime>) -> bool {
    let Some(retention) = done.retention else { return false };
    let Some(store) = store else { return false };

    // The end is `store.at` exactly if no time was left at that moment.
    let end = store.when_older_than(retention, done.written_by_store(store.last_modified), done.at);
    end == Some(store.at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::testing::{TTL, id, token, wall};
    use crate::record::Kind;
    use crate::types::holder::Owner;

    const WAIT: Duration = Duration::from_millis(30_650);
    const STEP: Duration = Duration::from_millis(1);

    fn boot(duration: Duration) -> BootTime {
        BootTime::new(duration)
    }

    fn record() -> Record {
        let mut record = Record::free(Kind::Lock, 1, token(7));
        record.holders.push(HolderEntry::acquired(
            id(1),
            token(7),
            TTL,
            wall(1000),
            Owner::default(),
        ));
        record
    }

    /// A held record, and the observations of a contender that received it at this time.
    fn seen_at(received: Duration) -> (Record, Observations) {
        let mut seen = Observations::default();
        seen.observe(&record(), boot(received));
        (record(), seen)
    }

    fn expiry(record: &Record, observations: &Observations, now: ClockReading) -> Expiry {
        let evidence = Evidence { now, observations, store: None, tickets: &TicketStatuses::new() };
        check_expiry(&record.holders[0], &evidence)
    }

    fn at(duration: Duration) -> ClockReading {
        ClockReading { boot: boot(duration), wall: wall(0) }
    }

    #[test]
    fn holder_stops_long_before_a_contender_starts() {
        for ttl in [crate::record::MIN_TTL, TTL, crate::record::MAX_TTL] {
            let apart = takeover_delay(ttl).as_secs_f64() / holder_validity(ttl).as_secs_f64();
            assert!(apart > 1.13, "{ttl:?}: {apart}");
        }
        assert_eq!(holder_validity(TTL), Duration::from_secs(27));
        assert_eq!(takeover_delay(TTL), WAIT);
    }

    #[test]
    fn remaining_time_follows_the_faster_clock_and_stays_at_zero() {
        let sent = ClockReading { boot: boot(TTL), wall: wall(1000) };
        let later = |boot_s: u64, wall_s: i64| ClockReading {
            boot: sent.boot.plus(Duration::from_secs(boot_s)),
            wall: wall(1000 + wall_s),
        };
        assert_eq!(remaining(TTL, sent, later(10, 10)), Duration::from_secs(17));
        assert_eq!(remaining(TTL, sent, later(10, 26)), Duration::from_secs(1));
        assert_eq!(remaining(TTL, sent, later(10, -86_400)), Duration::from_secs(17));
        assert_eq!(remaining(TTL, sent, later(27, 0)), Duration::ZERO);
        assert_eq!(remaining(TTL, sent, later(1, 86_400)), Duration::ZERO);
    }

    #[test]
    fn new_entry_is_alive_for_the_whole_wait() {
        let now = at(Duration::from_secs(5));
        let checked = expiry(&record(), &Observations::default(), now);
        assert_eq!(checked, Expiry::AliveUntil(now.boot.plus(WAIT)));
    }

    #[test]
    fn observed_entry_expires_exactly_after_the_wait() {
        let first = Duration::from_secs(100);
        let (record, mut seen) = seen_at(first);
        seen.observe(&record, boot(first + TTL));
        let end = first + WAIT;
        assert_eq!(expiry(&record, &seen, at(end - STEP)), Expiry::AliveUntil(boot(end)));
        assert_eq!(expiry(&record, &seen, at(end)), Expiry::Expired(ExpiryRule::Observation));
    }

    #[test]
    fn only_a_renewal_restarts_the_wait() {
        let (mut record, mut seen) = seen_at(Duration::ZERO);
        record.wanted_since = Some(wall(1001));
        seen.observe(&record, boot(TTL));
        assert_eq!(expiry(&record, &seen, at(WAIT)), Expiry::Expired(ExpiryRule::Observation));
        record.holders[0].renewals += 1;
        seen.observe(&record, boot(TTL));
        assert_eq!(expiry(&record, &seen, at(WAIT)), Expiry::AliveUntil(boot(TTL + WAIT)));
    }

    #[test]
    fn successor_does_not_inherit_the_age_of_its_predecessor() {
        let (mut record, seen) = seen_at(Duration::ZERO);
        record.holders[0].id = id(2);
        assert!(matches!(expiry(&record, &seen, at(WAIT)), Expiry::AliveUntil(_)));
    }

    #[test]
    fn returning_entry_with_another_token_is_a_new_one() {
        let (mut record, mut seen) = seen_at(Duration::ZERO);
        record.holders[0].token = token(8);
        seen.observe(&record, boot(TTL));
        assert_eq!(expiry(&record, &seen, at(WAIT)), Expiry::AliveUntil(boot(TTL + WAIT)));
    }

    fn by_store(store: StoreTime, now: Duration) -> Expiry {
        let (observations, tickets) = (&Observations::default(), &TicketStatuses::new());
        let evidence = Evidence { now: at(now), observations, store: Some(store), tickets };
        check_expiry(&record().holders[0], &evidence)
    }

    #[test]
    fn store_clock_rule_needs_the_wait_and_the_margin() {
        let margin = Duration::from_secs(3);
        let read = Duration::from_secs(50);
        let store = StoreTime {
            at_least: wall(1000).plus(Duration::from_secs(20)),
            at: boot(read),
            wall: wall(1020),
            last_modified: wall(1000),
            margin,
        };
        let end = read + WAIT + margin - Duration::from_secs(20);
        assert_eq!(by_store(store, end - STEP), Expiry::AliveUntil(boot(end)));
        assert_eq!(by_store(store, end), Expiry::Expired(ExpiryRule::StoreClock));
    }

    #[test]
    fn entry_with_a_future_timestamp_does_not_expire_by_the_store_clock() {
        let store = StoreTime {
            at_least: wall(1000),
            at: boot(Duration::ZERO),
            wall: wall(100_000),
            last_modified: wall(90_000),
            margin: Duration::ZERO,
        };
        // It does not make a contender poll without pause, either.
        let end = boot(WAIT * 10 + WAIT);
        assert_eq!(by_store(store, WAIT * 10), Expiry::AliveUntil(end));
    }

    #[test]
    fn store_clock_that_was_set_forward_does_not_end_a_lease() {
        let store = StoreTime {
            at_least: wall(90_000),
            at: boot(Duration::ZERO),
            wall: wall(1000),
            last_modified: wall(1000),
            margin: Duration::ZERO,
        };
        assert_eq!(by_store(store, Duration::ZERO), Expiry::AliveUntil(boot(WAIT)));
    }
}
