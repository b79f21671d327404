//! Sends the requests for one operation on one object, under a shared deadline.
//!
//! The hard case is a write that the store appears to have refused. A duplicate of the request may
//! have been applied first, and other writers may have changed the object since. To detect this,
//! every write prepends a random *write id* to a list in the object's metadata. After a conflict,
//! that list shows whether our write was applied.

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
use crate::storage::objects::{ConflictingObject, FencedObject, NewObject, Padding};
use crate::storage::{OnAbsence, RecordStore, Transfers, key};

/// How long an operation keeps retrying, excluding the time spent transferring a large object.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// A store, together with the settings for requests to its objects.
#[derive(Clone, Debug)]
pub(super) struct ObjectAccess {
    /// Runs requests in library tasks, so that they complete even if the caller drops its future.
    pub(super) client: Arc<Client>,
    pub(super) store: Arc<RecordStore>,
    /// The user's timeout for a whole operation, including retries and transfers.
    pub(super) timeout: Option<Duration>,
    /// Whether the user has declared that identical bodies get different ETags.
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

/// The outcome of a write, when it is known.
pub(super) enum WriteResult {
    /// The write was applied. The version is `None` if another write has already replaced it.
    Written(Option<Version>),
    /// The write was not applied and never will be. Contains the current object, if there is one.
    Refused(Option<FencedObject>),
}

/// The state shared by all requests of one operation on one object.
#[derive(Debug)]
pub(super) struct ObjectRequests<'a> {
    access: &'a ObjectAccess,
    /// The path as the user gave it, used in error messages.
    path: &'a Path,
    /// The full path, including the store's prefix.
    key: Path,
    retry: RetryPolicy,
    transfers: Arc<Transfers>,
    backoff: Backoff,
    /// Whether to pad the body on stores whose ETags are content digests. A claim rewrites the same
    /// content, so without padding the object would keep the ETag that an earlier holder expects
    /// (hazard H3).
    padding: Padding,
}

impl<'a> ObjectRequests<'a> {
    /// Starts a read-only operation. The timeout runs from this call.
    pub(super) fn for_reading(access: &'a ObjectAccess, path: &'a Path) -> Self {
        let ObjectAccess { store, timeout, .. } = access;
        let key = store.prefix.parts().chain(path.parts()).collect();

        let now = store.clock.now().boot;
        let transfers = Arc::new(Transfers::new(timeout.map(|timeout| now.plus(timeout))));
        let timeout = timeout.unwrap_or(DEFAULT_TIMEOUT);
        // Give each request half the timeout, so that there's time to retry if it hangs.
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
            backoff: store.latency().backoff(),
            padding: access.padding(),
        }
    }

    /// Starts an operation that writes, first running the store check if it hasn't passed yet.
    ///
    /// # Errors
    /// Fails if the path is reserved for the library, or if the store is unfit or doesn't respond.
    pub(super) async fn for_writing(access: &'a ObjectAccess, path: &'a Path) -> Result<Self> {
        let requests = Self::for_reading(access, path);
        let store = Arc::clone(&access.store);

        // Overwriting a record would corrupt its lock.
        if key::is_reserved(&store.prefix, &requests.key) {
            let message =
                format!("{path} is reserved for leaselock's lock records and scratch objects");
            return Err(Error::new(ErrorKind::InvalidName, message));
        }
        if store.check().is_verified_for_objects() {
            return Ok(requests);
        }

        // A store that ignores conditions or drops metadata would accept every late write. The
        // check can be slow, so restart the timeout afterwards.
        access
            .client
            .call(async move { store.check().ensure_verified_for_objects().await })
            .await?;
        Ok(Self::for_reading(access, path))
    }

    /// Disables padding, so that bodies are written exactly as given.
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
            // Cancel the download if the caller goes away. It could otherwise saturate the link for
            // hours.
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

    /// Writes `new` if the object has the `expected` version or, when that is `None`, doesn't
    /// exist.
    ///
    /// The write may have been applied even if this reports a conflict. Use [`write`](Self::write)
    /// to find out.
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
            // If the caller goes away while the write is still waiting for a request slot, cancel
            // it. Nothing has been sent yet, and it would only delay other requests.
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

    /// Writes `new` over `old`, and determines whether the write was applied.
    ///
    /// # Errors
    /// [`Unconfirmed`](ErrorKind::Unconfirmed) means that the write may have been applied. Any
    /// other error means that it wasn't.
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
            // The list of write ids doesn't reach back to our write, so we can trust the refusal
            // only if no duplicate could have been sent. A wrong guess could make the caller apply
            // its change twice.
            Some(FencedWrite::Unknown) | None if conflict.never_applied => {
                Ok(WriteResult::Refused(conflict.current))
            }
            Some(FencedWrite::Unknown) if was_erased(before, after) => Err(erased(self.path)),
            Some(FencedWrite::Unknown) | None => Err(unconfirmed()),
        }
    }

    /// Backs off after a conflict.
    ///
    /// # Errors
    /// Returns [`Conflict`](ErrorKind::Conflict) if the timeout would expire before the next
    /// attempt.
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
