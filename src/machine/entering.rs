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
    Call, Draft, Local, Moment, Notice, Number, Party, Question, Reply, Role, Setbacks, Step, Wait,
    WriteOutcome, Writing,
};
use crate::protocol::admission::Share;
use crate::protocol::admission::quorum::{is_vote, join};
use crate::protocol::expiry::until_first_renewal;
use crate::protocol::lock::{Acquire, AcquireDecision, acquire, claim};
use crate::record::{Kind, Lease, Record};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, ClockReading};
use crate::types::token::FencingToken;

/// How long a record that this process has freed is expected to stay. A wrong guess costs a refused write.
const FRESH: Duration = Duration::from_secs(10);

/// A call without a lease.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub(super) number: Number,
    pub(super) call: Call,
    /// The number from which on it has contended at the store.
    pub(super) contends_from: Number,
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
    Asks(Question),
    Ends(Result<Reply>),
}

impl Local {
    /// Adds a call that wants a lease.
    pub fn want(&mut self, call: Call, moment: &Moment<'_>) -> Number {
        let number = self.number();
        if call.kind == Kind::Session {
            // Its name is new, and is used once. So there is no record, and its tokens need not rise.
            self.known.seen_by = Number::MAX;
        }
        if self.waits_in_line(&call) {
            self.line_up(number, call);
        } else {
            self.contend(number, call, moment);
        }
        number
    }

    /// Forgets a call whose caller has gone. What it has written is undone.
    pub fn cancel(&mut self, call: Number, moment: &Moment<'_>) {
        match self.wanted.iter().position(|wanted| wanted.number == call) {
            Some(index) => drop(self.withdraw(index, moment)),
            None => self.handoffs.cancel(call),
        }
    }

    pub(super) fn contend(&mut self, number: Number, call: Call, moment: &Moment<'_>) {
        // A new call does not wait because an earlier one failed.
        self.waiting.retries.resume = BootTime::default();
        // A vote follows the read of its survey.
        let contends_from = if matches!(call.role, Role::Vote(_)) { 1 } else { self.number() };
        let index = self.wanted.partition_point(|other| other.number < number);
        let wanted = Wanted {
            number,
            contends_from,
            session: call.share.session,
            sent: None,
            renews_in: call.terms.until_renewal(moment.process.rng()),
            failing: None,
            place: Place::new(&call),
            call,
        };
        self.wanted.insert(index, wanted);
    }

    /// Removes a call, and undoes what it may have on record.
    pub(super) fn withdraw(&mut self, index: usize, moment: &Moment<'_>) -> Wanted {
        let mut wanted = self.wanted.remove(index);
        self.notices.extend(wanted.drop_object());
        if wanted.sent.is_some() || wanted.place.announced.is_some() {
            self.withdrawals.push(Withdrawal::of_call(&wanted, moment));
        }
        wanted
    }

    pub(super) fn end_call(&mut self, index: usize, reply: Result<Reply>, moment: &Moment<'_>) {
        let number = self.withdraw(index, moment).number;
        self.reply(number, reply);
    }

