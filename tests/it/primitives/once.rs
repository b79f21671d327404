//! Tests `Once`: on every store, with manual clocks, and with injected faults.

#![allow(clippy::disallowed_methods, reason = "waits in real time, with generous bounds")]

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::FutureExt;
use leaselock::inspect::{Completed, LockState};
use leaselock::once::{Bytes, Forget, Once, Outcome, Run, Start};
use leaselock::{Break, Error, ErrorKind, LockOptions, LossReason, ReleaseOutcome, Store};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::on_every_store;
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::timing::{BEYOND_STALL, SHORT_TTL};
use leaselock_test_support::world::World;
use serde::{Deserialize, Serialize};

use crate::work::{CallError, failed, failure_of};

/// The TTL for tests with manual clocks.
const TTL: Duration = Duration::from_secs(2);
const SECOND: Duration = Duration::from_secs(1);
/// Generous, because test hosts can be slow and busy.
const LONG: Duration = Duration::from_secs(60);

on_every_store!(
    first_caller_runs_the_work_and_later_callers_get_its_result,
    one_of_many_concurrent_callers_runs_the_work,
    waiter_gets_the_result_of_the_running_work,
    failed_work_can_run_again_at_once,
    work_that_panics_or_is_dropped_can_run_again,
    expired_run_is_taken_over_and_cannot_record_its_result,
    work_is_done_even_if_its_result_is_too_large,
    large_results_and_bytes_are_stored,
    lock_and_key_of_one_name_exclude_each_other,
    expired_result_allows_another_run,
    break_stops_only_a_run_and_forget_erases_only_a_result,
);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Receipt {
    number: u32,
    note: Option<String>,
}

fn receipt(number: u32) -> Receipt {
    Receipt { number, note: Some("paid".into()) }
}

async fn once(test_store: &TestStore, key: &str) -> Once {
    test_store.open().await.once(key)
}

/// Runs work that always succeeds and returns receipt `number`.
async fn run_work(once: &Once, number: u32) -> Outcome<Receipt> {
    once.run(async |_| Ok::<_, Error>(receipt(number))).await.expect("runs")
}

pub(crate) async fn start_run(once: &Once) -> Run {
    match once.start().await.expect("starts") {
        Start::Run(run) => run,
        other => panic!("has run before: {other:?}"),
    }
}

fn stored(done: &Completed) -> String {
    done.result.as_ref().expect("is stored").to_json()
}

async fn state(once: &Once) -> LockState {
    once.inspect().await.expect("reads").state
}

async fn first_caller_runs_the_work_and_later_callers_get_its_result(test_store: TestStore) {
    let first = once(&test_store, "payments/42").await.owner("payroll").note("november");
    assert_eq!(state(&first).await, LockState::Absent);
    let outcome = first
        .run(async |guard| {
            assert!(guard.is_held());
            let info = first.inspect().await.expect("reads");
            assert_eq!((info.state, info.holders[0].token), (LockState::Held, guard.token()));
            Ok::<_, Error>(receipt(1))
        })
        .await
        .expect("runs");
    assert_matches!(&outcome, Outcome::Ran(result) if *result == receipt(1));
    for other in [first.clone(), once(&test_store, "payments/42").await] {
        let again = run_work(&other, 2).await;
        assert_matches!(&again, Outcome::AlreadyDone(result) if *result == receipt(1));
        let again = other.try_run(async |_| Ok::<_, Error>(receipt(3))).await.expect("reads");
        assert_matches!(&again, Outcome::AlreadyDone(result) if *result == receipt(1));
    }
    let info = first.inspect().await.expect("reads");
    assert_eq!((info.state, info.holders.len()), (LockState::Done, 0));
    let done = info.done.expect("is done");
    assert_eq!(
        done.result.expect("is stored").deserialize::<Receipt>().expect("is one"),
        receipt(1)
    );
    assert_eq!((done.owner.label.as_str(), done.retention), ("payroll", None));
    assert_eq!(Some(done.token), info.token);
    assert_eq!(info.history.last().expect("remembers").ended.as_str(), "finished");
    let strange = first.run(async |_| Ok::<_, Error>(7_u32)).await.expect_err("no number");
    assert_eq!(strange.kind(), ErrorKind::ResultMissing);
}

async fn one_of_many_concurrent_callers_runs_the_work(test_store: TestStore) {
    let runs = Arc::new(AtomicU32::new(0));
    let mut tasks = Vec::new();
    for number in 0..8 {
        let (once, runs) = (once(&test_store, "x").await, Arc::clone(&runs));
        tasks.push(tokio::spawn(async move {
            let work = async |_: &leaselock::LockGuard| {
                runs.fetch_add(1, Ordering::SeqCst);
                tokio::task::yield_now().await;
                Ok::<_, Error>(receipt(number))
            };
            match once.run(work).await.expect("runs") {
                Outcome::Ran(result) => (1, result),
                Outcome::AlreadyDone(result) => (0, result),
                other => panic!("{other:?}"),
            }
        }));
    }
    let mut results = Vec::new();
    for task in tasks {
        results.push(task.await.expect("no task fails"));
    }
    assert_eq!(results.iter().map(|(ran, _)| ran).sum::<u32>(), 1, "{results:?}");
    assert_eq!(runs.load(Ordering::SeqCst), 1);
    assert!(results.iter().all(|(_, result)| *result == results[0].1), "{results:?}");
}

