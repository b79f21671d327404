//! Tests hosts that disagree about a time zone's rules, using two real tzdb releases.
//!
//! See `tests/zones/README.md` for how the releases differ.

use std::collections::BTreeSet;
use std::time::SystemTime;

use jiff::{SignedDuration, Timestamp};
use leaselock::ErrorKind;
use leaselock::once::{Once, Start};
use leaselock::schedule::{Period, Schedule};
use leaselock::status::Health;
use leaselock_test_support::world::World;
use object_store::ObjectStoreExt;

use super::hosts::{new_process, pass_until, time, time_of, world_at};
use super::{DAY, HOUR, MINUTE, SECOND, run_of};

const OLD: &str = "2025b";
const NEW: &str = "2026f";

const VANCOUVER: &str = "America/Vancouver";
const HAVANA: &str = "America/Havana";
const CASABLANCA: &str = "Africa/Casablanca";

fn rules(zone: &str, release: &str) -> Vec<u8> {
    let file = format!("{}/tests/zones/{release}/{zone}", env!("CARGO_MANIFEST_DIR"));
    std::fs::read(file).expect("the zone is among the files")
}

/// Parses the schedule as a host with this tzdb `release` would.
fn schedule(text: &str, zone: &str, release: &str) -> Schedule {
    Schedule::parse(text, Some(zone)).expect("is a schedule").with_zone_rules(&rules(zone, release))
}

/// Returns the job as seen from a new process.
async fn job(world: &World, schedule: &Schedule) -> Once {
    new_process(world).await.store.once_per("job", schedule.clone())
}

/// What a run is told about its period.
#[derive(Debug, PartialEq)]
struct Told {
    period: Period,
    missed: u32,
}

/// Runs the job, which succeeds or fails as requested. Returns `None` if the job was already done.
async fn call(world: &World, schedule: &Schedule, succeeds: bool) -> Option<Told> {
    let job = job(world, schedule).await;
    let Start::Run(run) = job.start().await.expect("starts") else { return None };
    let period = run.guard().period().expect("has a period").clone();
    let told = Told { period, missed: run.guard().missed_periods() };
    if succeeds {
        run.finish(&()).await.expect("records");
    } else {
        run.fail("exit 1").await.expect("releases");
    }
    Some(told)
}

fn period_at(schedule: &Schedule, time: Timestamp) -> Period {
    schedule.period_at(time.try_into().expect("is a time")).expect("has a period")
}

/// Returns when a scheduler with these rules would next start the job.
fn next_firing(schedule: &Schedule, after: Timestamp) -> Timestamp {
    period_at(schedule, after).end().try_into().expect("is a time")
}

