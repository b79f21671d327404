//! Milestones: interesting events, such as a takeover or a late write, that must occur sometimes.
//!
//! An invariant proves nothing about a case that never arises. So the search records which
//! milestones it has reached on any path, and each world names one that it must reach. Some are
//! reported by the driver or the store. The others are found here, by comparing a record before and
//! after a write.

use leaselock::internals::protocol::expiry::ExpiryRule;
use leaselock::internals::record::{EndReason, Kind, Mode};

use crate::locks::node::{AcquisitionId, Key};
use crate::locks::store::Body;
use crate::locks::tickets::{BYSTANDERS, TicketStage};
use crate::locks::world::{State, World};

described! {
    /// A property that sometimes holds.
    Milestone {
        Acquired: "acquired",
        Released: "released",
        Renewed: "renewed",
        TakeoverTried: "takeover tried",
        TakenOver: "taken over by observation",
        Lost: "lost",
        RenewedTooLate: "renewed too late",
        Continued: "continued after a late renewal",
        Witnessed: "freed by a watchdog",
        AcquiredLate: "acquired late, renewed before use",
        FoundApplied: "ambiguous write had been applied",
        FoundRefused: "ambiguous write was refused",
        StayedUnknown: "ambiguous write stayed unknown",
        LateWriteApplied: "late write was applied",
        LateWriteRefused: "late write refused",
        LateWriteRecognised: "late write recognised",
        AcquisitionUndone: "abandoned acquisition undone",
        AbandonedWriteRefused: "late write of an abandoned acquisition refused",
        Broken: "broken by an operator",
        Deleted: "record deleted",
        Pruned: "record pruned",
        PrunedWithEntry: "record of a dead holder pruned",
        ResultPruned: "expired result pruned",
        KeptByPruner: "old record kept by a pruner",
        LateDeleteRefused: "late delete refused",
        CreatedLate: "record created late, after pruning",
        AdmittedByLateCreation: "waiter admitted by a late creation",
        Crashed: "crashed",
        Recorded: "result recorded",
        ResultFoundApplied: "unacknowledged result found in the record",
        ResultRemembered: "unacknowledged result found in the history",
        ResultRefused: "result refused, the run was taken over",
        ResultRedone: "result sent again after an own renewal",
        ResultPast: "result expired, work run again",
        LearnedDone: "learned that the work is done",
        Retried: "failed run retried by another",
        HandedOver: "handed over by a release",
        AdmittedByWaiter: "admitted by another waiter",
        HandedToDeadWaiter: "handed over to a dead waiter",
        SessionEnded: "expired session ended",
        SessionRemoved: "dead session removed",
        EndedSessionKept: "ended session kept where updates create",
        EndRefused: "end of a renewed session refused",
        LateRenewalRefused: "renewal of an ended session refused",
        TakenFromEndedSession: "taken over from an ended session",
        WaiterGaveUp: "waiter left the queue",
        AdmittedTooLate: "admitted after its ticket was lost",
        ReadTogether: "two readers at once",
        PermitsTogether: "two holders of permits at once",
        HandedOn: "handed on inside a process",
        HandedOnByRenewal: "handed on with tokens of a renewal",
        HandedOnWhileRenewing: "handed on during a renewal",
        AcquiredAfterHandoff: "acquired after hand-offs of another",
        TakenByStoreClock: "taken over by the store's clock",
        TakenAfterCrash: "taken over by identity",
        FoundReplaced: "ambiguous write was replaced",
        DuplicateRefused: "duplicate of a write refused",
        ReadInvalidated: "read invalidated by a write",
        SeveralIntents: "several intents in one write",
        WaiterHintSet: "waiter hint set",
        LeftSession: "granted entry left its ticket",
        RenewedBeforeGrant: "a waiter renews before its grant",
        TicketOpened: "ticket opened",
        TicketFailed: "creation of a ticket failed",
        TicketReopened: "ended ticket opened again, and not used",
        TicketRenewed: "ticket renewed",
        TicketContinued: "ticket continued by a late renewal",
        TicketLeftToExpire: "ticket of a lost lease left to expire",
        TicketRemoved: "dead ticket removed",
        TicketSpared: "live ticket spared despite a listing",
        TicketRecreated: "deleted ticket created by a late renewal",
        EndedTicketKept: "ended ticket kept where updates create",
        TicketShared: "two tasks under one ticket",
        AdmittedWhileOpening: "admitted before its ticket was confirmed",
        BrokenWhileOpening: "broken before its ticket was confirmed",
        GoneTicketAdmitted: "deleted ticket admitted",
        AdmittedTwice: "ticket admitted a second time",
        TakenFromDeletedTicket: "entry of a waiter that gave up removed",
        ReleasedByDeletion: "entry removed after a release by deletion",
        BrokenHolderWorks: "a broken holder works on",
        MajorityAcquired: "a majority acquired",
        VotesWithOneToken: "two contenders have votes with one token",
        VoteAfterRound: "a vote on its way after its round",
        HeldDespiteFailure: "a lock held although a member failed",
        HeldByOthersThanVoted: "held by other members than voted",
        JoinedBelowCounter: "joined below a member's counter",
    }
}

/// The events of one world, one bit for each.
#[derive(Default)]
pub(super) struct Milestones(u128);

impl Milestone {
    pub(super) fn of_takeover(rule: ExpiryRule) -> Self {
        match rule {
            ExpiryRule::Observation => Self::TakenOver,
            ExpiryRule::StoreClock => Self::TakenByStoreClock,
            ExpiryRule::SameIdentity => Self::TakenAfterCrash,
        }
    }
}

impl Milestones {
    pub(super) fn note(&mut self, happened: bool, milestone: Milestone) {
        self.0 |= u128::from(happened) << milestone as u32;
    }

    pub(super) fn counts(&self) -> Vec<(&'static str, u64)> {
        (0..).zip(Milestone::TEXTS).map(|(bit, text)| (*text, (self.0 >> bit) as u64 & 1)).collect()
    }
}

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
