//! The requests of one operation on one object, with their common deadline.
//!
//! The hard part is a write that the store seems to have refused. A duplicate of it may have been
//! applied first, and others may have written since. So every write carries a random *write id* in
//! the object's metadata, in front of the ids of the writes before it. After a conflict, that list
//! shows whether ours was applied.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use object_store::path::Path;
use proto::protocol::fencing::{FencedWrite, outcome, was_erased};
use proto::record::WriteId;
use proto::storage::{RetryPolicy, Version, WriteOutcome};
use proto::types::backoff::Backoff;
use proto::types::error::{Error, ErrorKind, Result};
use tokio::sync::oneshot;

use crate::driver::client::Client;
use crate::fencing::errors::{conflict, erased};
use crate::storage::key;
use crate::storage::objects::{ConflictingObject, FencedObject, NewObject, Padding};
use crate::storage::{OnAbsence, RecordStore, Transfers};

/// How long an operation retries, not counting the transfer of a large object.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// A store, and how to send requests for its objects.
#[derive(Clone, Debug)]
pub(super) struct ObjectAccess {
    /// Runs the requests in tasks of the library, where they complete even if the caller drops its
    /// future.
    pub(super) client: Arc<Client>,
    pub(super) store: Arc<RecordStore>,
    /// The user's limit for a whole operation, with its retries and transfers.
    pub(super) timeout: Option<Duration>,
    /// Whether the user has promised that equal bodies get different ETags.
    pub(super) etags_are_unique: bool,
    /// Whether the user allows padding for content other than JSON.
    pub(super) allows_padding: bool,
}

impl ObjectAccess {
    fn padding(&self) -> Padding {
        if self.etags_are_unique {
            Padding::Unneeded
        } else if self.allows_padding {
            Padding::AnyContent
        } else {
            Padding::OnlyJson
        }
    }
}

/// The known outcome of a write.
pub(super) enum WriteResult {
    /// It was applied. The version is unknown if another write has already replaced it.
    Written(Option<Version>),
    /// It was not applied, and never will be. This is the current object.
    Refused(Option<FencedObject>),
}

/// One operation on one object.
#[derive(Debug)]
pub(super) struct ObjectRequests<'a> {
    access: &'a ObjectAccess,
    /// The path as the user gave it, for errors.
    path: &'a Path,
    /// The path from the root of the store.
    key: Path,
    retry: RetryPolicy,
    transfers: Arc<Transfers>,
    backoff: Backoff,
    /// Whether to pad the body on a store whose ETags are digests. A claim rewrites the same
    /// content, so without padding it would keep the ETag that an earlier holder expects (hazard
    /// H3).
    padding: Padding,
}

impl<'a> ObjectRequests<'a> {
    /// Begins an operation that only reads. Its timeout starts now.
    pub(super) fn for_reading(access: &'a ObjectAccess, path: &'a Path) -> Self {
        let ObjectAccess { store, timeout, .. } = access;
        let key = store.prefix.parts().chain(path.parts()).collect();

        let now = store.clock.now().boot;
        let transfers = Arc::new(Transfers::new(timeout.map(|timeout| now.plus(timeout))));
        let timeout = timeout.unwrap_or(DEFAULT_TIMEOUT);
        // One request gets half of the time, to leave room for another if it hangs.
        let retry = RetryPolicy {
            request: timeout / 2,
            until: now.plus(timeout),
            attempts: u32::MAX,
            throttling_retry_timeout: Duration::ZERO,
        };

        Self {
            access,
            path,
            key,
            retry,
            transfers,
            backoff: store.backoff(),
            padding: access.padding(),
        }
    }

    /// Begins an operation that writes, and checks the store unless that was done before.
    ///
    /// # Errors
    /// The path belongs to the library. The store is unfit, or does not answer.
    pub(super) async fn for_writing(access: &'a ObjectAccess, path: &'a Path) -> Result<Self> {
        let requests = Self::for_reading(access, path);
        let store = Arc::clone(&access.store);

        // Overwriting a record would corrupt its lock.
        if key::is_reserved(&store.prefix, &requests.key) {
            let message =
                format!("{path} belongs to leaselock: a lock's record, or a scratch object");
            return Err(Error::new(ErrorKind::InvalidName, message));
        }
        if store.is_verified_for_objects() {
            return Ok(requests);
        }

        // A store that ignores conditions or drops metadata would accept every late write. The
        // check can be slow, so the timeout starts again after it.
        access.client.call(async move { store.ensure_verified_for_objects().await }).await?;
        Ok(Self::for_reading(access, path))
    }

    /// Writes bodies exactly as they are given.
    pub(super) fn without_padding(self) -> Self {
        Self { padding: Padding::Unneeded, ..self }
    }

