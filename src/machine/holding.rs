//! Entries that this process holds: their renewals, the orders of their guards, and their last write.

use std::sync::Arc;
use std::time::Duration;

use crate::lease::guard::{ReleaseOutcome, lost};
use crate::lease::state::LossReason;
use crate::machine::intent::Intent;
use crate::machine::withdrawing::Withdrawal;
use crate::machine::{
    AcquireRequest, Action, Begun, Context, Draft, Event, Grant, LeaseConfig, LeaseOp,
    MAX_CONFLICTS, OpId, Party, RecordMachine, ReleaseKind, Reply, Setbacks, WriteOutcome, Writing,
    is_transient, too_many_conflicts,
};
use crate::protocol::admission::ListedTickets;
use crate::protocol::admission::handoff::HandoffBatch;
use crate::protocol::expiry::holder_validity;
use crate::protocol::lock::{EntryLost, OwnEntry, confirm};
use crate::record::{HolderEntry, Kind, PendingBreak, Record, SharedHistoryEntry};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, ClockReading, WallTime};
use crate::types::token::FencingToken;

/// Attempts of an order. Automatic renewals and the last write go on until the lease ends.
const ATTEMPTS: u32 = 3;

/// An entry on record, and its present guard.
#[derive(Clone, Debug)]
pub(super) struct Held {
    pub(super) guard: OpId,
    pub(super) terms: Arc<LeaseConfig>,
    pub(super) own: OwnEntry,
    pub(super) session: Option<HolderId>,
    pub(super) first_ttl: Option<Duration>,
    /// Before the write from which the lease counts, and the time from then to the next renewal.
    pub(super) sent: ClockReading,
    pub(super) renews_in: Option<Duration>,
    /// When the minimum hold began.
    pub(super) began: ClockReading,
    /// The time of a grant by this process's clock, if the clock of the granter disagrees.
    pub(super) granted_at: Option<WallTime>,
    /// Set if the lease can be handed off.
    pub(super) batch: Option<Box<HandoffBatch>>,
    /// The ticket objects that its release adds to the queue.
    pub(super) listed: Option<Box<ListedTickets>>,
    /// Each with the number of its failures.
    pub(super) orders: Vec<(OpId, LeaseOp, u32)>,
    pub(super) leaving: Option<Box<Leaving>>,
    /// A broken entry keeps others out until its guard has ended (hazard H47).
    pub(super) broken: Option<Box<PendingBreak>>,
}

/// The last order of a guard.
#[derive(Clone, Debug, Default)]
pub(super) struct Leaving {
    /// `None` after the reply.
    pub(super) number: Option<OpId>,
    pub(super) exit: ReleaseKind,
    /// `None` while a hand-off is possible without a write.
    pub(super) intent: Option<Intent>,
    /// No write begins later. It is set once, because renewals of a session would move it.
    until: Option<BootTime>,
    /// The last failure, and whether a write may have landed.
    failure: Option<Error>,
    may_have_landed: bool,
}

impl RecordMachine {
    /// Adds an order of a guard. `None` if its lease has ended.
    pub fn submit(&mut self, guard: OpId, order: LeaseOp) -> Option<OpId> {
        let (number, held) = self.ordered_by(guard)?;
        held.orders.push((number, order, 0));
        Some(number)
    }

    /// Adds the last order of a guard, which no longer trusts its lease. `None` if the lease has ended.
    pub fn release(&mut self, guard: OpId, exit: ReleaseKind) -> Option<OpId> {
        let (number, held) = self.ordered_by(guard)?;
        held.leaving = Some(Box::new(Leaving { number: Some(number), exit, ..Leaving::default() }));
        Some(number)
    }

    /// Leaves the entry of this guard on record, for another process.
    pub fn detach(&mut self, guard: OpId) {
        if let Some(place) =
            self.held.iter().position(|held| held.guard == guard && held.leaving.is_none())
        {
            self.remove(place, Ok(ReleaseOutcome::Unconfirmed));
        }
    }

