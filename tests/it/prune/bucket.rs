//! A bucket in memory with a conditional delete, a clock that the test moves, and faults.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use leaselock::Store;
use leaselock::clock::Clock;
use leaselock::conditional_store::{ConditionalStore, StoredObject};
use leaselock::internals::ConditionalDelete;
use leaselock_test_support::clock::ManualClock;
use object_store::path::Path;
use object_store::{Error, UpdateVersion};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Clones share the objects. Its listings have no times, so a pruner reads every object.
#[derive(Clone, Debug)]
pub(super) struct Bucket {
    pub(super) clock: ManualClock,
    state: Arc<Mutex<State>>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct State {
    objects: BTreeMap<String, StoredObject>,
    writes: u64,
    /// The version of each object at its last read.
    last_read: BTreeMap<String, String>,
    /// Each object as it was created, while `repeats_creations` is set.
    created: BTreeMap<String, StoredObject>,

    /// Deletes compare their condition with `last_read`. That is right in sequence, but not in a race.
    pub(super) has_racy_deletes: bool,
    /// The update of a missing object creates it, as in older MinIO.
    pub(super) updates_create: bool,
    /// A late copy of each scratch object's creation arrives right after its conditional delete. It
    /// brings back the first version, as on S3, where that is a digest of the body.
    pub(super) repeats_creations: bool,
    /// Conditional deletes of records wait while this is set.
    pub(super) holds_deletes: bool,
    /// How many conditional deletes of records have arrived.
    pub(super) record_deletes: usize,
}

impl Bucket {
    pub(super) fn new() -> Self {
        Self { clock: ManualClock::new(), state: Arc::default() }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no test has panicked")
    }

    /// Opens the bucket as another process.
    pub(super) async fn process(&self) -> Store {
        let builder = self.clock.process(self.clone().into_object_store());
        builder.conditional_delete(Arc::new(self.clone())).open().await.expect("opens")
    }

    /// A copy of the bucket at a later time, which no process of this one reaches, as if they had all
    /// crashed.
    pub(super) fn after(&self, time: Duration) -> Self {
        let later = Self::new();
        *later.state() = self.state().clone();
        later.clock.advance(self.clock.now().since(later.clock.now()) + time);
        later
    }

    pub(super) fn objects(&self) -> BTreeMap<String, StoredObject> {
        self.state().objects.clone()
    }

    pub(super) fn keys(&self) -> Vec<String> {
        self.objects().into_keys().collect()
    }

    pub(super) fn remove(&self, key: &str) {
        self.state().objects.remove(key).expect("exists");
    }

    pub(super) async fn create(&self, key: &str, body: &'static str) {
        let version = self.write(key, None, body.into(), HashMap::new()).await;
        version.expect("is written").expect("is new");
    }
}

impl ConditionalStore for Bucket {
    async fn read(&self, key: &str) -> Result<Option<StoredObject>, BoxError> {
        let mut state = self.state();
        let Some(object) = state.objects.get(key).cloned() else { return Ok(None) };
        state.last_read.insert(key.to_owned(), object.version.clone());
        Ok(Some(object))
    }

    async fn write(
        &self,
        key: &str,
        expected: Option<&str>,
        body: Bytes,
        metadata: HashMap<String, String>,
    ) -> Result<Option<String>, BoxError> {
        // This lets the delete of a race arrive before its update.
        if self.state().repeats_creations {
            tokio::task::yield_now().await;
        }

        let mut state = self.state();
        let current = state.objects.get(key).map(|object| object.version.as_str());
        let is_accepted = current == expected || (current.is_none() && state.updates_create);
        if !is_accepted {
            return Ok(None);
        }

        state.writes += 1;
        let version = state.writes.to_string();
        let last_modified = self.clock.now().wall.into();
        let object = StoredObject { body, metadata, version: version.clone(), last_modified };
        if state.repeats_creations && expected.is_none() {
            state.created.insert(key.to_owned(), object.clone());
        }
        state.objects.insert(key.to_owned(), object);
        Ok(Some(version))
    }

    async fn delete(&self, key: &str) -> Result<(), BoxError> {
        assert!(key.starts_with(".leaselock/"), "{key} was deleted without a condition");
        self.state().objects.remove(key);
        Ok(())
    }

    async fn list(&self, prefix: &str) -> Result<Vec<String>, BoxError> {
        Ok(self.keys().into_iter().filter(|key| key.starts_with(prefix)).collect())
    }
}

#[async_trait]
impl ConditionalDelete for Bucket {
    async fn delete_if(&self, key: &Path, version: &UpdateVersion) -> object_store::Result<()> {
        let key = key.as_ref();
        if !key.starts_with(".leaselock/") {
            self.state().record_deletes += 1;
            while self.state().holds_deletes {
                tokio::task::yield_now().await;
            }
        }

        let mut state = self.state();
        let current = if state.has_racy_deletes {
            state.last_read.get(key)
        } else {
            state.objects.get(key).map(|object| &object.version)
        };
        if current != version.e_tag.as_ref() {
            return Err(Error::Precondition { path: key.to_owned(), source: "changed".into() });
        }
        state.objects.remove(key);
        if let Some(first) = state.created.remove(key) {
            state.objects.insert(key.to_owned(), first);
        }
        Ok(())
    }
}
