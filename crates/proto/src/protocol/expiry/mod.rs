//! Determines when a lease ends, both for its holder and for contenders.
//!
//! Clocks don't need to be synchronised. The holder and each contender measure a duration on their
//! own clocks, and the holder always stops first:
//!
//! ```text
//! holder      sends the write ├───────── 0.9 × TTL ─────────┤ stops
//! store                          applies it
//! contender                         reads it ├───────── 1.02 × TTL + 50 ms ─────────┤ takes over
//! ```
//!
//! The holder measures from *before* it sent its write, and the contender from *after* it received
//! a read that showed the write. Delays can therefore only widen the gap, and the margins tolerate
//! a 13 % difference in clock rates. The takeover is a compare-and-swap, so it fails if a renewal
//! is applied first.
//!
//! This is the *observation* rule. If it were the only rule, a newly started process would have to
//! wait a whole TTL for a holder that died last week. A second [rule](ExpiryRule), the
//! *store-clock* rule, uses the store's timestamps to prove expiry sooner. Each rule is safe on its
//! own, so a lease has expired as soon as either says so.
//!
//! An entry that is kept alive by a *ticket* (a waiter's place in the queue) is never renewed
//! itself. For such an entry, these rules apply to the ticket's own record instead. See [`ticket`].

pub mod ticket;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::record::{HolderEntry, OnceResult, Record};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, ClockReading, WallTime};
use crate::types::token::FencingToken;

/// Returns how long a holder may trust a lease of `ttl`, measured from just before it sent its
/// write.
///
/// The 10 % margin allows for the holder's clock running slower than a contender's.
pub fn holder_validity(ttl: Duration) -> Duration {
    ttl / 10 * 9
}

/// Returns the maximum age at which a newly granted lease of `ttl` can be used without renewing it,
/// measured from its first write.
///
/// An older grant has too little time left, so it's renewed before any work begins.
pub fn until_first_renewal(ttl: Duration) -> Duration {
    ttl / 2
}

/// Returns how long a contender must wait before taking over a lease of `ttl`, measured from when
/// it received the first read that showed the lease.
///
/// The margin beyond `ttl` allows for the contender's clock running faster than the holder's.
pub fn takeover_delay(ttl: Duration) -> Duration {
    ttl + ttl / 50 + Duration::from_millis(50)
}

/// Returns how much longer the holder may trust a lease of `ttl`, or zero if it has ended. `sent`
/// is a clock reading taken before the lease's write was sent.
pub fn remaining(ttl: Duration, sent: ClockReading, now: ClockReading) -> Duration {
    holder_validity(ttl).saturating_sub(now.since(sent))
}

/// Tracks how long a contender has seen each holder's entry unchanged.
///
/// We time individual entries rather than the record's version, because other processes write the
/// record too. Their writes would otherwise keep a dead holder's lease alive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Observations {
    entries: Vec<ObservedEntry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ObservedEntry {
    version: EntryVersion,
    first_seen: BootTime,
}

/// The fields of an entry that identify one period of its lease. At least one of them changes
/// whenever the lease restarts.
///
/// All of them are needed. Otherwise a contender could keep timing an old lease, and take over a
/// new one that its holder still trusts.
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
    /// Starts timing the entries in `record` that are new or renewed, and forgets those that are
    /// gone.
    ///
    /// `received` must be read after the response arrived. The holder may have sent its write at
    /// any point before that, so an earlier time would cut its lease short.
    pub fn observe(&mut self, record: &Record, received: BootTime) {
        let observed = |entry: &HolderEntry| ObservedEntry {
            version: EntryVersion::from(entry),
            first_seen: self.since(entry).unwrap_or(received),
        };
        // Skip entries that only their ticket can end: their age is meaningless, and a record can
        // have hundreds.
        let timed = record.holders.iter().filter(|entry| entry.own_ttl().is_some());
        self.entries = timed.map(observed).collect();
    }

    /// Returns when we first saw this version of `entry`, or `None` if we haven't observed it.
    pub fn since(&self, entry: &HolderEntry) -> Option<BootTime> {
        let version = EntryVersion::from(entry);
        let observed = self.entries.iter().find(|observed| observed.version == version)?;
        Some(observed.first_seen)
    }
}

/// A contender's knowledge of the store's clock, used by the *store-clock* rule.
///
/// The store reports both when the record was last written and the current time. Since both come
/// from the store's clock, their difference gives the record's age, even on the contender's first
/// read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StoreTime {
    /// A lower bound on the store's time at the instant `at`.
    pub at_least: WallTime,
    /// When we learned the store's time, by the contender's monotonic clock.
    pub at: BootTime,
    /// The same instant as `at`, by the contender's wall clock.
    pub wall: WallTime,
    /// When the record was last written, by the store's clock, rounded down to that clock's
    /// resolution.
    pub last_modified: WallTime,
    /// How much younger the record may be than it appears, due to rounded timestamps and clock skew
    /// among the store's servers. Zero if timestamps are exact.
    pub margin: Duration,
}

