//! Tests the queries that tell an operator whether a job has succeeded and what has failed.

use std::collections::BTreeSet;
use std::time::Duration;

use leaselock::clock::Clock as _;
use leaselock::inspect::{EndReason, Kind, LockState};
use leaselock::once::Forget;
use leaselock::status::{Health, JobStatus};
use leaselock::{Error, Store};
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::clock::ManualClock;
use leaselock_test_support::on_every_store;
use leaselock_test_support::test_store::TestStore;
use object_store::ObjectStoreExt;

use crate::work::{failed, failure_of};

const HOUR: Duration = Duration::from_hours(1);

async fn world() -> (ManualClock, Bucket, Store) {
    let (clock, bucket) = (ManualClock::new(), Bucket::in_memory());
    bucket.stamp_by(&clock);
    let store = clock.process(bucket.as_store()).open().await.expect("opens");
    (clock, bucket, store)
}

/// Runs a job under the lock `name`. If `failure` is given, the job fails with that reason.
async fn run(store: &Store, name: &str, failure: Option<&str>) {
    let guard = store.lock(name).acquire().await.expect("is free");
    if let Some(reason) = failure {
        guard.mark_failed(reason);
    }
    guard.release().await.expect("releases");
}

async fn check(store: &Store, name: &str) -> JobStatus {
    check_within(store, name, 26 * HOUR).await.expect("reads")
}

async fn check_within(store: &Store, name: &str, age: Duration) -> leaselock::Result<JobStatus> {
    Ok(store.status().of([name]).succeeded_within(age).read().await?.jobs.remove(0))
}

mod on_any_store {
    use super::*;

    on_every_store!(success_is_found_and_nobody_waits);

    async fn success_is_found_and_nobody_waits(test_store: TestStore) {
        let store = test_store.open().await;
        assert!(!check(&store, "job").await.is_ok);
        run(&store, "job", None).await;

        assert!(check(&store, "job").await.is_ok);
        assert_eq!(store.listing("j").since(HOUR).history().await.expect("lists").ended.len(), 1);
        assert!(store.waiters("").await.expect("lists").is_empty());
    }
}

#[tokio::test]
async fn check_fails_before_the_first_success_and_when_the_last_is_too_old() {
    let (clock, _, store) = world().await;
    let never = check(&store, "job").await;
    assert_eq!((never.is_ok, never.state, never.kind), (false, LockState::Absent, None));
    run(&store, "job", Some("exit 3")).await;
    assert!(!check(&store, "job").await.is_ok);

    run(&store, "job", None).await;
    // Record more failures than the history can hold.
    for hours in 1..=27 {
        clock.advance(HOUR);
        clock.passing(run(&store, "job", Some("exit 4"))).await;
        let verdict = check_within(&store, "job", 26 * HOUR + HOUR / 2).await;
        let verdict = verdict.expect("reads");
        assert_eq!(verdict.is_ok, hours <= 26, "after {hours} h");
        assert_eq!(verdict.age.expect("has succeeded").as_secs() / 3600, hours);
        assert_eq!(verdict.last_failure.expect("has failed").reason.as_deref(), Some("exit 4"));
    }
}

#[tokio::test]
async fn neither_a_plain_hold_of_a_key_nor_a_forgotten_success_counts() {
    let (clock, bucket, store) = world().await;
    run(&store, "job", None).await;
    clock.advance(HOUR);
    let once = store.once("job");
    assert_eq!(failure_of(once.run(async |_| failed::<()>("no")).await), "no");
    let verdict = check(&store, "job").await;
    assert_eq!((verdict.is_ok, verdict.kind), (false, Some(Kind::Once)));

    drop(clock.passing(once.run(async |_| Ok::<_, Error>(()))).await.expect("runs"));
    assert!(check(&store, "job").await.is_ok);
    clock.passing(once.forget(Forget::force())).await.expect("forgets");
    assert!(!check(&store, "job").await.is_ok);

    clock.advance(HOUR);
    clock.passing(run(&store, "job", None)).await;
    assert!(!check(&store, "job").await.is_ok);

    bucket.put(&"job.lock".into(), "{".into()).await.expect("writes");
    let job = check(&store, "job").await;
    assert_eq!((job.health, job.is_ok), (Health::Unreadable, false));
}

#[tokio::test]
async fn success_from_a_clock_that_is_a_year_ahead_ages_like_any_other() {
    let (clock, bucket, store) = world().await;
    let wrong_clock = ManualClock::new();
    wrong_clock.move_wall(365 * 24 * 3600 * 1_000_000);
    let ahead = wrong_clock.process(bucket.as_store()).open().await.expect("opens");
    wrong_clock.passing(run(&ahead, "job", None)).await;

    let fresh = check(&store, "job").await;
    assert!(fresh.is_ok && fresh.warning.is_some(), "{fresh:?}");
    clock.advance(27 * HOUR);
    assert!(!check(&store, "job").await.is_ok);

    // A failed run rewrites the record, which makes it look recent.
    clock.passing(run(&store, "job", Some("exit 3"))).await;
    assert!(!check(&store, "job").await.is_ok);
}

