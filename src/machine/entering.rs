//! Calls that contend at the store: from the first read to a guard, a refusal or an error.

use std::sync::Arc;
use std::time::Duration;

use crate::lease::guard::lost;
use crate::lease::state::LossReason;
use crate::machine::holding::Held;
use crate::machine::intent::Intent;
use crate::machine::known::UNSTAMPED;
use crate::machine::waiting::{Place, Waiting};
use crate::machine::withdrawing::Withdrawal;
use crate::machine::{
    AcquireRequest, Action, Context, Draft, Event, OpId, Party, Query, RecordMachine, Reply, Role,
    Setbacks, Wait, WriteOutcome, Writing,
};
use crate::protocol::admission::Access;
use crate::protocol::admission::quorum::{is_vote, join};
use crate::protocol::expiry::until_first_renewal;
use crate::protocol::lock::{AcquireDecision, AcquireParams, acquire, activate_grant};
use crate::record::{HolderEntry, Kind, Record};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, ClockReading};
use crate::types::token::FencingToken;

/// How long a record that this process has freed is expected to stay. A wrong guess costs a refused write.
const FRESH: Duration = Duration::from_secs(10);

/// A call without a lease.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub(super) number: OpId,
    pub(super) call: AcquireRequest,
    /// The number from which on it has contended at the store.
    pub(super) contends_from: OpId,
    /// The session under which it waits, once that is open.
    pub(super) session: Option<HolderId>,
    /// Before the write from which its lease would count. `None` while its id cannot be on record.
    pub(super) sent: Option<ClockReading>,
    renews_in: Option<Duration>,
    /// Since when requests have failed, and how many.
    pub(super) failing: Option<(BootTime, u32)>,
    pub(super) place: Place,
}

/// How far a call gets with the known record.
pub(super) enum Progress {
    /// The draft has its intent, or it waits for a time.
    DraftsOrWaits,
    /// Others are before it. Without a renewal, that ends at this time.
    Closed(BootTime),
    /// Its state has changed, so it decides again.
    Again,
    Reads,
    Asks(Query),
    Ends(Result<Reply>),
}

impl RecordMachine {
    /// Adds a call that wants a lease.
    pub fn acquire(&mut self, call: AcquireRequest, moment: &Context<'_>) -> OpId {
        let number = self.number();
        if call.kind == Kind::Session {
            // Its name is new, and is used once. So there is no record, and its tokens need not rise.
            self.snapshot.seen_by = OpId::MAX;
        }
        if self.waits_in_line(&call) {
            self.line_up(number, call);
        } else {
            self.contend(number, call, moment);
        }
        number
    }

    /// Forgets a call whose caller has gone. What it has written is undone.
    pub fn cancel(&mut self, call: OpId, moment: &Context<'_>) {
        match self.wanted.iter().position(|wanted| wanted.number == call) {
            Some(index) => drop(self.withdraw(index, moment)),
            None => self.handoffs.cancel(call),
        }
    }

    pub(super) fn contend(&mut self, number: OpId, call: AcquireRequest, moment: &Context<'_>) {
        // A new call does not wait because an earlier one failed.
        self.waiting.retries.resume = BootTime::default();
        // A vote follows the read of its survey.
        let contends_from = if matches!(call.role, Role::Vote(_)) { 1 } else { self.number() };
        let index = self.wanted.partition_point(|other| other.number < number);
        let wanted = Wanted {
            number,
            contends_from,
            session: call.access.session,
            sent: None,
            renews_in: call.config.until_renewal(moment.env.rng()),
            failing: None,
            place: Place::new(&call),
            call,
        };
        self.wanted.insert(index, wanted);
    }

    /// Removes a call, and undoes what it may have on record.
    pub(super) fn withdraw(&mut self, index: usize, moment: &Context<'_>) -> Wanted {
        let mut wanted = self.wanted.remove(index);
        self.take_events.extend(wanted.drop_object());
        if wanted.sent.is_some() || wanted.place.announced.is_some() {
            self.withdrawals.push(Withdrawal::of_call(&wanted, moment));
        }
        wanted
    }

