//! Who may hold a lock at the same time, and who enters next.
//!
//! **Invariants.** The holders on record never exceed what their kind allows: one holder, one writer, readers
//! only, or the number of permits. No contender overtakes an earlier live waiter.
//!
//! An entry or ticket under a session does not expire by time alone, except a first lease (hazard H35). Its own
//! acquisition or an operator removes it, or any contender after the session has ended. A contender first ends
//! an expired session by a write of its own record. That voids any renewal that may still land (hazard H25).

pub mod handoff;
pub mod quorum;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use crate::protocol::expiry::{Evidence, Expiry, ExpiryRule, SessionStatus, check_expiry};
use crate::record::{
    EndReason, HolderEntry, Kind, MAX_HISTORY, MAX_HOLDERS, MAX_WAITERS, Mode, Record, Ticket,
    hold_times,
};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, WallTime};
use crate::types::token::FencingToken;

/// The share of a lock that a contender wants, and how it waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Access {
    /// The mode of the lease.
    pub mode: Mode,
    /// The number of permits of a semaphore. Otherwise 1.
    pub permits: u32,
    /// The limit of the semaphore, as far as the contender knows it. Otherwise 1.
    pub limit: u32,
    /// The session under which the contender waits and holds, if it has one.
    pub session: Option<HolderId>,
    /// Whether to queue if the lock is held. This needs a session.
    pub queue: bool,
}

impl Access {
    /// The whole lock, under a lease of its own, without a ticket.
    pub const EXCLUSIVE: Self =
        Self { mode: Mode::Exclusive, permits: 1, limit: 1, session: None, queue: false };
}

/// Whether a contender may enter.
pub(super) enum Admission<'a> {
    /// The contender may enter. The record has no entries that had to end for that.
    Open {
        record: Record,
        /// The rule by which a former holder's lease has expired, if there was one.
        takeover: Option<ExpiryRule>,
    },
    /// Another process holds the lock or waits for it. Without a renewal, that ends at `until`. The record
    /// has no entries that have certainly ended.
    Closed { record: Cow<'a, Record>, until: BootTime },
    /// The holder has ended, and no earlier waiter may be there to notice. The record grants the lock to the first one.
    Advanced(Record),
}

/// Decides whether the acquisition `id` may enter. An error names a session on which the answer depends.
pub(super) fn admit<'a>(
    found: &'a Record,
    evidence: &Evidence<'_>,
    id: HolderId,
    want: &Access,
) -> Result<Admission<'a>, HolderId> {
    let mut record = Cow::Borrowed(found);
    let own = record.waiters.iter().position(|ticket| ticket.id == id);
    // From the nearest waiter on: if it lives, the contender waits, whatever the state of those before it. So
    // each waiter watches one session, not the whole queue.
    for index in (0..own.unwrap_or(record.waiters.len())).rev() {
        let Ticket { session, earliest_token, .. } = record.waiters[index];
        match alive_until(session, evidence)? {
            // A ticket from an object may have outlived its call, and then watches nobody (hazard H46).
            Some(until) if earliest_token.is_some() => return advance(record, until, evidence),
            Some(until) => return Ok(Admission::Closed { record, until }),
            None => drop(record.to_mut().waiters.remove(index)),
        }
    }
    if record.has_room(want.mode, want.permits) {
        return Ok(Admission::Open { record: record.into_owned(), takeover: None });
    }
    let (mut takeover, mut until, mut gone) = (None, None, Vec::new());
    for lease in &record.holders {
        let mut alive = match lease.own_ttl().map(|_| check_expiry(lease, evidence)) {
            None => Some(BootTime::new(Duration::MAX)),
            Some(Expiry::AliveUntil(end)) => Some(end),
            Some(Expiry::Expired(rule)) => {
                takeover = Some(rule);
                None
            }
        };
        if let Some((session, end)) = lease.watched_session().zip(alive) {
            alive = alive_until(session, evidence)?.map(|until| until.min(end));
        }
        match alive {
            Some(end) => until = Some(until.map_or(end, |until: BootTime| until.min(end))),
            None => gone.push(lease.id),
        }
    }
    if !gone.is_empty() {
        let ended = |lease: &HolderEntry| gone.contains(&lease.id).then(|| end_reason(lease));
        record.to_mut().push_history(ended, evidence.now.wall);
    }
    if record.has_room(want.mode, want.permits) {
        return Ok(Admission::Open { record: record.into_owned(), takeover });
    }
    // Another holder is alive, or the contender wants more permits than there are.
    let until = until.unwrap_or(BootTime::new(Duration::MAX));
    Ok(Admission::Closed { record, until })
}

