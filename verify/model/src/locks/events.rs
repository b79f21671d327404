//! Interesting events. An invariant that always holds proves nothing if they never happen.

use leaselock::internals::protocol::expiry::ExpiryRule;
use leaselock::internals::record::{EndReason, Kind};

use crate::locks::node::{Address, CallId};
use crate::locks::store::Body;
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
        FoundLanded: "unclear write had landed",
        FoundRefused: "unclear write was refused",
        StayedUnknown: "unclear write stayed unknown",
        LateWriteLanded: "late write landed",
        LateWriteRefused: "late write refused",
        LateWriteRecognised: "late write recognised",
        AcquisitionUndone: "abandoned acquisition undone",
        AbandonedWriteRefused: "late write of an abandoned acquisition refused",
        Broken: "broken by an operator",
        Deleted: "record deleted",
        Crashed: "crashed",
        Recorded: "result recorded",
        ResultFoundLanded: "unacknowledged result found on record",
        ResultRemembered: "unacknowledged result found in the history",
        ResultRefused: "result refused, the run was taken over",
        ResultRedone: "result sent again after an own renewal",
        ResultPast: "result expired, work run again",
        LearnedDone: "learned that the work is done",
        Retried: "failed run retried by another",
        HandedOver: "handed over by a release",
        AdmittedByDowngrade: "reader admitted by a downgrade",
        AdmittedByWaiter: "admitted by another waiter",
        HandedToDeadWaiter: "handed over to a dead waiter",
        SessionEnded: "expired session ended",
        EndRefused: "end of a renewed session refused",
        LateRenewalRefused: "renewal of an ended session refused",
        TakenFromEndedSession: "taken over from an ended session",
        DeadWaiterSkipped: "dead waiter skipped",
        WaiterGaveUp: "waiter left the queue",
        AdmittedTooLate: "admitted after the session was lost",
        ReadTogether: "two readers at once",
        PermitsTogether: "two holders of permits at once",
        HandedOn: "handed on inside a process",
        HandedOnByRenewal: "handed on with tokens of a renewal",
        HandedOnWhileRenewing: "handed on during a renewal",
        AcquiredAfterHandoff: "acquired after hand-offs of another",
        TakenFromProcess: "taken from another process of the machine",
        TakenByStoreClock: "taken over by the store's clock",
        TakenAfterCrash: "taken over by identity",
        FoundReplaced: "unclear write was replaced",
        CopyRefused: "copy of a write refused",
        ReadMadeVoid: "read made void by a write",
        SeveralIntents: "several intents in one write",
        Announced: "waiter announced itself",
        LeftSession: "granted entry left its session",
        FirstLeaseTaken: "a first lease is taken over",
        RenewedBeforeEntering: "a waiter renews before it enters",
        LostEntryRenewed: "a lost entry was renewed",
        TicketAdded: "a release adds a ticket",
        TicketReturned: "a ticket returns after its end",
        ReturnedRemoved: "a check removes an entry",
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
pub(super) struct Events(u128);

impl Milestone {
    pub(super) fn of_takeover(rule: ExpiryRule) -> Self {
        match rule {
            ExpiryRule::Observation => Self::TakenOver,
            ExpiryRule::StoreClock => Self::TakenByStoreClock,
            ExpiryRule::SameIdentity => Self::TakenAfterCrash,
        }
    }
}

impl Events {
    pub(super) fn note(&mut self, happened: bool, event: Milestone) {
        self.0 |= u128::from(happened) << event as u32;
    }

    pub(super) fn counts(&self) -> Vec<(&'static str, u64)> {
        (0..).zip(Milestone::TEXTS).map(|(bit, text)| (*text, (self.0 >> bit) as u64 & 1)).collect()
    }
}

