//! The fake store's in-memory bucket, and a connection to it that a test can cut.
//!
//! We can't use the in-memory store from `object_store`, because it timestamps objects with the
//! system clock. Once a test had advanced time, every lease would look long expired.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};

use async_trait::async_trait;
use bytes::Bytes;
use leaselock_io::backend::BoxError;
use leaselock_io::backend::delete::{ConditionalDelete, not_current};
use leaselock_io::runtime::clock::Clock;
use leaselock_io::runtime::mutex::Mutex;
use object_store::UpdateVersion;
use object_store::path::Path;
use tokio::sync::{RwLock, RwLockWriteGuard};

use crate::conditional_store::{ConditionalStore, StoredObject};
use crate::testing::clock::FakeClock;

/// One process's connection to the bucket. Cutting it also cuts its clones.
#[derive(Clone)]
pub(super) struct Connection {
    bucket: Arc<Mutex<Bucket>>,
    clock: FakeClock,
    is_cut: Arc<AtomicBool>,
    /// Each request passes this as a reader, so a writer holds all requests back.
    gate: Arc<RwLock<()>>,
}

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, StoredObject>,
    /// The number of writes so far. Each write uses the new count as its version.
    writes: u64,
}

impl Connection {
    /// Creates an empty bucket, and returns a connection to it.
    pub(super) fn new(clock: FakeClock) -> Self {
        Self { bucket: Arc::default(), clock, is_cut: Arc::default(), gate: Arc::default() }
    }

    /// Returns a second connection to the same bucket, which stays up when this one is cut.
    pub(super) fn another(&self) -> Self {
        Self { is_cut: Arc::default(), gate: Arc::default(), ..self.clone() }
    }

    pub(super) fn set_cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::SeqCst);
    }

    pub(super) fn is_cut(&self) -> bool {
        self.is_cut.load(Ordering::SeqCst)
    }

    /// Holds this connection's requests back until the returned guard is dropped.
    pub(super) async fn pause(&self) -> RwLockWriteGuard<'_, ()> {
        self.gate.write().await
    }

    async fn bucket(&self) -> Result<MutexGuard<'_, Bucket>, BoxError> {
        let _passing = self.gate.read().await;
        if self.is_cut() {
            return Err("the test started an outage".into());
        }
        Ok(self.bucket.lock())
    }
}

impl ConditionalStore for Connection {
    async fn read(&self, key: &str) -> Result<Option<StoredObject>, BoxError> {
        Ok(self.bucket().await?.objects.get(key).cloned())
    }

    async fn write(
        &self,
        key: &str,
        expected: Option<&str>,
        body: Bytes,
        metadata: HashMap<String, String>,
    ) -> Result<Option<String>, BoxError> {
        let mut bucket = self.bucket().await?;
        let current = bucket.objects.get(key).map(|object| object.version.as_str());
        if current != expected {
            return Ok(None);
        }

        bucket.writes += 1;
        let version = bucket.writes.to_string();
        let last_modified = self.clock.now().wall.into();
        let object = StoredObject { body, metadata, version: version.clone(), last_modified };
        bucket.objects.insert(key.to_owned(), object);
        Ok(Some(version))
    }

    async fn delete(&self, key: &str) -> Result<(), BoxError> {
        self.bucket().await?.objects.remove(key);
        Ok(())
    }

    async fn list(&self, prefix: &str) -> Result<Vec<String>, BoxError> {
        let bucket = self.bucket().await?;
        Ok(bucket.objects.keys().filter(|key| key.starts_with(prefix)).cloned().collect())
    }
}

#[async_trait]
impl ConditionalDelete for Connection {
    async fn delete_if(&self, key: &Path, version: &UpdateVersion) -> object_store::Result<()> {
        let outage = |source| object_store::Error::Generic { store: "FakeStore", source };
        let mut bucket = self.bucket().await.map_err(outage)?;

        let current = bucket.objects.get(key.as_ref()).map(|object| &object.version);
        if current != version.e_tag.as_ref() {
            return Err(not_current(key));
        }
        bucket.objects.remove(key.as_ref());
        Ok(())
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("is_cut", &self.is_cut()).finish_non_exhaustive()
    }
}
