//! Tests how a hold ends when it's under a ticket, and so has no renewals of its own.

#![allow(clippy::disallowed_methods, reason = "waits in real time, with generous bounds")]

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use leaselock::{ErrorKind, LossReason, ReleaseOutcome};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::clock::ManualClock;
use object_store::memory::InMemory;
use object_store::{ObjectStore, ObjectStoreExt};

use crate::crowd::{under_one_ticket, under_ticket};
use crate::real_time::{LONG, open};

/// Without that release, other processes would wait for the ticket to end, which may never happen.
#[tokio::test]
async fn lock_under_a_ticket_is_released_at_its_maximum_hold() {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    let permits = async |count| {
        let store = clock.process(objects.as_store()).open().await.expect("opens");
        store.semaphore("x", 6).permits(count)
    };
    let permit = permits(1).await;
    let limited = permit.clone().max_hold(Duration::from_secs(1));
    let [other, limited] = under_one_ticket([permit, limited]).await;

    let next = clock.passing(permits(5).await.acquire_timeout(LONG)).await.expect("has room");

    assert!(!limited.is_held(), "its guard still exists");
    assert!(other.is_held());
    assert_eq!(next.release().await.expect("releases"), ReleaseOutcome::Released);
}

#[tokio::test]
async fn watch_of_a_lock_reports_the_loss_of_its_ticket() {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    let store = clock.process(objects.as_store()).open().await.expect("opens");
    let guard = under_ticket(store.rwlock("x").reader()).await;
    let mut watch = guard.watch();
    clock.advance(guard.remaining());
    let phase = watch.changed().await.phase;
    assert_matches!(phase, leaselock::LeasePhase::Lost(_));
}

/// Once a ticket is deleted, contenders may take the lock immediately, so its guards must not wait
/// for their deadline. The test finishes before that deadline, when the guard would end anyway.
#[tokio::test]
async fn guard_is_lost_with_its_ticket_before_the_deadline() {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    let store = clock.process(objects.as_store()).open().await.expect("opens");
    let guard = under_ticket(store.rwlock("x").reader()).await;
    let ticket = objects.list(Some(&".leaselock/queue".into())).try_next().await.expect("lists");
    objects.delete(&ticket.expect("is there").location).await.expect("deletes");
    assert!(guard.is_held(), "it cannot know yet");
    let lost = tokio::spawn(guard.lost());

    // Long enough for one renewal, which finds that the ticket was deleted.
    clock.pass(guard.remaining() / 2).await;

    assert!(lost.is_finished(), "without a call on the guard");
    assert!(!guard.is_held());
    assert_eq!(lost.await.expect("no panic"), LossReason::TakenOver { by: None });
}

#[tokio::test]
async fn guard_under_a_ticket_is_lost_with_its_record() {
    let raw = Arc::new(InMemory::new());
    let objects = Bucket::new(Arc::clone(&raw) as _);
    let guard = under_ticket(open(&objects).await.rwlock("x").reader()).await;
    raw.delete(&"x.lock".into()).await.expect("deletes");
    assert_eq!(guard.renew().await.expect_err("is gone").kind(), ErrorKind::Lost);
    assert!(!guard.is_held());
}

#[tokio::test]
async fn failed_release_under_a_ticket_is_retried() {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory().ignoring(".ticket"));
    let permits = async |count| {
        let store = clock.process(objects.as_store()).open().await.expect("opens");
        store.semaphore("x", 6).permits(count)
    };
    let permit = permits(1).await;
    let [other, guard] = under_one_ticket([permit.clone(), permit]).await;
    objects.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
    let outcome = clock.passing(guard.release()).await;
    assert_eq!(outcome.expect("is answered"), ReleaseOutcome::Unconfirmed);
    objects.fail_next_puts(0, FailKind::BeforeGeneric);

    let taken = clock.passing(permits(5).await.acquire_timeout(LONG)).await.expect("has room");
    assert!(other.is_held());
    assert_eq!(taken.release().await.expect("releases"), ReleaseOutcome::Released);
}
