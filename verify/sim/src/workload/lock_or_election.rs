//! A common interface for a lock and the election of the same name.
//!
//! Both use the same record, so a leader and a holder must exclude each other. These wrappers let
//! one workload drive either, and let the checker treat a leadership as a guard.

use std::ops::Deref;
use std::time::Duration;

use leaselock::election::{Election, Leadership};
use leaselock::{Lock, LockGuard, ReleaseOutcome, Result};

/// A lock to acquire, or an election to win.
pub(super) enum LockOrElection {
    Lock(Box<Lock>),
    Election(Box<Election>),
}

/// A held lock, or a leadership.
pub(super) enum AnyGuard {
    Lock(LockGuard),
    Leadership(Leadership),
}

impl LockOrElection {
    pub(super) async fn acquire(&self) -> Result<AnyGuard> {
        match self {
            Self::Lock(lock) => lock.acquire().await.map(AnyGuard::Lock),
            Self::Election(election) => election.campaign().await.map(AnyGuard::Leadership),
        }
    }

    pub(super) async fn try_acquire(&self) -> Result<AnyGuard> {
        match self {
            Self::Lock(lock) => lock.try_acquire().await.map(AnyGuard::Lock),
            Self::Election(election) => election.try_campaign().await.map(AnyGuard::Leadership),
        }
    }

    pub(super) async fn acquire_timeout(&self, limit: Duration) -> Result<AnyGuard> {
        match self {
            Self::Lock(lock) => lock.acquire_timeout(limit).await.map(AnyGuard::Lock),
            Self::Election(election) => {
                election.campaign_timeout(limit).await.map(AnyGuard::Leadership)
            }
        }
    }
}

impl AnyGuard {
    pub(super) async fn release(self) -> Result<ReleaseOutcome> {
        match self {
            Self::Lock(guard) => guard.release().await,
            Self::Leadership(leadership) => leadership.resign().await,
        }
    }
}

impl Deref for AnyGuard {
    type Target = LockGuard;

    fn deref(&self) -> &LockGuard {
        match self {
            Self::Lock(guard) => guard,
            Self::Leadership(leadership) => leadership.guard(),
        }
    }
}
