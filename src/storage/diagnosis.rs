//! The report of [`Store::diagnose`](crate::Store::diagnose): whether a store can hold locks, step by step.

use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt;
use leaselock_check::{self as check, Answer, Check, Depth, Object, Subject};
pub use leaselock_check::{Dialect, Verdict};
use object_store::path::Path;
use object_store::{ObjectMeta, PutOptions, UpdateVersion};

use crate::storage::requests::FetchedObject;
use crate::storage::requests::failure::{Failure, WithoutETag};
use crate::storage::{RecordStore, uncached};
use crate::types::error::{Error, Result};

/// The report about one store.
pub type Diagnosis = check::Diagnosis<Error>;
/// The result of one step.
pub type Finding = check::Finding<Error>;

/// How long one request of a check may take.
pub(super) const LIMIT: Duration = Duration::from_secs(30);

impl RecordStore {
    /// Checks the store, and records the result (hazard H14).
    pub(crate) async fn diagnose(&self, depth: Depth) -> Diagnosis {
        let subject = CheckedStore { store: self, origin: OnceLock::new() };
        let diagnosis = Box::pin(Check::new(&subject, self.scratch()).run(depth)).await;
        if let Some(origin) = subject.origin.get() {
            Box::pin(self.record_result(origin, &diagnosis, depth)).await;
        }
        diagnosis
    }

    /// Waits at most `limit` for another process with the same `name`, and races against it.
    pub(crate) async fn diagnose_together(&self, name: &str, limit: Duration) -> Diagnosis {
        let subject = CheckedStore { store: self, origin: OnceLock::new() };
        Check::new(&subject, self.scratch()).run_together(name, limit).await
    }
}

/// Gives a check the requests, the clock and the randomness that locks use.
struct CheckedStore<'a> {
    store: &'a RecordStore,
    /// The place and the server that answer.
    origin: OnceLock<String>,
}

#[async_trait]
impl Subject<Error> for CheckedStore<'_> {
    async fn write(
        &self,
        key: &Path,
        body: Bytes,
        options: PutOptions,
    ) -> Answer<UpdateVersion, Error> {
        let PutOptions { mode, attributes, .. } = options;
        // Text gets a clear answer from more servers than JSON does.
        let attributes = if attributes.is_empty() { uncached("text/plain") } else { attributes };
        let written = self.store.put(key, body, mode, attributes, LIMIT).await;
        written.map(Into::into).map_err(|failure| for_check(failure, key))
    }

    async fn read(&self, key: &Path, if_none_match: Option<String>) -> Answer<Object, Error> {
        let read = self.store.get(key, if_none_match, 1024, LIMIT).await;
        let object = read.map_err(|failure| for_check(failure, key))?;
        self.origin.get_or_init(|| self.store.origin(&object));
        let FetchedObject { meta, attributes, body, response, .. } = object;
        let server = response.map(|response| response.server).unwrap_or_default();
        Ok(Object { meta, attributes, body: body.unwrap_or_default(), server })
    }

    async fn remove(&self, key: &Path) {
        self.store.delete(key, self.store.read_attempt_timeout(LIMIT)).await;
    }

    async fn listing(&self, folder: &Path) -> Result<Vec<ObjectMeta>> {
        self.store.list(folder).try_collect().await
    }

    fn now(&self) -> (Duration, SystemTime) {
        let now = self.store.clock.now();
        (now.boot.since_origin(), now.wall.into())
    }

    async fn sleep(&self, time: Duration) {
        self.store.pause_until(self.store.clock.now().boot.plus(time)).await;
    }

    fn random(&self) -> u64 {
        self.store.rng.bits() as u64
    }
}

fn for_check(failure: Failure, key: &Path) -> check::Failure<Error> {
    match failure {
        Failure::Refused(_) | Failure::NotModified { .. } => check::Failure::Refused,
        Failure::Absent { .. } => check::Failure::Absent,
        Failure::Unclear(cause) if cause.is::<WithoutETag>() => check::Failure::NoVersion,
        Failure::Unclear(_) => check::Failure::Unclear(failure.into_error(key)),
        _ if failure.is_transient() => check::Failure::Unreachable(failure.into_error(key)),
        _ => check::Failure::Rejected(failure.into_error(key)),
    }
}
