//! Finds the milestones that show in a record before and after a write. The driver and the store
//! report the others.

use leaselock::internals::record::{EndReason, Kind, Mode};

use crate::locks::state::State;
use crate::locks::state::store::Body;
use crate::locks::state::ticket::{BYSTANDERS, TicketStage};
use crate::locks::terms::address::{AcquisitionId, Key};
use crate::locks::terms::milestone::Milestone;
use crate::locks::world::World;

impl World {
    /// Notes the events of a write that has been applied.
    pub(super) fn note_write(&mut self, state: &State, writer: u8, before: &Body, after: &Body) {
        let (old, new) = (&before.record, &after.record);
        if new.kind == Kind::Session {
            return self.milestones.note(new.holders.is_empty(), Milestone::SessionEnded);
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
        self.note_old_holders(state, writer, before, after);
        self.note_new_holders(state, writer, before, after);
    }

    fn note_old_holders(&mut self, state: &State, writer: u8, before: &Body, after: &Body) {
        for (lease, session) in before.record.holders.iter().zip(&before.sessions) {
            if let Some(kept) = after.record.entry(lease.id) {
                self.milestones.note(kept.session != lease.session, Milestone::LeftSession);
                continue;
            }
            let is_by_deletion = session.is_some_and(|id| {
                id.process != writer && id != BYSTANDERS && state.object(Key::Session(id)).is_none()
            });
            let milestone = match after.record.history_entry(lease.id).map(|past| &past.ended) {
                Some(EndReason::Expired) if session.is_some() => Milestone::TakenFromEndedSession,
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
            let session = after.sessions[index];
            let sharers = after.sessions.iter().filter(|other| **other == session).count();
            let is_under_ticket = session.is_some_and(AcquisitionId::is_ticket);
            self.milestones.note(is_under_ticket && sharers > 1, Milestone::TicketShared);

            if acquisition.process == writer {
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

    /// Notes what had become of the ticket `id` when another process admitted it.
    fn note_admission(&mut self, state: &State, id: AcquisitionId) {
        let is_gone = state.object(Key::Session(id)).is_none();
        self.milestones.note(is_gone, Milestone::GoneTicketAdmitted);
        self.milestones.note(state.process(id.process).life > 0, Milestone::HandedToDeadWaiter);

        let Some(known) = state.ticket(id) else { return };
        self.milestones.note(known.was_admitted, Milestone::AdmittedTwice);
        let is_opening = matches!(known.stage, TicketStage::Opening(_));
        self.milestones.note(is_opening, Milestone::AdmittedWhileOpening);
        let is_lost =
            known.stage == TicketStage::Open && !self.judge(state, id.process).holds_session(id);
        self.milestones.note(is_lost, Milestone::AdmittedTooLate);
    }
}
