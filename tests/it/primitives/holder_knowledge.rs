//! Tests what a holder can find out: that it is still in the record, how the previous hold ended,
//! and who is waiting.

use std::time::Duration;

use leaselock::{Break, ErrorKind, LockGuard};
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{ManualClock, eventually_async};
use leaselock_test_support::on_every_store;
use leaselock_test_support::test_store::TestStore;

use crate::crowd::under_ticket;

on_every_store!(
    confirmation_proves_that_the_guard_is_in_the_record,
    guard_knows_how_the_hold_before_ended,
    holder_learns_of_a_queue,
);

async fn confirmation_proves_that_the_guard_is_in_the_record(test_store: TestStore) {
    let (store, operator) = (test_store.open().await, test_store.open().await);
    for guard in [
        store.lock("own").acquire().await.expect("free"),
        under_ticket(store.rwlock("under").reader()).await,
    ] {
        guard.confirm().await.expect("is held");
        guard.renew().await.expect("renews");
        guard.confirm().await.expect("is held");
        let order = Break::expecting(guard.token());
        operator.lock(guard.name()).break_lease(order).await.expect("breaks");
        let error = guard.confirm().await.expect_err("is broken");
        assert_eq!(error.kind(), ErrorKind::Lost, "{error}");
        assert!(!guard.is_held());
    }
}

async fn guard_knows_how_the_hold_before_ended(test_store: TestStore) {
    let (one, other) = (test_store.open().await.lock("x"), test_store.open().await.lock("x"));
    let previous =
        |guard: &LockGuard| guard.previous().map(|past| (past.ended.to_string(), past.token));
    let first = one.acquire().await.expect("free");
    assert_eq!(previous(&first), None);
    let token = first.token();
    first.release().await.expect("releases");
    let second = other.acquire().await.expect("free");
    assert_eq!(previous(&second), Some(("released".to_owned(), token)));
    one.break_lease(Break::expecting(second.token()).now()).await.expect("breaks");
    let third = one.acquire().await.expect("free");
    assert_eq!(previous(&third), Some(("broken".to_owned(), second.token())));
    third.release().await.expect("releases");
}

async fn holder_learns_of_a_queue(test_store: TestStore) {
    let lock = test_store.open().await.lock("x").fair();
    let guard = lock.acquire().await.expect("free");
    assert_eq!(guard.wanted_since(), None);
    let other = test_store.open().await.lock("x").fair();
    let waits = tokio::spawn(async move { other.acquire().await });
    eventually_async("a ticket", async || !lock.inspect().await.expect("reads").waiters.is_empty())
        .await;
    guard.wanted().await;
    assert!(guard.wanted_since().is_some());
    guard.release().await.expect("releases");
    let next = waits.await.expect("no panic").expect("is next");
    assert_eq!(next.wanted_since(), None);
    next.release().await.expect("releases");
}

#[tokio::test]
async fn holder_learns_that_a_waiter_has_given_up() {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    let open = async || clock.process(objects.as_store()).open().await.expect("opens");
    let guard = open().await.lock("x").acquire().await.expect("free");
    let other = open().await.lock("x");
    let waits = tokio::spawn(async move { other.acquire_timeout(Duration::from_secs(45)).await });
    clock.pass(Duration::from_secs(40)).await;
    assert!(guard.wanted_since().is_some());
    clock.pass(Duration::from_secs(20)).await;
    assert!(waits.await.expect("no panic").is_busy());
    assert_eq!(guard.wanted_since(), None);
}

#[tokio::test]
async fn holder_of_a_plain_lock_learns_of_waiters_without_a_read() {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    let store = clock.process(objects.as_store()).open().await.expect("opens");
    let guard = store.lock("x").acquire().await.expect("free");
    objects.reset();
    let waits = tokio::spawn(guard.wanted());
    clock.pass(Duration::from_secs(35)).await;
    let counts = objects.counts();
    assert_eq!((counts.reads(), counts.updates), (0, 3), "only renewals: {counts:?}");
    waits.abort();
}

#[tokio::test]
async fn waiter_without_a_ticket_sets_the_waiter_hint_with_one_write() {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory().ignoring(".leaselock"));
    let open = async || clock.process(objects.as_store()).open().await.expect("opens");
    let guard = open().await.lock("x").acquire().await.expect("free");
    let other = open().await.lock("x");
    let waits = tokio::spawn(async move { other.acquire().await });
    clock.pass(Duration::from_secs(14)).await;
    assert_eq!(guard.wanted_since(), None);
    clock.pass(Duration::from_secs(20)).await;
    assert!(guard.wanted_since().is_some(), "{:?}", objects.counts());
    // One create, one `wanted_since` write, and three renewals, one of which conflicted with that
    // write.
    assert!(objects.counts().writes() <= 6, "{:?}", objects.counts());
    clock.passing(guard.release()).await.expect("releases");
    let next = clock.passing(waits).await.expect("no panic").expect("free");
    assert_eq!(next.wanted_since(), None);
}

/// A waiting caller sets `wanted_since`, which must be cleared when that caller's own run starts.
#[tokio::test]
async fn run_of_once_is_not_wanted_because_of_its_own_wait() {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    let start = async || {
        let store = clock.process(objects.as_store()).open().await.expect("opens");
        crate::primitives::once::start_run(&store.once("x")).await
    };
    let first = start().await;
    let first_fails = async {
        first.guard().wanted().await;
        first.fail("gives up").await.expect("releases");
    };

    let (second, ()) = clock.passing(futures::future::join(start(), first_fails)).await;

    // Renew, because a guard only learns about waiters from the last record it wrote or read.
    clock.passing(second.guard().renew()).await.expect("renews");
    assert_eq!(second.guard().wanted_since(), None);
}

/// The history has 16 slots, and holds that were never used must not evict the last real one.
#[tokio::test]
async fn guard_knows_of_a_crash_after_any_number_of_abandoned_holds() {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory().ignoring(".leaselock"));
    let open = async || clock.process(objects.as_store()).open().await.expect("opens");
    let crashed = open().await.lock("x").auto_renew(false).acquire().await.expect("free");
    let lock = open().await.lock("x");
    for _ in 0..20 {
        // The caller gives up while the response to its write is in flight.
        objects.hold_put_answers();
        tokio::select! {
            _ = lock.acquire() => panic!("the answer is held"),
            () = clock.passing(objects.wait_for_held(1)) => {}
        }
        objects.release_puts();
        clock.pass(Duration::from_secs(1)).await;
    }
    let history = lock.inspect().await.expect("reads").history;
    assert!(
        history.iter().filter(|past| past.ended.as_str() == "abandoned").count() >= 15,
        "{history:?}"
    );

    let guard = clock.passing(lock.acquire()).await.expect("free");
    let previous = guard.previous().map(|past| (past.ended.to_string(), past.token));
    assert_eq!(previous, Some(("expired".to_owned(), crashed.token())));
}
