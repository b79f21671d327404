//! The two ways in which pruning deletes: records conditionally, and the library's own objects
//! plainly.
//!
//! The name of a record is used again, so a plain delete that arrives late could remove a holder's
//! entry (hazard H59). A record can therefore only be deleted through a [`DeleteTarget`], which only
//! a read makes. Nobody uses a name below `.leaselock/` twice, and such objects need no condition.

use std::time::Duration;

use object_store::PutMode;
use object_store::path::Path;
use proto::storage::{Read, RetryPolicy};
use proto::types::backoff::THROTTLING_RETRY_TIMEOUT;
use proto::types::error::{Error, ErrorKind, Result};

use crate::runtime::clock;
use crate::storage::backend::Backend;
use crate::storage::backend::delete::DeleteTarget;
use crate::storage::backend::version::{to_condition, version_of};
use crate::storage::key;
use crate::storage::records::store::RecordStore;
use crate::storage::transport::error::{OnAbsence, RequestError};
use crate::storage::write::read_back::Retries;

/// The timeout of each request. No lease depends on these requests, so they can be patient.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a request without a clear answer is sent, unless the store throttles it.
const ATTEMPTS: u32 = 4;

/// An object that may be deleted next.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) read: Read,
    pub(crate) target: DeleteTarget,
}

/// What a conditional delete has achieved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deletion {
    /// The object is gone, by this request, by a copy of it, or by another process.
    Gone,
    /// The store has refused the condition, and there is still an object.
    Refused,
}

impl RecordStore {
    /// Reads the object at `key`, and retries during a short outage. `None` if it is absent. An object
    /// that is no record is reported as corrupt, with its times.
    ///
    /// # Errors
    /// As [`read`](Self::read).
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
            // An absent ticket frees the records under it, so a proxy's 404 must not pass (hazard
            // H30).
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

    /// Deletes an object if it still has the version that was read. The store must have passed
    /// [`check_deletion`](Self::check_deletion), because others delete whatever version they have.
    ///
    /// # Errors
    /// That version may be gone or not, and may still be deleted at any time.
    pub(crate) async fn delete_if_unchanged(&self, target: &DeleteTarget) -> Result<Deletion> {
        // No version returns, so a copy of the request is harmless however late it arrives.
        self.with_retries(|timeout| async move {
            match self.transport.delete_if(target, timeout).await {
                Ok(()) => Ok(Deletion::Gone),
                // Azure answers 412 for an absent object too, and this may be the answer to a copy
                // of a request that has succeeded (hazard H1).
                Err(RequestError::PreconditionFailed(_)) => {
                    let found = self.read_candidate_once(&target.key, timeout).await?;
                    Ok(if found.is_some() { Deletion::Refused } else { Deletion::Gone })
                }
                Err(error) => Err(error.into_error(&target.key)),
            }
        })
        .await
    }

    /// Deletes an object below `.leaselock/`, whatever its version. An absent one is no error.
    ///
    /// # Errors
    /// The object may still exist.
    pub(crate) async fn delete_own_object(&self, key: &Path) -> Result<()> {
        if !key.prefix_matches(&self.transport.scratch_folder()) {
            let message = format!("{key} must not be deleted without a condition");
            return Err(Error::new(ErrorKind::Internal, message));
        }
        self.with_retries(|timeout| self.transport.delete(key, timeout)).await
    }

    /// Removes the empty folders that a directory keeps of queues that have not been used for `age`.
    /// They do no harm, so a failure is only logged, and a later
    /// call continues where this one has run out of time.
    pub(crate) async fn remove_empty_folders(&self, age: Duration) {
        let Backend::Directory(directory) = self.transport.backend() else { return };
        // A queue is used again, and a share may not notice at once that its folder has gone.
        let idle_since = self.clock.now().wall.minus(age).into();

        let folder = key::queues_root(&self.prefix);
        let removal = directory.remove_empty_folders(&folder, Some(idle_since));
        let result = clock::timeout(&*self.clock, REQUEST_TIMEOUT, removal).await;
        tracing::debug!(%folder, ?result, "removed empty directories");
    }

    /// The limits for the attempts of one request that begins now.
    pub(in crate::storage) fn prune_retry_policy(&self) -> RetryPolicy {
        let until = self.transport.now().plus(REQUEST_TIMEOUT);
        RetryPolicy {
            request: REQUEST_TIMEOUT,
            until,
            attempts: ATTEMPTS,
            throttling_retry_timeout: THROTTLING_RETRY_TIMEOUT,
        }
    }

    /// Repeats a request that is harmless to repeat, while the store is unavailable.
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