    pub(super) fn end_call(&mut self, index: usize, reply: Result<Reply>, moment: &Context<'_>) {
        let number = self.withdraw(index, moment).number;
        self.reply(number, reply);
    }

    /// Gives guards to the calls that are on record, and ends those that cannot go on.
    pub(super) fn settle_calls(&mut self, moment: &mut Context<'_>) {
        let record = self.snapshot.record.clone();
        let mut index = 0;
        while let Some(wanted) = self.wanted.get(index) {
            let id = wanted.call.id;
            let entry = record
                .as_deref()
                .and_then(|record| Some((record, wanted.sent?, record.entry(id)?)));
            let lacks_session = wanted.session.is_some_and(|session| !moment.holds(session));
            if self.writing.as_ref().is_some_and(|write| write.intent_of(id).is_some()) {
                index += 1;
            } else if lacks_session && wanted.call.access.session.is_some() {
                self.end_call(index, Err(lost(&LossReason::SessionClosed)), moment);
            } else if lacks_session
                || wanted.place.has_old_object()
                || entry.is_some_and(|(record, ..)| record.break_of(id).is_some())
            {
                let Wanted { number, mut call, .. } = self.withdraw(index, moment);
                call.id = id.next_incarnation(moment.env.rng().bits());
                self.contend(number, call, moment);
            } else if let Some((record, sent, lease)) =
                entry.filter(|entry| wanted.is_ready(*entry, moment))
            {
                self.enter(index, record, lease, sent, moment);
            } else if let Some(error) = self.is_stalled(wanted, moment) {
                self.end_call(index, Err(error), moment);
            } else {
                index += 1;
            }
        }
        if self.wanted.is_empty() {
            self.waiting = Waiting { asking: self.waiting.asking.take(), ..Waiting::default() };
        }
    }

    fn enter(
        &mut self,
        index: usize,
        record: &Record,
        lease: &HolderEntry,
        sent: ClockReading,
        moment: &Context<'_>,
    ) {
        self.list_if_next(index, record, moment);
        let Wanted { number, call, place, .. } = self.wanted.remove(index);
        let mut held = Held::new(number, Arc::clone(&call.config), lease, sent);
        (held.listed, held.granted_at) = (place.listed, place.granted_at);
        if lease.session.is_some() {
            held.began = moment.now;
        }
        if call.can_hand_off() {
            held.begin_batch(record, lease.token, moment);
        }
        let grant = held.grant(call, lease.token, record.previous().cloned());
        self.reply(number, Ok(Reply::Granted(grant)));
        self.held.reserve_exact(1);
        self.held.push(held);
        self.waiting.polls = None;
    }

    /// One write for all calls that can enter or queue, or else what the first of them needs to know.
    pub(super) fn step_of_calls(&mut self, moment: &mut Context<'_>) -> Option<Action> {
        if self.wanted.is_empty()
            || self.waiting.asking.is_some()
            || !moment.has_come(self.waiting.retries.resume)
        {
            return None;
        }
        self.forget_old_verdicts(moment);
        let (mut draft, mut first_closed, mut index) = (Draft::default(), None, 0);
        while index < self.wanted.len()
            && !(self.waiting.retries.one_by_one && draft.record.is_some())
        {
            match self.decide(index, &mut draft, moment) {
                Progress::Again => {}
                Progress::DraftsOrWaits => index += 1,
                Progress::Closed(until) => {
                    moment.wake_at(until);
                    first_closed.get_or_insert(index);
                    index += 1;
                }
                // What is ready is written first. Nobody is answered by what is not on record yet.
                _ if draft.record.is_some() => break,
                Progress::Reads => {
                    let has_read = self.wanted[index].contends_from <= self.snapshot.seen_by;
                    return self.read(has_read, moment);
                }
                Progress::Asks(question) => {
                    return Some(self.ask(self.wanted[index].number, question, moment));
                }
                Progress::Ends(reply) => {
                    self.end_call(index, reply, moment);
                    // Its withdrawal, or the next call in its line, may have a step now.
                    moment.wake_at(moment.now.boot);
                }
            }
        }
        if let Some(write) = self.write(Party::Calls, draft, moment) {
            return Some(write);
        }
        if let Some(read) = self.read_after_bell_opened(moment) {
            return Some(read);
        }
        self.poll(first_closed?, moment)
    }

