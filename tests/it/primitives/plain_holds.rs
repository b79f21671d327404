//! Keys and locks share a namespace. These tests check that a plain lock on a key's name excludes
//! the key's work, and has no other effect.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use leaselock::inspect::{EndReason, Kind, LockState};
use leaselock::once::{Forget, Once, Outcome, Start};
use leaselock::prune::{KeptReason, PruneOptions};
use leaselock::quorum::Quorum;
use leaselock::{Break, Error, ErrorKind, LockGuard};
use leaselock_test_support::clock::ManualClock;
use leaselock_test_support::world::World;

use super::once::start_run;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_hours(1);

async fn new_key(world: &World<ManualClock>) -> Once {
    world.process().await.once("job")
}

/// Takes a plain hold from a new process.
async fn hold(world: &World<ManualClock>) -> LockGuard {
    world.process().await.lock("job").try_acquire().await.expect("is free")
}

/// Calls `try_run` on the key, with work that returns `value`.
async fn call(key: &Once, value: u32) -> Outcome<u32> {
    key.try_run(async |_| Ok::<_, Error>(value)).await.expect("is not held back")
}

#[tokio::test]
async fn work_waits_for_a_hold_from_before_its_first_run() {
    let world = World::manual();
    let guard = hold(&world).await;
    let key = new_key(&world).await;
    let waiter = tokio::spawn(async move { key.start().await });

    world.clock.pass(MINUTE).await;
    assert!(!waiter.is_finished());
    world.clock.passing(guard.release()).await.expect("releases");

    let start = world.clock.passing(waiter).await.expect("no panic").expect("starts");
    let Start::Run(run) = start else { panic!("the hold was taken for a success") };
    assert_eq!(run.attempt(), 1);
    assert!(run.guard().previous().is_none());
}

#[tokio::test]
async fn locks_queue_behind_a_run_and_keep_its_result() {
    let world = World::manual();
    let key = new_key(&world).await;
    let run = start_run(&key).await;
    let mut waiters = Vec::new();
    for _ in 0..3 {
        let lock = world.process().await.lock("job").fair();
        waiters.push(tokio::spawn(async move { lock.acquire().await }));
        world.clock.pass(MINUTE).await;
    }
    assert_eq!(key.inspect().await.expect("reads").waiters.len(), 3);

    world.clock.passing(run.finish(&1)).await.expect("records");

    for waiter in waiters {
        let guard = world.clock.passing(waiter).await.expect("no panic").expect("acquires");
        assert_matches!(call(&key, 2).await, Outcome::AlreadyDone(1));
        world.clock.passing(guard.release()).await.expect("releases");
    }
    assert_eq!(key.inspect().await.expect("reads").state, LockState::Done);
}

#[tokio::test]
async fn result_does_not_wait_behind_a_holder_and_a_waiter_of_the_same_process() {
    let world = World::manual();
    let store = world.process().await;
    drop(call(&store.once("job"), 1).await);
    let _guard = hold(&world).await;
    let lock = store.lock("job").fair();
    let waiter = tokio::spawn(async move { lock.acquire().await });
    world.clock.pass(MINUTE).await;

    // The clock is stopped, so this would hang if it waited at all.
    let outcome = store.once("job").run(async |_| Ok::<_, Error>(2)).await;

    assert_matches!(outcome, Ok(Outcome::AlreadyDone(1)));
    assert!(!waiter.is_finished());
}

#[tokio::test]
async fn holds_that_go_wrong_are_no_attempts_and_hide_no_failed_run() {
    let world = World::manual();
    let key = new_key(&world).await.max_attempts(2);
    start_run(&key).await.fail("exit 3").await.expect("releases");

    // Add more plain holds than fit in the history.
    for _ in 0..10 {
        let failing = hold(&world).await;
        assert_eq!(failing.attempt(), 1);
        failing.mark_failed("by hand");
        failing.release().await.expect("releases");

        let _broken = hold(&world).await;
        key.break_lease(Break::force().now()).await.expect("breaks");
    }
    let lock = world.process().await.lock("job").auto_renew(false);
    let _expiring = lock.acquire().await.expect("is free");

    let run = world.clock.passing(start_run(&key)).await;
    assert_eq!(run.attempt(), 2);
    assert_eq!(run.guard().previous().expect("has run").reason.as_deref(), Some("exit 3"));
    let info = key.inspect().await.expect("reads");
    assert_eq!(info.history.last().expect("has holds").ended, EndReason::Expired);
    assert_eq!(info.last_failure().expect("has failed").reason.as_deref(), Some("exit 3"));
}

#[tokio::test]
async fn hold_does_not_put_off_the_next_attempt() {
    let world = World::manual();
    start_run(&new_key(&world).await).await.fail("exit 3").await.expect("releases");
    world.clock.advance(HOUR);
    let guard = world.clock.passing(hold(&world)).await;
    world.clock.passing(guard.release()).await.expect("releases");

    let too_early = new_key(&world).await.retry_after(2 * HOUR).try_start().await;
    assert_eq!(too_early.expect_err("is too early").kind(), ErrorKind::Busy);
    assert_matches!(call(&new_key(&world).await.retry_after(HOUR / 2), 1).await, Outcome::Ran(1));
}

#[tokio::test]
async fn hold_neither_lengthens_nor_shortens_a_retention() {
    for is_same_process in [true, false] {
        let world = World::manual();
        let runner = world.process().await;
        drop(call(&runner.once("job").retention(HOUR), 1).await);
        let holder = if is_same_process { runner } else { world.process().await };
        let guard = holder.lock("job").ttl(HOUR).acquire().await.expect("is free");

        for _ in 0..5 {
            world.clock.advance(11 * MINUTE);
            world.clock.passing(guard.renew()).await.expect("renews");
            assert_matches!(call(&new_key(&world).await, 2).await, Outcome::AlreadyDone(1));
        }
        world.clock.advance(11 * MINUTE);
        let held_back = new_key(&world).await.try_start().await.expect_err("has expired");
        assert_eq!(held_back.kind(), ErrorKind::Busy);
        world.clock.passing(guard.release()).await.expect("releases");

        assert_matches!(call(&new_key(&world).await, 2).await, Outcome::Ran(2));
    }
}

