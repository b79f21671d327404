//! Tests acquiring several locks at once: on every store, with a manual clock, and on a store that
//! logs writes.

#![allow(clippy::disallowed_methods, reason = "waits in real time, with generous bounds")]

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use leaselock::clock::Clock;
use leaselock::inspect::{EndReason, LockState};
use leaselock::{
    Break, ErrorKind, LeasePhase, LockOptions, LossReason, MultiLockGuard, ReleaseOutcome, Store,
};
use leaselock_test_support::bucket::{Bucket, FailKind, RequestOutcome, Verb};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{ManualClock, eventually};
use leaselock_test_support::exclusion::ExclusionChecker;
use leaselock_test_support::loss::loss_of;
use leaselock_test_support::on_every_store;
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::world::World;
use proto::record::Record;

const SECOND: Duration = Duration::from_secs(1);
/// Generous, because test hosts can be slow and busy.
const LONG: Duration = Duration::from_secs(60);

on_every_store!(
    opposite_orders_do_not_deadlock,
    busy_lock_leaves_the_others_free,
    loss_of_one_lock_ends_the_whole_guard,
    fence_of_one_lock_fails_after_the_loss_of_another,
    waiter_acquires_all_locks,
    shutdown_releases_all_locks,
);

async fn acquire(store: &Store, names: &[&str]) -> MultiLockGuard {
    store.lock_all(names.iter().copied()).acquire().await.expect("acquires")
}

async fn state(store: &Store, name: &str) -> LockState {
    store.lock(name).inspect().await.expect("reads").state
}

async fn opposite_orders_do_not_deadlock(test_store: TestStore) {
    let (a, b) = (ExclusionChecker::new(), ExclusionChecker::new());
    let orders = [["a", "b"], ["b", "a"], ["a", "b"], ["b", "a"]];
    let tasks = orders.into_iter().map(|names| {
        let (test_store, a, b) = (&test_store, a.clone(), b.clone());
        async move {
            let store = test_store.open().await;
            for _ in 0..3 {
                let all = store.lock_all(names).acquire_timeout(LONG).await;
                let all = all.expect("does not deadlock");
                let inside = (
                    a.enter(all.token("a").expect("is among them").get()),
                    b.enter(all.token("b").expect("is among them").get()),
                );
                tokio::task::yield_now().await;
                assert!(all.is_held());
                drop(inside);
                assert_eq!(all.release().await.expect("releases"), ReleaseOutcome::Released);
            }
        }
    });
    join_all(tasks).await;
    assert_eq!((a.assert_clean().entries, b.assert_clean().entries), (12, 12));
}

async fn busy_lock_leaves_the_others_free(test_store: TestStore) {
    let (here, elsewhere) = (test_store.open().await, test_store.open().await);
    let other = elsewhere.lock("b").owner("them").acquire().await.expect("acquires");
    let all = here.lock_all(["c", "b", "a"]).owner("us").note("together");
    let info = all.try_acquire().await.expect_busy();
    assert_eq!((info.name.as_str(), info.holders[0].id), ("b", other.id()));
    assert_eq!(info.holders[0].owner.label, "them");
    // "a" was acquired and then released. So was "c", which is tried at the same time as "b".
    assert_eq!(state(&elsewhere, "a").await, LockState::Free);
    assert_eq!(state(&elsewhere, "c").await, LockState::Free);
    let earlier = elsewhere.lock("a").inspect().await.expect("reads").token.expect("was taken");
    all.acquire_timeout(SECOND / 2).await.expect_busy();
    assert_eq!(state(&elsewhere, "a").await, LockState::Free);

    other.release().await.expect("releases");
    let guard = all.try_acquire().await.expect("all are free");
    assert!(guard.token("a").expect("is among them") > earlier);
    assert_eq!(guard.token("d"), None);
    let tokens = guard.tokens();
    assert_eq!(tokens.keys().copied().collect::<Vec<_>>(), ["a", "b", "c"]);
    for (name, token) in tokens {
        let info = elsewhere.lock(name).inspect().await.expect("reads");
        assert_eq!((info.state, info.holders[0].token), (LockState::Held, token));
        assert_eq!(info.holders[0].owner.label, "us");
        assert_eq!(info.holders[0].owner.note.as_deref(), Some("together"));
    }
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    for name in ["a", "b", "c"] {
        assert_eq!(state(&elsewhere, name).await, LockState::Free, "{name}");
    }
}