async fn waiter_gets_the_result_of_the_running_work(test_store: TestStore) {
    let run = start_run(&once(&test_store, "x").await).await;
    let other = once(&test_store, "x").await;
    let busy = other.try_run(async |_| Ok::<_, Error>(receipt(2))).await;
    let info = busy.expect_busy();
    assert_eq!(info.holders[0].id, run.guard().id());
    let limit = Duration::from_millis(200);
    let late = other.run_timeout(limit, async |_| Ok::<_, Error>(receipt(2))).await;
    assert!(late.is_busy(), "{late:?}");
    let waiting = tokio::spawn(async move { run_work(&other, 2).await });
    tokio::time::sleep(Duration::from_millis(200)).await;
    run.finish(&receipt(1)).await.expect("records");
    let outcome = tokio::time::timeout(LONG, waiting).await.expect("ends").expect("no panic");
    assert_matches!(&outcome, Outcome::AlreadyDone(result) if *result == receipt(1));
}

async fn failed_work_can_run_again_at_once(test_store: TestStore) {
    let first = once(&test_store, "x").await;
    let mut token = None;
    for attempt in 1..3 {
        let outcome = first
            .run(async |guard| {
                assert!(token.replace(guard.token()) < Some(guard.token()), "tokens rise");
                failed::<Receipt>(&format!("attempt {attempt}"))
            })
            .await;
        assert_eq!(failure_of(outcome), format!("attempt {attempt}"));
        assert_eq!(state(&first).await, LockState::Failed);
    }
    let again = once(&test_store, "x").await;
    let outcome = again.try_run(async |_| Ok::<_, Error>(receipt(3))).await.expect("runs");
    assert_matches!(outcome, Outcome::Ran(_));
}

async fn work_that_panics_or_is_dropped_can_run_again(test_store: TestStore) {
    let store = test_store.open().await;
    let panics = store.once("panics");
    let panicking = tokio::spawn(async move {
        let work = async |_: &leaselock::LockGuard| -> Result<Receipt, Error> {
            panic!("on purpose, in a test")
        };
        drop(panics.run(work).await);
    });
    assert!(panicking.await.expect_err("panics").is_panic());
    let dropped = store.once("dropped");
    let begun = tokio::sync::Notify::new();
    tokio::select! {
        _ = dropped.run(async |_| {
            begun.notify_one();
            std::future::pending::<Result<Receipt, Error>>().await
        }) => panic!("never ends"),
        () = begun.notified() => {}
    }
    store.shutdown().await;
    for (key, ended) in [("panics", "failed"), ("dropped", "interrupted")] {
        let other = once(&test_store, key).await;
        let outcome = other.try_run(async |_| Ok::<_, Error>(receipt(1))).await.expect("runs");
        assert_matches!(outcome, Outcome::Ran(_), "{key}: {outcome:?}");
        let info = other.inspect().await.expect("reads");
        assert_eq!(info.history[0].ended.as_str(), ended, "{key}");
    }
}

async fn expired_run_is_taken_over_and_cannot_record_its_result(test_store: TestStore) {
    // A run that exceeds `max_hold` stops renewing its lease and lets it expire.
    let slow = once(&test_store, "x")
        .await
        .options(LockOptions::new().ttl(SHORT_TTL).max_hold(BEYOND_STALL));
    let run = start_run(&slow).await;
    let token = run.guard().token();
    let reason = tokio::time::timeout(LONG, run.guard().lost()).await.expect("is lost");
    assert_eq!(reason, LossReason::MaxHold);
    let other = once(&test_store, "x").await;
    let outcome = tokio::time::timeout(LONG, run_work(&other, 2)).await.expect("takes over");
    assert_matches!(outcome, Outcome::Ran(_));
    let error = run.finish(&receipt(1)).await.expect_err("was taken over");
    assert_eq!(error.kind(), ErrorKind::Lost);
    let info = other.inspect().await.expect("reads");
    let done = info.done.expect("is done");
    assert_eq!(
        done.result.expect("is stored").deserialize::<Receipt>().expect("is one"),
        receipt(2)
    );
    assert!(done.token > token);
    assert_eq!(info.history[0].ended.as_str(), "expired");
}

