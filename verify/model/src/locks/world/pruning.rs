//! Models pruners, which read a lock's record, consult the production [`decide`], and delete the
//! version that they read.
//!
//! A pruner keeps no state between its read and its delete, so it needs no node, and each
//! [`Action::Prune`] could be a different pruner. A delete stays in flight forever. It can
//! therefore arrive at any time and any number of times, even after the record has been re-created.
//!
//! In these worlds, one tick is longer than the minimum age for pruning. Tokens come from the
//! store's time, as they do in the library, and a creation may stay in flight across any number of
//! ticks and deletions.

use std::time::Duration;

use proto::protocol::expiry::{
    Evidence, Expiry, Observations, StoreTime, TicketStatus, TicketStatuses, ticket,
};
use proto::protocol::late_creation::raised_counter;
use proto::protocol::prune::{Rules, Verdict, decide};
use proto::record::Record;
use proto::types::time::ClockReading;

use crate::locks::config::BOOTED;
use crate::locks::state::past::Note;
use crate::locks::state::store::{Body, Object};
use crate::locks::state::{Deletion, State};
use crate::locks::terms::action::Action;
use crate::locks::terms::address::{AcquisitionId, Key};
use crate::locks::terms::invariant::Invariant;
use crate::locks::terms::milestone::Milestone;
use crate::locks::terms::mutant::Mutant;
use crate::locks::world::World;

/// The most aggressive rules that the pruning options allow.
const RULES: Rules = Rules { older_than: Duration::from_hours(1), payloads: true, crashes: true };

impl World {
    /// Creates a free record whose counter is several ticks ahead of the store's clock. A quorum
    /// with a faster clock can leave such a record behind.
    pub(super) fn add_counter_ahead(&mut self, state: &mut State) {
        let counter = self.config.token_at(4);
        let record = Record::free(self.config.kind, self.config.limit(), counter);
        self.write_as_operator(state, Key::Lock(0), record);
        state.past.granted = Some(counter);
    }

    pub(super) fn pruning_actions(&self, state: &State, actions: &mut Vec<Action>) {
        for member in 0..self.config.members {
            // A record written in this tick is never old enough, so reading it would change
            // nothing.
            let object = state.object(Key::Lock(member));
            if state.budget.prunes > 0 && object.is_some_and(|it| it.written < state.tick) {
                actions.push(Action::Prune(member));
            }
        }
        actions.extend((0..state.deletions.len() as u8).map(Action::DeleteArrives));
    }

    /// Has a pruner read the record at `member`, and send a delete if the record can be pruned.
    pub(super) fn prune(&mut self, state: &mut State, member: u8) {
        let key = Key::Lock(member);
        let object = state.object(key).expect("was listed").clone();
        let mut record = Record::clone(&object.body.record);
        if self.config.has(Mutant::CounterNotTested) {
            record.token = self.config.token_at(0);
        }

        let time = self.times_of(state, &object);
        let mut tickets = TicketStatuses::new();
        loop {
            match decide(&record, Some(time), &tickets, &RULES) {
                Verdict::Delete => break,
                Verdict::Keep(_) => return self.milestones.note(true, Milestone::KeptByPruner),
                Verdict::NeedsTickets(needed) => {
                    for ticket in needed {
                        let status = self.end_if_expired(state, AcquisitionId::of(ticket.id));
                        tickets.insert(ticket.id, status);
                    }
                }
            }
        }

        let deletion = Deletion { key, version: object.body.version };
        if let Err(index) = state.deletions.binary_search(&deletion) {
            state.deletions.insert(index, deletion);
            state.budget.prunes -= 1;
        }
    }

    /// Ends ticket `id` if it has expired, as a pruner does, and returns the resulting status.
    fn end_if_expired(&mut self, state: &mut State, id: AcquisitionId) -> TicketStatus {
        let key = Key::Ticket(id);
        let Some(object) = state.object(key).cloned() else { return ticket::how_ended(None) };
        let time = self.times_of(state, &object);
        let evidence = Evidence {
            now: ClockReading { boot: time.at, wall: time.wall },
            observations: &Observations::default(),
            store: Some(time),
            tickets: &TicketStatuses::new(),
        };

        let status = ticket::status(Some(&object.body.record), &evidence);
        if !matches!(status, TicketStatus::Open(Expiry::Expired(_))) {
            return status;
        }
        self.write_as_operator(state, key, ticket::end(&object.body.record, time.wall));
        TicketStatus::Ended
    }

    /// Returns the times that a pruner learns by reading `object`. Its wall clock matches the
    /// store's.
    fn times_of(&self, state: &State, object: &Object) -> StoreTime {
        let margin = self.config.store_clock.expect("pruning needs the store's clock");
        let now = self.config.store_time(state.tick);
        let last_modified = self.config.store_time(object.written).minus(margin);
        StoreTime { at_least: now, at: BOOTED, wall: now, last_modified, margin }
    }

    /// Called when the delete at `index`, or a duplicate of it, reaches the store.
    pub(super) fn on_delete_arrived(&mut self, state: &mut State, index: u8) {
        let Deletion { key, version } = state.deletions[usize::from(index)];
        let Some(object) = state.object(key).cloned() else { return };
        if object.body.version != version && !self.config.has(Mutant::PlainDelete) {
            return self.milestones.note(true, Milestone::LateDeleteRefused);
        }

        let record = &object.body.record;
        self.milestones.note(true, Milestone::Pruned);
        self.milestones.note(!record.holders.is_empty(), Milestone::PrunedWithEntry);
        if let Some(done) = &record.done {
            let age = self.config.tick * u32::from(state.tick - object.written);
            let has_expired = done.retention.is_some_and(|retention| age >= retention);
            state.past.check(has_expired, Invariant::ResultStays);
            self.milestones.note(true, Milestone::ResultPruned);
        }

        // Unlike a manual deletion, pruning doesn't exempt any guard from the invariants.
        for entry in &record.holders {
            state.past.add(Note::Left(entry.id));
        }
        state.objects.retain(|(other, _)| *other != key);
    }

    /// If creating a record with this `body` is a late creation, records the milestones for that.
    pub(super) fn note_creation(&mut self, state: &State, writer: u8, body: &Body) {
        let now = self.config.store_time(state.tick);
        if !state.deletions.is_empty() && raised_counter(&body.record, now).is_some() {
            let admits = body.acquisitions.iter().any(|it| it.process != writer);
            self.milestones.note(true, Milestone::CreatedLate);
            self.milestones.note(admits, Milestone::AdmittedByLateCreation);
        }
    }
}
