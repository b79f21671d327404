//! Tests newcomers: processes that haven't been watching the holder, and so depend on the store's
//! clock.

use std::time::Duration;

use futures::future::join;
use leaselock::{Break, LockGuard};
use leaselock_test_support::bucket::{RequestOutcome, Verb};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::timing::{ms, seconds};
use leaselock_test_support::users::Users;
use leaselock_test_support::world::World;

use crate::network::{Network, Object};

/// Acquires the lock in process 0, and then kills that process.
async fn dead_holder(network: &Network) -> LockGuard {
    let guard = network.process().await.lock("x").acquire().await.expect("acquires");
    network.kill(0);
    guard
}

/// Acquires the lock in process 0. If `under_ticket`, it first queues behind process 1, so that its
/// entry stays under its ticket until the first renewal.
async fn first_holder(world: &World, network: &Network, under_ticket: bool) -> LockGuard {
    let (lock, other) = (network.process().await.lock("x"), network.process().await.lock("x"));
    if !under_ticket {
        return lock.acquire().await.expect("acquires");
    }
    let (before, fair) = (other.acquire().await.expect("acquires"), lock.fair());
    let releases = async {
        world.clock.pass(seconds(1)).await;
        before.release().await.expect("releases");
    };
    let (guard, ()) = join(fair.acquire(), releases).await;
    assert!(other.inspect().await.expect("reads").holders[0].ticket.is_some());
    guard.expect("acquires")
}

/// The ways a newcomer can call: `try_acquire`, with a timeout, and without one.
const LIMITS: [Option<Duration>; 3] = [Some(Duration::ZERO), Some(seconds(5)), None];

async fn enters_at_once(world: &World, network: &Network, limit: Option<Duration>) {
    let (lock, came) = (network.process().await.lock("x"), world.clock.elapsed());
    let attempt = match limit {
        Some(Duration::ZERO) => lock.try_acquire().await,
        limit => lock.acquire_timeout(limit).await,
    };
    let guard = attempt.acquired();
    let guard =
        guard.unwrap_or_else(|| panic!("a newcomer with the limit {limit:?} found the lock held"));
    assert_eq!(guard.previous().expect("there was a holder").ended.as_str(), "expired");
    let took = world.clock.elapsed() - came;
    assert!(took < seconds(2), "a newcomer waited for {took:?}");
}

