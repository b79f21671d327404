//! Keeps lease writes from starving the updates and acquisitions of the same process.
//!
//! Only one write is in flight at a time, and lease writes normally go first. But in a busy service
//! some guard ends during every write, and a guard may also call `renew` in a loop, so updates and
//! acquisitions would never get to send a request. To prevent that, the leases *yield* to them:
//!
//! - after each of a guard's operations;
//! - after any other applied lease write, if the leases can spare the time and [`YieldLimiter`]
//!   allows it.
//!
//! ```text
//!  leases write ──► first round ──► acquisitions write ──► second round ──► leases write ──► …
//! ```
//!
//! In a *round*, the acquisitions decide in order of arrival, and those for which the lock has
//! capacity join one write. A reply can't be based on a write that may still fail, so the round
//! stops at the first caller that would be told "busy", or that needs a read or a query.
//!
//! Such an unfinished round is repeated once its write has finished. If releases came first, that
//! caller would take a freed permit after its deadline, the next round would stop at a later
//! caller, and an overloaded semaphore would never reject anyone. The round is repeated only once,
//! or releases would starve instead.
//!
//! Yielding only reorders requests that are allowed anyway, so a bug here can't give the lock a
//! second holder.

use std::time::Duration;

use crate::machine::in_flight::WriteSource;
use crate::storage::WriteOutcome;
use crate::types::time::BootTime;

/// While other processes also write the record, the leases yield only after this many writes. With
/// 4, two busy processes on the simulated S3 still rejected more callers than if they never
/// yielded.
pub(super) const LEASE_WRITES_PER_YIELD: u32 = 8;

/// How long after a conflict we assume that other processes are still writing the record.
///
/// A process that wins every race sees no sign of its competitors. On the simulated S3, that can
/// last about 3 s before their priority tickets make it pause.
pub(super) const CONTENTION_MEMORY: Duration = Duration::from_secs(5);

/// Whether updates and acquisitions may go ahead of releases that are due.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LeaseYield {
    #[default]
    Over,
    FirstRound,
    SecondRound,
}

impl LeaseYield {
    /// Returns the state that follows a round which was cut short.
    pub(super) fn after_unfinished_round(self) -> Self {
        match self {
            Self::FirstRound => Self::SecondRound,
            Self::SecondRound | Self::Over => Self::Over,
        }
    }
}

/// Limits how often the leases yield while other processes are competing for the record.
///
/// Yielding leads to more and smaller writes, sent back to back. Another process would then lose
/// every race, and tell its callers "busy" even though the lock has capacity.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct YieldLimiter {
    last_conflict: Option<BootTime>,
    /// The number of lease writes applied since the last write for an update or an acquisition.
    lease_writes: u32,
}

impl YieldLimiter {
    pub(super) fn on_write_finished(
        &mut self,
        source: WriteSource,
        outcome: &WriteOutcome,
        now: BootTime,
    ) {
        if let WriteOutcome::Conflict(_) = outcome {
            self.last_conflict = Some(now);
        }
        if source != WriteSource::Leases {
            self.lease_writes = 0;
        } else if let WriteOutcome::Applied(_) = outcome {
            self.lease_writes = self.lease_writes.saturating_add(1);
        }
    }

    pub(super) fn is_yield_due(&self, now: BootTime) -> bool {
        let is_alone = self.last_conflict.is_none_or(|at| now.since(at) >= CONTENTION_MEMORY);
        is_alone || self.lease_writes >= LEASE_WRITES_PER_YIELD
    }
}
