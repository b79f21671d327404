//! The checker's state for users' calls and guards, and for the sender of each write.
//!
//! The [*checker*](crate::checker) watches a simulated run and reports violations of the library's
//! guarantees. It compares the writes that the store applies with what the library tells its users.
//!
//! A *user* is a simulated task that calls the library, as an application would. A process can run
//! several users. The checker keeps a [`TrackedCall`] for each call that tries to acquire a lock,
//! and a [`TrackedGuard`] for each guard that a user receives.
//!
//! An *incarnation* is one lifetime of a process, from a start until it crashes or shuts down. A
//! restarted process keeps its process number, but gets a new incarnation number. A call records
//! both, so the checker can tell that its caller is gone even after the process has restarted.

use std::sync::Arc;
use std::time::Duration;

use leaselock::inspect::Owner;
use leaselock::{ErrorKind, HolderId, LeaseStatus, LeaseWatch};
use proto::record;

use super::keys::WorkCall;
use crate::clock::Time;
use crate::plan::faults::breaks_now;

/// One call that tries to acquire a lock.
#[derive(Debug)]
pub(crate) struct TrackedCall {
    pub(crate) lock: usize,
    pub(crate) process: usize,
    pub(crate) incarnation: u32,
    pub(crate) user: usize,
    pub(crate) mode: Mode,
    /// If the call acquires two locks, its call number for the other lock.
    pub(crate) paired_call: Option<usize>,
    /// Whether a hold limit applies. A lease that is lost to this limit expires instead of being
    /// released.
    pub(crate) limited: bool,
    /// The hand-off group that the call shares a lease with.
    pub(crate) group: Option<HandoffGroup>,
    /// Set if the call asks to run a key's work.
    pub(crate) work: Option<WorkCall>,
    /// The share of the lock that the call asks for.
    pub(crate) claim: Claim,
    pub(crate) began: Time,
    pub(crate) state: CallState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallState {
    Pending,
    Acquired(HolderId),
    GivenUp(Time),
    Dead,
}

/// How a user acquires a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// `acquire`.
    Forever,
    /// `try_acquire`.
    Once,
    /// `acquire_timeout`.
    Until,
    /// `acquire`, with the future dropped before it completes.
    Dropped,
}

/// The outcome of a call that didn't acquire anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Another user holds the lock.
    Held,
    /// The work is already done.
    Done,
    /// The work may not run, for a reason that the checker has confirmed.
    Refused,
    /// The caller dropped the future.
    Dropped,
    /// The call failed.
    Failed(ErrorKind),
}

impl Outcome {
    pub(crate) fn of_error(error: &leaselock::Error) -> Self {
        match error.kind() {
            ErrorKind::Busy => Self::Held,
            kind => Self::Failed(kind),
        }
    }
}

/// Returns the number of the call that made an acquisition, parsed from its owner label.
pub(crate) fn call_of(owner: &Owner) -> Option<usize> {
    owner.label.strip_prefix('c').and_then(|number| number.parse().ok())
}

/// The users of one opened store, who can hand leases off to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HandoffGroup {
    pub(crate) process: usize,
    pub(crate) incarnation: u32,
    pub(crate) handle: usize,
}

impl HandoffGroup {
    /// Returns the owner label for the record. All users in a group have the same label, because a
    /// hand-off requires equal owners.
    pub(crate) fn label(self) -> String {
        format!("s{}.{}.{}", self.process, self.incarnation, self.handle)
    }

    pub(crate) fn of(owner: &Owner) -> Option<Self> {
        let mut numbers = owner.label.strip_prefix('s')?.split('.');
        let process = numbers.next()?.parse().ok()?;
        let incarnation = numbers.next()?.parse().ok()?;
        let handle = numbers.next()?.parse().ok()?;
        Some(Self { process, incarnation, handle })
    }
}

/// A guard, as the checker tracks it.
#[derive(Debug)]
pub(crate) struct TrackedGuard {
    pub(crate) lock: usize,
    pub(crate) process: usize,
    pub(crate) user: usize,
    pub(crate) id: HolderId,
    /// When the holder received the guard. An entry that joined the record later isn't this
    /// guard's.
    pub(crate) began: Time,
    pub(crate) ttl: Duration,
    pub(crate) observer: Observer,
    pub(crate) status: LeaseStatus,
    /// Whether the guard has ended.
    pub(crate) over: bool,
    /// Whether the guard has ever reported that it isn't held.
    pub(crate) said_lost: bool,
    /// Whether the holder has started to release the lock.
    pub(crate) releasing: bool,
    /// Whether the holder has marked the guard as failed.
    pub(crate) has_failed: bool,
    pub(crate) last_check: usize,
    /// The share of the lock that the holder relies on.
    pub(crate) claim: Claim,
    /// Whether the holder is waiting for the result of a downgrade.
    pub(crate) busy: bool,
    /// The guard's token, if its lease is shared by hand-off.
    pub(crate) handoff_token: Option<u64>,
}

/// How the checker follows the status of a guard.
#[derive(Debug)]
pub(crate) enum Observer {
    /// The library updates this watch, and the checker reads each change from it.
    Watch(LeaseWatch),
    /// A guard under a ticket follows the ticket's lease, so the checker polls its status.
    Polled(Arc<LeaseWatch>),
}

/// The sender of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Writer {
    pub(crate) process: usize,
    pub(crate) incarnation: u32,
    /// Whether the sender is an operator, who breaks leases.
    pub(crate) operator: bool,
    /// When the write was sent.
    pub(crate) sent: Time,
}

impl Writer {
    /// Whether this writer may remove a lease while its holder still trusts it.
    ///
    /// Guarantee 1 in `docs/concepts/guarantees.md` makes an exception for a break with `--now`.
    pub(crate) fn may_free(self) -> bool {
        self.operator && breaks_now(self.process)
    }
}

/// The share of a lock that a holder relies on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim {
    pub(crate) mode: record::Mode,
    pub(crate) permits: u32,
}

impl Claim {
    pub(crate) const ALONE: Self = Self { mode: record::Mode::Exclusive, permits: 1 };
}
