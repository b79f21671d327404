//! Tests how `Once` counts failed attempts and enforces each caller's limits on them.

use std::assert_matches;
use std::time::Duration;

use futures::future::join_all;
use leaselock::inspect::{EndReason, LockState};
use leaselock::once::{Forget, Once, Outcome, Run, Start};
use leaselock::{Break, Error, ErrorKind, LockOptions};
use leaselock_test_support::bucket::FailKind;
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use leaselock_test_support::world::World;

use crate::primitives::once::start_run;
use crate::work::failed;

const TTL: Duration = Duration::from_secs(6);
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const YEAR_IN_MICROS: i64 = 365 * 24 * 3600 * 1_000_000;

fn new_world() -> World<ManualClock> {
    World::manual().ignoring(".leaselock")
}

/// Returns the key `x` as seen from a new process.
async fn new_once(world: &World<ManualClock>) -> Once {
    world.process().await.once("x").ttl(TTL)
}

async fn start(world: &World<ManualClock>, once: &Once) -> Run {
    world.clock.passing(start_run(once)).await
}

async fn fail(world: &World<ManualClock>, reason: &str) {
    start(world, &new_once(world).await).await.fail(reason).await.expect("ends");
}

/// Simulates a crash by leaving a run in the record that is never renewed or released.
async fn crash(world: &World<ManualClock>) {
    let run =
        start(world, &new_once(world).await.options(LockOptions::new().ttl(TTL).max_hold(TTL)))
            .await;
    world.clock.passing(run.guard().lost()).await;
}

/// Returns the error with which `once.try_start()` is refused.
async fn refusal(world: &World<ManualClock>, once: &Once) -> leaselock::Error {
    world.clock.passing(once.try_start()).await.expect_err("is refused")
}

#[tokio::test]
async fn failures_crashes_and_breaks_count_and_each_run_learns_of_the_last() {
    let world = new_world();
    let once = new_once(&world).await.max_attempts(4);
    let previous = |run: &Run| run.guard().previous().map(|hold| hold.ended);

    let run = start(&world, &once).await;
    assert_eq!((run.attempt(), previous(&run)), (1, None));
    run.fail("exit 3").await.expect("ends");

    let run = start(&world, &once).await;
    assert_eq!((run.attempt(), previous(&run)), (2, Some(EndReason::Failed)));
    once.break_lease(Break::force().now()).await.expect("breaks");
    drop(run);
    crash(&world).await;

    let run = start(&world, &once).await;
    assert_eq!((run.attempt(), previous(&run)), (4, Some(EndReason::Expired)));
    drop(run);
    once.flush().await;

    let error = refusal(&world, &once).await;
    assert_eq!(error.kind(), ErrorKind::GaveUp);
    assert!(error.message().contains("4 attempts went wrong (the last: interrupted"), "{error}");
    let info = error.lock_info().expect("has the record");
    assert_eq!((info.state, info.attempts), (LockState::Failed, 4));

    let outcome =
        once.clone().max_attempts(5).run(async |guard| Ok::<_, Error>(guard.attempt())).await;
    assert_matches!(outcome, Ok(Outcome::Ran(5)));
    assert_matches!(once.start().await, Ok(Start::Done(_)));
    assert_eq!(once.inspect().await.expect("reads").attempts, 0);
}

#[tokio::test]
async fn limits_cost_no_request_and_a_refusal_costs_one_read() {
    let world = new_world();
    let limited = async || new_once(&world).await.max_attempts(1).retry_after(MINUTE);
    let requests = || {
        let counts = world.bucket.counts();
        world.bucket.reset();
        (counts.reads(), counts.writes())
    };

    start_run(&limited().await).await.fail("exit 3").await.expect("ends");
    assert_eq!(requests(), (1, 2), "a new key");
    assert_eq!(refusal(&world, &limited().await).await.kind(), ErrorKind::GaveUp);
    assert_eq!(requests(), (1, 0), "a key that is given up");
    assert_eq!(refusal(&world, &limited().await.max_attempts(2)).await.kind(), ErrorKind::Busy);
    assert_eq!(requests(), (1, 0), "a key for which it is too early");

    world.clock.advance(MINUTE);
    start_run(&limited().await.max_attempts(2)).await.finish(&1).await.expect("records");
    assert_eq!(requests(), (1, 2), "a second attempt");
    assert_matches!(limited().await.start().await, Ok(Start::Done(_)));
    assert_eq!(requests(), (1, 0), "a key that is done");
}

