//! Tests, in virtual time, that the store check never causes a job to fail: not when many new
//! processes start at once, not after a checker was killed, and not when the cached pass is old.

use std::time::Duration;

use futures::TryStreamExt;
use futures::future::join_all;
use leaselock::{ErrorKind, ReleaseOutcome, Store};
use leaselock_test_support::bucket::{Bucket, FailKind, Limits, RequestOutcome};
use leaselock_test_support::clock::ManualClock;
use leaselock_test_support::world::World;
use object_store::{ObjectStoreExt, PutMode};

const ROUND_TRIP: Duration = Duration::from_millis(30);
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
/// The number of writes in one check's races.
const RACING_WRITES: u64 = 2 * 20 * 16;

fn new_world() -> World {
    World::new().with_round_trip(ROUND_TRIP)
}

/// Returns a world whose store passed its check `age` ago.
async fn checked_world(age: Duration) -> World {
    let world = new_world();
    timed(&world, run_job(&world)).await.result.expect("is fit");
    world.clock.pass(age).await;
    world.bucket.reset();
    world
}

async fn checking_process(world: &World) -> Store {
    checking_process_on(world, &world.bucket).await
}

async fn checking_process_on(world: &World, line: &Bucket) -> Store {
    let builder = world.builder_on(line);
    builder.check_preconditions(true).simulate_bucket().open().await.expect("opens")
}

/// Runs a process that acquires a lock of its own, releases it and exits.
async fn run_job(world: &World) -> leaselock::Result<()> {
    let store = checking_process(world).await;
    let name = format!("job-{}", store.random());
    store.lock(name).acquire().await?.release().await?;
    store.shutdown().await;
    Ok(())
}

async fn run_crowd(world: &World, size: u64) -> Timed<Vec<leaselock::Result<()>>> {
    let jobs = (0..size).map(|_| {
        let world = world.clone();
        tokio::spawn(async move { run_job(&world).await })
    });
    let results = async { join_all(jobs).await.into_iter().map(|it| it.expect("no panic")) };
    timed(world, async { results.await.collect() }).await
}

/// Starts a process, and permanently cuts it off in the middle of its check's races.
async fn kill_a_checker(world: &World) {
    let line = Bucket::new(world.bucket.as_store());
    let store = checking_process_on(world, &line).await;
    tokio::spawn(async move { store.lock("killed").acquire().await.map(drop) });
    timed(world, async {
        while line.counts().writes() < 100 {
            world.clock.pass(ROUND_TRIP / 10).await;
        }
    })
    .await;
    line.fail_next_puts(u64::MAX, FailKind::BeforeDenied);
    line.fail_gets(true);
    line.deny_deletes();
}

/// Awaits and times `work`, failing the test if it takes minutes.
async fn timed<T>(world: &World, work: impl Future<Output = T>) -> Timed<T> {
    let (result, took) = world.clock.timed(world.clock.within(120 * SECOND, work)).await;
    Timed { result, took }
}

async fn scratch_objects(world: &World) -> usize {
    let listing = world.bucket.as_store().list(None).try_collect::<Vec<_>>();
    let objects = timed(world, listing).await.result.expect("lists");
    objects.iter().filter(|it| it.location.as_ref().starts_with(".leaselock/check-")).count()
}

async fn cache(world: &World) -> String {
    let read = async { world.bucket.get(&".leaselock/checked-1".into()).await?.bytes().await };
    String::from_utf8(timed(world, read).await.result.expect("exists").into()).expect("is text")
}

/// Returns how many checks have run to completion, assuming that there were few other writes.
fn checks(world: &World) -> u64 {
    world.bucket.counts().writes() / RACING_WRITES
}

struct Timed<T> {
    result: T,
    took: Duration,
}

