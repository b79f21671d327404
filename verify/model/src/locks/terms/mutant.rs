//! Mutants: deliberate mistakes, each of which must break an invariant. They test the model itself.
//!
//! The state machine that ships has no switches for mistakes. A mutant therefore changes what the
//! machine receives or returns, so that the process behaves as if it had made the mistake. For
//! example, it shortens the TTL in a record that a contender reads, which has the effect of a
//! missing margin.

/// A mistake that others have made, or that is easy to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// A process believes every refusal of a write.
    NoReadBack,
    /// A lease is measured from the answer to its write.
    DeadlineFromResponse,
    /// A contender waits only for the TTL.
    NoContenderMargin,
    /// A holder trusts its lease for the whole TTL.
    NoHolderMargin,
    /// All writes of an acquisition have the same nonce.
    NonceReused,
    /// A release deletes the record.
    ReleaseByDelete,
    /// A renewal that finds no record creates one.
    RenewalRecreates,
    /// A contender's timer starts when it sends the read.
    TimerFromSend,
    /// A renewal does not restart a contender's timer.
    TimerNotReset,
    /// A holder trusts its lease until the store acknowledges the release.
    TrustedUntilAcknowledged,
    /// A new record starts from token 1.
    TokenReset,
    /// A pruner deletes whatever version the record has by then.
    PlainDelete,
    /// A pruner does not compare the counter with the store's time.
    CounterNotTested,
    /// Those who find the late creation of another process keep its counter.
    NoLift,
    /// An acquisition uses its entry in a late creation.
    NoAbandon,
    /// A creator relies on its record without a read, however late the answer is.
    NoSecondRead,
    /// Equal contents have equal ETags.
    ETagReused,
    /// The store ignores If-Match.
    IfMatchIgnored,
    /// A contender trusts the store's clock without a margin.
    NoStoreClockMargin,
    /// A process abandons an acquisition and ignores its ambiguous write.
    AmbiguousWriteIgnored,
    /// A late answer to a renewal revives a lost lease.
    LateAnswerRevives,
    /// An overdue holder continues because a read shows its entry.
    ReadRevives,
    /// A renewal without an answer extends the lease.
    ExtendedWithoutAnswer,
    /// A contender forgets the time of its first write when the store refuses a later one.
    FirstWriteForgotten,
    /// An acquisition keeps its id although its entry may have been in the record and removed.
    IdKept,
    /// A run records its result although another run holds the record.
    ResultOfAnotherRun,
    /// A run repeats work whose result is in the record.
    ResultIgnored,
    /// A result expires by the store's clock without a margin.
    NoRetentionMargin,
    /// A hand-off keeps the old token.
    TokenNotAdvanced,
    /// A hand-off uses tokens whose reservation is not in the record.
    TokensNotReserved,
    /// A hand-off treats a lost lease as held.
    HandedOnAfterLoss,
    /// A lease is measured from its hand-off.
    LeaseRestartedByHandoff,
    /// A contender takes over from an expired ticket without ending it.
    TicketNotEnded,
    /// A contender ends a ticket that may have been renewed since it was last read.
    EndedUnconditionally,
    /// A renewal re-creates an ended ticket.
    RenewalRevives,
    /// A new holder does not check its ticket, and its lease is measured from its entry.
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
    /// A process stops trying to remove its entry after a write has failed or got no answer.
    CleanupNotRetried,
    /// An admitted waiter measures its lease from the read that showed the entry.
    MeasuredFromRead,
    /// An admitted waiter counts a renewal of its ticket that came after it read its entry.
    LaterRenewalCounts,
    /// A ticket is used although its creation has taken half of its TTL or more.
    SlowCreationUsed,
    /// The owner of a ticket goes by its long TTL as soon as it has asked for that.
    ExtensionBelieved,
    /// A late renewal continues a ticket that has never been renewed.
    NewTicketContinued,
    /// A ticket that a listing shows as expired is deleted without being read and ended.
    DeletedUnread,
    /// An ended shared ticket is deleted although a late renewal would create it again.
    RemovedWhereUpdatesCreate,
    /// A holder deletes its ticket when its lease is broken, although it may still be working.
    LostTicketDeleted,
    /// A ticket that the last listing did not show counts as deleted, without a read.
    ListingIsProof,
    /// An entry has the id of its ticket, whatever its token.
    TicketsOwnId,
    /// A contender takes no notice of the acquisitions that have not listed the queue.
    UnlistedTurnsIgnored,
    /// A contender takes no notice of priority tickets.
    PriorityIgnored,
    /// The break removes the entry.
    FreedAtOnce,
    /// The operator marks the entry before it tells the ticket.
    MarkedFirst,
    /// Renewals of the ticket move the deadline of a broken entry.
    DeadlineMoved,
    /// A contender proposes a token after it has read only one member.
    NoReadPhase,
    /// One vote less than a majority is enough.
    MinorityCounts,
    /// A member votes for a token that it has issued before.
    IssuedTokenCounts,
    /// A vote counts although its lease ended before the answer arrived.
    LateVoteCounts,
    /// The entries of a lost round stay, and count in the next one.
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
