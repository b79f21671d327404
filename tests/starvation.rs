//! Checks that a program keeps its lease even if it blocks all of its runtime's threads (hazard
//! H21).
//!
//! This test runs in its own process, because it would starve other tests.

// The test uses a directory store, which needs Unix.
#![cfg(unix)]

use leaselock::ReleaseOutcome;
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::timing::SHORT_TTL;

#[test]
#[allow(clippy::disallowed_methods, reason = "blocks threads on purpose")]
fn lease_survives_a_runtime_that_is_blocked_for_three_ttls() {
    let directory = tempfile::tempdir().expect("is made");
    let url = format!("file://{}", directory.path().display());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("starts");
    let acquiring = async { leaselock::open(&url).await?.lock("x").ttl(SHORT_TTL).acquire().await };
    let guard = runtime.block_on(acquiring).expect("acquires");
    for _ in 0..8 {
        runtime.spawn(async { std::thread::sleep(SHORT_TTL * 3) });
    }
    std::thread::sleep(SHORT_TTL * 3);
    assert!(guard.is_held());
    assert!(guard.watch().status().renewals >= 3);
    // A second store stands in for another process, and must find the lock busy.
    let other = tokio::runtime::Runtime::new().expect("starts");
    let trying = async { leaselock::open(&url).await?.lock("x").try_acquire().await };
    assert!(other.block_on(trying).is_busy());
    assert_eq!(other.block_on(guard.release()).expect("releases"), ReleaseOutcome::Released);
    // Dropping the runtime would wait for the sleeps that haven't started yet.
    runtime.shutdown_background();
}

#[test]
fn lock_works_on_an_executor_other_than_tokio() {
    let guard = futures::executor::block_on(async {
        let store = leaselock::open("memory:///").await?;
        store.lock("x").acquire().await
    });
    let guard = guard.expect("acquires");
    assert_eq!(
        futures::executor::block_on(guard.release()).expect("releases"),
        ReleaseOutcome::Released
    );
}
