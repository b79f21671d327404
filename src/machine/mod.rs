//! The state machine of one record in one process. It has no clock, no store and no tasks.
//!
//! [`Local`] is all that the process knows of the record, holds there and wants there. [`Local::next`] decides the
//! next step, and [`Local::answer`] takes its result. `driver` runs the steps. The model checker explores them.
//!
//! **Invariants.**
//! - One write is under way at a time, over the version from which it was decided (hazard H12).
//! - A draft answers nobody. Only a record that the store has shown or acknowledged does.
//! - A lease counts from before its write was sent. A lost lease is not renewed.
//! - An id that may have left the record is not written again (hazard H2).

#![allow(missing_docs, unreachable_pub)]

mod asking; // Questions beside the record, and failures of calls.
mod entering; // `want`, `step_of_calls`, `settle_calls`: the way of an uncontended call.
mod handoff; // `hand_off`: calls with equal terms share one lease.
mod holding; // `step_of_holders`, `settle_holders`: renewals, orders and releases.
mod intent; // The draft of a write.
mod known; // What the store has last said.
mod messages; // Inputs and outputs.
mod packed; // An idle machine in less memory.
mod polling; // When to poll.
mod waiting; // Polls and tickets, while others hold the lock.
mod withdrawing; // The removal of what no call and no guard uses.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

pub use crate::lease::guard::{LeaseOp, ReleaseKind};
use crate::lease::options::DEFAULT_REQUEST_TIMEOUT;
pub use crate::lease::options::LeaseConfig;
use crate::machine::entering::Wanted;
pub(crate) use crate::machine::entering::{limit_mismatch, wrong_kind};
use crate::machine::handoff::Handoffs;
pub use crate::machine::handoff::{HandoffOffer, OfferedLease};
use crate::machine::holding::Held;
use crate::machine::intent::{Draft, Intent};
pub use crate::machine::known::Snapshot;
pub(crate) use crate::machine::known::unreadable;
pub use crate::machine::messages::*;
pub(crate) use crate::machine::packed::IdleMachine;
use crate::machine::waiting::{Contention, Waiting};
use crate::machine::withdrawing::Withdrawal;
use crate::protocol::expiry::ExpiryRule;

use crate::record::{Kind, Record};
use crate::runtime::backoff::RETRYING;
pub use crate::runtime::rng::Randomness;
use crate::storage::is_full;
pub use crate::storage::{RetryPolicy, Version, WriteOutcome};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::{HolderId, Nonce};
use crate::types::time::{BootTime, ClockReading};

/// Conflicts in a row that count as a failure.
pub(crate) const MAX_CONFLICTS: u32 = 8;
/// Attempts of the write of an edit, unless another write may be waiting.
const EDIT_ATTEMPTS: u32 = 5;
pub(crate) const NEVER: BootTime = BootTime::new(Duration::MAX);

/// All that one process knows of one record, holds there and wants there.
#[derive(Clone, Debug, Default)]
pub struct RecordMachine {
    /// For messages.
    name: Arc<str>,
    snapshot: Snapshot,
    /// Entries on record, each with its guard.
    held: Vec<Held>,
    /// Calls that contend at the store, in their order.
    wanted: Vec<Wanted>,
    /// Entries and tickets that nobody uses.
    withdrawals: Vec<Withdrawal>,
    /// Each with the number of its conflicts.
    edits: VecDeque<(OpId, Update, u32)>,
    handoffs: Handoffs,
    waiting: Waiting,
    contention: Contention,
    /// For the writes of `held` and `withdrawals`.
    retries: Setbacks,
    reading: Option<Reading>,
    writing: Option<Box<Writing>>,
    /// The version that a write of unknown outcome expects.
    doubt: Option<Option<Version>>,
    /// Whether the last request was for orders of guards.
    has_served_orders: bool,
    last_number: OpId,
    /// Steps for which nothing waits.
    chores: Vec<Action>,
    take_events: Vec<Event>,
}

/// One moment of the process. It collects the time at which the machine needs the next one.
#[allow(missing_debug_implementations, reason = "it only borrows the process")]
pub struct Context<'a> {
    pub now: ClockReading,
    pub env: &'a mut dyn Environment,
    /// When to call [`Local::next`] again, unless something happens before.
    pub wake: Option<BootTime>,
}

/// For whom a request is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Party {
    Holders,
    Calls,
    Edit,
}

