//! Tests how `status` judges scheduled jobs, and which records it reads to do so.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use leaselock::ErrorKind;
use leaselock::once::{Forget, Once, Run, Start};
use leaselock::schedule::Schedule;
use leaselock::status::{Health, JobStatus, Overview, PeriodOutcome, StatusQuery};
use leaselock_test_support::bucket::{Line, RequestOutcome, Verb};
use leaselock_test_support::clock::HookedClock;
use leaselock_test_support::world::World;
use object_store::ObjectStoreExt;

use super::hosts::{new_job, new_process, pass_until, process_ahead, time, time_of, world_at};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_hours(1);

async fn start(job: &Once) -> Run {
    match job.start().await.expect("starts") {
        Start::Run(run) => run,
        Start::Done(_) => panic!("the period has had its success"),
    }
}

async fn succeed(job: &Once) {
    start(job).await.finish(&()).await.expect("records");
}

async fn fail(job: &Once) {
    start(job).await.fail("exit 1").await.expect("releases");
}

async fn overview(world: &World) -> Overview {
    new_process(world).await.store.status().read().await.expect("reads")
}

async fn verdict(world: &World) -> JobStatus {
    let [job] = overview(world).await.jobs.try_into().expect("there is one job");
    job
}

/// Returns the job's health, whether it is OK, and one symbol per period.
async fn row(world: &World) -> (Health, bool, String) {
    let job = verdict(world).await;
    let signs = job.periods.iter().map(|period| match period.outcome {
        PeriodOutcome::Succeeded => '+',
        PeriodOutcome::Failed => 'x',
        PeriodOutcome::Running => '>',
        _ => '.',
    });
    (job.health, job.is_ok, signs.collect())
}

#[tokio::test(start_paused = true)]
async fn job_for_weekdays_is_quiet_at_the_weekend_and_a_missed_tuesday_is_noticed() {
    // Start on a Thursday.
    let world = world_at("2026-10-01T06:00:05Z");
    let mut alarms = Vec::new();
    for _ in 0..10 * 24 {
        let now = time_of(&world).strftime("%a %H").to_string();
        if ["Mon 06", "Wed 06", "Thu 06", "Fri 06"].contains(&now.as_str()) {
            succeed(&new_job(&world, "0 6 * * 1-5").await).await;
        }
        if !overview(&world).await.is_ok {
            alarms.push(now);
        }
        world.clock.pass(HOUR).await;
    }

    assert_eq!((&*alarms[0], &*alarms[alarms.len() - 1], alarms.len()), ("Tue 07", "Wed 05", 23));
    assert_eq!(row(&world).await, (Health::Ok, true, "+++.+++".into()));
}

#[tokio::test(start_paused = true)]
async fn limit_for_the_alert_ends_when_the_job_becomes_late() {
    let world = world_at("2026-10-02T06:00:05Z");
    let berlin = Schedule::parse("0 8 * * 1-5", Some("Europe/Berlin")).expect("is a schedule");
    succeed(&new_process(&world).await.store.once_per("job", berlin)).await;

    let job = verdict(&world).await;
    let deadline = job.succeeded_at.expect("has succeeded") + job.within;
    assert_eq!(Timestamp::try_from(deadline).expect("is a time"), time("2026-10-05T07:00:00Z"));

    pass_until(&world, time("2026-10-05T07:00:30Z")).await;
    let job = verdict(&world).await;
    assert_eq!((job.health, job.within), (Health::Late, Duration::ZERO));
    let patient = new_process(&world).await.store.status().grace(2 * HOUR);
    assert!(patient.read().await.expect("reads").is_ok);
}

#[tokio::test(start_paused = true)]
async fn run_is_overdue_only_after_its_period_and_the_grace() {
    let world = world_at("2026-10-01T00:00:05Z");
    let job = new_job(&world, "10m").await;
    let _hung = start(&job).await;

    world.clock.pass(14 * MINUTE).await;
    assert_eq!(row(&world).await, (Health::Running, true, ">".into()));
    world.clock.pass(22 * MINUTE).await;
    assert_eq!(row(&world).await, (Health::Overdue, false, ">...".into()));
    assert!(verdict(&world).await.why.expect("has a reason").contains("running for 3"));
}

