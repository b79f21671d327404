//! The simplest possible lock on an object store: create an object if it doesn't exist, and delete
//! it to unlock. A crashed holder keeps the lock forever.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, PutOptions};

use crate::lock_client::{HeldLock, LockClient};
use crate::record;
use crate::requests::Requests;
use crate::test_store::TestStore;

/// Matches redis-py's retry interval.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub struct Naive {
    objects: Arc<dyn ObjectStore>,
    requests: Arc<AtomicU64>,
}

struct CreatedObject {
    objects: Arc<dyn ObjectStore>,
    key: Path,
    requests: Arc<AtomicU64>,
}

impl Naive {
    pub fn open(store: &TestStore) -> Result<Self> {
        Ok(Self { objects: store.objects()?, requests: Arc::default() })
    }
}

#[async_trait]
impl LockClient for Naive {
    async fn lock(&self, name: &str) -> Result<Box<dyn HeldLock>> {
        let key = Path::from(format!("naive/{name}"));
        loop {
            self.requests.fetch_add(1, Ordering::Relaxed);
            let options = PutOptions { mode: PutMode::Create, ..PutOptions::default() };
            match self.objects.put_opts(&key, record::body(0).await?, options).await {
                Ok(_) => break,
                Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Err(error) if is_throttled(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let requests = Arc::clone(&self.requests);
        Ok(Box::new(CreatedObject { objects: Arc::clone(&self.objects), key, requests }))
    }

    fn requests(&self) -> Option<Requests> {
        Some(Requests::unclassified(self.requests.load(Ordering::Relaxed)))
    }
}

#[async_trait]
impl HeldLock for CreatedObject {
    async fn unlock(self: Box<Self>) -> Result<()> {
        loop {
            self.requests.fetch_add(1, Ordering::Relaxed);
            match self.objects.delete(&self.key).await {
                Err(error) if is_throttled(&error) => {}
                other => return Ok(other?),
            }
        }
    }
}

/// Whether the store was still throttling a write after `object_store`'s ten retries.
fn is_throttled(error: &Error) -> bool {
    error.to_string().contains("SlowDown")
}
