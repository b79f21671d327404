//! The simulated object store, and the network that leads to it.
//!
//! A request is part of the state while it's in flight, and its [`Stage`] says how far it has got.
//! The search tries each [`RequestStep`] that the budget allows: the request may complete, be
//! delayed, fail, be applied without a response, or be applied twice.
//!
//! After an ambiguous write, the library reads the record back to learn the outcome. It does that
//! in `storage`, outside the state machine, so the model reimplements the read-back here.

use proto::machine::{Response, Wait};
use proto::types::error::Error;
use proto::types::time::WallTime;

use crate::locks::config::{ANY, Listings};
use crate::locks::shared::Shared;
use crate::locks::state::node::Input;
use crate::locks::state::store::{Body, Object, Operation, Request, Stage};
use crate::locks::state::{State, set};
use crate::locks::terms::action::RequestStep;
use crate::locks::terms::address::{Address, Key};
use crate::locks::terms::invariant::Invariant;
use crate::locks::terms::milestone::Milestone;
use crate::locks::terms::mutant::Mutant;
use crate::locks::world::World;

impl World {
    pub(super) fn send(&mut self, state: &mut State, at: Address, operation: Operation) {
        let is_write = matches!(operation, Operation::Write(..));
        let reads = |it: &Request| it.at == at && matches!(it.operation, Operation::Read(_));
        self.milestones
            .note(is_write && state.requests.iter().any(reads), Milestone::ReadInvalidated);
        let is_slow = is_write && at.is_lock() && state.budget.delays == ANY;
        let stage = if is_slow { Stage::Delayed(0) } else { Stage::Sent };
        let request = Request { at, operation, stage };
        if request.is_listing() && self.config.listings == Listings::NeverEnd {
            return;
        }
        self.count_last_request(state, &request);
        let index = state.requests.partition_point(|other| other.at <= at);
        state.requests.insert(index, request);
    }

    /// Checks that a process doesn't keep reading and writing the record after its wait is over.
    fn count_last_request(&self, state: &mut State, request: &Request) {
        let (Some(most), process) = (self.config.most_last_requests, request.at.process) else {
            return;
        };
        let is_over = match self.config.program(process).wait {
            Wait::Try => true,
            Wait::Until(deadline) => self.config.clock(process, state.tick).boot >= deadline,
            Wait::Forever => false,
        };
        if is_over && state.waits(process) && request.at.is_lock() && !request.is_listing() {
            state.process_mut(process).last_requests += 1;
            let is_few = state.process(process).last_requests <= most;
            state.past.check(is_few, Invariant::LastAttemptEnds);
        }
    }

