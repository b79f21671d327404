//! Tests the APIs for users who build their own tools on top of the locks.

use std::assert_matches;
use std::time::Duration;

use futures::{FutureExt, StreamExt, TryStreamExt};
use leaselock::clock::Clock;
use leaselock::inspect::{Kind, ListedName, LockState};
use leaselock::once::{Outcome, Run, Start};
use leaselock::{Error, ErrorKind, Store};
use leaselock_test_support::clock::run_ready_tasks;
use leaselock_test_support::world::World;

use crate::work::{failed, failure_of};

const SECOND: Duration = Duration::from_secs(1);

async fn start(store: &Store, key: &str) -> Run {
    match store.once(key).start().await.expect("starts") {
        Start::Run(run) => run,
        Start::Done(_) => panic!("{key} is done"),
    }
}

#[tokio::test]
async fn waiter_that_may_not_queue_only_reads() {
    for may_queue in [true, false] {
        let world = World::manual();
        let held = world.process().await.lock("x").acquire().await.expect("is free");
        let store = world.process().await;
        let lock = store.lock("x").queue(may_queue);
        let waiter = tokio::spawn(async move { lock.acquire().await });

        world.clock.pass(60 * SECOND).await;
        assert_eq!(store.tickets().len(), usize::from(may_queue));

        held.release().await.expect("releases");
        let _guard = world.clock.passing(waiter).await.expect("no panic").expect("acquires");
    }
}

#[tokio::test]
async fn waiters_that_need_the_queue_cannot_stay_out_of_it() {
    let world = World::manual();
    let store = world.process().await;
    let table = store.rwlock("x");
    let permit = store.semaphore("x", 1).permits(1);

    for lock in [store.lock("x").fair(), table.reader(), table.writer(), permit] {
        let error = lock.queue(false).acquire().await.expect_err("is refused");
        assert_eq!(error.kind(), ErrorKind::InvalidOptions);
    }
    assert_eq!(world.bucket.counts().total(), 0);
}

#[tokio::test]
async fn observer_sees_each_change_of_the_holders_but_no_renewal() {
    let world = World::manual();
    let reader = world.process().await.rwlock("x").reader();
    let mut changes = world.process().await.rwlock("x").reader().observe();
    let mut holders_after_a_minute = async || {
        world.clock.pass(60 * SECOND).await;
        let change = changes.next().now_or_never()?;
        Some(change.expect("continues").expect("reads").holders.len())
    };
    assert_eq!(holders_after_a_minute().await, Some(0));

    let first = reader.acquire().await.expect("is free");
    assert_eq!(holders_after_a_minute().await, Some(1));
    let _second = reader.acquire().await.expect("has room");
    assert_eq!(holders_after_a_minute().await, Some(2));

    assert_eq!(holders_after_a_minute().await, None);
    assert!(first.watch().status().renewals > 0);

    first.release().await.expect("releases");
    assert_eq!(holders_after_a_minute().await, Some(1));
}

#[tokio::test]
async fn run_records_how_its_work_has_ended() {
    let store = World::manual().process().await;

    let first = start(&store, "x").await.with(async |_| failed::<u32>("no")).await;
    assert_eq!(failure_of(first), "no");
    let ran = start(&store, "x").await.with(async |guard| Ok::<_, Error>(guard.attempt())).await;
    assert_matches!(ran, Ok(Outcome::Ran(2)));

    assert_eq!(store.once("x").inspect().await.expect("reads").state, LockState::Done);
}

#[tokio::test]
async fn plain_hold_of_a_key_is_no_run_and_does_not_count_for_it() {
    let store = World::manual().process().await;
    let run = start(&store, "x").await;
    let info = store.once("x").inspect().await.expect("reads");
    assert_eq!(info.run().expect("is running").token, run.guard().token());
    assert!(info.holders[0].counts_for(Kind::Once));
    run.fail("no").await.expect("releases");

    let _pause = store.lock("x").acquire().await.expect("is free");
    let info = store.once("x").inspect().await.expect("reads");
    assert!(info.run().is_none() && info.history[0].counts_for(Kind::Once));
    assert!(!info.holders[0].counts_for(Kind::Once) && info.holders[0].counts_for(Kind::Lock));
}

#[tokio::test]
async fn listed_etag_shows_a_write_within_the_same_moment() {
    let store = World::manual().process().await;
    let listed_after_a_hold = async || -> ListedName {
        store.lock("x").with(async |_| Ok::<_, Error>(())).await.expect("is free");
        store.listing("").names().try_next().await.expect("lists").expect("has a record")
    };

    let (first, second) = (listed_after_a_hold().await, listed_after_a_hold().await);

    assert_eq!(first.last_modified, second.last_modified);
    assert_ne!(first.etag, second.etag);
}

#[tokio::test]
async fn sleep_goes_by_the_clock_of_the_store_and_ends_at_a_shutdown() {
    let world = World::manual();
    let store = world.process().await;
    let before = store.clock().now().boot;

    world.clock.passing(store.sleep(20 * SECOND)).await.expect("sleeps");
    assert!(store.clock().now().boot.since(before) >= 20 * SECOND);
    assert_eq!(store.clock().now(), world.clock.now());

    let shutdown = async {
        run_ready_tasks().await;
        store.shutdown().await
    };
    let (slept, _) = tokio::join!(store.sleep(Duration::MAX), shutdown);
    assert_eq!(slept.expect_err("is cut short").kind(), ErrorKind::ShutDown);
}

#[tokio::test]
async fn random_numbers_cover_their_range_and_follow_the_seed() {
    let draws = async |seed| {
        let store = Store::builder("memory:///").seed(seed).open().await.expect("opens");
        (0..200).map(|_| store.random()).collect::<Vec<_>>()
    };

    let numbers = draws(1).await;

    assert!(numbers.iter().all(|number| (0.0..1.0).contains(number)));
    assert!(numbers.iter().any(|it| *it < 0.1) && numbers.iter().any(|it| *it > 0.9));
    assert!(numbers == draws(1).await && numbers != draws(2).await);
}

#[test]
fn outage_is_transient_but_a_full_disk_is_not() {
    let outage = Error::new(ErrorKind::Unavailable, "the write failed");
    let full = outage.clone().caused_by(std::io::Error::from(std::io::ErrorKind::StorageFull));

    assert!(outage.is_transient() && !full.is_transient());
    assert!(!Error::new(ErrorKind::Busy, "somebody else holds it").is_transient());
}