    fn decide(&mut self, index: usize, draft: &mut Draft, moment: &mut Context<'_>) -> Progress {
        let wanted = &self.wanted[index];
        let is_over = wanted.is_over(moment);
        if !is_over && !moment.has_come(self.rests_until(wanted)) {
            return Progress::DraftsOrWaits;
        }
        if draft.record.is_none() && !self.may_use_known(wanted, moment) {
            return Progress::Reads;
        }
        let is_answer = self.snapshot.answers >= wanted.contends_from;
        let end = |reply| if is_answer { Progress::Ends(reply) } else { Progress::Reads };
        if let Err(error) = self.snapshot.readable(&self.name) {
            return end(Err(error));
        }
        let call = &wanted.call;
        let lacks_time = || {
            call.config.store_clock
                && self.snapshot.needs_store_time(moment.now.wall, moment.env.store().margin)
        };
        match self.apply(wanted, draft, moment) {
            AcquireDecision::Write { record, .. } if matches!(call.role, Role::Vote(token) if !is_vote(&record, token)) => {
                Progress::Ends(Ok(Reply::Busy(self.snapshot.clone().into(), None)))
            }
            AcquireDecision::Write { record, takeover } => {
                let gives_way = if is_over { None } else { self.give_way(index, moment) };
                gives_way.or_else(|| self.prepare(index, moment)).unwrap_or_else(|| {
                    draft.takeover = draft.takeover.or(takeover);
                    self.list_before_entering(index, &record, moment);
                    self.add(index, draft, record, Intent::Enter, moment)
                })
            }
            AcquireDecision::AlreadyHeld => self.claim(index, draft, moment),
            AcquireDecision::CheckSession(session) => self.judge_session(index, session, moment),
            AcquireDecision::WrongKind(found) => end(Err(wrong_kind(&self.name, call.kind, found))),
            AcquireDecision::LimitMismatch(stored) => {
                end(Err(limit_mismatch(&self.name, call.access.limit, stored)))
            }
            _ if lacks_time() => Progress::Asks(Query::StoreTime),
            AcquireDecision::Done => {
                match draft.on(&self.snapshot).and_then(|found| found.done.clone()) {
                    Some(done) => end(Ok(Reply::Done(done.into()))),
                    None => Progress::Reads,
                }
            }
            AcquireDecision::Queue(record) => self
                .prepare(index, moment)
                .or_else(|| self.create_ticket_object(index, draft, moment))
                .unwrap_or_else(|| {
                    // Behind a guard of this process, the call may get its turn without any wait.
                    if !self.held.is_empty() {
                        self.list_if_next(index, &record, moment);
                    }
                    self.add(index, draft, record, Intent::Queue, moment)
                }),
            AcquireDecision::Advance(record) => self
                .prepare(index, moment)
                .unwrap_or_else(|| self.add(index, draft, record, Intent::Queue, moment)),
            // A limited wait ends with a read.
            AcquireDecision::BusyUntil(_)
                if is_over && !call.wait.is_over(self.snapshot.last_seen) =>
            {
                Progress::Reads
            }
            AcquireDecision::BusyUntil(until) if is_over => {
                end(Ok(Reply::Busy(self.snapshot.clone().into(), Some(until))))
            }
            AcquireDecision::BusyUntil(_) if draft.record.is_some() => Progress::DraftsOrWaits,
            AcquireDecision::BusyUntil(until) => self.wait(index, until, draft, moment),
        }
    }

    /// Whether the call decides without a read: the record arrived during the call, or this process just wrote it.
    fn may_use_known(&self, wanted: &Wanted, moment: &Context<'_>) -> bool {
        let known = &self.snapshot;
        let fresh = || if known.holder().is_none() { FRESH } else { moment.env.store().round_trip };
        let is_likely = known.is_own && moment.now.boot.since(known.first_seen) < fresh();
        known.answers >= self.waiting.reads_from
            && (known.seen_by >= wanted.contends_from || is_likely)
    }