/// Later runs reveal nothing about an earlier run's clock, because pods get a new host name for
/// each run and clocks can be corrected. A clock that is behind is indistinguishable from a copied
/// record.
#[tokio::test]
async fn success_is_dated_by_the_earlier_clock_whatever_follows_it() {
    for (hours_off, age) in [(24, 47), (-24, 71)] {
        for is_key in [false, true] {
            let (clock, bucket, store) = world().await;
            let wrong_clock = ManualClock::new();
            wrong_clock.move_wall(hours_off * 3600 * 1_000_000);
            let wrong = wrong_clock.process(bucket.as_store()).open().await.expect("opens");
            let job = async |store: &Store, failure: Option<&str>| {
                if is_key {
                    let once = store.once("job").retention(Duration::from_secs(1));
                    let outcome = once.run(async |_| failure.map_or(Ok(()), failed)).await;
                    match failure {
                        Some(text) => assert_eq!(failure_of(outcome), text),
                        None => drop(outcome.expect("runs")),
                    }
                } else {
                    run(store, "job", failure).await;
                }
            };
            wrong_clock.passing(job(&wrong, None)).await;
            assert!(check(&store, "job").await.is_ok);

            clock.advance(47 * HOUR);
            clock.passing(job(&store, Some("exit 3"))).await;

            let verdict = check(&store, "job").await;
            assert!(verdict.last_failure.is_some() && verdict.warning.is_some(), "{verdict:?}");
            assert_eq!(verdict.age.expect("has succeeded").as_secs() / 3600, age);
        }
    }
}

/// A process that reacquires right after releasing doesn't read the record in between.
#[tokio::test]
async fn success_keeps_its_date_while_its_process_holds_the_lock_again() {
    let (clock, _, store) = world().await;
    run(&store, "job", None).await;
    let guard = store.lock("job").ttl(HOUR).acquire().await.expect("is free");

    for _ in 0..27 * 6 {
        clock.advance(HOUR / 6);
        clock.passing(guard.renew()).await.expect("renews");
    }

    assert_eq!(check(&store, "job").await.age.expect("has succeeded").as_secs() / 3600, 27);
}

#[tokio::test]
async fn clock_that_is_behind_does_not_hide_a_failure() {
    let (clock, bucket, store) = world().await;
    let run_behind = async |name, failure, hours: i64| {
        let wrong_clock = ManualClock::new();
        wrong_clock.advance(clock.now().boot.since(wrong_clock.now().boot));
        wrong_clock.move_wall(-hours * 3600 * 1_000_000);
        let behind = wrong_clock.process(bucket.as_store()).open().await.expect("opens");
        wrong_clock.passing(run(&behind, name, failure)).await;
    };
    for name in ["last", "mended", "mended elsewhere", "old"] {
        run(&store, name, Some("yesterday")).await;
    }
    clock.advance(24 * HOUR);

    run_behind("last", Some("tonight"), 13).await;
    run_behind("mended", Some("tonight"), 13).await;
    run_behind("mended", None, 13).await;
    run_behind("mended elsewhere", Some("tonight"), 48).await;
    run_behind("new", Some("tonight"), 13).await;
    for name in ["mended elsewhere", "new", "old"] {
        clock.passing(run(&store, name, None)).await;
    }

    let night = store.listing("").since(12 * HOUR).history().await.expect("lists");
    let failures_at = |time| {
        let failed = night.ended.iter().filter(|it| it.hold.reason.as_deref() == Some(time));
        failed.map(|it| it.name.as_str()).collect::<BTreeSet<_>>()
    };
    assert_eq!(failures_at("tonight"), ["last", "mended", "mended elsewhere", "new"].into());
    assert!(!failures_at("yesterday").contains("old"));
}

#[tokio::test]
async fn history_has_the_holds_of_the_night_and_names_the_records_that_lack_some() {
    let (clock, bucket, store) = world().await;
    run(&store, "etl/rare", Some("long ago")).await;
    clock.advance(20 * HOUR);
    clock.passing(run(&store, "etl/often", Some("at midnight"))).await;
    for _ in 0..20 {
        clock.advance(HOUR / 6);
        clock.passing(run(&store, "etl/often", None)).await;
    }
    clock.passing(run(&store, "etl/rare", None)).await;
    run(&store, "other", Some("elsewhere")).await;
    assert_eq!(failure_of(store.once("etl/key").run(async |_| failed::<()>("no")).await), "no");
    let _running = store.lock("etl/now").acquire().await.expect("is free");
    bucket.put(&"etl/odd.lock".into(), "{".into()).await.expect("writes");

    let night = store.listing("etl/").since(12 * HOUR).history().await.expect("lists");
    let failed = night.ended.iter().filter(|it| it.hold.ended == EndReason::Failed);
    assert_eq!(failed.map(|it| &it.name).collect::<Vec<_>>(), ["etl/often", "etl/key"]);
    assert_eq!(night.ended.len(), 16 + 2);
    assert_eq!(night.current.iter().map(|it| &it.name).collect::<Vec<_>>(), ["etl/now"]);

    let [odd, often] = &night.incomplete[..] else { panic!("{:?}", night.incomplete) };
    assert!(odd.name == "etl/odd" && odd.problem.is_some());
    assert_eq!(
        (often.name.as_str(), often.complete_since),
        ("etl/often", night.ended[1].hold.to_by_store)
    );

    let hour = store.listing("etl/often").since(HOUR + HOUR / 12).history().await.expect("lists");
    assert_eq!((hour.ended.len(), hour.incomplete.len()), (7, 0));
}