/// The beginning of a request.
#[derive(Clone, Copy, Debug)]
struct Begun {
    at: ClockReading,
    /// The last number before it.
    after: OpId,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    begun: Begun,
    /// Whether a write has begun since. The answer may then be older than what is known.
    is_void: bool,
}

#[derive(Clone, Debug)]
struct Writing {
    begun: Begun,
    party: Party,
    record: Arc<Record>,
    intents: Vec<(HolderId, Intent)>,
    takeover: Option<ExpiryRule>,
}

/// The failures and conflicts of one party since its last success.
#[derive(Clone, Copy, Debug, Default)]
struct Setbacks {
    failures: u32,
    conflicts: u32,
    resume: BootTime,
    /// Whether a write of several intents was invalid. Single writes find the one at fault.
    one_by_one: bool,
}

impl RecordMachine {
    /// A record of which nothing is known.
    pub fn new(name: Arc<str>) -> Self {
        Self { name, ..Self::default() }
    }

    /// The next step. Call it after each input and at [`Moment::wake`], until there is none.
    pub fn poll_action(&mut self, moment: &mut Context<'_>) -> Option<Action> {
        moment.wake = None;
        self.advance(moment);
        if self.writing.is_some() || self.release_awaits_listing(moment) {
            return self.chores.pop();
        }
        // Orders that never end must not keep calls and edits from the store.
        if self.reading.is_none()
            && std::mem::take(&mut self.has_served_orders)
            && let Some(step) = self.step_of_others(moment)
        {
            return Some(step);
        }
        // A renewal or a release waits for no read and no question.
        if let Some(step) = self.step_of_holders(moment) {
            self.has_served_orders = self.held.iter().any(|held| !held.orders.is_empty());
            return Some(step);
        }
        self.step_of_others(moment).or_else(|| self.chores.pop())
    }

    fn step_of_others(&mut self, moment: &mut Context<'_>) -> Option<Action> {
        if self.reading.is_some() {
            return None;
        }
        self.step_of_edits(moment).or_else(|| self.step_of_calls(moment))
    }

    /// Does all that needs no request.
    pub(crate) fn advance(&mut self, moment: &mut Context<'_>) {
        self.settle_holders(moment);
        self.settle_calls(moment);
        self.hand_off(moment);
    }

    /// Takes the result of a step.
    pub fn handle_response(&mut self, answer: Response, moment: &mut Context<'_>) {
        match answer {
            Response::Read(read) => match (self.end_read(), read) {
                (Some(begun), Ok(read)) => {
                    self.learn(begun, moment, |known| known.after_read(*read))
                }
                (Some(begun), Err(error)) => self.read_failed(begun, &error, moment),
                (None, _) => {}
            },
            Response::Write(outcome) => self.end_write(outcome, moment),
            Response::Query(fact) => self.learn_fact(fact, moment),
            Response::TicketFailed(id) => self.lacks_ticket_object(id),
            Response::Tickets(id, listed) => self.has_listed(id, listed),
        }
    }

    /// Adds a change that needs no lease.
    pub fn update(&mut self, edit: Update) -> OpId {
        let number = self.number();
        self.edits.push_back((number, edit, 0));
        number
    }

