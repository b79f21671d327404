//! Tests fairness, and what waiting costs in time and requests.

use std::time::Duration;

use leaselock::{LockGuard, Store};
use leaselock_test_support::bucket::{RequestOutcome, Verb};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::timing::{ms, seconds};
use leaselock_test_support::users::Users;
use leaselock_test_support::world::World;

use crate::network::{Network, Object, ROUND_TRIP};

#[tokio::test(start_paused = true)]
async fn third_process_gets_turns_beside_two_busy_ones() {
    let world = World::new();
    let network = Network::new(&world);
    let users = Users::new(&world.clock);
    for process in 0..2 {
        let store = network.process().await;
        for _ in 0..4 {
            users.start(process, store.lock("x"), ms(50));
        }
    }
    let turns = users.turns_in(seconds(10)).await;
    assert!(turns.contains(&0) && turns.contains(&1));
    let lock = network.process().await.lock("x");
    for _ in 0..3 {
        let guard = lock.acquire_timeout(seconds(60)).await.acquired();
        users.hold(2, guard.expect("its turn comes within 60 s"), ms(50)).await;
        world.clock.pass(seconds(3)).await;
    }
}

/// The waiter takes a ticket after half its TTL, and then has to fall back to polling.
#[tokio::test(start_paused = true)]
async fn plain_lock_works_where_nobody_may_list() {
    let world = World::new();
    let network = Network::new(&world);
    let users = Users::new(&world.clock);
    network.on_request(|_, verb, _| {
        if verb == Verb::List { RequestOutcome::DENIED } else { RequestOutcome::Plain }
    });
    let held = network.process().await.lock("x").acquire().await.expect("acquires");
    users.start(1, network.process().await.lock("x"), seconds(60));
    users.hold(0, held, seconds(25)).await;
    assert!(network.writers(Object::Ticket, "").contains(&1), "has tried the queue");

    let turns = users.turns_in(seconds(15)).await;
    let tickets = world.tickets().len();
    assert!(turns == [1] && tickets == 0, "turns of {turns:?}, {tickets} tickets");
}

/// Returns a holder that has just learned of a waiter.
async fn wanted_holder(world: &World, network: &Network, users: &Users) -> (Store, LockGuard) {
    let store = network.process().await;
    let guard = store.lock("x").acquire().await.expect("acquires");
    let lock = network.process().await.lock("x");
    users.start(1, lock, seconds(1));
    world
        .clock
        .timeout(seconds(60), guard.wanted())
        .await
        .expect("the waiter sets the waiter hint");
    // Let the waiter make its poll that directly follows a renewal.
    world.clock.pass(seconds(1)).await;
    (store, guard)
}

#[tokio::test(start_paused = true)]
async fn restarted_holder_leaves_the_lock_to_a_waiter_that_set_the_hint() {
    let world = World::new();
    let network = Network::new(&world);
    let users = Users::new(&world.clock);
    let (_, guard) = wanted_holder(&world, &network, &users).await;
    guard.release().await.expect("releases");
    let _again = network.process().await.lock("x").acquire().await.expect("acquires");
    assert!(!users.turns().is_empty(), "the new process came first");
}

#[tokio::test(start_paused = true)]
async fn try_acquire_does_not_wait() {
    let world = World::new();
    let network = Network::new(&world);
    let users = Users::new(&world.clock);
    let (store, guard) = wanted_holder(&world, &network, &users).await;
    guard.release().await.expect("releases");
    let mut attempts = Vec::new();
    // Try right after a release, while this process holds the lock, and from a new process.
    for store in [store.clone(), store, network.process().await] {
        let began = world.clock.elapsed();
        attempts.push(store.lock("x").try_acquire().await.acquired());
        let took = world.clock.elapsed() - began;
        assert!(took <= ROUND_TRIP * 4, "try_acquire took {took:?}");
    }
}

