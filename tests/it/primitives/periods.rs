//! Tests work that runs once per period, including early and late calls, long runs and wrong
//! clocks.

mod blockers;
mod cursor;
mod hosts;
mod lost;
mod month;
mod moved;
mod status;
mod year;
mod zones;

use std::pin::pin;
use std::time::{Duration, SystemTime};

use leaselock::once::{Forget, Once, Run, Start};
use leaselock::prune::{KeptReason, PruneOptions};
use leaselock::{Break, ErrorKind, LockOptions, Result};
use leaselock_test_support::bucket::{FailKind, Line};
use leaselock_test_support::world::World;
use tokio::task::JoinHandle;

use self::hosts::{
    Process, new_job, new_process, pass_until, process_ahead, seconds_since, time, time_of,
    world_at,
};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
const YEAR_IN_SECONDS: i64 = 365 * 24 * 3600;

const START: &str = "2026-06-10T01:30:00Z";
const NIGHTLY: &str = "30 1 * * *";

/// Returns a world that starts at a firing time of every schedule in these tests except the hourly
/// one.
fn world() -> World {
    world_at(START)
}

#[track_caller]
fn run_of(start: Result<Start>) -> Run {
    match start.expect("starts") {
        Start::Run(run) => run,
        Start::Done(done) => panic!("done before: {done:?}"),
    }
}

/// Formats the start of a run's period, such as `06-10T01:30`.
fn period_of(run: &Run) -> String {
    run.guard().period().expect("has a period").start_text()[5..16].to_owned()
}

/// Runs the job unless it's already done, storing its period as the result. Returns `ran PERIOD` or
/// `done PERIOD`.
async fn call(job: &Once) -> Result<String> {
    match job.start().await? {
        Start::Run(run) => {
            let period = period_of(&run);
            run.finish(&period).await?;
            Ok(format!("ran {period}"))
        }
        Start::Done(done) => {
            Ok(format!("done {}", done.require_result("job")?.deserialize::<String>()?))
        }
    }
}

async fn outcome(job: &Once) -> String {
    call(job).await.expect("is run or done")
}

#[tokio::test(start_paused = true)]
async fn key_is_the_same_in_each_attempt_and_differs_in_each_period() {
    let world = world();
    let mut keys = Vec::new();
    for pause in [HOUR, DAY, SECOND] {
        let run = run_of(new_job(&world, NIGHTLY).await.start().await);
        assert_eq!(run.guard().name(), "job");
        keys.push(run.guard().key().to_owned());
        run.fail("no").await.expect("is released");
        world.clock.pass(pause).await;
    }
    assert_eq!(keys, ["job@1781055000", "job@1781055000", "job@1781141400"]);
}

fn in_background(job: Once) -> JoinHandle<Result<Start>> {
    tokio::spawn(async move { job.start().await })
}

#[tokio::test(start_paused = true)]
async fn each_period_succeeds_once_at_the_cost_of_one_more_write() {
    let world = world();
    assert_eq!(outcome(&new_job(&world, NIGHTLY).await).await, "ran 06-10T01:30");
    world.clock.pass(DAY).await;

    let first = new_process(&world).await;
    assert_eq!(outcome(&first.job(NIGHTLY)).await, "ran 06-11T01:30");
    let second = new_process(&world).await;
    assert_eq!(outcome(&second.job(NIGHTLY)).await, "done 06-11T01:30");

    let cost = |counts: leaselock_test_support::bucket::Counts| (counts.reads(), counts.writes());
    // One of the reads is for the marker that `status` uses to find the job.
    assert_eq!(cost(first.connection.counts()), (2, 3));
    assert_eq!(cost(second.connection.counts()), (1, 0));
    let info = first.job(NIGHTLY).inspect().await.expect("reads");
    assert_eq!(info.history.len(), 2, "only the two runs: {:?}", info.history);
}

/// When the next period starts, the result is nested two levels deeper in the record.
#[tokio::test(start_paused = true)]
async fn deepest_result_leaves_the_record_readable_in_the_next_period() {
    for depth in 120..=128 {
        let world = world();
        let nested = format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        let run = run_of(new_job(&world, NIGHTLY).await.start().await);
        let recording = run.record(Ok(&nested)).await;
        assert_eq!(recording.outcome.is_ok(), depth <= 123, "{depth}");

        world.clock.pass(DAY).await;
        assert_eq!(outcome(&new_job(&world, NIGHTLY).await).await, "ran 06-11T01:30");
        assert_eq!(outcome(&new_job(&world, NIGHTLY).await).await, "done 06-11T01:30");
    }
}