    /// Whether an entry under a session is being released. Thousands of those may end at once.
    pub(crate) fn releases_under_session(&self) -> bool {
        self.held.iter().any(|held| held.session.is_some() && held.leaving.is_some())
    }

    fn ordered_by(&mut self, guard: OpId) -> Option<(OpId, &mut Held)> {
        let number = self.number();
        let held =
            self.held.iter_mut().find(|held| held.guard == guard && held.leaving.is_none())?;
        // An order does not wait because an earlier write failed.
        self.retries.resume = BootTime::default();
        Some((number, held))
    }

    /// Ends the leases that are over, and answers the orders that need no write.
    pub(super) fn settle_holders(&mut self, moment: &mut Context<'_>) {
        for place in (0..self.held.len()).rev() {
            match moment.env.loss(self.held[place].guard) {
                None => {}
                Some(reason @ LossReason::Broken { .. }) => self.mark_broken(place, reason),
                Some(reason) => {
                    self.give_up(place, Ok(ReleaseOutcome::AlreadyLost(reason)), moment);
                    continue;
                }
            }
            let held = &mut self.held[place];
            let is_written =
                self.writing.as_ref().is_some_and(|it| it.intent_of(held.own.id).is_some());
            held.orders.retain(|(number, order, _)| {
                let stops = *order == LeaseOp::StopRenewals && !is_written;
                held.renews_in.take_if(|_| stops);
                let is_done =
                    stops || (*order == LeaseOp::Confirm && *number <= self.snapshot.answers);
                self.take_events
                    .extend(is_done.then_some(Event::Reply(*number, Ok(Reply::Executed))));
                !is_done
            });
            if held.leaving.is_some() && !is_written {
                let until = held.last_write(moment);
                held.leaving.iter_mut().for_each(|leaving| leaving.until = Some(until));
                if moment.has_come(until) {
                    self.give_up(place, Ok(ReleaseOutcome::Unconfirmed), moment);
                }
            }
        }
    }

    /// One write with all that is due for entries and withdrawals, or the read that they need.
    pub(super) fn step_of_holders(&mut self, moment: &mut Context<'_>) -> Option<Action> {
        self.settle_withdrawals(moment);
        if self.held.is_empty() && self.withdrawals.is_empty() {
            self.retries = Setbacks::default();
            return None;
        }
        if !moment.has_come(self.retries.resume) {
            return None;
        }
        let mut draft = Draft::default();
        let mut reads = false;
        for held in &self.held {
            reads |= held.orders.iter().any(|(_, order, _)| *order == LeaseOp::Confirm);
            let Some(intent) = held.due(moment) else { continue };
            let Some(found) = draft.on(&self.snapshot) else { return self.read(false, moment) };
            match held.apply(found, intent, moment) {
                Ok(record) => {
                    draft.add(record.into(), held.own.id, intent, held.last_write(moment))
                }
                // The next record ends the lease.
                Err(_) => reads = true,
            }
            if self.retries.one_by_one {
                break;
            }
        }
        reads |= self.draft_withdrawals(&mut draft, moment);
        match self.write(Party::Holders, draft, moment) {
            None if reads => self.read(true, moment),
            write => write.or_else(|| self.ask_for_withdrawals(moment)),
        }
    }

