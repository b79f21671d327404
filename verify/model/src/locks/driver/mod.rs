//! Runs one state machine on one input. This stands in for the library's `driver`, which does the
//! same job with tasks and timers.
//!
//! A [`Driver`] passes the input to the node's [`RecordMachine`], and then polls the machine until
//! it has nothing left to do. The machine's actions become requests to the simulated store, and its
//! events update the node's acquisitions and guards. Effects on the rest of the world are returned
//! as a list of outputs.
//!
//! The driver never modifies the world, and uses a counter in place of random numbers. The same
//! node, input and [`Circumstances`] therefore always give the same result, which lets the world
//! cache it.

mod mutants;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use proto::lease::{LeaseConfig, LeaseOp, LossReason, ReleaseKind, ReleaseOutcome};
use proto::machine::{
    AcquireRequest, Action, Context, Environment, Event, Grant, OpId, Query, QueryResult,
    RecordMachine, Reply, Response, Role, Snapshot, StoreProfile, TicketLiveness, TicketState,
    Update, Wait, Write,
};
use proto::protocol::admission::Access;
use proto::protocol::expiry::{Expiry, TicketStatus, TicketStatuses, holder_validity, ticket};
use proto::protocol::once::{self, Completion, RunStatus};
use proto::record::{EndReason, Kind, Mode, Payload, Record, StoredResult};
use proto::storage::{Read, StoreTimeBounds, WriteOutcome};
use proto::types::error::{Error, Result};
use proto::types::holder::HolderId;
use proto::types::rng::Randomness;
use proto::types::time::{BootTime, ClockReading};
use proto::types::token::FencingToken;

use crate::locks::config::Config;
use crate::locks::judge::Judge;
use crate::locks::shared::Shared;
use crate::locks::state::node::{Finishing, Guard, Input, Node, Output, Purpose};
use crate::locks::state::past::Note;
use crate::locks::state::store::{Body, Object, Operation, from_version, to_version};
use crate::locks::terms::action::Ending;
use crate::locks::terms::address::{AcquisitionId, Address, Key};
use crate::locks::terms::invariant::Invariant;
use crate::locks::terms::milestone::Milestone;
use crate::locks::terms::mutant::Mutant;

/// A machine counts as spinning if it's still busy after this many `poll_action` calls for one
/// input.
const MOST_ACTIONS: usize = 64;
/// A machine also counts as spinning once it has drawn this many random numbers on one path, for
/// its writes and new ids.
const MOST_DRAWN: u64 = 60;

/// Everything that a transition depends on, apart from the node, the input and the ticket guards.
#[derive(Clone, Copy, Hash)]
pub(super) struct Circumstances {
    pub(super) at: Address,
    pub(super) restarts: u8,
    pub(super) tick: u8,
}

/// Computes one transition of a node.
pub(super) struct Driver<'a> {
    pub(super) config: &'a Config,
    pub(super) circumstances: Circumstances,
    pub(super) judge: Judge<'a>,
    pub(super) lease_config: Arc<LeaseConfig>,
    pub(super) input: &'a Input,
    pub(super) node: Node,
    pub(super) outputs: Vec<Output>,
}

/// The environment that a process presents to its state machine.
struct Process<'a> {
    judge: Judge<'a>,
    guards: &'a [Guard],
    finishing: Option<Finishing>,
    checks: &'a [(OpId, Purpose)],
    counter: Counter,
}

/// A deterministic stand-in for the random number generator. Its values never repeat within a
/// world.
#[derive(Debug)]
struct Counter {
    process: u8,
    restarts: u8,
    drawn: AtomicU64,
    /// Whether to zero the lower half of each number. An acquisition's next id takes only that
    /// half, so its ids then repeat.
    repeats_ids: bool,
    /// Whether jitter is always at its maximum. Otherwise it's zero.
    pauses: bool,
}

