//! Measures calls that don't wait, or wait only briefly, while several processes keep writing a
//! semaphore's record.

use std::time::Duration;

use futures::future::join_all;
use leaselock::{ErrorKind, Lock, Store};
use leaselock_test_support::proxy::draw;
use leaselock_test_support::timing::ms;
use leaselock_test_support::world::World;

use crate::{cloud, mean};

const SECOND: Duration = Duration::from_secs(1);

/// The calls' errors, if any, and how long each call took.
type Calls = Vec<(Option<ErrorKind>, Duration)>;

/// Returns one permit of a semaphore that these scenes never fill, even if five seconds of calls
/// are served at once.
fn permit(store: &Store) -> Lock {
    store.semaphore("api", 1000).permits(1)
}

/// Runs `processes` processes for `seconds`. Each asks for a permit about ten times a second, with
/// this `timeout`, and holds it for a second.
async fn load(world: &World, processes: u64, seconds: u64, timeout: Duration) -> Calls {
    let mut calls = Vec::new();
    for _ in 0..processes {
        let store = world.process().await;
        let seed = draw(world.clock.elapsed().as_micros() as u64, calls.len() as u64);
        for number in 0..seconds * 10 {
            let (clock, permit) = (world.clock.clone(), permit(&store));
            calls.push(tokio::spawn(async move {
                clock.pass(ms(number * 100 + draw(seed, number) % 100)).await;
                let (result, took) = clock.timed(permit.acquire_timeout(timeout)).await;
                let error = result.as_ref().err().map(leaselock::Error::kind);
                clock.pass(SECOND).await;
                (error, took)
            }));
        }
    }
    join_all(calls).await.into_iter().map(|call| call.expect("doesn't panic")).collect()
}

/// Asserts that no call was told that the semaphore is busy. Returns the percentage of calls that
/// got a permit.
fn percent_served(calls: &Calls) -> usize {
    let failed = |kind| calls.iter().filter(|(error, _)| *error == Some(kind)).count();
    let (busy, unavailable) = (failed(ErrorKind::Busy), failed(ErrorKind::Unavailable));
    let times: Vec<_> = calls.iter().map(|(_, took)| *took).collect();
    let (average, longest) = (mean(&times), times.iter().max().expect("has calls"));
    println!(
        "{} calls: {busy} busy, {unavailable} unavailable, {average:?} on average, up to {longest:?}",
        calls.len()
    );

    assert_eq!(busy, 0, "the semaphore always had capacity");
    calls.iter().filter(|(error, _)| error.is_none()).count() * 100 / calls.len()
}

/// A call with a timeout doesn't retry a lost race after it, so a short one often fails.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn three_busy_processes_are_answered_soon_after_their_timeout() {
    for (timeout, percent) in [(ms(100), 40), (SECOND * 2, 98)] {
        let calls = load(&cloud(), 3, 15, timeout).await;
        assert!(percent_served(&calls) >= percent);
        assert!(calls.iter().all(|(_, took)| *took < timeout + SECOND * 3 / 4));
    }
}

/// The record can't serve every call at this rate. The bound leaves a margin below what the library
/// achieved.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn eight_busy_processes_are_never_told_that_the_semaphore_is_busy() {
    assert!(percent_served(&load(&cloud(), 8, 8, Duration::ZERO).await) >= 90);
}

/// Starved calls take priority tickets too, and must not crowd out a holder's. The TTLs are the
/// shortest that "Exact bounds" in docs/internals/protocol.md allows for each round trip.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn distant_holder_keeps_its_lease_beside_starved_processes() {
    let mut has_had_competition = false;
    for (processes, round_trip) in [(6, ms(150)), (3, ms(150)), (3, ms(400))] {
        let world = cloud();
        let connection = world.bucket.connect();
        connection.answer_after(&world.clock, round_trip);
        let store = world.process_on(&connection).await;
        let ttl = round_trip * 40 + SECOND * 4;
        let guard = permit(&store).ttl(ttl).acquire().await.expect("is free");

        let most_priority_tickets = async {
            let mut most = 0;
            for _ in 0..ttl.as_secs() * 20 {
                world.clock.pass(ms(100)).await;
                most = most.max(world.tickets().iter().filter(|it| it.has_priority()).count());
            }
            most
        };
        let busy_neighbours = load(&world, processes, ttl.as_secs() * 2, Duration::ZERO);
        let (most_priority_tickets, calls) = tokio::join!(most_priority_tickets, busy_neighbours);

        assert!(guard.is_held(), "{processes} processes, {round_trip:?}");
        has_had_competition |= most_priority_tickets > 1;
        percent_served(&calls);
    }
    assert!(has_had_competition, "there were several priority tickets at once");
}
