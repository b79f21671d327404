//! A lock that a function keeps between calls, while its platform freezes it:
//! `cargo run --example lambda_style -- [STORE-URL]`.
//!
//! A background task cannot renew in a frozen process. So each call checks the guard and renews the lease.
//! The process may also freeze between that check and a write, so all writes go through the fence.

use std::time::Duration;

use leaselock::clock::{Clock, SystemClock};
use leaselock::{ErrorKind, Lock, LockGuard, Store};

const STATE: &str = "examples/lambda_style/state";
/// Longer than a call, even on a busy host. If the platform never calls this instance again, others wait
/// this long.
const TTL: Duration = Duration::from_secs(6);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let default = format!("file://{}", directory.path().display());
    let store = leaselock::open(std::env::args().nth(1).unwrap_or(default)).await?;
    let lock = store.lock("examples/lambda_style").ttl(TTL).auto_renew(false);

    println!("first call:");
    let mut guard = call(&store, &lock, None, "first").await?;
    println!("(frozen for a moment)");
    freeze(Duration::from_millis(300)).await;
    println!("second call:");
    guard = call(&store, &lock, guard, "second").await?;
    println!("(frozen until the lease has ended)");
    freeze(TTL).await;
    println!("third call:");
    guard = call(&store, &lock, guard, "third").await?;

    println!("fourth call, frozen between its check of the guard and its write:");
    let guard = guard.ok_or("the third call should keep the lock")?;
    let mut state = guard.fence(&store.objects()).claim(STATE).await?;
    println!("  held: {}, and about to write", guard.is_held());
    freeze(TTL).await;
    let other = lock.clone().acquire().await?;
    let mut newer = other.fence(&store.objects()).claim(STATE).await?;
    newer.put("written by another instance").await?;
    println!("  meanwhile, another instance writes with token {}", other.token());
    match state.put("late").await {
        Err(error) if matches!(error.kind(), ErrorKind::Fenced { .. }) => {
            println!("  the store refuses the write: {error}");
        }
        other => return Err(format!("the store should refuse a late write: {other:?}").into()),
    }
    other.release().await?;
    assert!(guard.release().await.is_err_and(|error| error.kind() == ErrorKind::Lost));
    let state = store.objects().read(STATE).await?.ok_or("the state is missing")?;
    println!("the state: {}", String::from_utf8_lossy(state.bytes()));
    Ok(())
}

/// One call of the function. It returns the guard, so that the next call can use it.
async fn call(
    store: &Store,
    lock: &Lock,
    guard: Option<LockGuard>,
    name: &str,
) -> leaselock::Result<Option<LockGuard>> {
    let guard = match guard {
        // `renew` never revives a lease that has expired.
        Some(guard) if guard.is_held() && guard.renew().await.is_ok() => {
            println!("  still held, and renewed: token {}", guard.token());
            guard
        }
        lost => {
            if let Some(guard) = lost {
                println!("  token {} expired during the freeze", guard.token());
            }
            let guard = match lock.acquire_timeout(TTL * 5).await {
                Err(error) if error.kind() == leaselock::ErrorKind::Busy => {
                    println!("  busy: another call does the work");
                    return Ok(None);
                }
                attempt => attempt?,
            };
            println!("  acquired: token {}", guard.token());
            guard
        }
    };
    let mut state = guard.fence(&store.objects()).claim(STATE).await?;
    state.put(format!("written by the {name} call")).await?;
    println!("  written; held for at least {} ms more", guard.remaining().as_millis());
    Ok(Some(guard))
}

/// Simulates a freeze: nothing renews the lease during this pause.
async fn freeze(time: Duration) {
    SystemClock.sleep_until(SystemClock.now().boot.plus(time)).await;
}