    /// Removes and returns what callers and guards have to learn. Deliver it before the next call of `next`.
    pub fn notices(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.take_events)
    }

    /// What the store has last said.
    pub fn known(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Whether a shutdown has to wait: a write is under way, or something has to leave the record.
    pub fn has_unflushed_writes(&self) -> bool {
        self.writing.is_some()
            || !self.edits.is_empty()
            || self.withdrawals.iter().any(|it| !it.is_absent)
            || self.held.iter().any(|held| held.leaving.is_some())
    }

    /// Whether a call waits.
    pub fn has_acquisitions(&self) -> bool {
        !self.wanted.is_empty() || !self.handoffs.lines.is_empty()
    }

    /// Whether a call or an entry needs this session.
    pub fn uses_session(&self, session: HolderId) -> bool {
        let held = self.held.iter().map(|held| held.session);
        held.chain(self.wanted.iter().map(|wanted| wanted.session)).any(|id| id == Some(session))
    }

    fn number(&mut self) -> OpId {
        self.last_number += 1;
        self.last_number
    }

    fn reply(&mut self, to: OpId, reply: Result<Reply>) {
        self.take_events.push(Event::Reply(to, reply));
    }

    fn begin(&self, moment: &Context<'_>) -> Begun {
        Begun { at: moment.now, after: self.last_number }
    }

    /// The timeout of a request: the shortest one of all who may wait for it.
    fn timeout(&self) -> Duration {
        let held = self.held.iter().map(|held| &held.terms);
        let wanted = self.wanted.iter().map(|wanted| &wanted.call.config);
        let terms = held.chain(wanted).chain(self.withdrawals.iter().map(|it| &it.terms));
        let edits = self.edits.iter().map(|(_, edit, _)| edit.request_timeout);
        terms
            .map(|terms| terms.request_timeout)
            .chain(edits)
            .min()
            .unwrap_or(DEFAULT_REQUEST_TIMEOUT)
    }

    /// Begins a read, unless one is under way.
    fn read(&mut self, is_conditional: bool, moment: &Context<'_>) -> Option<Action> {
        if self.reading.is_some() {
            return None;
        }
        self.reading = Some(Reading { begun: self.begin(moment), is_void: false });
        let unless = self
            .snapshot
            .version
            .clone()
            .filter(|_| is_conditional && self.snapshot.corruption.is_none());
        // A login page must not end a lease, or hide a ticket (hazard H30).
        let is_used =
            !self.withdrawals.is_empty() || self.wanted.iter().any(|it| it.sent.is_some());
        let existed = !self.held.is_empty()
            || self.edits.iter().any(|(_, edit, _)| edit.expect_present)
            || (is_used && self.snapshot.version.is_some());
        Some(Action::Read { unless, existed, limit: self.read_timeout(moment) })
    }

    fn end_read(&mut self) -> Option<Begun> {
        self.reading.take().filter(|reading| !reading.is_void).map(|reading| reading.begun)
    }

    fn void_read(&mut self) {
        self.reading.iter_mut().for_each(|reading| reading.is_void = true);
    }

    fn read_failed(&mut self, begun: Begun, error: &Error, moment: &Context<'_>) {
        while self.edits.front().is_some_and(|(number, ..)| *number <= begun.after) {
            self.end_edit(Err(error.clone()));
        }
        self.holders_not_read(begun, error, moment);
        self.calls_failed(error, |wanted| wanted.number <= begun.after, moment);
    }

    /// Begins the write of a draft, if an intent has changed it.
    fn write(&mut self, party: Party, draft: Draft, moment: &Context<'_>) -> Option<Action> {
        let Draft { record, intents, until, takeover } = draft;
        let mut record = record?;
        record.nonce = Nonce::from_random(moment.env.rng().bits());
        if moment.env.store().has_host_handoff {
            for (id, _) in &intents {
                record.remove_pid_if_reserved(*id);
            }
        }
        let record: Arc<Record> = record.into();
        let is_alone = party == Party::Edit && self.held.is_empty() && self.wanted.is_empty();
        let attempts = if is_alone { EDIT_ATTEMPTS } else { 1 };
        let is_exit = intents.iter().any(|(_, intent)| *intent == Intent::Exit);
        // A call with a short TTL must not cut the renewals of others short.
        let held = self.held.iter().filter(|_| party == Party::Holders);
        let request =
            held.map(|held| held.terms.request_timeout).min().unwrap_or_else(|| self.timeout());
        let write = Write {
            record: Arc::clone(&record),
            before: self.snapshot.record.clone(),
            expected: self.snapshot.version.clone(),
            policy: RetryPolicy { request, until: until?, attempts },
            closes_session: record.kind == Kind::Session && is_exit,
        };
        self.void_read();
        self.writing =
            Some(Box::new(Writing { begun: self.begin(moment), party, record, intents, takeover }));
        Some(Action::Write(write))
    }

    fn end_write(&mut self, outcome: WriteOutcome, moment: &Context<'_>) {
        let Some(write) = self.writing.take() else { return };
        if matches!(outcome, WriteOutcome::Unknown(_)) {
            self.doubt = Some(self.snapshot.version.clone());
        }
        // The record may have come and gone, so the next one needs a later start (hazard H9).
        self.snapshot.first_token = None;
        match write.party {
            Party::Holders => self.holders_wrote(&write, &outcome, moment),
            Party::Calls => self.calls_wrote(&write, &outcome, moment),
            Party::Edit => {}
        }
        let Writing { begun, party, record, .. } = *write;
        let landed = match outcome {
            WriteOutcome::Applied(version) => {
                self.learn(begun, moment, |known| {
                    known.after_write(record, version, moment.now.boot)
                });
                Ok(true)
            }
            WriteOutcome::Conflict(read) => {
                self.learn(begun, moment, |known| known.after_read(*read));
                Ok(false)
            }
            WriteOutcome::Unknown(error) | WriteOutcome::Failed(error) => Err(error),
        };
        if let (Party::Edit, Some((.., conflicts))) = (party, self.edits.front_mut()) {
            *conflicts += 1;
            match landed {
                Ok(false) if *conflicts < MAX_CONFLICTS => {}
                Ok(false) => self.end_edit(Err(too_many_conflicts(&self.name))),
                landed => self.end_edit(landed.map(|_| Some(begun.at))),
            }
        }
    }

    /// Replaces what is known by the answer to a request.
    fn learn(
        &mut self,
        begun: Begun,
        moment: &Context<'_>,
        next: impl FnOnce(Snapshot) -> Snapshot,
    ) {
        let before = self.snapshot.last_seen;
        let known = next(std::mem::take(&mut self.snapshot));
        self.snapshot = Snapshot { answers: begun.after, seen_by: self.last_number, ..known };
        // The write in doubt has landed, or never will.
        self.doubt.take_if(|expected| !self.snapshot.has_version(expected.as_ref()));
        self.holders_learn();
        self.calls_learn(before, moment);
    }

    fn step_of_edits(&mut self, moment: &mut Context<'_>) -> Option<Action> {
        while let Some(&(number, edit, _)) = self.edits.front() {
            if self.snapshot.is_unknown()
                || (edit.needs_fresh_read && self.snapshot.answers < number)
            {
                // Only a full read shows the stamp of an own write.
                return self.read(!self.snapshot.is_own, moment);
            }
            match moment.env.apply_update(number, &self.snapshot, moment.now) {
                Ok(Some(record)) => {
                    let (record, until) =
                        (Some(record.into()), Some(moment.after(edit.total_timeout)));
                    let draft = Draft { record, until, ..Draft::default() };
                    return self.write(Party::Edit, draft, moment);
                }
                unchanged => self.end_edit(unchanged.map(|_| None)),
            }
        }
        None
    }

    fn end_edit(&mut self, written: Result<Option<ClockReading>>) {
        if let Some((number, ..)) = self.edits.pop_front() {
            self.reply(
                number,
                written.map(|sent| Reply::Updated(self.snapshot.clone().into(), sent)),
            );
        }
    }
}