/// The holder dies, and so does the waiter ahead of each live waiter.
#[tokio::test(start_paused = true)]
async fn each_dead_waiter_costs_at_most_two_leases() {
    for ttl in [seconds(30), seconds(3)] {
        let world = World::new();
        let network = Network::new(&world);
        let users = Users::new(&world.clock).allowing_errors();
        let holder = network.process().await;
        let _held = holder.rwlock("x").ttl(ttl).writer().acquire().await.expect("acquires");
        for user in 0..10 {
            let store = network.process().await;
            users.start_calls(
                user,
                store.rwlock("x").ttl(ttl).writer(),
                ms(20),
                std::iter::once(None),
            );
            world.clock.pass(ms(400)).await;
        }
        world.clock.pass(seconds(1)).await;
        assert_eq!(holder.rwlock("x").writer().inspect().await.expect("reads").waiters.len(), 10);
        for process in [0, 1, 3, 5, 7, 9] {
            network.kill(process);
        }
        let mut times = vec![world.clock.elapsed()];
        assert_eq!(users.turns_in(seconds(200)).await, [1, 3, 5, 7, 9]);
        times.extend(users.turns().iter().map(|turn| turn.at));
        // Allow two leases plus one poll.
        let in_time = times.windows(2).all(|two| two[1] - two[0] <= ttl * 2 + seconds(5));
        assert!(in_time, "TTL {ttl:?}: the death and the turns at {times:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn rate_recovers_after_a_burst_of_503() {
    let world = World::new();
    let network = Network::new(&world);
    let users = Users::new(&world.clock).allowing_errors();
    users.start(0, network.process().await.lock("x"), ms(1));
    let before = users.turns_in(seconds(5)).await.len();
    network.on_request(|_, verb, _| {
        if verb == Verb::Put { RequestOutcome::THROTTLED } else { RequestOutcome::Plain }
    });
    assert!(before > 30 && users.turns_in(ms(1500)).await.len() <= 1);
    network.on_request(|_, _, _| RequestOutcome::Plain);
    world.clock.pass(seconds(5)).await;
    let after = users.turns_in(seconds(5)).await.len();
    assert!(after >= before * 9 / 10, "{before} turns in 5 s before, {after} later");
}

/// The caller stops waiting while the library is still completing a write, and that write then
/// loses its race.
#[tokio::test(start_paused = true)]
async fn acquisition_that_was_given_up_sets_no_waiter_hint() {
    let world = World::new();
    let network = Network::new(&world);
    let (lost, losses) = std::sync::mpsc::sync_channel(3);
    network.on_request(move |process, verb, object| match (process, verb, object) {
        (0, Verb::Put, Object::Record) if lost.try_send(()).is_ok() => RequestOutcome::Lost,
        _ => RequestOutcome::Plain,
    });
    let lock = network.builder().without_hedging().open().await.expect("opens").lock("x");
    assert!(world.clock.timeout(seconds(12), lock.acquire()).await.is_none());
    let _held = network.process().await.lock("x").acquire().await.expect("acquires");
    world.clock.pass(seconds(20)).await;
    assert_eq!(losses.try_iter().count(), 3, "the write lasted for half of the TTL");
    assert!(network.writers(Object::Record, "wanted_since").is_empty(), "it did");
}

#[tokio::test(start_paused = true)]
async fn long_wait_costs_one_write_of_the_record() {
    let world = World::new();
    let network = Network::new(&world);
    let users = Users::new(&world.clock);
    let (_, held) = wanted_holder(&world, &network, &users).await;
    world.clock.pass(seconds(600)).await;
    assert!(held.is_held());
    let writes = network.writers(Object::Record, "").iter().filter(|writer| **writer == 1).count();
    assert!(writes == 1, "{writes} writes in 10 minutes");
}

/// One process's tasks write back to back, so no other process's write gets through. The waiter's
/// first ticket may be lost in transit.
#[tokio::test(start_paused = true)]
async fn waiter_gets_in_between_fair_tasks_of_one_process() {
    for mut lost in [0, 1] {
        let world = World::new();
        let network = Network::new(&world);
        let users = Users::new(&world.clock).allowing_errors();
        let lock = network.process().await.lock("x").fair();
        for _ in 0..2 {
            users.start(0, lock.clone(), ms(20));
        }
        assert!(users.turns_in(seconds(3)).await.len() > 10);
        network.on_request(move |_, verb, object| match (verb, object) {
            (Verb::Put, Object::Ticket) if std::mem::take(&mut lost) > 0 => RequestOutcome::Lost,
            _ => RequestOutcome::Plain,
        });
        let waiter = network.process().await.lock("x");
        let guard = world.clock.within(seconds(20), waiter.acquire()).await.expect("acquires");
        assert!(guard.is_held());
        users.hold(1, guard, ms(20)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_whose_ticket_failed_to_open_queues_later() {
    let world = World::new();
    let network = Network::new(&world);
    let users = Users::new(&world.clock).allowing_errors();
    for user in 0..3 {
        users.start(user, network.process().await.lock("x").fair(), seconds(1));
    }
    world.clock.pass(seconds(3)).await;
    network.on_request(|process, verb, object| match (process, verb, object) {
        (3, Verb::Put, Object::Ticket) => RequestOutcome::THROTTLED,
        _ => RequestOutcome::Plain,
    });
    users.start(3, network.process().await.lock("x").fair(), ms(20));
    assert!(!users.turns_in(seconds(20)).await.contains(&3));
    network.on_request(|_, _, _| RequestOutcome::Plain);
    assert!(users.turns_in(seconds(30)).await.contains(&3), "no turn");
}

/// Returns how long a lone process takes for 20 turns if each listing's outcome is `listings`.
/// It drops each guard immediately.
async fn lone_turns(listings: RequestOutcome) -> Duration {
    let world = World::new();
    let network = Network::new(&world);
    let lock = network.process().await.lock("x").fair();
    let (listed, has_listed) = std::sync::mpsc::channel();
    network.on_request(move |_, verb, _| match verb {
        Verb::List => listed.send(()).map_or(RequestOutcome::Plain, |()| listings),
        _ => RequestOutcome::Plain,
    });
    for turn in 0..20 {
        let attempt = lock.try_acquire().await;
        assert!(attempt.acquired().is_some(), "turn {turn} finds its own guard");
    }
    has_listed.try_recv().expect("has listed");
    world.clock.elapsed()
}

#[tokio::test(start_paused = true)]
async fn call_stays_behind_a_release_that_awaits_its_listing() {
    for fault in [RequestOutcome::Late(ms(90)), RequestOutcome::Lost] {
        lone_turns(fault).await;
    }
}

#[tokio::test(start_paused = true)]
async fn failed_listing_delays_no_release() {
    let (failed, plain) =
        (lone_turns(RequestOutcome::THROTTLED).await, lone_turns(RequestOutcome::Plain).await);
    assert!(failed <= plain, "{failed:?} instead of {plain:?}");
}
