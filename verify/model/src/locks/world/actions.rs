//! Enumerates and applies the actions of callers, timers, the network and operators.
//!
//! [`World::actions`] lists the actions that a state and its remaining budget allow, and the search
//! tries each one with [`World::act`]. Most actions become a single input to a single state
//! machine. If a request can only succeed, it's completed as part of the action that sent it, so
//! that it adds no states.

use proto::machine::Role;
use proto::protocol::expiry::ticket::{add_breaks, placeholder};
use proto::protocol::lock::{break_lease, remove};
use proto::record::{EndReason, Kind, PendingBreak, Record};
use proto::types::holder::{HolderId, Nonce};
use proto::types::token::FencingToken;

use crate::locks::shared::Shared;
use crate::locks::state::State;
use crate::locks::state::node::{Input, Node, Output};
use crate::locks::state::past::Note;
use crate::locks::state::store::{Body, Operation, Stage};
use crate::locks::state::ticket::{BYSTANDERS, TicketStage};
use crate::locks::terms::action::{Action, Ending, RequestStep};
use crate::locks::terms::address::{AcquisitionId, Address, Key};
use crate::locks::terms::milestone::Milestone;
use crate::locks::terms::mutant::Mutant;
use crate::locks::world::World;

const LOCK: Key = Key::Lock(0);
/// The nonce for operators' writes, which no process ever draws. Reusing it is safe because each
/// such write changes more than the nonce.
const OPERATOR: Nonce = Nonce::from_random(u128::MAX);
/// A holder takes a priority ticket after this many conflicts, even if no time has passed.
const RACES_BEFORE_PRIORITY: u8 = 8;

impl World {
    /// Returns the initial state, with the world's opening actions already applied.
    pub(crate) fn start(&mut self) -> State {
        let mut state = State { budget: self.config.budget, ..State::default() };
        if self.config.has_bystanders {
            self.add_bystanders(&mut state);
        }
        if self.config.has_counter_ahead {
            self.add_counter_ahead(&mut state);
        }
        self.add_dead_tickets(&mut state);
        for action in self.config.opening {
            match *action {
                refused @ Action::AcquireRefused(_) => self.act_with_steps(
                    &mut state,
                    refused,
                    &[RequestStep::Fail, RequestStep::Delay],
                ),
                slow @ Action::ReleaseSlowly(_) => self.act_with_steps(&mut state, slow, &[]),
                outrun @ Action::RenewOutrun(_) => {
                    let mut steps = vec![RequestStep::LoseRace; RACES_BEFORE_PRIORITY.into()];
                    steps.push(RequestStep::Delay);
                    state.budget.races += RACES_BEFORE_PRIORITY;
                    self.act_with_steps(&mut state, outrun, &steps)
                }
                other => self.act_undisturbed(&mut state, other),
            }
        }
        state
    }

    /// Applies `action`, giving its writes to the lock's record these `steps` in order. Its other
    /// requests succeed.
    fn act_with_steps(&mut self, state: &mut State, action: Action, steps: &[RequestStep]) {
        self.act(state, action);
        let mut write_steps = steps.iter().copied();
        while let Some(index) = state.requests.iter().position(|it| matches!(it.stage, Stage::Sent))
        {
            let request = &state.requests[index];
            let step = match request.operation {
                Operation::Write(..) if request.at.is_lock() => {
                    write_steps.next().expect("a process sends one write at a time")
                }
                Operation::List(_) if matches!(action, Action::ReleaseSlowly(_)) => {
                    RequestStep::Serve
                }
                _ => RequestStep::Complete,
            };
            self.act(state, Action::Request(request.at, index as u8, step));
        }
    }