    pub(super) fn new_write_id(&self) -> WriteId {
        WriteId::from_random(self.access.store.rng.bits())
    }

    pub(super) fn read(
        &self,
        on_absence: OnAbsence,
    ) -> BoxFuture<'_, Result<Option<FencedObject>>> {
        let store = Arc::clone(&self.access.store);
        let key = self.key.clone();
        let retry = self.retry;
        let transfers = Arc::clone(&self.transfers);
        Box::pin(async move {
            // A download that nobody waits for could otherwise fill the link for hours.
            let (_dropped_with_caller, caller_gone) = oneshot::channel::<()>();
            let read = async move {
                tokio::select! {
                    biased;
                    _ = caller_gone => Err(Error::new(ErrorKind::Internal, "the reader has gone")),
                    object = store.read_object(&key, on_absence, retry, &transfers) => object,
                }
            };
            self.access.client.call(read).await
        })
    }

    /// Writes `new` if the object has the `expected` version, or is absent for `None`. A conflict
    /// may hide that the write was applied: [`write`](Self::write) finds that out.
    pub(super) fn compare_and_swap(
        &self,
        expected: Option<&Version>,
        new: NewObject,
    ) -> BoxFuture<'_, Result<WriteOutcome<ConflictingObject>>> {
        let store = Arc::clone(&self.access.store);
        let key = self.key.clone();
        let transfers = Arc::clone(&self.transfers);
        let expected = expected.cloned();
        let Self { retry, padding, .. } = *self;
        Box::pin(async move {
            // A write that still waits for its slot has sent nothing, and would only hold up others.
            let (_dropped_with_caller, caller_gone) = oneshot::channel::<()>();
            let work = async move {
                transfers.on_new_write();
                let expected = expected.as_ref();
                let write =
                    store.compare_and_swap_object(&key, expected, &new, padding, retry, &transfers);
                let is_withdrawn = caller_gone.map(|_| !transfers.has_write_begun());
                tokio::select! {
                    biased;
                    true = is_withdrawn => Err(Error::new(ErrorKind::Internal, "the writer has gone")),
                    outcome = write => Ok(outcome),
                }
            };
            self.access.client.call(work).await
        })
    }

    /// Writes `new` over `old`, and finds out whether it was applied.
    ///
    /// # Errors
    /// [`Unconfirmed`](ErrorKind::Unconfirmed): it may have been. Any other error: it was not.
    pub(super) async fn write(
        &self,
        old: Option<&FencedObject>,
        new: NewObject,
    ) -> Result<WriteResult> {
        let unconfirmed = || {
            let message = format!("the store did not confirm the write of {}", self.path);
            Error::new(ErrorKind::Unconfirmed, message)
        };

        let write_id = new.fence_metadata.last_write();
        let conflict = match self.compare_and_swap(old.map(|old| &old.version), new).await? {
            WriteOutcome::Applied(version) => return Ok(WriteResult::Written(Some(version))),
            WriteOutcome::Unknown(error) => return Err(unconfirmed().caused_by(error)),
            WriteOutcome::Failed(error) => return Err(error),
            WriteOutcome::Conflict(conflict) => conflict,
        };

        let before = old.and_then(|old| old.fence_metadata.as_ref());
        let after = conflict.current.as_ref().and_then(|object| object.fence_metadata.as_ref());
        match write_id.map(|write_id| outcome(write_id, before, after)) {
            Some(FencedWrite::Applied) => Ok(WriteResult::Written(None)),
            Some(FencedWrite::Refused) => Ok(WriteResult::Refused(conflict.current)),
            // The list of write ids does not reach back to our write. We can then only rely on the
            // refusal if no duplicate can have been sent. Guessing could make the caller apply its
            // change twice.
            Some(FencedWrite::Unknown) | None if conflict.never_applied => {
                Ok(WriteResult::Refused(conflict.current))
            }
            Some(FencedWrite::Unknown) if was_erased(before, after) => Err(erased(self.path)),
            Some(FencedWrite::Unknown) | None => Err(unconfirmed()),
        }
    }

    /// Waits before the next attempt after a conflict.
    ///
    /// # Errors
    /// [`Conflict`](ErrorKind::Conflict): the timeout would pass.
    pub(super) fn back_off(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let store = Arc::clone(&self.access.store);
            let retry_at = store.clock.now().boot.plus(self.backoff.next_delay());
            if retry_at >= self.transfers.extended(self.retry.until) {
                return Err(conflict(format!("other writers kept changing {}", self.path)));
            }

            let sleep = async move {
                store.clock.sleep_until(retry_at).await;
                Ok(())
            };
            self.access.client.call(sleep).await
        })
    }
}