    /// Gives guards to the calls that are on record, and ends those that cannot go on.
    pub(super) fn settle_calls(&mut self, moment: &mut Moment<'_>) {
        let record = self.known.record.clone();
        let mut index = 0;
        while let Some(wanted) = self.wanted.get(index) {
            let id = wanted.call.id;
            let entry = record
                .as_deref()
                .and_then(|record| Some((record, wanted.sent?, record.lease(id)?)));
            let lacks_session = wanted.session.is_some_and(|session| !moment.holds(session));
            if self.writing.as_ref().is_some_and(|write| write.intent_of(id).is_some()) {
                index += 1;
            } else if lacks_session && wanted.call.share.session.is_some() {
                self.end_call(index, Err(lost(&LossReason::SessionClosed)), moment);
            } else if lacks_session
                || wanted.place.has_old_object()
                || entry.is_some_and(|(record, ..)| record.break_of(id).is_some())
            {
                let Wanted { number, mut call, .. } = self.withdraw(index, moment);
                call.id = id.alias(moment.process.rng().bits());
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
        lease: &Lease,
        sent: ClockReading,
        moment: &Moment<'_>,
    ) {
        self.list_if_next(index, record, moment);
        let Wanted { number, call, place, .. } = self.wanted.remove(index);
        let mut held = Held::new(number, Arc::clone(&call.terms), lease, sent);
        (held.listed, held.granted_at) = (place.listed, place.granted_at);
        if lease.session.is_some() {
            held.began = moment.now;
        }
        if call.hands_off() {
            held.begin_batch(record, lease.token, moment);
        }
        let grant = held.grant(call, lease.token, record.previous().cloned());
        self.reply(number, Ok(Reply::Granted(grant)));
        self.held.reserve_exact(1);
        self.held.push(held);
        self.waiting.polls = None;
    }

    /// One write for all calls that can enter or queue, or else what the first of them needs to know.
    pub(super) fn step_of_calls(&mut self, moment: &mut Moment<'_>) -> Option<Step> {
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
                    let has_read = self.wanted[index].contends_from <= self.known.seen_by;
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

    fn decide(&mut self, index: usize, draft: &mut Draft, moment: &mut Moment<'_>) -> Progress {
        let wanted = &self.wanted[index];
        let is_over = wanted.is_over(moment);
        if !is_over && !moment.has_come(self.rests_until(wanted)) {
            return Progress::DraftsOrWaits;
        }
        if draft.record.is_none() && !self.may_use_known(wanted, moment) {
            return Progress::Reads;
        }
        let is_answer = self.known.answers >= wanted.contends_from;
        let end = |reply| if is_answer { Progress::Ends(reply) } else { Progress::Reads };
        if let Err(error) = self.known.readable(&self.name) {
            return end(Err(error));
        }
        let call = &wanted.call;
        let lacks_time = || {
            call.terms.store_clock
                && self.known.lacks_time(moment.now.wall, moment.process.store().margin)
        };
        match self.apply(wanted, draft, moment) {
            AcquireDecision::Write { record, .. } if matches!(call.role, Role::Vote(token) if !is_vote(&record, token)) => {
                Progress::Ends(Ok(Reply::Outside(self.known.clone().into(), None)))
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
                end(Err(other_limit(&self.name, call.share.limit, stored)))
            }
            _ if lacks_time() => Progress::Asks(Question::Time),
            AcquireDecision::Done => {
                match draft.on(&self.known).and_then(|found| found.done.clone()) {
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
            AcquireDecision::HeldUntil(_) if is_over && !call.wait.is_over(self.known.received) => {
                Progress::Reads
            }
            AcquireDecision::HeldUntil(until) if is_over => {
                end(Ok(Reply::Outside(self.known.clone().into(), Some(until))))
            }
            AcquireDecision::HeldUntil(_) if draft.record.is_some() => Progress::DraftsOrWaits,
            AcquireDecision::HeldUntil(until) => self.wait(index, until, draft, moment),
        }
    }

    /// Whether the call decides without a read: the record arrived during the call, or this process just wrote it.
    fn may_use_known(&self, wanted: &Wanted, moment: &Moment<'_>) -> bool {
        let known = &self.known;
        let fresh =
            || if known.holder().is_none() { FRESH } else { moment.process.store().round_trip };
        let is_likely = known.is_own && moment.now.boot.since(known.since) < fresh();
        known.answers >= self.waiting.reads_from
            && (known.seen_by >= wanted.contends_from || is_likely)
    }

    /// What the call makes of the draft.
    fn apply(&self, wanted: &Wanted, draft: &Draft, moment: &Moment<'_>) -> AcquireDecision {
        let (found, terms, sessions) = (draft.on(&self.known), &wanted.call.terms, self.verdicts());
        let margin = terms.store_clock.then(|| moment.process.store().margin);
        let mut evidence = self.known.evidence(moment.now, margin, &sessions);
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

    fn intent(&self, wanted: &Wanted, moment: &Moment<'_>) -> Acquire {
        let Call { id, kind, share, terms, role, wait, .. } = &wanted.call;
        // `prepare` opens the real session, but only for a call that writes.
        let session = wanted.session.or(wanted.place.queues.then(|| HolderId::from_random(0)));
        let queue = wanted.place.writes_ticket() && !wait.is_over(moment.now.boot);
        Acquire {
            kind: *kind,
            want: Share { session, queue, ..*share },
            id: *id,
            ttl: terms.ttl,
            owner: terms.owner.clone(),
            identity: terms.identity.clone(),
            payload: terms.payload.clone(),
            above: match *role {
                Role::Vote(proposed) => {
                    self.known.highest.unwrap_or(FencingToken::ZERO).max(proposed)
                }
                _ => self.known.token_floor(),
            },
            reserve: self.tokens_to_reserve(&wanted.call, moment),
            renews_in: wanted.renews_in,
        }
    }

    /// What a call needs before its first write: a checked store, its session, and a start for new tokens.
    fn prepare(&mut self, index: usize, moment: &mut Moment<'_>) -> Option<Progress> {
        let Wanted { call, session, place, .. } = &mut self.wanted[index];
        if !moment.process.store().is_known_fit {
            return Some(Progress::Asks(Question::Fitness));
        }
        if place.queues && session.is_none() {
            *session = moment.process.shared_session(call.terms.ttl);
            // A call that can wait without a ticket tries only once.
            let wait = if call.share.queue { call.wait } else { Wait::No };
            let open = Progress::Asks(Question::OpenSession(call.terms.ttl, wait));
            return Some(if session.is_some() { Progress::Again } else { open });
        }
        if self.known.record.is_none()
            && self.known.first_token.is_none()
            && call.kind != Kind::Session
        {
            return Some(Progress::Asks(Question::FirstToken(self.known.store_now)));
        }
        (call.role == Role::Survey)
            .then(|| Progress::Ends(Ok(Reply::Outside(self.known.clone().into(), None))))
    }

    /// Renews an entry that is on record, but not [ready](Wanted::is_ready) for a guard.
    fn claim(&mut self, index: usize, draft: &mut Draft, moment: &mut Moment<'_>) -> Progress {
        let wanted = &self.wanted[index];
        let is_known =
            self.known.record.as_ref().is_some_and(|it| it.lease(wanted.call.id).is_some());
        let Some(found) = draft.on(&self.known).filter(|_| is_known) else {
            return Progress::DraftsOrWaits;
        };
        let mut intent = self.intent(wanted, moment);
        intent.want.session.take_if(|_| wanted.needs_own_lease());
        let record = claim(found, &intent, moment.now.wall).into();
        self.prepare(index, moment)
            .unwrap_or_else(|| self.add(index, draft, record, Intent::Enter, moment))
    }

    fn add(
        &mut self,
        index: usize,
        draft: &mut Draft,
        record: Box<Record>,
        intent: Intent,
        moment: &Moment<'_>,
    ) -> Progress {
        let Wanted { call, sent, .. } = &mut self.wanted[index];
        sent.get_or_insert(moment.now);
        let until = call.wait.cut(moment.after(call.terms.ttl / 2));
        draft.add(record, call.id, intent, until.max(moment.after(call.terms.usual_request())));
        Progress::DraftsOrWaits
    }

    pub(super) fn calls_wrote(
        &mut self,
        write: &Writing,
        outcome: &WriteOutcome,
        moment: &Moment<'_>,
    ) {
        if write.intents.iter().all(|(_, intent)| *intent == Intent::Announce) {
            // An announcement decides nothing, so its outcome does not matter.
            return;
        }

        match outcome {
            WriteOutcome::Applied(_) => {
                self.waiting.retries = Setbacks::default();
                self.notices.extend(write.takeover.map(Notice::TookOver));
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
    pub(super) fn calls_learn(&mut self, before: BootTime, moment: &Moment<'_>) {
        self.follow_turns();
        let record = self.known.record.as_deref();
        for wanted in self.wanted.iter_mut().filter(|wanted| wanted.sent.is_some()) {
            let id = wanted.call.id;
            let lease = record.and_then(|record| record.lease(id));
            if lease.is_some() || record.is_some_and(|record| record.ticket(id).is_some()) {
                wanted.place.note_grant(lease, before, moment);
                self.notices.extend(wanted.drop_object());
                continue;
            }
            let may_be_listed = wanted.place.has_object()
                && record.is_none_or(|record| record.tenure(id).is_none());
            if self.doubt.is_none() && !may_be_listed {
                // Its entry may have come and gone. Others may have watched it, so it must not return.
                self.notices.extend(wanted.drop_object());
                (wanted.call.id, wanted.sent) = (id.alias(moment.process.rng().bits()), None);
                (wanted.place.listed, wanted.place.had_object, wanted.place.granted_at) =
                    (None, false, None);
            }
        }
    }
}

impl Wanted {
    fn is_over(&self, moment: &mut Moment<'_>) -> bool {
        match self.call.wait {
            Wait::Until(end) => moment.has_come(end),
            wait => wait == Wait::No,
        }
    }

    /// Whether its entry leaves the session that only its ticket needed.
    fn needs_own_lease(&self) -> bool {
        self.call.is_plain() && !self.call.terms.queues_early
    }

    /// Whether the entry is as the call wants it, and has half of its time left.
    fn is_ready(
        &self,
        (record, sent, lease): (&Record, ClockReading, &Lease),
        moment: &Moment<'_>,
    ) -> bool {
        let payload = &self.call.terms.payload;
        lease.own_ttl().is_none_or(|ttl| moment.now.since(sent) < until_first_renewal(ttl))
            && (payload.is_none() || *payload == record.payload)
            && !(lease.session.is_some() && self.needs_own_lease())
            // The write may have contradicted the note of the check (hazard H52).
            && moment.process.store().is_known_fit
    }
}

pub(crate) fn wrong_kind(name: &str, wanted: Kind, found: Kind) -> Error {
    let message = format!("{name:?} is {}, not {}", found.described(), wanted.described());
    Error::new(ErrorKind::WrongKind, message)
}

pub(crate) fn other_limit(name: &str, limit: u32, stored: u32) -> Error {
    let message = format!("the semaphore {name:?} has {stored} permits, not {limit}");
    Error::new(ErrorKind::LimitMismatch { stored }, message)
}