    /// Calls `add` with each step that the budget allows for `request`.
    pub(super) fn possible_steps(
        &self,
        state: &State,
        request: &Request,
        mut add: impl FnMut(RequestStep),
    ) {
        let (budget, is_new) = (&state.budget, matches!(request.stage, Stage::Sent));
        let mut allow = |is_possible: bool, steps: &[RequestStep]| {
            steps.iter().filter(|_| is_possible).copied().for_each(&mut add)
        };
        allow(true, &[RequestStep::Complete]);
        let may_fail = budget.faults > 0;
        let is_ticket = request.at.key.is_ticket();
        match (&request.operation, &request.stage) {
            (_, Stage::Orphaned | Stage::Served(..) | Stage::Listed(_)) => {}
            (Operation::List(_), _) if !self.config.disturbs_queue => {}
            _ if is_ticket && !self.config.disturbs_queue => {}
            (_, Stage::Applied) => allow(true, &[RequestStep::ReadBack, RequestStep::TimeOut]),
            (Operation::Write(expected, _), _) => {
                let is_accepted = *expected == state.version(request.at.key);
                allow(is_new && budget.delays > 0, &[RequestStep::Delay]);
                allow(may_fail && is_accepted, &[RequestStep::ApplyUnheard, RequestStep::ReadBack]);
                allow(may_fail && !is_accepted, &[RequestStep::TimeOut]);
                allow(may_fail, &[RequestStep::Fail]);
                allow(budget.duplicates > 0 && is_accepted, &[RequestStep::ApplyTwice]);
                // Only hedge creations. A version never recurs, so a copy of a refused update would
                // be refused too.
                allow(
                    budget.hedges > 0 && !is_accepted && expected.is_none(),
                    &[RequestStep::RefuseFirst],
                );
                let is_update = request.at.is_lock() && expected.is_some();
                allow(budget.races > 0 && is_accepted && is_update, &[RequestStep::LoseRace]);
            }
            (Operation::Read(_), _) => {
                allow(is_new && budget.slow_reads > 0, &[RequestStep::Delay]);
                allow(!is_new, &[RequestStep::Serve]);
                allow(!is_new && may_fail, &[RequestStep::Fail]);
            }
            (Operation::List(_), _) => {
                allow(budget.slow_reads > 0, &[RequestStep::Serve]);
                allow(may_fail, &[RequestStep::Fail]);
                for id in state.stored_tickets() {
                    allow(
                        budget.false_listings > 0,
                        &[RequestStep::Omit(id), RequestStep::Backdate(id)],
                    );
                }
            }
            // One failure here represents all of the library's attempts.
            (Operation::DeleteOwn | Operation::DeleteDead, _) => {
                allow(is_new && budget.delays > 0, &[RequestStep::Delay]);
                allow(is_new && may_fail, &[RequestStep::Fail]);
                let is_own = matches!(request.operation, Operation::DeleteOwn);
                allow(is_new && may_fail && is_own, &[RequestStep::RefuseDeletion]);
            }
        }
    }

    pub(super) fn serve(&mut self, state: &mut State, index: usize, step: RequestStep) {
        let mut request = state.requests.remove(index);
        let (at, is_write) = (request.at, request.may_be_applied());
        match step {
            RequestStep::Serve if matches!(request.stage, Stage::Sent) => {
                state.budget.slow_reads -= 1
            }
            RequestStep::Omit(_) | RequestStep::Backdate(_) => state.budget.false_listings -= 1,
            RequestStep::Complete | RequestStep::Serve => {}
            _ if matches!(request.stage, Stage::Applied) => {}
            RequestStep::Delay if is_write => {
                state.budget.delays -= u8::from(state.budget.delays != ANY)
            }
            RequestStep::Delay => state.budget.slow_reads -= 1,
            RequestStep::ApplyTwice => state.budget.duplicates -= 1,
            RequestStep::RefuseFirst => state.budget.hedges -= 1,
            RequestStep::LoseRace => {
                state.budget.races -= 1;
                self.write_as_stranger(state);
            }
            _ => state.budget.faults -= 1,
        }
        let (stage, answer) = match (&request.operation, step) {
            (_, RequestStep::Delay) => {
                let is_timed = self.config.has(Mutant::TimerFromSend);
                (Some(Stage::Delayed(if is_timed { state.tick } else { 0 })), None)
            }
            (Operation::Read(_), RequestStep::Serve) => {
                (Some(Stage::Served(state.object(at.key).cloned(), state.tick)), None)
            }
            (Operation::Read(_), RequestStep::Fail) => (None, Some(Input::ReadFailed)),
            (Operation::Read(known), _) => {
                if at.is_lock() && !matches!(request.stage, Stage::Served(..)) {
                    state.process_mut(at.process).has_news = false;
                }
                (None, Some(self.serve_read(state, &request, *known)))
            }
            (Operation::Write(expected, body), _) => {
                let (stage, answer) = self.serve_write(state, &request, *expected, body, step);
                (stage, answer.map(|answer| self.mutate_outcome(answer, step)))
            }
            (Operation::List(from), RequestStep::Serve) => {
                (Some(Stage::Listed(self.serve_listing(state, &request, *from, step))), None)
            }
            (Operation::List(from), _) => {
                (None, Some(Input::Response(self.serve_listing(state, &request, *from, step))))
            }
            (Operation::DeleteOwn | Operation::DeleteDead, _) => {
                return self.serve_deletion(state, &request, step);
            }
        };
        if let Some(stage) = stage {
            request.stage = stage;
            state.requests.insert(index, request);
        }
        answer.into_iter().for_each(|answer| self.feed(state, at, answer));
    }

