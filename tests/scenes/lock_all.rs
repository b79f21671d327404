//! Measures how long it takes to acquire many names at once.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use leaselock::FencingToken;
use leaselock::clock::Clock;
use leaselock_test_support::exclusion::ExclusionChecker;
use leaselock_test_support::timing::ms;

use crate::{cloud, mean};

const SECOND: Duration = Duration::from_secs(1);

fn names(numbers: impl IntoIterator<Item = u64>) -> Vec<String> {
    numbers.into_iter().map(|number| format!("accounts/{number:03}")).collect()
}

/// Acquiring one name takes 85 ms. The bound allows seven such rounds, whereas acquiring the names
/// sequentially would need a hundred.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn lock_all_takes_a_hundred_free_names_in_a_few_round_trips() {
    let world = cloud();
    // Use each name once first. This store's responses have no dates, so choosing a new name's
    // first token would cost extra requests.
    let other = world.process().await.lock_all(names(0..100));
    let used = other.acquire().await.expect("acquires");
    used.release().await.expect("releases");
    let store = world.process().await;
    world.bucket.reset();

    let began = world.clock.now();
    let guard = store.lock_all(names(0..100)).acquire().await.expect("acquires");
    let took = world.clock.now().since(began);
    println!("100 names in {took:?}");
    assert!(took <= ms(600), "{took:?}");
    assert_eq!((guard.guards().len(), world.bucket.counts().total()), (100, 200));
}

/// Starts one process per set in `sets`, which locks its set ten times for 0.1 s each. Returns all
/// the wait times.
async fn keep_locking(sets: Vec<Vec<String>>) -> Vec<Duration> {
    let world = cloud();
    let checkers: BTreeMap<_, _> =
        sets.iter().flatten().map(|name| (name.as_str(), ExclusionChecker::new())).collect();
    let mut locks = Vec::new();
    for set in &sets {
        locks.push(world.process().await.lock_all(set));
    }

    let processes = locks.iter().map(async |all| {
        let mut waits = Vec::new();
        for _ in 0..10 {
            let began = world.clock.now();
            let guard = all.acquire_timeout(120 * SECOND).await.expect("does not deadlock");
            waits.push(world.clock.now().since(began));

            let enter = |(name, token): (&str, FencingToken)| checkers[name].enter(token.get());
            let inside: Vec<_> = guard.tokens().into_iter().map(enter).collect();
            world.clock.pass(ms(100)).await;
            drop(inside);
            guard.release().await.expect("releases");
        }
        waits
    });
    let waits = join_all(processes).await.concat();
    for checker in checkers.values() {
        checker.assert_clean();
    }
    waits
}

/// The mean wait was 2.0 s when this test was written. The bound is a quarter higher.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn four_processes_that_keep_locking_the_same_twenty_names_wait_briefly() {
    let waits = keep_locking(vec![names(0..20); 4]).await;

    println!("a mean wait of {:?}, at most {:?}", mean(&waits), waits.iter().max());
    assert!(mean(&waits) <= ms(2500), "{waits:?}");
}

/// Each process starts with a name that no other uses, so the processes collide in the middle of a
/// window (a group of names that `lock_all` tries concurrently).
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn processes_that_keep_locking_overlapping_names_do_not_deadlock() {
    let set = |own: u64| names((10..30).filter(|number| number % 5 != own).chain([own]));
    let waits = keep_locking((0..5).map(set).collect()).await;
    println!("a mean wait of {:?}", mean(&waits));
    assert_eq!(waits.len(), 50);
}
