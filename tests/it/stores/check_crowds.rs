//! The check of a store must never be what fails a job: not in a crowd of new processes, not after a
//! checker was killed, and not when the cached pass has aged. All of it runs in virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::join_all;
use leaselock::clock::Clock;
use leaselock::{ErrorKind, ReleaseOutcome, Store};
use leaselock_test_support::bucket::{Bucket, FailKind, Limits};
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use object_store::ObjectStoreExt;

const ROUND_TRIP: Duration = Duration::from_millis(30);
const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
/// The writes of the races of one check.
const RACING_WRITES: u64 = 2 * 20 * 16;

/// A bucket that is 30 ms away.
struct World {
    clock: ManualClock,
    bucket: Bucket,
    processes: AtomicU64,
}

impl World {
    fn new() -> Arc<Self> {
        let (clock, bucket) = (ManualClock::new(), Bucket::in_memory());
        bucket.answer_after(&clock, ROUND_TRIP);
        bucket.stamp_by(&clock);
        Arc::new(Self { clock, bucket, processes: AtomicU64::new(0) })
    }

    /// A world whose store has passed its check this long ago.
    async fn checked(age: Duration) -> Arc<Self> {
        let world = Self::new();
        world.timed(world.job()).await.result.expect("is fit");
        world.clock.advance(age);
        world.bucket.reset();
        world
    }

    async fn process(&self) -> Store {
        self.process_on(&self.bucket).await
    }

    async fn process_on(&self, line: &Bucket) -> Store {
        let seed = self.processes.fetch_add(1, Ordering::Relaxed);
        let builder = self.clock.process(line.as_store()).seed(seed);
        builder.check_preconditions(true).simulate_bucket().open().await.expect("opens")
    }

    /// A process that acquires a lock of its own, releases it and exits.
    async fn job(&self) -> leaselock::Result<()> {
        let name = format!("job-{}", self.processes.load(Ordering::Relaxed));
        let store = self.process().await;
        store.lock(name).acquire().await?.release().await?;
        store.shutdown().await;
        Ok(())
    }

    async fn crowd(self: &Arc<Self>, size: u64) -> Timed<Vec<leaselock::Result<()>>> {
        let jobs = (0..size).map(|_| {
            let world = Arc::clone(self);
            tokio::spawn(async move { world.job().await })
        });
        let results = async { join_all(jobs).await.into_iter().map(|it| it.expect("no panic")) };
        self.timed(async { results.await.collect() }).await
    }

    /// Starts a process, and cuts it off for good in the middle of its races.
    async fn kill_a_checker(&self) {
        let line = Bucket::new(self.bucket.as_store());
        let store = self.process_on(&line).await;
        tokio::spawn(async move { store.lock("killed").acquire().await.map(drop) });
        self.timed(async {
            while line.counts().writes() < 100 {
                tokio::task::yield_now().await;
            }
        })
        .await;
        line.fail_next_puts(u64::MAX, FailKind::BeforeDenied);
        line.fail_gets(true);
        line.deny_deletes();
    }

    /// Lets time pass until `work` is done, in steps that are small enough to count round trips.
    async fn timed<T>(&self, work: impl Future<Output = T>) -> Timed<T> {
        let began = self.clock.now().boot;
        let mut work = std::pin::pin!(work);
        loop {
            let took = self.clock.now().boot.since(began);
            assert!(took < 120 * SECOND, "the work does not end");
            tokio::select! {
                biased;
                result = &mut work => return Timed { result, took },
                () = run_ready_tasks() => self.clock.advance(ROUND_TRIP / 2),
            }
        }
    }

    async fn pass(&self, time: Duration) {
        self.timed(self.clock.sleep_until(self.clock.now().boot.plus(time))).await;
    }

    async fn scratch_objects(&self) -> usize {
        let listing = self.bucket.as_store().list(None).try_collect::<Vec<_>>();
        let objects = self.timed(listing).await.result.expect("lists");
        objects.iter().filter(|it| it.location.as_ref().starts_with(".leaselock/check-")).count()
    }

    async fn cache(&self) -> String {
        let read = async { self.bucket.get(&".leaselock/checked-1".into()).await?.bytes().await };
        String::from_utf8(self.timed(read).await.result.expect("exists").into()).expect("is text")
    }

    /// How many checks have run to their end, if few other writes were sent.
    fn checks(&self) -> u64 {
        self.bucket.counts().writes() / RACING_WRITES
    }
}

struct Timed<T> {
    result: T,
    took: Duration,
}