#[tokio::test(start_paused = true)]
async fn call_that_is_seconds_early_waits_for_the_coming_period() {
    let world = world();
    outcome(&new_job(&world, NIGHTLY).await).await;

    pass_until(&world, time("2026-06-11T01:29:25Z")).await;
    assert_eq!(outcome(&new_job(&world, NIGHTLY).await).await, "done 06-10T01:30");

    world.clock.pass(10 * SECOND).await;
    let run = run_of(new_job(&world, NIGHTLY).await.try_start().await);
    assert_eq!(period_of(&run), "06-11T01:30");
    assert_eq!(time_of(&world).as_second(), time("2026-06-11T01:30:00Z").as_second());
}

#[tokio::test(start_paused = true)]
async fn periods_of_a_paused_job_count_as_missed_and_its_last_result_is_not_reused() {
    let world = world();
    outcome(&new_job(&world, "10m").await).await;
    let operator = new_process(&world).await;
    let pause = operator.store.lock("job").ttl(10 * MINUTE).acquire().await.expect("is free");
    assert_eq!(outcome(&new_job(&world, "10m").await).await, "done 06-10T01:30");

    for _ in 0..2 {
        world.clock.pass(10 * MINUTE).await;
        let error = new_job(&world, "10m").await.try_start().await.expect_err("is paused");
        assert_eq!(error.holder().map(|holder| holder.id), Some(pause.id()));
    }
    pause.release().await.expect("is still held");

    let run = run_of(new_job(&world, "10m").await.try_start().await);
    assert_eq!((period_of(&run).as_str(), run.attempt()), ("06-10T01:50", 1));
    assert_eq!(run.guard().missed_periods(), 1);
}

