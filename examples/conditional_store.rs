//! Adds a custom storage backend by implementing the four methods of `ConditionalStore`.
//!
//! Two simulated processes then take turns holding a lock on it. The program doesn't need its own
//! async runtime.

use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use futures::lock::Mutex;
use leaselock::clock::{Clock, SystemClock};
use leaselock::conditional_store::{ConditionalStore, StoredObject};
use leaselock::{Store, block_on};

type Reply<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// An in-memory backend: a map from key to object, and a write counter. Each write increments the
/// counter and uses the new value as the object's version.
#[derive(Default)]
pub(crate) struct Table(Mutex<(BTreeMap<String, StoredObject>, u64)>);

impl ConditionalStore for Table {
    async fn read(&self, key: &str) -> Reply<Option<StoredObject>> {
        Ok(self.0.lock().await.0.get(key).cloned())
    }

    // In SQL: UPDATE objects SET … WHERE key = :key AND version = :expected
    // An UPDATE matches no row for a new key, so use an INSERT when `expected` is `None`. The
    // INSERT fails if another writer created the key first.
    async fn write(
        &self,
        key: &str,
        expected: Option<&str>,
        body: Bytes,
        metadata: HashMap<String, String>,
    ) -> Reply<Option<String>> {
        let (objects, writes) = &mut *self.0.lock().await;
        if objects.get(key).map(|object| &*object.version) != expected {
            return Ok(None);
        }
        *writes += 1;
        let (version, last_modified) = (writes.to_string(), SystemClock.now().wall.into());
        objects.insert(key.to_owned(), StoredObject { body, metadata, version, last_modified });
        Ok(Some(writes.to_string()))
    }

    async fn delete(&self, key: &str) -> Reply<()> {
        self.0.lock().await.0.remove(key);
        Ok(())
    }

    async fn list(&self, prefix: &str) -> Reply<Vec<String>> {
        let objects = &self.0.lock().await.0;
        Ok(objects.keys().filter(|key| key.starts_with(prefix)).cloned().collect())
    }
}

pub(crate) fn main() -> leaselock::Result<()> {
    let objects = Table::default().into_object_store();
    let open = || block_on(Store::from_object_store(Arc::clone(&objects)).prefix("locks").open());
    let (first, second) = (open()?, open()?);
    for (holder, other) in [(&first, &second), (&second, &first)] {
        let guard = block_on(holder.lock("compactor").acquire())?;
        let refusal = block_on(other.lock("compactor").try_acquire()).expect_err("is held");
        println!("the other process: {refusal}");
        block_on(guard.fence(&holder.objects()).put_fenced("manifest.json", r#"["part-1"]"#))?;
        println!("compacts with token {}", guard.token());
        block_on(guard.release())?;
    }
    Ok(())
}