impl Context<'_> {
    /// Whether `time` has come. If not, the machine wakes up then: so no decision by time is missed.
    fn has_come(&mut self, time: BootTime) -> bool {
        if self.now.boot < time {
            self.wake_at(time);
        }
        self.now.boot >= time
    }

    fn wake_at(&mut self, time: BootTime) {
        self.wake = Some(self.wake.map_or(time, |wake| wake.min(time)));
    }

    fn after(&self, time: Duration) -> BootTime {
        self.now.boot.plus(time)
    }

    fn holds(&self, session: HolderId) -> bool {
        self.env.session_end(session).is_some_and(|end| self.now.boot < end)
    }
}

impl Writing {
    fn intent_of(&self, id: HolderId) -> Option<Intent> {
        self.intents.iter().find(|(of, _)| *of == id).map(|(_, intent)| *intent)
    }
}

impl Setbacks {
    /// Begins a pause. The first one may last for a round trip: distant stores limit the writes of an object.
    fn fail(&mut self, moment: &Context<'_>) {
        let range = RETRYING.at_least(moment.env.store().round_trip);
        self.resume = moment.after(range.pause(self.failures, moment.env.rng()));
        self.failures = self.failures.saturating_add(1);
    }

    /// Whether the failure of this write may be the fault of a single intent. Then each tries alone.
    fn splits(&mut self, write: &Writing, error: &Error) -> bool {
        let is_invalid =
            matches!(error.kind(), ErrorKind::InvalidOptions | ErrorKind::UnreadableRecord);
        let splits = is_invalid && write.intents.len() > 1;
        self.one_by_one |= splits;
        splits
    }
}

/// Whether another attempt may succeed.
pub(crate) fn is_transient(error: &Error) -> bool {
    error.kind() == ErrorKind::Unavailable && !is_full(error)
}

pub(crate) fn too_many_conflicts(name: &str) -> Error {
    let message = format!("other processes kept changing the record of {name:?}");
    Error::new(ErrorKind::Unavailable, message)
}