/// Grants a lock to its first waiter if the holder has ended. Only a holder that is a whole lease old is checked.
fn advance<'a>(
    record: Cow<'a, Record>,
    until: BootTime,
    evidence: &Evidence<'_>,
) -> Result<Admission<'a>, HolderId> {
    let has_ended = match &record.holders[..] {
        [lease] if matches!(check_expiry(lease, evidence), Expiry::Expired(_)) => {
            match lease.session.filter(|_| lease.own_ttl().is_none()) {
                Some(session) => alive_until(session, evidence)?.is_none(),
                None => true,
            }
        }
        _ => false,
    };
    if !has_ended {
        return Ok(Admission::Closed { record, until });
    }
    let mut record = record.into_owned();
    record.push_history(|lease| Some(end_reason(lease)), evidence.now.wall);
    grant_waiters(&mut record, evidence.now.wall);
    Ok(Admission::Advanced(record))
}

/// The time until which a session lives unless it is renewed. `None` if it has ended. An error needs a check.
fn alive_until(session: HolderId, evidence: &Evidence<'_>) -> Result<Option<BootTime>, HolderId> {
    match evidence.sessions.get(&session).copied() {
        Some(SessionStatus::Ended) => Ok(None),
        Some(SessionStatus::Open(Expiry::AliveUntil(end))) => Ok(Some(end)),
        Some(SessionStatus::Open(Expiry::Expired(_))) | None => Err(session),
    }
}

/// Holders that usually release earlier than this need no renewal of a first lease.
const BRIEF: Duration = Duration::from_millis(500);

/// For how long a list of ticket objects may be used. Each later release ignores it.
pub const LIST_LIFETIME: Duration = Duration::from_secs(5);

/// The ticket objects of a lock, as an acquisition listed them while it was first in the queue, held the
/// lock, or wrote itself in.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListedTickets {
    /// When the listing was sent.
    pub sent: BootTime,
    /// The tickets, in the order of their creation.
    pub tickets: Vec<Ticket>,
}

impl ListedTickets {
    /// The record with the new tickets at the end of its queue.
    ///
    /// A ticket in the holders, the waiters or the history is on record already, or had its turn: its object
    /// was not deleted yet (hazard H33). An old list changes nothing, as its tickets may have been withdrawn.
    pub fn added_to(&self, found: &Record, now: BootTime) -> Record {
        let mut record = found.clone();
        if record.kind != Kind::Lock || now.since(self.sent) >= LIST_LIFETIME {
            return record;
        }
        for ticket in &self.tickets {
            let id = ticket.id;
            let known = record.entry(id).is_some() || record.ticket(id).is_some();
            if !known && record.history_entry(id).is_none() && record.waiters.len() < MAX_WAITERS {
                record.waiters.push(ticket.clone());
            }
        }
        record
    }
}

/// The acquisitions that a waiter has seen on record. A late copy or an old listing can show their ticket
/// objects after the history has forgotten them (hazard H46).
#[derive(Clone, Debug, Default)]
pub struct SeenIds {
    /// It knows no turns with smaller tokens.
    from: Option<FencingToken>,
    ids: BTreeSet<HolderId>,
}

impl SeenIds {
    const CAPACITY: usize = 4096;

    pub(crate) fn observe(&mut self, record: &Record) {
        if self.ids.is_empty() || self.ids.len() > Self::CAPACITY {
            let oldest =
                record.recent_history().first().filter(|_| record.history.len() == MAX_HISTORY);
            *self = Self { from: oldest.map(|tenure| tenure.token), ids: BTreeSet::new() };
        }
        self.ids.extend(record.history.iter().map(|tenure| tenure.id));
        self.ids.extend(record.holders.iter().map(|lease| lease.id));
        self.ids.extend(record.waiters.iter().map(|ticket| ticket.id));
    }

    /// Whether this ticket was never on record, as far as the waiter can know.
    pub fn is_new(&self, ticket: &Ticket) -> bool {
        ticket.earliest_token >= self.from && !self.ids.contains(&ticket.id)
    }
}