#[tokio::test(start_paused = true)]
async fn store_clock_that_is_set_ends_no_lease() {
    for (before, after) in [(0, 60), (0, -60), (60, 0), (-60, 0), (-3600, 3600)] {
        for under_ticket in [false, true] {
            let world = World::new();
            let network = Network::new(&world);
            network.set_store_clock_ahead(before);
            let _held = first_holder(&world, &network, under_ticket).await;
            world.clock.pass(seconds(4)).await;
            network.set_store_clock_ahead(after);
            let second = network.process().await.lock("x").try_acquire().await;
            assert!(
                before >= 0 || network.writers(Object::Scratch, "").contains(&2),
                "did not ask"
            );
            assert!(second.is_busy(), "two holders: the clock went from {before} to {after} s");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn newcomer_enters_at_once_after_a_death() {
    for limit in LIMITS {
        for holder_ahead in [0, -86_400, 86_400] {
            let world = World::new();
            let network = Network::new(&world);
            let lock = network.process_ahead(holder_ahead).await.lock("x");
            let _dead = lock.acquire().await.expect("acquires");
            network.kill(0);
            world.clock.pass(seconds(35)).await;
            enters_at_once(&world, &network, limit).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn newcomer_enters_at_once_after_holder_and_waiters_died() {
    for limit in LIMITS {
        let world = World::new();
        let network = Network::new(&world);
        let users = Users::new(&world.clock).allowing_errors();
        let _dead = dead_holder(&network).await;
        for process in 1..=3 {
            users.start(process, network.process().await.lock("x").fair(), ms(1));
            world.clock.pass(seconds(1)).await;
            network.kill(process);
        }
        world.clock.pass(seconds(35)).await;
        assert_eq!(network.writers(Object::Ticket, ""), [1, 2, 3]);
        enters_at_once(&world, &network, limit).await;
    }
}

#[tokio::test(start_paused = true)]
async fn newcomers_that_queue_and_give_up_keep_no_lease_young() {
    for limit in [4, 20] {
        let world = World::new();
        let network = Network::new(&world);
        let dead = dead_holder(&network).await;
        while world.clock.elapsed() < seconds(300) {
            let store = network.process().await;
            let attempt = store.lock("x").fair().acquire_timeout(seconds(limit)).await;
            if attempt.acquired().is_some() {
                break;
            }
            store.shutdown().await;
        }
        assert!(!dead.is_held() && network.writers(Object::Record, "wanted_since").len() > 1);
        // Allow for the lease, the store clock's margin and one poll.
        assert!(world.clock.elapsed() < seconds(40), "no holder for {:?}", world.clock.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_hint_keeps_no_lease_young() {
    for limit in LIMITS {
        let world = World::new();
        let network = Network::new(&world);
        let _dead = dead_holder(&network).await;
        world.clock.pass_until(seconds(5)).await;
        let attempt = network.process().await.lock("x").acquire_timeout(seconds(25)).await;
        assert!(attempt.is_busy());
        assert_eq!(network.writers(Object::Record, "wanted_since"), [1]);
        world.clock.pass_until(seconds(37)).await;
        enters_at_once(&world, &network, limit).await;
    }
}

#[tokio::test(start_paused = true)]
async fn break_keeps_no_lease_young() {
    for under_ticket in [false, true] {
        let world = World::new();
        let network = Network::new(&world);
        let dead = first_holder(&world, &network, under_ticket).await;
        network.kill(0);
        world.clock.pass_until(seconds(25)).await;
        let order = Break::expecting(dead.token());
        let broken = network.process().await.lock("x").break_lease(order).await;
        assert!(broken.expect("breaks").pending.is_some(), "the entry has only a mark");
        world.clock.pass_until(seconds(37)).await;
        let attempt = network.process().await.lock("x").try_acquire().await;
        let enters = attempt.acquired().is_some();
        assert!(enters, "still held; under a ticket: {under_ticket}");
    }
}

/// These newcomers' wall clocks are so far ahead that any age looks plausible, so only the
/// Last-Modified time protects the holder.
#[tokio::test(start_paused = true)]
async fn last_modified_in_an_entry_ends_no_renewed_lease() {
    let world = World::new();
    let network = Network::new(&world);
    let held = network.process().await.lock("x").acquire().await.expect("acquires");
    for _ in 0..12 {
        let lock = network.process_ahead(3600).await.lock("x").fair();
        let attempt = lock.acquire_timeout(seconds(7)).await;
        assert!(attempt.is_busy(), "two holders at {:?}", world.clock.elapsed());
    }
    assert!(held.is_held() && network.writers(Object::Record, "stamped_at").len() >= 12);
}

#[tokio::test(start_paused = true)]
async fn abandoned_takeover_hides_no_crash() {
    let world = World::new();
    let network = Network::new(&world);
    let _dead = dead_holder(&network).await;
    world.clock.pass(seconds(40)).await;
    network.on_request(|process, verb, object| match (process, verb, object) {
        (1, Verb::Put, Object::Record) => RequestOutcome::Late(seconds(2)),
        _ => RequestOutcome::Plain,
    });
    let lock = network.process().await.lock("x");
    assert!(world.clock.timeout(seconds(1), lock.acquire()).await.is_none());
    world.clock.pass(seconds(10)).await;
    assert_eq!(network.writers(Object::Record, ""), [0, 1, 1], "a takeover and its undoing");
    let guard = network.process().await.lock("x").acquire().await.expect("acquires");
    let ended = guard.previous().expect("there was a holder").ended.to_string();
    assert!(ended == "expired", "the next holder learns {ended:?}");
}
