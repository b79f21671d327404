//! Sends only the requests that any lock on an object store needs: one conditional write to
//! acquire, another to release, and an initial read if this process hasn't seen the object before.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Result, bail};
use async_trait::async_trait;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, PutOptions, UpdateVersion};

use crate::lock_client::{HeldLock, LockClient};
use crate::record;
use crate::requests::Requests;
use crate::test_store::TestStore;

pub struct Baseline(Arc<Objects>);

struct Objects {
    objects: Arc<dyn ObjectStore>,
    /// The latest version of each object, and how many times it has been held.
    known: Mutex<HashMap<Path, (UpdateVersion, usize)>>,
    requests: AtomicU64,
}

struct WrittenObject {
    objects: Arc<Objects>,
    key: Path,
    version: UpdateVersion,
    held_before: usize,
}

impl Baseline {
    pub fn open(store: &TestStore) -> Result<Self> {
        let (known, requests) = (Mutex::default(), AtomicU64::new(0));
        Ok(Self(Arc::new(Objects { objects: store.objects()?, known, requests })))
    }
}

impl Objects {
    fn known(&self) -> std::sync::MutexGuard<'_, HashMap<Path, (UpdateVersion, usize)>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn ensure_absent(&self, key: &Path) -> Result<()> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        match self.objects.get(key).await {
            Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.into()),
            Ok(_) => bail!("{key} exists already"),
        }
    }

    /// Writes an object the size of the record of a lock that has been held `held` times.
    async fn put(&self, key: &Path, mode: PutMode, held: usize) -> Result<UpdateVersion> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let options = PutOptions { mode, ..PutOptions::default() };
        let written = self.objects.put_opts(key, record::body(held).await?, options).await?;
        Ok(UpdateVersion { e_tag: written.e_tag, version: written.version })
    }
}

#[async_trait]
impl LockClient for Baseline {
    async fn lock(&self, name: &str) -> Result<Box<dyn HeldLock>> {
        let objects = Arc::clone(&self.0);
        let key = Path::from(format!("baseline/{name}"));
        let known = objects.known().remove(&key);
        let (mode, held_before) = match known {
            Some((version, held)) => (PutMode::Update(version), held),
            None => {
                objects.ensure_absent(&key).await?;
                (PutMode::Create, 0)
            }
        };
        let version = objects.put(&key, mode, held_before).await?;
        Ok(Box::new(WrittenObject { objects, key, version, held_before }))
    }

    fn requests(&self) -> Option<Requests> {
        Some(Requests::unclassified(self.0.requests.load(Ordering::Relaxed)))
    }
}

#[async_trait]
impl HeldLock for WrittenObject {
    async fn unlock(self: Box<Self>) -> Result<()> {
        let held = self.held_before + 1;
        let version = self.objects.put(&self.key, PutMode::Update(self.version), held).await?;
        self.objects.known().insert(self.key, (version, held));
        Ok(())
    }
}