impl StoreTime {
    /// Returns when `entry` expires by the store-clock rule, on the contender's monotonic clock.
    ///
    /// Returns `self.at` if it had already expired by then, and `None` if the rule can't prove
    /// anything.
    pub(crate) fn end_of(self, entry: &HolderEntry) -> Option<BootTime> {
        let written_by_store = entry.written_by_store(self.last_modified);
        self.when_older_than(takeover_delay(entry.ttl), written_by_store, entry.renewed_at)
    }

    /// Returns whether the record was definitely older than `age` at `self.at`.
    pub fn is_older_than(self, age: Duration) -> bool {
        self.when_older_than(age, self.last_modified, self.last_modified) == Some(self.at)
    }

    /// Returns the time at which a write will definitely be older than `age`, on the contender's
    /// monotonic clock. The result is never earlier than `self.at`.
    ///
    /// The write has two timestamps: one from the store's clock, and one from the writer's wall
    /// clock.
    fn when_older_than(
        self,
        age: Duration,
        written_by_store: WallTime,
        written_by_writer: WallTime,
    ) -> Option<BootTime> {
        // A write dated in the store's own future means that the store's timestamps are wrong. They
        // can't prove expiry, now or later (hazard H23).
        if written_by_store > self.at_least {
            return None;
        }
        let age_by_store = self.at_least.since(written_by_store);
        let left_by_store = age.saturating_add(self.margin).saturating_sub(age_by_store);

        // A live lease would look old if the store's clock had been set forward since the write, or
        // if a proxy had supplied the current time. Our own wall clock must therefore agree that
        // `age` has passed since the later of the two timestamps (hazard H44).
        //
        // Ignore the writer's timestamp if it's far in our future, though. A writer whose clock is
        // a day ahead must not block us for a day.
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

/// A ticket's status, as a contender found it in the ticket's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TicketStatus {
    /// A process found the ticket expired and ended it permanently. The entries under it may be
    /// removed.
    Ended,
    /// Like `Ended`, but the ticket's owner ended it.
    Closed,
    /// The ticket hasn't been ended. Even if its lease has expired, a renewal may still be applied.
    Open(Expiry),
}

/// The statuses of the tickets that a contender has read, keyed by ticket id.
pub type TicketStatuses = BTreeMap<HolderId, TicketStatus>;

/// Everything, besides the record itself, that a contender uses to determine whether a lease has
/// ended.
///
/// Host names and labels aren't included, because a holder having the same one as the contender
/// doesn't prove that it's dead (hazard H37).
#[derive(Clone, Debug)]
pub struct Evidence<'a> {
    /// The contender's clocks at the time of the decision.
    pub now: ClockReading,
    /// How long the contender has seen each entry unchanged.
    pub observations: &'a Observations,
    /// What the contender knows about the store's clock. `None` disables the store-clock rule.
    pub store: Option<StoreTime>,
    /// The statuses of other holders' tickets.
    pub tickets: &'a TicketStatuses,
}

/// A rule by which a contender can prove that a lease has expired, and so take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ExpiryRule {
    /// The contender has seen the entry unchanged for long enough, by its own clock.
    Observation,
    /// The entry is old enough by the store's clock, and the contender's wall clock agrees.
    StoreClock,
}

impl ExpiryRule {
    /// Returns the rule's label for logs and metrics.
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
    /// The lease has expired, according to this rule.
    Expired(ExpiryRule),
    /// The lease may still be live. Unless it's renewed, it expires at this time on the contender's
    /// clock.
    AliveUntil(BootTime),
}

/// Checks whether `entry`'s lease has expired by either rule.
///
/// This ignores tickets. If only its ticket can end the entry, `Expired` does not allow a takeover:
/// such an entry is never renewed, so it always looks expired after one TTL.
pub fn check_expiry(entry: &HolderEntry, evidence: &Evidence<'_>) -> Expiry {
    // If we haven't observed the entry, assume that it was written just now.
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

/// Returns whether a stored result of work that runs once is definitely older than its retention
/// period.
///
/// Only the store-clock rule applies, since no caller watches a result for days. If the store's
/// time is unknown, this returns `false`, because wrongly expiring a result would run the work
/// twice.
pub fn is_result_expired(done: &OnceResult, store: Option<StoreTime>) -> bool {
    let Some(retention) = done.retention else { return false };
    let Some(store) = store else { return false };

    // `end` equals `store.at` if and only if no time was left at that instant.
    let end = store.when_older_than(retention, done.written_by_store(store.last_modified), done.at);
    end == Some(store.at)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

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

    /// Returns a held record, and the observations of a contender that first saw it at `received`.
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
        assert_matches!(expiry(&record, &seen, at(WAIT)), Expiry::AliveUntil(_));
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
        // The deadline is still in the future, so the contender doesn't poll in a busy loop either.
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