    /// What the call makes of the draft.
    fn apply(&self, wanted: &Wanted, draft: &Draft, moment: &Context<'_>) -> AcquireDecision {
        let (found, terms, sessions) =
            (draft.on(&self.snapshot), &wanted.call.config, self.verdicts());
        let margin = terms.store_clock.then(|| moment.env.store().margin);
        let mut evidence = self.snapshot.evidence(moment.now, margin, &sessions);
        if let Some(store) = evidence.store.as_mut().filter(|_| draft.record.is_some()) {
            // The age of the record says nothing about entries that the draft has added.
            store.last_modified = UNSTAMPED;
        }
        evidence.identity = terms.identity.as_ref();
        let intent = self.intent(wanted, moment);
        match wanted.call.role {
            Role::Join(token) => join(found, &evidence, &intent, token),
            _ => acquire(found, &evidence, &intent),
        }
    }

    fn intent(&self, wanted: &Wanted, moment: &Context<'_>) -> AcquireParams {
        let AcquireRequest { id, kind, access: share, config: terms, role, wait, .. } =
            &wanted.call;
        // `prepare` opens the real session, but only for a call that writes.
        let session = wanted.session.or(wanted.place.queues.then(|| HolderId::from_random(0)));
        let queue = wanted.place.writes_ticket() && !wait.is_over(moment.now.boot);
        AcquireParams {
            kind: *kind,
            access: Access { session, queue, ..*share },
            id: *id,
            ttl: terms.ttl,
            owner: terms.owner.clone(),
            identity: terms.identity.clone(),
            payload: terms.payload.clone(),
            token_floor: match *role {
                Role::Vote(proposed) => {
                    self.snapshot.max_token.unwrap_or(FencingToken::ZERO).max(proposed)
                }
                _ => self.snapshot.token_floor(),
            },
            reserve: self.tokens_to_reserve(&wanted.call, moment),
            renews_in: wanted.renews_in,
        }
    }

    /// What a call needs before its first write: a checked store, its session, and a start for new tokens.
    fn prepare(&mut self, index: usize, moment: &mut Context<'_>) -> Option<Progress> {
        let Wanted { call, session, place, .. } = &mut self.wanted[index];
        if !moment.env.store().is_verified {
            return Some(Progress::Asks(Query::CheckStore));
        }
        if place.queues && session.is_none() {
            *session = moment.env.shared_session(call.config.ttl);
            // A call that can wait without a ticket tries only once.
            let wait = if call.access.queue { call.wait } else { Wait::Try };
            let open = Progress::Asks(Query::OpenSession(call.config.ttl, wait));
            return Some(if session.is_some() { Progress::Again } else { open });
        }
        if self.snapshot.record.is_none()
            && self.snapshot.first_token.is_none()
            && call.kind != Kind::Session
        {
            return Some(Progress::Asks(Query::InitialToken(self.snapshot.store_time)));
        }
        (call.role == Role::PreVote)
            .then(|| Progress::Ends(Ok(Reply::Busy(self.snapshot.clone().into(), None))))
    }

    /// Renews an entry that is on record, but not [ready](Wanted::is_ready) for a guard.
    fn claim(&mut self, index: usize, draft: &mut Draft, moment: &mut Context<'_>) -> Progress {
        let wanted = &self.wanted[index];
        let is_known =
            self.snapshot.record.as_ref().is_some_and(|it| it.entry(wanted.call.id).is_some());
        let Some(found) = draft.on(&self.snapshot).filter(|_| is_known) else {
            return Progress::DraftsOrWaits;
        };
        let mut intent = self.intent(wanted, moment);
        intent.access.session.take_if(|_| wanted.needs_own_lease());
        let record = activate_grant(found, &intent, moment.now.wall).into();
        self.prepare(index, moment)
            .unwrap_or_else(|| self.add(index, draft, record, Intent::Enter, moment))
    }

    fn add(
        &mut self,
        index: usize,
        draft: &mut Draft,
        record: Box<Record>,
        intent: Intent,
        moment: &Context<'_>,
    ) -> Progress {
        let Wanted { call, sent, .. } = &mut self.wanted[index];
        sent.get_or_insert(moment.now);
        let until = call.wait.clamp_to_deadline(moment.after(call.config.ttl / 2));
        draft.add(
            record,
            call.id,
            intent,
            until.max(moment.after(call.config.request_allowance())),
        );
        Progress::DraftsOrWaits
    }

