//! A witness of a holder's death ends its lease before its time.

use crate::driver::AcquireRequest;
use crate::lease::options::UNHURRIED;
use crate::machine::{Edit, Known};
use crate::primitives::lock::Lock;
use crate::primitives::once::Once;
use crate::protocol::lock;
use crate::record::{Kind, key};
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
        expire(&self.target, holders).await
    }
}

impl Once {
    /// As `Lock::expire`.
    #[doc(hidden)]
    pub async fn expire(&self, holders: &[HolderId]) -> Result<()> {
        expire(&self.target, holders).await
    }
}

async fn expire(target: &AcquireRequest, holders: &[HolderId]) -> Result<()> {
    let (record, holders, store) =
        (target.record()?, holders.to_vec(), target.client.store.clone());
    let (found, sessions) = std::sync::mpsc::channel();
    let decide = move |known: &Known, nonce, now| {
        let Some(record) = &known.record else { return Ok(None) };
        let dead = record.holders.iter().find(|it| holders.contains(&it.session.unwrap_or(it.id)));
        let _ = found.send(dead.and_then(|lease| lease.session));
        Ok(dead.map(|lease| lock::expire(record, lease.id, nonce, now)))
    };
    let work = async move {
        let (clock, mut backoff) = (store.clock(), store.backoff());
        for attempt in 1.. {
            match record.edit(Edit::UNHURRIED, decide.clone()).await {
                Ok(_) => break,
                Err(error) if error.kind() == ErrorKind::Unavailable && attempt < ATTEMPTS => {
                    clock.sleep_until(clock.now().boot.plus(backoff.next())).await;
                }
                Err(error) => return Err(error),
            }
        }
        let Some(session) = sessions.try_iter().flatten().next() else { return Ok(()) };
        // A session without a record has ended.
        let key = key::key_of(Kind::Session, store.prefix(), &session.to_string())?;
        store.delete(&key, UNHURRIED).await;
        Ok(())
    };
    target.client.call(work).await
}
