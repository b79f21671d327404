//! Deletes for pruning: conditional for records, unconditional for the library's own objects.
//!
//! Record names are reused, so a delayed unconditional delete could remove a holder's entry (hazard
//! H59). Deleting a record therefore requires a [`DeleteTarget`], which only a read can produce.
//! The tickets and scratch objects under `.leaselock/` never reuse a name, so they need no
//! condition.

use std::time::Duration;

use leaselock_io::backend::Backend;
use leaselock_io::backend::delete::DeleteTarget;
use leaselock_io::backend::version::{to_condition, version_of};
use leaselock_io::runtime::clock;
use leaselock_io::transport::error::{OnAbsence, RequestError};
use object_store::PutMode;
use object_store::path::Path;
use proto::storage::{Read, RetryPolicy};
use proto::types::backoff::THROTTLING_RETRY_TIMEOUT;
use proto::types::error::{Error, ErrorKind, Result};

use crate::storage::key;
use crate::storage::records::store::RecordStore;
use crate::storage::write::read_back::Retries;

/// Timeout for each request. It can be generous, since no lease depends on these requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum attempts for a request that gets no definite response. Throttled requests may get more.
const ATTEMPTS: u32 = 4;

/// An object that has been read and may now be deleted.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) read: Read,
    pub(crate) target: DeleteTarget,
}

/// The outcome of a conditional delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deletion {
    /// The object was deleted by this request, a duplicate of it, or another process.
    Gone,
    /// The precondition failed, and an object still exists.
    Refused,
}

impl RecordStore {
    /// Reads the object at `key`, retrying through a short outage. Returns `None` if it doesn't
    /// exist. An object that isn't a record is reported as corrupt, along with its timestamps.
    ///
    /// # Errors
    /// Same as [`read`](Self::read).
    pub(crate) async fn read_candidate(&self, key: &Path) -> Result<Option<Candidate>> {
        self.with_retries(|timeout| self.read_candidate_once(key, timeout)).await
    }

    async fn read_candidate_once(
        &self,
        key: &Path,
        timeout: Duration,
    ) -> Result<Option<Candidate>> {
        let max_bytes = key::kind_of(key).max_bytes();
        let object = match self.transport.get(key, None, max_bytes, timeout).await {
            Ok(object) => object,
            // A missing ticket frees the records held under it, so don't trust a proxy's 404
            // (hazard H30).
            Err(error) if error.shows_absence(OnAbsence::Act) => return Ok(None),
            Err(error) => return Err(error.into_error(key)),
        };
        let read = self.interpret_object(key, None, &object, self.transport.now(), timeout).await?;

        let version = to_condition(&version_of(&object.meta));
        let PutMode::Update(version) = self.verifier.dialect().condition(Some(version)) else {
            unreachable!("the condition for a version is that of an update");
        };
        let address = object.response.map(|response| response.uri);
        Ok(Some(Candidate { read, target: DeleteTarget { key: key.clone(), version, address } }))
    }

    /// Deletes an object if it still has the version that was read.
    ///
    /// The store must have passed [`check_deletion`](Self::check_deletion), because some stores
    /// ignore the condition and delete whichever version is current.
    ///
    /// # Errors
    /// After an error, that version may or may not be gone, and may still be deleted at any time.
    pub(crate) async fn delete_if_unchanged(&self, target: &DeleteTarget) -> Result<Deletion> {
        // Versions never repeat, so a duplicate request is harmless however late it arrives.
        self.with_retries(|timeout| async move {
            match self.transport.delete_if(target, timeout).await {
                Ok(()) => Ok(Deletion::Gone),
                // Azure also returns 412 for a missing object, and this may be the response to a
                // duplicate of a request that succeeded (hazard H1).
                Err(RequestError::PreconditionFailed(_)) => {
                    let found = self.read_candidate_once(&target.key, timeout).await?;
                    Ok(if found.is_some() { Deletion::Refused } else { Deletion::Gone })
                }
                Err(error) => Err(error.into_error(&target.key)),
            }
        })
        .await
    }

    /// Unconditionally deletes an object under `.leaselock/`. Succeeds if it doesn't exist.
    ///
    /// # Errors
    /// After an error, the object may still exist.
    pub(crate) async fn delete_own_object(&self, key: &Path) -> Result<()> {
        if !key.prefix_matches(&self.transport.scratch_folder()) {
            let message = format!("{key} must not be deleted without a condition");
            return Err(Error::new(ErrorKind::Internal, message));
        }
        self.with_retries(|timeout| self.transport.delete(key, timeout)).await
    }

    /// In a directory store, removes the empty directories of queues that have been idle for `age`.
    ///
    /// They're harmless, so a failure is only logged. If this call times out, a later one continues
    /// the work.
    pub(crate) async fn remove_empty_folders(&self, age: Duration) {
        let Backend::Directory(directory) = self.transport.backend() else { return };
        // Spare recently used queues: they get reused, and a network share may be slow to notice
        // that a directory is gone.
        let idle_since = self.clock.now().wall.minus(age).into();

        let folder = key::queues_root(&self.prefix);
        let removal = directory.remove_empty_folders(&folder, Some(idle_since));
        let result = clock::timeout(&*self.clock, REQUEST_TIMEOUT, removal).await;
        tracing::debug!(%folder, ?result, "removed empty directories");
    }

    /// Returns the retry policy for a request that starts now.
    pub(in crate::storage) fn prune_retry_policy(&self) -> RetryPolicy {
        let until = self.transport.now().plus(REQUEST_TIMEOUT);
        RetryPolicy {
            request: REQUEST_TIMEOUT,
            until,
            attempts: ATTEMPTS,
            throttling_retry_timeout: THROTTLING_RETRY_TIMEOUT,
        }
    }

    /// Retries an idempotent request while the store is unavailable, within the limits of
    /// `prune_retry_policy`.
    pub(in crate::storage) async fn with_retries<T, F: Future<Output = Result<T>>>(
        &self,
        request: impl Fn(Duration) -> F,
    ) -> Result<T> {
        let mut retries = Retries::new(&self.transport, self.prune_retry_policy());
        retries.read(request, Error::is_transient).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::open;

    #[tokio::test]
    async fn record_cannot_be_deleted_without_a_condition() {
        let (store, _) = open::url("memory:///locks", Default::default()).unwrap();
        for key in ["locks/x.lock", "locks/.leaselock-x/y.lock", "other/.leaselock/x"] {
            let error = store.delete_own_object(&Path::from(key)).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Internal);
        }
        store.delete_own_object(&Path::from("locks/.leaselock/time-1")).await.unwrap();
    }
}
