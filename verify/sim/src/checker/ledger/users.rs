//! The calls and guards of users, and the authors of writes.

use std::sync::Arc;
use std::time::Duration;

use leaselock::inspect::Owner;
use leaselock::{ErrorKind, HolderId, LeaseStatus, LeaseWatch};
use proto::record::{self, HolderEntry};

use super::keys::WorkCall;
use crate::clock::Time;
use crate::plan::faults::breaks_now;

/// One call that acquires a lock.
#[derive(Debug)]
pub(crate) struct TrackedCall {
    pub(crate) lock: usize,
    pub(crate) process: usize,
    pub(crate) incarnation: u32,
    pub(crate) user: usize,
    pub(crate) mode: Mode,
    /// The same call's number for the other lock, if it acquires two.
    pub(crate) with: Option<usize>,
    /// Whether a hold limit applies. A lock that is lost to its limit expires instead of being
    /// released.
    pub(crate) limited: bool,
    /// The group that it shares a lease with.
    pub(crate) group: Option<HandoffGroup>,
    /// Set if it asks for the work of a key.
    pub(crate) work: Option<WorkCall>,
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
    /// `acquire`, dropped before it ends.
    Dropped,
}

/// Result of a call that acquires nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Another user holds the lock.
    Held,
    /// The work is done.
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

/// The call behind an acquisition.
pub(crate) fn call_of(owner: &Owner) -> Option<usize> {
    owner.label.strip_prefix('c').and_then(|number| number.parse().ok())
}

/// The users of one opened store. They share leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HandoffGroup {
    pub(crate) process: usize,
    pub(crate) incarnation: u32,
    pub(crate) handle: usize,
}

impl HandoffGroup {
    /// Owner label in the record. All users of the group have the same, because hand-offs need
    /// equal owners.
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

/// One guard.
#[derive(Debug)]
pub(crate) struct TrackedGuard {
    pub(crate) lock: usize,
    pub(crate) process: usize,
    pub(crate) user: usize,
    pub(crate) id: HolderId,
    /// When its holder got it. An entry that came into the record later is not its own.
    pub(crate) began: Time,
    pub(crate) ttl: Duration,
    pub(crate) observer: Observer,
    pub(crate) status: LeaseStatus,
    /// Whether the guard has ended.
    pub(crate) over: bool,
    /// Whether it has ever reported that it is not held.
    pub(crate) said_lost: bool,
    /// Whether its holder has begun to release it.
    pub(crate) releasing: bool,
    /// Whether its holder has marked it as failed.
    pub(crate) has_failed: bool,
    pub(crate) last_check: usize,
    /// The share of the lock that its holder relies on.
    pub(crate) claim: Claim,
    /// Whether its holder waits for the result of a downgrade.
    pub(crate) busy: bool,
    /// Token of a guard whose lease was handed on.
    pub(crate) handoff_token: Option<u64>,
}

/// How the checker follows the status of a guard.
#[derive(Debug)]
pub(crate) enum Observer {
    /// The library updates this watch, and the checker takes each change from it.
    Watch(LeaseWatch),
    /// A guard under a ticket follows the ticket's lease, so the checker polls its status.
    Polled(Arc<LeaseWatch>),
}

/// Author of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Writer {
    pub(crate) process: usize,
    pub(crate) incarnation: u32,
    /// Whether it is an operator, who breaks leases.
    pub(crate) operator: bool,
    /// When it sent the write.
    pub(crate) sent: Time,
}

impl Writer {
    /// Whether it may remove this entry while its holder trusts it. Guarantee 1 in `docs/concepts/guarantees.md` makes
    /// an exception where "the lock is free at once", as with `--now` or "a lease that nothing renews".
    pub(crate) fn may_free(self, lease: &HolderEntry) -> bool {
        // The write by which a waiter leaves its ticket comes before its hold.
        let has_renewed = lease.renewals > lease.first_renewals.unwrap_or(0);
        let is_renewed = lease.ticket.is_some() || lease.renews_at.is_some() || has_renewed;
        self.operator && (breaks_now(self.process) || !is_renewed)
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
