//! A lock in an AWS Lambda handler: `cargo run --example lambda_handler -- [STORE-URL]`.
//!
//! The platform freezes a function as soon as its handler returns, and drops the event if that was a
//! success. So the handler releases the lock on every path before it returns, and fails whenever its
//! work was not done. `docs/tasks/functions.md` explains these rules.
//!
//! With the crate `lambda_runtime`, open the store once in `main`. Pass it to `handle` with the payload
//! of each `LambdaEvent`, and with the time that is left until the deadline in its context.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;
use leaselock::inspect::LockState;
use leaselock::{ErrorKind, LockGuard, Store};

/// The function's time limit. After a call was killed, the next one needs time to wait out the TTL and
/// then to work.
const TIME_LIMIT: Duration = Duration::from_secs(60);
/// The lease is renewed while the call runs, so the work may take longer than this.
const TTL: Duration = Duration::from_secs(10);
/// Up to 20 s for the work, and one TTL for a release that the store does not answer.
const RESERVE: Duration = Duration::from_secs(30);

pub(crate) const LOCK: &str = "examples/lambda_handler";
const TABLE: &str = "examples/lambda_handler/orders.json";

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    let default = format!("file://{}", directory.path().display());
    let url = std::env::args().nth(1).unwrap_or(default);
    let store = leaselock::open(&url).await?;

    // The platform may deliver an event twice.
    for order in ["1", "2", "2"] {
        handle(&store, order, TIME_LIMIT).await?;
        println!("order {order} is in the table");
    }

    let error = handle(&store, "no number", TIME_LIMIT).await.expect_err("the order is invalid");
    println!("a call whose work fails: {error}");
    assert_eq!(store.lock(LOCK).inspect().await?.state, LockState::Free);

    let other_instance = store.lock(LOCK).acquire().await?;
    let error = handle(&store, "3", RESERVE).await.expect_err("the lock is busy");
    println!("a call that has no time to wait for another: {error}");
    let kind = error.downcast_ref::<leaselock::Error>().map(leaselock::Error::kind);
    assert_eq!(kind, Some(ErrorKind::Busy));
    other_instance.release().await?;

    let table = store.objects().read(TABLE).await?.ok_or("the table is missing")?;
    assert_eq!(table.bytes().as_ref(), b"[1,2]");
    Ok(())
}

/// Handles one call. A busy lock is an error too, so that the platform retries the event. Lambda
/// does that only twice, so give the function an on-failure destination.
pub(crate) async fn handle(store: &Store, order: &str, time_left: Duration) -> Result<(), Failure> {
    let lock = store.lock(LOCK).ttl(TTL);
    let guard = lock.acquire_timeout(time_left.saturating_sub(RESERVE)).await?;

    // `with` awaits the release, also after an error. But a panic would leave the release to the
    // background, where the platform freezes it, so we turn a panic into an error.
    let work = async |guard: &LockGuard| {
        let outcome = AssertUnwindSafe(append(store, guard, order)).catch_unwind().await;
        outcome.unwrap_or_else(|_| Err("the work has panicked".into()))
    };
    guard.with(work).await
}

/// Adds an order to the table, unless an earlier delivery of the event has done so.
async fn append(store: &Store, guard: &LockGuard, order: &str) -> Result<(), Failure> {
    assert!(!order.is_empty(), "every event has an order");
    let row = order.parse::<u64>()?;

    // If this call stalls and another one claims the table, the store refuses our write.
    let mut table = guard.fence(&store.objects()).claim(TABLE).await?;
    let mut rows: Vec<u64> = match table.bytes() {
        Some(json) => serde_json::from_slice(json)?,
        None => Vec::new(),
    };
    if !rows.contains(&row) {
        rows.push(row);
        table.put(serde_json::to_vec(&rows)?).await?;
    }
    Ok(())
}
