//! Tests calls and guards that share a record or a ticket within one process.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use leaselock::clock::Clock;
use leaselock::{ReleaseOutcome, Store};
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::clock::ManualClock;

use crate::crowd::under_one_ticket;
use crate::manual_time::{TTL, is_held, new_world};

const SECOND: Duration = Duration::from_secs(1);

async fn process() -> (ManualClock, Bucket, Store) {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    let store = clock.process(objects.as_store()).open().await.expect("opens");
    (clock, objects, store)
}

#[tokio::test]
async fn only_the_last_of_two_resumed_guards_holds() {
    let (clock, objects, store) = process().await;
    let lock = store.lock("x").auto_renew(false);
    let id = lock.acquire().await.expect("acquires").detach().await.expect("detaches").holder;
    objects.answer_after(&clock, SECOND / 10);
    let mut first = Box::pin(lock.resume(id));
    assert!((&mut first).now_or_never().is_none());
    let second = clock.passing(lock.resume(id)).await.expect("resumes");
    assert!(!first.await.expect("was renewed").is_held());
    assert!(second.is_held());
    assert_eq!(clock.passing(store.shutdown()).await.released, 1);
}

#[tokio::test]
async fn waiter_with_a_short_ttl_cuts_no_renewal_short() {
    let (clock, objects, store) = process().await;
    let guard = store.lock("x").acquire().await.expect("acquires");
    objects.answer_after(&clock, SECOND / 2);
    // The timeout falls between two renewals. If they coincided, the renewal would tell the waiter
    // who holds the lock.
    let hasty = clock.passing(store.lock("x").ttl(SECOND).acquire_timeout(SECOND * 35)).await;
    assert!(hasty.is_err(), "its own requests time out");
    assert!(guard.is_held());
}

#[tokio::test]
async fn endless_operations_let_other_acquisitions_succeed() {
    for renews in [false, true] {
        let (clock, objects, store) = process().await;
        let permits = store.semaphore("x", 2).permits(1);
        let guard = Arc::new(permits.acquire().await.expect("acquires"));
        objects.answer_after(&clock, SECOND / 10);
        for guard in vec![guard; 4] {
            tokio::spawn(async move {
                while if renews { guard.renew().await } else { guard.confirm().await }.is_ok() {}
            });
            clock.pass(SECOND / 10).await;
        }
        let second = tokio::spawn(async move { permits.acquire().await });
        clock.pass(SECOND * 3).await;
        assert!(second.now_or_never().expect("has ended").expect("no panic").is_ok());
    }
}

#[tokio::test]
async fn many_releases_under_a_ticket_end_with_its_lease() {
    let (clock, objects, store) = process().await;
    let readers = [(); 40].map(|()| store.rwlock("x").reader());
    let mut guards = Vec::from(under_one_ticket(readers).await);
    objects.reset();
    let last = guards.pop().expect("is there").release().await;
    assert_eq!((last.expect("releases"), objects.counts().total()), (ReleaseOutcome::Released, 1));
    objects.hold_puts();
    let began = clock.now().boot;
    let outcomes = clock.passing(join_all(guards.into_iter().map(|guard| guard.release()))).await;
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Ok(ReleaseOutcome::Unconfirmed))));
    assert!(clock.now().boot.since(began) < SECOND * 40);
}

/// Hazard H18.
#[tokio::test]
async fn handles_of_one_process_exclude_each_other() {
    let world = new_world();
    let store = world.process().await;
    let lock = store.lock("x").ttl(TTL).store_clock(false);
    let guard = lock.acquire().await.expect("acquires");
    assert!(
        is_held(&lock).await && is_held(&lock.clone()).await && is_held(&store.lock("x")).await
    );
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
}
