//! Tests shutting down while one of the process's writes is still in flight.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leaselock::{ErrorKind, ReleaseOutcome};
use leaselock_test_support::bucket::{Bucket, RequestOutcome, Verb};
use leaselock_test_support::clock::run_ready_tasks;
use leaselock_test_support::record::record_in;
use leaselock_test_support::world::World;

use crate::manual_time::{TTL, acquire, eventually_free, is_held, new_lock, new_world};
use crate::real_time::{LONG, open};

const SECOND: Duration = Duration::from_secs(1);

/// To make the delayed create fail, the process has to create the record itself. That requires the
/// store's time, even though a shutdown cancels all other queries (hazard H2).
#[tokio::test(start_paused = true)]
async fn creation_that_arrives_after_a_shutdown_is_refused() {
    let world = World::new().ignoring(".leaselock");
    let store = world.builder().without_hedging().open().await.expect("opens");
    let is_first_write = AtomicBool::new(true);
    world.bucket.on_request(move |request| {
        if request.verb == Verb::Put && is_first_write.swap(false, Ordering::Relaxed) {
            RequestOutcome::Late(60 * SECOND)
        } else {
            RequestOutcome::Plain
        }
    });
    let acquired = world.clock.timeout(SECOND, store.lock("x").acquire()).await;
    assert!(acquired.is_none(), "gets no answer");
    assert_eq!(world.bucket.counts().creates, 1);

    store.shutdown().await;
    world.clock.pass(60 * SECOND).await;

    let record = record_in(&world.raw, "x.lock").expect("was created");
    assert!(record.holders.is_empty(), "{record:?}");
}

/// Hazard H2.
#[tokio::test]
async fn acquisition_that_arrives_late_is_refused() {
    let world = new_world();
    drop(acquire(&world).await);
    let observer = new_lock(&world).await;
    eventually_free(&world, &observer).await;
    // Every attempt at the write hangs in transit until it times out.
    world.bucket.hold_puts();
    let store = world.process().await;
    let lock = store.lock("x").ttl(TTL).store_clock(false);
    let attempt = tokio::spawn(async move { lock.acquire_timeout(SECOND).await });
    world.bucket.wait_for_held(1).await;
    while !attempt.is_finished() {
        world.clock.advance(Duration::from_millis(500));
        run_ready_tasks().await;
    }
    let given_up = attempt.await.expect("no panic").expect_err("no answer");
    assert_eq!(given_up.kind(), ErrorKind::Unavailable);
    assert!(world.bucket.abandoned() >= 1, "a write is in flight");
    // The network recovers and the library cleans up. Only then does the old write arrive.
    world.bucket.release_puts();
    world.clock.passing(store.shutdown()).await;
    let results = world.bucket.apply_abandoned().await;
    assert!(results.iter().all(Result::is_err), "the store refuses them: {results:?}");
    assert!(!is_held(&observer).await);
}

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "waits in real time, with generous bounds")]
async fn shutdown_does_not_wait_for_an_unread_listing() {
    let objects = Bucket::in_memory();
    let store = open(&objects).await;
    for number in 0..60 {
        let guard = store.lock(format!("n/{number}")).acquire().await.expect("acquires");
        assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    }
    let listing = store.listing("").records();
    tokio::time::timeout(LONG, store.shutdown()).await.expect("ends");
    drop(listing);
}
