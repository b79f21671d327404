//! What must hold after every write and in every state.

described! {
    /// A property that always holds.
    Invariant {
        HolderIsAlone: "an exclusive holder is alone",
        PermitsWithinLimit: "held permits stay within the limit",
        EntryIsInRecord: "a guard's entry is in the record",
        NoneContinuesAfterAnother: "no holder continues after another",
        TokensRise: "tokens rise",
        CounterNeverFalls: "a record's counter never decreases",
        LeftNeverReturns: "an entry that left never returns",
        AbandonedStaysOut: "an abandoned acquisition never gets the lock",
        OwnWriteIsNoRival: "no process takes its own write for a rival's",
        OwnWritesRecognised: "a process recognises its own writes",
        LostStaysLost: "a lost lease stays lost",
        GuardsLearnTheirEnd: "the machine forgets no guard that is in use",
        MachineRests: "no machine spins",
        WaitsEnd: "each entry delays waiters for a bounded time",
        OneResult: "at most one result is recorded",
        ResultStays: "a result stays in the record",
        OnlyTheRunRecords: "only the run in the record records a result",
        RecordedIsInRecord: "a result reported recorded is in the record",
        RefusedIsNeverRecorded: "a result reported refused is never recorded",
        ReportedIsInRecord: "a reported result is the one in the record",
        FinishedWorkRests: "no process runs finished work",
        SessionStaysEnded: "an ended session never opens again",
        EndedSessionNotTrusted: "no process trusts an ended session",
        NoWaiterPassed: "no holder passes a live waiter",
        OnlyDeadRemoved: "an entry is only removed after its session",
        TicketsAreClosed: "no ticket is renewed for nobody",
        MarkedEndsAsBroken: "a marked entry ends as broken",
        OneMajority: "one holds a majority at a time",
        HolderHasLastToken: "the holder has the last token",
        OneToken: "an acquisition has one token",
        UndisturbedRoundWins: "an undisturbed round is won",
    }
}
