//! Milestones are interesting events, such as a takeover or a late write, that must occur on at
//! least one path.
//!
//! An invariant holds vacuously for a case that never arises. The search therefore records which
//! milestones it has reached on any path, and each world names one that it must reach.

use proto::protocol::expiry::ExpiryRule;

described! {
    /// A property that must hold on some path.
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
        TicketEnded: "expired ticket ended",
        EndRefused: "end of a renewed ticket refused",
        LateRenewalRefused: "renewal of an ended ticket refused",
        TakenFromEndedTicket: "taken over from an ended ticket",
        WaiterGaveUp: "waiter left the queue",
        AdmittedTooLate: "admitted after its ticket was lost",
        ReadTogether: "two readers at once",
        PermitsTogether: "two holders of permits at once",
        HandedOn: "handed on inside a process",
        HandedOnByRenewal: "handed on with tokens of a renewal",
        HandedOnWhileRenewing: "handed on during a renewal",
        AcquiredAfterHandoff: "acquired after hand-offs of another",
        TakenByStoreClock: "taken over by the store's clock",
        FoundReplaced: "ambiguous write was replaced",
        DuplicateRefused: "duplicate of a write refused",
        ReadInvalidated: "read invalidated by a write",
        SeveralIntents: "several intents in one write",
        WaiterHintSet: "waiter hint set",
        LeftTicket: "granted entry left its ticket",
        RenewedBeforeGrant: "a waiter renews before its grant",
        TicketOpened: "ticket opened",
        TicketFailed: "creation of a ticket failed",
        TicketReopened: "ended ticket opened again, and not used",
        TicketRenewed: "ticket renewed",
        TicketContinued: "ticket continued by a late renewal",
        TicketExtended: "ticket extended",
        ExtensionFailed: "extension of a ticket failed",
        TicketClosedByWrite: "ticket closed by a write",
        TicketBroken: "ticket removed by an operator",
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
        SeenUnannounced: "ticket without wanted_since listed",
        WrittenWithPriority: "written under a priority ticket",
        TwoPriorities: "two priority tickets at once",
        ReleasedBesidePriority: "released beside another's priority ticket",
        HeldBackByPriority: "contender with room lists a priority ticket",
        DeadPriorityRemoved: "dead priority ticket removed",
        BusyAfterRace: "told busy after a lost race",
        BusyAtDeadline: "told busy by a read after the deadline",
        RemovedForAnother: "expired entry removed by a later waiter",
        AcquiredUnlisted: "acquired with a ticket, but without a listing",
        QueueFromMoved: "start of the listings moved",
        TicketLeftBehind: "live ticket passed by the start of the listings",
        BrokenHolderWorks: "a broken holder works on",
        MajorityAcquired: "a majority acquired",
        VotesWithOneToken: "two contenders have votes with one token",
        VoteAfterRound: "a vote on its way after its round",
        HeldDespiteFailure: "a lock held although a member failed",
        HeldByOthersThanVoted: "held by other members than voted",
        JoinedBelowCounter: "joined below a member's counter",
    }
}

/// The set of milestones reached in one world, as a bitmask.
#[derive(Default)]
pub(crate) struct Milestones(u128);

impl Milestone {
    pub(crate) fn of_takeover(rule: ExpiryRule) -> Self {
        match rule {
            ExpiryRule::Observation => Self::TakenOver,
            ExpiryRule::StoreClock => Self::TakenByStoreClock,
        }
    }
}

impl Milestones {
    pub(crate) fn note(&mut self, happened: bool, milestone: Milestone) {
        self.0 |= u128::from(happened) << milestone as u32;
    }

    pub(crate) fn counts(&self) -> Vec<(&'static str, u64)> {
        (0..).zip(Milestone::TEXTS).map(|(bit, text)| (*text, (self.0 >> bit) as u64 & 1)).collect()
    }
}
