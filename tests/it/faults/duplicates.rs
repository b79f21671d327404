//! Tests delayed, duplicated and lost requests for every kind of object, and out-of-date listings.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use leaselock_test_support::bucket::{RequestOutcome, Verb};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::timing::{ms, seconds};
use leaselock_test_support::users::Users;
use leaselock_test_support::world::World;

use crate::network::{Network, Object};

async fn busy_processes(network: &Network, users: &Users, count: usize) {
    for user in 0..count {
        users.start(user, network.process().await.lock("x"), ms(20));
    }
}

/// Asserts that the lock keeps changing hands in each of the next `windows` periods of 3 s.
async fn keeps_moving(users: &Users, windows: usize) {
    let mut turns = Vec::new();
    for _ in 0..windows {
        turns.push(users.turns_in(seconds(3)).await.len());
    }
    assert!(turns.iter().all(|turns| *turns >= 5), "turns in 3 s each: {turns:?}");
}

#[tokio::test(start_paused = true)]
async fn late_duplicate_of_a_ticket_costs_at_most_its_ttl() {
    let world = World::new();
    let network = Network::new(&world);
    let users = Users::new(&world.clock);
    busy_processes(&network, &users, 4).await;
    world.clock.pass(seconds(3)).await;
    let mut fault = Some(RequestOutcome::Doubled(seconds(5)));
    network.on_request(move |_, verb, object| {
        fault
            .take_if(|_| (verb, object) == (Verb::Put, Object::Ticket))
            .unwrap_or(RequestOutcome::Plain)
    });
    assert!(users.turns_in(seconds(5)).await.len() > 20, "the ticket has had its turn");
    // The duplicate is indistinguishable from the ticket of a waiter that has just died.
    world.clock.pass(seconds(38)).await;
    assert_eq!(network.created_again(), 1);
    keeps_moving(&users, 3).await;
}

/// Before a process creates its first ticket, it tries a delete to find out whether it has that
/// permission.
#[tokio::test(start_paused = true)]
async fn late_duplicate_of_the_first_deletion_ends_no_ticket() {
    let world = World::new();
    let network = Network::new(&world);
    let users = Users::new(&world.clock);
    let held = network.process().await.lock("x").acquire().await.expect("acquires");
    let (doubled, has_doubled) = std::sync::mpsc::channel();
    network.on_request(move |_, verb, object| match (verb, object) {
        (Verb::Delete, Object::Ticket) if doubled.send(()).is_ok() => {
            RequestOutcome::Doubled(seconds(3))
        }
        _ => RequestOutcome::Plain,
    });
    for user in 1..=2 {
        users.start(user, network.process().await.lock("x").fair(), seconds(8));
    }
    users.hold(0, held, seconds(2)).await;
    world.clock.pass(seconds(5)).await;
    has_doubled.try_recv().expect("has tried a deletion");
    assert!(world.tickets().len() == 2, "{} tickets", world.tickets().len());
}

/// Deleted tickets are still admitted, and each blocks the queue until a read shows that it's gone.
/// But the listings then catch up, so no stall is much longer than the listings' lag.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn old_listings_stop_the_queue_only_for_their_age() {
    let world = World::new();
    let network = Network::new(&world);
    let users = Users::new(&world.clock);
    world.bucket.configure(|profile| profile.listing_age = seconds(10));
    busy_processes(&network, &users, 8).await;
    world.clock.pass(seconds(10)).await;
    for _ in 0..4 {
        let turns = users.turns_in(seconds(15)).await.len();
        assert!(turns >= 5, "{turns} turns in the 15 s before {:?}", world.clock.elapsed());
    }
    assert!(world.bucket.listed_after_deletion() > 0);
}

/// The ticket was never admitted, so it isn't in the history, and its process never reads the
/// record again.
#[tokio::test(start_paused = true)]
async fn ticket_of_a_cancelled_acquisition_expires() {
    abandoned_tickets(1).await;
}

/// The second abandoned ticket ends up first in the queue, but has no call behind it to watch the
/// holder.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn abandoned_tickets_in_a_row_expire() {
    abandoned_tickets(2).await;
}

