//! When a lease ends, for its holder and for contenders.
//!
//! **Invariant.** A holder that trusts its guard never overlaps a successor. The holder counts from *before*
//! it sent the write of the lease, and stops at 0.9 × TTL. A contender counts from *after* it received the
//! read that showed the lease, and starts at 1.02 × TTL + 50 ms. This depends only on the rates of the two
//! clocks, not on their readings. The rates may differ by 13 %.

pub mod session;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::record::{HolderEntry, OnceResult, Record};
use crate::types::holder::{HolderId, Identity};
use crate::types::time::{BootTime, ClockReading, WallTime};
use crate::types::token::FencingToken;

/// How long a holder may trust a lease of `ttl`, counted from before its write was sent.
pub fn holder_validity(ttl: Duration) -> Duration {
    ttl / 10 * 9
}

/// How long a holder relies on a first lease of `ttl` before it renews it, counted from its first write.
pub(crate) fn until_first_renewal(ttl: Duration) -> Duration {
    ttl / 2
}

/// How long a contender waits before it takes over a lease of `ttl`, counted from the receipt of the first
/// read that showed the lease.
pub fn takeover_delay(ttl: Duration) -> Duration {
    ttl + ttl / 50 + Duration::from_millis(50)
}

/// The time for which the holder may still trust a lease of `ttl` whose write was sent after `sent`. Zero
/// after its end.
pub fn remaining(ttl: Duration, sent: ClockReading, now: ClockReading) -> Duration {
    holder_validity(ttl).saturating_sub(now.since(sent))
}

/// Since when a contender has seen each holder's entry unchanged.
///
/// A renewal restarts the time of an entry, and so does a new token. Other changes of the record, such as a
/// waiter's ticket, do not. Otherwise the queue behind a dead holder would keep its lease alive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Observations(Vec<(EntryVersion, BootTime)>);

/// The id, the token and the renewals of an entry.
type EntryVersion = (HolderId, FencingToken, u64);

fn version_of(lease: &HolderEntry) -> EntryVersion {
    (lease.id, lease.token, lease.renewals)
}

impl Observations {
    /// Notes a record that was received at `received`.
    pub fn observe(&mut self, record: &Record, received: BootTime) {
        let seen = |lease| (version_of(lease), self.since(lease).unwrap_or(received));
        self.0 = record.holders.iter().map(seen).collect();
    }

    /// Since when this entry was seen unchanged. `None` if it was not seen.
    pub fn since(&self, lease: &HolderEntry) -> Option<BootTime> {
        self.0.iter().find(|(seen, _)| *seen == version_of(lease)).map(|(_, since)| *since)
    }
}

/// Bounds of the store's time, and the age of the record by the store's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StoreTime {
    /// A lower bound of the store's time.
    pub at_least: WallTime,
    /// The reading of the contender's own clock to which `at_least` belongs.
    pub at: BootTime,
    /// The contender's wall clock at that reading.
    pub wall: WallTime,
    /// When the record was last written by the store's clock, rounded down to its resolution.
    pub last_modified: WallTime,
    /// How much to add to the record's age, because of the resolution of timestamps and the differences
    /// between front ends. Zero for exact timestamps.
    pub margin: Duration,
}

impl StoreTime {
    /// When an entry that ends by time alone has expired, by the contender's clock.
    pub(crate) fn end_of(self, lease: &HolderEntry) -> Option<BootTime> {
        let wait = takeover_delay(lease.provisional_ttl.unwrap_or(lease.ttl));
        self.after(wait, lease.stamp(self.last_modified), lease.renewed_at)
    }

    /// When `span` has passed since a write with the store's `stamp` and the writer's time `written`. The
    /// store's time or its stamp may be wrong, so the contender's wall clock must agree (hazard H44).
    fn after(self, span: Duration, stamp: WallTime, written: WallTime) -> Option<BootTime> {
        let by_store = span.saturating_add(self.margin).saturating_sub(self.at_least.since(stamp));
        // A writer whose clock is a day ahead must not keep newcomers out for a day.
        let latest = if written.since(self.wall) > span { stamp } else { stamp.max(written) };
        let by_wall = latest.plus(span).since(self.wall);
        // A timestamp in the future proves nothing, now or later (hazard H23).
        (stamp <= self.at_least).then(|| self.at.plus(by_store.max(by_wall)))
    }
}

/// The status of a session, as far as a contender knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SessionStatus {
    /// It has ended forever. The leases under it are void.
    Ended,
    /// No process has ended it. Its lease may have expired.
    Open(Expiry),
}

/// The sessions whose records a contender has read.
pub type Sessions = BTreeMap<HolderId, SessionStatus>;

/// The facts by which a contender judges a lease. Each rule is safe by itself, and one is enough.
#[derive(Clone, Debug)]
pub struct Evidence<'a> {
    /// The contender's clocks at the decision.
    pub now: ClockReading,
    /// The entries that this contender has seen.
    pub observations: &'a Observations,
    /// The facts for the store-clock rule. `None` turns the rule off.
    pub store: Option<StoreTime>,
    /// The contender's identity. Only that can show that a holder is dead (hazard H37).
    pub identity: Option<&'a Identity>,
    /// The sessions of other holders and waiters.
    pub sessions: &'a Sessions,
}