async fn loss_of_one_lock_ends_the_whole_guard(test_store: TestStore) {
    let (here, elsewhere) = (test_store.open().await, test_store.open().await);
    let guard = acquire(&here, &["a", "b", "c"]).await;
    let lost = tokio::spawn(guard.lost());
    let order = Break::expecting(guard.token("b").expect("is among them")).by("ops");
    elsewhere.lock("b").break_lease(order).await.expect("breaks");
    guard.confirm().await.expect_err("finds the break");
    let reason = tokio::time::timeout(LONG, lost).await.expect("in time").expect("no panic");
    assert_eq!(reason, LossReason::Broken { by: Some("ops".into()), reason: None });
    assert!(!guard.is_held());
    assert_eq!(guard.remaining(), Duration::ZERO);
    let ended = guard.run(std::future::pending::<()>()).await.expect_err("is lost");
    assert_eq!(ended.kind(), ErrorKind::Lost);
    // The caller's work may still be winding down, so "a" stays held until the guard is released.
    assert_eq!(state(&elsewhere, "a").await, LockState::Held);
    assert_eq!(loss_of(guard.release().await), reason);
    let free = elsewhere.lock_all(["a", "b", "c"]).acquire_timeout(LONG).await;
    assert!(free.acquired().is_some());
}

async fn fence_of_one_lock_fails_after_the_loss_of_another(test_store: TestStore) {
    let (here, elsewhere) = (test_store.open().await, test_store.open().await);
    let guard = acquire(&here, &["a", "b"]).await;
    let objects = here.objects();
    assert!(guard.fence("c", &objects).is_none());
    let fence = guard.fence("a", &objects).expect("is among them");
    assert_eq!(Some(fence.token()), guard.token("a"));
    fence.put_fenced("table", "[1]").await.expect("writes");
    elsewhere.lock("b").break_lease(Break::force()).await.expect("breaks");
    guard.confirm().await.expect_err("finds the break");
    tokio::time::timeout(LONG, guard.lost()).await.expect("in time");
    let refused = fence.claim("other").await.expect_err("the other lock is lost");
    assert_eq!(refused.kind(), ErrorKind::Lost);
}

async fn waiter_acquires_all_locks(test_store: TestStore) {
    let holder = acquire(&test_store.open().await, &["a", "b"]).await;
    let tokens: Vec<_> = holder.tokens().into_values().collect();
    let store = test_store.open().await;
    let waiter = tokio::spawn(async move {
        let guard = store.lock_all(["b", "a"]).acquire().await.expect("waits");
        guard.tokens().into_values().collect::<Vec<_>>()
    });
    tokio::time::sleep(SECOND / 5).await;
    assert!(!waiter.is_finished());
    holder.release().await.expect("releases");
    let later = tokio::time::timeout(LONG, waiter).await.expect("in time").expect("no panic");
    assert!(later[0] > tokens[0] && later[1] > tokens[1]);
}

async fn shutdown_releases_all_locks(test_store: TestStore) {
    let store = test_store.open().await;
    let guard = acquire(&store, &["a", "b"]).await;
    let report = tokio::time::timeout(LONG, store.shutdown()).await.expect("ends in time");
    assert_eq!((report.released, report.unconfirmed), (2, 0));
    assert!(!guard.is_held());
    assert!(guard.lost().now_or_never().is_none(), "it was released, not lost");
    let other = test_store.open().await;
    for name in ["a", "b"] {
        assert_eq!(state(&other, name).await, LockState::Free, "{name}");
    }
    let refused = store.lock_all(["a"]).acquire().await.expect_err("is shut down");
    assert_eq!(refused.kind(), ErrorKind::ShutDown);
}

// --------------------------------------------------------- with a manual clock and injected faults

fn new_world() -> World<ManualClock> {
    World::manual().ignoring(".leaselock").with_stopped_store_clock()
}

/// Logs every write from now on, as `+key` if it leaves the lock held and `-key` if it leaves it
/// free.
fn log_writes(world: &World<ManualClock>) -> Arc<Mutex<Vec<String>>> {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&seen);
    world.bucket.on_put(move |path, _, body: &[u8]| {
        let record = Record::decode(&Bytes::copy_from_slice(body)).expect("is a record");
        let sign = if record.holders.is_empty() { '-' } else { '+' };
        log.lock().expect("no panic").push(format!("{sign}{path}"));
    });
    seen
}

