//! Whose turn it is to hold a lock.
//!
//! A contender is admitted if no live waiter is ahead of it in the queue, and the live holders
//! leave room for it. The first condition makes the queue fair: without it, a stream of readers or
//! of small requests could starve a writer or a large request. The second is mutual exclusion.
//!
//! So most of the work is to find out who is alive. An entry with its own lease expires by time. A
//! waiter's *ticket*, and the entry that it becomes, is under a *session* instead: a lease in
//! another record. Nothing here does I/O, so if a decision depends on a session that the caller has
//! not read, we ask for it, and the caller decides again. An entry under a session may also have a
//! *provisional lease*, which makes it expire by time as well until its holder has renewed it once.
//!
//! A waiter usually does not admit itself. The write that makes room grants the
//! lock to the first waiters, and they find their entries at their next poll.

pub mod handoff;
pub mod quorum;
mod ticket_objects;

use std::borrow::Cow;
use std::time::Duration;

pub use crate::protocol::admission::ticket_objects::{LIST_LIFETIME, ListedTickets, SeenIds};
use crate::protocol::expiry::{Evidence, Expiry, ExpiryRule, SessionStatus, check_expiry};
use crate::record::{EndReason, HolderEntry, Mode, RecentHolds, Record, hold_times};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, WallTime};
use crate::types::token::FencingToken;

/// The end of a wait that time alone does not end.
const NEVER: BootTime = BootTime::new(Duration::MAX);

/// The longest median hold time at which admitted waiters get short provisional leases. Such
/// holders release before they would have to renew, so the lease costs them no write.
const MAX_BRIEF_HOLD: Duration = Duration::from_millis(500);

/// How much of a lock a contender wants, and how it waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Access {
    /// Whether it accepts other holders beside it.
    pub mode: Mode,
    /// The number of permits that it wants of a semaphore. Otherwise 1.
    pub permits: u32,
    /// The limit that it expects the semaphore to have. Otherwise 1.
    pub limit: u32,
    /// The session under which it waits and holds, if it has one.
    pub session: Option<HolderId>,
    /// Whether it takes a ticket if the lock is busy. This needs a session.
    pub queue: bool,
}

impl Access {
    /// The whole lock, under a lease of its own, without a ticket.
    pub const EXCLUSIVE: Self =
        Self { mode: Mode::Exclusive, permits: 1, limit: 1, session: None, queue: false };
}

/// Whether a contender may become a holder.
///
/// The records in it lack the entries and tickets that were found to have ended on the way.
pub(super) enum Admission<'a> {
    /// It may. The caller adds it to `record`.
    Admit {
        record: Record,
        /// The rule by which the lease of a removed holder has expired, if one has.
        takeover: Option<ExpiryRule>,
    },
    /// A holder or an earlier waiter is in its way, and expires at `until` unless it renews.
    Blocked { record: Cow<'a, Record>, until: BootTime },
    /// It is not its turn, but the holder has ended and no earlier waiter may be there to notice.
    /// This record grants the lock to the first of them.
    GrantedToWaiter(Record),
    /// The answer depends on this session. The caller must read it, and end it if it has expired.
    NeedsSession(HolderId),
}

/// Decides whether the acquisition `id` may become a holder with this `access`.
pub(super) fn admit<'a>(
    current: &'a Record,
    evidence: &Evidence<'_>,
    id: HolderId,
    access: &Access,
) -> Admission<'a> {
    // Most polls change nothing, so the record is only cloned when something has to be removed.
    let mut record = Cow::Borrowed(current);

    // A contender without a ticket is behind the whole queue.
    let own_index = record.waiters.iter().position(|ticket| ticket.id == id);
    let waiters_ahead = own_index.unwrap_or(record.waiters.len());

    // We begin with the nearest waiter. If that one is alive we have to wait, whatever has become
    // of those before it. So each waiter watches one session and not the whole queue, as in
    // ZooKeeper.
    for index in (0..waiters_ahead).rev() {
        let ticket = &record.waiters[index];
        match session_liveness(ticket.session, evidence) {
            SessionLiveness::Unknown => return Admission::NeedsSession(ticket.session),
            SessionLiveness::AliveUntil(until) if ticket.is_from_object() => {
                return wait_behind_ticket_object(record, until, evidence);
            }
            SessionLiveness::AliveUntil(until) => return Admission::Blocked { record, until },
            SessionLiveness::Ended => {
                record.to_mut().waiters.remove(index);
            }
        }
    }

    admit_first_in_queue(record, evidence, access)
}