    fn serve_read(&self, state: &State, request: &Request, known: Option<u64>) -> Input {
        let present = || state.object(request.at.key).cloned();
        let (found, tick) = match &request.stage {
            Stage::Served(found, tick) => (found.clone(), *tick),
            Stage::Delayed(sent) if self.config.has(Mutant::TimerFromSend) => (present(), *sent),
            _ => (present(), state.tick),
        };
        let is_known = found.as_ref().is_some_and(|object| Some(object.body.version) == known);
        Input::Read { found, served: tick, is_known }
    }

    /// Applies `step` to a write. Returns the write's next stage and the response to its sender.
    fn serve_write(
        &mut self,
        state: &mut State,
        request: &Request,
        expected: Option<u64>,
        body: &Shared<Body>,
        step: RequestStep,
    ) -> (Option<Stage>, Option<Input>) {
        let (at, applied) = (request.at, Some(Input::Applied(body.version)));
        match (step, &request.stage) {
            (RequestStep::Fail, _) => (None, Some(Input::Failed)),
            (RequestStep::TimeOut, _) => (None, Some(Input::Unknown)),
            (RequestStep::ReadBack, _) => {
                let answer = read_back(state, at.key, expected, body);
                let event = match answer {
                    Input::Applied(_) => Milestone::FoundApplied,
                    Input::Conflict(_) => Milestone::FoundReplaced,
                    _ => Milestone::StayedUnknown,
                };
                self.milestones.note(true, event);
                (request.may_be_applied().then_some(Stage::Orphaned), Some(answer))
            }
            (_, Stage::Applied) => (None, applied),
            (_, Stage::Orphaned) => {
                let is_applied = self.put(state, at, expected, body);
                if let Some(known) = at.key.ticket().and_then(|id| state.ticket_mut(id)) {
                    known.is_late |= is_applied && expected.is_none();
                }
                self.milestones.note(is_applied, Milestone::LateWriteApplied);
                self.milestones.note(!is_applied, Milestone::DuplicateRefused);
                (None, None)
            }
            _ if self.only_reads(state, at, expected) => (None, expected.map(Input::Applied)),
            _ if !self.put(state, at, expected, body) => {
                self.milestones.note(true, Milestone::FoundRefused);
                if !at.is_lock() {
                    let is_open = state.record(at.key).map(|it| !it.holders.is_empty());
                    let is_own = at.key.ticket().is_some_and(|id| id.process == at.process);
                    self.milestones
                        .note(is_own && is_open == Some(false), Milestone::LateRenewalRefused);
                    self.milestones.note(!is_own && is_open == Some(true), Milestone::EndRefused);
                }
                let copy = (step == RequestStep::RefuseFirst).then_some(Stage::Orphaned);
                (copy, Some(read_back(state, at.key, expected, body)))
            }
            (RequestStep::ApplyUnheard, _) => (Some(Stage::Applied), None),
            (RequestStep::ApplyTwice, _) => (Some(Stage::Orphaned), applied),
            _ => (None, applied),
        }
    }

    /// Delivers a conditional write to the store, and returns whether it was applied.
    fn put(
        &mut self,
        state: &mut State,
        at: Address,
        expected: Option<u64>,
        body: &Shared<Body>,
    ) -> bool {
        let is_ignored = expected.is_some() && self.ignores_condition(state, at, &body.record);
        let recreates =
            self.config.updates_create && expected.is_some() && state.object(at.key).is_none();
        if state.version(at.key) != expected && !is_ignored && !recreates {
            return false;
        }
        self.milestones.note(recreates, Milestone::TicketRecreated);
        if expected.is_none() {
            self.note_creation(state, at.process, body);
        }
        self.replace(state, at.key, Some(at.process), body.clone());
        if self.config.has(Mutant::ReleaseByDelete) && body.record.holders.is_empty() {
            state.objects.retain(|(key, _)| *key != at.key);
        }
        true
    }

