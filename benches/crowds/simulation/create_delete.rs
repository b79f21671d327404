//! The simplest possible lock on a bucket, which doesn't use the library: create an object to
//! acquire, and delete it to release. There is no queue, no fencing token and no expiry, so a
//! holder that dies keeps the lock forever.

use leaselock_benches::bucket::Bucket;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};

use super::clock::sleep;
use super::cloud::WRITE;

pub(super) async fn acquire(connection: &Bucket, name: &str) {
    create(connection, &Path::from(name)).await;
}

pub(super) async fn release(connection: &Bucket, name: &str) {
    let mut backoff = Backoff { bound: WRITE, max_bound: 2.0 };
    while connection.delete(&Path::from(name)).await.is_err() {
        backoff.pause().await;
    }
}

/// Runs `work` under the lock and stores a result, unless `key` already has one.
pub(super) async fn once(connection: &Bucket, key: &str, work: impl Future<Output = ()>) {
    let result = Path::from(format!("results/{key}"));
    acquire(connection, key).await;
    if !exists(connection, &result).await {
        work.await;
        create(connection, &result).await;
    }
    release(connection, key).await;
}

async fn create(connection: &Bucket, path: &Path) {
    let mut backoff = Backoff { bound: 0.1, max_bound: 5.0 };
    while connection.put_opts(path, "held".into(), PutMode::Create.into()).await.is_err() {
        backoff.pause().await;
    }
}

async fn exists(connection: &Bucket, path: &Path) -> bool {
    let mut backoff = Backoff { bound: WRITE, max_bound: 2.0 };
    loop {
        match connection.get(path).await {
            Ok(_) => return true,
            Err(object_store::Error::NotFound { .. }) => return false,
            Err(_throttled) => backoff.pause().await,
        }
    }
}

/// Exponential backoff with full jitter, in seconds.
struct Backoff {
    bound: f64,
    max_bound: f64,
}

impl Backoff {
    async fn pause(&mut self) {
        sleep(self.bound * fastrand::f64()).await;
        self.bound = (self.bound * 2.0).min(self.max_bound);
    }
}
