//! The steps that the search can take.
//!
//! This `Action` is unrelated to the state machine's type of the same name, which describes a
//! request to send.

use crate::locks::terms::address::{AcquisitionId, Address};

/// One step of the search. Unless noted otherwise, the first number identifies a process, and the
/// second is the index of one of its acquisitions or guards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Acquire(u8),
    /// Like `Acquire`, but the ticket's creation is applied without a response. Only used in
    /// `Config::opening`.
    AcquireUnheard(u8),
    /// Like `Acquire`, but the first write to the lock fails, so the process takes a ticket. The
    /// second write stays in flight. Only used in `Config::opening`.
    AcquireRefused(u8),
    /// A holder's renewal loses a series of races, and its next write stays in flight. Only used in
    /// `Config::opening`.
    RenewOutrun(u8),
    /// A holder releases, and the response to its listing stays in flight. Only used in
    /// `Config::opening`.
    ReleaseSlowly(u8),
    Cancel(u8, u8),
    Submit(u8, u8, u8),
    Exit(u8, u8, Ending),
    /// A waiter reads the record, because the record or the queue has changed.
    Poll(u8),
    /// A machine's timer fires. Delaying this step models a frozen process.
    Wake(Address),
    /// A process restarts, losing everything in its memory.
    Crash(u8),
    /// The request at this index takes the given step.
    Request(Address, u8, RequestStep),
    Quorum(u8, QuorumAction),
    /// A watchdog frees the lease of its crashed holder.
    Expire,
    /// An operator removes the holder's entry immediately.
    Break,
    /// An operator makes the next write of a break that waits for the holder to stop.
    Mark,
    Delete,
    /// A pruner reads the record at this quorum member, and may send a conditional delete.
    Prune(u8),
    /// The pruner's delete at this index reaches the store.
    DeleteArrives(u8),
    /// The record loses its history.
    Forget,
    /// The bystanders release the lock by deleting their ticket.
    Disperse,
    Tick,
}

/// How a guard ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Ending {
    Release,
    Abandon,
    Finish,
}

/// What happens next to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestStep {
    /// The request reaches the store, if it hasn't already, and the response arrives.
    Complete,
    Delay,
    /// The store performs the read now, but the response arrives later.
    Serve,
    /// The write is applied, but the response is late, lost or wrong.
    ApplyUnheard,
    /// The write is applied, and a duplicate stays in flight.
    ApplyTwice,
    /// A creation is refused, and a duplicate stays in flight.
    RefuseFirst,
    /// An outside process writes the record just before this write arrives.
    LoseRace,
    /// The sender reads the record back. If the record is unchanged, the write may still be
    /// applied.
    ReadBack,
    /// The sender gets no response, and can't read the record back either.
    TimeOut,
    /// The request fails, and definitely has no effect.
    Fail,
    /// The owner's attempt to delete its ticket has no effect, but writes may still succeed.
    RefuseDeletion,
    /// The listing omits this ticket.
    Omit(AcquisitionId),
    /// The listing shows this ticket as expired.
    Backdate(AcquisitionId),
}

/// A step of a quorum acquisition. The number identifies a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuorumAction {
    /// Checks whether the member is free. The first pre-vote starts a round.
    PreVote(u8),
    Vote(u8),
    Join(u8),
    /// The contender abandons its round, or releases the lock.
    End,
}