/// Drains the log. Releases happen in no particular order, so consecutive releases are sorted.
fn written(seen: &Mutex<Vec<String>>) -> Vec<String> {
    let mut writes = std::mem::take(&mut *seen.lock().expect("no panic"));
    writes.split_mut(|write| write.starts_with('+')).for_each(<[_]>::sort);
    writes
}

#[tokio::test]
async fn locks_are_acquired_by_name_and_released_together() {
    let world = new_world();
    let store = world.process().await;
    let writes = log_writes(&world);
    let all = store.lock_all(["c", "a", "b", "a"]);
    assert_eq!(all.names().collect::<Vec<_>>(), ["a", "b", "c"]);
    let guard = all.acquire().await.expect("acquires");
    assert_eq!(written(&writes), ["+a.lock", "+b.lock", "+c.lock"]);
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    assert_eq!(written(&writes), ["-a.lock", "-b.lock", "-c.lock"]);

    drop(all.acquire().await.expect("acquires"));
    world.clock.pass(SECOND).await;
    assert_eq!(written(&writes)[3..], ["-a.lock", "-b.lock", "-c.lock"]);
}

#[tokio::test]
async fn acquired_locks_are_released_if_a_later_one_is_held() {
    let world = new_world();
    let other = world.process().await.lock("c").acquire().await.expect("acquires");
    let writes = log_writes(&world);
    let all = world.process().await.lock_all(["a", "b", "c", "d"]);
    let info = all.try_acquire().await.expect_busy();
    assert_eq!(info.name, "c");
    assert_eq!(
        written(&writes),
        ["+a.lock", "+b.lock", "+d.lock", "-a.lock", "-b.lock", "-d.lock"]
    );
    drop(other);
}

#[tokio::test]
async fn waiter_holds_no_lock_after_the_one_that_it_waits_for() {
    let world = new_world();
    let store = world.process().await;
    let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let c = store.lock("c").acquire().await.expect("acquires");
    let g = store.lock("g").acquire().await.expect("acquires");
    let all = world.process().await.lock_all(names);
    let waiting = tokio::spawn(async move { all.acquire().await });
    let held = async || {
        let states = join_all(names.map(|name| state(&store, name))).await;
        let held = names.into_iter().zip(states).filter(|(_, state)| *state == LockState::Held);
        held.map(|(name, _)| name).collect::<String>()
    };

    world.clock.pass(SECOND).await;
    assert_eq!(held().await, "abcg");
    assert_eq!(state(&store, "d").await, LockState::Free, "it was tried, and given back");
    c.release().await.expect("releases");
    world.clock.pass(SECOND).await;
    assert_eq!(held().await, "abcdefg");
    g.release().await.expect("releases");

    let guard = world.clock.passing(waiting).await.expect("no panic").expect("acquires");
    assert_eq!(guard.guards().iter().map(|guard| guard.name()).collect::<Vec<_>>(), names);
    assert!(guard.is_held());
}

#[tokio::test]
async fn locks_that_are_given_back_do_not_hide_how_the_hold_before_has_ended() {
    let world = new_world();
    let store = world.process().await;
    for name in ["a", "c"] {
        let guard = store.lock(name).acquire().await.expect("acquires");
        guard.mark_failed("the disk is full");
        guard.release().await.expect("releases");
    }
    let _held = store.lock("b").acquire().await.expect("acquires");

    // The call releases "c" before it starts waiting, and "a" when it is cancelled.
    let all = world.process().await.lock_all(["a", "b", "c"]);
    let waiting = tokio::spawn(async move { all.acquire().await.map(drop) });
    world.clock.pass(SECOND).await;
    waiting.abort();
    world.clock.pass(SECOND).await;

    for name in ["a", "c"] {
        let guard = store.lock(name).try_acquire().await.expect("is free");
        assert_eq!(guard.previous().map(|hold| hold.ended), Some(EndReason::Failed), "{name}");
    }
}

#[tokio::test]
async fn denied_lock_fails_the_call_although_an_earlier_one_is_busy() {
    let world = new_world();
    let store = world.process().await;
    let _held = store.lock("b").acquire().await.expect("acquires");
    let all = world.process().await.lock_all(["a", "b", "c", "d"]);
    world.bucket.on_request(|request| match (request.verb, request.key.as_ref()) {
        (Verb::Put, "c.lock") => RequestOutcome::DENIED,
        _ => RequestOutcome::Plain,
    });

    let error = world.clock.passing(all.acquire_timeout(LONG)).await.expect_err("is denied");
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
    for name in ["a", "d"] {
        assert_eq!(state(&store, name).await, LockState::Free, "{name}");
    }
}

