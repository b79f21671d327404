//! [`Leadership`]: the guard of an elected candidate.

use std::sync::Arc;
use std::time::Duration;

use crate::lease::guard::{LockGuard, ReleaseOutcome, lost};
use crate::lease::state::{LeasePhase, LossReason};
use crate::primitives::election::health::ActiveTerm;
use crate::types::error::{Error, Result, shut_down};
use crate::types::token::FencingToken;

/// The right to lead. The library renews it in the background.
///
/// If a renewal fails, the leadership ends *before* another candidate can be elected. Then
/// [`is_leader`](Self::is_leader) turns false, [`lost`](Self::lost) completes, and [`run`](Self::run) drops
/// its work.
///
/// Dropping it resigns in the background. [`Store::shutdown`](crate::Store::shutdown) also resigns, and waits
/// for it.
#[derive(Debug)]
#[must_use = "dropping it resigns"]
pub struct Leadership {
    pub(super) guard: LockGuard,
    pub(super) _active: Arc<ActiveTerm>,
}

impl Leadership {
    /// The term: the lock's fencing token, larger than each earlier leader's. A receiver that keeps the
    /// largest term and refuses smaller ones obeys no former leader.
    pub fn term(&self) -> FencingToken {
        self.guard.token()
    }

    /// Whether this is the leader now, by this process's clocks. Once false, it stays false.
    pub fn is_leader(&self) -> bool {
        self.guard.is_held()
    }

    /// The time for which the leadership certainly lasts without a renewal. Zero once it has ended.
    pub fn remaining(&self) -> Duration {
        self.guard.remaining()
    }

    /// Completes with the reason when the leadership is lost. Never completes after a resignation.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn lost(&self) -> impl Future<Output = LossReason> + Send + 'static {
        self.guard.lost()
    }

    /// The lock's guard, for fenced writes, warnings and another payload.
    pub fn guard(&self) -> &LockGuard {
        &self.guard
    }

    /// Runs `work` while this is the leader. The end of the leadership drops the work at once.
    ///
    /// # Errors
    /// - [`Lost`](crate::ErrorKind::Lost): the leadership was lost before the work was done.
    /// - [`ShutDown`](crate::ErrorKind::ShutDown): a shutdown of the store ended it.
    ///
    /// # Cancel safety
    /// Dropping the future drops the work; the leadership stays.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let output = tokio::select! {
            biased;
            error = self.ended() => return Err(error),
            output = work => output,
        };
        // Work that never yields can outlive the lease.
        if self.is_leader() { Ok(output) } else { Err(self.ended().await) }
    }

    /// Resigns, with one write. The next candidate that polls is elected.
    ///
    /// # Errors
    /// The store refused the write, for example because credentials were withdrawn. The leadership expires.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the resignation.
    pub async fn resign(self) -> Result<ReleaseOutcome> {
        self.guard.release().await
    }

    /// Completes with the reason when the leadership has ended.
    async fn ended(&self) -> Error {
        let mut watch = self.guard.watch();
        loop {
            match watch.status().phase {
                LeasePhase::Lost(reason) => return lost(&reason),
                LeasePhase::Released => return shut_down(),
                LeasePhase::Held | LeasePhase::AtRisk => drop(watch.changed().await),
            }
        }
    }
}
