//! Checks the invariants after every write and in every state.
//!
//! State checks look at the guards that processes currently trust, for example to verify that an
//! exclusive holder is alone. Write checks compare the record before and after the write, for
//! example to verify that tokens increase.

use proto::record::{EndReason, Kind, Mode, Record, Ticket};

use crate::locks::config::{FAST_RATE, Listings};
use crate::locks::state::State;
use crate::locks::state::node::Guard;
use crate::locks::state::past::Note;
use crate::locks::state::store::{Body, Object};
use crate::locks::state::ticket::TicketStage;
use crate::locks::terms::address::{AcquisitionId, Address, Key};
use crate::locks::terms::invariant::Invariant;
use crate::locks::terms::milestone::Milestone;
use crate::locks::terms::mutant::Mutant;
use crate::locks::world::World;

/// A process counts as spinning after this many consecutive requests.
const MOST_REQUESTS: usize = 100;

impl World {
    /// Checks the state invariants. `requests` is the number of consecutive requests so far.
    pub(super) fn check_state(&mut self, state: &mut State, requests: usize) {
        let broken = self.broken_by_guards(state);
        state.past.broken = state.past.broken.or(broken);
        state.past.check(!self.has_abandoned_entry(state), Invariant::AbandonedStaysOut);
        let is_unused = |id: AcquisitionId, ticket: &Ticket| {
            state.node(Address::lock(id.process)).is_none_or(|node| {
                // A priority ticket may also be needed to clean up after a caller that has gone.
                let cleans_up = ticket.has_priority() && node.machine.has_unflushed_writes();
                node.acquisitions.is_empty() && node.guards.is_empty() && !cleans_up
            })
        };
        let mut open = state.tickets.iter().filter(|(_, it)| it.stage == TicketStage::Open);
        let has_unused = open.any(|(id, known)| is_unused(*id, &known.ticket));
        state.past.check(!has_unused, Invariant::TicketsAreClosed);
        state.past.check(requests < MOST_REQUESTS, Invariant::MachineRests);
    }

    /// Returns whether a record still has an entry that its process believes it has cleaned up. An
    /// entry under a ticket that is no longer held doesn't count, because it ends with the ticket.
    fn has_abandoned_entry(&self, state: &State) -> bool {
        // A delayed creation fails only while the record exists. After pruning, it may be applied,
        // and its entry is left to expire.
        if !state.deletions.is_empty() {
            return false;
        }
        let bodies = state.objects.iter().map(|(_, object)| &object.body);
        let mut entries = bodies.flat_map(|body| body.acquisitions.iter().zip(&body.tickets));
        entries.any(|(acquisition, ticket)| {
            state.past.is_undone(*acquisition)
                && ticket.is_none_or(|id| self.judge(state, id.process).holds_ticket(id))
        })
    }

    fn broken_by_guards(&mut self, state: &State) -> Option<Invariant> {
        let bystanders = state.bystanders();
        let (mut holders, mut writers, mut permits, mut broken) = (bystanders, 0, bystanders, None);
        let guards =
            state.nodes.iter().flat_map(|(at, node)| node.guards.iter().map(|it| (*at, it)));
        for (at, guard) in guards {
            if !self.works(state, at, guard) {
                continue;
            }
            let record = state.record(at.key);
            if record.is_none_or(|record| record.entry(guard.entry).is_none()) {
                broken = Some(match record {
                    _ if !at.is_lock() => Invariant::EndedTicketNotTrusted,
                    Some(record) if record.done.is_some() => Invariant::FinishedWorkRests,
                    _ if self.config.renews_late => Invariant::NoneContinuesAfterAnother,
                    _ => Invariant::EntryIsInRecord,
                });
            }
            if at.key == Key::Lock(0) {
                holders += 1;
                writers += u32::from(guard.mode == Mode::Exclusive);
                permits += self.config.program(at.process).permits;
                self.milestones.note(guard.loss.is_some(), Milestone::BrokenHolderWorks);
            }
        }
        if self.config.kind == Kind::Semaphore {
            self.milestones.note(holders > 1, Milestone::PermitsTogether);
            return (permits > self.config.limit())
                .then_some(Invariant::PermitsWithinLimit)
                .or(broken);
        }
        self.milestones.note(holders > 1, Milestone::ReadTogether);
        (writers > 0 && holders > 1).then_some(Invariant::HolderIsAlone).or(broken)
    }

    /// Returns whether work continues under `guard`, and no operator has overridden its lease.
    pub(super) fn works(&self, state: &State, at: Address, guard: &Guard) -> bool {
        (!guard.is_released || self.config.has(Mutant::TrustedUntilAcknowledged))
            && self.judge(state, at.process).is_valid(guard)
            && !state.past.has(Note::Overridden(guard.entry))
    }

    pub(super) fn check_grant(&self, state: &mut State, at: Address, guard: &Guard) {
        if self.works(state, at, guard) {
            state.past.check(Some(guard.token) > state.past.granted, Invariant::TokensRise);
            // Concurrent holders may learn of their entries in any order.
            if guard.mode == Mode::Exclusive && self.config.kind != Kind::Semaphore {
                state.past.granted = Some(guard.token);
            }
        }
    }

