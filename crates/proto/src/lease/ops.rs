//! What a guard asks for during a hold, and how that hold ends.

use std::sync::Arc;

use serde::Serialize;

use crate::lease::config::LeaseConfig;
use crate::record::{Explanation, Payload};

/// An operation on a lease that is held.
#[derive(Clone, Debug, PartialEq)]
pub enum LeaseOp {
    /// Renews the lease now. With a payload, the same write also replaces the record's payload.
    Renew(Option<Box<Payload>>),
    /// Renews the lease now, and gives it the longer TTL of this config. Only tickets need that.
    Extend(Arc<LeaseConfig>),
    /// Asks the store whether the entry is still in the record.
    Confirm,
    /// Turns the writer of a read-write lock into a reader.
    Downgrade,
    /// Ends the automatic renewals, so that the lease can be detached. The reply comes once no
    /// write is in flight.
    StopRenewals,
}

/// How a guard gives up its lease. The kinds differ in what they leave in the record.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum ReleaseKind {
    /// An ordinary release.
    #[default]
    Release,
    /// A release that tells the lock's history that the work has failed or was interrupted.
    Explained(Box<Explanation>),
    /// The release of a lease that no work has used. The next holder skips this hold when it asks
    /// how the previous one ended.
    Abandon,
}

impl ReleaseKind {
    /// The release after work about which there is this to say, if anything.
    pub fn after(explanation: Option<Explanation>) -> Self {
        explanation.map_or(Self::Release, |explanation| Self::Explained(Box::new(explanation)))
    }
}

/// The outcome of releasing a lease that was still held. The release of a lost lease fails with
/// [`Lost`](crate::ErrorKind::Lost) instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ReleaseOutcome {
    /// The lock is free.
    Released,
    /// The store refused the release, or did not confirm it in time. The lock becomes free when the
    /// lease expires, at the latest.
    Unconfirmed,
}