impl Driver<'_> {
    pub(super) fn run(mut self) -> (Node, Vec<Output>) {
        let lost = self.node.guards.iter().filter(|guard| self.judge.has_expired(guard));
        let lost: Vec<_> = lost.filter(|it| !it.is_released).map(|guard| guard.entry).collect();
        self.give_input();
        self.handle_events();
        let rests = (0..MOST_ACTIONS).any(|_| self.advance());
        self.finish_stopping();
        self.check(rests && self.node.drawn < MOST_DRAWN, Invariant::MachineRests);
        if self.node.acquisitions.is_empty() && self.node.guards.is_empty() {
            // The wake-up time may belong to work that the machine has just finished, so poll
            // again.
            self.advance();
        }
        self.mutate_node();
        let is_back = |guard: &Guard| lost.contains(&guard.entry) && self.judge.trusts(guard);
        self.check(!self.node.guards.iter().any(is_back), Invariant::LostStaysLost);
        self.report_undone();
        (self.node, self.outputs)
    }

    /// Starts the machine's next action, if any. Returns `true` if there was none and no timer is
    /// due.
    fn advance(&mut self) -> bool {
        let (action, wake, now) = self
            .with_machine(|machine, cx| (machine.poll_action(cx), cx.poll_timeout(), cx.now.boot));
        let rests = action.is_none() && wake.is_none_or(|wake| wake > now);
        self.node.wake = wake;
        if let Some(action) = action {
            self.start(action);
        }
        self.handle_events();
        rests
    }

    fn with_machine<T>(
        &mut self,
        run: impl FnOnce(&mut RecordMachine, &mut Context<'_>) -> T,
    ) -> T {
        let (circumstances, now) = (self.circumstances, self.time_for_machine());
        let counter = Counter {
            process: circumstances.at.process,
            restarts: circumstances.restarts,
            drawn: self.node.drawn.into(),
            repeats_ids: self.config.has(Mutant::IdKept),
            pauses: self.config.is_timed,
        };
        let judge = Judge { now, ..self.judge };
        let (guards, finishing) = (&self.node.guards, self.node.finishing);
        let mut process = Process { judge, guards, finishing, checks: &self.node.checks, counter };
        let output = run(&mut self.node.machine, &mut Context::new(now, &mut process));
        self.node.drawn = process.counter.drawn.into_inner();
        output
    }

    fn give_input(&mut self) {
        let failure = || Error::new(self.config.failure, "");
        let response = match self.input {
            Input::Acquire(id, role) => {
                return self.acquire(*id, **role, Arc::clone(&self.lease_config));
            }
            Input::OpenTicket(ttl) => {
                let id = self.circumstances.at.key.ticket().expect("is a ticket");
                return self.acquire(id, Role::Single, self.config_with(*ttl));
            }
            Input::ExtendTicket(ttl) => return self.extend_ticket(*ttl),
            Input::Cancel(acquisition) => {
                let (number, id, _) = self.node.acquisitions.remove(usize::from(*acquisition));
                self.node.abandoned.push((id, self.judge.now.boot));
                return self.with_machine(|machine, cx| machine.cancel(number, cx));
            }
            Input::Submit(guard, op) => {
                let guard = &mut self.node.guards[usize::from(*guard)];
                let op = self.config.ops[usize::from(*op)].clone();
                if op == LeaseOp::Downgrade {
                    guard.mode = Mode::Shared;
                }
                self.node.machine.submit(guard.number, op);
                return;
            }
            Input::Release(guard, ending) => return self.release(usize::from(*guard), *ending),
            Input::Poll => return self.poll(),
            Input::Wake => return,
            Input::CheckTicket => return self.check_ticket(Purpose::Query),
            Input::CheckForRemoval => return self.check_ticket(Purpose::Removal),
            Input::CloseByWrite => return self.check_ticket(Purpose::Closing),
            Input::Verdict(verdict) => return self.on_verdict(Result::clone(verdict)),
            Input::StopRenewals => {
                self.node.is_stopping = true;
                if let Some(guard) = self.node.guards.first() {
                    self.node.machine.submit(guard.number, LeaseOp::StopRenewals);
                }
                return;
            }
            Input::AllowLateRenewals => {
                self.node.guards.iter_mut().for_each(|guard| guard.renews_late = true);
                return;
            }
            Input::Read { served, is_known: true, .. } => {
                let (received, now) = (self.judge.now.boot, self.store_now(*served));
                Response::Read(Ok(
                    Read { is_unchanged: true, received, now, ..Read::default() }.into()
                ))
            }
            Input::Read { found, served, is_known: false } => {
                Response::Read(Ok(self.read(found, *served)))
            }
            Input::ReadFailed => Response::Read(Err(failure())),
            Input::Applied(version) => Response::Write(WriteOutcome::Applied(to_version(*version))),
            Input::Conflict(found) => {
                Response::Write(WriteOutcome::Conflict(self.read(found, self.circumstances.tick)))
            }
            Input::Unknown => Response::Write(WriteOutcome::Unknown(failure())),
            Input::Failed => Response::Write(WriteOutcome::Failed(failure())),
            Input::Response(response) => (**response).clone(),
        };
        self.respond(response);
    }

    fn respond(&mut self, mut response: Response) {
        self.node.is_reading &= !matches!(response, Response::Read(_));
        if let Response::Tickets(Ok(listing)) = &mut response {
            self.mutate_listing(listing);
        }
        self.with_machine(|machine, cx| machine.handle_response(response, cx));
    }

    fn config_with(&self, ttl: Duration) -> Arc<LeaseConfig> {
        self.config.lease_config(self.circumstances.at.process, ttl)
    }

    /// Makes a waiter read the record.
    ///
    /// A waiter that isn't currently polling, for example while its ticket is being created, still
    /// sees what other tasks in its process read. We simulate such a read with an update.
    fn poll(&mut self) {
        self.node.machine.poll_now(self.judge.now.boot);
        self.advance();
        if !self.node.is_reading {
            self.node.machine.update(Update { may_take_priority: false, ..Update::DEFAULT });
        }
    }

    /// Starts to renew this node's ticket with a longer TTL.
    fn extend_ticket(&mut self, ttl: Duration) {
        let (judge, op) = (self.judge, LeaseOp::Extend(self.config_with(ttl)));
        let guard = self.node.guards.first_mut().filter(|guard| judge.loss(guard).is_none());
        let number = guard.and_then(|guard| self.node.machine.submit(guard.number, op));
        self.node.extension = number.map(|number| (number, ttl));
        match number {
            Some(_) if self.config.has(Mutant::ExtensionBelieved) => self.end_extension(true),
            Some(_) => {}
            None => self.outputs.push(Output::TicketExtended(false)),
        }
    }

    /// Completes the ticket extension in progress, if any. A lost ticket stays lost.
    fn end_extension(&mut self, is_acknowledged: bool) {
        let Some((_, ttl)) = self.node.extension.take() else { return };
        let judge = self.judge;
        if let Some(guard) = self.node.guards.first_mut()
            && is_acknowledged
            && judge.loss(guard).is_none()
        {
            guard.ttl = ttl;
            self.note(true, Milestone::TicketExtended);
        }
        self.note(!is_acknowledged, Milestone::ExtensionFailed);
        self.outputs.push(Output::TicketExtended(is_acknowledged));
    }

    /// Reads this node's ticket, and ends it if it has expired or its owner is closing it.
    fn check_ticket(&mut self, purpose: Purpose) {
        let number = self.node.machine.update(Update {
            needs_fresh_read: !self.config.has(Mutant::EndedUnconditionally),
            doubts_bare_404: true,
            may_take_priority: false,
            request_timeout: self.config.ttl,
            total_timeout: self.config.ttl,
        });
        self.node.checks.push((number, purpose));
    }

    /// Requests a check of the query's next ticket, or responds to the query if all have been
    /// checked.
    fn continue_query(&mut self) {
        if let Some((ticket, _)) = self.node.query.iter().find(|(_, state)| state.is_none()) {
            let id = ticket.id;
            if self.takes_listing_for_proof(id) {
                return self.on_verdict(Ok(TicketState::Closed));
            }
            return self.outputs.push(Output::CheckTicket(AcquisitionId::of(id)));
        }
        let answered = |(ticket, state): (_, Option<_>)| (ticket, state.expect("is checked"));
        let states = self.node.query.drain(..).map(answered).collect();
        self.respond(Response::Query(Ok(QueryResult::TicketsChecked(states))));
    }

    fn on_verdict(&mut self, verdict: Result<TicketState>) {
        match verdict {
            Ok(found) => {
                let next = self.node.query.iter_mut().find(|(_, state)| state.is_none());
                let (_, state) = next.expect("was asked about");
                *state = Some(found);
                self.continue_query();
            }
            Err(error) => {
                self.node.query.clear();
                self.respond(Response::Query(Err(error)));
            }
        }
    }

    /// Drops the guard of a closing ticket, once no write for the ticket is in flight or due.
    fn finish_stopping(&mut self) {
        if !self.node.is_stopping || self.node.machine.has_unflushed_writes() {
            return;
        }
        self.node.is_stopping = false;
        for guard in std::mem::take(&mut self.node.guards) {
            self.node.machine.detach(guard.number);
        }
        self.end_extension(false);
        self.advance();
        self.outputs.push(Output::RenewalsStopped);
    }

    fn acquire(&mut self, id: AcquisitionId, role: Role, lease_config: Arc<LeaseConfig>) {
        let (config, program) = (self.config, self.config.program(id.process));
        let (mode, permits, limit) = (program.mode, program.permits, config.limit());
        let access = Access { mode, permits, limit, queue: config.is_fair };
        let (kind, access, wait) = match self.circumstances.at.key {
            Key::Lock(_) => (config.kind, access, program.wait),
            Key::Ticket(_) => (Kind::Ticket, Access::EXCLUSIVE, Wait::Try),
        };
        let since = self.judge.now;
        let mut request = AcquireRequest {
            id: id.first_id(),
            kind,
            access,
            config: lease_config,
            role,
            since,
            wait,
            has_just_read: false,
        };
        self.mutate_request(&mut request);
        let number = self.with_machine(|machine, cx| machine.acquire(request, cx));
        self.node.acquisitions.push((number, id, role));
    }

    fn release(&mut self, guard: usize, ending: Ending) {
        let guard = &mut self.node.guards[guard];
        guard.loss = self.judge.loss(guard).filter(|loss| *loss != LossReason::Expired);
        guard.is_released = true;
        let kind = match ending {
            Ending::Release => ReleaseKind::Release,
            Ending::Abandon => ReleaseKind::Abandon,
            Ending::Finish => {
                let (entry, token) = (guard.entry, guard.token);
                self.node.machine.detach(guard.number);
                return self.record_success(entry, token, false);
            }
        };
        self.node.machine.release(guard.number, kind);
    }

    /// Starts an attempt to replace `entry` with the run's result, as `once/success.rs` does.
    fn record_success(&mut self, entry: HolderId, token: FencingToken, is_retry: bool) {
        let update = Update {
            needs_fresh_read: is_retry,
            doubts_bare_404: true,
            may_take_priority: false,
            request_timeout: self.config.ttl,
            total_timeout: self.config.ttl,
        };
        let number = self.node.machine.update(update);
        self.node.finishing = Some(Finishing { number, entry, token });
    }

    /// Handles the reply to `record_success`. A failed attempt is retried, no matter how late it
    /// is.
    fn on_success_answered(&mut self, finishing: Finishing, reply: Result<Reply>) {
        let Finishing { entry, token, .. } = finishing;
        let Ok(Reply::Updated { snapshot, sent }) = reply else {
            return self.record_success(entry, token, true);
        };
        match once::run_status(snapshot.record(), entry) {
            RunStatus::Recorded => {
                let milestone = match snapshot.record().and_then(|record| record.done.as_ref()) {
                    Some(_) => Milestone::ResultFoundApplied,
                    None => Milestone::ResultRemembered,
                };
                self.note(sent.is_none(), milestone);
                self.outputs.push(Output::Reported(token, Invariant::RecordedIsInRecord));
            }
            RunStatus::Removed => {
                self.note(true, Milestone::ResultRefused);
                self.outputs.push(Output::Note(Note::Refused(token)));
            }
            RunStatus::Unknown => {}
        }
    }

    fn store_now(&self, served: u8) -> Option<StoreTimeBounds> {
        self.config.store_clock.map(|margin| StoreTimeBounds {
            at_least: self.config.store_time(served),
            at_most: self.config.store_time(self.circumstances.tick).plus(margin),
            at: self.judge.now.boot,
            is_confirmed: true,
        })
    }

    fn read(&self, found: &Option<Object>, served: u8) -> Box<Read> {
        let last_modified =
            |tick| Some(self.config.store_time(tick).minus(self.config.store_clock?));
        let mut read = Read {
            is_unchanged: false,
            record: found.as_ref().map(|object| Record::clone(&object.body.record).into()),
            corruption: None,
            version: found.as_ref().map(|object| to_version(object.body.version)),
            last_modified: found.as_ref().and_then(|object| last_modified(object.written)),
            received: self.judge.now.boot,
            now: self.store_now(served),
        };
        self.mutate_read(&mut read, served);
        read.into()
    }

    fn start(&mut self, action: Action) {
        self.node.is_reading |= matches!(action, Action::Read { .. });
        let operation = match action {
            Action::Read { if_none_match, .. } => {
                Operation::Read(if_none_match.as_ref().map(from_version))
            }
            Action::Write(write) => self.write(write),
            Action::Query(Query::CheckTickets { tickets, .. }, _) => {
                self.node.query = tickets.into_iter().map(|ticket| (ticket, None)).collect();
                return self.continue_query();
            }
            Action::Query(query, _) => return self.outputs.push(Output::Query(query)),
            Action::OpenTicket(ticket) => {
                return self.outputs.push(Output::OpenTicket(Shared::new(ticket)));
            }
            Action::CloseTicket { ticket, deletes } => {
                return self.outputs.push(Output::CloseTicket { id: ticket.id, deletes });
            }
            Action::ListTickets { from, .. } => Operation::List(from),
            Action::RemoveTickets(dead, _) => {
                let ids = dead.iter().map(|ticket| AcquisitionId::of(ticket.id));
                return self.outputs.extend(ids.map(Output::RemoveTicket));
            }
        };
        self.outputs.push(Output::Send(operation));
    }

    fn write(&mut self, mut write: Write) -> Operation {
        self.mutate_write(&mut write);
        let is_redone = matches!(self.input, Input::Conflict(_)) && self.node.finishing.is_some();
        self.note(is_redone && write.record.done.is_some(), Milestone::ResultRedone);
        let known = self.node.machine.snapshot().record();
        let mut before = known.into_iter().flat_map(|before| &before.holders);
        let expires =
            |id| write.record.history_entry(id).is_some_and(|it| it.ended == EndReason::Expired);
        let takes_over = before.any(|lease| expires(lease.id));
        self.note(takes_over, Milestone::TakeoverTried);
        let expected = write.expected.as_ref().map(from_version);
        Operation::Write(expected, Body::new(write.record, self.config))
    }

    fn handle_events(&mut self) {
        for mut event in self.node.machine.take_events() {
            self.mutate_event(&mut event);
            match event {
                Event::Reply(number, reply) => self.reply(number, reply),
                Event::Renewed(guard, sent) => self.extend(guard, sent),
                Event::Lost(guard, reason) => self.lose(guard, reason),
                Event::Ended(number) => {
                    let is_used =
                        self.guard(number).is_some_and(|it| it.loss.is_none() && !it.is_released);
                    self.check(!is_used, Invariant::GuardsLearnTheirEnd);
                    self.node.guards.retain(|guard| guard.number != number);
                    self.end_extension(false);
                }
                Event::BreaksSeen(breaks) => {
                    for guard in &mut self.node.guards {
                        guard.broken.get_or_insert((breaks[0].id, guard.sent));
                    }
                }
                Event::TookOver(rule) => self.note(true, Milestone::of_takeover(rule)),
                _ => {}
            }
        }
    }

    fn guard(&mut self, number: OpId) -> Option<&mut Guard> {
        self.node.guards.iter_mut().find(|guard| guard.number == number)
    }

    fn extend(&mut self, number: OpId, sent: ClockReading) {
        let judge = self.judge;
        let Some(guard) = self.guard(number).filter(|guard| !guard.is_released) else { return };
        if judge.loss(guard).is_some() && !judge.config.has(Mutant::LateAnswerRevives) {
            return self.note(true, Milestone::RenewedTooLate);
        }
        let milestone = if judge.trusts(guard) { Milestone::Renewed } else { Milestone::Continued };
        guard.sent = sent;
        guard.is_new_ticket = false;
        self.note(true, milestone);
        if self.circumstances.at.key.is_ticket() {
            self.note(milestone == Milestone::Renewed, Milestone::TicketRenewed);
            self.note(milestone == Milestone::Continued, Milestone::TicketContinued);
        }
    }

    fn lose(&mut self, number: OpId, reason: LossReason) {
        self.note(true, Milestone::Lost);
        // A late renewal may find an old copy of its ticket, and is right to treat that as a clone.
        let may_be_copy = self.config.renews_late && !self.circumstances.at.is_lock();
        self.check(reason != LossReason::Cloned || may_be_copy, Invariant::OwnWritesRecognised);
        let judge = self.judge;
        if let Some(guard) = self.guard(number) {
            // After a break, work may continue until its deadline, even if the ticket is closed
            // earlier.
            if matches!(reason, LossReason::Broken { .. })
                && !judge.config.has(Mutant::DeadlineMoved)
                && let Some(sent) = judge.measured_from(guard)
            {
                guard.sent = sent;
                guard.ticket = None;
            }
            guard.loss.get_or_insert(reason);
        }
    }

    fn reply(&mut self, number: OpId, reply: Result<Reply>) {
        if let Some(index) =
            self.node.acquisitions.iter().position(|(acquisition, ..)| *acquisition == number)
        {
            let (_, id, role) = self.node.acquisitions.remove(index);
            return self.end_acquisition(number, id, role, reply);
        }
        if self.node.extension.is_some_and(|(extension, _)| extension == number) {
            return self.end_extension(reply.is_ok());
        }
        if let Some(finishing) = self.node.finishing.take_if(|it| it.number == number) {
            return self.on_success_answered(finishing, reply);
        }
        if let Some(index) = self.node.checks.iter().position(|(check, _)| *check == number) {
            let (_, purpose) = self.node.checks.remove(index);
            let verdict = reply.map(|_| self.verdict());
            return self.outputs.push(Output::Verdict(purpose, Shared::new(verdict)));
        }
        let is_released = matches!(reply, Ok(Reply::Released(ReleaseOutcome::Released)));
        self.note(is_released, Milestone::Released);
    }

    fn verdict(&self) -> TicketState {
        let mut entries =
            self.node.machine.snapshot().record().into_iter().flat_map(|it| &it.holders);
        let ttl = entries.next().map_or(self.config.ttl, |entry| entry.ttl);
        let renewed_by = self.judge.now.boot.plus(ttl / 3);
        match status(self.node.machine.snapshot(), &self.judge) {
            TicketStatus::Open(Expiry::AliveUntil(until)) => {
                TicketState::Open(TicketLiveness { until, renewed_by })
            }
            // Only a mutant leaves an expired ticket open.
            TicketStatus::Open(Expiry::Expired(_)) | TicketStatus::Ended => TicketState::Ended,
            TicketStatus::Closed => TicketState::Closed,
        }
    }

    fn end_acquisition(
        &mut self,
        number: OpId,
        id: AcquisitionId,
        role: Role,
        reply: Result<Reply>,
    ) {
        match reply {
            Ok(Reply::Granted(lease)) => return self.grant(number, lease),
            _ if !self.circumstances.at.is_lock() => return self.outputs.push(Output::NotOpened),
            Ok(Reply::Free(snapshot)) if role == Role::PreVote => {
                let floor = snapshot.token_floor();
                return self.outputs.push(Output::PreVoted { floor, is_free: true });
            }
            Ok(Reply::Busy { snapshot, .. }) if role == Role::PreVote => {
                let floor = snapshot.token_floor();
                return self.outputs.push(Output::PreVoted { floor, is_free: false });
            }
            Ok(Reply::Busy { snapshot, .. } | Reply::Free(snapshot)) => {
                self.note(matches!(self.input, Input::Conflict(_)), Milestone::BusyAfterRace);
                let has_deadline = matches!(self.config.program(id.process).wait, Wait::Until(_));
                let is_read = matches!(self.input, Input::Read { .. });
                self.note(has_deadline && is_read, Milestone::BusyAtDeadline);
                let mut holders = snapshot.record().into_iter().flat_map(|record| &record.holders);
                self.check(
                    holders.all(|it| AcquisitionId::of(it.id) != id),
                    Invariant::OwnWriteIsNoRival,
                );
            }
            Ok(Reply::Done(done)) => {
                self.note(true, Milestone::LearnedDone);
                self.outputs.push(Output::Reported(done.token, Invariant::ReportedIsInRecord));
            }
            _ => {}
        }
        self.node.abandoned.push((id, self.judge.now.boot));
    }

    fn grant(&mut self, number: OpId, lease: Grant) {
        let Grant { request, entry, token, valid_from: sent, ticket, renewals, .. } = lease;
        let is_from_ticket = AcquisitionId::of(entry).is_ticket();
        let is_ticket = self.circumstances.at.key.is_ticket();
        let milestone = match self.input {
            _ if is_ticket => Milestone::TicketOpened,
            Input::Release(..) if self.node.machine.has_unflushed_writes() => {
                Milestone::HandedOnWhileRenewing
            }
            _ if entry != request.id && renewals > 0 => Milestone::HandedOnByRenewal,
            _ if entry != request.id => Milestone::HandedOn,
            _ if renewals > 0 && is_from_ticket => Milestone::RenewedBeforeGrant,
            _ if renewals > 0 => Milestone::AcquiredLate,
            Input::Read { .. } if !is_from_ticket => Milestone::LateWriteRecognised,
            _ => Milestone::Acquired,
        };
        self.note(true, milestone);
        let guard = Guard {
            number,
            entry,
            token,
            mode: request.access.mode,
            sent,
            ttl: request.config.ttl,
            ticket: ticket.map(AcquisitionId::of),
            // A ticket allows late renewals only once a guard under it does.
            renews_late: self.config.renews_late && !is_ticket,
            is_new_ticket: is_ticket && !self.config.has(Mutant::NewTicketContinued),
            is_released: false,
            loss: None,
            broken: None,
        };
        self.outputs.push(Output::Granted(guard.clone().into()));
        self.node.guards.push(guard);
    }

    /// Reports the abandoned acquisitions that the machine has cleaned up. Those whose lease has
    /// run out are left out, because the machine may stop trying at that point.
    fn report_undone(&mut self) {
        if !self.node.is_idle() {
            return;
        }
        for (id, since) in std::mem::take(&mut self.node.abandoned) {
            if self.judge.now.boot.since(since) < self.config.ttl {
                self.outputs.push(Output::Note(Note::Undone(id)));
            }
        }
    }

    fn note(&mut self, happened: bool, milestone: Milestone) {
        self.outputs.extend(happened.then_some(Output::Milestone(milestone)));
    }

    fn check(&mut self, holds: bool, invariant: Invariant) {
        self.outputs.extend((!holds).then_some(Output::Broke(invariant)));
    }
}