/// A rule that lets a contender take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ExpiryRule {
    /// The contender has seen the entry unchanged for long enough, by its own clock.
    Observation,
    /// By the store's clock and the contender's wall clock, the entry was not renewed for long enough.
    StoreClock,
    /// The contender has the holder's identity, so the user vouches that the holder has crashed.
    SameIdentity,
}

impl ExpiryRule {
    /// The value in logs and metrics.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Observation => "observation",
            Self::StoreClock => "store_clock",
            Self::SameIdentity => "crash",
        }
    }
}

/// Whether a lease has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Expiry {
    /// It has, by this rule.
    Expired(ExpiryRule),
    /// It may still be valid. Unless it is renewed, it ends at this reading of the contender's clock.
    AliveUntil(BootTime),
}

/// Judges an entry by time alone. An entry under a session must be on its first lease.
pub fn check_expiry(lease: &HolderEntry, evidence: &Evidence<'_>) -> Expiry {
    let identities = evidence.identity.zip(lease.identity.as_ref());
    // An entry that only stays for its minimum hold has no holder.
    if lease.released_at.is_none() && identities.is_some_and(|(own, other)| own.replaces(other)) {
        return Expiry::Expired(ExpiryRule::SameIdentity);
    }
    let now = evidence.now.boot;
    let wait = takeover_delay(lease.provisional_ttl.unwrap_or(lease.ttl));

    let seen_since = evidence.observations.since(lease).unwrap_or(now);
    let observed = seen_since.plus(wait);
    if now >= observed {
        return Expiry::Expired(ExpiryRule::Observation);
    }
    let mut ends = observed;

    if let Some(by_store) = evidence.store.and_then(|store| store.end_of(lease)) {
        if now >= by_store {
            return Expiry::Expired(ExpiryRule::StoreClock);
        }
        ends = ends.min(by_store);
    }

    Expiry::AliveUntil(ends)
}

/// Whether the retention of a result has certainly passed. The store-clock rule decides, by the timestamp
/// of the record: a record with a result is not written again, so its timestamp is that of the result. If the
/// store's time is unknown, the result is still valid.
pub fn is_result_expired(done: &OnceResult, store: Option<StoreTime>) -> bool {
    let (Some(retention), Some(store)) = (done.retention, store) else { return false };
    store.after(retention, store.last_modified, done.at) == Some(store.at)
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

    fn judged(record: &Record, observations: &Observations, now: ClockReading) -> Expiry {
        let evidence =
            Evidence { now, observations, store: None, identity: None, sessions: &Sessions::new() };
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
        let verdict = judged(&record(), &Observations::default(), now);
        assert_eq!(verdict, Expiry::AliveUntil(now.boot.plus(WAIT)));
    }

    #[test]
    fn observed_entry_expires_exactly_after_the_wait() {
        let first = Duration::from_secs(100);
        let (record, mut seen) = seen_at(first);
        seen.observe(&record, boot(first + TTL));
        let end = first + WAIT;
        assert_eq!(judged(&record, &seen, at(end - STEP)), Expiry::AliveUntil(boot(end)));
        assert_eq!(judged(&record, &seen, at(end)), Expiry::Expired(ExpiryRule::Observation));
    }

    #[test]
    fn only_a_renewal_restarts_the_wait() {
        let (mut record, mut seen) = seen_at(Duration::ZERO);
        record.wanted_since = Some(wall(1001));
        seen.observe(&record, boot(TTL));
        assert_eq!(judged(&record, &seen, at(WAIT)), Expiry::Expired(ExpiryRule::Observation));
        record.holders[0].renewals += 1;
        seen.observe(&record, boot(TTL));
        assert_eq!(judged(&record, &seen, at(WAIT)), Expiry::AliveUntil(boot(TTL + WAIT)));
    }

    #[test]
    fn successor_does_not_inherit_the_age_of_its_predecessor() {
        let (mut record, seen) = seen_at(Duration::ZERO);
        record.holders[0].id = id(2);
        assert!(matches!(judged(&record, &seen, at(WAIT)), Expiry::AliveUntil(_)));
    }

    #[test]
    fn returning_entry_with_another_token_is_a_new_one() {
        let (mut record, mut seen) = seen_at(Duration::ZERO);
        record.holders[0].token = token(8);
        seen.observe(&record, boot(TTL));
        assert_eq!(judged(&record, &seen, at(WAIT)), Expiry::AliveUntil(boot(TTL + WAIT)));
    }

    fn by_store(store: StoreTime, now: Duration) -> Expiry {
        let (observations, sessions) = (&Observations::default(), &Sessions::new());
        let evidence =
            Evidence { now: at(now), observations, store: Some(store), identity: None, sessions };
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
}