async fn work_is_done_even_if_its_result_is_too_large(test_store: TestStore) {
    let large = once(&test_store, "x").await;
    let result = "r".repeat(65_535);
    let outcome = large.run(async |_| Ok::<_, Error>(result.clone())).await.expect("runs");
    let Outcome::Unstored { value, error } = outcome else { panic!("it is too large") };
    assert_eq!((value, error.kind()), (result, ErrorKind::ResultMissing));
    assert_eq!(state(&large).await, LockState::Done);

    let again = async |_: &_| -> Result<String, Error> { panic!("the work ran twice") };
    let later = once(&test_store, "x").await.run(again).await.expect_err("has no result");
    assert_eq!(later.kind(), ErrorKind::ResultMissing);
    for error in [error, later] {
        assert!(error.message().contains("is done and will not run again"), "{error}");
        assert!(error.message().contains("65537 bytes is over the 65536"), "{error}");
    }
}

async fn large_results_and_bytes_are_stored(test_store: TestStore) {
    let large = once(&test_store, "large").await;
    let result = "r".repeat(65_534);
    let outcome = large.run(async |_| Ok::<_, Error>(result.clone())).await.expect("runs");
    assert_matches!(outcome, Outcome::Ran(_));
    let again = once(&test_store, "large").await;
    let outcome = again.run(async |_| Ok::<_, Error>(String::new())).await.expect("is done");
    assert_matches!(outcome, Outcome::AlreadyDone(stored) if stored == result);
    let bytes = Bytes((0..49_000_u32).map(|number| number as u8).collect());
    let once = once(&test_store, "bytes").await;
    let outcome = once.run(async |_| Ok::<_, Error>(bytes.clone())).await.expect("runs");
    assert_matches!(outcome, Outcome::Ran(_));
    let outcome = once.run(async |_| Ok::<_, Error>(Bytes::default())).await.expect("done");
    assert_matches!(outcome, Outcome::AlreadyDone(stored) if stored == bytes);
}

async fn lock_and_key_of_one_name_exclude_each_other(test_store: TestStore) {
    let (lock, key) = (test_store.open().await.lock("x"), once(&test_store, "x").await);

    let guard = lock.acquire().await.expect("acquires");
    assert_eq!(key.try_start().await.expect_err("is held back").kind(), ErrorKind::Busy);
    guard.release().await.expect("releases");

    let run = start_run(&key).await;
    assert_eq!(lock.try_acquire().await.expect_err("is running").kind(), ErrorKind::Busy);
    run.finish(&receipt(1)).await.expect("records");

    let guard = lock.acquire().await.expect("acquires");
    assert_matches!(run_work(&key, 2).await, Outcome::AlreadyDone(first) if first == receipt(1));
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    assert_eq!(state(&key).await, LockState::Done);
}