#[tokio::test]
async fn first_lock_needs_few_round_trips_and_all_races() {
    let world = World::new();
    let job = world.timed(world.job()).await;
    job.result.expect("is fit");

    println!("{} round trips", job.took.div_duration_f64(ROUND_TRIP));
    assert!(job.took <= 34 * ROUND_TRIP, "{:?}", job.took);
    assert_eq!(world.checks(), 1);
    assert_eq!(world.scratch_objects().await, 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn crowd_of_2000_on_a_new_prefix_shares_one_check() {
    const SIZE: u64 = 2000;
    // One object takes 15 writes a second, or only one.
    for interval in [SECOND / 15, SECOND] {
        let world = World::new();
        let limits = Limits { write_interval: interval, ..Limits::S3 };
        world.bucket.configure(|profile| profile.limits = limits);

        let crowd = world.crowd(SIZE).await;

        let writes = world.bucket.counts().writes();
        println!("{:?}, {:.2} writes each", crowd.took, writes as f64 / SIZE as f64);
        let errors: Vec<_> = crowd.result.iter().filter_map(|it| it.as_ref().err()).collect();
        assert!(errors.is_empty(), "{} have failed: {:?}", errors.len(), errors[0]);
        assert!(writes <= 5 * SIZE, "{writes}");
        assert!(crowd.took <= 15 * SECOND, "{:?}", crowd.took);
    }
}

#[tokio::test]
async fn slow_checker_keeps_its_claim() {
    let world = World::new();
    world.bucket.answer_after(&world.clock, 20 * ROUND_TRIP);
    let crowd = world.crowd(5).await;

    assert!(crowd.result.iter().all(Result::is_ok), "{:?}", crowd.result);
    assert!(crowd.took > 15 * SECOND, "the check was too short to need signs of life");
    assert_eq!(world.checks(), 1);
}

#[tokio::test]
async fn killed_checker_delays_a_crowd_by_seconds() {
    let world = World::new();
    world.kill_a_checker().await;
    world.bucket.reset();

    let crowd = world.crowd(20).await;
    assert!(crowd.result.iter().all(Result::is_ok), "{:?}", crowd.result);
    assert!((4 * SECOND..10 * SECOND).contains(&crowd.took), "{:?}", crowd.took);
    assert_eq!(world.checks(), 1);
}

/// A function with a limit of three seconds could never watch the claim for long enough.
#[tokio::test]
async fn old_claim_of_a_killed_checker_delays_nobody() {
    let world = World::new();
    world.kill_a_checker().await;
    world.pass(6 * SECOND).await;

    let job = world.timed(world.job()).await;
    job.result.expect("is fit");
    assert!(job.took <= 34 * ROUND_TRIP, "{:?}", job.took);
}

#[tokio::test]
async fn waiters_learn_from_the_checker_that_the_store_is_unfit() {
    let world = World::new();
    let (first, others) = tokio::join!(world.job(), async {
        // The others come when the claim is taken, and the store is unfit by the time of the races.
        world.pass(5 * ROUND_TRIP).await;
        world.bucket.configure(|profile| profile.has_racy_writes = true);
        world.crowd(50).await
    });

    assert!(others.took <= 3 * SECOND, "{:?}", others.took);
    for result in others.result.into_iter().chain([first]) {
        let error = result.expect_err("is unfit");
        assert_eq!(error.kind(), ErrorKind::UnfitStore);
        assert!(error.to_string().contains("races of 16 creates"), "{error}");
    }
    let writes = world.bucket.counts().writes();
    assert!(writes < 100, "more than one process has raced: {writes}");
}

#[tokio::test]
async fn failure_does_not_count_against_a_repaired_store() {
    let world = World::new();
    let broken = Bucket::new(world.bucket.as_store());
    broken.configure(|profile| profile.has_racy_writes = true);
    let store = world.process_on(&broken).await;
    let refused = world.timed(store.lock("x").acquire()).await.result;
    assert_eq!(refused.expect_err("is unfit").kind(), ErrorKind::UnfitStore);

    let crowd = world.crowd(5).await;
    assert!(crowd.result.iter().all(Result::is_ok), "{:?}", crowd.result);
    assert!(crowd.took <= 4 * SECOND, "{:?}", crowd.took);
}

#[tokio::test]
async fn aged_pass_costs_a_short_job_nothing() {
    let mut costs = Vec::new();
    for days in [29, 31, 1000] {
        let world = World::checked(days * DAY).await;
        let job = world.timed(world.job()).await;
        job.result.expect("acquires");
        world.pass(5 * SECOND).await;
        costs.push((job.took, world.bucket.counts()));
    }
    assert_eq!(costs, [costs[0]; 3]);
}

#[tokio::test]
async fn one_of_many_processes_refreshes_an_aged_pass() {
    let world = World::checked(31 * DAY).await;
    let aged = world.cache().await;
    let stores = join_all((0..20).map(|_| world.process())).await;
    let locks: Vec<_> = (0..20).map(|number| stores[number].lock(number.to_string())).collect();

    let guards = world.timed(join_all(locks.iter().map(|lock| lock.acquire()))).await;
    assert!(guards.result.iter().all(Result::is_ok));
    assert_eq!(world.checks(), 0);

    world.pass(5 * SECOND).await;
    assert_ne!(world.cache().await, aged);
    assert_eq!(world.checks(), 1);
}

#[tokio::test]
async fn abandoned_refresh_is_taken_up_after_ten_minutes() {
    let world = World::checked(31 * DAY).await;
    let aged = world.cache().await;
    let short_lived = world.process().await;
    drop(world.timed(short_lived.lock("x").acquire()).await.result.expect("acquires"));
    world.pass(SECOND + 16 * ROUND_TRIP).await;
    assert!(world.timed(short_lived.shutdown()).await.took.is_zero());
    assert!(world.scratch_objects().await > 1, "it did not end in the middle of its races");

    let long_lived = world.process().await;
    drop(world.timed(long_lived.lock("x").acquire()).await.result.expect("acquires"));
    world.pass(5 * SECOND).await;
    assert_eq!(world.cache().await, aged);

    world.clock.advance(600 * SECOND);
    world.pass(5 * SECOND).await;
    assert_ne!(world.cache().await, aged);
}

#[tokio::test]
async fn failed_refresh_stops_new_holders_but_not_the_present_one() {
    let world = World::checked(31 * DAY).await;
    world.bucket.configure(|profile| profile.has_racy_writes = true);
    let store = world.process().await;
    let guard = world.timed(store.lock("x").acquire()).await.result.expect("trusts the old pass");
    world.pass(40 * SECOND).await;

    assert_eq!(world.cache().await, "");
    let here = world.timed(store.lock("y").acquire()).await.result;
    assert_eq!(here.expect_err("is unfit").kind(), ErrorKind::UnfitStore);
    let elsewhere = world.timed(world.job()).await.result;
    assert_eq!(elsewhere.expect_err("is unfit").kind(), ErrorKind::UnfitStore);

    assert!(guard.is_held());
    let released = world.timed(guard.release()).await.result;
    assert_eq!(released.expect("releases"), ReleaseOutcome::Released);
}

#[tokio::test]
async fn leftovers_are_removed_by_a_refresh_or_a_diagnosis_but_not_while_they_are_young() {
    for is_refresh in [true, false] {
        let world = World::new();
        world.kill_a_checker().await;
        world.pass(6 * SECOND).await;
        let diagnose = async || {
            let diagnosis = world.timed(world.process().await.diagnose()).await.result;
            assert!(diagnosis.expect("is open").is_fit());
        };
        diagnose().await;
        assert!(world.scratch_objects().await > 1);

        if is_refresh {
            world.clock.advance(31 * DAY);
            let store = world.process().await;
            drop(world.timed(store.lock("x").acquire()).await.result.expect("acquires"));
            world.pass(5 * SECOND).await;
        } else {
            world.clock.advance(2 * HOUR);
            diagnose().await;
        }
        assert_eq!(world.scratch_objects().await, 0);
    }
}

#[tokio::test]
async fn frozen_checker_does_not_blame_the_store_for_objects_that_were_removed() {
    let world = World::new();
    let line = Bucket::new(world.bucket.as_store());
    // The frozen process has its own clock, so that its timers do not fire meanwhile.
    let frozen_clock = ManualClock::new();
    let builder = frozen_clock.process(line.as_store()).check_preconditions(true);
    let frozen = builder.open().await.expect("opens");
    line.hold_put_answers();
    let acquiring = tokio::spawn(async move { frozen.lock("x").acquire().await.map(drop) });
    world.timed(line.wait_for_held(2)).await;
    assert_eq!(world.scratch_objects().await, 2);

    world.clock.advance(2 * HOUR);
    world.timed(world.process().await.diagnose()).await.result.expect("is open");
    assert_eq!(world.scratch_objects().await, 0);

    frozen_clock.move_wall(2 * 3600 * 1_000_000);
    line.release_puts();
    world.timed(acquiring).await.result.expect("no panic").expect("is fit");
}

#[tokio::test]
async fn users_who_may_neither_list_nor_delete_check_and_refresh() {
    let world = World::new();
    world.bucket.deny_lists();
    world.bucket.deny_deletes();
    let crowd = world.crowd(5).await;
    assert!(crowd.result.iter().all(Result::is_ok), "{:?}", crowd.result);
    assert_eq!(world.checks(), 1);

    let aged = world.cache().await;
    world.clock.advance(31 * DAY);
    let store = world.process().await;
    let _guard = world.timed(store.lock("x").acquire()).await.result.expect("acquires");
    world.pass(5 * SECOND).await;
    assert_ne!(world.cache().await, aged);
}