/// Grants the lock to the first waiters while there are room and tokens, each with a new token. This does not
/// check whether they are alive: each entry is under its waiter's session, and ends with it.
pub(super) fn grant_waiters(record: &mut Record, now: WallTime) {
    let times = hold_times(&record.history);
    let brief = times.get(times.len() / 2).is_some_and(|median| *median <= BRIEF);
    while let Some(next) = record.waiters.first() {
        if !record.has_room(next.mode, next.permits) || record.token >= FencingToken::LAST {
            return;
        }
        let ticket = record.waiters.remove(0);
        record.token = record.token.next();
        record.admit(ticket.admitted(record.token, now, brief));
    }
}

impl Record {
    /// Whether another holder of this mode and these permits can join the present ones.
    pub fn has_room(&self, mode: Mode, permits: u32) -> bool {
        if self.kind == Kind::Semaphore {
            let held = self.permits_held() + u64::from(permits);
            return held <= u64::from(self.limit) && self.holders.len() < MAX_HOLDERS;
        }
        let beside = |mode| mode == Mode::Shared;
        let all_share = beside(mode) && self.holders.iter().all(|lease| beside(lease.mode));
        self.holders.is_empty() || (all_share && self.holders.len() < MAX_HOLDERS)
    }
}

/// The end of an entry that has expired. If it only stayed for its minimum hold time, it was released.
fn end_reason(lease: &HolderEntry) -> EndReason {
    if lease.released_at.is_some() { EndReason::Released } else { EndReason::Expired }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::expiry::Sessions;
    use crate::protocol::lock::{AcquireDecision, AcquireParams, acquire, remove, resize};
    use crate::protocol::testing::{NOW, TTL, acquired, decide_after, id, intent, released};
    use crate::types::holder::Owner;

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
    fn decide(found: &Record, (number, want): (u128, Access), ended: &[u128]) -> AcquireDecision {
        let status = |number: u128| match ended.contains(&number) {
            true => SessionStatus::Ended,
            false => SessionStatus::Open(Expiry::AliveUntil(SOON)),
        };
        let sessions = (0..200).map(|number| (session(number), status(number))).collect();
        decide_knowing(found, (number, want), &sessions)
    }

    fn decide_knowing(
        found: &Record,
        (number, want): (u128, Access),
        sessions: &Sessions,
    ) -> AcquireDecision {
        decide_after(Some(found), Duration::ZERO, |record, evidence| {
            let evidence = Evidence { sessions, ..evidence.clone() };
            let intent = AcquireParams { access: want, ..intent(found.kind, number, 0) };
            acquire(record, &evidence, &intent)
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
        record.holders.iter().map(|lease| lease.id).collect()
    }

    fn waiters(record: &Record) -> Vec<HolderId> {
        record.waiters.iter().map(|ticket| ticket.id).collect()
    }

    fn ids<const N: usize>(numbers: [u128; N]) -> Vec<HolderId> {
        numbers.map(id).into()
    }

    fn listed(numbers: impl IntoIterator<Item = u128>) -> ListedTickets {
        let ticket = |number| {
            let (session, owner) = (session(number), Owner::default());
            Ticket::new(id(number), session, Mode::Exclusive, 1, TTL, NOW.wall, owner)
        };
        ListedTickets { sent: NOW.boot, tickets: numbers.into_iter().map(ticket).collect() }
    }

    fn alone(number: u128) -> (u128, Access) {
        (number, Access { session: Some(session(number)), queue: true, ..Access::EXCLUSIVE })
    }

    #[test]
    fn release_adds_listed_tickets_behind_the_queue() {
        let held = asked(Kind::Lock, 1, &[alone(0), alone(1)]);
        let queued = released(&listed([2, 3]).added_to(&held, NOW.boot), 0);
        assert_eq!((holders(&queued), waiters(&queued)), (ids([1]), ids([2, 3])));
        let held = asked(Kind::Lock, 1, &[alone(0)]);
        let granted = released(&listed([2, 3]).added_to(&held, NOW.boot), 0);
        assert_eq!((holders(&granted), waiters(&granted)), (ids([2]), ids([3])));
    }

    #[test]
    fn waiter_behind_brief_holders_gets_a_first_lease() {
        let held = released(&asked(Kind::Lock, 1, &[alone(0), alone(1), alone(2)]), 0);
        assert_eq!(released(&held, 1).holders[0].provisional_ttl, Some(Duration::from_secs(3)));
    }

    #[test]
    fn ticket_that_is_on_record_or_had_its_turn_is_not_added_again() {
        let held = released(&asked(Kind::Lock, 1, &[alone(0), alone(1), alone(2)]), 0);
        let list = listed([2, 1, 0, 3, 3]);
        assert_eq!(waiters(&list.added_to(&held, NOW.boot)), ids([2, 3]));
        let late = NOW.boot.plus(LIST_LIFETIME);
        assert_eq!(list.added_to(&held, late), held);
    }

    #[test]
    fn listed_tickets_fill_the_queue_and_the_record_keeps_its_history() {
        let mut held = asked(Kind::Lock, 1, &[alone(0)]);
        for number in 1..=20 {
            held = released(&listed([number]).added_to(&held, NOW.boot), number - 1);
        }
        let mut list = listed(100..300);
        for ticket in &mut list.tickets {
            let (label, host) = ("l".repeat(Owner::MAX_LABEL), "h".repeat(Owner::MAX_HOST));
            ticket.owner.known = Owner { label, host, pid: Some(u32::MAX), note: None };
        }
        let full = list.added_to(&held, NOW.boot);
        assert_eq!(full.waiters.len(), MAX_WAITERS);
        // Without the last tenures, an old list could add a ticket again.
        let written = Record::decode(&full.encode().unwrap()).unwrap();
        assert_eq!(written.history.len(), 16);
    }

    #[test]
    fn contender_cannot_overtake_a_full_queue() {
        let full = full_queue();
        assert_eq!(full.waiters.len(), MAX_WAITERS);
        let late = shared(100, 1, 1);
        assert_eq!(decide(&full, late, &[]), AcquireDecision::BusyUntil(SOON));
        // The holder has left and the first waiter has entered, so there is one place at the end.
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
        let run_out = SessionStatus::Open(Expiry::Expired(ExpiryRule::Observation));
        assert_eq!(ask(&[(2, run_out)]), AcquireDecision::CheckSession(session(2)));
        let ended = |of| (of, SessionStatus::Ended);
        assert_eq!(ask(&[ended(2)]), AcquireDecision::CheckSession(session(1)));
        assert_eq!(ask(&[ended(2), ended(1)]), AcquireDecision::CheckSession(session(0)));
        let record = acquired(ask(&[ended(2), ended(1), ended(0)]));
        assert_eq!((holders(&record), waiters(&record)), (ids([3]), ids([])));
    }

    #[test]
    fn later_waiter_ends_the_holder_if_the_first_ticket_may_have_no_call() {
        let all = [0, 1, 2].map(alone);
        let mut record = asked(Kind::Lock, 1, &all);
        let alive = SessionStatus::Open(Expiry::AliveUntil(SOON));
        let decide = |record: &Record, holder, watched| {
            let sessions = &[(session(0), holder), (session(1), alive)].into_iter().collect();
            let intent = AcquireParams { access: all[2].1, ..intent(Kind::Lock, 2, 0) };
            decide_after(Some(record), watched, |record, evidence| {
                acquire(record, &Evidence { sessions, ..evidence.clone() }, &intent)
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
    fn next_waiters_enter_together_if_there_is_room() {
        // 0 holds both permits. 1, 2 and 3 want one each.
        let all = [shared(0, 2, 2), shared(1, 1, 2), shared(2, 1, 2), shared(3, 1, 2)];
        let record = asked(Kind::Semaphore, 2, &all);
        let record = acquired(decide(&record, all[1], &[0]));
        assert_eq!((holders(&record), waiters(&record)), (ids([1, 2]), ids([3])));
        let tokens: Vec<_> = record.holders.iter().map(|lease| lease.token.get()).collect();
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
        let (number, want) = shared(0, 3, 2);
        let want = Access { queue: false, ..want };
        let never = BootTime::new(Duration::MAX);
        assert_eq!(decide(&record, (number, want), &[]), AcquireDecision::BusyUntil(never));
    }

    #[test]
    fn contender_waits_for_the_first_of_several_leases_to_end() {
        let record = asked(Kind::Semaphore, 2, &[shared(0, 1, 2), shared(1, 1, 2)]);
        let later = SOON.plus(TTL);
        for ends in [[SOON, later], [later, SOON]] {
            let ends = ends.map(|end| SessionStatus::Open(Expiry::AliveUntil(end)));
            let sessions = [(session(0), ends[0]), (session(1), ends[1])].into_iter().collect();
            let (number, want) = shared(2, 1, 2);
            let want = Access { queue: false, ..want };
            let decision = decide_knowing(&record, (number, want), &sessions);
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
        assert_eq!(record.holders.last().map(|lease| lease.id), Some(id(150)));
        // The same happens without its help once a holder is dead.
        let record = acquired(decide(&queued, late, &[5]));
        assert_eq!(record.holders.len(), MAX_HOLDERS);
    }
}
