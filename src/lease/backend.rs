//! The interface between a guard and whatever sends its requests.
//!
//! A guard never talks to the store. It submits a [`GuardCommand`] to its [`LeaseBackend`], which
//! does the work in a task of the library and replies through a channel. That is why dropping a
//! guard's future never abandons a write half-way (hazard H16), and why every kind of lock can use
//! the same guard.

use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use tokio::sync::oneshot;

use crate::lease::options::LeaseConfig;
use crate::record::{Explanation, Payload};
use crate::runtime::tasks::Spawn;
use crate::types::error::Result;

/// Executes the commands of a guard. There is one for a lease in a single record, and one for a
/// quorum.
pub(crate) trait LeaseBackend: fmt::Debug + Send + Sync {
    /// Starts a command, and returns without waiting for it.
    ///
    /// This must work outside any runtime, because a guard can be dropped anywhere (hazard H15). A
    /// backend that no longer has the lease drops the command, which closes its reply channel.
    /// `spawn` only affects speed, and a backend may ignore it.
    fn submit(self: Arc<Self>, command: GuardCommand, spawn: Spawn);

    /// Tells the backend that a guard has ended without a release, because its lease was lost.
    ///
    /// That matters for an overdue lease, which is lost only by that end. A late renewal may still
    /// continue its ticket, which would then keep its entry forever (hazard H36). And
    /// a quorum keeps its remaining members until the work has stopped.
    fn handle_loss(&self) {}

    /// Whether the lease belongs to this guard alone, so that another process can resume it. That
    /// is not so if a ticket renews it, or if it may be handed off. The default is for quorums,
    /// which have no single entry of their own to resume.
    fn can_detach(&self) -> bool {
        false
    }

    /// Whether the lease was acquired for the writer of a read-write lock, which alone can be
    /// downgraded.
    fn is_writer(&self) -> bool {
        false
    }

    /// Whether work of `once` runs under the lease, which must then last until its outcome is known.
    fn is_run_of_once(&self) -> bool {
        false
    }
}

/// What a guard asks of its backend, with the channel for the reply.
pub(crate) enum GuardCommand {
    /// An operation during the hold.
    Op(LeaseOp, oneshot::Sender<Result<()>>),
    /// Ends the hold. It has no channel if nobody waits, as when the guard is dropped.
    Release(ReleaseKind, Option<oneshot::Sender<Result<ReleaseOutcome>>>),
}

/// An operation on a lease that is held.
#[derive(Clone, Debug, PartialEq)]
#[cfg_attr(not(feature = "__internals"), allow(unreachable_pub))]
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
#[cfg_attr(not(feature = "__internals"), allow(unreachable_pub))]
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
    pub(crate) fn after(explanation: Option<Explanation>) -> Self {
        explanation.map_or(Self::Release, |explanation| Self::Explained(Box::new(explanation)))
    }
}

/// How the release of a lease ended that was held until then. The release of a lost lease fails
/// with [`Lost`](crate::ErrorKind::Lost) instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ReleaseOutcome {
    /// The lock is free.
    Released,
    /// The store did not confirm the release in time. The lock becomes free when the lease expires,
    /// at the latest.
    Unconfirmed,
}