    pub(super) fn calls_wrote(
        &mut self,
        write: &Writing,
        outcome: &WriteOutcome,
        moment: &Context<'_>,
    ) {
        if write.intents.iter().all(|(_, intent)| *intent == Intent::Announce) {
            // An announcement decides nothing, so its outcome does not matter.
            return;
        }

        match outcome {
            WriteOutcome::Applied(_) => {
                self.waiting.retries = Setbacks::default();
                self.take_events.extend(write.takeover.map(Event::TookOver));
                self.delete_dead_tickets(&write.record);
                for wanted in &mut self.wanted {
                    wanted.failing = None;
                    if write.intent_of(wanted.call.id) == Some(Intent::Enter) {
                        wanted.sent = Some(write.begun.at);
                    }
                }
            }
            WriteOutcome::Conflict(_) => self.lost_race(write, moment),
            WriteOutcome::Failed(error) if self.waiting.retries.splits(write, error) => {}
            WriteOutcome::Unknown(error) | WriteOutcome::Failed(error) => {
                let sent = |wanted: &Wanted| write.intent_of(wanted.call.id).is_some();
                self.wanted
                    .iter_mut()
                    .filter(|it| sent(it))
                    .for_each(|it| it.place.note_failed_write());
                self.calls_failed(error, sent, moment);
            }
        }
    }

    /// Finds out what became of the writes of calls. The record before this one had arrived at `before`.
    pub(super) fn calls_learn(&mut self, before: BootTime, moment: &Context<'_>) {
        self.follow_turns();
        let record = self.snapshot.record.as_deref();
        for wanted in self.wanted.iter_mut().filter(|wanted| wanted.sent.is_some()) {
            let id = wanted.call.id;
            let lease = record.and_then(|record| record.entry(id));
            if lease.is_some() || record.is_some_and(|record| record.ticket(id).is_some()) {
                wanted.place.note_grant(lease, before, moment);
                self.take_events.extend(wanted.drop_object());
                continue;
            }
            let may_be_listed = wanted.place.has_object()
                && record.is_none_or(|record| record.history_entry(id).is_none());
            if self.doubt.is_none() && !may_be_listed {
                // Its entry may have come and gone. Others may have watched it, so it must not return.
                self.take_events.extend(wanted.drop_object());
                (wanted.call.id, wanted.sent) =
                    (id.next_incarnation(moment.env.rng().bits()), None);
                (wanted.place.listed, wanted.place.had_object, wanted.place.granted_at) =
                    (None, false, None);
            }
        }
    }
}

impl Wanted {
    fn is_over(&self, moment: &mut Context<'_>) -> bool {
        match self.call.wait {
            Wait::Until(end) => moment.has_come(end),
            wait => wait == Wait::Try,
        }
    }

    /// Whether its entry leaves the session that only its ticket needed.
    fn needs_own_lease(&self) -> bool {
        self.call.is_plain() && !self.call.config.queue_on_contention
    }

    /// Whether the entry is as the call wants it, and has half of its time left.
    fn is_ready(
        &self,
        (record, sent, lease): (&Record, ClockReading, &HolderEntry),
        moment: &Context<'_>,
    ) -> bool {
        let payload = &self.call.config.payload;
        lease.own_ttl().is_none_or(|ttl| moment.now.since(sent) < until_first_renewal(ttl))
            && (payload.is_none() || *payload == record.payload)
            && !(lease.session.is_some() && self.needs_own_lease())
            // The write may have contradicted the note of the check (hazard H52).
            && moment.env.store().is_verified
    }
}

pub(crate) fn wrong_kind(name: &str, wanted: Kind, found: Kind) -> Error {
    let message = format!("{name:?} is {}, not {}", found.described(), wanted.described());
    Error::new(ErrorKind::WrongKind, message)
}

pub(crate) fn limit_mismatch(name: &str, limit: u32, stored: u32) -> Error {
    let message = format!("the semaphore {name:?} has {stored} permits, not {limit}");
    Error::new(ErrorKind::LimitMismatch { stored }, message)
}