    pub(super) fn holders_wrote(
        &mut self,
        write: &Writing,
        outcome: &WriteOutcome,
        moment: &Context<'_>,
    ) {
        let failure = match outcome {
            WriteOutcome::Applied(_) => {
                self.retries = Setbacks::default();
                None
            }
            WriteOutcome::Conflict(_) => {
                self.retries.conflicts += 1;
                self.retries
                    .conflicts
                    .is_multiple_of(MAX_CONFLICTS)
                    .then(|| too_many_conflicts(&self.name))
            }
            WriteOutcome::Failed(error)
                if !self.retries.one_by_one && self.retries.splits(write, error) =>
            {
                return;
            }
            WriteOutcome::Unknown(error) | WriteOutcome::Failed(error) => Some(error.clone()),
        };
        if failure.is_some() {
            // The refused writes of others may have used up a limit of the store.
            self.contention.note(moment.now.boot);
            self.retries.fail(moment);
        }
        for place in (0..self.held.len()).rev() {
            let held = &mut self.held[place];
            let Some(intent) = write.intent_of(held.own.id) else { continue };
            if let Some(leaving) = held.leaving.as_mut().filter(|_| intent == Intent::Exit) {
                leaving.may_have_landed |= !matches!(outcome, WriteOutcome::Failed(_));
            }
            match outcome {
                WriteOutcome::Applied(_) => self.has_landed(place, intent, write, moment),
                WriteOutcome::Conflict(read) => {
                    held.recognise(&write.record, read.record.as_deref())
                }
                WriteOutcome::Unknown(_) => held.own.has_ambiguous_renewal = true,
                WriteOutcome::Failed(_) => {}
            }
            if let Some(error) = &failure {
                self.has_failed(place, intent, error, moment);
            }
        }
    }

    fn has_landed(&mut self, place: usize, intent: Intent, write: &Writing, moment: &Context<'_>) {
        let held = &mut self.held[place];
        let Some(lease) = write.record.entry(held.own.id).filter(|_| intent != Intent::Exit) else {
            self.contention.released(&write.record, held.own.id, moment.now.boot);
            return self.remove(place, Ok(ReleaseOutcome::Released));
        };
        if lease.renewals != held.own.renewals {
            (held.sent, held.renews_in) = (write.begun.at, lease.renews_in());
            (held.session, held.first_ttl) = (lease.session, lease.provisional_ttl);
            self.take_events.push(Event::Renewed(held.guard, held.sent));
        }
        held.own = held.own.after_write(Some(lease));
        match intent {
            Intent::Order(number) => {
                held.orders.retain(|(other, ..)| *other != number);
                self.reply(number, Ok(Reply::Executed));
            }
            Intent::Reserve { .. } => held.has_reserved(&write.record, moment),
            _ => {}
        }
    }

    fn has_failed(&mut self, place: usize, intent: Intent, error: &Error, moment: &Context<'_>) {
        let held = &mut self.held[place];
        self.take_events.push(Event::RenewalFailed(held.guard, error.clone()));
        held.orders.retain_mut(|(number, _, failures)| {
            let is_meant = intent == Intent::Order(*number);
            *failures += u32::from(is_meant);
            let gives_up = is_meant && (*failures >= ATTEMPTS || !is_transient(error));
            self.take_events.extend(gives_up.then(|| Event::Reply(*number, Err(error.clone()))));
            !gives_up
        });
        let Some(leaving) = &mut held.leaving else { return };
        (leaving.intent, leaving.failure) = (Some(Intent::Exit), Some(error.clone()));
        if intent != Intent::Exit {
            self.retries.resume = BootTime::default();
        } else if error.kind() != ErrorKind::Unavailable
            && !(leaving.may_have_landed && self.doubt.is_some())
        {
            self.give_up(place, Err(error.clone()), moment);
        }
    }

    /// Notes a failed read. Orders fail that needed it.
    pub(super) fn holders_not_read(&mut self, begun: Begun, error: &Error, moment: &Context<'_>) {
        let is_blank = self.snapshot.is_unknown();
        if is_blank || !self.withdrawals.is_empty() {
            self.retries.fail(moment);
        }
        for held in &mut self.held {
            held.orders.retain(|(number, order, _)| {
                let fails = *number <= begun.after && (is_blank || *order == LeaseOp::Confirm);
                self.take_events.extend(fails.then(|| Event::Reply(*number, Err(error.clone()))));
                !fails
            });
        }
    }