#[tokio::test]
async fn outage_of_one_lock_is_tolerated_until_the_timeout_and_no_longer() {
    for (outage, limit) in [(20 * SECOND, LONG), (LONG, 2 * SECOND)] {
        let world = new_world();
        let all = world.process().await.lock_all(["a", "b", "c", "d"]);
        let (clock, began) = (world.clock.clone(), world.clock.now());
        world.bucket.on_request(move |request| {
            let is_lost = request.key.as_ref() == "c.lock" && clock.now().since(began) < outage;
            if is_lost { RequestOutcome::Lost } else { RequestOutcome::Plain }
        });

        let outcome = world.clock.passing(all.acquire_timeout(limit)).await;
        let expected = if outage < limit { Ok(()) } else { Err(ErrorKind::Unavailable) };
        assert_eq!(outcome.map(drop).map_err(|error| error.kind()), expected);
        let took = world.clock.now().since(began);
        assert!(took < limit + 5 * SECOND, "{took:?}");
    }
}

#[tokio::test]
async fn fair_call_does_not_overtake_the_waiter_of_a_lock_that_it_only_tries() {
    let world = new_world();
    let own = Bucket::new(world.bucket.as_store());
    let holder = world.process_on(&own).await;
    let held = holder.lock("b").acquire().await.expect("acquires");
    let lock = world.process().await.lock("b").fair();
    let earlier = tokio::spawn(async move { lock.acquire().await });
    world.clock.pass(5 * SECOND).await;
    // The holder can't list the queue, so its release admits no waiter and leaves the lock free.
    own.deny_lists();
    held.release().await.expect("releases");
    assert_eq!(state(&world.process().await, "b").await, LockState::Free);

    let all = world.process().await.lock_all(["a", "b", "c"]).options(LockOptions::new().fair());
    let later = tokio::spawn(async move { all.acquire().await });
    world.clock.pass(2 * SECOND).await;
    assert!(earlier.is_finished() && !later.is_finished());
    earlier.await.expect("no panic").expect("acquires").release().await.expect("releases");
    assert!(world.clock.passing(later).await.expect("no panic").expect("acquires").is_held());
}

#[tokio::test]
async fn invalid_names_are_refused_without_a_request() {
    let world = new_world();
    let store = world.process().await;
    let none = store.lock_all([""; 0]).acquire().await.expect_err("nothing to lock");
    assert_eq!(none.kind(), ErrorKind::InvalidOptions);
    let bad = store.lock_all(["a", "b//c"]).acquire().await.expect_err("no name");
    assert_eq!(bad.kind(), ErrorKind::InvalidName);
    let short = store.lock_all(["a"]).ttl(SECOND / 2).acquire().await.expect_err("too short");
    assert_eq!(short.kind(), ErrorKind::InvalidOptions);
    assert_eq!(world.bucket.counts().total(), 0);
}

#[tokio::test]
async fn timeout_covers_all_locks_together() {
    let world = new_world();
    let store = world.process().await;
    let a = store.lock("a").acquire().await.expect("acquires");
    let _b = store.lock("b").acquire().await.expect("acquires");
    let begun = world.clock.now();
    let all = world.process().await.lock_all(["a", "b"]);
    let waiting = all.acquire_timeout(10 * SECOND);
    let waiting = async {
        let (waited, ()) = tokio::join!(waiting, async {
            world.clock.sleep_until(begun.boot.plus(6 * SECOND)).await;
            a.release().await.expect("releases");
        });
        waited
    };
    let info = world.clock.passing(waiting).await.expect_busy();
    assert_eq!(info.name, "b");
    let took = world.clock.now().since(begun);
    assert!((10 * SECOND..12 * SECOND).contains(&took), "{took:?}");
}

#[tokio::test]
async fn lock_lost_while_waiting_for_another_is_acquired_again() {
    let world = new_world();
    let store = world.process().await;
    let held = store.lock("b").acquire().await.expect("acquires");
    let all = world.process().await.lock_all(["a", "b"]);
    let waiting = tokio::spawn(async move { all.acquire().await });
    world.clock.pass(SECOND).await;
    let taken = store.lock("a").inspect().await.expect("reads").holders[0].token;
    store.lock("a").break_lease(Break::expecting(taken)).await.expect("breaks");
    // The next renewal discovers the break, and the library then reacquires the lock.
    world.clock.pass(15 * SECOND).await;
    let again = store.lock("a").inspect().await.expect("reads").holders[0].token;
    assert!(again > taken);
    assert!(!waiting.is_finished());
    held.release().await.expect("releases");
    let guard = world.clock.passing(waiting).await.expect("no panic").expect("acquires");
    assert_eq!(guard.token("a"), Some(again));
    assert!(guard.is_held());
}

