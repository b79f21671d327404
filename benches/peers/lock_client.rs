//! The interface that every competitor implements.

use anyhow::Result;
use async_trait::async_trait;

use crate::requests::Requests;

/// One process's connection to a lock service.
#[async_trait]
pub trait LockClient: Send + Sync {
    /// Waits for the lock and acquires it.
    async fn lock(&self, name: &str) -> Result<Box<dyn HeldLock>>;

    /// Whether a dropped call of `lock` leaves nothing behind: no request that is half sent, and no
    /// lock without a holder.
    fn lock_is_cancel_safe(&self) -> bool {
        false
    }

    /// The requests of this process to its store, if they are counted.
    fn requests(&self) -> Option<Requests> {
        None
    }
}

/// A lock that this process holds.
#[async_trait]
pub trait HeldLock: Send + Sync {
    /// Releases the lock and waits until the server has confirmed that.
    async fn unlock(self: Box<Self>) -> Result<()>;
}
