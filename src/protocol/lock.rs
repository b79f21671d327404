//! Decisions about leases, alone or beside others: acquire, renew, release, downgrade and break a lease, and
//! void a write that may still land.
//!
//! **Invariants.** Ownership changes only by a compare-and-swap on the version from which the decision was
//! made. The record's token never falls, and every acquisition gets a larger one. A record is never deleted.
//! Each write gets a new nonce from its writer, so no decision sets one.
//! Only an acquisition's own id allows it to renew or release. [`admission`] decides who may enter, and in which
//! order.

use std::borrow::Cow;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::protocol::admission::{self, Access, Admission, grant_waiters};
use crate::protocol::expiry::{Evidence, ExpiryRule, is_result_expired};
use crate::record::{
    EndReason, HolderEntry, Kind, MAX_TTL, MAX_WAITERS, MIN_TTL, Mode, Payload, PendingBreak,
    Record, Ticket,
};
use crate::types::holder::{HolderId, Identity, Owner};
use crate::types::time::{BootTime, WallTime};
use crate::types::token::FencingToken;

/// The intent of a contender.
#[derive(Clone, Debug)]
pub struct AcquireParams {
    /// The primitive. A record of another kind stays unchanged.
    pub kind: Kind,
    /// The share of the lock, and how to wait for it.
    pub access: Access,
    /// The identity of this acquisition. All attempts of one call have the same.
    pub id: HolderId,
    /// The lease's duration.
    pub ttl: Duration,
    /// The contender's description.
    pub owner: Owner,
    /// The name that the contender's next process will have too, if it has one.
    pub identity: Option<Identity>,
    /// A payload to set. `None` keeps the payload on record.
    pub payload: Option<Payload>,
    /// The new token must be larger than this one, whatever the record says. It is the largest token that
    /// this process has seen under the name. Without a record, it is at least the upper bound of the store's
    /// time in microseconds, so that tokens still rise after a record was deleted (hazard H9).
    pub token_floor: FencingToken,
    /// The number of tokens to reserve for hand-offs inside the process.
    pub reserve: u64,
    /// The time until the first automatic renewal, if there is one. It goes on record for others.
    pub renews_in: Option<Duration>,
}

/// The decision about an acquisition.
#[derive(Clone, Debug, PartialEq)]
pub enum AcquireDecision {
    /// The lock is free, or its lease has expired. Write this record over the version that was read.
    Write {
        /// The record with the contender as holder.
        record: Box<Record>,
        /// The rule by which a former holder's lease has expired, if there was one.
        takeover: Option<ExpiryRule>,
    },
    /// The contender is already on record: an earlier write of this acquisition has landed (hazards H1, H2,
    /// H6), or a release has granted its ticket.
    AlreadyHeld,
    /// The work was done and its result is still valid, so there is nothing to acquire.
    Done,
    /// Another holder or an earlier waiter has the lock. Without a renewal, its lease ends at this time.
    BusyUntil(BootTime),
    /// The lock is held, and this record has a ticket of the contender. Write it over the version that was
    /// read.
    Queue(Box<Record>),
    /// The holder has ended, and this record grants the lock to an earlier waiter. Write it likewise.
    Advance(Box<Record>),
    /// The decision depends on this session. Read its record first, and end it there if it has expired.
    CheckSession(HolderId),
    /// The name belongs to another primitive.
    WrongKind(Kind),
    /// The semaphore has another limit.
    LimitMismatch(u32),
}

/// Decides on an acquisition. `found` is `None` if there is no record.
pub fn acquire(
    found: Option<&Record>,
    evidence: &Evidence<'_>,
    intent: &AcquireParams,
) -> AcquireDecision {
    let now = evidence.now.wall;
    let Some(found) = found else {
        let mut record = Record::free(intent.kind, intent.access.limit, intent.token_floor);
        add_holder(&mut record, now, intent);
        return AcquireDecision::Write { record: Box::new(record), takeover: None };
    };
    if found.kind != intent.kind {
        return AcquireDecision::WrongKind(found.kind);
    }
    if found.limit != intent.access.limit {
        return AcquireDecision::LimitMismatch(found.limit);
    }
    if found.entry(intent.id).is_some() {
        return AcquireDecision::AlreadyHeld;
    }
    if found.done.as_ref().is_some_and(|done| !is_result_expired(done, evidence.store)) {
        return AcquireDecision::Done;
    }
    match admission::admit(found, evidence, intent.id, &intent.access) {
        Ok(Admission::Open { mut record, takeover }) => {
            record.done = None;
            record.waiters.retain(|ticket| ticket.id != intent.id);
            add_holder(&mut record, now, intent);
            grant_waiters(&mut record, now);
            AcquireDecision::Write { record: Box::new(record), takeover }
        }
        Ok(Admission::Closed { record, until }) => enqueue_or_wait(record, until, now, intent),
        Ok(Admission::Advanced(record)) => AcquireDecision::Advance(Box::new(record)),
        Err(session) => AcquireDecision::CheckSession(session),
    }
}

