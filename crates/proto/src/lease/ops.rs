//! The operations that a guard can request while it holds a lease, and the ways it can release one.

use std::sync::Arc;

use serde::Serialize;

use crate::lease::config::LeaseConfig;
use crate::record::{Explanation, Payload};

/// An operation on a held lease.
#[derive(Clone, Debug, PartialEq)]
pub enum LeaseOp {
    /// Renews the lease now. If a payload is given, the same write replaces the record's payload.
    Renew(Option<Box<Payload>>),
    /// Renews the lease now, switching to this config's longer TTL. Only used for queue tickets.
    Extend(Arc<LeaseConfig>),
    /// Checks with the store that the holder's entry is still in the record.
    Confirm,
    /// Downgrades the writer of a read-write lock to a reader.
    Downgrade,
    /// Stops automatic renewals so that the lease can be detached. The reply is sent once no write
    /// is in flight.
    StopRenewals,
}

/// How a guard releases its lease, which determines what the lock's history records.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum ReleaseKind {
    /// An ordinary release.
    #[default]
    Release,
    /// Records in the history that the work failed or was interrupted.
    Explained(Box<Explanation>),
    /// Releases a lease that was never used for any work. The next holder skips this hold when it
    /// looks up how the previous one ended.
    Abandon,
}

impl ReleaseKind {
    /// Returns `Explained` if there is an `explanation`, and an ordinary release otherwise.
    pub fn after(explanation: Option<Explanation>) -> Self {
        explanation.map_or(Self::Release, |explanation| Self::Explained(Box::new(explanation)))
    }
}

/// The outcome of releasing a lease that was still held.
///
/// Releasing a lost lease fails with [`Lost`](crate::ErrorKind::Lost) instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ReleaseOutcome {
    /// The lock is free.
    Released,
    /// The store refused the release or didn't confirm it in time. The lock becomes free no later
    /// than when the lease expires.
    Unconfirmed,
}
