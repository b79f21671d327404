//! The interface that every competitor implements.

use anyhow::Result;
use async_trait::async_trait;

use crate::requests::Requests;

/// One process's connection to a lock service.
#[async_trait]
pub trait LockClient: Send + Sync {
    /// Waits for the lock and acquires it.
    async fn lock(&self, name: &str) -> Result<Box<dyn HeldLock>>;

    /// Whether dropping a `lock` future leaves nothing behind: no half-sent request, and no
    /// orphaned lock.
    fn lock_is_cancel_safe(&self) -> bool {
        false
    }

    /// Returns this process's store requests so far, or `None` if the client doesn't count them.
    fn requests(&self) -> Option<Requests> {
        None
    }
}

/// A lock that this process holds.
#[async_trait]
pub trait HeldLock: Send + Sync {
    /// Releases the lock, and waits for the server's confirmation.
    async fn unlock(self: Box<Self>) -> Result<()>;
}