/// Decides for a contender that has no waiter ahead of it, so that only holders can be in its way.
fn admit_first_in_queue<'a>(
    mut record: Cow<'a, Record>,
    evidence: &Evidence<'_>,
    access: &Access,
) -> Admission<'a> {
    // If there is room anyway, we need not read the sessions of the other holders.
    if record.has_room(access.mode, access.permits) {
        return Admission::Admit { record: record.into_owned(), takeover: None };
    }

    let mut ended = Vec::new();
    let mut takeover = None;
    // This stays `NEVER` if the contender wants more permits than the semaphore has.
    let mut next_expiry = NEVER;
    for entry in &record.holders {
        match holder_liveness(entry, evidence) {
            HolderLiveness::NeedsSession(session) => return Admission::NeedsSession(session),
            HolderLiveness::AliveUntil(until) => next_expiry = next_expiry.min(until),
            HolderLiveness::SessionEnded => ended.push(entry.id),
            HolderLiveness::Expired(rule) => {
                ended.push(entry.id);
                takeover = Some(rule);
            }
        }
    }

    if !ended.is_empty() {
        let reason = |entry: &HolderEntry| ended.contains(&entry.id).then(|| end_reason(entry));
        record.to_mut().move_holders_to_history(reason, evidence.now.wall);
    }

    if record.has_room(access.mode, access.permits) {
        Admission::Admit { record: record.into_owned(), takeover }
    } else {
        Admission::Blocked { record, until: next_expiry }
    }
}

/// Decides for a contender behind a ticket that was copied from a ticket object, and whose session
/// is alive `until` that time.
///
/// Normally the first waiter watches the holder. But a listing can show a ticket object after its
/// acquisition has ended, and then nobody is behind the ticket, although its session lives. If the
/// holder died too, the queue would stand still forever. So we check the holder ourselves, and
/// grant the lock to the first ticket if it has ended (hazard H46).
fn wait_behind_ticket_object<'a>(
    record: Cow<'a, Record>,
    until: BootTime,
    evidence: &Evidence<'_>,
) -> Admission<'a> {
    // Only plain locks have ticket objects, so there is at most one holder.
    let [holder] = &record.holders[..] else { return Admission::Blocked { record, until } };

    // We wait a whole lease even for a holder under a session. Otherwise every waiter in a queue
    // that is moving well would read the session of every holder.
    if let Expiry::AliveUntil(_) = check_expiry(holder, evidence) {
        return Admission::Blocked { record, until };
    }

    // An entry that only its session ends is never renewed, so its age proves nothing.
    if holder.own_ttl().is_none()
        && let Some(session) = holder.session
    {
        match session_liveness(session, evidence) {
            SessionLiveness::Unknown => return Admission::NeedsSession(session),
            SessionLiveness::AliveUntil(_) => return Admission::Blocked { record, until },
            SessionLiveness::Ended => {}
        }
    }

    let mut record = record.into_owned();
    record.move_holders_to_history(|entry| Some(end_reason(entry)), evidence.now.wall);
    grant_waiters(&mut record, evidence.now.wall);
    Admission::GrantedToWaiter(record)
}

/// Whether a holder's entry may be removed.
enum HolderLiveness {
    /// No. Unless it or its session is renewed, it expires at this time.
    AliveUntil(BootTime),
    /// Yes, because its own lease has expired by this rule.
    Expired(ExpiryRule),
    /// Yes, because its session has ended.
    SessionEnded,
    /// That depends on this session.
    NeedsSession(HolderId),
}