#[tokio::test]
async fn prune_keeps_a_result_whose_last_holder_was_a_plain_one() {
    let world = World::manual();
    drop(call(&new_key(&world).await, 1).await);
    hold(&world).await.release().await.expect("releases");
    world.clock.advance(48 * HOUR);

    let store = world.builder();
    let store = store.conditional_delete(Arc::new(world.bucket.clone()));
    let store = store.open().await.expect("opens");
    let options = PruneOptions::new().older_than(HOUR).crashes(true);
    let report = world.clock.passing(store.prune("", &options)).await.expect("prunes");

    assert_eq!(report.kept.get(&KeptReason::ResultForever), Some(&1), "{report:?}");
}

#[tokio::test]
async fn forget_leaves_the_holder_and_a_break_leaves_the_result() {
    let world = World::manual();
    let key = new_key(&world).await;
    drop(call(&key, 1).await);
    let broken = hold(&world).await;

    key.break_lease(Break::expecting(broken.token()).now()).await.expect("breaks");
    assert_matches!(call(&key, 2).await, Outcome::AlreadyDone(1));

    let guard = hold(&world).await;
    assert!(key.forget(Forget::force()).await.expect("forgets").done.is_some());
    assert_eq!(key.try_start().await.expect_err("is held back").kind(), ErrorKind::Busy);
    guard.renew().await.expect("is still held");
}

#[tokio::test]
async fn forget_does_not_hide_a_failed_hold_from_the_next_holder() {
    let world = World::manual();
    let key = new_key(&world).await;
    drop(call(&key, 1).await);
    let failing = hold(&world).await;
    failing.mark_failed("by hand");
    failing.release().await.expect("releases");

    key.forget(Forget::force()).await.expect("forgets");

    assert_eq!(hold(&world).await.previous().expect("was held").ended, EndReason::Failed);
}

#[tokio::test]
async fn detached_lease_holds_a_key_and_a_run_cannot_be_taken_for_one() {
    let world = World::manual();
    let key = new_key(&world).await;
    drop(call(&key, 1).await);
    let lock = world.process().await.lock("job").local_handoff(false);
    let handle = lock.acquire().await.expect("is free").detach().await.expect("detaches");

    let guard = world.process().await.lock("job").resume(handle.holder).await.expect("resumes");

    guard.release().await.expect("releases");
    assert_eq!(key.inspect().await.expect("reads").state, LockState::Done);

    key.forget(Forget::force()).await.expect("forgets");
    let run = start_run(&key).await;
    let error = lock.resume(run.guard().id()).await.expect_err("is a run");
    assert_eq!(error.kind(), ErrorKind::InvalidOptions);
}

#[tokio::test]
async fn each_waits_for_an_item_that_is_held_back() {
    let world = World::manual();
    let store = world.process().await;
    let guard = world.process().await.lock("import/b").acquire().await.expect("is free");
    let mut batch = store.each("import").start(["a", "b"]).expect("has valid items");
    let first = world.clock.passing(batch.next()).await.expect("claims").expect("has an item");
    assert_eq!(first.item, "a");
    first.run.finish(&()).await.expect("records");

    let second = tokio::spawn(async move { batch.next().await });
    world.clock.pass(MINUTE).await;
    assert!(!second.is_finished());
    world.clock.passing(guard.release()).await.expect("releases");

    let second = world.clock.passing(second).await.expect("no panic").expect("claims");
    assert_eq!(second.expect("has an item").item, "b");
}

#[tokio::test]
async fn key_is_refused_on_a_semaphore_and_a_read_write_lock_and_the_reverse() {
    let store = World::manual().process().await;
    drop(store.semaphore("permits", 2).permits(1).acquire().await.expect("is free"));
    drop(store.rwlock("table").reader().acquire().await.expect("is free"));
    drop(call(&store.once("job"), 1).await);

    let errors = [
        store.once("permits").start().await.expect_err("is a semaphore"),
        store.once("table").start().await.expect_err("is a read-write lock"),
        store.semaphore("job", 1).permits(1).acquire().await.expect_err("is a key"),
        store.rwlock("job").writer().acquire().await.expect_err("is a key"),
    ];

    assert_eq!(errors.map(|error| error.kind()), [ErrorKind::WrongKind; 4]);
    let records: Vec<_> = store.listing("").records().try_collect().await.expect("lists");
    let kinds: Vec<_> = records.iter().filter_map(|info| info.kind).collect();
    assert_eq!(kinds, [Kind::Once, Kind::Semaphore, Kind::RwLock]);
}

/// The other two stores would form a majority, but holding those wouldn't block the key's callers.
#[tokio::test]
async fn quorum_is_refused_if_any_of_its_stores_has_a_key_of_that_name() {
    for place_of_key in 0..3 {
        let mut stores = Vec::new();
        for _ in 0..3 {
            stores.push(leaselock::open("memory:///").await.expect("opens"));
        }
        drop(call(&stores[place_of_key].once("job"), 1).await);

        let error = Quorum::new(stores).expect("has three").lock("job").acquire().await;

        let error = error.expect_err("is a key");
        assert_eq!(error.kind(), ErrorKind::WrongKind);
        assert!(error.message().contains("a quorum cannot hold"), "{error}");
    }
}