    /// Ends the leases whose entries the known record no longer has.
    pub(super) fn holders_learn(&mut self) {
        let record = self.snapshot.record.clone();
        if let Some(record) = record.as_ref().filter(|_| !self.held.is_empty()) {
            self.take_events.push(Event::WaitersSeen(record.waited_for_since()));
            if record.kind == Kind::Session && !record.breaks.is_empty() {
                self.take_events.push(Event::BreaksSeen(record.breaks.clone()));
            }
        }
        for place in (0..self.held.len()).rev() {
            let held = &mut self.held[place];
            let reason = match record.as_ref().map(|record| (record, held.find_in(record))) {
                Some((_, Ok(()))) => continue,
                Some((record, Err(gone))) if held.has_left(record, &gone) => {
                    self.remove(place, Ok(ReleaseOutcome::Released));
                    continue;
                }
                Some((record, Err(gone @ EntryLost::Broken { .. })))
                    if record.entry(held.own.id).is_some() =>
                {
                    self.mark_broken(place, gone.into());
                    continue;
                }
                Some((_, Err(gone))) => gone.into(),
                None if self.snapshot.corruption.is_some() => LossReason::RecordUnreadable,
                None => LossReason::RecordDeleted,
            };
            self.remove(place, Ok(ReleaseOutcome::AlreadyLost(reason)));
        }
    }

    fn mark_broken(&mut self, place: usize, loss: LossReason) {
        let held = &mut self.held[place];
        for (number, ..) in held.orders.drain(..) {
            self.take_events.push(Event::Reply(number, Err(lost(&loss))));
        }
        if let (None, LossReason::Broken { by, reason }) = (&held.broken, loss.clone()) {
            held.broken = Some(Box::new(PendingBreak { id: held.own.id, by, reason }));
            (held.renews_in, held.batch) = (None, None);
            held.leave_by(Intent::Exit);
            self.take_events.push(Event::Lost(held.guard, loss));
        }
    }

    /// Ends a lease whose entry may stay on record. Its session would keep it forever (hazards H26, H36).
    fn give_up(&mut self, place: usize, outcome: Result<ReleaseOutcome>, moment: &Context<'_>) {
        let held = &self.held[place];
        if held.session.is_some() {
            self.withdrawals.push(Withdrawal::of_entry(held, moment));
        }
        self.remove(place, outcome);
    }

    /// Forgets an entry, and answers all orders of its guard.
    pub(super) fn remove(&mut self, place: usize, mut outcome: Result<ReleaseOutcome>) {
        let held = self.held.remove(place);
        // A broken run can still record its result, so its caller needs the true outcome of that write.
        let records_result = held.leaving.as_ref().is_some_and(|it| it.exit.records_result());
        if let (Some(mark), false) = (held.broken, records_result) {
            let PendingBreak { by, reason, .. } = *mark;
            outcome = Ok(ReleaseOutcome::AlreadyLost(LossReason::Broken { by, reason }));
        }
        let mut reason = LossReason::Expired;
        if let Ok(ReleaseOutcome::AlreadyLost(loss)) = &outcome {
            reason = loss.clone();
            self.take_events.push(Event::Lost(held.guard, loss.clone()));
        }
        for (number, ..) in held.orders {
            self.reply(number, Err(lost(&reason)));
        }
        if let Some((number, leaving)) = held.leaving.and_then(|it| Some((it.number?, it))) {
            self.reply(number, leaving.reply(outcome));
        }
        self.take_events.push(Event::Ended(held.guard));
    }
}

impl Held {
    /// An entry with a lease of its own, which counts from `sent`.
    pub(super) fn new(
        guard: OpId,
        terms: Arc<LeaseConfig>,
        lease: &HolderEntry,
        sent: ClockReading,
    ) -> Self {
        Self {
            guard,
            terms,
            own: OwnEntry { id: lease.id, renewals: lease.renewals, has_ambiguous_renewal: false },
            session: lease.session,
            first_ttl: lease.provisional_ttl,
            sent,
            renews_in: lease.renews_in(),
            began: sent,
            granted_at: None,
            batch: None,
            listed: None,
            orders: Vec::new(),
            leaving: None,
            broken: None,
        }
    }