#[tokio::test]
async fn waiters_behind_the_last_attempt_neither_count_nor_hide_it() {
    let world = new_world();
    let last = start(&world, &new_once(&world).await).await;
    let mut waiters = Vec::new();
    for _ in 0..20 {
        let once = new_once(&world).await.max_attempts(1);
        waiters.push(tokio::spawn(async move { once.start().await }));
    }
    world.clock.pass(SECOND).await;
    last.fail("exit 3").await.expect("ends");

    for waiter in world.clock.passing(join_all(waiters)).await {
        assert_eq!(waiter.expect("no panic").expect_err("is given up").kind(), ErrorKind::GaveUp);
    }
    let once = new_once(&world).await;
    let info = once.inspect().await.expect("reads");
    assert_eq!(info.history.last().expect("has some").ended, EndReason::Abandoned);
    let run = start(&world, &once).await;
    assert_eq!(run.attempt(), 2);
    assert_eq!(run.guard().previous().expect("has one").reason.as_deref(), Some("exit 3"));
}

#[tokio::test]
async fn crash_of_the_last_attempt_gives_the_key_up() {
    let world = new_world();
    crash(&world).await;
    let once = new_once(&world).await.max_attempts(1);

    let error = world.clock.passing(once.start()).await.expect_err("is given up");

    assert_eq!(error.kind(), ErrorKind::GaveUp);
    let info = once.inspect().await.expect("reads");
    assert_eq!((info.state, info.attempts), (LockState::Failed, 1));
    assert_eq!(info.last_failure().expect("has one").ended, EndReason::Expired);
}

#[tokio::test]
async fn unrecorded_success_is_recorded_although_its_key_was_given_up() {
    let world = new_world();
    let once = new_once(&world).await.max_attempts(1).retry_after(60 * MINUTE);
    let run = start(&world, &once).await;
    world.bucket.fail_next_puts(u64::MAX, FailKind::BeforeDenied);
    world.clock.passing(run.finish(&1)).await.expect_err("is refused");
    world.bucket.fail_next_puts(0, FailKind::BeforeDenied);
    let other = new_once(&world).await.max_attempts(1);
    let refused = world.clock.passing(other.start()).await.expect_err("is given up");
    assert_eq!(refused.kind(), ErrorKind::GaveUp);

    let again = world.clock.passing(once.run(async |_| Ok::<_, Error>(2))).await;

    assert_matches!(again, Ok(Outcome::AlreadyDone(1)));
}

#[tokio::test]
async fn forget_resets_the_count_but_does_not_hide_the_failure() {
    for fault in [None, Some(FailKind::AfterGeneric), Some(FailKind::AfterPrecondition)] {
        let world = new_world();
        fail(&world, "exit 3").await;
        fail(&world, "exit 4").await;
        let once = new_once(&world).await.max_attempts(2).retry_after(MINUTE);
        let info = once.inspect().await.expect("reads");
        let stale = once.forget(Forget::expecting(info.history[0].token)).await;
        assert_eq!(stale.expect_err("is refused").kind(), ErrorKind::TokenMismatch);

        if let Some(kind) = fault {
            world.bucket.fail_next_puts(1, kind);
        }
        let order = Forget::expecting(info.last_failure().expect("has one").token).reason("mended");
        let forgotten = world.clock.passing(once.forget(order)).await.expect("forgets");

        assert_eq!((forgotten.attempts, forgotten.done.is_none()), (2, true));
        let info = once.inspect().await.expect("reads");
        let ends: Vec<_> = info.history.iter().map(|hold| hold.ended.as_str()).collect();
        assert_eq!((info.state, ends), (LockState::Free, vec!["failed", "failed", "reset"]));
        let Ok(Start::Run(run)) = once.try_start().await else { panic!("may begin at once") };
        assert_eq!(run.attempt(), 1);
        assert_eq!(run.guard().previous().expect("has one").reason.as_deref(), Some("exit 4"));
    }
}

