//! Tests that dropped guards and futures leak neither locks nor tasks.

#![allow(clippy::disallowed_methods, reason = "waits in real time, with generous bounds")]

use std::time::Duration;

use leaselock::inspect::LockState;
use leaselock::{ReleaseOutcome, TaskRuntime};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::clock::{eventually, eventually_async, run_ready_tasks};
use leaselock_test_support::timing::{BEYOND_STALL, SHORT_TTL};

use crate::manual_time::{SECOND, TTL, acquire, eventually_free, new_lock, new_world};
use crate::real_time::{LONG, on, open, wait_for_a_ticket};

/// Hazard H15.
#[test]
fn guard_dropped_outside_any_runtime_is_released() {
    let world = new_world();
    let runtime = tokio::runtime::Runtime::new().expect("starts");
    let guard = runtime.block_on(async {
        let store = world.builder().runtime(TaskRuntime::Dedicated).open().await.expect("opens");
        store.lock("x").acquire().await.expect("acquires")
    });
    drop(runtime);
    drop(guard);
    let runtime = tokio::runtime::Runtime::new().expect("starts");
    runtime.block_on(async {
        let lock = new_lock(&world).await;
        eventually_free(&world, &lock).await;
    });
}

/// Hazard H16.
#[tokio::test]
async fn acquisition_dropped_during_its_write_is_undone() {
    for answers_only in [false, true] {
        let world = new_world();
        if answers_only {
            world.bucket.hold_put_answers();
        } else {
            world.bucket.hold_puts();
        }
        let store = world.process().await;
        let lock = store.lock("x").ttl(TTL).store_clock(false);
        let acquiring = tokio::spawn(async move { lock.acquire().await });
        world.bucket.wait_for_held(1).await;
        acquiring.abort();
        assert!(acquiring.await.expect_err("is aborted").is_cancelled());
        world.bucket.release_puts();
        world.clock.passing(store.shutdown()).await;
        assert_eq!(world.bucket.abandoned(), 0, "no write was dropped half-way");
        let state = new_lock(&world).await.inspect().await.expect("reads").state;
        assert_eq!(state, LockState::Free, "answers only: {answers_only}");
    }
}

/// Hazard H16.
#[tokio::test]
async fn dropped_waiter_stops_polling() {
    let world = new_world();
    let guard = acquire(&world).await;
    let store = world.process().await;
    let lock = store.lock("x").ttl(TTL).store_clock(false);
    let waiting = tokio::spawn(async move { lock.acquire().await });
    world.clock.pass(SECOND).await;
    waiting.abort();
    world.clock.passing(store.shutdown()).await;
    let before = world.bucket.counts();
    world.clock.advance(SECOND * 3);
    run_ready_tasks().await;
    assert_eq!(world.bucket.counts().conditional_gets, before.conditional_gets, "polls no more");
    assert!(guard.is_held());
}

/// Hazard H16.
#[tokio::test]
async fn release_continues_after_its_future_is_dropped() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.bucket.hold_puts();
    let releasing = tokio::spawn(guard.release());
    world.bucket.wait_for_held(1).await;
    releasing.abort();
    world.bucket.release_puts();
    eventually_free(&world, &new_lock(&world).await).await;
}

#[tokio::test]
async fn renewal_task_of_a_lost_lease_ends_with_its_guard() {
    let objects = Bucket::in_memory();
    let store = open(&objects).await;
    let guard = store.lock("x").max_hold(BEYOND_STALL).acquire().await.expect("acquires");
    tokio::time::timeout(LONG, guard.lost()).await.expect("is lost");
    let watch = guard.watch();
    drop(guard);
    // The driver task owns a clone of the store, which counts as one of the bucket's handles.
    drop((store, watch));
    eventually("the task is gone", || objects.handles() <= 1).await;
}

#[tokio::test]
async fn ticket_of_a_cancelled_waiter_is_withdrawn_after_an_outage() {
    let ttl = SHORT_TTL;
    let objects = Bucket::in_memory().ignoring(".ticket");
    let (store, other) = (open(&objects).await, open(&objects).await);
    let guard = other.lock("x").ttl(ttl * 30).acquire().await.expect("acquires");
    let waiting = tokio::spawn({
        let lock = store.lock("x").ttl(ttl).fair();
        async move { lock.acquire().await }
    });
    wait_for_a_ticket(&other.lock("x")).await;
    objects.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
    waiting.abort();
    // Wait for longer than an unrenewed lease lasts.
    tokio::time::sleep(ttl * 5 / 4).await;
    objects.fail_next_puts(0, FailKind::BeforeGeneric);
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    let fair = other.lock("x").fair();
    let next = tokio::time::timeout(LONG, fair.acquire()).await;
    let next = next.expect("in time").expect("acquires");
    assert_eq!(next.release().await.expect("releases"), ReleaseOutcome::Released);
}

/// The store's tasks run on the caller's runtime, but the acquisition is dropped outside that
/// runtime.
#[test]
fn acquisition_of_several_locks_can_be_dropped_outside_a_runtime() {
    let runtime = tokio::runtime::Runtime::new().expect("starts");
    let objects = Bucket::in_memory();
    let (store, held) = runtime.block_on(async {
        let store = on(&objects).runtime(TaskRuntime::Current).open().await.expect("opens");
        let held = store.lock("b").acquire().await.expect("acquires");
        (store, held)
    });
    let state = async || store.lock("a").inspect().await.expect("reads").state;
    let all = store.lock_all(["a", "b"]);
    let mut acquiring = Box::pin(all.acquire());
    runtime.block_on(async {
        while state().await != LockState::Held {
            let _ = tokio::time::timeout(Duration::from_millis(5), &mut acquiring).await;
        }
    });
    drop(acquiring);
    let is_free = async || state().await == LockState::Free;
    runtime.block_on(eventually_async("a is released", is_free));
    assert!(held.is_held());
}
