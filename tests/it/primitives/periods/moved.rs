//! Tests that a changed schedule or time zone doesn't repeat a job (hazard H82).

use leaselock::ErrorKind;
use leaselock::once::{Forget, Once};
use leaselock::schedule::Schedule;
use leaselock_test_support::world::World;

use super::hosts::{new_job, new_process, pass_until, time, world_at};
use super::{DAY, HOUR, MINUTE, NIGHTLY, call, in_background, outcome, period_of, run_of, world};

const LATER: &str = "30 2 * * *";

/// Returns a world in which the nightly job has just succeeded.
async fn world_after_success() -> World {
    let world = world();
    assert_eq!(outcome(&new_job(&world, NIGHTLY).await).await, "ran 06-10T01:30");
    world
}

async fn nightly_in(world: &World, zone: &str) -> Once {
    let schedule = Schedule::parse(NIGHTLY, Some(zone)).expect("is a schedule");
    new_process(world).await.store.once_per("job", schedule)
}

/// Like [`outcome`], but returns `refused` for the error of a moved schedule.
async fn outcome_or_refusal(job: &Once) -> String {
    call(job).await.unwrap_or_else(|error| {
        assert_eq!(error.kind(), ErrorKind::UnfitStore, "{error}");
        "refused".to_owned()
    })
}

#[tokio::test(start_paused = true)]
async fn moved_job_is_refused_without_a_write_until_its_next_period() {
    let world = world_at("2026-06-01T01:30:00Z");
    outcome(&new_job(&world, "30 1 1 * *").await).await;
    world.clock.pass(20 * DAY).await;

    let process = new_process(&world).await;
    let error = call(&process.job("30 2 1 * *")).await.expect_err("would bill June twice");

    assert_eq!(error.kind(), ErrorKind::UnfitStore);
    assert!(["30 1 1 * *", "30 2 1 * *"].iter().all(|it| error.message().contains(it)), "{error}");
    assert_eq!(process.connection.counts().writes(), 0);

    pass_until(&world, time("2026-07-01T02:30:00Z")).await;
    let run = run_of(process.job("30 2 1 * *").start().await);
    assert_eq!((period_of(&run).as_str(), run.guard().missed_periods()), ("07-01T02:30", 0));
}

#[tokio::test(start_paused = true)]
async fn only_a_firing_that_moved_a_little_later_is_refused() {
    for (schedule, now, expected) in [
        (LATER, "02:30", "refused"),
        ("30 13 * * *", "13:30", "refused"),
        ("31 13 * * *", "13:31", "ran 06-10T13:31"),
        // The shorter period counts, whether it's the new one or the old one.
        ("@hourly", "02:00", "refused"),
        ("@hourly", "03:00", "ran 06-10T03:00"),
        ("0 14 10 * *", "14:00", "ran 06-10T14:00"),
        // A gained firing, an earlier time, and a different spelling.
        ("30 1,2 * * *", "02:30", "ran 06-10T02:30"),
        ("30 0 * * *", "02:30", "done 06-10T01:30"),
        ("30 1 * * 0-6", "02:30", "done 06-10T01:30"),
    ] {
        let world = world_after_success().await;
        pass_until(&world, time(&format!("2026-06-10T{now}:00Z"))).await;

        let job = new_job(&world, schedule).await;

        assert_eq!(outcome_or_refusal(&job).await, expected, "{schedule} at {now}");
    }
}

#[tokio::test(start_paused = true)]
async fn changed_zone_repeats_the_job_in_neither_direction() {
    for (zone, expected) in [("America/New_York", "refused"), ("Europe/Berlin", "done 06-10T01:30")]
    {
        let world = world_after_success().await;
        world.clock.pass(4 * HOUR).await;
        assert_eq!(outcome_or_refusal(&nightly_in(&world, zone).await).await, expected);

        world.clock.pass(DAY).await;
        assert_eq!(outcome(&nightly_in(&world, zone).await).await, "ran 06-11T01:30");
    }
}

#[tokio::test(start_paused = true)]
async fn moved_job_runs_after_a_forget() {
    let world = world_after_success().await;
    world.clock.pass(HOUR).await;
    let job = new_job(&world, LATER).await;
    assert_eq!(outcome_or_refusal(&job).await, "refused");

    job.forget(Forget::force()).await.expect("forgets");

    assert_eq!(outcome(&job).await, "ran 06-10T02:30");
}

#[tokio::test(start_paused = true)]
async fn moved_job_waits_for_a_run_and_starts_only_if_that_fails() {
    for succeeds in [true, false] {
        let world = world_at("2026-06-10T02:30:00Z");
        let old = run_of(new_job(&world, NIGHTLY).await.start().await);
        let moved = in_background(new_job(&world, LATER).await);
        world.clock.pass(MINUTE).await;
        assert!(!moved.is_finished());

        if succeeds {
            old.finish(&()).await.expect("records");
            let error = moved.await.expect("no panic").expect_err("would repeat the job");
            assert_eq!(error.kind(), ErrorKind::UnfitStore);
        } else {
            old.fail("exit 1").await.expect("releases");
            assert_eq!(period_of(&run_of(moved.await.expect("no panic"))), "06-10T02:30");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn schedule_that_has_succeeded_in_the_period_of_another_keeps_its_next_firing() {
    let world = world_at("2026-06-10T20:00:00Z");
    let old = run_of(new_job(&world, "0 20 * * *").await.start().await);
    old.fail("exit 1").await.expect("releases");
    assert_eq!(outcome(&new_job(&world, NIGHTLY).await).await, "ran 06-10T01:30");

    pass_until(&world, time("2026-06-11T01:30:00Z")).await;

    assert_eq!(outcome(&new_job(&world, NIGHTLY).await).await, "ran 06-11T01:30");
}