async fn expired_result_allows_another_run(test_store: TestStore) {
    let first = once(&test_store, "x").await.retention(SECOND);
    let recorded = std::time::Instant::now();
    drop(run_work(&first, 1).await);
    let token = first.inspect().await.expect("reads").token;
    loop {
        // Use a new process each time, which hasn't seen the record and sets a different retention.
        let newcomer = once(&test_store, "x").await.retention(LONG);
        match newcomer.try_run(async |_| Ok::<_, Error>(receipt(2))).await.expect("reads") {
            Outcome::AlreadyDone(result) => assert_eq!(result, receipt(1)),
            Outcome::Ran(_) => break,
            other => panic!("{other:?}"),
        }
        assert!(recorded.elapsed() < LONG, "the result must expire");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(recorded.elapsed() >= SECOND, "the result has expired too early");
    let info = first.inspect().await.expect("reads");
    assert!(info.token > token);
    assert_eq!(info.done.expect("is done").retention, Some(LONG));
    let outcome = run_work(&first, 3).await;
    assert_matches!(&outcome, Outcome::AlreadyDone(result) if *result == receipt(2));
}

async fn break_stops_only_a_run_and_forget_erases_only_a_result(test_store: TestStore) {
    let once = once(&test_store, "x").await;
    let operator = test_store.open().await.once("x");
    let nothing = operator.forget(Forget::force()).await.expect_err("has no record");
    assert_eq!(nothing.kind(), ErrorKind::NotHeld);

    let run = start_run(&once).await;
    let first = run.guard().token();
    for order in [Forget::force(), Forget::expecting(first)] {
        let running = operator.forget(order).await.expect_err("has no result");
        assert_eq!(running.kind(), ErrorKind::NotHeld);
    }
    run.guard().confirm().await.expect("was not touched");
    let order = Break::expecting(first).now().reason("stuck").by("ops");
    let broken = operator.break_lease(order).await.expect("ends it");
    assert_eq!(broken.holder.expect("who").token, first);
    let second = start_run(&once).await;

    // The operator reads the token, but the run finishes before the break arrives.
    let token = second.guard().token();
    second.finish(&2).await.expect("records");
    let error = run.finish(&1).await.expect_err("was ended");
    assert_eq!(error.kind(), ErrorKind::Lost);
    assert!(error.message().contains("broken by ops: stuck"), "{error}");
    for order in [Break::expecting(token), Break::force(), Break::force().now()] {
        let late = operator.break_lease(order).await.expect_err("has finished");
        assert_eq!(late.kind(), ErrorKind::NotHeld);
        assert!(late.message().contains("has finished"), "{late}");
    }
    let wrong = operator.forget(Forget::expecting(first)).await.expect_err("has another token");
    assert_eq!(wrong.kind(), ErrorKind::TokenMismatch);
    assert!(wrong.message().contains(&token.to_string()), "{wrong}");
    assert_eq!(state(&once).await, LockState::Done);

    let order = Forget::expecting(token).by("ops").reason("refunded");
    let forgotten = operator.forget(order).await.expect("forgets it");
    assert_eq!(stored(&forgotten.done.expect("was done")), "2");
    let info = once.inspect().await.expect("reads");
    assert_eq!((info.state, info.done.is_none()), (LockState::Free, true));
    let ends: Vec<_> = info.history.iter().map(|line| line.ended.as_str()).collect();
    assert_eq!(ends, ["broken", "finished", "forgotten"]);
    let line = &info.history[2];
    assert_eq!(
        (line.token, line.by.as_deref(), line.reason.as_deref()),
        (token, Some("ops"), Some("refunded"))
    );
    assert!(start_run(&once).await.guard().token() > token);

    // Only `Break::force` can replace an unreadable record.
    test_store.put("y.lock", b"nonsense").await;
    let corrupt = test_store.open().await.once("y");
    let error = corrupt.forget(Forget::force()).await.expect_err("cannot read it");
    assert_eq!(error.kind(), ErrorKind::UnreadableRecord);
    let error = corrupt.break_lease(Break::expecting(token)).await.expect_err("needs force");
    assert_eq!(error.kind(), ErrorKind::UnreadableRecord);
    assert!(corrupt.break_lease(Break::force()).await.expect("repairs").repaired);
    drop(start_run(&corrupt).await);
}

#[tokio::test]
async fn result_that_json_would_change_is_refused_and_the_work_stays_done() {
    async fn is_stored<T>(value: T) -> bool
    where
        T: Serialize + serde::de::DeserializeOwned + PartialEq,
    {
        let once = leaselock::open("memory:///").await.expect("opens").once("x");
        let outcome = once.run(async |_| Ok::<_, Error>(value)).await.expect("runs");
        assert_eq!(state(&once).await, LockState::Done);
        let is_stored = matches!(outcome, Outcome::Ran(_));
        assert_eq!(
            once.inspect().await.expect("reads").done.expect("is done").result.is_some(),
            is_stored
        );
        is_stored
    }

    #[derive(PartialEq, Serialize, Deserialize)]
    struct Partial {
        #[serde(skip)]
        cents: u32,
    }

    assert!(
        is_stored(()).await
            && is_stored(None::<u8>).await
            && is_stored((u64::MAX, 0.1 + 0.2)).await
    );
    assert!(!is_stored(f64::NAN).await);
    assert!(!is_stored(Some(f64::INFINITY)).await);
    assert!(!is_stored(Some(None::<u8>)).await);
    assert!(is_stored(1_u128 << 70).await);
    assert!(!is_stored(Partial { cents: 5 }).await);
    assert!(!is_stored(std::collections::BTreeMap::from([((1, 2), 3)])).await);
}

#[tokio::test]
async fn result_keeps_the_order_of_its_members_for_other_processes() {
    let test_store = TestStore::on(Backend::Memory);
    let json = r#"{"rows":7,"bytes":[{"z":-0.0,"a":1.50}],"id":123456789012345678901234567890}"#;
    let run = start_run(&once(&test_store, "x").await).await;
    run.record(Ok(json)).await.outcome.expect("is recorded");

    let Ok(Start::Done(done)) = once(&test_store, "x").await.start().await else {
        panic!("is not done");
    };
    assert_eq!(stored(&done), json);
}

#[tokio::test]
async fn key_with_another_fingerprint_is_an_error() {
    let once = leaselock::open("memory:///").await.expect("opens").once("pay/7");
    let asking = |request: &str| once.clone().fingerprint(request);

    // A failed attempt doesn't bind the key to its fingerprint.
    start_run(&asking("-5 cents")).await.fail("declined").await.expect("ends");
    assert_matches!(run_work(&asking("5 cents"), 1).await, Outcome::Ran(_));
    for same in [asking("5 cents"), once.clone()] {
        assert_matches!(run_work(&same, 2).await, Outcome::AlreadyDone(it) if it == receipt(1));
    }
    let other = asking("500 cents").start().await.expect_err("is another request");
    assert_eq!(other.kind(), ErrorKind::FingerprintMismatch);
    let record = format!("{:#}", serde_json::json!(once.inspect().await.expect("reads")));
    assert!(!record.contains("5 cents"), "the request may be personal: {record}");
}

#[tokio::test]
async fn value_has_the_fingerprint_of_its_json_in_any_spelling() {
    #[derive(Serialize)]
    struct Payment {
        city: &'static str,
        amount: f64,
    }
    let once = leaselock::open("memory:///").await.expect("opens").once("pay/7");
    let paying =
        |amount| once.clone().fingerprint_json(&Payment { city: "Köln", amount }).expect("is JSON");

    assert_matches!(run_work(&paying(5.0), 1).await, Outcome::Ran(_));
    let from_python = once.clone().fingerprint(r#"{"amount": 5, "city": "K\u00f6ln"}"#);
    assert_matches!(run_work(&from_python, 2).await, Outcome::AlreadyDone(_));
    let other = paying(5.5).start().await.expect_err("is another request");
    assert_eq!(other.kind(), ErrorKind::FingerprintMismatch);

    let no_json = std::collections::BTreeMap::from([((1, 2), 3)]);
    let refused = once.fingerprint_json(&no_json).expect_err("has a tuple as a key");
    assert_eq!(refused.kind(), ErrorKind::InvalidOptions);
}

#[tokio::test]
async fn key_from_a_missing_value_is_refused_unless_it_is_trusted() {
    let store = leaselock::open("memory:///").await.expect("opens");
    for key in [
        "pay/undefined",
        "pay/null",
        "pay/[object Object]",
        "pay/None",
        "pay/id7[object Promise]",
        "pay/order_NaN/refund",
        "nullable/<nil>",
        "nullable/null.json",
    ] {
        let once = store.once(key);
        let refused = once.start().await.expect_err(key);
        assert_eq!(refused.kind(), ErrorKind::InvalidName);
        assert!(refused.hint().is_some_and(|hint| hint.contains("trust_key")), "{refused}");
        assert_eq!(once.inspect().await.expect("reads").state, LockState::Absent);
        assert_matches!(run_work(&once.trust_key(true), 1).await, Outcome::Ran(_));
    }
    for key in ["nullable", "pay/annulled", "pay/Nonesuch", "users/Null", "pay/xNaN7"] {
        assert_matches!(run_work(&store.once(key), 1).await, Outcome::Ran(_));
    }
}

#[tokio::test]
#[cfg(unix)]
async fn work_that_calls_its_own_key_is_told_so() {
    let directory = tempfile::tempdir().expect("is made");
    let url = format!("file://{}", directory.path().display());
    let store = leaselock::open(&url).await.expect("opens");
    let reopened = leaselock::open(&url).await.expect("opens");
    let elsewhere = Store::builder(&url).prefix("other").open().await.expect("opens");

    let inner = async |_: &_| {
        for store in [&store, &reopened] {
            let error = store.once("outer").start_timeout(LONG).await.expect_err("is running");
            assert_eq!(error.kind(), ErrorKind::Deadlock);
        }
        assert_matches!(run_work(&elsewhere.once("outer"), 1).await, Outcome::Ran(_));
        Ok::<_, Error>(())
    };
    let outer = async |_: &_| store.once("inner").run(inner).await.map(drop);
    assert_matches!(store.once("outer").run(outer).await, Ok(Outcome::Ran(())));
    assert_matches!(store.once("outer").start().await, Ok(Start::Done(_)));
}

/// Some servers select the tenant by access key, and give each tenant its own buckets. This
/// emulator doesn't, so a call that gets past the deadlock check finds the key busy.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn work_may_call_its_key_on_a_store_with_other_credentials() {
    use leaselock::credentials::Credentials;

    let test_store = TestStore::on(Backend::Ministack);
    let provider = |key_id: &'static str| {
        Arc::new(move |_| std::future::ready(Ok(Credentials::aws_keys(key_id, "b", None))))
    };
    let open = async |provider| {
        let builder = Store::builder(test_store.url().expect("has one").as_str());
        builder.check_preconditions(false).credentials(provider).open().await.expect("opens")
    };
    let own = provider("one");
    let (store, reopened) = (open(Arc::clone(&own)).await, open(own).await);
    let of_another_tenant = open(provider("other")).await;

    let work = async |_: &_| {
        let same = reopened.once("k").try_start().await.expect_err("is running");
        assert_eq!(same.kind(), ErrorKind::Deadlock);
        let other = of_another_tenant.once("k").try_start().await.expect_err("is running");
        assert_eq!(other.kind(), ErrorKind::Busy);
        Ok::<_, Error>(())
    };
    assert_matches!(store.once("k").run(work).await, Ok(Outcome::Ran(())));
}