#[tokio::test(start_paused = true)]
async fn failure_alarms_except_during_the_first_retry_in_its_period() {
    let world = world_at("2026-10-01T00:00:05Z");
    let job = new_job(&world, "@hourly").await;
    fail(&job).await;
    assert_eq!(row(&world).await, (Health::Failing, false, "x".into()));

    let retry = start(&job).await;
    assert_eq!(row(&world).await, (Health::Running, true, ">".into()));
    retry.fail("exit 2").await.expect("releases");

    let third = start(&job).await;
    assert_eq!(row(&world).await, (Health::Failing, false, ">".into()));
    third.fail("exit 2").await.expect("releases");

    world.clock.pass(HOUR).await;
    let next = start(&job).await;
    assert_eq!(row(&world).await, (Health::Failing, false, "x>".into()));
    next.finish(&()).await.expect("records");
    assert_eq!(row(&world).await, (Health::Ok, true, "x+".into()));
    assert_eq!(verdict(&world).await.why, None, "a later period has succeeded");
}

#[tokio::test(start_paused = true)]
async fn success_is_judged_by_its_own_schedule_whichever_began_the_period() {
    for (old, new, deadline) in
        [("@daily", "1h", "2026-10-01T01:30:00Z"), ("1h", "@daily", "2026-10-02T01:00:00Z")]
    {
        let world = world_at("2026-10-01T00:00:05Z");
        fail(&new_job(&world, old).await).await;
        succeed(&new_job(&world, new).await).await;

        pass_until(&world, time(deadline) - MINUTE).await;
        assert_eq!(row(&world).await, (Health::Ok, true, "+".into()), "{new}");
        pass_until(&world, time(deadline) + MINUTE).await;
        assert_eq!(row(&world).await, (Health::Late, false, "+.".into()), "{new}");
        assert_eq!(verdict(&world).await.schedule.as_deref(), Some(new));
    }
}