    pub(crate) fn actions(&mut self, state: &State) -> Vec<Action> {
        let mut actions = Vec::with_capacity(16);
        let first = state.requests.iter().position(|it| matches!(it.stage, Stage::Sent));
        for (index, request) in state.requests.iter().enumerate() {
            if first.is_none_or(|first| first == index) || !request.is_awaited() {
                let add = |step| actions.push(Action::Request(request.at, index as u8, step));
                self.possible_steps(state, request, add);
            }
        }
        if first.is_some() {
            return actions;
        }
        for (at, node) in &state.nodes {
            if node.is_due(&self.judge(state, at.process))
                && !self.overlooks_crash(state, *at)
                && self.transition(state, *at, &Input::Wake).0.fingerprint() != node.fingerprint()
            {
                actions.push(Action::Wake(*at));
            }
        }
        for process in self.processes() {
            if self.is_quorum() {
                self.quorum_actions(state, process, &mut actions);
                continue;
            }
            let (program, node) =
                (self.config.program(process), state.node(Address::lock(process)));
            let has_task = node.is_none_or(|node| node.tasks() < program.tasks);
            if has_task && state.process(process).acquisitions < program.acquisitions {
                actions.push(Action::Acquire(process));
            }
            if let Some(node) = node {
                self.actions_of(state, process, node, &mut actions);
            }
        }
        let is_held = target_of_break(state).is_some();
        let has_history = state.record(LOCK).is_some_and(|record| !record.history.is_empty());
        // Don't delete the record while a creation is in flight, which would then bring back old
        // tokens.
        let creates =
            state.requests.iter().any(|it| matches!(it.operation, Operation::Write(None, _)));
        let budget = &state.budget;
        // Time doesn't matter before the first acquisition or after the last one.
        let is_running =
            !state.nodes.is_empty() || (!actions.is_empty() && !state.objects.is_empty());
        let others = [
            (Action::Expire, state.witnessed.is_some()),
            (Action::Break, budget.breaks > 0 && is_held),
            (Action::Mark, (budget.marks > 0 && is_held) || state.breaking.is_some()),
            (Action::Delete, budget.deletions > 0 && state.object(LOCK).is_some() && !creates),
            (Action::Forget, budget.forgettings > 0 && has_history),
            (Action::Disperse, state.bystanders() > 0),
            (Action::Tick, state.tick < budget.ticks && is_running),
        ];
        actions.extend(others.into_iter().filter_map(|(action, may)| may.then_some(action)));
        self.pruning_actions(state, &mut actions);
        actions
    }

    fn actions_of(&mut self, state: &State, process: u8, node: &Node, actions: &mut Vec<Action>) {
        if self.may_poll(state, process, node) {
            actions.push(Action::Poll(process));
        }
        let (config, budget, judge) = (&self.config, &state.budget, self.judge(state, process));
        let mut allow = |is_possible: bool, action| actions.extend(is_possible.then_some(action));
        for acquisition in 0..node.acquisitions.len() as u8 {
            allow(budget.cancels > 0, Action::Cancel(process, acquisition));
        }
        for (place, guard) in (0..).zip(&node.guards).filter(|(_, guard)| !guard.is_released) {
            let (is_live, is_trusted) = (judge.loss(guard).is_none(), judge.trusts(guard));
            let exit = |ending| Action::Exit(process, place, ending);
            let is_broken = guard.loss.is_some();
            allow(
                is_trusted || is_broken || config.has(Mutant::HandedOnAfterLoss),
                exit(Ending::Release),
            );
            allow(is_trusted && budget.cancels > 0, exit(Ending::Abandon));
            // Recording a success doesn't require a valid lease.
            allow(config.kind == Kind::Once, exit(Ending::Finish));
            for op in 0..config.ops.len() as u8 {
                allow(is_live && budget.ops > 0, Action::Submit(process, place, op));
            }
        }
        allow(budget.crashes > 0 && !node.is_idle(), Action::Crash(process));
    }

    /// Returns whether the machine at `at` is held still, so that it never proves that a crashed
    /// holder's lease has expired.
    fn overlooks_crash(&self, state: &State, at: Address) -> bool {
        let mut holders = state.object(LOCK).into_iter().flat_map(|it| &it.body.acquisitions);
        at.is_lock()
            && self.config.program(at.process).overlooks_crashes
            && holders.any(|holder| state.process(holder.process).restarts > 0)
    }

    fn may_poll(&mut self, state: &State, process: u8, node: &Node) -> bool {
        let (at, known) = (Address::lock(process), node.machine.snapshot().record());
        let reads = |output: &Output| matches!(output, Output::Send(Operation::Read(_)));
        !self.config.is_timed
            && !node.acquisitions.is_empty()
            && !self.overlooks_crash(state, at)
            && (known.map(|it| it.nonce) != state.record(LOCK).map(|it| it.nonce)
                || state.process(process).has_news
                || (self.config.has(Mutant::NonceReused) && known != state.record(LOCK)))
            && !state
                .requests
                .iter()
                .any(|it| it.at == at && it.is_awaited() && it.may_be_applied())
            && self.transition(state, at, &Input::Poll).1.iter().any(reads)
    }

