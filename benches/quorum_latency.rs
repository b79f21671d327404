//! The time of an acquisition over three stores, compared with the second fastest store alone:
//! `cargo run --profile bench --example quorum_latency`.

use std::time::Duration;

use leaselock::Store;
use leaselock::clock::{Clock, SystemClock};
use leaselock::quorum::Quorum;
use leaselock_benches::bucket::Bucket;

/// The latencies of the stores, in milliseconds.
const LATENCIES: [u64; 3] = [5, 20, 100];
const ROUNDS: usize = 30;

#[tokio::main]
async fn main() -> leaselock::Result<()> {
    let stores = LATENCIES.map(|ms| {
        let store = Bucket::in_memory();
        store.answer_after(&SystemClock, Duration::from_millis(ms));
        store
    });
    let second = LATENCIES[1];
    // This creates the records. From now on an acquisition is one read and one write.
    on_one(&stores[1]).await?;
    on_all(&stores).await?;
    let (mut single, mut quorum) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        single.push(on_one(&stores[1]).await?);
        quorum.push(on_all(&stores).await?);
    }
    let (single, quorum) = (median(single), median(quorum));
    let ratio = quorum.as_secs_f64() / single.as_secs_f64();
    println!("latencies of the stores:        {LATENCIES:?} ms");
    println!("acquire on the {second} ms store:      {single:.1?} (median of {ROUNDS})");
    println!("acquire on all three stores:    {quorum:.1?}");
    println!("ratio:                          {ratio:.3} (should be at most 1.2)");
    Ok(())
}

/// Opens a store without cached records, as a new process does.
async fn open(store: &Bucket) -> leaselock::Result<Store> {
    Store::from_object_store(store.as_store()).check_preconditions(false).open().await
}

async fn on_one(store: &Bucket) -> leaselock::Result<Duration> {
    let lock = open(store).await?.lock("one");
    let began = SystemClock.now();
    let guard = lock.acquire().await?;
    let took = SystemClock.now().since(began);
    guard.release().await?;
    Ok(took)
}

async fn on_all(remotes: &[Bucket]) -> leaselock::Result<Duration> {
    let mut stores = Vec::new();
    for remote in remotes {
        stores.push(open(remote).await?);
    }
    let lock = Quorum::new(stores.clone())?.lock("all");
    let began = SystemClock.now();
    let guard = lock.acquire().await?;
    let took = SystemClock.now().since(began);
    guard.release().await?;
    for store in stores {
        // The library writes to the slowest store in the background.
        store.shutdown().await;
    }
    Ok(took)
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}