#[tokio::test(start_paused = true)]
async fn crash_alarms_before_anybody_has_taken_over() {
    let world = world_at("2026-10-01T00:00:05Z");
    let doomed = new_process(&world).await;
    let _run = start(&doomed.job("@daily")).await;
    doomed.connection.set_line(Line::Down);

    world.clock.pass(2 * MINUTE).await;

    assert_eq!(row(&world).await, (Health::Failing, false, "x".into()));
    assert!(verdict(&world).await.why.expect("has a reason").starts_with("died or was cut off"));
    let refused =
        new_job(&world, "@daily").await.forget(Forget::force()).await.expect_err("has a run");
    assert!(refused.message().contains("died or was cut off"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn pause_names_its_holder_and_alarms_once_the_job_is_late() {
    let world = world_at("2026-10-01T00:00:05Z");
    succeed(&new_job(&world, "@hourly").await).await;
    let pause = new_process(&world).await.store.lock("job").owner("ana").note("new schema");
    let _pause = pause.acquire().await.expect("is free");

    assert_eq!(row(&world).await, (Health::Paused, true, "+".into()));
    let why = verdict(&world).await.why.expect("has a reason");
    assert!(why.starts_with("held by ana on ") && why.ends_with(": new schema"), "{why}");

    world.clock.pass(95 * MINUTE).await;
    assert_eq!(row(&world).await, (Health::Paused, false, "+.".into()));
}

#[tokio::test(start_paused = true)]
async fn pause_of_a_forgotten_job_names_its_holder_and_needs_attention() {
    let world = world_at("2026-10-01T00:00:05Z");
    let job = new_job(&world, "@hourly").await;
    succeed(&job).await;
    job.forget(Forget::force()).await.expect("forgets");
    let pause = new_process(&world).await.store.lock("job").owner("ana").note("new schema");
    let pause = pause.acquire().await.expect("is free");

    assert_eq!(row(&world).await, (Health::Paused, false, String::new()));
    let why = verdict(&world).await.why.expect("has a reason");
    assert!(why.contains("held by ana on ") && why.ends_with(": new schema"), "{why}");

    pause.release().await.expect("releases");
    assert_eq!(row(&world).await, (Health::Late, false, String::new()));
}

#[tokio::test(start_paused = true)]
async fn forgotten_job_stays_on_the_list_and_a_retired_one_returns_when_it_runs() {
    let world = world_at("2026-10-01T00:00:05Z");
    let (job, store) = (new_job(&world, "@hourly").await, new_process(&world).await.store);
    succeed(&job).await;
    job.forget(Forget::force()).await.expect("forgets");
    assert_eq!(verdict(&world).await.health, Health::Late);
    let named = store.status().of(["job"]).read().await.expect("is known to have a schedule");
    assert!(!named.is_ok);

    store.retire("job").await.expect("retires");
    let list = overview(&world).await;
    assert!(list.jobs.is_empty(), "{list:?}");
    assert_eq!(store.retire("job").await.expect_err("is retired").kind(), ErrorKind::NotHeld);

    succeed(&job).await;
    assert_eq!(verdict(&world).await.health, Health::Ok);
}

#[tokio::test(start_paused = true)]
async fn named_job_hides_neither_an_age_nor_the_jobs_below_it() {
    let world = world_at("2026-10-01T00:00:05Z");
    let store = new_process(&world).await.store;
    let is_ok = async |status: StatusQuery| status.of(["job"]).read().await.expect("reads").is_ok;
    succeed(&new_job(&world, "@daily").await).await;
    world.clock.pass(2 * HOUR).await;
    assert!(is_ok(store.status()).await && is_ok(store.status().succeeded_within(3 * HOUR)).await);
    assert!(!is_ok(store.status().succeeded_within(HOUR)).await);
    let of_prefix = store.status().of(["job/"]).succeeded_within(HOUR).read().await;
    assert_eq!(of_prefix.expect_err("lists no locks").kind(), ErrorKind::InvalidOptions);

    fail(&store.once_per("job/part", Schedule::parse("@hourly", None).expect("is valid"))).await;
    assert!(!is_ok(store.status()).await);
}

#[tokio::test(start_paused = true)]
async fn batch_is_left_to_show_unless_a_scheduled_job_has_its_name() {
    let world = world_at("2026-10-01T00:00:05Z");
    let store = new_process(&world).await.store;
    let assert_refused = async |status: StatusQuery| {
        let error = status.read().await.expect_err("is a batch");
        assert_eq!(error.kind(), ErrorKind::InvalidOptions);
        assert!(error.hint().expect("has a hint").contains("\"job\" to `store.show`"), "{error:#}");
    };
    let failing = async |_: &str, _: &_| Err::<(), _>("bad");
    let error =
        store.each("job").max_attempts(1).run(["a"], failing).await.expect_err("an item fails");
    assert_eq!(error.kind(), ErrorKind::GaveUp);

    assert!(overview(&world).await.jobs.is_empty());
    assert_eq!(store.retire("job").await.expect_err("is no job").kind(), ErrorKind::NotHeld);
    assert_refused(store.status().of(["job"])).await;
    assert_refused(store.status().of(["job/"])).await;
    assert_refused(store.status().of(["job"]).succeeded_within(HOUR)).await;

    store.lock("job").acquire().await.expect("is free").release().await.expect("releases");
    assert_refused(store.status().of(["job"])).await;

    succeed(&new_job(&world, "@daily").await).await;
    assert!(store.status().of(["job"]).read().await.expect("is a job").is_ok);
}

#[tokio::test(start_paused = true)]
async fn success_in_a_period_of_the_future_is_no_all_clear() {
    let world = world_at("2026-10-01T00:00:05Z");
    let a_year_ahead = process_ahead(&world, 365 * 24 * 3600).await;
    succeed(&a_year_ahead.job("@daily").store_clock(false)).await;

    assert_eq!(verdict(&world).await.health, Health::Unreadable);
}

#[tokio::test(start_paused = true)]
async fn record_from_a_shared_clock_that_was_far_ahead_is_no_all_clear() {
    for (ahead, expected) in [(6 * 60, Health::Ok), (365 * 24 * 3600, Health::Unreadable)] {
        let world = world_at("2026-10-01T00:00:05Z");
        let store = new_process(&world).await.store;
        let daily = Schedule::parse("@daily", Some("UTC")).expect("is a schedule");
        succeed(&store.once_per("other", daily)).await;

        world.bucket.stamp_by(&HookedClock::skewed(&world.clock, ahead));
        succeed(&process_ahead(&world, ahead).await.job("@daily")).await;
        world.bucket.stamp_by(&world.clock);

        let named = store.status().of(["job", "other"]);
        for query in [store.status(), named.clone(), named.succeeded_within(26 * HOUR)] {
            let overview = query.read().await.expect("reads");

            let rows: Vec<_> = overview.jobs.iter().map(|job| (&*job.name, job.health)).collect();
            assert_eq!(rows, [("job", expected), ("other", Health::Ok)]);
            assert_eq!(overview.is_ok, expected == Health::Ok);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn success_in_the_future_is_no_all_clear_after_a_later_write() {
    let world = world_at("2026-10-01T00:00:05Z");
    let a_year = 365 * 24 * 3600;
    world.bucket.stamp_by(&HookedClock::skewed(&world.clock, a_year));
    let lock = process_ahead(&world, a_year).await.store.lock("job");
    lock.acquire().await.expect("is free").release().await.expect("releases");
    world.bucket.stamp_by(&world.clock);
    let store = new_process(&world).await.store;
    let by_age = store.status().of(["job"]).succeeded_within(HOUR);

    let guard = store.lock("job").acquire().await.expect("is free");
    assert_eq!(by_age.read().await.expect("reads").jobs[0].health, Health::Unreadable);

    guard.release().await.expect("releases");
    assert!(by_age.read().await.expect("reads").is_ok);
}

/// Rewrites the job's record unchanged, as copying or re-encrypting it would.
async fn copy_record(world: &World) {
    let key = "job.lock".into();
    let body = world.bucket.get(&key).await.expect("exists").bytes().await.expect("reads");
    world.bucket.put(&key, body.into()).await.expect("writes");
}

#[tokio::test(start_paused = true)]
async fn late_job_stays_late_when_its_record_is_copied() {
    for (schedule, late_at) in [("20s", "2026-10-01T00:00:31Z"), ("@daily", "2026-10-02T01:01:00Z")]
    {
        for ahead in [-4, 0, 4] {
            let world = world_at("2026-10-01T00:00:10Z");
            succeed(&process_ahead(&world, ahead).await.job(schedule)).await;
            pass_until(&world, time(late_at)).await;

            copy_record(&world).await;

            let job = verdict(&world).await;
            assert_eq!(job.health, Health::Late, "{job:?}");
            assert!(job.warning.expect("warns").ends_with("or the record was copied"));
            let store = new_process(&world).await.store;
            let by_age = store.status().of(["job"]).succeeded_within(Duration::from_secs(10));
            assert!(!by_age.read().await.expect("reads").is_ok);

            // The next writer saves the copy's timestamp in the record.
            store.lock("job").acquire().await.expect("is free").release().await.expect("releases");
            assert_eq!(verdict(&world).await.health, Health::Late);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn clock_that_a_call_tolerates_does_not_move_the_deadline() {
    // Each run ends so close to a firing time that its host's clock is on the other side of that
    // time.
    for (schedule, ahead, end, deadline) in [
        ("40s", -20, "2026-10-01T00:00:44Z", "2026-10-01T00:01:40Z"),
        ("40s", 20, "2026-10-01T00:00:36Z", "2026-10-01T00:01:00Z"),
        ("@hourly", -300, "2026-10-01T01:01:00Z", "2026-10-01T02:30:00Z"),
        ("@hourly", 300, "2026-10-01T00:59:00Z", "2026-10-01T01:30:00Z"),
    ] {
        let world = world_at("2026-10-01T00:00:05Z");
        let run = start(&process_ahead(&world, ahead).await.job(schedule)).await;
        pass_until(&world, time(end)).await;
        run.finish(&()).await.expect("records");

        let second = Duration::from_secs(1);
        pass_until(&world, time(deadline) - second).await;
        assert_eq!(verdict(&world).await.health, Health::Ok, "{schedule} {ahead}");
        pass_until(&world, time(deadline) + second).await;
        assert_eq!(verdict(&world).await.health, Health::Late, "{schedule} {ahead}");
    }
}

#[tokio::test(start_paused = true)]
async fn period_whose_success_a_backfill_has_pushed_out_is_left_out() {
    // Each symbol is one run, written as in `row`. The backfill comes after the first day's runs.
    for (days, expected) in [
        (&["+", "+"][..], "+"),
        (&["x+", "+"], "+"),
        (&["x+", "", "+"], ".+"),
        (&["x+", "x"], "+x"),
        (&["x", "+"], "x+"),
        (&["+"], "+"),
    ] {
        let world = world_at("2026-10-01T00:00:05Z");
        for (day, runs) in days.iter().enumerate() {
            let job = new_job(&world, "@daily").await;
            for sign in runs.chars() {
                if sign == '+' { succeed(&job).await } else { fail(&job).await }
            }
            if day == 0 {
                backfill(&world).await;
            }
            world.clock.pass(if day + 1 < days.len() { 24 * HOUR } else { MINUTE }).await;
        }
        assert_eq!(row(&world).await.2, expected, "{days:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn period_that_was_missed_is_shown_after_its_backfill() {
    let world = world_at("2026-10-01T00:00:05Z");
    succeed(&new_job(&world, "@daily").await).await;
    world.clock.pass(30 * HOUR).await;
    backfill(&world).await;
    world.clock.pass(18 * HOUR).await;
    succeed(&new_job(&world, "@daily").await).await;

    assert_eq!(row(&world).await, (Health::Ok, true, ".+".into()));
}

/// Holds the job's name as a plain lock, often enough to overflow the history.
async fn backfill(world: &World) {
    for _ in 0..20 {
        world.clock.pass(MINUTE).await;
        let lock = new_process(world).await.store.lock("job");
        lock.acquire().await.expect("is free").release().await.expect("releases");
    }
}

#[tokio::test(start_paused = true)]
async fn job_runs_although_its_marker_is_refused_and_the_next_call_writes_it() {
    let world = world_at("2026-10-01T00:00:05Z");
    let process = new_process(&world).await;
    process.connection.on_request(|request| match request.key.as_ref() {
        "=jobs/job.lock" => RequestOutcome::DENIED,
        _ => RequestOutcome::Plain,
    });
    succeed(&process.job("@hourly")).await;
    assert!(overview(&world).await.jobs.is_empty());

    world.clock.pass(HOUR).await;
    succeed(&new_job(&world, "@hourly").await).await;
    assert_eq!(row(&world).await, (Health::Ok, true, "++".into()));
}

#[tokio::test(start_paused = true)]
async fn only_jobs_are_read_and_one_bad_record_hides_none() {
    let world = world_at("2026-10-01T00:00:05Z");
    let process = new_process(&world).await;
    let (store, hourly) = (&process.store, Schedule::parse("@hourly", None).expect("is valid"));
    for name in ["etl/good", "etl/spoilt", "etl2"] {
        succeed(&store.once_per(name, hourly.clone())).await;
    }
    succeed(&store.once_per("digest/7", hourly).listed(false)).await;
    succeed(&store.once("payments/42")).await;
    let work = async |item: &str, _: &_| if item == "file 2" { Err("bad") } else { Ok(()) };
    let error = store
        .each("import")
        .max_attempts(1)
        .run(["file 1", "file 2"], work)
        .await
        .expect_err("an item fails");
    assert_eq!(error.kind(), ErrorKind::GaveUp);
    process.connection.put(&"etl/spoilt.lock".into(), "{".into()).await.expect("writes");

    let (observer, keys) = (new_process(&world).await, Arc::new(Mutex::new(Vec::new())));
    let read = Arc::clone(&keys);
    observer.connection.on_request(move |request| {
        assert_matches!(request.verb, Verb::Get | Verb::List, "status only reads");
        assert!(
            request.verb == Verb::Get || request.key.as_ref().starts_with("=jobs"),
            "{request:?}"
        );
        read.lock().expect("no panic").push(request.key.to_string());
        RequestOutcome::Plain
    });
    let names_of = async |names: &[&str]| {
        let overview = observer.store.status().of(names.to_vec()).read().await.expect("reads");
        overview.jobs.iter().map(|job| format!("{} {}", job.name, job.health)).collect::<Vec<_>>()
    };

    let all = ["etl/spoilt unreadable", "etl/good ok", "etl2 ok"];
    assert_eq!(names_of(&[]).await, all);
    assert_eq!(names_of(&["etl/spoilt", "etl/good", "etl2"]).await, all);
    assert_eq!(names_of(&["etl", "etl/good"]).await, ["etl/spoilt unreadable", "etl/good ok"]);
    assert_eq!(names_of(&["et", "other/"]).await, ["et absent", "other/ absent"]);
    let keys = keys.lock().expect("no panic");
    assert!(keys.iter().any(|key| key == "etl2.lock"), "{keys:?}");
    for key in keys.iter().filter(|key| !key.ends_with("=output.lock")) {
        assert!(!["payments", "digest", "file"].iter().any(|word| key.contains(word)), "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn store_without_jobs_is_no_all_clear() {
    let world = world_at("2026-10-01T00:00:05Z");
    succeed(&new_process(&world).await.store.once("payments/42")).await;

    let overview = overview(&world).await;

    assert!(!overview.is_ok && overview.jobs.is_empty(), "{overview:?}");
}

#[tokio::test(start_paused = true)]
async fn firing_during_a_run_that_succeeds_is_not_owed() {
    let world = world_at("2026-10-01T00:00:05Z");
    let job = new_job(&world, "10m").await;
    let run = start(&job).await;
    world.clock.pass(16 * MINUTE).await;
    run.finish(&()).await.expect("records");

    pass_until(&world, time("2026-10-01T00:24:55Z")).await;
    assert_eq!(row(&world).await, (Health::Ok, true, "+.".into()));
    pass_until(&world, time("2026-10-01T00:25:05Z")).await;
    assert_eq!(verdict(&world).await.why.as_deref(), Some("not started, 5m 5s late"));

    // The firing during the run also doesn't make a one-off failure look like a lasting fault.
    fail(&job).await;
    let _retry = start(&job).await;
    assert_eq!(row(&world).await, (Health::Running, true, "+.>".into()));
}

#[tokio::test(start_paused = true)]
async fn calls_that_never_run_the_job_do_not_renew_its_grace() {
    let world = world_at("2026-10-01T00:00:05Z");
    let _pause = new_process(&world).await.store.lock("job").acquire().await.expect("is free");
    for is_ok in [true, false, false] {
        new_job(&world, "10m").await.try_start().await.expect_err("is paused");
        assert_eq!(verdict(&world).await.is_ok, is_ok);
        world.clock.pass(10 * MINUTE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn age_alone_decides_about_a_scheduled_job() {
    let world = world_at("2026-10-01T00:00:05Z");
    let job = new_job(&world, "5m").await;
    let status = new_process(&world).await.store.status().of(["job"]).succeeded_within(HOUR);
    succeed(&job).await;
    world.clock.pass(5 * MINUTE).await;
    fail(&job).await;

    for (minutes, health) in [(0, Health::Ok), (54, Health::Ok), (2, Health::Failing)] {
        world.clock.pass(minutes * MINUTE).await;
        let job = status.read().await.expect("reads").jobs.remove(0);
        assert_eq!((job.health, job.is_ok, job.within), (health, health == Health::Ok, HOUR));
        assert!(job.why.expect("has a reason").starts_with("exit 1") && !job.periods.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn reason_names_all_hosts_that_have_failed_in_the_period() {
    let world = world_at("2026-10-01T00:00:05Z");
    let fail_on = async |host: &str, reason: &str| {
        start(&new_job(&world, "@hourly").await).await.fail(reason).await.expect("releases");
        // All processes in a test share a host name, so patch it in the record.
        let mut record = serde_json::to_value(world.record("job")).expect("is JSON");
        let last = record["history"].as_array_mut().and_then(|holds| holds.last_mut());
        last.expect("has the run")["owner"]["host"] = host.into();
        world.bucket.put(&"job.lock".into(), record.to_string().into()).await.expect("writes");
    };
    fail_on("web-9", "exit 1").await;
    world.clock.pass(HOUR).await;
    for (host, reason) in
        [("web-3", "exit 1"), ("web-1", "exit 2"), ("web-2", "exit 1"), ("web-3", "exit 1")]
    {
        fail_on(host, reason).await;
    }

    let expected = "exit 1 on web-2, web-3; exit 2 on web-1";
    assert_eq!(verdict(&world).await.why.as_deref(), Some(expected));
    succeed(&new_job(&world, "@hourly").await).await;
    let why = verdict(&world).await.why.expect("remembers");
    assert!(why.starts_with("recovered") && why.ends_with(expected), "{why}");

    world.clock.pass(HOUR).await;
    assert!(verdict(&world).await.why.is_some(), "no later period has succeeded yet");
    succeed(&new_job(&world, "@hourly").await).await;
    assert_eq!(verdict(&world).await.why, None);
}

#[tokio::test(start_paused = true)]
async fn our_crontab_allows_no_run_that_would_be_overdue() {
    let crontab = include_str!("../../../../docs/recipes/crontab");
    let lines: Vec<_> = crontab.lines().filter(|line| line.contains(" --once-per ")).collect();
    assert!(!lines.is_empty());
    for line in lines {
        let words: Vec<_> = line.split_whitespace().collect();
        let limit = words.iter().position(|word| *word == "--max-hold").expect("limits its run");
        let limit: SignedDuration = words[limit + 1].parse().expect("is a duration");
        let schedule = words[..5].join(" ");

        let world = world_at("2026-10-01T00:00:05Z");
        let job = new_job(&world, &schedule).await.ttl(HOUR);
        succeed(&job).await;
        // The next run starts just before the job would be late.
        world.clock.pass(verdict(&world).await.within.saturating_sub(Duration::from_secs(1))).await;
        let _run = start(&job).await;
        world.clock.pass(limit.unsigned_abs()).await;

        assert_eq!(verdict(&world).await.health, Health::Running, "{line}");
    }
}