/// Adds a ticket, if the contender wants one and has none.
fn enqueue_or_wait(
    record: Cow<'_, Record>,
    until: BootTime,
    now: WallTime,
    intent: &AcquireParams,
) -> AcquireDecision {
    let AcquireParams { id, ttl, access: want, .. } = *intent;
    let has_room = record.waiters.len() < MAX_WAITERS;
    let session = want.session.filter(|_| want.queue && has_room && record.ticket(id).is_none());
    let Some(session) = session else { return AcquireDecision::BusyUntil(until) };
    let owner = intent.owner.clone();
    let ticket = Ticket::new(id, session, want.mode, want.permits, ttl, now, owner);
    let mut record = record.into_owned();
    record.waiters.push(ticket);
    AcquireDecision::Queue(Box::new(record))
}

fn add_holder(record: &mut Record, now: WallTime, intent: &AcquireParams) {
    record.token = record.token.max(intent.token_floor).next();
    let owner = intent.owner.clone();
    let mut lease = HolderEntry::acquired(intent.id, record.token, intent.ttl, now, owner);
    (lease.mode, lease.permits) = (intent.access.mode, intent.access.permits);
    lease.session = intent.access.session;
    lease.identity.clone_from(&intent.identity);
    // A lease under a session is not renewed itself.
    lease.renews_at = intent.renews_in.filter(|_| lease.session.is_none()).map(|by| now.plus(by));
    record.admit(lease);
    record.reserve(intent.reserve);
    if intent.payload.is_some() {
        record.payload.clone_from(&intent.payload);
    }
}

/// The record in which a contender renews its entry before it trusts it. A granted ticket gets all that the queue
/// has no room for. An entry never returns to a record, so no other holder has come in between (hazard H41).
pub fn activate_grant(found: &Record, intent: &AcquireParams, now: WallTime) -> Record {
    let mut record = found.clone();
    for lease in record.holders.iter_mut().filter(|lease| lease.id == intent.id) {
        lease.session = intent.access.session.and(lease.session);
        lease.renew(now, intent.renews_in.filter(|_| lease.session.is_none()));
        (lease.owner.known, lease.identity) = (intent.owner.clone(), intent.identity.clone());
    }
    record.payload = intent.payload.clone().or(record.payload);
    record
}

/// The reason why a holder may no longer use its entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryLost {
    /// An earlier copy of its release has landed.
    Released,
    /// The result of its work was recorded.
    Finished,
    /// Another holder took over. This is the token of the present holder, if there is one.
    TakenOver(Option<FencingToken>),
    /// An operator broke the lease.
    Broken {
        /// The author of the break.
        by: Option<String>,
        /// The reason of the break.
        reason: Option<String>,
    },
    /// Another process renews the lease under the same identity, so one of them is a clone.
    Cloned,
}

/// A holder's knowledge about its own entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OwnEntry {
    /// The identity of the acquisition.
    pub id: HolderId,
    /// The number of acknowledged renewals.
    pub renewals: u64,
    /// Whether one more renewal may have landed.
    pub has_ambiguous_renewal: bool,
}

impl OwnEntry {
    /// The state of a detached lease on record. The process that resumes it continues its count of renewals,
    /// and trusts that no other process does.
    pub fn from_record(found: &Record, id: HolderId) -> Self {
        let renewals = found.entry(id).map_or(0, |lease| lease.renewals);
        Self { id, renewals, has_ambiguous_renewal: false }
    }

    /// The state after a write of this entry has landed.
    pub fn after_write(self, lease: Option<&HolderEntry>) -> Self {
        let renewals = lease.map_or(self.renewals, |lease| lease.renewals);
        Self { renewals, has_ambiguous_renewal: false, ..self }
    }

