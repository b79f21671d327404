//! Measures the memory use and request rate of a process that holds many locks.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::{StreamExt, TryStreamExt, stream};
use leaselock::LockGuard;
use object_store::path::Path;
use object_store::{PutMode, PutOptions};
use serde::{Deserialize, Serialize};

use crate::clock;
use crate::competitors::leaselock::{Leaselock, Waiting};
use crate::lock_client::LockClient;
use crate::record;
use crate::test_store::TestStore;

/// The number of concurrent acquisitions.
const CONCURRENCY: usize = 64;

/// How the process holds the locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HeldBy {
    /// One lease per lock.
    Leases,
    /// Write the records without holding any locks. The store is in this process, so this measures
    /// memory that shouldn't be attributed to leaselock.
    Records,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Footprint {
    /// The time taken to acquire all the locks.
    pub seconds: f64,
    /// The growth in the process's resident memory.
    pub bytes: f64,
    /// The request rate while all the locks are held.
    pub requests_per_second: f64,
}

pub async fn measure(
    store: &TestStore,
    held_by: HeldBy,
    ttl: Duration,
    count: usize,
    length: Duration,
) -> Result<Footprint> {
    let library = Leaselock::open(Waiting::Default, store, ttl).await?;
    let objects = store.objects()?;
    let memory_before = resident_bytes()?;
    let began = clock::now();
    let names = (0..count).map(|number| format!("held/{number}"));
    let mut guards: Vec<LockGuard> = Vec::with_capacity(count);
    match held_by {
        HeldBy::Leases => {
            let locks = names.map(|name| library.store().lock(name).ttl(ttl));
            let acquired = locks.map(|lock| async move { lock.acquire().await });
            let acquired = stream::iter(acquired).buffered(CONCURRENCY);
            guards.extend(acquired.try_collect::<Vec<_>>().await?);
        }
        HeldBy::Records => {
            for name in names {
                let options = PutOptions { mode: PutMode::Create, ..PutOptions::default() };
                objects.put_opts(&Path::from(name), record::body(0).await?, options).await?;
            }
        }
    }
    let seconds = clock::since(began).as_secs_f64();
    let bytes = resident_bytes()?.saturating_sub(memory_before) as f64;
    let before = library.requests().unwrap_or_default();
    tokio::time::sleep(length).await;
    let sent = library.requests().unwrap_or_default().since(&before).sum();
    anyhow::ensure!(guards.iter().all(LockGuard::is_held), "some locks were lost");
    // Skip the releases, which would only waste time: the process is about to exit, taking the
    // store with it.
    std::mem::forget((guards, Arc::clone(&objects)));
    Ok(Footprint { seconds, bytes, requests_per_second: sent as f64 / length.as_secs_f64() })
}

/// Returns this process's resident set size.
fn resident_bytes() -> Result<u64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).context("VmRSS")?;
    let kibibytes = line.split_whitespace().nth(1).context("VmRSS")?;
    Ok(kibibytes.parse::<u64>()? * 1024)
}