#[tokio::test]
async fn waiter_begins_only_after_the_pause_that_follows_a_failure() {
    let world = new_world();
    let first = start(&world, &new_once(&world).await).await;
    let once = new_once(&world).await.retry_after(MINUTE);
    let waiter = tokio::spawn(async move { start_run(&once).await });
    world.clock.pass(SECOND).await;
    first.fail("exit 3").await.expect("ends");

    world.clock.pass(50 * SECOND).await;
    let error = refusal(&world, &new_once(&world).await.retry_after(MINUTE)).await;
    assert_eq!(error.kind(), ErrorKind::Busy);
    assert!(error.message().contains("may be retried in 10 s"), "{error}");
    assert!(error.lock_info().expect("has the record").retry_in.is_some());
    world.clock.pass(9 * SECOND).await;
    assert!(!waiter.is_finished());

    world.clock.pass(2 * SECOND).await;
    assert!(waiter.is_finished());
    assert_eq!(waiter.await.expect("no panic").attempt(), 2);
}

#[tokio::test]
async fn wait_for_the_next_attempt_ends_at_a_timeout_or_a_shutdown() {
    let world = new_world();
    fail(&world, "exit 3").await;
    let store = world.process().await;
    let once = store.once("x").retry_after(60 * MINUTE);

    let waited = world.clock.passing(once.start_timeout(12 * SECOND)).await;
    assert_eq!(waited.expect_err("is too early").kind(), ErrorKind::Busy);

    let waiter = tokio::spawn(async move { once.start().await });
    world.clock.pass(SECOND).await;
    store.shutdown().await;
    let ended = waiter.await.expect("no panic");
    assert_eq!(ended.expect_err("was ended").kind(), ErrorKind::ShutDown);
}

#[tokio::test]
async fn wrong_clock_of_the_failed_run_changes_the_pause_by_seconds() {
    for offset in [YEAR_IN_MICROS, -YEAR_IN_MICROS] {
        let (world, wrong) = (new_world(), ManualClock::new());
        wrong.move_wall(offset);
        let store = wrong.process(world.bucket.as_store()).open().await.expect("opens");
        start_run(&store.once("x")).await.fail("exit 3").await.expect("ends");

        // As under cron, each call comes from a new process that hasn't been watching the key.
        world.clock.advance(50 * SECOND);
        let error = refusal(&world, &new_once(&world).await.retry_after(MINUTE)).await;
        assert_eq!(error.kind(), ErrorKind::Busy, "{offset}");
        world.clock.advance(15 * SECOND);
        let started = new_once(&world).await.retry_after(MINUTE).try_start().await;
        assert_matches!(started, Ok(Start::Run(_)), "{offset}: {started:?}");
    }
}

#[tokio::test]
async fn caller_with_limits_outlasts_an_outage() {
    let world = new_world();
    let once = new_once(&world).await.max_attempts(3);
    world.bucket.fail_gets(true);
    assert_eq!(refusal(&world, &once).await.kind(), ErrorKind::Unavailable);

    let waiter = tokio::spawn(async move { start_run(&once).await });
    world.clock.pass(10 * SECOND).await;
    world.bucket.fail_gets(false);

    assert_eq!(world.clock.passing(waiter).await.expect("no panic").attempt(), 1);
}

#[tokio::test]
async fn limit_of_zero_is_refused() {
    let world = new_world();
    let error = refusal(&world, &new_once(&world).await.max_attempts(0)).await;
    assert_eq!(error.kind(), ErrorKind::InvalidOptions);
}