fn status(snapshot: &Snapshot, judge: &Judge<'_>) -> TicketStatus {
    let (found, margin) = (snapshot.record(), judge.config.store_clock);
    ticket::status(found, &snapshot.evidence(judge.now, margin, &TicketStatuses::new()))
}

impl Environment for Process<'_> {
    fn rng(&self) -> &dyn Randomness {
        &self.counter
    }

    fn store(&self) -> StoreProfile {
        let config = self.judge.config;
        let margin = config.store_clock.filter(|_| !config.has(Mutant::NoStoreClockMargin));
        StoreProfile {
            round_trip: Duration::from_millis(1),
            // This makes a hand-off batch last five seconds, so that it can span a tick.
            write_time: Duration::from_secs(1),
            margin: margin.unwrap_or_default(),
            is_verified: true,
        }
    }

    fn loss(&self, number: OpId) -> Option<LossReason> {
        self.judge.loss(self.guards.iter().find(|guard| guard.number == number)?)
    }

    fn ticket_end(&self, ticket: HolderId) -> Option<BootTime> {
        let (guard, config) = (self.judge.ticket(AcquisitionId::of(ticket))?, self.judge.config);
        if config.has(Mutant::EnteredUnverified) {
            return Some(self.judge.now.boot.plus(config.ttl));
        }
        self.judge.loss(guard).is_none().then(|| guard.sent.boot.plus(holder_validity(guard.ttl)))
    }

    fn ticket_valid_from(&self, ticket: HolderId) -> Option<ClockReading> {
        if self.judge.config.has(Mutant::EnteredUnverified) {
            return Some(self.judge.now);
        }
        Some(self.judge.ticket(AcquisitionId::of(ticket))?.sent)
    }

    /// Depending on its purpose, an update records a result, closes our own ticket, ends an expired
    /// ticket, or only reads.
    fn apply_update(
        &mut self,
        number: OpId,
        snapshot: &Snapshot,
        now: ClockReading,
    ) -> Result<Option<Record>> {
        if let Some(finishing) = self.finishing.filter(|it| it.number == number) {
            let result = StoredResult::Value(Payload::from_json_str("1").expect("is JSON"));
            let retention = self.judge.config.retention;
            let completion =
                Completion { result, fingerprint: None, schedule: None, retention, cursor: None };
            let finish = |found| once::finish(found, finishing.entry, &completion, now.wall);
            return Ok(snapshot.record().and_then(finish));
        }
        let Some((_, purpose)) = self.checks.iter().find(|(check, _)| *check == number) else {
            return Ok(None);
        };
        if *purpose == Purpose::Closing {
            let open = snapshot.record().filter(|found| !found.holders.is_empty());
            return Ok(open.map(|open| Record::free(Kind::Ticket, 1, open.token)));
        }
        let ends = matches!(status(snapshot, &self.judge), TicketStatus::Open(Expiry::Expired(_)))
            && !self.judge.config.has(Mutant::TicketNotEnded);
        let found = snapshot.record().filter(|_| ends);
        Ok(found.map(|found| ticket::end(found, now.wall)))
    }
}

impl Randomness for Counter {
    fn bits(&self) -> u128 {
        // This fits in a byte: a machine draws fewer than 64 numbers, and a process restarts at
        // most three times.
        let number = self.restarts << 6 | (self.drawn.fetch_add(1, Ordering::Relaxed) + 1) as u8;
        // Any number may become a ticket's id, so it must identify the process.
        let upper_half = AcquisitionId::ticket(self.process, number).bits();
        // An entry's id has its token mixed in, but no token in the model reaches these bits.
        let lower_half = u128::from(number) << 40;
        if self.repeats_ids { upper_half } else { upper_half | lower_half }
    }

    fn up_to(&self, limit: Duration) -> Duration {
        if self.pauses { limit } else { Duration::ZERO }
    }
}
