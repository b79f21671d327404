//! Mutants are deliberate bugs that test the model itself. Each one must violate an invariant.
//!
//! The production state machine has no switches for injecting bugs. Instead, a mutant tampers with
//! the machine's inputs or outputs, so that the process behaves as if it had the bug. For example,
//! shortening the TTL in a record that a contender reads has the same effect as omitting the
//! contender's safety margin.

/// A mistake that other implementations have made, or that is easy to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// A process believes every refusal of a write, instead of reading the record back.
    NoReadBack,
    /// A lease is measured from the response to its write.
    DeadlineFromResponse,
    /// A contender waits only for the TTL, with no margin.
    NoContenderMargin,
    /// A holder trusts its lease for the whole TTL, with no margin.
    NoHolderMargin,
    /// All writes of an acquisition have the same nonce.
    NonceReused,
    /// A release deletes the record.
    ReleaseByDelete,
    /// A renewal that finds no record creates one.
    RenewalRecreates,
    /// A contender's timer starts when it sends the read.
    TimerFromSend,
    /// A renewal doesn't restart a contender's timer.
    TimerNotReset,
    /// A holder trusts its lease until the store acknowledges the release.
    TrustedUntilAcknowledged,
    /// A new record starts from token 1.
    TokenReset,
    /// A pruner deletes the record unconditionally, whatever its version is by then.
    PlainDelete,
    /// A pruner doesn't compare the counter with the store's time.
    CounterNotTested,
    /// A process that finds another process's late creation doesn't lift its counter.
    NoLift,
    /// An acquisition uses its entry in a late creation, instead of starting over.
    NoAbandon,
    /// A creator relies on its new record without reading it back, however late the response is.
    NoSecondRead,
    /// Equal contents have equal ETags.
    ETagReused,
    /// The store ignores If-Match.
    IfMatchIgnored,
    /// A contender trusts the store's clock without a margin.
    NoStoreClockMargin,
    /// A process abandons an acquisition and ignores its ambiguous write.
    AmbiguousWriteIgnored,
    /// A late response to a renewal revives a lost lease.
    LateAnswerRevives,
    /// An overdue holder continues because a read shows its entry.
    ReadRevives,
    /// A renewal extends the lease even though it got no response.
    ExtendedWithoutAnswer,
    /// A contender forgets the time of its first write when the store refuses a later one.
    FirstWriteForgotten,
    /// An acquisition keeps its id, even though its entry may have been written and then removed.
    IdKept,
    /// A run records its result even though another run holds the record.
    ResultOfAnotherRun,
    /// A run repeats work whose result is already in the record.
    ResultIgnored,
    /// A result expires by the store's clock without a margin.
    NoRetentionMargin,
    /// A hand-off keeps the old token.
    TokenNotAdvanced,
    /// A hand-off uses tokens whose reservation is not in the record.
    TokensNotReserved,
    /// A hand-off treats a lost lease as held.
    HandedOnAfterLoss,
    /// A lease is measured from the time of its hand-off.
    LeaseRestartedByHandoff,
    /// A contender takes over from an expired ticket without ending it.
    TicketNotEnded,
    /// A contender ends a ticket that may have been renewed since it was last read.
    EndedUnconditionally,
    /// A renewal re-creates an ended ticket.
    RenewalRevives,
    /// A new holder doesn't check its ticket, and measures its lease from its entry.
    EnteredUnverified,
    /// A ticket has no lease, and stays valid after it has been ended.
    TicketWithoutLease,
    /// A reader ignores waiting writers.
    ReaderPasses,
    /// A release hands the lock over without a new token.
    ReleasedWithoutToken,
    /// The record counts one permit for every holder.
    OnePermitEach,
    /// A waiter that gives up leaves its ticket in the queue.
    TicketLeft,
    /// A process stops trying to remove its entry after a write fails or gets no response.
    CleanupNotRetried,
    /// An admitted waiter measures its lease from the read that showed the entry.
    MeasuredFromRead,
    /// An admitted waiter counts a ticket renewal that came after it read its entry.
    LaterRenewalCounts,
    /// A ticket is used even though creating it took half of its TTL or more.
    SlowCreationUsed,
    /// A ticket's owner relies on the long TTL as soon as it has requested the extension.
    ExtensionBelieved,
    /// A late renewal extends a ticket that has never been renewed before.
    NewTicketContinued,
    /// A ticket that a listing shows as expired is deleted without first being read and ended.
    DeletedUnread,
    /// An ended shared ticket is deleted, even though a late renewal would re-create it.
    RemovedWhereUpdatesCreate,
    /// A holder deletes its ticket when its lease is broken, even though it may still be working.
    LostTicketDeleted,
    /// A ticket that is missing from the last listing counts as deleted, without a read to confirm
    /// it.
    ListingIsProof,
    /// An entry reuses its ticket's id, regardless of its token.
    TicketsOwnId,
    /// A contender ignores the count of acquisitions that haven't listed the queue.
    UnlistedTurnsIgnored,
    /// A contender ignores priority tickets.
    PriorityIgnored,
    /// A break removes the entry instead of waiting for its holder.
    FreedAtOnce,
    /// The operator marks the entry as broken before writing the break to its ticket.
    MarkedFirst,
    /// Ticket renewals keep extending the deadline of a broken entry.
    DeadlineMoved,
    /// A contender proposes a token after reading only one quorum member.
    NoReadPhase,
    /// One vote short of a majority is enough to win.
    MinorityCounts,
    /// A member votes for a token that it has already issued.
    IssuedTokenCounts,
    /// A vote counts even though its lease ended before the response arrived.
    LateVoteCounts,
    /// The entries from a lost round are left in place, and count in the next round.
    RoundNotUndone,
    /// A late join removes a live holder.
    RepairRemovesHolder,
    /// A late join issues another token.
    RepairIssuesToken,
    /// A late join sets the member's counter to the acquisition's token.
    RepairLowersCounter,
    /// A lease that lost its majority continues when it regains one.
    RepairRevives,
}
