//! Measures how quickly a waiter notices that it's its turn, and what the polling costs.

use std::assert_matches;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use leaselock::clock::Clock;
use leaselock::once::Outcome;
use leaselock::{Error, LockGuard, ReleaseOutcome, Store};
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::timing::ms;
use leaselock_test_support::users::gap_after_hold;
use leaselock_test_support::world::World;

use crate::{cloud, mean};

const SECOND: Duration = Duration::from_secs(1);

/// `benches/run.sh speed` reports a mean gap of about 0.3 s. The longest gap is one poll interval
/// plus the requests of the hand-off.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn waiter_on_another_host_has_the_lock_soon_after_a_long_hold() {
    let world = cloud();
    let (holder, waiter) = (world.process().await.lock("x"), world.process().await.lock("x"));
    let mut gaps = Vec::new();
    for seconds in (20..40).chain([120]) {
        gaps.push(gap_after_hold(&world.clock, &holder, SECOND * seconds, &waiter).await);
    }

    println!("a mean gap of {:?}", mean(&gaps));
    assert!(mean(&gaps) <= ms(400), "{gaps:?}");
    assert!(gaps.iter().all(|gap| *gap <= ms(750)), "{gaps:?}");
}

/// Writing the result and reading it take 85 ms together. The bound adds half as much again for the
/// poll interval.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn duplicate_of_once_has_the_result_soon_after_the_work() {
    let world = cloud();
    let (first, second) = (world.process().await, world.process().await);
    let mut delays = Vec::new();
    for tenths in 2..=30 {
        let key = format!("payments/{tenths}");
        let paying = async {
            let mut ended = world.clock.now();
            let work = async |_: &LockGuard| {
                world.clock.pass(ms(100) * tenths).await;
                ended = world.clock.now();
                Ok::<_, Error>(tenths)
            };
            assert_matches!(first.once(&key).run(work).await, Ok(Outcome::Ran(_)));
            ended
        };
        let repeating = async {
            world.clock.pass(ms(100)).await;
            let outcome = second.once(&key).run(async |_| Ok::<u32, Error>(0)).await;
            assert_matches!(outcome, Ok(Outcome::AlreadyDone(result)) if result == tenths);
            world.clock.now()
        };
        let (ended, answered) = tokio::join!(paying, repeating);
        delays.push(answered.since(ended));
    }

    println!("a mean delay of {:?}", mean(&delays));
    assert!(mean(&delays) <= ms(130), "{delays:?}");
}

/// Holders in a crowd release by deleting their tickets, so the waiter has to list the queue to
/// notice. On S3 Standard, a thousand reads cost $0.0004, and a thousand writes or listings cost
/// $0.005. The bound is about twice the first waiter's price in docs/internals/performance.md.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn first_waiter_behind_16_permits_costs_under_10_dollars_for_1000_hours() {
    const PERMITS: u32 = 16;
    let world = World::new().with_round_trip(ms(50));
    let ask = |process: &Store| {
        let permit = process.semaphore("x", PERMITS).permits(1);
        tokio::spawn(async move { permit.acquire().await.expect("acquires") })
    };
    let holders = join_all((0..PERMITS).map(|_| world.process())).await;
    let acquiring = try_join_all(holders.iter().map(ask));
    let mut guards = world.clock.within(5 * SECOND, acquiring).await.expect("no panic");

    // Don't count time probes, because a real cloud includes its time in every response.
    let connection = Bucket::new(world.bucket.as_store()).ignoring(".leaselock/time");
    // The waiter polls more often at first, so skip that phase before measuring.
    let waiter = world.process_on(&connection).await;
    let mut waiting = ask(&waiter);
    world.clock.pass(120 * SECOND).await;
    connection.reset();
    let measured = 600 * SECOND;
    world.clock.pass(measured).await;

    let counts = connection.counts();
    let expensive = counts.writes() + counts.lists;
    let dollars = (counts.reads() as f64 * 0.0004 + expensive as f64 * 0.005) / 1000.0;
    let price = dollars * (1000 * 3600 * SECOND).div_duration_f64(measured);
    println!("${price:.2} for 1,000 hours: {counts:?}");
    assert!(price <= 10.0, "${price:.2}: {counts:?}");
    assert!(counts.lists >= 150 && counts.updates >= 50, "it lists and renews: {counts:?}");

    // Release each time after a long idle period, and at a different point in the poll interval.
    let mut gaps = Vec::new();
    for round in 0..12 {
        let leaving = guards.iter().position(|guard| guard.watch().is_under_ticket());
        let leaving = guards.remove(leaving.expect("is a crowd"));
        assert!(!waiting.is_finished());
        let began = world.clock.now();
        let released = world.clock.within(SECOND, leaving.release()).await;
        assert_eq!(released.expect("releases"), ReleaseOutcome::Released);
        guards.push(world.clock.within(30 * SECOND, waiting).await.expect("no panic"));
        gaps.push(world.clock.now().since(began));

        waiting = ask(&world.process().await);
        world.clock.pass(60 * SECOND + SECOND * round / 4).await;
    }
    println!("a mean hand-off of {:?}", gaps.iter().sum::<Duration>() / gaps.len() as u32);
    assert!(gaps.iter().all(|gap| *gap <= SECOND * 7 / 2), "{gaps:?}");
}