// ------------------------------------------------------------------------------ with manual clocks

fn new_world() -> World<ManualClock> {
    World::manual().ignoring(".leaselock").with_stopped_store_clock()
}

#[tokio::test]
async fn run_with_a_stopped_clock_cannot_record_after_a_takeover() {
    let world = new_world();
    let (here, elsewhere) = (ManualClock::new(), ManualClock::new());
    // The first process's clock is stopped, so it trusts its lease and never renews it.
    let run = start_run(&world.process_with_clock(&here).await.once("x").ttl(TTL)).await;
    let other = world.process_with_clock(&elsewhere).await.once("x").ttl(TTL);
    let overtaking = elsewhere.passing(other.start()).await.expect("takes over");
    let Start::Run(second) = overtaking else { panic!("{overtaking:?}") };
    assert!(run.guard().is_held(), "it cannot know");
    let token = second.guard().token();
    let late = tokio::spawn(async move { run.finish(&1).await });
    here.pass(SECOND).await;
    assert_eq!(state(&other).await, LockState::Held);
    second.finish(&2).await.expect("records");

    let error = here.passing(late).await.expect("no panic").expect_err("was overtaken");
    assert_eq!(error.kind(), ErrorKind::Lost);
    assert!(error.message().contains(&format!("taken over by token {token}")), "{error}");
    let done = other.inspect().await.expect("reads").done.expect("is done");
    assert_eq!((stored(&done), done.token), ("2".to_owned(), token));
}

