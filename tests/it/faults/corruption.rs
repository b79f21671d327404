//! Tests corrupt records on every store: how long they block a lock, and how a forced break repairs
//! them.

#![allow(clippy::disallowed_methods, reason = "waits in real time, with generous bounds")]

use std::time::Duration;

use futures::TryStreamExt;
use leaselock::inspect::LockState;
use leaselock::{Break, ErrorKind, FencingToken, LockGuard, ReleaseOutcome, Store, TaskRuntime};
use leaselock_test_support::clock::eventually_async;
use leaselock_test_support::on_every_store;
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::timing::SHORT_TTL;

use crate::crowd::{under_one_ticket, under_ticket};

on_every_store!(
    readers_under_a_corrupt_ticket_are_taken_over,
    corrupt_ticket_does_not_block_the_queue,
    ticket_of_a_newer_version_is_replaced_only_by_force,
    forced_release_replaces_the_unreadable_ticket_of_a_holder,
    forced_release_of_a_corrupt_lock_ends_a_lease_under_a_ticket,
    repaired_record_issues_no_smaller_tokens,
    impossibly_large_counter_is_never_lowered,
    no_token_follows_the_last_one,
);

/// Long enough for a slow host.
const LONG: Duration = Duration::from_secs(60);
/// A record in a future format version.
const NEWER: &[u8] = b"{\"format\": 2, \"kind\": \"ticket\"}";

/// Returns the key of the only ticket in `name`'s queue.
async fn only_ticket(test_store: &TestStore, name: &str) -> String {
    let queue = format!(".leaselock/queue/{name}.lock");
    let folder = test_store.path(&queue);
    let tickets: Vec<_> =
        test_store.object_store().list(Some(&folder)).try_collect().await.expect("lists");
    assert_eq!(tickets.len(), 1);
    format!("{queue}/{}", tickets[0].location.filename().expect("has a name"))
}

async fn release(guard: LockGuard) {
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
}

/// Acquires the lock without waiting.
async fn acquire_at_once(store: &Store, name: &str) -> LockGuard {
    let attempt = store.lock(name).try_acquire().await;
    attempt.expect("is free")
}

async fn readers_under_a_corrupt_ticket_are_taken_over(test_store: TestStore) {
    let (store, other) = (test_store.open().await, test_store.open().await);
    let check = async |name: &str, corruption: &[u8]| {
        let reader = store.rwlock(name).reader().ttl(SHORT_TTL);
        let [first, second] = under_one_ticket([reader.clone(), reader]).await;
        test_store.put(&only_ticket(&test_store, name).await, corruption).await;
        let writer = other.rwlock(name).writer();
        let next = tokio::time::timeout(LONG, writer.acquire()).await.expect("in time");
        let next = next.expect("acquires");
        assert!(!first.is_held() && !second.is_held(), "two holders");
        assert!(next.token() > second.token());
        release(next).await;
    };
    // Run the checks concurrently, because each one waits for a lease to expire.
    tokio::join!(
        check("torn", b"{\"format\": 1, \"kind\": \"tick"),
        check("empty", b""),
        check("page", b"<html>"),
    );
}

/// Adds a crashed process's ticket to the queue of "x", and returns its key.
async fn add_abandoned_ticket(test_store: &TestStore, ttl: Duration) -> String {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let crashing = builder.worker_threads(1).enable_all().build().expect("starts");
    let opening = test_store.builder().runtime(TaskRuntime::Current).open();
    let store = crashing.spawn(opening).await.expect("no panic").expect("opens");
    crashing.spawn(async move { store.lock("x").fair().ttl(ttl).acquire().await.map(drop) });
    let lock = test_store.open().await.lock("x");
    let waits = async || !lock.inspect().await.expect("reads").waiters.is_empty();
    eventually_async("it waits in the queue", waits).await;
    // Wait for the runtime's thread to exit. Otherwise the waiter could still see that it was
    // admitted, and release.
    tokio::task::spawn_blocking(move || drop(crashing)).await.expect("no panic");
    only_ticket(test_store, "x").await
}

async fn corrupt_ticket_does_not_block_the_queue(test_store: TestStore) {
    let store = test_store.open().await;
    let holder = store.lock("x").acquire().await.expect("acquires");
    test_store.put(&add_abandoned_ticket(&test_store, SHORT_TTL).await, b"\0\0\0\0").await;
    let next = tokio::spawn({
        let lock = test_store.open().await.lock("x").fair();
        async move { lock.acquire().await.expect("acquires") }
    });
    release(holder).await;
    release(tokio::time::timeout(LONG, next).await.expect("in time").expect("no panic")).await;
}

async fn ticket_of_a_newer_version_is_replaced_only_by_force(test_store: TestStore) {
    let broken = under_ticket(test_store.open().await.rwlock("a").reader()).await;
    let key = only_ticket(&test_store, "a").await;
    test_store.put(&key, NEWER).await;
    let writer = test_store.open().await.rwlock("a").writer();
    let attempt = writer.try_acquire().await.map(drop);
    let without_force = writer.break_lease(Break::expecting(broken.token())).await.map(drop);
    for error in [attempt.expect_err("is unreadable"), without_force.expect_err("needs force")] {
        assert_eq!(error.kind(), ErrorKind::UnreadableRecord);
        assert!(error.message().contains(&key), "{error}");
        assert!(error.hint().is_some_and(|hint| hint.starts_with("update leaselock")), "{error}");
    }
    assert_eq!(test_store.get(&key).await, NEWER, "it is unchanged");
    let done = writer.break_lease(Break::force()).await.expect("repairs");
    assert_eq!((done.repaired, done.holder.expect("has a holder").id), (true, broken.id()));
    release(writer.try_acquire().await.expect("is free")).await;
    tokio::time::timeout(LONG, broken.lost()).await.expect("the holder is notified");
}