    /// The lease for the guard of `call`.
    pub(super) fn grant(
        &self,
        call: AcquireRequest,
        token: FencingToken,
        previous: Option<SharedHistoryEntry>,
    ) -> Grant {
        let Self { own: OwnEntry { id: entry, renewals, .. }, sent, session, first_ttl, .. } =
            *self;
        Grant {
            request: call,
            entry,
            token,
            valid_from: sent,
            renewals,
            session,
            provisional_ttl: first_ttl,
            previous,
        }
    }

    /// What is left of the minimum hold.
    pub(super) fn rest_of_hold(&self, now: ClockReading) -> Option<Duration> {
        self.terms.min_hold?.checked_sub(now.since(self.began)).filter(|rest| !rest.is_zero())
    }

    /// When the lease ends for its holder. A broken holder may stop later.
    fn last_write(&self, moment: &Context<'_>) -> BootTime {
        if let Some(until) = self.leaving.as_ref().and_then(|leaving| leaving.until) {
            return until;
        }
        let end = match self.session {
            Some(session) => moment.env.session_end(session).unwrap_or_default(),
            None => self.sent.boot.plus(holder_validity(self.terms.ttl)),
        };
        if self.broken.is_some() { end.max(moment.after(self.terms.request_timeout)) } else { end }
    }

    /// Counts a refused write that had landed before another process changed the rest of the record (hazard H27).
    fn recognise(&mut self, tried: &Record, found: Option<&Record>) {
        let Some(record) = found else { return };
        let lease = record.entry(self.own.id);
        if tried
            .entry(self.own.id)
            .zip(lease)
            .is_some_and(|(tried, lease)| tried.is_same_write(lease))
        {
            self.own = self.own.after_write(lease);
        }
    }

    /// Checks that the entry is on record. One renewal may be in doubt: another one is a clone's (hazard H22).
    fn find_in(&mut self, record: &Record) -> Result<(), EntryLost> {
        let lease = &record.holders[confirm(record, self.own)?];
        if lease.renewals != self.own.renewals {
            self.own = self.own.after_write(Some(lease));
        }
        Ok(())
    }

    /// Whether its own last write has removed the entry. The history may have forgotten a release.
    fn has_left(&self, record: &Record, gone: &EntryLost) -> bool {
        self.leaving.as_ref().is_some_and(|leaving| match (&leaving.exit, gone) {
            (ReleaseKind::Finish(_), gone) => *gone == EntryLost::Finished,
            (_, EntryLost::TakenOver(_)) => {
                leaving.may_have_landed && record.may_have_forgotten(self.own.id)
            }
            (_, gone) => *gone == EntryLost::Released,
        })
    }
}

impl Leaving {
    fn reply(self, outcome: Result<ReleaseOutcome>) -> Result<Reply> {
        if !self.exit.records_result() {
            return outcome.map(Reply::Released);
        }
        match (outcome, self.failure) {
            (Ok(ReleaseOutcome::Released), _) => Ok(Reply::Released(ReleaseOutcome::Released)),
            (Ok(ReleaseOutcome::AlreadyLost(reason)), _) => Err(lost(&reason)),
            (Ok(ReleaseOutcome::Unconfirmed), None) => Err(lost(&LossReason::Expired)),
            (Ok(ReleaseOutcome::Unconfirmed), Some(error)) if self.may_have_landed => {
                let message = "the work was done, but the store did not confirm its result";
                Err(Error::new(ErrorKind::Unconfirmed, message).caused_by(error))
            }
            (Err(error), _) | (_, Some(error)) => {
                let message = "the work was done, but its result was not recorded";
                Err(Error::new(error.kind(), message).caused_by(error))
            }
        }
    }
}