/// Hazard H55.
#[tokio::test]
async fn run_that_was_told_to_stop_still_records_its_success() {
    for (has_noticed, loses_answer) in [(false, false), (false, true), (true, false), (true, true)]
    {
        let world = new_world();
        let once = world.process().await.once("x");
        let operator = world.process().await.once("x");
        let work = async |guard: &leaselock::LockGuard| {
            let order = Break::expecting(guard.token()).reason("hangs");
            operator.break_lease(order).await.expect("breaks");
            Ok::<_, Error>(7)
        };

        let run = start_run(&once).await;
        let result = work(run.guard()).await.expect("cannot fail");
        if has_noticed {
            world.clock.passing(run.guard().lost()).await;
        }
        if loses_answer {
            world.bucket.fail_next_puts(1, FailKind::AfterGeneric);
        }
        world.clock.passing(run.finish(&result)).await.expect("records");

        let again = world.clock.passing(operator.run(work)).await;
        assert_matches!(again, Ok(Outcome::AlreadyDone(7)));
        let line = operator.inspect().await.expect("reads").history.remove(0);
        assert_eq!((line.ended.as_str(), line.reason.as_deref()), ("finished", Some("hangs")));
    }
}

#[tokio::test]
async fn work_that_outlives_its_lease_is_done_if_no_other_run_came_first() {
    for is_broken in [false, true] {
        let world = new_world();
        let once = world.process().await.once("x").fingerprint("5 cents");
        let other = world.process().await.once("x");
        let work = async |guard: &leaselock::LockGuard| {
            if is_broken {
                other.break_lease(Break::force().now()).await.expect("breaks");
            } else {
                // Simulate work that blocks its thread, and so can't be dropped at its deadline.
                world.clock.advance(LONG);
                // Neither of these is a question by the work.
                assert!(
                    std::thread::scope(|scope| scope.spawn(|| !guard.is_held()).join()).unwrap()
                );
                assert!(format!("{guard:?}").contains("held: false"));
            }
            Ok::<_, Error>(7)
        };

        let outcome = world.clock.passing(once.run(work)).await;
        assert_matches!(outcome, Ok(Outcome::Ran(7)));
        let done = other.inspect().await.expect("reads").done.expect("is done");
        assert!(stored(&done) == "7" && done.fingerprint.is_some(), "{done:?}");
    }
}

#[tokio::test]
async fn work_that_its_guard_told_to_stop_is_not_done() {
    let questions: [fn(&leaselock::LockGuard) -> bool; 3] = [
        |guard| guard.is_held(),
        |guard| guard.check().is_ok(),
        |guard| guard.lost().now_or_never().is_none(),
    ];
    for may_go_on in questions {
        let world = new_world();
        let once = world.process().await.once("x");
        let work = async |guard: &leaselock::LockGuard| {
            let mut steps = 0;
            while steps < 10 && may_go_on(guard) {
                steps += 1;
                if steps == 3 {
                    world.clock.advance(LONG);
                }
            }
            assert_eq!(steps, 3);
            Ok::<_, Error>(steps)
        };

        let error = world.clock.passing(once.run(work)).await.expect_err("stopped early");
        assert_eq!(error.kind(), ErrorKind::Lost);
        let again = world.clock.passing(run_work(&once, 10)).await;
        assert_eq!(again, Outcome::Ran(receipt(10)));
    }
}

#[tokio::test]
async fn only_a_guard_from_before_the_run_can_tell_its_work_to_stop() {
    let world = new_world();
    let store = world.process().await;
    let lock = |name| store.lock(name).max_hold(Duration::from_secs(2));
    let outlive = async |guard: &leaselock::LockGuard| {
        world.clock.advance(Duration::from_secs(3));
        assert!(!guard.is_held());
        Ok::<_, Error>(())
    };

    let outer = lock("outer").acquire().await.expect("is free");
    let stopped = store.once("stopped");
    let running = stopped.run(async |_| outlive(&outer).await);
    assert_eq!(world.clock.passing(running).await.expect_err("stopped").kind(), ErrorKind::Lost);

    let recovered = store.once("recovered");
    let running = recovered.run(async |_| outlive(&lock("inner").acquire().await?).await);
    assert_eq!(world.clock.passing(running).await.expect("is done"), Outcome::Ran(()));
}