#[tokio::test]
async fn cancelled_waiter_releases_its_locks() {
    let world = new_world();
    let store = world.process().await;
    let _held = store.lock("c").acquire().await.expect("acquires");
    let writes = log_writes(&world);
    let all = world.process().await.lock_all(["a", "b", "c"]);
    let waiting = tokio::spawn(async move { all.acquire().await.map(drop) });
    world.clock.pass(SECOND).await;
    assert_eq!(written(&writes), ["+a.lock", "+b.lock"]);
    waiting.abort();
    world.clock.pass(SECOND).await;
    assert_eq!(written(&writes), ["-a.lock", "-b.lock"]);
}

#[tokio::test]
async fn maximum_hold_starts_when_all_locks_are_held() {
    let world = new_world();
    let store = world.process().await;
    let held = store.lock("b").acquire().await.expect("acquires");
    let all = world
        .process()
        .await
        .lock_all(["a", "b"])
        .options(LockOptions::new().max_hold(20 * SECOND));
    let waiting = tokio::spawn(async move { all.acquire().await });
    world.clock.pass(25 * SECOND).await;
    held.release().await.expect("releases");
    let guard = world.clock.passing(waiting).await.expect("no panic").expect("acquires");
    world.clock.pass(19 * SECOND).await;
    assert!(guard.is_held());
    world.clock.pass(SECOND).await;
    assert!(!guard.is_held());
    assert_eq!(guard.lost().await, LossReason::MaxHold);
    let next = store.lock_all(["a", "b"]);
    assert!(world.clock.passing(next.acquire()).await.expect("takes over").is_held());
}

#[tokio::test]
async fn locks_are_renewed_and_expire_together() {
    let world = new_world();
    let store = world.process().await;
    let guard = store.lock_all(["a", "b"]).acquire().await.expect("acquires");
    let mut watch = guard.watch();
    world.clock.pass(60 * SECOND).await;
    assert!(guard.is_held());
    assert!(watch.changed().await.renewals >= 4);
    world.bucket.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
    // Renewals fail from here on, so the earlier of the two deadlines is fixed.
    let left = guard.remaining();
    assert!(left > 15 * SECOND, "{left:?}");
    world.clock.pass(left - 11 * SECOND).await;
    assert!(guard.is_held());
    assert!(guard.at_risk().now_or_never().is_some());
    world.clock.pass(10 * SECOND).await;
    assert!(guard.is_held());
    world.clock.pass(SECOND).await;
    assert!(!guard.is_held());
    let phase = watch.status().phase;
    assert_matches!(phase, LeasePhase::Lost(LossReason::Unreachable { .. }));
}

#[tokio::test]
async fn other_locks_of_a_lost_guard_stay_until_it_is_dropped() {
    let world = new_world();
    let store = world.process().await;
    let guard = store.lock_all(["a", "b"]).acquire().await.expect("acquires");
    let mut watch = guard.watch();
    store.lock("a").break_lease(Break::force()).await.expect("breaks");
    world.clock.pass(12 * SECOND).await;
    assert!(!guard.is_held());
    assert_matches!(watch.changed().await.phase, LeasePhase::Lost(_));
    world.clock.pass(30 * SECOND).await;
    assert!(watch.changed().now_or_never().is_none(), "the end is the last change");
    assert_eq!(state(&store, "b").await, LockState::Held);
    drop(guard);
    world.clock.pass(SECOND).await;
    assert_eq!(state(&store, "b").await, LockState::Free);
}

#[tokio::test]
async fn guard_dropped_outside_any_runtime_is_released() {
    let world = new_world();
    let store = Store::from_object_store(world.bucket.as_store())
        .check_preconditions(false)
        .open()
        .await
        .expect("opens");
    let guard = store.lock_all(["a", "b"]).acquire().await.expect("acquires");
    std::thread::spawn(move || drop(guard)).join().expect("no panic");
    for name in ["a", "b"] {
        eventually("it is released", || world.record(name).holders.is_empty()).await;
        let attempt = world.process().await.lock(name).try_acquire().await;
        assert!(!attempt.is_busy(), "{name}");
    }
}
