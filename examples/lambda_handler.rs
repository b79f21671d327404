//! Uses a lock in an AWS Lambda handler.
//!
//! Run with `cargo run --example lambda_handler -- [STORE-URL]`.
//!
//! Lambda freezes a function as soon as its handler returns, and discards the event if the handler
//! succeeded. The handler therefore follows two rules, which `docs/tasks/functions.md` explains:
//!
//! - Release the lock before returning, on every path.
//! - Return an error whenever the work wasn't done.
//!
//! If you use the `lambda_runtime` crate, open the store once in `main`. For each `LambdaEvent`,
//! call `handle` with the store, the event's payload, and the time left until the deadline in the
//! event's context.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;
use leaselock::inspect::LockState;
use leaselock::{ErrorKind, LockGuard, Store};

/// The function timeout. If an invocation is killed, the next one needs enough time to wait out the
/// TTL and still do the work.
const TIME_LIMIT: Duration = Duration::from_secs(60);
/// The lease's TTL. The work can take longer, because the lease is renewed during the invocation.
const TTL: Duration = Duration::from_secs(10);
/// Time that we don't spend waiting for the lock: up to 20 s for the work, plus one TTL in case the
/// store doesn't respond to the release.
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

    // Lambda can deliver the same event twice.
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

/// Handles one invocation.
///
/// A busy lock is reported as an error too, so that Lambda retries the event. Lambda only retries
/// twice, so configure an on-failure destination for the function.
pub(crate) async fn handle(store: &Store, order: &str, time_left: Duration) -> Result<(), Failure> {
    let lock = store.lock(LOCK).ttl(TTL);
    let guard = lock.acquire_timeout(time_left.saturating_sub(RESERVE)).await?;

    // `with` awaits the release even if the work returns an error. After a panic, though, the
    // release would run in the background, where Lambda would freeze it. So convert panics to
    // errors.
    let work = async |guard: &LockGuard| {
        let outcome = AssertUnwindSafe(append(store, guard, order)).catch_unwind().await;
        outcome.unwrap_or_else(|_| Err("the work has panicked".into()))
    };
    guard.with(work).await
}

/// Adds an order to the table, unless an earlier delivery of the same event already added it.
async fn append(store: &Store, guard: &LockGuard, order: &str) -> Result<(), Failure> {
    assert!(!order.is_empty(), "every event has an order");
    let row = order.parse::<u64>()?;

    // If this invocation stalls and another one claims the table, the store rejects our write.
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