#[tokio::test]
async fn last_failure_and_last_success_outlive_many_other_holds() {
    let world = new_world();
    let lock = world.process().await.lock("x");
    let hold = async |failure: Option<&str>| {
        let guard = lock.acquire().await.expect("acquires");
        let token = guard.token();
        if let Some(reason) = failure {
            guard.mark_failed(reason);
        }
        guard.release().await.expect("releases");
        token
    };

    let failed = hold(Some("at night")).await;
    for _ in 0..30 {
        hold(None).await;
    }
    let succeeded = hold(None).await;
    let info = lock.inspect().await.expect("reads");
    assert_eq!(info.last_failure().expect("is kept").token, failed);

    for _ in 0..30 {
        hold(Some("again")).await;
    }
    let info = lock.inspect().await.expect("reads");
    assert_eq!(info.last_success().expect("is kept").token, succeeded);
    assert_eq!((info.state, info.attempts, info.history.len()), (LockState::Free, 0, 16));
}

#[tokio::test]
async fn grant_that_nobody_has_received_is_no_attempt() {
    let world = new_world();
    let (once, observer) = (new_once(&world).await.max_attempts(1), new_once(&world).await);
    let state = async || world.clock.passing(observer.inspect()).await.expect("reads").state;
    let running = start(&world, &observer).await;

    // Start a call that waits for the key. The library acquires the key in the background, but we
    // never poll the call again.
    let mut call = Box::pin(once.run(async |_| failed::<()>("must not begin")));
    for _ in 0..10 {
        assert!(futures::poll!(&mut call).is_pending());
        run_ready_tasks().await;
    }
    running.release_unused().await.expect("releases");
    while state().await != LockState::Held {
        world.clock.pass(SECOND / 10).await;
    }
    drop(call);

    assert_eq!(start(&world, &once).await.attempt(), 1);
}

async fn fail_permanently(world: &World<ManualClock>) {
    let run = start(world, &new_once(world).await).await;
    run.guard().mark_failed("it would fail again");
    run.fail_permanently().await.expect("ends");
}

#[tokio::test]
async fn permanent_failure_stops_only_callers_that_heed_it_and_have_no_limit() {
    let world = new_world();
    let heeding = new_once(&world).await.heed_permanent_failures(None);
    fail_permanently(&world).await;

    assert_eq!(refusal(&world, &heeding).await.kind(), ErrorKind::GaveUp);
    assert_eq!(heeding.inspect().await.expect("reads").history.len(), 1, "nothing was claimed");
    let run = start(&world, &heeding.clone().max_attempts(2)).await;
    run.release_unused().await.expect("ends");
    assert_eq!(refusal(&world, &heeding).await.kind(), ErrorKind::GaveUp);

    // An ordinary failure, such as that of an older version, supersedes it.
    fail(&world, "exit 3").await;
    assert_eq!(start(&world, &heeding).await.attempt(), 3);
}

#[tokio::test]
async fn permanent_failure_ends_with_the_time_that_its_caller_gives_or_with_forget() {
    let world = new_world();
    let forever = new_once(&world).await.heed_permanent_failures(None);
    let for_a_minute = new_once(&world).await.heed_permanent_failures(Some(MINUTE));
    fail_permanently(&world).await;

    world.clock.advance(MINUTE / 2);
    assert_eq!(refusal(&world, &for_a_minute).await.kind(), ErrorKind::GaveUp);
    world.clock.advance(MINUTE);
    start(&world, &for_a_minute).await.release_unused().await.expect("ends");

    assert_eq!(refusal(&world, &forever).await.kind(), ErrorKind::GaveUp);
    world.clock.passing(forever.forget(Forget::force())).await.expect("forgets");
    assert_eq!(start(&world, &forever).await.attempt(), 1);
}

#[tokio::test]
async fn waiter_heeds_a_permanent_failure_that_happens_during_its_wait() {
    let world = new_world();
    let run = start(&world, &new_once(&world).await).await;
    let heeding = new_once(&world).await.heed_permanent_failures(None);
    let waiter = tokio::spawn(async move { heeding.start().await.map(drop) });
    run_ready_tasks().await;

    run.fail_permanently().await.expect("ends");

    let outcome = world.clock.passing(waiter).await.expect("joins");
    assert_eq!(outcome.expect_err("is refused").kind(), ErrorKind::GaveUp);
}
