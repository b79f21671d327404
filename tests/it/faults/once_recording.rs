//! Tests that finished work gets recorded, even after its lease has ended, during outages, and with
//! waiters present.

use std::assert_matches;
use std::time::Duration;

use futures::FutureExt;
use leaselock::inspect::LockState;
use leaselock::once::{Forget, Once, Outcome, Start};
use leaselock::{Break, Error, ErrorKind, LockOptions};
use leaselock_test_support::bucket::FailKind;
use leaselock_test_support::world::World;
use tokio::task::JoinHandle;

use crate::primitives::once::start_run;

const TTL: Duration = Duration::from_secs(6);
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

fn new_world() -> World {
    World::new().ignoring(".leaselock").with_stopped_store_clock()
}

async fn new_once(world: &World) -> Once {
    world.process().await.once("x").ttl(TTL)
}

fn fail_writes(world: &World, kind: FailKind) {
    world.bucket.fail_next_puts(u64::MAX, kind);
}

fn allow_writes(world: &World) {
    world.bucket.fail_next_puts(0, FailKind::BeforeGeneric);
}

/// Runs work that returns 1, while the store rejects the result until the library gives up.
async fn fail_to_record(world: &World, once: &Once) {
    let run = start_run(once).await;
    fail_writes(world, FailKind::BeforeDenied);
    let error = run.finish(&1).await.expect_err("is refused");
    assert_eq!(error.kind(), ErrorKind::Unconfirmed, "{error:?}");
    allow_writes(world);
}

/// Calls the key with work that would return 2, and returns the outcome.
async fn call(once: &Once) -> Outcome<u32> {
    duplicate(once).await.expect("no panic")
}

/// Spawns a duplicate request, whose work would return 2.
fn duplicate(once: &Once) -> JoinHandle<Outcome<u32>> {
    let once = once.clone();
    tokio::spawn(async move {
        once.run_timeout(60 * MINUTE, async |_: &_| Ok::<_, Error>(2)).await.expect("runs")
    })
}

#[track_caller]
fn assert_not_repeated(outcome: &Outcome<u32>) {
    assert_matches!(outcome, Outcome::AlreadyDone(1));
}

#[tokio::test(start_paused = true)]
async fn late_result_replaces_its_entry_in_one_write_ahead_of_a_waiter() {
    let world = new_world();
    let once = new_once(&world).await.ttl(MINUTE);
    let run =
        start_run(&once.clone().options(LockOptions::new().ttl(MINUTE).max_hold(SECOND))).await;
    let token = run.guard().token();
    let waiter = duplicate(&once);
    world.clock.pass(2 * SECOND).await;
    assert!(!run.guard().is_held() && !waiter.is_finished());

    world.bucket.reset();
    let recorded = run.finish(&1).await;

    assert_not_repeated(&waiter.await.expect("no panic"));
    recorded.expect("records");
    assert_eq!(world.bucket.counts().writes(), 1);
    assert_eq!(once.inspect().await.expect("reads").done.expect("is done").token, token);
}