    /// Applies `action`, and then completes the requests that have no other possible step.
    pub(crate) fn act(&mut self, state: &mut State, action: Action) {
        self.apply(state, action);
        for step in 0.. {
            self.drop_refused(state);
            self.settle_rounds(state);
            self.check_state(state, step);
            let first = state.requests.iter().position(|it| matches!(it.stage, Stage::Sent));
            let Some(first) = first.filter(|_| state.past.broken.is_none()) else { break };
            let mut choices = 0;
            self.possible_steps(state, &state.requests[first], |_| choices += 1);
            if choices > 1
                || state
                    .requests
                    .iter()
                    .any(|it| !it.is_awaited() && it.at == state.requests[first].at)
            {
                break;
            }
            self.serve(state, first, RequestStep::Complete);
        }

        self.tidy(state);
    }

    /// Applies `action`, and then completes every request except those whose responses the opening
    /// has held back.
    pub(super) fn act_undisturbed(&mut self, state: &mut State, action: Action) {
        self.act(state, action);
        while let Some(index) = state
            .requests
            .iter()
            .position(|it| !matches!(it.stage, Stage::Applied | Stage::Listed(_)))
            && state.past.broken.is_none()
        {
            let at = state.requests[index].at;
            let is_unheard = action == Action::AcquireUnheard(at.process) && at.key.is_ticket();
            let step = if is_unheard { RequestStep::ApplyUnheard } else { RequestStep::Complete };
            self.act(state, Action::Request(at, index as u8, step));
        }
    }

    fn apply(&mut self, state: &mut State, action: Action) {
        let (process, input) = match action {
            Action::Acquire(process)
            | Action::AcquireUnheard(process)
            | Action::AcquireRefused(process) => {
                state.process_mut(process).acquisitions += 1;
                let id =
                    AcquisitionId { process, serial: state.process(process).acquisitions, part: 0 };
                (process, Input::Acquire(id, Shared::new(Role::Single)))
            }
            Action::Cancel(process, acquisition) => {
                state.budget.cancels -= 1;
                (process, Input::Cancel(acquisition))
            }
            Action::Submit(process, guard, op) => {
                state.budget.ops -= 1;
                (process, Input::Submit(guard, op))
            }
            Action::ReleaseSlowly(process) => (process, Input::Release(0, Ending::Release)),
            Action::RenewOutrun(process) => (process, Input::Submit(0, 0)),
            Action::Exit(process, guard, ending) => {
                state.budget.cancels -= u8::from(ending == Ending::Abandon);
                (process, Input::Release(guard, ending))
            }
            Action::Poll(process) => {
                state.process_mut(process).has_news = false;
                (process, Input::Poll)
            }
            Action::Wake(at) => return self.feed(state, at, Input::Wake),
            Action::Crash(process) => {
                state.budget.crashes -= 1;
                return self.crash(state, process);
            }
            Action::Request(_, index, step) => return self.serve(state, index.into(), step),
            Action::Quorum(process, action) => return self.apply_to_quorum(state, process, action),
            Action::Expire => {
                let id = state.witnessed.take().expect("a crash was witnessed");
                return self.expire(state, id);
            }
            Action::Break => return self.force_break(state),
            Action::Mark => return self.mark(state),
            Action::Delete => return self.delete(state),
            Action::Prune(member) => return self.prune(state, member),
            Action::DeleteArrives(index) => return self.on_delete_arrived(state, index),
            Action::Forget => return self.forget_history(state),
            Action::Disperse => return self.delete_ticket(state, BYSTANDERS),
            Action::Tick => {
                if !state.tickets.is_empty() {
                    state.allow_polls();
                }
                for slow in state.requests.iter().filter(|it| it.is_listing()) {
                    state.past.add(Note::ListingMissed(slow.at.process));
                }
                state.tick += 1;
                return;
            }
        };
        self.feed(state, Address::lock(process), input);
    }

    fn expire(&mut self, state: &mut State, id: HolderId) {
        if let Some(found) = state.record(LOCK).filter(|record| record.entry(id).is_some()) {
            self.milestones.note(true, Milestone::Witnessed);
            let record = remove(found, id, EndReason::Expired, self.config.store_time(state.tick));
            self.write_as_operator(state, LOCK, record);
        }
    }

    pub(super) fn write_as_operator(&mut self, state: &mut State, key: Key, mut record: Record) {
        record.nonce = OPERATOR;
        self.replace(state, key, None, Body::new(record.into(), &self.config));
    }