#[tokio::test(start_paused = true)]
async fn two_hosts_run_each_period_once() {
    // The releases diverge two days after these dates.
    for (zone, day) in [(VANCOUVER, "10-30"), (HAVANA, "10-30"), (CASABLANCA, "09-18")] {
        for text in ["0 3 * * *", "30 4,16 * * *", "0 9 * * MON-FRI", "@weekly", "0 6 1 * *"] {
            let world = world_at(&format!("2026-{day}T12:00:00Z"));
            let hosts = [OLD, NEW].map(|release| schedule(text, zone, release));
            let mut have_disagreed = false;

            for _ in 0..4 {
                let now = time_of(&world);
                let mut firings = hosts.each_ref().map(|host| (next_firing(host, now), host));
                firings.sort_by_key(|(at, _)| *at);
                let [(first_at, first), (second_at, second)] = firings;
                have_disagreed |= first_at != second_at;

                pass_until(&world, first_at).await;
                let expected = Told { period: period_at(first, first_at), missed: 0 };
                assert_eq!(call(&world, first, true).await, Some(expected), "{first}");
                pass_until(&world, second_at).await;
                assert_eq!(call(&world, second, true).await, None, "{second} at {second_at}");
            }
            assert!(have_disagreed, "{text} in {zone}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn worker_whose_rules_fire_later_is_refused_once_the_recorded_period_is_over() {
    // The new rules fire at 10:00 UTC, and the old ones at 11:00.
    let world = world_at("2027-01-04T10:00:00Z");
    let [old, new] = [OLD, NEW].map(|release| schedule("0 3 * * *", VANCOUVER, release));
    call(&world, &new, true).await.expect("runs");

    pass_until(&world, time("2027-01-05T09:59:20Z")).await;
    assert_eq!(call(&world, &old, true).await, None);

    for at in ["09:59:40", "10:00:00", "10:59:00"] {
        pass_until(&world, time(&format!("2027-01-05T{at}Z"))).await;
        let error = job(&world, &old).await.start().await.expect_err(at);
        assert_eq!(error.kind(), ErrorKind::UnfitStore);
        assert!(error.message().ends_with("only at 2027-01-05T03:00:00-08:00"), "{error}");
    }

    pass_until(&world, time("2027-01-05T11:00:00Z")).await;
    assert_eq!(call(&world, &old, true).await.expect("runs").missed, 0);
}

#[tokio::test(start_paused = true)]
async fn hosts_that_take_turns_every_hour_run_a_two_hourly_job_every_two_hours() {
    // Start at a firing time under the old rules.
    let world = world_at("2027-01-04T10:00:00Z");
    let [old, new] = [OLD, NEW].map(|release| schedule("0 */2 * * *", VANCOUVER, release));

    for _ in 0..3 {
        assert!(call(&world, &old, true).await.is_some());
        world.clock.pass(HOUR).await;
        assert_eq!(call(&world, &new, true).await, None);
        world.clock.pass(HOUR).await;
    }
}

#[tokio::test(start_paused = true)]
async fn retry_on_the_other_host_gets_the_period_that_has_failed() {
    // The new rules fire at 10:00 UTC, and the old ones at 11:00.
    for (first, fails_at, second, retries_at, start) in [
        // Under its own rules, the second host is still in the previous day's period.
        (NEW, "10:00", OLD, "10:30", "2027-01-04T03:00:00-07:00"),
        (NEW, "10:00", OLD, "11:00", "2027-01-04T03:00:00-07:00"),
        (OLD, "11:00", NEW, "11:30", "2027-01-04T03:00:00-08:00"),
    ] {
        let [first, second] = [first, second].map(|it| schedule("0 3 * * *", VANCOUVER, it));
        let world = world_at("2027-01-03T12:00:00Z");
        call(&world, &first, true).await.expect("runs");

        pass_until(&world, time(&format!("2027-01-04T{fails_at}:00Z"))).await;
        let failed = call(&world, &first, false).await.expect("runs");
        pass_until(&world, time(&format!("2027-01-04T{retries_at}:00Z"))).await;
        let retried = call(&world, &second, true).await.expect("runs");

        assert_eq!(retried.period.start_text(), start);
        assert_eq!(retried, failed);
        pass_until(&world, time("2027-01-04T12:00:00Z")).await;
        assert_eq!(call(&world, &first, true).await, None);
        assert_eq!(call(&world, &second, true).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn instant_on_which_the_hosts_agree_is_also_spelled_alike() {
    let world = world_at("2027-01-04T10:00:00Z");
    let [old, new] = [OLD, NEW].map(|release| schedule("@hourly", VANCOUVER, release));

    call(&world, &new, false).await.expect("runs");
    let retried = call(&world, &old, true).await.expect("runs");

    assert_eq!(retried.period.start_text(), "2027-01-04T03:00:00-07:00");
    assert_eq!(retried.period.end_text(), "2027-01-04T04:00:00-07:00");
}

#[tokio::test(start_paused = true)]
async fn period_without_offsets_is_in_utc() {
    let world = world_at("2026-10-04T23:00:00Z");
    let daily = schedule("@daily", CASABLANCA, OLD);
    call(&world, &daily, false).await.expect("runs");

    let key = "job.lock".into();
    let stored = world.raw.get(&key).await.expect("exists").bytes().await.expect("reads");
    let mut record: serde_json::Value = serde_json::from_slice(&stored).expect("is JSON");
    let period = record["period"].as_object_mut().expect("has a period");
    for field in ["start_offset_s", "end_offset_s"] {
        assert_eq!(period.remove(field), Some(3600.into()));
    }
    world.bucket.as_store().put(&key, record.to_string().into()).await.expect("writes");

    let retried = call(&world, &daily, true).await.expect("runs");
    assert_eq!(retried.period.start_text(), "2026-10-04T23:00:00+00:00");
}

#[tokio::test(start_paused = true)]
async fn limit_on_attempts_holds_across_the_hosts() {
    let world = world_at("2027-01-04T10:00:00Z");
    let [old, new] = [OLD, NEW].map(|release| schedule("0 3 * * *", VANCOUVER, release));
    let run = run_of(job(&world, &new).await.max_attempts(1).start().await);
    run.fail("exit 1").await.expect("releases");

    world.clock.pass(HOUR).await;
    let error = job(&world, &old).await.max_attempts(1).start().await.expect_err("has no attempt");

    assert_eq!(error.kind(), ErrorKind::GaveUp);
}

#[tokio::test(start_paused = true)]
async fn host_that_is_updated_in_the_middle_of_a_month_runs_each_month_once() {
    // The new rules fire later in Casablanca, and earlier in Vancouver.
    for (zone, february) in
        [(CASABLANCA, "2027-02-01T06:00:00+00:00"), (VANCOUVER, "2027-02-01T06:00:00-07:00")]
    {
        let [old, new] = [OLD, NEW].map(|release| schedule("0 6 1 * *", zone, release));
        let world = world_at("2027-01-01T15:00:00Z");
        call(&world, &old, true).await.expect("runs");

        world.clock.pass(14 * DAY).await;
        assert_eq!(call(&world, &new, true).await, None, "{zone}");

        pass_until(&world, time(february)).await;
        let told = call(&world, &new, true).await.expect("runs");
        assert_eq!((told.period.start_text().as_str(), told.missed), (february, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn day_without_a_call_counts_as_missed_across_an_update() {
    for (before, after) in [(OLD, NEW), (NEW, OLD)] {
        let [before, after] = [before, after].map(|it| schedule("0 3 * * *", VANCOUVER, it));
        let world = world_at("2027-01-04T12:00:00Z");
        call(&world, &before, true).await.expect("runs");

        world.clock.pass(2 * DAY).await;

        assert_eq!(call(&world, &after, true).await.expect("runs").missed, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn monitor_with_other_rules_expects_the_job_at_the_recorded_end() {
    // The monitor looks the zone up in this machine's database. So the job names a fixed-offset
    // zone that matches Vancouver's winter offset in the other release.
    for (zone, release) in [("Etc/GMT+8", NEW), ("Etc/GMT+7", OLD)] {
        let host = Schedule::parse("0 3 * * *", Some(zone)).expect("is a schedule");
        let host = host.with_zone_rules(&rules(VANCOUVER, release));
        let world = world_at("2027-01-04T00:00:00Z");
        let health = async || {
            let overview = new_process(&world).await.store.status().read().await.expect("reads");
            overview.jobs[0].health
        };
        pass_until(&world, next_firing(&host, time_of(&world))).await;
        call(&world, &host, true).await.expect("runs");

        world.clock.pass(DAY + 59 * MINUTE).await;
        assert_eq!(health().await, Health::Ok, "{zone}");
        world.clock.pass(2 * MINUTE).await;
        assert_eq!(health().await, Health::Late, "{zone}");
    }
}

/// A reference model of a job's periods, without any allowance for differing zone rules.
#[derive(Default)]
struct PlainRules {
    recorded: Option<Period>,
    is_done: bool,
    missed: u32,
    /// The schedule of the latest run.
    last_schedule: Option<Schedule>,
}

impl PlainRules {
    /// Whether the call must be refused, because its schedule has moved a firing that succeeded.
    fn refuses(&self, schedule: &Schedule, now: Timestamp) -> bool {
        let Some(recorded) = &self.recorded else { return false };
        let own = period_at(schedule, now);
        let Ok(moved_by) = own.start().duration_since(recorded.start()) else { return false };
        let own_length = own.end().duration_since(own.start()).expect("ends after its start");
        let firings_since = schedule.periods_between(recorded.start(), own.start());
        let firings_after = schedule.periods_between(recorded.start() + SECOND, own.start());

        self.is_done
            && self.last_schedule.as_ref() != Some(schedule)
            && is_in_first_half(own.start(), recorded)
            && moved_by <= own_length / 2
            && firings_since == firings_after
    }

    fn call(&mut self, schedule: &Schedule, now: Timestamp, succeeds: bool) -> Option<Told> {
        let own = period_at(schedule, now);
        if let Some(recorded) = &self.recorded
            && recorded.start() < own.start()
        {
            let failed = if self.is_done { 0 } else { self.missed + 1 };
            self.missed = failed + schedule.periods_between(recorded.end(), own.start()) as u32;
            self.is_done = false;
            self.recorded = None;
        }
        self.recorded.get_or_insert_with(|| own.clone());

        if self.is_done {
            return None;
        }
        self.is_done = succeeds;
        self.last_schedule = Some(schedule.clone());
        Some(Told { period: own, missed: self.missed })
    }
}

/// A property test that makes random calls around real DST transitions. Callers with the same
/// schedule use the same rules, while callers with different schedules may use either release.
#[tokio::test(start_paused = true)]
async fn nothing_changes_for_equal_rules_or_different_schedules() {
    const SCHEDULES: [&str; 12] = [
        "*/30 * * * *",
        "@hourly",
        "90m",
        "0 */2 * * *",
        "6h",
        "0 0,1,2,3 * * *",
        "0 9-17 * * *",
        "@daily",
        "30 0 * * *",
        "30 1 * * *",
        "30 2 * * *",
        "@weekly",
    ];
    const CHANGES: [(&str, &str); 8] = [
        (VANCOUVER, "2025-11-02T09:00:00Z"),
        (VANCOUVER, "2026-03-08T10:00:00Z"),
        (VANCOUVER, "2026-11-01T09:00:00Z"),
        (HAVANA, "2026-03-08T05:00:00Z"),
        (HAVANA, "2026-11-01T05:00:00Z"),
        (CASABLANCA, "2026-02-15T02:00:00Z"),
        (CASABLANCA, "2026-03-22T02:00:00Z"),
        (CASABLANCA, "2026-09-20T01:00:00Z"),
    ];
    let quarters = |count| SignedDuration::from_mins(15) * count;
    let mut seen = BTreeSet::new();

    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (zone, change) = random.choice(CHANGES).expect("has some");
        let texts = random.choose_multiple(SCHEDULES, 1 + seed as usize % 2);
        let with_any_release = |text| schedule(text, zone, if random.bool() { OLD } else { NEW });
        let hosts: Vec<_> = texts.into_iter().map(with_any_release).collect();

        let mut now = time(change) - quarters(random.i32(1..48));
        let world = world_at(&now.to_string());
        let mut plain = PlainRules::default();
        for _ in 0..12 {
            now += quarters(random.i32(0..12));
            pass_until(&world, now).await;
            let host = random.choice(&hosts).expect("has some");
            let succeeds = random.bool();

            let own = period_at(host, now);
            if own.start_text()[19..] != own.end_text()[19..] {
                seen.insert("a period in which the clocks change");
            }
            if plain.recorded.as_ref().is_some_and(|it| is_in_first_half(own.start(), it)) {
                seen.insert("a start in the first half of another schedule's period");
            }

            if plain.refuses(host, now) {
                let error =
                    job(&world, host).await.start().await.expect_err("would repeat the job");
                assert_eq!(error.kind(), ErrorKind::UnfitStore, "seed {seed}: {host} at {now}");
                seen.insert("a moved firing");
                continue;
            }
            let expected = plain.call(host, now, succeeds);
            assert_eq!(
                call(&world, host, succeeds).await,
                expected,
                "seed {seed}: {host} at {now}"
            );
        }
    }
    assert_eq!(seen.len(), 3, "{seen:?}");
}

fn is_in_first_half(time: SystemTime, period: &Period) -> bool {
    let length = period.end().duration_since(period.start()).expect("ends after its start");
    period.start() < time && time <= period.start() + length / 2
}
