//! Tests tasks in one process that repeatedly take permits from one semaphore, in simulated time.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use leaselock::{ErrorKind, Lock};
use leaselock_test_support::world::World;

use crate::process::Process;

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(30);
const ROUND_TRIP: Duration = Duration::from_millis(50);

async fn one_of(limit: u32, world: &World) -> Lock {
    Process::new(world).await.store.semaphore("x", limit).permits(1)
}

/// Starts a process that takes `count` of `limit` permits and then crashes.
async fn crash_with_permits(count: usize, limit: u32, world: &World) {
    let process = Process::new(world).await;
    let permit = process.store.semaphore("x", limit).permits(1);
    let guards = try_join_all((0..count).map(|_| permit.acquire())).await.expect("has room");
    process.crash();
    drop(guards);
}

#[tokio::test(start_paused = true)]
async fn tasks_that_try_at_once_all_get_the_permits_of_a_dead_process() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    crash_with_permits(3, 4, &world).await;
    world.clock.pass(TTL * 2).await;
    let permit = one_of(4, &world).await;

    try_join_all((0..4).map(|_| permit.try_acquire())).await.expect("all have room");
}

#[tokio::test(start_paused = true)]
async fn tasks_that_drop_their_permits_and_try_again_never_find_them_busy() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let permit = one_of(4, &world).await;
    // Throttle some releases, so that the next call arrives during their backoff.
    world.bucket.limit_writes(&world.clock, ROUND_TRIP * 11 / 10);

    // Different hold times make the tasks overlap in every phase of a write.
    let work = async |hold_millis| {
        for _ in 0..50 {
            let guard = permit.try_acquire().await.expect("has room");
            world.clock.pass(Duration::from_millis(hold_millis)).await;
            drop(guard);
        }
    };
    join_all([7, 31, 59, 113].map(work)).await;
}

#[tokio::test(start_paused = true)]
async fn overloaded_semaphore_turns_callers_away_soon_after_their_timeouts() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let permit = one_of(20, &world).await;

    // A caller arrives every 10 ms. Hold times vary, so that some guard is dropped during each
    // write.
    let call = async |number: u32| {
        world.clock.pass(SECOND / 100 * number).await;
        let (acquired, wait) = world.clock.timed(permit.acquire_timeout(SECOND)).await;
        world.clock.pass(ROUND_TRIP * (1 + number % 8)).await;
        (acquired.err().map(|error| error.kind()), wait)
    };
    let (errors, waits): (Vec<_>, Vec<_>) = join_all((0..600).map(call)).await.into_iter().unzip();

    let longest = waits.into_iter().max().expect("there were calls");
    assert!(longest < SECOND + ROUND_TRIP * 8, "{longest:?}");
    assert!(errors.contains(&Some(ErrorKind::Busy)), "the semaphore was never overloaded");
}