#[tokio::test]
async fn item_that_its_guard_told_to_stop_is_not_done() {
    let world = new_world();
    let each = world.process().await.each("job");
    let finished = AtomicU32::new(0);
    let work = async |_: &str, guard: &leaselock::LockGuard| {
        if guard.attempt() == 1 {
            world.clock.advance(LONG);
        }
        if guard.is_held() {
            finished.fetch_add(1, Ordering::SeqCst);
        }
        Ok::<_, Error>(())
    };

    let error = world.clock.passing(each.run(["a"], work)).await.expect_err("stopped early");
    assert_eq!(error.kind(), ErrorKind::GaveUp);
    world.clock.passing(each.run(["a"], work)).await.expect("runs the item again");
    assert_eq!(finished.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn message_of_a_serializer_is_not_stored() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct Card;

    impl Serialize for Card {
        fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
            Err(serde::ser::Error::custom("pi_SECRET42"))
        }
    }

    let world = new_world();
    let once = world.process().await.once("x");

    let outcome = once.run(async |_| Ok::<_, Error>(Card)).await.expect("is done");
    let Outcome::Unstored { error, .. } = outcome else { panic!("it cannot be serialized") };
    assert!(format!("{error:#}").contains("SECRET"), "the first caller gets the cause");
    let done = once.inspect().await.expect("reads").done.expect("is done");
    assert!(!done.result_missing.expect("has no result").contains("SECRET"));
}

#[tokio::test]
async fn forget_whose_answer_is_lost_leaves_one_line() {
    for kind in [FailKind::AfterGeneric, FailKind::AfterPrecondition, FailKind::BeforeGeneric] {
        let world = new_world();
        let once = world.process().await.once("x");
        start_run(&once).await.finish(&1).await.expect("records");
        world.bucket.fail_next_puts(1, kind);
        let forgotten = world.clock.passing(once.forget(Forget::force())).await.expect("forgets");
        assert_eq!(stored(&forgotten.done.expect("was done")), "1");
        assert_eq!(once.inspect().await.expect("reads").history.len(), 2, "{kind:?}");
    }
}

#[tokio::test]
async fn forced_forget_spares_the_result_of_a_later_run() {
    let world = new_world();
    let once = world.process().await.once("x");
    start_run(&once).await.finish(&1).await.expect("records");
    let slow = Bucket::new(world.bucket.as_store()).ignoring(".leaselock");
    let operator = world.process_on(&slow).await.once("x");

    slow.hold_puts();
    let forgetting = tokio::spawn(async move { operator.forget(Forget::force()).await });
    slow.wait_for_held(1).await;
    once.forget(Forget::force()).await.expect("a colleague is faster");
    start_run(&once).await.finish(&2).await.expect("records");
    slow.release_puts();

    let error =
        world.clock.passing(forgetting).await.expect("no panic").expect_err("meant the first");
    assert_eq!(error.kind(), ErrorKind::TokenMismatch, "{error:?}");
    assert_eq!(state(&once).await, LockState::Done);
}

#[tokio::test]
async fn history_says_why_a_run_failed() {
    let world = new_world();
    let once = world.process().await.once("x");
    let other = world.process().await.once("x");

    start_run(&once).await.fail("exit 3").await.expect("ends");
    start_run(&once).await.fail("é".repeat(600)).await.expect("ends");
    let outcome = world.clock.passing(other.run(async |_| failed::<()>("a secret"))).await;
    assert_eq!(failure_of(outcome), "a secret");

    let history = other.inspect().await.expect("reads").history;
    assert!(history.iter().all(|line| line.ended.as_str() == "failed"), "{history:?}");
    let reasons: Vec<_> = history.into_iter().map(|line| line.reason).collect();
    let error_type = std::any::type_name::<CallError>().to_owned();
    assert_eq!(reasons, [Some("exit 3".to_owned()), Some("é".repeat(512)), Some(error_type)]);
}

#[tokio::test]
async fn clock_of_a_process_does_not_expire_a_result() {
    let world = new_world();
    let store = world.process().await;
    start_run(&store.once("x").retention(SECOND)).await.finish(&1).await.expect("records");
    // Only the process's clock advances. The store's clock, which timestamps the record, is
    // stopped.
    world.clock.advance(LONG * 60 * 24);
    for process in [store, world.process().await] {
        let start = process.once("x").try_start().await.expect("reads");
        assert_matches!(start, Start::Done(_));
    }
}