    /// Replaces a record. `writer` is `None` for an operator or a watchdog.
    pub(super) fn replace(
        &mut self,
        state: &mut State,
        key: Key,
        writer: Option<u8>,
        body: Shared<Body>,
    ) {
        let before = state.object(key).cloned();
        if let Some((before, writer)) = before.as_ref().zip(writer) {
            self.note_write(state, writer, &before.body, &body);
        }
        self.check_write(state, key, writer, before.as_ref(), &body);
        if let (Some(id), true) = (key.ticket(), body.record.holders.is_empty()) {
            state.on_ticket_ended(id);
        }
        let written = self.config.store_clock.map_or(0, |_| state.tick);
        set(&mut state.objects, key, Object { body, written });
    }

    /// Drops the orphaned writes that the store would refuse. In a world with duplicates, they are
    /// kept and allowed to arrive.
    pub(super) fn drop_refused(&mut self, state: &mut State) {
        for index in (0..state.requests.len()).rev().filter(|_| self.config.budget.duplicates == 0)
        {
            let Request { at, operation: Operation::Write(expected, body), stage: Stage::Orphaned } =
                &state.requests[index]
            else {
                continue;
            };
            // Tickets and pruned records are eventually deleted, after which the store may accept
            // the write after all.
            let may_be_deleted = !at.is_lock() || self.config.has_pruners();
            let may_create = expected.is_none() || self.config.updates_create;
            if *expected != state.version(at.key) && !(may_create && may_be_deleted) {
                let is_undone =
                    body.acquisitions.iter().any(|acquisition| state.past.is_undone(*acquisition));
                self.milestones.note(true, Milestone::LateWriteRefused);
                self.milestones.note(is_undone, Milestone::AbandonedWriteRefused);
                state.requests.remove(index);
            }
        }
    }

    fn serve_listing(
        &mut self,
        state: &State,
        request: &Request,
        from: Option<WallTime>,
        step: RequestStep,
    ) -> Shared<Response> {
        if let Stage::Listed(listing) = &request.stage {
            return listing.clone();
        }
        if step == RequestStep::Fail || self.config.listings == Listings::Fail {
            return Shared::new(Response::Tickets(Err(Error::new(self.config.failure, ""))));
        }
        self.note_listing(state, request.at.process);
        let mut listing = self.list(state, step);
        listing.retain(|listed| Some(listed.ticket.since) >= from);
        Shared::new(Response::Tickets(Ok(listing)))
    }

    fn serve_deletion(&mut self, state: &mut State, request: &Request, step: RequestStep) {
        let id = request.at.key.ticket().expect("only tickets are deleted");
        let is_own = matches!(request.operation, Operation::DeleteOwn);
        if step == RequestStep::RefuseDeletion {
            return self.feed(state, request.at, Input::CloseByWrite);
        }
        let is_applied = step != RequestStep::Fail;
        if is_applied {
            self.milestones.note(!is_own, Milestone::TicketRemoved);
            let has_priority = state.ticket(id).is_some_and(|it| it.ticket.has_priority());
            self.milestones.note(!is_own && has_priority, Milestone::DeadPriorityRemoved);
            self.delete_ticket(state, id);
        }
        if is_own && request.is_awaited() {
            self.on_ticket_closed(state, id, is_applied);
        }
    }
}

/// Returns what a write's sender concludes when it reads the record back.
fn read_back(state: &State, key: Key, expected: Option<u64>, sent: &Body) -> Input {
    match state.object(key) {
        Some(found) if found.body.record.nonce == sent.record.nonce => {
            Input::Applied(found.body.version)
        }
        _ if state.version(key) == expected => Input::Unknown,
        found => Input::Conflict(found.cloned()),
    }
}