    fn is_held_by(self, lease: &HolderEntry) -> bool {
        lease.id == self.id && lease.released_at.is_none() && self.wrote(lease)
    }

    /// Whether this holder can have written the entry. A virtual machine that is cloned while it holds a lock
    /// leaves two processes with the same identity and token. No fence can distinguish them. Only the count
    /// of renewals reveals the clone (hazard H22).
    fn wrote(self, lease: &HolderEntry) -> bool {
        let next = HolderEntry::renewals_after(self.renewals);
        lease.renewals == self.renewals || (self.has_ambiguous_renewal && lease.renewals == next)
    }
}

/// How many renewals keep the announcement of a waiter, at most: an hour with the default TTL.
const ANNOUNCED: u64 = 360;

/// Further changes that a renewal makes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Renewal<'a> {
    /// The new payload.
    pub payload: Option<&'a Payload>,
    /// The number of tokens to reserve for hand-offs inside the process.
    pub reserve: u64,
    /// The time until the next automatic renewal. It goes on record for others.
    pub next_in: Option<Duration>,
    /// Gives the entry a lease of its own, if it was under a session.
    pub leaves_session: bool,
}

/// Decides on a renewal of a holder's own lease.
///
/// A renewal never creates a record. If the record is absent, the caller reports the lease as lost (hazard
/// H9).
pub fn renew(
    found: &Record,
    own: OwnEntry,
    with: Renewal<'_>,
    now: WallTime,
) -> Result<Record, EntryLost> {
    let mut record = found.clone();
    let lease = entry(&mut record, own)?;
    lease.renew(now, with.next_in);
    let renewals = lease.renewals;
    lease.session = lease.session.filter(|_| !with.leaves_session);
    // The waiter that announced itself may have died. Others announce themselves again.
    record.wanted_since = record.wanted_since.filter(|_| renewals % ANNOUNCED != 0);
    record.reserve(with.reserve);
    if record.kind == Kind::Session {
        // Its owner has read them.
        record.breaks.clear();
    }
    if let Some(payload) = with.payload {
        record.payload = Some(payload.clone());
    }
    Ok(record)
}

/// Decides on the release of a holder's own lease. The same write grants the lock to the first waiters. With
/// `linger`, the rest of the minimum hold time, the entry stays for that time. A broken entry never stays.
pub fn release(
    found: &Record,
    own: OwnEntry,
    linger: Option<Duration>,
    now: WallTime,
) -> Result<Record, EntryLost> {
    if found.break_of(own.id).is_some() {
        return Ok(remove(found, own.id, EndReason::Released, now));
    }
    let mut record = found.clone();
    let lease = entry(&mut record, own)?;
    match linger {
        Some(rest) => {
            lease.ttl = rest.clamp(MIN_TTL, MAX_TTL);
            lease.renew(now, None);
            lease.released_at = Some(now);
            // The entry now ends by time alone, not with the session.
            lease.session = None;
        }
        None => {
            record.move_holder_to_history(own.id, EndReason::Released, now);
            grant_waiters(&mut record, now);
        }
    }
    Ok(record)
}

/// The place of a holder's entry in the record, or the reason why the holder may no longer use it.
pub fn confirm(found: &Record, own: OwnEntry) -> Result<usize, EntryLost> {
    let place = found.holders.iter().position(|lease| own.is_held_by(lease));
    place
        .filter(|_| found.break_of(own.id).is_none())
        .ok_or_else(|| why_entry_is_lost(found, own.id))
}

/// The record with the news that a process without a ticket waits for the holders. `None` if they can know
/// that already.
pub fn set_waiter_hint(found: &Record, since: WallTime) -> Option<Record> {
    let is_news = !found.holders.is_empty() && found.waited_for_since().is_none();
    let mut record = is_news.then(|| found.clone())?;
    record.wanted_since = Some(since);
    Some(record)
}

/// Decides on a downgrade of a writer's own entry to a reader's. The same write grants the lock to readers at
/// the head of the queue.
pub fn downgrade(found: &Record, own: OwnEntry, now: WallTime) -> Result<Record, EntryLost> {
    let mut record = found.clone();
    let lease = entry(&mut record, own)?;
    lease.mode = Mode::Shared;
    grant_waiters(&mut record, now);
    Ok(record)
}

