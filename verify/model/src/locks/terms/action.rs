//! The steps of the search.
//!
//! The `Action` of the library's machine is another type, which names a request to send.

use crate::locks::terms::address::{AcquisitionId, Address};

/// The first number is that of a process. The second one is the index of its acquisition or guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Acquire(u8),
    /// Only in an opening: the same, but the creation of its ticket is applied without an answer.
    AcquireUnheard(u8),
    /// Only in an opening: its first write of the lock fails, so that it takes a ticket, and its
    /// second stays on its way.
    AcquireRefused(u8),
    /// Only in an opening: a holder renews and loses race after race. Then a write stays on its way.
    RenewOutrun(u8),
    /// Only in an opening: a holder releases, and the answer to its listing stays on its way.
    ReleaseSlowly(u8),
    Cancel(u8, u8),
    Submit(u8, u8, u8),
    Exit(u8, u8, Ending),
    /// A waiter reads the record, because that or the queue has changed.
    Poll(u8),
    /// A timer runs a machine. Until then, its process is paused.
    Wake(Address),
    /// A process restarts without its memory.
    Crash(u8),
    /// With the index of the request.
    Request(Address, u8, Fate),
    Quorum(u8, QuorumAction),
    /// A watchdog frees the lease of its crashed holder.
    Expire,
    /// An operator removes the holder's entry.
    Break,
    /// An operator makes the next write of a break that waits.
    Mark,
    Delete,
    /// A pruner reads the record at this member, and may send a conditional delete.
    Prune(u8),
    /// With the index of such a delete.
    DeleteArrives(u8),
    /// The record forgets its history.
    Forget,
    /// The bystanders release, by deleting their ticket.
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
pub(crate) enum Fate {
    /// It reaches the store, if it has not yet, and the answer arrives.
    Complete,
    Delay,
    /// The store reads now, and the answer comes later.
    Serve,
    /// The write is applied, and the answer is late, lost or wrong.
    ApplyUnheard,
    /// The write is applied, and a duplicate of it stays on its way.
    ApplyTwice,
    /// A creation is refused, and a duplicate of it stays on its way.
    RefuseFirst,
    /// A stranger writes the record just before this write arrives.
    LoseRace,
    /// The sender reads its write back. If that shows no change, the write may still be applied.
    ReadBack,
    /// The sender gets no answer, and cannot read its write back.
    TimeOut,
    /// It certainly has no effect.
    Fail,
    /// The deletion of an own ticket has no effect, but writes may still succeed.
    RefuseDeletion,
    /// The listing misses this ticket.
    Omit(AcquisitionId),
    /// The listing shows this ticket as expired.
    Backdate(AcquisitionId),
}

/// The numbers are those of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuorumAction {
    /// The first pre-vote begins a round.
    PreVote(u8),
    Vote(u8),
    Join(u8),
    /// The contender gives up its round, or releases the lock.
    End,
}