impl World {
    /// Notes the events of a write that has landed.
    pub(super) fn note_write(&mut self, state: &State, writer: u8, before: &Body, after: &Body) {
        let (old, new) = (&before.record, &after.record);
        if new.kind == Kind::Session {
            return self.events.note(new.holders.is_empty(), Milestone::SessionEnded);
        }
        self.events.note(old.done.is_none() && new.done.is_some(), Milestone::Recorded);
        self.events.note(old.done.is_some() && new.done.is_none(), Milestone::ResultPast);
        self.events.note(old.wanted_since < new.wanted_since, Milestone::Announced);
        let is_changed = |call: &&CallId| before.calls.contains(call) != after.calls.contains(call);
        let changed = before.calls.iter().chain(&after.calls).filter(is_changed);
        self.events
            .note(changed.filter(|it| it.process == writer).count() > 1, Milestone::SeveralIntents);
        for call in after.calls.iter().filter(is_changed).filter(|call| call.process != writer) {
            self.events.note(true, Milestone::TicketAdded);
            self.events.note(!state.waits(call.process), Milestone::TicketReturned);
        }
        for call in before.calls[old.holders.len()..].iter().filter(is_changed) {
            self.events.note(call.process == writer, Milestone::WaiterGaveUp);
            self.events.note(call.process != writer, Milestone::DeadWaiterSkipped);
        }
        self.note_old_holders(state, writer, before, after);
        self.note_new_holders(state, writer, before, after);
    }

    fn note_old_holders(&mut self, state: &State, writer: u8, before: &Body, after: &Body) {
        for lease in &before.record.holders {
            let (is_first, guards) =
                (lease.provisional_ttl.is_some(), state.guards(Address::lock(writer)));
            if let Some(kept) = after.record.entry(lease.id) {
                let is_lost = guards.iter().any(|it| self.judge(state, writer).has_expired(it));
                self.events.note(
                    is_first && kept.provisional_ttl.is_none() && is_lost,
                    Milestone::LostEntryRenewed,
                );
                self.events.note(kept.session != lease.session, Milestone::LeftSession);
                continue;
            }
            let has_object = self.config.program(writer).has_ticket_objects;
            let event = match after.record.history_entry(lease.id).map(|tenure| &tenure.ended) {
                Some(EndReason::Expired) if is_first => Milestone::FirstLeaseTaken,
                Some(EndReason::Expired) if lease.session.is_some() => {
                    Milestone::TakenFromEndedSession
                }
                Some(EndReason::Abandoned) if has_object && is_first && guards.is_empty() => {
                    Milestone::ReturnedRemoved
                }
                Some(EndReason::Abandoned) => Milestone::AcquisitionUndone,
                _ => continue,
            };
            self.events.note(true, event);
        }
    }

    fn note_new_holders(&mut self, state: &State, writer: u8, before: &Body, after: &Body) {
        let (old, new) = (&before.record, &after.record);
        let holds = |body: &Body| {
            body.calls[..body.record.holders.len()].iter().any(|it| it.process == writer)
        };
        for (_, call) in
            new.holders.iter().zip(&after.calls).filter(|(it, _)| old.entry(it.id).is_none())
        {
            if call.process == writer {
                let Some(last) = new.history.last() else { continue };
                self.events.note(
                    new.kind == Kind::Once && last.ended == EndReason::Released,
                    Milestone::Retried,
                );
                let was_handed_on = !self.is_quorum() && state.past.granted > Some(last.token);
                self.events.note(was_handed_on, Milestone::AcquiredAfterHandoff);
                continue;
            }
            let event = match (holds(before), holds(after)) {
                (true, true) => Milestone::AdmittedByDowngrade,
                (true, false) => Milestone::HandedOver,
                (false, _) => Milestone::AdmittedByWaiter,
            };
            self.events.note(true, event);
            self.events.note(state.process(call.process).life > 0, Milestone::HandedToDeadWaiter);
            let is_lost = self.judge(state, call.process).held_session().is_none();
            self.events.note(is_lost && state.waits(call.process), Milestone::AdmittedTooLate);
        }
    }
}
