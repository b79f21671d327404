//! A witness of a holder's death ends its lease before its time.

use std::sync::Arc;

use crate::acquire::AcquireRequest;
use crate::lease::cleanup::forget;
use crate::primitives::lock::Lock;
use crate::primitives::once::Once;
use crate::primitives::rewrite::{Found, rewrite_at};
use crate::protocol::lock;
use crate::record::key;
use crate::runtime::mutex::Mutex;
use crate::types::error::{ErrorKind, Result};
use crate::types::holder::HolderId;

/// With the pauses between them, about ten seconds.
const ATTEMPTS: usize = 12;

impl Lock {
    /// Ends the entries of `LeaseWatch::holders` as `expired`, in any lock or semaphore of this name, and deletes
    /// their sessions. **The caller vouches that their process has stopped all its work, and has not begun a release.**
    ///
    /// # Errors
    /// The store refuses, or does not answer. The lease then expires by itself.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the writes.
    #[doc(hidden)]
    pub async fn expire(&self, holders: &[HolderId]) -> Result<()> {
        expire(&self.target, holders.to_vec()).await
    }
}

impl Once {
    /// As `Lock::expire`.
    #[doc(hidden)]
    pub async fn expire(&self, holders: &[HolderId]) -> Result<()> {
        expire(&self.target, holders.to_vec()).await
    }
}

async fn expire(target: &AcquireRequest, holders: Vec<HolderId>) -> Result<()> {
    let (client, name) = (Arc::clone(&target.client), target.name.clone());
    let key = key::key_of(target.kind, client.store.prefix(), &name)?;
    let work = async move {
        let session = Mutex::new(None);
        let decide = |found: Found<'_>, nonce, now| {
            let Ok(Some(found)) = found else { return Ok(None) };
            let is_dead = |id| holders.contains(&id);
            let dead = found.holders.iter().find(|it| is_dead(it.session.unwrap_or(it.id)));
            let dead = dead.inspect(|lease| *session.lock() = lease.session);
            Ok(dead.map(|lease| lock::expire(found, lease.id, nonce, now)))
        };
        let (clock, mut backoff) = (client.store.clock(), client.store.backoff());
        for attempt in 1.. {
            match rewrite_at(&client, &key, &name, decide).await {
                Ok(_) => break,
                Err(error) if error.kind() == ErrorKind::Unavailable && attempt < ATTEMPTS => {
                    clock.sleep_until(clock.now().boot.plus(backoff.next())).await;
                }
                Err(error) => return Err(error),
            }
        }
        let session = *session.lock();
        if let Some(session) = session {
            forget(&client, &session.to_string()).await;
        }
        Ok(())
    };
    target.client.call(work).await
}