    /// Simulates a write by a process outside the model. If the lock is free, the stranger acquires
    /// and releases it. Otherwise it only rewrites the record.
    pub(super) fn write_as_stranger(&mut self, state: &mut State) {
        let before = &state.object(LOCK).expect("is about to be replaced").body;
        let (mut record, now) = (Record::clone(&before.record), self.config.store_time(state.tick));
        if record.holders.is_empty() {
            record.token = FencingToken::new(record.token.get() + 1).expect("is small");
            let id = BYSTANDERS.first_id().at_token(record.token);
            let mut entry = placeholder(id, self.config.ttl, now).holders.remove(0);
            entry.token = record.token;
            record.holders.push(entry);
            record = remove(&record, id, EndReason::Released, now);
        }
        record.nonce = Nonce::from_random(!u128::from(before.version));
        self.replace(state, LOCK, None, Body::new(record.into(), &self.config));
    }

    fn forget_history(&mut self, state: &mut State) {
        state.budget.forgettings -= 1;
        let mut record = state.record(LOCK).expect("has a history").clone();
        record.history = Default::default();
        self.write_as_operator(state, LOCK, record);
    }

    fn force_break(&mut self, state: &mut State) {
        let id = target_of_break(state).expect("is held");
        state.budget.breaks -= 1;
        state.past.add(Note::Overridden(id));
        let ticket = state.record(LOCK).and_then(|record| record.entry(id)?.ticket_id());
        self.write_break(state, id, true);
        if let Some(ticket) = ticket
            && state
                .object(LOCK)
                .is_some_and(|it| !it.body.tickets.contains(&Some(AcquisitionId::of(ticket))))
        {
            self.remove_ticket_of_dead_holder(state, AcquisitionId::of(ticket));
        }
    }

    /// Makes the next write of a break that waits for the holder. The break is written first to the
    /// holder's ticket, if it has one, and then to the record.
    fn mark(&mut self, state: &mut State) {
        let (id, told) = match state.breaking.take() {
            Some((id, told)) => (id, Some(told)),
            None => {
                state.budget.marks -= 1;
                (target_of_break(state).expect("is held"), None)
            }
        };
        let entry = state.record(LOCK).and_then(|record| record.entry(id));
        let ticket = entry.and_then(|entry| entry.ticket_id()).map(AcquisitionId::of);
        let at_once = self.config.has(Mutant::FreedAtOnce);
        let is_reversed = self.config.has(Mutant::MarkedFirst);

        match (ticket, told) {
            (Some(ticket), None) if is_reversed => {
                state.breaking = Some((id, ticket));
                self.write_break(state, id, at_once);
            }
            (_, Some(ticket)) if is_reversed => self.tell_ticket(state, id, ticket),
            // The ticket is ended or deleted, so there's no holder left to notice the break.
            (Some(ticket), _) if told != Some(ticket) && !state.is_open(ticket) => {
                self.write_break(state, id, true);
            }
            // This also covers an entry that has moved to another ticket since the first write.
            (Some(ticket), _) if told != Some(ticket) => {
                state.breaking = Some((id, ticket));
                self.tell_ticket(state, id, ticket);
            }
            _ => self.write_break(state, id, at_once),
        }
    }

    fn tell_ticket(&mut self, state: &mut State, id: HolderId, ticket: AcquisitionId) {
        let (key, marks) = (Key::Ticket(ticket), [PendingBreak { id, by: None, reason: None }]);
        let stage = state.ticket(ticket).map(|ticket| ticket.stage);
        let is_opening = matches!(stage, Some(TicketStage::Opening(_)));
        self.milestones.note(is_opening, Milestone::BrokenWhileOpening);
        if let Some(told) = state.record(key).and_then(|found| add_breaks(found, &marks)) {
            self.write_as_operator(state, key, told);
        }
    }

    fn write_break(&mut self, state: &mut State, id: HolderId, at_once: bool) {
        let (marks, now) =
            ([PendingBreak { id, by: None, reason: None }], self.config.store_time(state.tick));
        if let Some(found) = state.record(LOCK).filter(|record| record.entry(id).is_some()) {
            self.milestones.note(true, Milestone::Broken);
            let record = break_lease(found, &marks, |_| at_once, now);
            self.write_as_operator(state, LOCK, record);
        }
    }

    fn delete(&mut self, state: &mut State) {
        self.milestones.note(true, Milestone::Deleted);
        state.budget.deletions -= 1;
        let (_, object) = state.objects.remove(0);
        for lease in &object.body.record.holders {
            state.past.add(Note::Overridden(lease.id));
            state.past.add(Note::Left(lease.id));
        }
    }
}

/// Returns the entry that an operator would break: the newest one, unless it's a bystander's.
fn target_of_break(state: &State) -> Option<HolderId> {
    let body = &state.object(LOCK)?.body;
    let newest = body.record.holders.last()?;
    if body.acquisitions.last() == Some(&BYSTANDERS) { None } else { Some(newest.id) }
}
