//! Detects milestones by comparing a record before and after a write. The driver and the store
//! report all other milestones.

use proto::protocol::admission::queue::is_below_start;
use proto::record::{EndReason, Kind, Mode};

use crate::locks::config::Listings;
use crate::locks::state::State;
use crate::locks::state::store::Body;
use crate::locks::state::ticket::{BYSTANDERS, KnownTicket, TicketStage};
use crate::locks::terms::address::{AcquisitionId, Key};
use crate::locks::terms::milestone::Milestone;
use crate::locks::world::World;

impl World {
    /// Records the milestones reached by an applied write.
    pub(super) fn note_write(&mut self, state: &State, writer: u8, before: &Body, after: &Body) {
        let (old, new) = (&before.record, &after.record);
        if new.kind == Kind::Ticket {
            let has_expired = new.history.iter().any(|hold| hold.ended == EndReason::Expired);
            return self.milestones.note(has_expired, Milestone::TicketEnded);
        }
        self.milestones.note(old.done.is_none() && new.done.is_some(), Milestone::Recorded);
        self.milestones.note(old.done.is_some() && new.done.is_none(), Milestone::ResultPast);
        self.milestones.note(old.wanted_since < new.wanted_since, Milestone::WaiterHintSet);
        let is_changed = |acquisition: &&AcquisitionId| {
            before.acquisitions.contains(acquisition) != after.acquisitions.contains(acquisition)
        };
        let changed = before.acquisitions.iter().chain(&after.acquisitions).filter(is_changed);
        self.milestones
            .note(changed.filter(|it| it.process == writer).count() > 1, Milestone::SeveralIntents);
        self.milestones.note(
            old.queue_from.is_some() && old.queue_from < new.queue_from,
            Milestone::QueueFromMoved,
        );
        let is_left_behind = |(_, known): &(_, KnownTicket)| {
            known.stage == TicketStage::Open
                && !known.was_admitted
                && is_below_start(&known.ticket, new)
        };
        self.milestones.note(state.tickets.iter().any(is_left_behind), Milestone::TicketLeftBehind);
        for process in state.priorities() {
            self.milestones.note(process == writer, Milestone::WrittenWithPriority);
            let is_holder = |body: &Body| body.acquisitions.iter().any(|it| it.process == writer);
            let releases = process != writer && is_holder(before) && !is_holder(after);
            self.milestones.note(releases, Milestone::ReleasedBesidePriority);
        }
        self.note_old_holders(state, writer, before, after);
        self.note_new_holders(state, writer, before, after);
    }

    /// Records the milestones for a listing that `process` is about to receive.
    pub(super) fn note_listing(&mut self, state: &State, process: u8) {
        if !state.waits(process) {
            return;
        }
        let Some(record) = state.record(Key::Lock(0)) else { return };
        let is_quiet = record.holders.is_empty() && record.wanted_since.is_none();
        let are_others = state.stored_tickets().map(|id| id.process != process).min();
        self.milestones.note(is_quiet && are_others == Some(true), Milestone::SeenUnannounced);

        let program = self.config.program(process);
        let is_held_back = record.has_capacity(program.mode, program.permits)
            && state.priorities().any(|owner| owner != process);
        self.milestones.note(is_held_back, Milestone::HeldBackByPriority);
    }

    fn note_old_holders(&mut self, state: &State, writer: u8, before: &Body, after: &Body) {
        for (lease, ticket) in before.record.holders.iter().zip(&before.tickets) {
            if let Some(kept) = after.record.entry(lease.id) {
                self.milestones.note(kept.ticket != lease.ticket, Milestone::LeftTicket);
                continue;
            }
            let is_by_deletion = ticket.is_some_and(|id| {
                id.process != writer && id != BYSTANDERS && state.object(Key::Ticket(id)).is_none()
            });
            let ended = after.record.history_entry(lease.id).map(|past| &past.ended);
            let keeps_waiting =
                state.waits(writer) && after.acquisitions.iter().all(|it| it.process != writer);
            let has_expired = ended == Some(&EndReason::Expired);
            self.milestones.note(has_expired && keeps_waiting, Milestone::RemovedForAnother);
            let milestone = match ended {
                Some(EndReason::Expired) if ticket.is_some() => Milestone::TakenFromEndedTicket,
                _ if is_by_deletion && lease.mode == Mode::Shared => Milestone::ReleasedByDeletion,
                _ if is_by_deletion => Milestone::TakenFromDeletedTicket,
                Some(EndReason::Abandoned) => Milestone::AcquisitionUndone,
                _ => continue,
            };
            self.milestones.note(true, milestone);
        }
    }

    fn note_new_holders(&mut self, state: &State, writer: u8, before: &Body, after: &Body) {
        let (old, new) = (&before.record, &after.record);
        let was_holder = before.acquisitions.iter().any(|it| it.process == writer);
        for (index, acquisition) in after.acquisitions.iter().enumerate() {
            if old.entry(new.holders[index].id).is_some() {
                continue;
            }
            let ticket = after.tickets[index];
            let sharers = after.tickets.iter().filter(|other| **other == ticket).count();
            self.milestones.note(ticket.is_some() && sharers > 1, Milestone::TicketShared);

            if acquisition.process == writer {
                let is_unlisted = self.config.listings != Listings::Work && acquisition.is_ticket();
                self.milestones.note(is_unlisted, Milestone::AcquiredUnlisted);
                let Some(last) = new.history.last() else { continue };
                self.milestones.note(
                    new.kind == Kind::Once && last.ended == EndReason::Released,
                    Milestone::Retried,
                );
                let was_handed_on = !self.is_quorum() && state.past.granted > Some(last.token);
                self.milestones.note(was_handed_on, Milestone::AcquiredAfterHandoff);
                continue;
            }
            let milestone =
                if was_holder { Milestone::HandedOver } else { Milestone::AdmittedByWaiter };
            self.milestones.note(true, milestone);
            self.note_admission(state, *acquisition);
        }
    }

    /// Records the milestones that depend on the state of ticket `id` when another process admits
    /// it.
    fn note_admission(&mut self, state: &State, id: AcquisitionId) {
        let is_gone = state.object(Key::Ticket(id)).is_none();
        self.milestones.note(is_gone, Milestone::GoneTicketAdmitted);
        self.milestones.note(state.process(id.process).restarts > 0, Milestone::HandedToDeadWaiter);

        let Some(known) = state.ticket(id) else { return };
        self.milestones.note(known.was_admitted, Milestone::AdmittedTwice);
        let is_opening = matches!(known.stage, TicketStage::Opening(_));
        self.milestones.note(is_opening, Milestone::AdmittedWhileOpening);
        let is_lost =
            known.stage == TicketStage::Open && !self.judge(state, id.process).holds_ticket(id);
        self.milestones.note(is_lost, Milestone::AdmittedTooLate);
    }
}