async fn abandoned_tickets(count: u32) {
    let world = World::new();
    let network = Network::new(&world);
    let users = Users::new(&world.clock);
    let (leaver, other) = (network.process().await, network.process().await);
    users.hold(1, other.lock("x").acquire().await.expect("acquires"), ms(1)).await;
    let held = other.lock("x").acquire().await.expect("acquires");
    network.on_request(|process, verb, object| match (process, verb, object) {
        (0, Verb::Put, Object::Ticket) => RequestOutcome::Doubled(seconds(60)),
        _ => RequestOutcome::Plain,
    });
    for _ in 0..count {
        let attempt = leaver.lock("x").fair().acquire_timeout(seconds(1)).await;
        assert!(attempt.is_busy());
    }
    users.hold(1, held, seconds(1)).await;
    world.clock.pass(seconds(60)).await;
    assert_eq!(network.created_again(), count as usize);
    busy_processes(&network, &users, 3).await;
    world.clock.pass(seconds(38) * count).await;
    keeps_moving(&users, 2).await;
    assert_eq!(network.writers(Object::Ticket, "expired").len(), count as usize, "were ended");
}

/// Exercises hand-offs and the queue together.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn default_options_survive_faults_of_every_request() {
    let hit = Hit::default();
    let mut together = 0;
    for seed in 0..300 {
        together += usize::from(random_run(seed, &hit).await);
    }
    assert!(together > 0, "no run had hand-offs and holders from the queue");
    let hit = hit.lock().expect("no panic");
    assert!(hit.iter().any(|(_, object, _)| *object == Object::Scratch), "no fault of Scratch");
    for object in [Object::Record, Object::Ticket] {
        for fault in 0..3 {
            assert!(hit.contains(&(Verb::Put, object, fault)), "no fault {fault} of {object:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn default_options_survive_one_run_of_random_faults() {
    let hit = Hit::default();
    random_run(0, &hit).await;
    assert!(!hit.lock().expect("no panic").is_empty(), "no request met a fault");
}

/// The kinds of request that were hit by a fault, each with the fault's index.
type Hit = Arc<Mutex<BTreeSet<(Verb, Object, usize)>>>;

/// Runs one randomised scenario. Returns whether it used both hand-offs and the queue.
async fn random_run(seed: u64, hit: &Hit) -> bool {
    println!("seed {seed}");
    let world = World::new().seeded(seed);
    let network = Network::new(&world);
    let users = Users::new(&world.clock).allowing_errors();
    let mut rng = fastrand::Rng::with_seed(seed);

    world.bucket.configure(|profile| profile.listing_age = seconds([0, 0, 2, 10][rng.usize(..4)]));
    let (mut dice, percent, hit) = (rng.fork(), rng.u32(1..=10), Arc::clone(hit));
    network.on_request(move |_, verb, object| {
        // Requests for objects other than the record are rarer, so they get a higher fault rate.
        if dice.u32(..100) >= if object == Object::Record { percent } else { 25 } {
            return RequestOutcome::Late(ms(dice.u64(..20)));
        }
        let (fault, by) = (dice.usize(..8) % 5, ms(dice.u64(..12_000)));
        hit.lock().expect("no panic").insert((verb, object, fault));
        [
            RequestOutcome::Late(by),
            RequestOutcome::Doubled(by),
            RequestOutcome::Lost,
            RequestOutcome::Unanswered,
            RequestOutcome::THROTTLED,
        ][fault]
    });
    let processes = rng.usize(3..=5);
    for process in 0..processes {
        let lock = network.process().await.lock("x");
        let lock = if rng.u8(..4) == 0 { lock.fair() } else { lock };
        for task in 0..rng.usize(1..=4) {
            let limit = (task > 0 && rng.bool()).then(|| ms(rng.u64(100..3000)));
            users.start_calls(process, lock.clone(), ms(rng.u64(20..80)), std::iter::repeat(limit));
        }
    }
    world.clock.pass(seconds(rng.u64(10..30))).await;
    network.kill(0);
    network.set_store_clock_ahead([0, 60, -60][rng.usize(..3)]);
    world.clock.pass_until(seconds(40)).await;
    network.on_request(move |_, _, _| RequestOutcome::Late(ms(rng.u64(..20))));
    // Wait for the last duplicates to arrive.
    world.clock.pass(seconds(12)).await;
    let mut waiting: BTreeSet<_> = (1..processes).collect();
    while !waiting.is_empty() {
        let turns = users.turns_in(seconds(1)).await;
        waiting.retain(|process| !turns.contains(process));
        assert!(world.clock.elapsed() < seconds(240), "seed {seed}: no turn for {waiting:?}");
    }
    // No write is this fast, so such a short gap must be a hand-off.
    let is_handed_on = users.turns().windows(2).any(|two| two[1].at - two[0].at < ms(45));
    let wrote = |object, text| !network.writers(object, text).is_empty();
    is_handed_on && wrote(Object::Ticket, "") && wrote(Object::Record, r#""ticket":"#)
}