async fn forced_release_replaces_the_unreadable_ticket_of_a_holder(test_store: TestStore) {
    // Disable timers: if the release gave up on listing the queue, it wouldn't admit any waiter.
    let holder =
        test_store.open_without_timers().await.lock("x").acquire().await.expect("acquires");
    test_store.put(&add_abandoned_ticket(&test_store, LONG).await, NEWER).await;
    // The renewal tells the holder that there is a waiter, so its release admits the ticket.
    holder.renew().await.expect("renews");
    release(holder).await;

    let store = test_store.open().await;
    let attempt = store.lock("x").fair().acquire_timeout(LONG).await;
    assert_eq!(attempt.expect_err("is unreadable").kind(), ErrorKind::UnreadableRecord);
    assert!(store.lock("x").break_lease(Break::force().now()).await.expect("repairs").repaired);
    let next = test_store.open().await.lock("x").acquire_timeout(LONG).await;
    release(next.expect("is free")).await;
}

/// An entry under a ticket is never renewed, so the holder can only learn of the loss through its
/// ticket.
async fn forced_release_of_a_corrupt_lock_ends_a_lease_under_a_ticket(test_store: TestStore) {
    let guard = under_ticket(test_store.open().await.rwlock("x").reader().ttl(SHORT_TTL)).await;
    let writer = test_store.open().await.rwlock("x").writer();
    let mut corrupt = test_store.get("x.lock").await;
    corrupt.truncate(corrupt.len() - 1);
    test_store.put("x.lock", &corrupt).await;
    assert!(writer.break_lease(Break::force()).await.expect("repairs").repaired);
    let next = writer.try_acquire().await.expect("is free");
    tokio::time::timeout(LONG, guard.lost()).await.expect("the holder is notified");
    assert!(next.token() > guard.token());
    release(next).await;
}

/// Returns a free lock's record with the given token counter.
fn free_record(token: u64) -> Vec<u8> {
    format!(
        "{{\"format\": 1, \"kind\": \"lock\", \"token\": {token}, \"nonce\": \"{token:032x}\", \
         \"holders\": [], \"limit\": 1, \"payload\": null, \"history\": []}}"
    )
    .into_bytes()
}

async fn repaired_record_issues_no_smaller_tokens(test_store: TestStore) {
    let store = test_store.open().await;
    // This counter corresponds to the year 2049, so it's ahead of any clock. The record is
    // truncated where its holders begin.
    let counter = 2_500_000_000_000_000;
    test_store.put("x.lock", &free_record(counter)[..100]).await;
    let refused = store.lock("x").try_acquire().await.expect_err("is corrupt");
    assert_eq!(refused.kind(), ErrorKind::UnreadableRecord);
    assert!(store.lock("x").break_lease(Break::force()).await.expect("repairs").repaired);
    let guard = acquire_at_once(&store, "x").await;
    assert!(guard.token().get() > counter, "{}", guard.token());
    release(guard).await;
}

async fn impossibly_large_counter_is_never_lowered(test_store: TestStore) {
    let store = test_store.open().await;
    for counter in [FencingToken::LAST.get() + 1, (1 << 53) - 2, (1 << 53) - 1] {
        let found = free_record(counter);
        test_store.put("x.lock", &found).await;
        let refused = store.lock("x").try_acquire().await.expect_err("is too large");
        let broken = store.lock("x").break_lease(Break::force()).await.expect_err("would lower it");
        assert_eq!(refused.kind(), ErrorKind::UnreadableRecord);
        assert_eq!(broken.kind(), ErrorKind::UnreadableRecord);
        assert!(broken.hint().expect("has one").contains("delete"), "{broken:?}");
        assert_eq!(store.lock("x").inspect().await.expect("reads").state, LockState::Unreadable);
        assert_eq!(test_store.get("x.lock").await, found, "it is unchanged");
        test_store.delete("x.lock").await;
        release(acquire_at_once(&store, "x").await).await;
    }
}

async fn no_token_follows_the_last_one(test_store: TestStore) {
    let store = test_store.open().await;
    let last = FencingToken::LAST;
    test_store.put("x.lock", &free_record(last.get() - 1)).await;
    let guard = acquire_at_once(&store, "x").await;
    assert_eq!(guard.token(), last);
    release(guard).await;
    let before = test_store.get("x.lock").await;
    let waiting = [store.lock("x"), store.lock("x").fair()];
    for lock in waiting {
        let refused = lock.acquire_timeout(LONG).await.expect_err("no token is left");
        assert_eq!(refused.kind(), ErrorKind::UnreadableRecord, "{refused:?}");
        assert!(refused.hint().expect("has one").contains("delete"), "{refused:?}");
    }
    let info = store.lock("x").inspect().await.expect("reads");
    assert_eq!((info.state, info.token), (LockState::Free, Some(last)));
    assert_eq!(test_store.get("x.lock").await, before, "it is unchanged");
}