    pub(super) fn check_write(
        &self,
        state: &mut State,
        key: Key,
        writer: Option<u8>,
        before: Option<&Object>,
        after: &Body,
    ) {
        let (old, new) = (before.map(|it| &*it.body.record), &*after.record);
        if let Key::Ticket(id) = key {
            // A slow creation may reopen a ticket, but then its owner doesn't use it.
            let is_used = state.ticket(id).is_some_and(|it| it.stage == TicketStage::Open);
            let reopens = is_used && old.is_some_and(|old| old.holders.len() < new.holders.len());
            return state.past.check(!reopens, Invariant::TicketStaysEnded);
        }
        // After a record is pruned, a late creation may bring back old tokens and ids.
        // `check_grant` verifies that they never get a guard, and every later entry is checked
        // here.
        let may_be_late = old.is_none() && !state.deletions.is_empty();
        let is_new = |id| !may_be_late && old.is_none_or(|old| old.entry(id).is_none());
        let past = &mut state.past;
        for lease in new.holders.iter().filter(|it| is_new(it.id)) {
            past.check(!past.has(Note::Left(lease.id)), Invariant::LeftNeverReturns);
            past.check(Some(lease.token) > past.counter, Invariant::TokensRise);
        }
        if !self.is_quorum() {
            past.counter = past.counter.max(Some(new.token));
        }
        if let Some(before) = before {
            past.check(new.token >= before.body.record.token, Invariant::CounterNeverFalls);
            check_removals(state, writer, &before.body, new);
            self.check_result(state, before, new);
        }
        self.check_order(state, writer, new);
        if new.holders.iter().any(|entry| is_new(entry.id)) {
            self.count_pass(state);
        }
    }

    /// Counts one acquisition against each ticket that is still waiting in the queue.
    fn count_pass(&self, state: &mut State) {
        let Some(most) = self.config.most_passes else { return };
        for id in state.stored_tickets().collect::<Vec<_>>() {
            let known = state.ticket_mut(id).expect("is stored");
            known.passes += u8::from(!known.was_admitted);
            let is_few = known.passes <= most;
            state.past.check(is_few, Invariant::PassesAreBounded);
        }
    }

    /// Records which tickets `new` admits, and checks that none of them shuts out an earlier
    /// ticket.
    fn check_order(&self, state: &mut State, writer: Option<u8>, new: &Record) {
        let mut ahead = Vec::new();
        for (_, known) in &mut state.tickets {
            if !known.was_admitted && new.entry_from_ticket(known.ticket.id).is_some() {
                state.past.check(!known.ticket.has_priority(), Invariant::PriorityNeverAdmitted);
                known.was_admitted = true;
                ahead.append(&mut known.behind);
            }
        }
        // Queue order is only guaranteed if the listings are accurate.
        if state.budget.false_listings < self.config.budget.false_listings
            || self.config.listings != Listings::Work
            || writer.is_some_and(|writer| state.past.has(Note::ListingMissed(writer)))
        {
            return;
        }
        // A priority ticket can be overtaken in two cases. The write that it was taken for may
        // admit waiters. And if listings have no ages, the ticket doesn't delay a takeover, which
        // takes at least a TTL.
        let elapsed = self.config.tick * u32::from(state.tick) * FAST_RATE / 1_000_000;
        let may_go_on = |id: &AcquisitionId, ticket: &Ticket| {
            let may_take_over = self.config.store_clock.is_none() && elapsed >= self.config.ttl;
            ticket.has_priority() && (writer == Some(id.process) || may_take_over)
        };
        let is_passed = |id: &AcquisitionId| {
            state.ticket(*id).is_some_and(|other| {
                other.stage == TicketStage::Open
                    && !other.was_admitted
                    && !may_go_on(id, &other.ticket)
                    && self.judge(state, id.process).holds_ticket(*id)
                    && !new.has_capacity(other.ticket.mode, other.ticket.permits)
            })
        };
        let has_passed = ahead.iter().any(is_passed);
        state.past.check(!has_passed, Invariant::NoWaiterPassed);
    }

    fn check_result(&self, state: &mut State, before: &Object, new: &Record) {
        let (old, past, retention) = (&before.body.record, &mut state.past, self.config.retention);
        if old.done == new.done {
            return;
        }
        let age = self.config.tick * u32::from(state.tick - before.written);
        past.check(
            old.done.is_none() || retention.is_some_and(|it| age >= it),
            Invariant::ResultStays,
        );
        if let Some(done) = &new.done {
            let is_first = !past.notes.iter().any(|note| matches!(note, Note::Recorded(_)));
            past.check(is_first || retention.is_some(), Invariant::OneResult);
            let is_own = old.holders.iter().any(|lease| lease.token == done.token);
            past.check(is_own, Invariant::OnlyTheRunRecords);
            past.add(Note::Recorded(done.token));
        }
    }
}

fn check_removals(state: &mut State, writer: Option<u8>, before: &Body, new: &Record) {
    let old = &before.record;
    for lease in old.holders.iter().filter(|lease| new.entry(lease.id).is_none()) {
        state.past.add(Note::Left(lease.id));
        // A run that was told to stop may still record that its work finished.
        let ended = new.history_entry(lease.id).map(|it| &it.ended);
        let shows_break = matches!(ended, Some(EndReason::Broken | EndReason::Finished));
        state
            .past
            .check(shows_break || old.break_of(lease.id).is_none(), Invariant::MarkedEndsAsBroken);
    }
    for (entry, ticket) in old.holders.iter().zip(&before.tickets) {
        // Exempt a broken (`is_final`) entry, which also expires by time.
        let Some(ticket) = *ticket else { continue };
        let is_removed = new.entry(entry.id).is_none() && !entry.is_final;
        if is_removed && writer.is_some_and(|writer| writer != ticket.process) {
            let has_ended =
                !state.is_open(ticket) || state.ticket(ticket).is_some_and(|it| it.has_ended);
            state.past.check(has_ended, Invariant::OnlyDeadRemoved);
        }
    }
}