/// A holder's own entry, if it was neither released nor broken.
fn entry(record: &mut Record, own: OwnEntry) -> Result<&mut HolderEntry, EntryLost> {
    let place = confirm(record, own)?;
    Ok(&mut record.holders[place])
}

pub(crate) fn why_entry_is_lost(found: &Record, id: HolderId) -> EntryLost {
    if let Some(PendingBreak { by, reason, .. }) = found.break_of(id).cloned() {
        return EntryLost::Broken { by, reason };
    }
    if let Some(lease) = found.entry(id) {
        return if lease.released_at.is_some() { EntryLost::Released } else { EntryLost::Cloned };
    }
    match found.history_entry(id) {
        Some(tenure)
            if matches!(
                tenure.ended,
                EndReason::Released | EndReason::Failed | EndReason::Abandoned
            ) =>
        {
            EntryLost::Released
        }
        Some(tenure) if tenure.ended == EndReason::Finished => EntryLost::Finished,
        Some(tenure) if tenure.ended == EndReason::Broken => {
            EntryLost::Broken { by: tenure.by.clone(), reason: tenure.reason.clone() }
        }
        _ => EntryLost::TakenOver(found.holders.first().map(|lease| lease.token)),
    }
}

/// The record without the entry and the ticket of `id`. The same write grants the lock to the first waiters.
///
/// It is also written if `id` is not on record. A late write of `id` then finds another version (hazard H2).
pub fn remove(found: &Record, id: HolderId, ended: EndReason, now: WallTime) -> Record {
    let mut record = found.clone();
    record.move_holder_to_history(id, ended, now);
    record.waiters.retain(|ticket| ticket.id != id);
    grant_waiters(&mut record, now);
    record
}

/// The record after an operator's break. A marked entry stays until its holder releases it or its time is over,
/// unless it ends `at_once` (hazard H47).
///
/// The session of an entry must [have the mark](super::expiry::session::add_breaks) before `now`. Its later renewals then
/// no longer count for the holder, so the entry ends by time (hazard H48).
pub fn break_lease(
    found: &Record,
    marks: &[PendingBreak],
    at_once: impl Fn(&HolderEntry) -> bool,
    now: WallTime,
) -> Record {
    let mut record = found.clone();
    for mark in marks {
        let Some(place) = record.holders.iter().position(|lease| lease.id == mark.id) else {
            continue;
        };
        let (is_new, lease) = (record.add_break(mark), &mut record.holders[place]);
        if at_once(lease) {
            record.move_holder_to_history(mark.id, EndReason::Broken, now);
        } else if is_new && lease.session.is_some() {
            // Contenders count from here, however long they have seen the entry.
            lease.renewals = HolderEntry::renewals_after(lease.renewals);
            lease.provisional_ttl = Some(lease.ttl);
            (lease.renewed_at, lease.expires_at) = (now, now.plus(lease.ttl));
        }
    }
    grant_waiters(&mut record, now);
    record
}

/// Whether the death of the owner on record may end an entry (hazard H54). A cut label or host could name another
/// job. A minimum hold is meant to outlast its holder. A lease that may have passed to another process has no
/// process id, while one that only passes between tasks ends with their process.
pub(crate) fn may_be_declared_dead(found: &Record, lease: &HolderEntry) -> bool {
    let is_cut = lease.owner.label.ends_with(Owner::CUT) || lease.owner.host.ends_with(Owner::CUT);
    let may_have_moved = found.may_have_handed_off(lease) && lease.owner.pid.is_none();
    !may_have_moved && !is_cut && lease.released_at.is_none()
}

/// The record of a semaphore with a new limit. All holders keep their permits. If they hold more than the
/// limit, the next waiter enters after enough releases.
pub fn resize(found: &Record, limit: u32, now: WallTime) -> Record {
    let mut record = found.clone();
    record.limit = limit;
    grant_waiters(&mut record, now);
    record
}

#[cfg(test)]
mod tests {
    //! `tests/it/properties/decisions.rs` has the rules that hold for every record.

    use super::*;
    use crate::protocol::expiry::takeover_delay;
    use crate::protocol::testing::{
        self, NOW, TTL, acquired, decide_after, id, own, released, renewal, token,
    };

    fn intent(number: u128) -> AcquireParams {
        testing::intent(Kind::Lock, number, 100)
    }