/// Checks the two things that can end an entry: its own lease, and its session.
fn holder_liveness(entry: &HolderEntry, evidence: &Evidence<'_>) -> HolderLiveness {
    // An entry without a TTL of its own is never renewed. Checking it by time would take the lock
    // from a holder whose session is alive.
    let mut own_end = NEVER;
    if entry.own_ttl().is_some() {
        match check_expiry(entry, evidence) {
            Expiry::Expired(rule) => return HolderLiveness::Expired(rule),
            Expiry::AliveUntil(until) => own_end = until,
        }
    }

    let Some(session) = entry.watched_session() else { return HolderLiveness::AliveUntil(own_end) };
    match session_liveness(session, evidence) {
        SessionLiveness::AliveUntil(until) => HolderLiveness::AliveUntil(until.min(own_end)),
        SessionLiveness::Ended => HolderLiveness::SessionEnded,
        SessionLiveness::Unknown => HolderLiveness::NeedsSession(session),
    }
}

/// Whether the entries and tickets under a session may be removed.
enum SessionLiveness {
    /// No. Unless the session is renewed, it expires at this time.
    AliveUntil(BootTime),
    /// Yes.
    Ended,
    /// The caller has to go to the session's record first.
    Unknown,
}

/// Looks up what the caller has found out about `session`.
fn session_liveness(session: HolderId, evidence: &Evidence<'_>) -> SessionLiveness {
    match evidence.sessions.get(&session) {
        Some(SessionStatus::Ended) => SessionLiveness::Ended,
        Some(SessionStatus::Open(Expiry::AliveUntil(until))) => SessionLiveness::AliveUntil(*until),
        // Expiry is not enough. A renewal of the session may still be in flight, and our write of
        // the lock's record would not stop it, so its owner would go on trusting its entry. The
        // caller must first end the session in the session's own record (hazard H25).
        Some(SessionStatus::Open(Expiry::Expired(_))) => SessionLiveness::Unknown,
        None => SessionLiveness::Unknown,
    }
}

/// What the history says about an entry that a contender removes.
///
/// An entry that only stayed for its minimum hold time was released in good order. Calling it
/// expired would tell the next holder that its predecessor had crashed.
fn end_reason(entry: &HolderEntry) -> EndReason {
    if entry.released_at.is_some() { EndReason::Released } else { EndReason::Expired }
}

/// Makes holders of the first waiters, each with a new token, for as long as there is room.
///
/// It does not check whether they are alive, which would cost a read for each. The entry of a dead
/// waiter ends with its session or its provisional lease.
pub(super) fn grant_waiters(record: &mut Record, now: WallTime) {
    let recent_holds = recent_holds(record);

    while let Some(first) = record.waiters.first() {
        // We stop even if a later waiter would fit, because it must not overtake this one.
        if !record.has_room(first.mode, first.permits) {
            return;
        }
        // A record with a larger token cannot be written, so the release that called us would fail.
        if record.token >= FencingToken::LAST {
            return;
        }

        let ticket = record.waiters.remove(0);
        record.token = record.token.next();
        record.add_holder(ticket.into_entry(record.token, now, recent_holds));
    }
}

