//! The `LockClient` implementation for leaselock.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use leaselock::{Lock, LockGuard, ReleaseOutcome, Store};
use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Label, Metadata, Recorder, SharedString, Unit,
};

use crate::lock_client::{HeldLock, LockClient};
use crate::requests::Requests;
use crate::test_store::TestStore;

/// How a contender waits for a busy lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// Poll, and join the queue after losing a race.
    Default,
    /// Join the queue immediately.
    Fair,
}

pub struct Leaselock {
    waiting: Waiting,
    store: Store,
    ttl: Duration,
}

struct Held {
    guard: LockGuard,
}

impl Leaselock {
    pub async fn open(waiting: Waiting, store: &TestStore, ttl: Duration) -> Result<Self> {
        let store = Store::builder(store.url()?).prefix("peers").open().await?;
        Ok(Self { waiting, store, ttl })
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    async fn guard(&self, lock: Lock) -> Result<LockGuard> {
        match self.waiting {
            Waiting::Fair => Ok(lock.fair().acquire().await?),
            Waiting::Default => Ok(lock.acquire().await?),
        }
    }
}

#[async_trait]
impl LockClient for Leaselock {
    async fn lock(&self, name: &str) -> Result<Box<dyn HeldLock>> {
        let guard = self.guard(self.store.lock(name).ttl(self.ttl)).await?;
        Ok(Box::new(Held { guard }))
    }

    fn lock_is_cancel_safe(&self) -> bool {
        true
    }

    fn requests(&self) -> Option<Requests> {
        Some(RequestCounter::installed().total())
    }
}

#[async_trait]
impl HeldLock for Held {
    async fn unlock(self: Box<Self>) -> Result<()> {
        let outcome = self.guard.release().await?;
        anyhow::ensure!(outcome == ReleaseOutcome::Released, "not released: {outcome:?}");
        Ok(())
    }
}

/// A metrics recorder that tracks the library's request counter, and ignores its other metrics.
#[derive(Clone, Default)]
struct RequestCounter(Arc<Mutex<BTreeMap<String, Arc<AtomicU64>>>>);

impl RequestCounter {
    /// Returns the process-wide counter. It's installed on first use, so it doesn't slow down
    /// scenarios that don't count requests.
    fn installed() -> Self {
        static INSTALLED: OnceLock<RequestCounter> = OnceLock::new();
        let install = || {
            let counter = Self::default();
            metrics::set_global_recorder(counter.clone()).expect("no other recorder is set");
            counter
        };
        INSTALLED.get_or_init(install).clone()
    }

    fn total(&self) -> Requests {
        let mut requests = Requests::default();
        for (kind, count) in &*self.counts() {
            requests.add(kind, count.load(Ordering::Relaxed));
        }
        requests
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<String, Arc<AtomicU64>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Recorder for RequestCounter {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        if key.name() != "leaselock_store_requests_total" {
            return Counter::noop();
        }
        let labels: Vec<&str> = key.labels().map(Label::value).collect();
        let count = Arc::clone(self.counts().entry(labels.join(" ")).or_default());
        Counter::from_arc(count)
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}