#[tokio::test(start_paused = true)]
async fn first_lock_needs_few_round_trips_and_all_races() {
    let world = new_world();
    let job = timed(&world, run_job(&world)).await;
    job.result.expect("is fit");

    println!("{} round trips", job.took.div_duration_f64(ROUND_TRIP));
    assert!(job.took <= 36 * ROUND_TRIP, "{:?}", job.took);
    assert_eq!(checks(&world), 1);
    assert_eq!(scratch_objects(&world).await, 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn crowd_of_2000_on_a_new_prefix_shares_one_check() {
    const SIZE: u64 = 2000;
    // Limit each object to 15 writes a second, or to just one.
    for interval in [SECOND / 15, SECOND] {
        let world = new_world();
        let limits = Limits { write_interval: interval, ..Limits::S3 };
        world.bucket.configure(|profile| profile.limits = limits);

        let crowd = run_crowd(&world, SIZE).await;

        let writes = world.bucket.counts().writes();
        println!("{:?}, {:.2} writes each", crowd.took, writes as f64 / SIZE as f64);
        let errors: Vec<_> = crowd.result.iter().filter_map(|it| it.as_ref().err()).collect();
        assert!(errors.is_empty(), "{} have failed: {:?}", errors.len(), errors[0]);
        assert!(writes <= 5 * SIZE, "{writes}");
        assert!(crowd.took <= 15 * SECOND, "{:?}", crowd.took);
    }
}

#[tokio::test(start_paused = true)]
async fn slow_checker_keeps_its_claim() {
    let world = new_world();
    world.bucket.answer_after(&world.clock, 20 * ROUND_TRIP);
    let crowd = run_crowd(&world, 5).await;

    assert!(crowd.result.iter().all(Result::is_ok), "{:?}", crowd.result);
    assert!(crowd.took > 15 * SECOND, "the check was too short to need signs of life");
    assert_eq!(checks(&world), 1);
}

#[tokio::test(start_paused = true)]
async fn killed_checker_delays_a_crowd_by_seconds() {
    let world = new_world();
    kill_a_checker(&world).await;
    world.bucket.reset();

    let crowd = run_crowd(&world, 20).await;
    assert!(crowd.result.iter().all(Result::is_ok), "{:?}", crowd.result);
    assert!((4 * SECOND..10 * SECOND).contains(&crowd.took), "{:?}", crowd.took);
    assert_eq!(checks(&world), 1);
}

/// A serverless function with a three-second timeout could never watch the claim for long enough.
#[tokio::test(start_paused = true)]
async fn old_claim_of_a_killed_checker_delays_nobody() {
    let world = new_world();
    kill_a_checker(&world).await;
    world.clock.pass(6 * SECOND).await;

    let job = timed(&world, run_job(&world)).await;
    job.result.expect("is fit");
    assert!(job.took <= 36 * ROUND_TRIP, "{:?}", job.took);
}

#[tokio::test(start_paused = true)]
async fn waiters_learn_from_the_checker_that_the_store_is_unfit() {
    let world = new_world();
    let (first, others) = tokio::join!(run_job(&world), async {
        // The other jobs arrive after the claim is taken, and the store turns unfit before the
        // races start.
        world.clock.pass(5 * ROUND_TRIP).await;
        world.bucket.configure(|profile| profile.has_racy_writes = true);
        run_crowd(&world, 50).await
    });

    assert!(others.took <= 3 * SECOND, "{:?}", others.took);
    for result in others.result.into_iter().chain([first]) {
        let error = result.expect_err("is unfit");
        assert_eq!(error.kind(), ErrorKind::UnfitStore);
        assert!(error.message().contains("races of 16 creates"), "{error}");
    }
    let writes = world.bucket.counts().writes();
    assert!(writes < 100, "more than one process has raced: {writes}");
}

#[tokio::test(start_paused = true)]
async fn failure_without_a_proof_does_not_count_against_a_repaired_store() {
    let world = new_world();
    let broken = Bucket::new(world.bucket.as_store());
    broken.on_request(|request| match request.options.mode {
        PutMode::Update(_) if request.key.as_ref().contains("/check-") => {
            RequestOutcome::Fails(FailKind::BeforeNotSupported)
        }
        _ => RequestOutcome::Plain,
    });
    let store = checking_process_on(&world, &broken).await;
    let refused = timed(&world, store.lock("x").acquire()).await.result;
    assert_eq!(refused.expect_err("is unfit").kind(), ErrorKind::UnfitStore);

    let crowd = run_crowd(&world, 5).await;
    assert!(crowd.result.iter().all(Result::is_ok), "{:?}", crowd.result);
    assert!(crowd.took <= 4 * SECOND, "{:?}", crowd.took);
}

#[tokio::test(start_paused = true)]
async fn aged_pass_costs_a_short_job_nothing() {
    let mut costs = Vec::new();
    for days in [29, 31, 1000] {
        let world = checked_world(days * DAY).await;
        let job = timed(&world, run_job(&world)).await;
        job.result.expect("acquires");
        world.clock.pass(5 * SECOND).await;
        costs.push((job.took, world.bucket.counts()));
    }
    assert_eq!(costs, [costs[0]; 3]);
}

#[tokio::test(start_paused = true)]
async fn one_of_many_processes_refreshes_an_aged_pass() {
    let world = checked_world(31 * DAY).await;
    let aged = cache(&world).await;
    let stores = join_all((0..20).map(|_| checking_process(&world))).await;
    let locks: Vec<_> = (0..20).map(|number| stores[number].lock(number.to_string())).collect();

    let guards = timed(&world, join_all(locks.iter().map(|lock| lock.acquire()))).await;
    assert!(guards.result.iter().all(Result::is_ok));
    assert_eq!(checks(&world), 0);

    world.clock.pass(5 * SECOND).await;
    assert_ne!(cache(&world).await, aged);
    assert_eq!(checks(&world), 1);
}

#[tokio::test(start_paused = true)]
async fn abandoned_refresh_is_taken_up_after_ten_minutes() {
    let world = checked_world(31 * DAY).await;
    let aged = cache(&world).await;
    let short_lived = checking_process(&world).await;
    drop(timed(&world, short_lived.lock("x").acquire()).await.result.expect("acquires"));
    world.clock.pass(SECOND + 16 * ROUND_TRIP).await;
    assert!(timed(&world, short_lived.shutdown()).await.took.is_zero());
    assert!(scratch_objects(&world).await > 1, "it did not end in the middle of its races");

    let long_lived = checking_process(&world).await;
    drop(timed(&world, long_lived.lock("x").acquire()).await.result.expect("acquires"));
    world.clock.pass(5 * SECOND).await;
    assert_eq!(cache(&world).await, aged);

    world.clock.pass(605 * SECOND).await;
    assert_ne!(cache(&world).await, aged);
}

#[tokio::test(start_paused = true)]
async fn failed_refresh_stops_new_holders_but_not_the_present_one() {
    let world = checked_world(31 * DAY).await;
    world.bucket.configure(|profile| profile.has_racy_writes = true);
    let store = checking_process(&world).await;
    let guard = timed(&world, store.lock("x").acquire()).await.result.expect("trusts the old pass");
    world.clock.pass(40 * SECOND).await;

    assert!(cache(&world).await.starts_with("unfit "));
    // Simulate a rare fault, so that the next check would pass.
    world.bucket.configure(|profile| profile.has_racy_writes = false);
    let here = timed(&world, store.lock("y").acquire()).await.result;
    assert_eq!(here.expect_err("is unfit").kind(), ErrorKind::UnfitStore);
    let elsewhere = timed(&world, run_job(&world)).await.result;
    assert_eq!(elsewhere.expect_err("is unfit").kind(), ErrorKind::UnfitStore);

    assert!(guard.is_held());
    let released = timed(&world, guard.release()).await.result;
    assert_eq!(released.expect("releases"), ReleaseOutcome::Released);
}

#[tokio::test(start_paused = true)]
async fn leftovers_are_removed_by_a_refresh_or_a_diagnosis_but_not_while_they_are_young() {
    for is_refresh in [true, false] {
        let world = new_world();
        kill_a_checker(&world).await;
        world.clock.pass(6 * SECOND).await;
        let diagnose = async || {
            let diagnosis = timed(&world, checking_process(&world).await.diagnose()).await.result;
            assert!(diagnosis.expect("is open").is_fit());
        };
        diagnose().await;
        assert!(scratch_objects(&world).await > 1);

        if is_refresh {
            world.clock.pass(31 * DAY).await;
            let store = checking_process(&world).await;
            drop(timed(&world, store.lock("x").acquire()).await.result.expect("acquires"));
            world.clock.pass(5 * SECOND).await;
        } else {
            world.clock.pass(2 * HOUR).await;
            diagnose().await;
        }
        assert_eq!(scratch_objects(&world).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn frozen_checker_does_not_blame_the_store_for_objects_that_were_removed() {
    let world = new_world();
    let line = Bucket::new(world.bucket.as_store());
    // Give the frozen process its own clock, so that its timers don't fire during the freeze.
    let frozen_clock = ManualClock::new();
    let builder = frozen_clock.process(line.as_store()).check_preconditions(true);
    let frozen = builder.open().await.expect("opens");
    line.hold_put_answers();
    let acquiring = tokio::spawn(async move { frozen.lock("x").acquire().await.map(drop) });
    timed(&world, line.wait_for_held(2)).await;
    assert_eq!(scratch_objects(&world).await, 2);

    world.clock.pass(2 * HOUR).await;
    timed(&world, checking_process(&world).await.diagnose()).await.result.expect("is open");
    assert_eq!(scratch_objects(&world).await, 0);

    frozen_clock.move_wall(2 * 3600 * 1_000_000);
    line.release_puts();
    timed(&world, acquiring).await.result.expect("no panic").expect("is fit");
}

#[tokio::test(start_paused = true)]
async fn function_that_is_frozen_between_short_calls_repeats_the_check() {
    for freeze in [SECOND, 60 * SECOND, HOUR / 4] {
        let world = checked_world(31 * DAY).await;
        let aged = cache(&world).await;
        let store = checking_process(&world).await;
        let lock = store.lock("x").ttl(10 * SECOND);

        let mut freezes_in_check = 0;
        for _ in 0..50 {
            let call = lock.with(async |_| store.sleep(SECOND / 4).await);
            timed(&world, call).await.result.expect("no call fails");
            if cache(&world).await != aged {
                break;
            }
            freezes_in_check += usize::from(scratch_objects(&world).await > 0);
            // No task runs while the clock jumps, and afterwards all timers fire at once.
            tokio::time::advance(freeze).await;
        }

        assert!(freezes_in_check > 0, "with freezes of {freeze:?}");
        world.clock.pass(HOUR).await;
        assert_ne!(cache(&world).await, aged);
        world.bucket.reset();
        timed(&world, run_job(&world)).await.result.expect("is fit");
        assert_eq!(checks(&world), 0, "the new pass spares others the check");
    }
}

#[tokio::test(start_paused = true)]
async fn users_who_may_neither_list_nor_delete_check_and_refresh() {
    let world = new_world();
    world.bucket.deny_lists();
    world.bucket.deny_deletes();
    let crowd = run_crowd(&world, 5).await;
    assert!(crowd.result.iter().all(Result::is_ok), "{:?}", crowd.result);
    assert_eq!(checks(&world), 1);

    let aged = cache(&world).await;
    world.clock.pass(31 * DAY).await;
    let store = checking_process(&world).await;
    let _guard = timed(&world, store.lock("x").acquire()).await.result.expect("acquires");
    world.clock.pass(5 * SECOND).await;
    assert_ne!(cache(&world).await, aged);
}