/// Classifies the holds in the record's history by their median.
fn recent_holds(record: &Record) -> RecentHolds {
    let sorted = hold_times(&record.history);
    match sorted.get(sorted.len() / 2) {
        Some(median) if *median <= MAX_BRIEF_HOLD => RecentHolds::Brief,
        _ => RecentHolds::LongOrUnknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::expiry::Sessions;
    use crate::protocol::lock::{AcquireDecision, AcquireParams, acquire, remove, resize};
    use crate::protocol::testing::{NOW, TTL, acquired, decide_after, id, intent, released};
    use crate::record::{Kind, MAX_HOLDERS, MAX_WAITERS};

    const SOON: BootTime = BootTime::new(Duration::from_secs(19));

    /// The session under which an acquisition waits and holds.
    fn session(number: u128) -> HolderId {
        HolderId::from_random(1_000 + number)
    }

    fn shared(number: u128, permits: u32, limit: u32) -> (u128, Access) {
        let session = Some(session(number));
        (number, Access { mode: Mode::Shared, permits, limit, session, queue: true })
    }

    /// Decides with these sessions ended, and all others open.
    fn decide(
        current: &Record,
        (number, access): (u128, Access),
        ended: &[u128],
    ) -> AcquireDecision {
        let status = |number: u128| match ended.contains(&number) {
            true => SessionStatus::Ended,
            false => SessionStatus::Open(Expiry::AliveUntil(SOON)),
        };
        let sessions = (0..200).map(|number| (session(number), status(number))).collect();
        decide_knowing(current, (number, access), &sessions)
    }

    fn decide_knowing(
        current: &Record,
        (number, access): (u128, Access),
        sessions: &Sessions,
    ) -> AcquireDecision {
        decide_after(Some(current), Duration::ZERO, |record, evidence| {
            let evidence = Evidence { sessions, ..evidence.clone() };
            let params = AcquireParams { access, ..intent(current.kind, number, 0) };
            acquire(record, &evidence, &params)
        })
    }

    /// A record for which these contenders have asked in this order. All of them are alive.
    fn asked(kind: Kind, limit: u32, all: &[(u128, Access)]) -> Record {
        let mut record = Record::free(kind, limit, FencingToken::ZERO);
        for who in all {
            record = match decide(&record, *who, &[]) {
                AcquireDecision::Write { record, .. } | AcquireDecision::Queue(record) => *record,
                other => panic!("{other:?}"),
            };
        }
        record.encode().expect("is a record");
        record
    }

    /// The record in which a contender has got a ticket.
    #[track_caller]
    fn queued(decision: AcquireDecision) -> Record {
        let AcquireDecision::Queue(record) = decision else { panic!("{decision:?}") };
        *record
    }

    /// A semaphore with one holder and a full queue.
    fn full_queue() -> Record {
        let all: Vec<_> = (0..=MAX_WAITERS as u128).map(|number| shared(number, 1, 1)).collect();
        asked(Kind::Semaphore, 1, &all)
    }

    fn holders(record: &Record) -> Vec<HolderId> {
        record.holders.iter().map(|entry| entry.id).collect()
    }

    fn waiters(record: &Record) -> Vec<HolderId> {
        record.waiters.iter().map(|ticket| ticket.id).collect()
    }

    fn ids<const N: usize>(numbers: [u128; N]) -> Vec<HolderId> {
        numbers.map(id).into()
    }

    fn exclusive(number: u128) -> (u128, Access) {
        (number, Access { session: Some(session(number)), queue: true, ..Access::EXCLUSIVE })
    }

    #[test]
    fn waiter_behind_brief_holders_gets_a_provisional_lease() {
        let held = released(&asked(Kind::Lock, 1, &[exclusive(0), exclusive(1), exclusive(2)]), 0);
        assert_eq!(released(&held, 1).holders[0].provisional_ttl, Some(Duration::from_secs(3)));
    }

    #[test]
    fn contender_cannot_overtake_a_full_queue() {
        let full = full_queue();
        assert_eq!(full.waiters.len(), MAX_WAITERS);
        let late = shared(100, 1, 1);
        assert_eq!(decide(&full, late, &[]), AcquireDecision::BusyUntil(SOON));
        // The holder has released and the first waiter is admitted, so the queue has room again.
        let moved = released(&full, 0);
        assert_eq!(holders(&moved), ids([1]));
        let record = queued(decide(&moved, late, &[]));
        assert_eq!(record.waiters.len(), MAX_WAITERS);
        assert_eq!(record.waiters.last().map(|ticket| ticket.id), Some(id(100)));
    }

    #[test]
    fn dead_waiters_at_the_end_of_a_full_queue_make_room() {
        let last = MAX_WAITERS as u128;
        let record = queued(decide(&full_queue(), shared(100, 1, 1), &[last, last - 1]));
        assert_eq!(record.waiters.len(), MAX_WAITERS - 1);
        assert_eq!(record.ticket(id(last)), None);
    }

    #[test]
    fn waiter_watches_only_the_session_before_its_own() {
        let all = [0, 1, 2, 3].map(|number| shared(number, 1, 1));
        let record = asked(Kind::Semaphore, 1, &all);
        let last = all[3];
        let ask = |sessions: &[(u128, SessionStatus)]| {
            let sessions = sessions.iter().map(|(of, status)| (session(*of), *status));
            decide_knowing(&record, last, &sessions.collect())
        };
        assert_eq!(ask(&[]), AcquireDecision::CheckSession(session(2)));
        let alive = SessionStatus::Open(Expiry::AliveUntil(SOON));
        assert_eq!(ask(&[(2, alive)]), AcquireDecision::BusyUntil(SOON));
        let expired = SessionStatus::Open(Expiry::Expired(ExpiryRule::Observation));
        assert_eq!(ask(&[(2, expired)]), AcquireDecision::CheckSession(session(2)));
        let ended = |of| (of, SessionStatus::Ended);
        assert_eq!(ask(&[ended(2)]), AcquireDecision::CheckSession(session(1)));
        assert_eq!(ask(&[ended(2), ended(1)]), AcquireDecision::CheckSession(session(0)));
        let record = acquired(ask(&[ended(2), ended(1), ended(0)]));
        assert_eq!((holders(&record), waiters(&record)), (ids([3]), ids([])));
    }

    #[test]
    fn later_waiter_ends_the_holder_if_the_first_ticket_may_have_no_waiter() {
        let all = [0, 1, 2].map(exclusive);
        let mut record = asked(Kind::Lock, 1, &all);
        let alive = SessionStatus::Open(Expiry::AliveUntil(SOON));
        let decide = |record: &Record, holder, watched| {
            let sessions = &[(session(0), holder), (session(1), alive)].into_iter().collect();
            let params = AcquireParams { access: all[2].1, ..intent(Kind::Lock, 2, 0) };
            decide_after(Some(record), watched, |record, evidence| {
                acquire(record, &Evidence { sessions, ..evidence.clone() }, &params)
            })
        };
        let waits = AcquireDecision::BusyUntil(SOON);
        assert_eq!(decide(&record, SessionStatus::Ended, TTL * 2), waits);
        record.waiters[0].earliest_token = Some(record.token);
        assert_eq!(decide(&record, SessionStatus::Ended, TTL), waits);
        assert_eq!(decide(&record, alive, TTL * 2), waits);
        let AcquireDecision::Advance(next) = decide(&record, SessionStatus::Ended, TTL * 2) else {
            panic!("the queue stands still")
        };
        assert_eq!((holders(&next), waiters(&next)), (ids([1]), ids([2])));
    }

    #[test]
    fn next_waiters_are_admitted_together_if_there_is_room() {
        // 0 holds both permits. 1, 2 and 3 want one each.
        let all = [shared(0, 2, 2), shared(1, 1, 2), shared(2, 1, 2), shared(3, 1, 2)];
        let record = asked(Kind::Semaphore, 2, &all);
        let record = acquired(decide(&record, all[1], &[0]));
        assert_eq!((holders(&record), waiters(&record)), (ids([1, 2]), ids([3])));
        let tokens: Vec<_> = record.holders.iter().map(|entry| entry.token.get()).collect();
        assert_eq!((tokens, record.token.get()), (vec![2, 3], 3));
    }

    #[test]
    fn large_request_is_not_starved() {
        let all = [shared(0, 1, 3), shared(1, 1, 3), shared(2, 3, 3), shared(3, 1, 3)];
        let record = asked(Kind::Semaphore, 3, &all);
        assert_eq!((holders(&record), waiters(&record)), (ids([0, 1]), ids([2, 3])));
        let record = released(&record, 0);
        assert_eq!((holders(&record), waiters(&record)), (ids([1]), ids([2, 3])));
        let record = released(&record, 1);
        assert_eq!((holders(&record), waiters(&record)), (ids([2]), ids([3])));
    }

    #[test]
    fn lower_limit_keeps_all_holders_and_admits_no_waiter() {
        let all = [0, 1, 2, 3].map(|number| shared(number, 1, 3));
        let mut record = asked(Kind::Semaphore, 3, &all);
        record = resize(&record, 1, NOW.wall);
        assert_eq!((holders(&record), waiters(&record)), (ids([0, 1, 2]), ids([3])));
        record.encode().expect("is a record");
        for number in [0, 1] {
            record = released(&record, number);
            assert_eq!(waiters(&record), ids([3]));
        }
        assert_eq!(record.permits_held(), 1);
        record = released(&record, 2);
        assert_eq!((holders(&record), waiters(&record)), (ids([3]), ids([])));
    }

    #[test]
    fn larger_limit_admits_waiters() {
        let all = [0, 1, 2, 3].map(|number| shared(number, 1, 1));
        let record = resize(&asked(Kind::Semaphore, 1, &all), 3, NOW.wall);
        assert_eq!((holders(&record), waiters(&record)), (ids([0, 1, 2]), ids([3])));
    }

    #[test]
    fn ticket_above_a_lowered_limit_blocks_until_its_waiter_leaves() {
        let all = [shared(0, 2, 2), shared(1, 2, 2), shared(2, 1, 2)];
        let record = resize(&asked(Kind::Semaphore, 2, &all), 1, NOW.wall);
        let record = released(&record, 0);
        assert_eq!((holders(&record), waiters(&record)), (ids([]), ids([1, 2])));
        // The waiter learns of the new limit and gives up, which lets in the next one.
        assert_eq!(decide(&record, all[1], &[]), AcquireDecision::LimitMismatch(1));
        let record = remove(&record, id(1), EndReason::Abandoned, NOW.wall);
        assert_eq!((holders(&record), waiters(&record)), (ids([2]), ids([])));
    }

    #[test]
    fn request_above_the_limit_waits_without_an_end() {
        let record = asked(Kind::Semaphore, 2, &[]);
        let (number, access) = shared(0, 3, 2);
        let access = Access { queue: false, ..access };
        let never = BootTime::new(Duration::MAX);
        assert_eq!(decide(&record, (number, access), &[]), AcquireDecision::BusyUntil(never));
    }

    #[test]
    fn contender_waits_for_the_first_of_several_leases_to_end() {
        let record = asked(Kind::Semaphore, 2, &[shared(0, 1, 2), shared(1, 1, 2)]);
        let later = SOON.plus(TTL);
        for ends in [[SOON, later], [later, SOON]] {
            let ends = ends.map(|end| SessionStatus::Open(Expiry::AliveUntil(end)));
            let sessions = [(session(0), ends[0]), (session(1), ends[1])].into_iter().collect();
            let (number, access) = shared(2, 1, 2);
            let access = Access { queue: false, ..access };
            let decision = decide_knowing(&record, (number, access), &sessions);
            assert_eq!(decision, AcquireDecision::BusyUntil(SOON));
        }
    }

    #[test]
    fn reader_above_the_maximum_waits_for_another_to_leave() {
        let all: Vec<_> = (0..MAX_HOLDERS as u128).map(|number| shared(number, 1, 1)).collect();
        let full = asked(Kind::RwLock, 1, &all);
        assert_eq!(full.holders.len(), MAX_HOLDERS);
        let late = shared(150, 1, 1);
        let queued = queued(decide(&full, late, &[]));
        let record = released(&queued, 5);
        assert_eq!(record.holders.len(), MAX_HOLDERS);
        assert_eq!(record.holders.last().map(|entry| entry.id), Some(id(150)));
        // The same happens without its help once a holder is dead.
        let record = acquired(decide(&queued, late, &[5]));
        assert_eq!(record.holders.len(), MAX_HOLDERS);
    }
}