#[tokio::test]
async fn result_expires_in_time_for_a_process_whose_wall_clock_is_ahead() {
    let (objects, clock, ahead) = (Bucket::in_memory(), ManualClock::new(), ManualClock::new());
    objects.stamp_by(&clock);
    ahead.move_wall(3_600_000_000);
    let first = clock.process(objects.as_store()).open().await.expect("opens");
    let second = ahead.process(objects.as_store()).open().await.expect("opens");
    start_run(&first.once("x").retention(5 * SECOND)).await.finish(&1).await.expect("records");
    for (pause, is_done) in [(SECOND, true), (3 * SECOND, true), (7 * SECOND, false)] {
        clock.advance(pause);
        ahead.advance(pause);
        let start = second.once("x").try_start().await.expect("reads");
        assert_eq!(matches!(start, Start::Done(_)), is_done, "{pause:?}: {start:?}");
    }
}

#[tokio::test]
async fn result_with_a_lost_answer_is_recorded_once() {
    for kind in [
        FailKind::AfterGeneric,
        FailKind::AfterPrecondition,
        FailKind::AfterAlreadyExists,
        FailKind::BeforeGeneric,
        FailKind::BeforeConflict409,
    ] {
        let world = new_world();
        let once = world.process().await.once("x").ttl(TTL);
        let run = start_run(&once).await;
        world.bucket.fail_next_puts(1, kind);
        world.clock.passing(run.finish(&1)).await.unwrap_or_else(|e| panic!("{kind:?}: {e:?}"));
        assert_eq!(state(&once).await, LockState::Done, "{kind:?}");
    }
}

#[tokio::test]
async fn ambiguous_write_of_a_result_is_reported_as_unconfirmed() {
    let world = new_world();
    let once = world.process().await.once("x").ttl(TTL);
    let run = start_run(&once).await;
    world.bucket.fail_next_puts(1, FailKind::AfterGeneric);
    world.bucket.fail_gets(true);
    let error = world.clock.passing(run.finish(&1)).await.expect_err("is ambiguous");
    assert_eq!(error.kind(), ErrorKind::Unconfirmed, "{error:?}");
    world.bucket.fail_gets(false);
    let start = once.try_start().await.expect("reads");
    assert_matches!(&start, Start::Done(done) if stored(done) == "1");
}

#[tokio::test]
async fn result_that_arrives_after_another_run_is_refused() {
    let world = new_world();
    let store = world.process().await;
    let once = store.once("x").ttl(TTL).record_timeout(SECOND);
    let run = start_run(&once).await;
    world.bucket.hold_puts();
    let finishing = tokio::spawn(async move { run.finish(&1).await });
    world.bucket.wait_for_held(1).await;
    while !finishing.is_finished() {
        world.clock.advance(Duration::from_millis(100));
        run_ready_tasks().await;
    }
    let error = finishing.await.expect("no panic").expect_err("no answer");
    assert_eq!(error.kind(), ErrorKind::Unconfirmed, "{error:?}");
    world.bucket.release_puts();
    let other = world.process().await.once("x");
    let outcome = world.clock.passing(other.run(async |_| Ok::<_, Error>(2))).await;
    assert_matches!(outcome, Ok(Outcome::Ran(2)));
    // Only now does the first write reach the store.
    let results = world.bucket.apply_abandoned().await;
    assert!(!results.is_empty() && results.iter().all(Result::is_err), "{results:?}");
    let done = once.inspect().await.expect("reads").done.expect("is done");
    assert_eq!(stored(&done), "2");
}

#[tokio::test]
async fn shutdown_waits_for_a_result_in_flight() {
    let world = new_world();
    let store = world.process().await;
    let run = start_run(&store.once("done").ttl(TTL)).await;
    world.bucket.hold_puts();
    let mut finishing = Box::pin(run.finish(&1));
    assert!((&mut finishing).now_or_never().is_none());
    world.bucket.wait_for_held(1).await;
    let shutdown = tokio::spawn(async move { store.shutdown().await });
    run_ready_tasks().await;
    assert!(!shutdown.is_finished(), "a write is in flight");
    world.bucket.release_puts();
    finishing.await.expect("records");
    world.clock.passing(async { shutdown.await.expect("no panic") }).await;
    let other = world.process().await;
    assert_eq!(state(&other.once("done")).await, LockState::Done);
}

#[tokio::test]
async fn invalid_retentions_and_keys_are_refused() {
    let store = leaselock::open("memory:///").await.expect("opens");
    for (retention, reason) in [
        (Duration::from_millis(999), "at least 1s"),
        (SECOND * 60 * 60 * 24 * 36_525 + SECOND, "at most"),
    ] {
        let error = store.once("x").retention(retention).try_start().await.expect_err(reason);
        assert_eq!(error.kind(), ErrorKind::InvalidOptions);
        assert!(error.message().contains("the retention") && error.message().contains(reason));
    }
    let error = store.once("a.lock/b").try_start().await.expect_err("a folder");
    assert_eq!(error.kind(), ErrorKind::InvalidName);
    assert!(error.message().contains("a key for `once`"), "{error}");
    assert_eq!(state(&store.once("x")).await, LockState::Absent);
}