#[tokio::test(start_paused = true)]
async fn success_is_recorded_after_failures_that_outlast_the_lease() {
    for kind in [FailKind::BeforeGeneric, FailKind::BeforeDenied, FailKind::BeforeFull] {
        for outage in [SECOND, TTL + SECOND, 4 * MINUTE] {
            let world = new_world();
            let run = start_run(&new_once(&world).await).await;
            fail_writes(&world, kind);
            let recording = tokio::spawn(async move { run.finish(&1).await });
            world.clock.pass(outage).await;
            allow_writes(&world);

            let recorded = recording.await.expect("no panic");

            recorded.unwrap_or_else(|error| panic!("{kind:?} for {outage:?}: {error:?}"));
            assert_not_repeated(&call(&new_once(&world).await).await);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn recording_goes_on_without_its_caller() {
    let world = new_world();
    let run = start_run(&new_once(&world).await).await;
    fail_writes(&world, FailKind::BeforeGeneric);
    let recording = tokio::spawn(async move { run.finish(&1).await });
    world.clock.pass(SECOND).await;
    recording.abort();

    world.clock.pass(MINUTE).await;
    allow_writes(&world);
    world.clock.pass(TTL).await;

    assert_not_repeated(&call(&new_once(&world).await).await);
}

/// The client's retry waits out the outage, and then races the result's write for the expired
/// entry.
#[tokio::test(start_paused = true)]
async fn duplicate_in_the_same_process_does_not_repeat_work_that_is_being_recorded() {
    let mut takeovers = 0;
    for seconds in 10..30 {
        let world = new_world();
        let once = new_once(&world).await;
        let run = start_run(&once).await;
        let waiter = duplicate(&once);
        fail_writes(&world, FailKind::BeforeGeneric);
        let recording = tokio::spawn(async move { run.finish(&1).await });
        world.clock.pass(seconds * SECOND).await;
        allow_writes(&world);

        assert_not_repeated(&waiter.await.expect("no panic"));
        recording.await.expect("no panic").expect("records");
        takeovers += once.inspect().await.expect("reads").history.len() - 1;
    }
    assert!(takeovers > 0, "the waiter never won the race");
}

#[tokio::test(start_paused = true)]
async fn next_call_records_a_success_that_could_not_be_recorded() {
    let world = new_world();
    let once = new_once(&world).await.fingerprint("5 cents");
    fail_to_record(&world, &once).await;

    let other_request = once.clone().fingerprint("500 cents");
    let refused = other_request.start().await.expect_err("is done");
    assert_eq!(refused.kind(), ErrorKind::FingerprintMismatch);

    assert_not_repeated(&call(&once).await);
    assert_not_repeated(&call(&new_once(&world).await).await);
}

#[tokio::test(start_paused = true)]
async fn unrecorded_success_outlasts_the_failed_run_of_another_process() {
    let world = new_world();
    let once = new_once(&world).await;
    fail_to_record(&world, &once).await;
    let rival = start_run(&new_once(&world).await).await;
    rival.fail("the provider has seen this key").await.expect("ends");

    assert_not_repeated(&call(&once).await);
}

#[tokio::test(start_paused = true)]
async fn max_hold_does_not_limit_the_entry_that_records_a_success() {
    let world = new_world();
    let once = new_once(&world).await;
    let run = start_run(&once.clone().options(LockOptions::new().max_hold(SECOND))).await;
    world.process().await.lock("x").break_lease(Break::force().now()).await.expect("breaks");
    world.bucket.answer_after(&world.clock, 2 * SECOND);

    run.finish(&1).await.expect("records");

    assert_not_repeated(&call(&once.ttl(MINUTE)).await);
}

/// The holder may be an operator, or a caller that took the key over only to find that it was too
/// early to run.
#[tokio::test(start_paused = true)]
async fn success_without_its_entry_waits_for_a_holder_that_does_not_work() {
    for is_plain in [true, false] {
        let world = new_world();
        let run = start_run(&new_once(&world).await).await;
        let other = world.process().await;
        other.lock("x").break_lease(Break::force().now()).await.expect("breaks");
        let give_back = if is_plain {
            let guard = other.lock("x").acquire().await.expect("is free");
            async move { guard.release().await }.boxed()
        } else {
            let unused = start_run(&other.once("x")).await;
            async move { unused.release_unused().await }.boxed()
        };

        let recording = tokio::spawn(async move { run.finish(&1).await });
        world.clock.pass(MINUTE).await;
        assert!(!recording.is_finished());
        give_back.await.expect("releases");

        recording.await.expect("no panic").expect("records");
        assert_not_repeated(&call(&new_once(&world).await).await);
    }
}

#[tokio::test(start_paused = true)]
async fn success_that_has_waited_in_vain_is_recorded_by_the_next_call() {
    let world = new_world();
    let once = new_once(&world).await.record_timeout(MINUTE);
    let run = start_run(&once).await;
    let lock = world.process().await.lock("x");
    lock.break_lease(Break::force().now()).await.expect("breaks");
    let guard = lock.acquire().await.expect("is free");

    let error = run.finish(&1).await.expect_err("is held back");
    assert_eq!(error.kind(), ErrorKind::Unconfirmed, "{error:?}");

    guard.release().await.expect("releases");
    assert_not_repeated(&call(&once).await);
}

#[tokio::test(start_paused = true)]
async fn unrecorded_success_does_not_undo_a_forget() {
    let world = new_world();
    let once = new_once(&world).await;
    fail_to_record(&world, &once).await;
    let other = new_once(&world).await;
    assert_matches!(call(&other).await, Outcome::Ran(2));
    other.forget(Forget::force()).await.expect("forgets");
    start_run(&other).await.fail("exit 1").await.expect("ends");

    assert_matches!(call(&once).await, Outcome::Ran(2));
}

#[tokio::test(start_paused = true)]
async fn unrecorded_success_ends_with_its_retention() {
    let world = new_world();
    let once = new_once(&world).await.retention(10 * MINUTE);
    fail_to_record(&world, &once).await;
    world.clock.pass(10 * MINUTE).await;

    assert_matches!(call(&once).await, Outcome::Ran(2));
}

#[tokio::test(start_paused = true)]
async fn success_is_recorded_under_a_new_entry_although_the_store_fails_meanwhile() {
    let world = new_world();
    let run = start_run(&new_once(&world).await).await;
    let operator = new_once(&world).await;
    operator.break_lease(Break::force().now()).await.expect("breaks");
    fail_writes(&world, FailKind::BeforeGeneric);
    let recording = tokio::spawn(async move { run.finish(&1).await });
    world.clock.pass(2 * MINUTE).await;
    allow_writes(&world);

    recording.await.expect("no panic").expect("records");
    assert_not_repeated(&call(&operator).await);
}

#[tokio::test(start_paused = true)]
async fn run_keeps_its_key_through_a_shutdown_and_records_its_success() {
    let world = new_world();
    let store = world.process().await;
    let run = start_run(&store.once("x").ttl(TTL)).await;
    let waiter = duplicate(&new_once(&world).await);

    store.shutdown().await;
    world.clock.pass(5 * TTL).await;

    assert!(run.guard().is_held());
    run.finish(&1).await.expect("records");
    assert_not_repeated(&waiter.await.expect("no panic"));
}

#[tokio::test(start_paused = true)]
async fn run_that_fails_after_a_shutdown_frees_its_key() {
    let world = new_world();
    let store = world.process().await;
    let run = start_run(&store.once("x").ttl(TTL)).await;
    store.shutdown().await;
    let other = new_once(&world).await;
    assert_eq!(other.inspect().await.expect("reads").state, LockState::Held);

    run.fail("exit 1").await.expect("ends");

    assert_matches!(other.try_start().await, Ok(Start::Run(_)));
}
