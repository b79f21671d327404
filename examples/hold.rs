//! Two workers share one lock. The second waits until the first releases it.
//!
//! Run with `cargo run --example hold -- [STORE-URL]`.

use std::time::Duration;

use leaselock::{ErrorKind, ReleaseOutcome};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let default = format!("file://{}", directory.path().display());
    let store = leaselock::open(std::env::args().nth(1).unwrap_or(default)).await?;
    let lock = store.lock("examples/hold").ttl(Duration::from_secs(10)).owner("first worker");

    let guard = lock.acquire().await?;
    println!("first worker: token {}, held for at least {:?}", guard.token(), guard.remaining());

    let second = lock.clone().owner("second worker");
    match second.try_acquire().await {
        Err(busy) if busy.kind() == ErrorKind::Busy => println!("second worker: {busy}"),
        other => return Err(format!("the lock should be busy: {other:?}").into()),
    }
    let waiting = tokio::spawn(async move { second.acquire().await });

    let sum = guard.run(async { (1..=10).sum::<u32>() }).await?;
    println!("first worker: the sum is {sum}");
    let released = guard.release().await?;
    assert_eq!(released, ReleaseOutcome::Released);
    println!("first worker: released");

    let guard = waiting.await??;
    println!("second worker: token {}", guard.token());
    guard.release().await?;
    for past in lock.inspect().await?.history {
        println!("history: token {} by {}, {}", past.token, past.owner, past.ended);
    }
    Ok(())
}