    fn decide(found: Option<&Record>, intent: &AcquireParams) -> AcquireDecision {
        watch(found, intent, Duration::ZERO)
    }

    /// Decides `watched` after the read.
    fn watch(found: Option<&Record>, intent: &AcquireParams, watched: Duration) -> AcquireDecision {
        decide_after(found, watched, |found, evidence| acquire(found, evidence, intent))
    }

    fn held_by(number: u128) -> Record {
        acquired(decide(None, &intent(number)))
    }

    #[test]
    fn contender_waits_for_a_lease_and_then_takes_over() {
        let held = held_by(1);
        let end = NOW.boot.plus(takeover_delay(TTL));
        assert_eq!(decide(Some(&held), &intent(2)), AcquireDecision::BusyUntil(end));
        let decision = watch(Some(&held), &intent(2), takeover_delay(TTL));
        let AcquireDecision::Write { record, takeover } = decision else { panic!("expired") };
        assert_eq!(takeover, Some(ExpiryRule::Observation));
        assert_eq!(record.token, held.token.next());
        assert_eq!(record.holders.len(), 1);
        assert_eq!(record.holders[0].id, id(2));
        let tenure = record.history_entry(id(1)).unwrap();
        assert_eq!((tenure.ended.clone(), tenure.token), (EndReason::Expired, held.token));
        assert_eq!(tenure.owner.note, None, "notes would fill the history");
    }

    #[test]
    fn lingering_entry_excludes_others_but_is_no_holder() {
        let rest = Duration::from_secs(40);
        let held = held_by(1);
        let lingering = release(&held, own(1), Some(rest), NOW.wall).unwrap();
        assert_eq!(lingering.holders[0].ttl, rest);
        assert_eq!(renewal(&lingering, own(1)), Err(EntryLost::Released));
        assert!(matches!(decide(Some(&lingering), &intent(2)), AcquireDecision::BusyUntil(_)));
        let record = acquired(watch(Some(&lingering), &intent(2), takeover_delay(rest)));
        assert_eq!(record.history_entry(id(1)).unwrap().ended, EndReason::Released);
    }

    #[test]
    fn shorter_linger_is_rounded_up_to_the_smallest_ttl() {
        let rest = Duration::from_millis(3);
        let lingering = release(&held_by(1), own(1), Some(rest), NOW.wall).unwrap();
        assert_eq!(lingering.holders[0].ttl, MIN_TTL);
    }

    #[test]
    fn former_holder_gets_the_reason() {
        let held = held_by(1);
        let by = Some("ops".to_owned());
        let reason = Some("stuck".to_owned());
        let mark = PendingBreak { id: id(1), by: by.clone(), reason: reason.clone() };
        let broken = break_lease(&held, &[mark], |_| true, NOW.wall);
        assert_eq!(broken.token, held.token);
        assert!(broken.holders.is_empty());
        let freed = released(&held, 1);
        let taken = acquired(watch(Some(&held), &intent(2), takeover_delay(TTL)));
        let why = |record: &Record| renewal(record, own(1)).unwrap_err();
        assert_eq!(why(&broken), EntryLost::Broken { by, reason });
        assert_eq!(why(&freed), EntryLost::Released);
        assert_eq!(why(&taken), EntryLost::TakenOver(Some(taken.token)));
        assert_eq!(why(&Record::free(Kind::Lock, 1, token(1))), EntryLost::TakenOver(None));
        assert!(matches!(
            release(&taken, own(1), None, NOW.wall),
            Err(EntryLost::TakenOver(Some(_)))
        ));
    }

    #[test]
    fn renewal_by_another_process_reveals_a_clone() {
        let once = renewal(&held_by(1), own(1)).unwrap();
        let twice = OwnEntry { renewals: 1, ..own(1) };
        let twice = renewal(&once, twice).unwrap();
        let cloned = Err(EntryLost::Cloned);
        let doubtful = OwnEntry { has_ambiguous_renewal: true, ..own(1) };
        for found in [&once, &twice] {
            assert_eq!(renewal(found, own(1)), cloned);
            assert_eq!(release(found, own(1), None, NOW.wall), cloned);
        }
        // One renewal may have landed without a response, but not two.
        renewal(&once, doubtful).unwrap();
        assert_eq!(renewal(&twice, doubtful), cloned);
    }
}
