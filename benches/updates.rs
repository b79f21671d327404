//! Compares competing calls of `Objects::update` with the loop that a user would write with `If-Match`.
//!
//! 80 writers, each with a `Store` of its own, increment one counter at the same moment. The bucket is in
//! memory, and in real time its reads take about 25 ms and its writes about 60, as on S3. Both loops
//! have the same backoff, and take turns for five rounds, which takes about two minutes:
//!
//! ```text
//! cargo run --release --manifest-path benches/Cargo.toml --target-dir target/benches/cargo --bin updates
//! ```

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use leaselock::Store;
use leaselock::clock::SystemClock;
use leaselock_benches::bucket::{Bucket, Verb};
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};

const WRITERS: u32 = 80;
const ROUNDS: u32 = 5;
const KEY: &str = "counter.json";
const READ_TIME: Duration = Duration::from_millis(25);
const WRITE_TIME: Duration = Duration::from_millis(60);
/// The bounds of the library's backoff after a conflict, on a store of this speed.
const FIRST_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
enum Method {
    Update,
    ByHand,
}

/// The sums over all calls of one method.
#[derive(Default)]
struct Totals {
    wait: Duration,
    reads: u64,
    writes: u64,
    errors: u32,
}

#[tokio::main]
async fn main() -> Result<()> {
    let (mut update, mut by_hand) = (Totals::default(), Totals::default());
    for _ in 0..ROUNDS {
        run_round(Method::Update, &mut update).await?;
        run_round(Method::ByHand, &mut by_hand).await?;
    }

    let calls = WRITERS * ROUNDS;
    println!("           mean wait   reads per call   writes per call   errors in {calls} calls");
    for (name, totals) in [("update", &update), ("If-Match", &by_hand)] {
        let reads = totals.reads as f64 / f64::from(calls);
        let writes = totals.writes as f64 / f64::from(calls);
        let (wait, errors) = (totals.wait / calls, totals.errors);
        println!("{name:<10} {wait:>9.2?} {reads:>16.1} {writes:>17.1} {errors:>21}");
    }
    println!("update waits {:.2} times as long", update.wait.div_duration_f64(by_hand.wait));
    Ok(())
}

async fn run_round(method: Method, totals: &mut Totals) -> Result<()> {
    let bucket = Bucket::in_memory();
    bucket.configure(|profile| profile.versions_are_digests = true);
    bucket.put(&Path::parse(KEY)?, "[0]".into()).await?;
    bucket.delay_each_way(&SystemClock, |request| {
        let round_trip = if request.verb == Verb::Get { READ_TIME } else { WRITE_TIME };
        (round_trip / 2).mul_f64(0.8 + 0.4 * fastrand::f64())
    });
    bucket.reset();

    let writers = (0..WRITERS).map(|_| tokio::spawn(timed_increment(method, bucket.as_store())));
    let mut successes = 0;
    for (wait, result) in try_join_all(writers).await? {
        totals.wait += wait;
        match result {
            Ok(()) => successes += 1,
            Err(_) => totals.errors += 1,
        }
    }
    totals.reads += bucket.counts().reads();
    totals.writes += bucket.counts().writes();

    let count = parse(&bucket.get(&Path::parse(KEY)?).await?.bytes().await?)?;
    ensure!((successes..=WRITERS).contains(&count), "{successes} successes have counted {count}");
    Ok(())
}

async fn timed_increment(method: Method, client: Arc<dyn ObjectStore>) -> (Duration, Result<()>) {
    let began = Instant::now();
    let result = match method {
        Method::Update => increment_by_update(client).await,
        Method::ByHand => increment_by_hand(client).await,
    };
    (began.elapsed(), result)
}

async fn increment_by_update(client: Arc<dyn ObjectStore>) -> Result<()> {
    // The check comes once in the life of a process, and is no part of a call.
    let store = Store::from_object_store(client).check_preconditions(false).open().await?;
    store.objects().update(KEY, |old| old.map(incremented).transpose()).await?;
    Ok(())
}

async fn increment_by_hand(client: Arc<dyn ObjectStore>) -> Result<()> {
    let key = Path::parse(KEY)?;
    let mut backoff = FIRST_BACKOFF;
    loop {
        let old = client.get(&key).await?;
        let version = UpdateVersion { e_tag: old.meta.e_tag.clone(), version: None };
        let new = incremented(&old.bytes().await?)?;
        match client.put_opts(&key, new.into(), PutMode::Update(version).into()).await {
            Ok(_) => return Ok(()),
            Err(Error::Precondition { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(backoff.mul_f64(fastrand::f64())).await;
        backoff = MAX_BACKOFF.min(backoff * 2);
    }
}

fn incremented(old: &Bytes) -> Result<String> {
    Ok(format!("[{}]", parse(old)? + 1))
}

fn parse(content: &Bytes) -> Result<u32> {
    let [count] = serde_json::from_slice(content)?;
    Ok(count)
}