#[tokio::test(start_paused = true)]
async fn schedule_is_refused_on_the_name_of_a_semaphore() {
    let process = new_process(&world()).await;
    let permit = process.store.semaphore("job", 2).permits(1).acquire().await.expect("is free");
    permit.release().await.expect("releases");

    let error = process.job(NIGHTLY).start().await.expect_err("is no key");

    assert_eq!(error.kind(), ErrorKind::WrongKind);
    assert!(process.store.semaphore("job", 2).permits(1).try_acquire().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn early_start_is_at_most_a_tenth_of_a_short_period() {
    let world = world();
    world.clock.pass(52 * SECOND).await;
    assert_eq!(outcome(&new_job(&world, "1m").await).await, "ran 06-10T01:30");
    world.clock.pass(3 * SECOND).await;
    assert_eq!(outcome(&new_job(&world, "1m").await).await, "ran 06-10T01:31");
}

#[tokio::test(start_paused = true)]
async fn call_that_is_hours_late_is_for_the_current_period() {
    let world = world();
    world.clock.pass(23 * HOUR).await;
    assert_eq!(outcome(&new_job(&world, NIGHTLY).await).await, "ran 06-10T01:30");
    world.clock.pass(HOUR).await;
    assert_eq!(outcome(&new_job(&world, NIGHTLY).await).await, "ran 06-11T01:30");
}

#[tokio::test(start_paused = true)]
async fn next_period_waits_for_a_long_run() {
    let world = world();
    let long = run_of(new_job(&world, "10m").await.start().await);
    world.clock.pass(10 * MINUTE).await;
    let next = in_background(new_job(&world, "10m").await);
    let refused = new_job(&world, "10m").await.try_start().await.expect_err("is busy");
    world.clock.pass(MINUTE).await;
    assert_eq!(refused.holder().expect("names the run").token, long.guard().token());
    assert!(!next.is_finished());

    long.finish(&()).await.expect("records");

    let next = run_of(next.await.expect("no panic"));
    assert_eq!((period_of(&next).as_str(), next.guard().missed_periods()), ("06-10T01:40", 0));
}

#[tokio::test(start_paused = true)]
async fn waiter_gets_its_result_although_the_next_period_has_begun() {
    let world = world();
    let run = run_of(new_job(&world, "10m").await.start().await);
    let slow = new_process(&world).await;
    let job = slow.job("10m");
    let waiter = tokio::spawn(async move { call(&job).await });
    world.clock.pass(10 * MINUTE - 2 * SECOND).await;

    slow.connection.set_line(Line::Hanging);
    let result = period_of(&run);
    run.finish(&result).await.expect("records");
    let _next = run_of(new_job(&world, "10m").await.start().await);
    slow.connection.set_line(Line::Up);

    assert_eq!(waiter.await.expect("no panic").expect("is done"), "done 06-10T01:30");
}

#[tokio::test(start_paused = true)]
async fn each_call_behind_a_hung_run_ends_with_its_period_and_names_the_run() {
    // The 2 s period is much shorter than the renewal interval.
    for (schedule, length) in [("1m", MINUTE), ("2s", 2 * SECOND)] {
        for store_clock in [true, false] {
            let world = world();
            let job = async || new_job(&world, schedule).await.store_clock(store_clock);
            let hung = run_of(job().await.start().await);

            for number in 1..=8 {
                let error = job().await.start().await.expect_err("gives up");

                assert_eq!(seconds_since(&world, START), (length * number).as_secs());
                assert_eq!(error.holder().expect("names the run").token, hung.guard().token());
                assert!(error.message().contains(":00 is over: \"job\" is being run"), "{error}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn call_behind_a_pause_that_is_never_renewed_ends_with_its_period() {
    for store_clock in [true, false] {
        let world = world();
        outcome(&new_job(&world, "1m").await).await;
        let operator = new_process(&world).await;
        let lock = operator.store.lock("job").ttl(8 * HOUR).note("maintenance");
        let pause = lock.auto_renew(false).acquire().await.expect("is free");
        pause.detach().await.expect("is held");
        world.clock.pass(7 * HOUR).await;

        let job = new_job(&world, "1m").await.store_clock(store_clock);
        let error = job.start().await.expect_err("is paused");

        assert_eq!(seconds_since(&world, START), (7 * HOUR + MINUTE).as_secs());
        assert!(error.message().ends_with("with the note \"maintenance\""), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn live_holder_whose_clock_is_wrong_keeps_a_call_only_until_it_renews() {
    let world = world();
    let wrong = process_ahead(&world, -3600).await.job("2s").store_clock(false);
    let _hung = run_of(wrong.start().await);

    let error = new_job(&world, "2s").await.start().await.expect_err("gives up");

    assert!(error.holder().is_some(), "{error}");
    let waited = seconds_since(&world, START);
    assert!((3..30).contains(&waited), "{waited}");
}

#[tokio::test(start_paused = true)]
async fn crashed_run_is_taken_over_although_periods_are_shorter_than_its_ttl() {
    take_over_in_short_periods(true, 0).await;
    take_over_in_short_periods(false, 0).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn crashed_run_with_a_wrong_clock_is_taken_over_in_short_periods() {
    for store_clock in [true, false] {
        for holder_ahead in [-3600, 6] {
            take_over_in_short_periods(store_clock, holder_ahead).await;
        }
    }
}

async fn take_over_in_short_periods(store_clock: bool, holder_ahead: i64) {
    let world = world();
    let crashing = process_ahead(&world, holder_ahead).await;
    let job = crashing.job("2s").store_clock(false).ttl(20 * SECOND);
    let run = run_of(job.start().await);
    crashing.connection.set_line(Line::Down);
    drop(run);

    let mut calls = Vec::new();
    for _ in 0..24 {
        world.clock.pass(2 * SECOND).await;
        let job = new_job(&world, "2s").await.store_clock(store_clock);
        let world = world.clone();
        calls.push(tokio::spawn(async move {
            let Start::Run(run) = job.start().await? else { panic!("is done") };
            let end = run.guard().period().expect("has a period").end();
            let now = SystemTime::try_from(time_of(&world)).expect("is a time");
            assert!(now <= end, "starts late");
            run.finish(&()).await
        }));
    }

    let outcomes = futures::future::try_join_all(calls).await.expect("no panic");
    let mut errors = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
    assert!(errors.all(|error| error.kind() == ErrorKind::Busy), "{outcomes:?}");
    assert!(outcomes[0].is_err() && outcomes[23].is_ok(), "{outcomes:?}");
}

#[tokio::test(start_paused = true)]
async fn late_call_frees_the_key_of_a_crashed_run_without_running_the_job() {
    let world = world();
    let job = |process: &Process| process.job("2s").store_clock(false).retry_after(HOUR);
    let crashing = new_process(&world).await;
    let run = run_of(job(&crashing).start().await);
    crashing.connection.set_line(Line::Down);
    drop(run);
    world.clock.pass(HOUR).await;

    let error = job(&new_process(&world).await).start().await.expect_err("is late");

    assert!(error.message().contains("02:30:00+00:00 is over"), "{error}");
    assert_eq!(run_of(job(&new_process(&world).await).try_start().await).attempt(), 1);
}

#[tokio::test(start_paused = true)]
async fn wait_for_the_next_attempt_ends_with_the_period() {
    let world = world();
    let job = async || new_job(&world, "10m").await.retry_after(HOUR);
    run_of(job().await.start().await).fail("exit 1").await.expect("releases");

    let error = job().await.start().await.expect_err("gives up");

    assert_eq!((error.kind(), seconds_since(&world, START)), (ErrorKind::Busy, 600));
    assert!(error.message().contains("exit 1"), "{error}");
    assert_eq!(run_of(job().await.start().await).guard().missed_periods(), 1);
}

#[tokio::test(start_paused = true)]
async fn call_that_only_the_store_delays_runs_a_little_late_but_not_much() {
    for (outage, runs) in [(5 * SECOND, true), (5 * MINUTE, false)] {
        let world = world();
        let process = new_process(&world).await;
        let job = process.job("2s");
        process.connection.set_line(Line::Down);
        let call = tokio::spawn(async move { job.start_timeout(HOUR).await });
        world.clock.pass(outage).await;
        process.connection.set_line(Line::Up);

        match call.await.expect("no panic") {
            Ok(start) => assert!(runs, "{start:?}"),
            Err(error) => assert!(!runs && error.kind() == ErrorKind::Busy, "{error}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_does_not_run_after_a_host_that_is_ahead_has_begun_the_next_period() {
    let world = world();
    let long = run_of(new_job(&world, "10m").await.start().await);
    let slow = new_process(&world).await;
    let waiter = in_background(slow.job("10m"));
    world.clock.pass(8 * MINUTE).await;

    slow.connection.set_line(Line::Hanging);
    long.fail("exit 1").await.expect("releases");
    let next = run_of(process_ahead(&world, 120).await.job("10m").start().await);
    assert_eq!((next.attempt(), next.guard().missed_periods()), (1, 1));
    // Free the key again, so that only its recorded period stops the waiter from running.
    next.fail("exit 1").await.expect("releases");
    slow.connection.set_line(Line::Up);

    let error = waiter.await.expect("no panic").expect_err("is overtaken");
    assert_eq!(error.kind(), ErrorKind::Busy);
    assert!(error.message().contains("2026-06-10T01:30:00+00:00 is over"), "{error}");
    assert_eq!(new_job(&world, "10m").await.inspect().await.expect("reads").attempts, 1);
}

#[tokio::test(start_paused = true)]
async fn run_is_told_how_many_periods_had_no_success() {
    let world = world();
    outcome(&new_job(&world, NIGHTLY).await).await;
    world.clock.pass(3 * DAY).await;
    let run = run_of(new_job(&world, NIGHTLY).await.start().await);
    assert_eq!(run.guard().missed_periods(), 2);
    run.fail("exit 1").await.expect("releases");

    world.clock.pass(DAY).await;
    let run = run_of(new_job(&world, NIGHTLY).await.start().await);
    assert_eq!(run.guard().missed_periods(), 3);
    run.finish(&()).await.expect("records");

    world.clock.pass(DAY).await;
    assert_eq!(run_of(new_job(&world, NIGHTLY).await.start().await).guard().missed_periods(), 0);
}

#[tokio::test(start_paused = true)]
async fn changed_schedule_runs_as_soon_as_its_period_starts_later_than_the_last() {
    let world = world();
    world.clock.pass(2 * HOUR).await;
    assert_eq!(outcome(&new_job(&world, NIGHTLY).await).await, "ran 06-10T01:30");
    assert_eq!(outcome(&new_job(&world, "@daily").await).await, "done 06-10T01:30");
    assert_eq!(outcome(&new_job(&world, "@hourly").await).await, "ran 06-10T03:00");
    // A host that still has the old schedule doesn't rerun the job.
    assert_eq!(outcome(&new_job(&world, NIGHTLY).await).await, "done 06-10T03:00");

    world.clock.pass(DAY).await;
    let run = run_of(new_job(&world, "@daily").await.start().await);
    assert_eq!((period_of(&run).as_str(), run.guard().missed_periods()), ("06-11T00:00", 0));
}

#[tokio::test(start_paused = true)]
async fn clocks_that_are_far_apart_and_name_different_periods_are_an_error() {
    // `now` is the time of the call by the store's clock. The host's clock is `ahead` seconds ahead
    // of that.
    for (schedule, now, ahead) in [
        (NIGHTLY, "2026-06-10T01:24:00Z", 360),
        (NIGHTLY, "2026-06-10T01:30:00Z", -360),
        (NIGHTLY, "2026-06-10T01:30:00Z", YEAR_IN_SECONDS),
        (NIGHTLY, "2026-06-10T01:30:00Z", -YEAR_IN_SECONDS),
        ("1m", "2026-06-10T01:30:00Z", -45),
        // By the store's clock, the 01:30 call would count as the 01:31 call, which would then be
        // skipped.
        ("30,31 1 * * *", "2026-06-10T01:32:00Z", -120),
    ] {
        let wrong = process_ahead(&world_at(now), ahead).await;

        let error = call(&wrong.job(schedule)).await.expect_err("is refused");

        assert_eq!(error.kind(), ErrorKind::UnfitStore);
        assert!(error.message().contains("the clocks disagree"), "{error}");
        assert_eq!(wrong.connection.counts().writes(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn clocks_that_are_far_apart_within_one_period_do_no_harm() {
    for ahead in [3600, -3600] {
        let world = world();
        world.clock.pass(HOUR).await;
        assert_eq!(
            outcome(&process_ahead(&world, ahead).await.job(NIGHTLY)).await,
            "ran 06-10T01:30"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn host_that_is_minutes_off_runs_the_period_for_which_it_was_started() {
    let world = world();
    outcome(&new_job(&world, NIGHTLY).await).await;

    // A host whose clock is ahead is started early by its own cron.
    world.clock.pass(DAY - 2 * MINUTE).await;
    assert_eq!(outcome(&process_ahead(&world, 120).await.job(NIGHTLY)).await, "ran 06-11T01:30");
    // A host whose clock is behind is started by a scheduler with the correct time.
    world.clock.pass(DAY + 2 * MINUTE).await;
    assert_eq!(outcome(&process_ahead(&world, -120).await.job(NIGHTLY)).await, "ran 06-12T01:30");
}

#[tokio::test(start_paused = true)]
async fn record_in_the_future_is_an_error_until_it_is_forgotten() {
    for has_run in [true, false] {
        let world = world();
        let wrong = process_ahead(&world, YEAR_IN_SECONDS).await.job(NIGHTLY);
        let run = run_of(wrong.options(LockOptions::new().store_clock(false)).start().await);
        if has_run {
            run.finish(&()).await.expect("records");
        } else {
            run.abandon().await.expect("releases");
        }

        let job = new_job(&world, NIGHTLY).await;
        let error = call(&job).await.expect_err("is refused");
        assert_eq!(error.kind(), ErrorKind::UnreadableRecord);
        assert!(error.message().contains("starts at 2027-06-10T01:30:00Z"), "{error}");

        job.forget(Forget::force()).await.expect("forgets");
        assert_eq!(outcome(&job).await, "ran 06-10T01:30");
    }
}

/// Calls are rejected before they can take the run over, so only an operator can remove it.
#[tokio::test(start_paused = true)]
async fn crashed_run_in_the_future_is_forgotten_only_after_a_break() {
    let world = world();
    let crashing = process_ahead(&world, YEAR_IN_SECONDS).await;
    let run = run_of(crashing.job(NIGHTLY).store_clock(false).start().await);
    crashing.connection.set_line(Line::Down);
    drop(run);
    world.clock.pass(HOUR).await;

    let job = new_job(&world, NIGHTLY).await;
    assert_eq!(call(&job).await.expect_err("is refused").kind(), ErrorKind::UnreadableRecord);
    let error = job.forget(Forget::force()).await.expect_err("still has the run");
    assert_eq!(error.kind(), ErrorKind::NotHeld);

    job.break_lease(Break::force()).await.expect("removes the run");
    job.forget(Forget::force()).await.expect("forgets");
    assert_eq!(outcome(&job).await, "ran 06-10T01:30");
}

#[tokio::test(start_paused = true)]
async fn host_that_is_behind_is_told_to_try_again_before_it_forgets_a_real_success() {
    let world = world_at("2026-06-10T10:02:00Z");
    outcome(&new_job(&world, "@hourly").await).await;

    let behind = process_ahead(&world, -20 * 60).await.job("@hourly");
    let error = call(&behind.store_clock(false)).await.expect_err("is refused");

    let hint = error.hint().expect("has a hint");
    assert!(hint.ends_with("try again; `forget` the key only if this error remains"), "{hint}");
    assert_eq!(outcome(&new_job(&world, "@hourly").await).await, "done 06-10T10:00");
}

/// After a seven-hour pause, a record may be ahead by 10 minutes plus an hour of drift.
#[tokio::test(start_paused = true)]
async fn paused_call_allows_for_drift_before_it_refuses_a_record() {
    for (minutes_ahead, expected) in [(65, ErrorKind::Busy), (75, ErrorKind::UnreadableRecord)] {
        // The call is early, so it sleeps until its period starts and only then reads the record.
        let world = world_at("2026-06-10T01:29:50Z");
        let job = new_job(&world, "5m").await;
        let mut paused = pin!(call(&job));
        tokio::select! {
            ended = &mut paused => panic!("has not slept: {ended:?}"),
            () = world.clock.pass(SECOND) => {}
        }
        pass_until(&world, time("2026-06-10T08:30:00Z")).await;

        let ahead = process_ahead(&world, minutes_ahead * 60).await.job("5m");
        outcome(&ahead.store_clock(false)).await;

        assert_eq!(paused.await.expect_err("is too late").kind(), expected, "{minutes_ahead}");
    }
}

#[tokio::test(start_paused = true)]
async fn late_success_is_not_recorded_for_the_next_period() {
    let world = world();
    let late = run_of(new_job(&world, "10m").await.start().await);
    let other = new_job(&world, "10m").await;
    other.break_lease(Break::force().now()).await.expect("breaks");
    world.clock.pass(10 * MINUTE).await;
    run_of(other.start().await).fail("exit 1").await.expect("releases");

    let error = late.finish(&"late".to_owned()).await.expect_err("is too late");

    assert_eq!(error.kind(), ErrorKind::Lost);
    assert_eq!(outcome(&other).await, "ran 06-10T01:40");
}

#[tokio::test(start_paused = true)]
async fn unrecorded_success_never_stands_in_for_the_next_period() {
    for has_other_host_come in [false, true] {
        let world = world();
        let process = new_process(&world).await;
        let job = process.job("10m").record_timeout(MINUTE);
        let run = run_of(job.start().await);
        process.connection.fail_next_puts(u64::MAX, FailKind::BeforeDenied);
        let error = run.finish(&"late".to_owned()).await.expect_err("is refused");
        assert_eq!(error.kind(), ErrorKind::Unconfirmed);
        process.connection.fail_next_puts(0, FailKind::BeforeDenied);

        pass_until(&world, time("2026-06-10T01:40:00Z")).await;
        if has_other_host_come {
            run_of(new_job(&world, "10m").await.start().await)
                .fail("exit 1")
                .await
                .expect("releases");
        }
        let next = run_of(job.start().await);

        // The success is first recorded for its own period, unless the record has moved on.
        assert_eq!(period_of(&next), "06-10T01:40");
        assert_eq!(next.guard().missed_periods(), u32::from(has_other_host_come));
    }
}

#[tokio::test(start_paused = true)]
async fn single_attempt_is_used_up_by_a_failure_or_a_crash_until_the_next_period() {
    let world = world();
    let job = async || new_job(&world, NIGHTLY).await.max_attempts(1);
    run_of(job().await.start().await).fail("exit 1").await.expect("releases");
    assert_eq!(call(&job().await).await.expect_err("gives up").kind(), ErrorKind::GaveUp);

    world.clock.pass(DAY).await;
    for is_called_again in [true, false] {
        let crashing = new_process(&world).await;
        let run = run_of(crashing.job(NIGHTLY).max_attempts(1).start().await);
        crashing.connection.set_line(Line::Down);
        drop(run);
        if is_called_again {
            assert_eq!(call(&job().await).await.expect_err("gives up").kind(), ErrorKind::GaveUp);
        }
        world.clock.pass(DAY).await;
    }

    // The last crash is only recorded now, but doesn't count against this period.
    let run = run_of(job().await.try_start().await);
    assert_eq!((period_of(&run).as_str(), run.attempt()), ("06-13T01:30", 1));
    assert_eq!(run.guard().previous().expect("is known").ended.as_str(), "expired");
}

#[tokio::test(start_paused = true)]
async fn attempts_are_spaced_within_a_period_but_not_across_its_end() {
    let world = world();
    let job = async || new_job(&world, "10m").await.retry_after(7 * MINUTE);
    run_of(job().await.start().await).fail("exit 1").await.expect("releases");
    assert_eq!(job().await.try_start().await.expect_err("is early").kind(), ErrorKind::Busy);

    let second = run_of(job().await.start().await);
    assert!(time_of(&world) >= time("2026-06-10T01:37:00Z"));
    assert_eq!((period_of(&second).as_str(), second.attempt()), ("06-10T01:30", 2));
    second.fail("exit 1").await.expect("releases");
    let third = in_background(job().await);

    pass_until(&world, time("2026-06-10T01:40:00Z")).await;
    let next = run_of(job().await.try_start().await);
    assert_eq!((period_of(&next).as_str(), next.attempt()), ("06-10T01:40", 1));
    assert_eq!(third.await.expect("no panic").expect_err("gives up").kind(), ErrorKind::Busy);
}

#[tokio::test(start_paused = true)]
async fn hosts_that_begin_a_period_together_run_it_once_although_answers_get_lost() {
    let world = world();
    for period in ["06-10T01:30", "06-11T01:30"] {
        let mut calls = Vec::new();
        for _ in 0..3 {
            let process = new_process(&world).await;
            process.connection.fail_next_puts(1, FailKind::AfterGeneric);
            calls.push(tokio::spawn(async move { outcome(&process.job(NIGHTLY)).await }));
        }
        let mut outcomes = futures::future::try_join_all(calls).await.expect("no panic");
        outcomes.sort();
        assert_eq!(outcomes, ["done", "done", "ran"].map(|word| format!("{word} {period}")));
        world.clock.pass(DAY).await;
    }
}

#[tokio::test(start_paused = true)]
async fn key_is_either_scheduled_or_not() {
    let world = world();
    let plain = new_process(&world).await.store.once("job");
    let scheduled = new_job(&world, NIGHTLY).await;
    run_of(plain.start().await).finish(&()).await.expect("records");
    assert_eq!(scheduled.start().await.expect_err("is refused").kind(), ErrorKind::WrongKind);

    plain.forget(Forget::force()).await.expect("forgets");
    run_of(scheduled.start().await).fail("exit 1").await.expect("releases");
    assert_eq!(plain.start().await.expect_err("is refused").kind(), ErrorKind::WrongKind);
    assert_eq!(outcome(&scheduled).await, "ran 06-10T01:30");
    assert_eq!(plain.start().await.expect_err("is refused").kind(), ErrorKind::WrongKind);

    let refused = scheduled.retention(DAY).start().await.expect_err("is refused");
    assert_eq!(refused.kind(), ErrorKind::InvalidOptions);
}

#[tokio::test(start_paused = true)]
async fn pruning_keeps_the_record_of_a_period() {
    let world = world();
    let job = new_job(&world, "@yearly").await.listed(false);
    run_of(job.start().await).abandon().await.expect("releases");
    world.clock.pass(60 * DAY).await;

    let store = new_process(&world).await.store;
    let report = store.prune("", &PruneOptions::new().older_than(DAY)).await.expect("prunes");

    assert_eq!(report.kept.get(&KeptReason::ResultForever), Some(&1), "{report:?}");
}
