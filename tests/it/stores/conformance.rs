//! Runs the same tests on every store, because the guarantees must not depend on the store. Each
//! emulator uses its cloud's profile.

#![allow(clippy::disallowed_methods, reason = "waits in real time, with generous bounds")]

use std::assert_matches;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt};
use leaselock::inspect::LockState;
use leaselock::{
    Break, Error, ErrorKind, LockGuard, LossReason, Payload, ReleaseOutcome, Store, TaskRuntime,
};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::ManualClock;
use leaselock_test_support::exclusion::ExclusionChecker;
use leaselock_test_support::loss::loss_of;
use leaselock_test_support::on_every_store;
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::timing::SHORT_TTL;

/// Long enough for a slow, busy host.
const LONG: Duration = Duration::from_secs(60);

on_every_store!(
    as_in_clouds:
    tasks_exclude_each_other_and_tokens_rise,
    crashed_holder_is_replaced_by_a_waiter,
    crashed_holder_is_replaced_by_the_stores_clock,
    renewal_keeps_a_lease_beyond_its_ttl,
    released_lock_is_free_at_once_with_a_larger_token,
    a_dropped_guard_frees_the_lock,
    acquire_timeout_ends_after_its_limit,
    waiter_acquires_a_released_lock,
    a_dropped_acquire_leaves_no_lock_behind,
    forced_release_notifies_the_holder,
    unreadable_records_count_as_held,
    deleted_record_ends_the_lease_and_tokens_still_rise,
    unreadable_record_ends_the_lease,
    payload_is_visible_to_others_and_outlives_its_holder,
    locks_are_listed_by_prefix,
    lease_without_auto_renewal_lasts_while_it_is_renewed,
    shutdown_releases_every_lock,
    with_holds_the_lock_while_work_runs,
);

async fn acquire(store: &Store, name: &str) -> LockGuard {
    store.lock(name).acquire().await.expect("acquires")
}

/// Acquires the lock with frequent renewals, so that the holder notices a loss quickly.
async fn acquire_with_fast_renewal(test_store: &TestStore, store: &Store, name: &str) -> LockGuard {
    store.lock(name).renew_every(test_store.fast_renewal()).acquire().await.expect("acquires")
}

/// Opens the store with a manual clock, so that no request times out and no lease ends while the
/// store stalls. The downside is that a failed request is never retried, because its backoff never
/// ends.
async fn open_with_clock(test_store: &TestStore, clock: &ManualClock) -> Store {
    let builder = test_store.builder().clock(Arc::new(clock.clone()));
    builder.runtime(TaskRuntime::Current).open().await.expect("opens")
}

async fn is_busy(store: &Store, name: &str) -> bool {
    match store.lock(name).try_acquire().await.acquired() {
        None => true,
        Some(guard) => {
            assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
            false
        }
    }
}

/// Simulates a crash by leaking the guard, so that the test neither renews nor releases its lease.
fn crash(guard: LockGuard) {
    std::mem::forget(guard);
}

async fn tasks_exclude_each_other_and_tokens_rise(test_store: TestStore) {
    let checker = Arc::new(ExclusionChecker::new());
    let racers = 8;
    let rounds = 5;
    let tasks: Vec<_> = futures::stream::iter(0..racers)
        .then(|_| test_store.open())
        .map(|store| {
            let checker = Arc::clone(&checker);
            tokio::spawn(async move {
                for _ in 0..rounds {
                    let guard = store.lock("contended").acquire().await.expect("acquires");
                    let inside = checker.enter(guard.token().get());
                    tokio::task::yield_now().await;
                    assert!(guard.is_held());
                    drop(inside);
                    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
                }
            })
        })
        .collect()
        .await;
    for task in tasks {
        task.await.expect("no panic");
    }
    assert_eq!(checker.assert_clean().entries, (racers * rounds) as u64);
}

async fn crashed_holder_is_replaced_by_a_waiter(test_store: TestStore) {
    let crashed = test_store
        .open()
        .await
        .lock("x")
        .ttl(test_store.expiring_ttl())
        .auto_renew(false)
        .acquire()
        .await
        .expect("free");
    let token = crashed.token();
    crash(crashed);
    let lock = test_store.open().await.lock("x").store_clock(false);
    let info = lock.try_acquire().await.expect_busy();
    assert_eq!(info.holders[0].token, token);
    let guard = lock.acquire_timeout(LONG).await.expect("takes over");
    assert!(guard.token() > token);
    let info = lock.inspect().await.expect("reads");
    assert_eq!(info.history.last().expect("has a history").ended.as_str(), "expired");
    assert_eq!(info.history.last().expect("has a history").token, token);
}

async fn crashed_holder_is_replaced_by_the_stores_clock(test_store: TestStore) {
    let began = Instant::now();
    let crashed = test_store
        .open()
        .await
        .lock("x")
        .ttl(test_store.expiring_ttl())
        .auto_renew(false)
        .acquire()
        .await
        .expect("free");
    crash(crashed);
    // Make each attempt from a new `Store` that has never read the record, so that none can take
    // over by observing it.
    let guard = loop {
        let newcomer = test_store.open().await;
        if let Some(guard) = newcomer.lock("x").try_acquire().await.acquired() {
            break guard;
        }
        assert!(began.elapsed() < LONG, "no new store acquires the lock");
        pause(Duration::from_millis(100)).await;
    };
    assert!(began.elapsed() >= test_store.expiring_ttl(), "the lease has ended too early");
    assert!(guard.is_held());
}

async fn renewal_keeps_a_lease_beyond_its_ttl(test_store: TestStore) {
    let clock = ManualClock::new();
    let lock = open_with_clock(&test_store, &clock).await.lock("x").ttl(SHORT_TTL);
    let guard = lock.acquire().await.expect("acquires");
    // Without renewals, this contender would see the record unchanged for a TTL, and take over.
    let contender = open_with_clock(&test_store, &clock).await.lock("x").store_clock(false);
    let before = contender.try_acquire().await.expect_busy();

    let mut watch = guard.watch();
    for renewals in 1..=4 {
        // Some stores timestamp writes in whole seconds, or accept only one write per second.
        pause(Duration::from_secs(1)).await;
        // A renewal is due after a third of the TTL plus jitter, so this step triggers exactly one.
        clock.advance(SHORT_TTL * 2 / 5);
        while watch.status().renewals < renewals {
            tokio::time::timeout(LONG, watch.changed()).await.expect("renews");
        }
        assert_eq!(contender.try_acquire().await.expect_busy().holders[0].id, guard.id());
    }
    assert!(guard.is_held());

    // Renewals must advance this timestamp, because contenders that trust the store's clock count
    // the TTL from it.
    let after = contender.inspect().await.expect("reads");
    assert!(after.last_modified.expect("is dated") > before.last_modified.expect("is dated"));

    pause(test_store.write_interval()).await;
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
}

async fn released_lock_is_free_at_once_with_a_larger_token(test_store: TestStore) {
    let first = acquire(&test_store.open().await, "x").await;
    let token = first.token();
    assert!(is_busy(&test_store.open().await, "x").await);
    assert_eq!(first.release().await.expect("releases"), ReleaseOutcome::Released);
    let second = test_store.open().await.lock("x").try_acquire().await;
    assert!(second.expect("free at once").token() > token);
}

async fn a_dropped_guard_frees_the_lock(test_store: TestStore) {
    let store = test_store.open().await;
    drop(acquire(&store, "x").await);
    let lock = test_store.open().await.lock("x").store_clock(false);
    let guard = lock.acquire_timeout(LONG).await.expect("acquires");
    let history = lock.inspect().await.expect("reads").history;
    assert_eq!(history.last().expect("has a history").ended.as_str(), "released");
    drop(guard);
}

async fn acquire_timeout_ends_after_its_limit(test_store: TestStore) {
    let guard = acquire(&test_store.open().await, "x").await;
    let lock = test_store.open().await.lock("x");
    let waited = lock.acquire_timeout(Duration::from_millis(300)).await;
    let info = waited.expect_busy();
    assert_eq!(info.holders[0].id, guard.id());
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
}

async fn waiter_acquires_a_released_lock(test_store: TestStore) {
    let guard = acquire(&test_store.open().await, "x").await;
    let token = guard.token();
    let lock = test_store.open().await.lock("x");
    let waiter = tokio::spawn(async move { lock.acquire_timeout(LONG).await });
    pause(Duration::from_millis(200)).await;
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    let guard = waiter.await.expect("no panic").expect("acquires");
    assert!(guard.token() > token);
}

async fn a_dropped_acquire_leaves_no_lock_behind(test_store: TestStore) {
    // Drop the calls after 0, 1, 2 … ms, so as to hit them before, during and after each request.
    let store = test_store.open().await;
    let names: Vec<_> = (0..12).map(|number| format!("dropped/{number}")).collect();
    for (number, name) in names.iter().enumerate() {
        let lock = store.lock(name);
        let acquire = lock.acquire();
        tokio::select! {
            biased;
            () = pause(Duration::from_millis(number as u64)) => {}
            guard = acquire => drop(guard.expect("acquires")),
        }
    }
    store.shutdown().await;
    let observer = test_store.open().await;
    for name in names {
        let state = observer.lock(&name).inspect().await.expect("reads").state;
        assert_matches!(state, LockState::Absent | LockState::Free, "{name} is {state}");
    }
}

async fn forced_release_notifies_the_holder(test_store: TestStore) {
    let store = test_store.open().await;
    let error = store.lock("x").break_lease(Break::force()).await.expect_err("is not held");
    assert_eq!(error.kind(), ErrorKind::NotHeld);
    let guard = acquire_with_fast_renewal(&test_store, &store, "x").await;
    let operator = test_store.open().await.lock("x");
    let wrong = "7".parse().expect("a token");
    let refused = operator.break_lease(Break::expecting(wrong)).await.expect_err("another token");
    assert_eq!(refused.kind(), ErrorKind::TokenMismatch);
    assert!(guard.is_held());
    let order = Break::expecting(guard.token()).reason("stuck").by("ops");
    let broken = operator.break_lease(order).await.expect("breaks");
    assert_eq!(broken.holder.expect("has a holder").id, guard.id());
    assert_eq!(broken.token, guard.token());
    let reason = tokio::time::timeout(LONG, guard.lost()).await.expect("is notified");
    let (by, text) = (Some("ops".to_owned()), Some("stuck".to_owned()));
    assert_eq!(reason, LossReason::Broken { by, reason: text });
    assert_eq!(loss_of(guard.release().await), reason);
    let next = operator.try_acquire().await.expect("free");
    assert!(next.token() > broken.token);
}

async fn unreadable_records_count_as_held(test_store: TestStore) {
    let store = test_store.open().await;
    for (name, body) in [
        ("torn", &b"{\"format\": 1, \"kind\": \"lo"[..]),
        ("newer", b"{\"format\": 2, \"kind\": \"lock\", \"news\": true}"),
        ("huge", &[b' '; 70_000]),
        ("empty", b""),
    ] {
        test_store.put(&format!("{name}.lock"), body).await;
        let error = store.lock(name).try_acquire().await.expect_err("is unreadable");
        assert_eq!(error.kind(), ErrorKind::UnreadableRecord, "{name}: {error:?}");
        let info = store.lock(name).inspect().await.expect("reads");
        assert_eq!(info.state, LockState::Unreadable);
        assert!(info.problem.is_some());
        assert_eq!(test_store.get(&format!("{name}.lock")).await, body, "it is unchanged");
        let token = "1".parse().expect("a token");
        let without_force = store.lock(name).break_lease(Break::expecting(token)).await;
        assert_eq!(without_force.expect_err("needs force").kind(), ErrorKind::UnreadableRecord);
        assert!(store.lock(name).break_lease(Break::force()).await.expect("repairs").repaired);
        assert!(!is_busy(&store, name).await);
    }
}

async fn deleted_record_ends_the_lease_and_tokens_still_rise(test_store: TestStore) {
    let store = test_store.open().await;
    // A new record's tokens start from the store's time, which some stores report in whole seconds.
    drop(acquire(&store, "x").await);
    pause(Duration::from_millis(2100)).await;
    let guard = acquire_with_fast_renewal(&test_store, &store, "x").await;
    test_store.delete("x.lock").await;
    if test_store.recreates().await {
        guard.renew().await.expect("writes the record again");
        assert!(is_busy(&test_store.open().await, "x").await, "it has one holder");
        return;
    }
    let reason = tokio::time::timeout(LONG, guard.lost()).await.expect("is notified");
    assert_eq!(reason, LossReason::RecordDeleted);
    assert!(!guard.is_held());
    let next = test_store.open().await.lock("x").try_acquire().await;
    assert!(next.expect("free").token() > guard.token());
}

async fn unreadable_record_ends_the_lease(test_store: TestStore) {
    let store = test_store.open().await;
    let guard = acquire_with_fast_renewal(&test_store, &store, "x").await;
    test_store.put("x.lock", b"oops").await;
    let reason = tokio::time::timeout(LONG, guard.lost()).await.expect("is notified");
    assert_eq!(reason, LossReason::RecordUnreadable);
    assert_eq!(loss_of(guard.release().await), reason);
    assert_eq!(test_store.get("x.lock").await, b"oops", "it is unchanged");
}

async fn payload_is_visible_to_others_and_outlives_its_holder(test_store: TestStore) {
    let lock = test_store.open().await.lock("x");
    let payload = |text| Payload::from_json_str(text).expect("is JSON");
    let guard = lock.clone().payload(payload("{\"at\": 1}")).acquire().await.expect("acquires");
    let read = || async {
        let info = test_store.open().await.lock("x").inspect().await.expect("reads");
        info.payload.expect("is there").to_json()
    };
    assert_eq!(read().await, "{\"at\":1}");
    guard.set_payload(payload("[2]")).await.expect("renews");
    assert_eq!(read().await, "[2]");
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    drop(lock.acquire().await.expect("acquires"));
    assert_eq!(read().await, "[2]");
}

async fn locks_are_listed_by_prefix(test_store: TestStore) {
    let store = test_store.open().await;
    let names = ["etl/a", "etl/b", "etl2", "payments/42", "größe/50% off"];
    for name in names {
        drop(acquire(&store, name).await);
    }
    let held = acquire(&store, "etl/held").await;
    test_store.put("not-a-lock.txt", b"hello").await;
    let listed = async |prefix: &str| {
        let infos: Vec<_> =
            test_store.open().await.listing(prefix).records().try_collect().await.expect("lists");
        let mut names: Vec<_> = infos.into_iter().map(|info| info.name).collect();
        names.sort();
        names
    };
    assert_eq!(listed("etl/").await, ["etl/a", "etl/b", "etl/held"]);
    assert_eq!(listed("etl").await, ["etl/a", "etl/b", "etl/held", "etl2"]);
    assert_eq!(listed("").await.len(), 6);
    assert_eq!(listed("größe/5").await, ["größe/50% off"]);
    assert_eq!(listed("nothing/here").await.len(), 0);
    drop(held);
}

async fn lease_without_auto_renewal_lasts_while_it_is_renewed(test_store: TestStore) {
    let clock = ManualClock::new();
    let store = open_with_clock(&test_store, &clock).await;
    let lock = store.lock("x").ttl(SHORT_TTL).auto_renew(false);
    let guard = lock.acquire().await.expect("acquires");
    for _ in 0..4 {
        // Avoid throttling, because a throttled write would back off forever on the manual clock.
        pause(test_store.write_interval()).await;
        clock.advance(SHORT_TTL / 4);
        guard.renew().await.expect("renews");
    }
    assert!(guard.is_held());
    clock.advance(SHORT_TTL);
    let reason = tokio::time::timeout(LONG, guard.lost()).await.expect("ends");
    assert_eq!(reason, LossReason::Expired);
    assert_eq!(guard.remaining(), Duration::ZERO);
    let error = guard.renew().await.expect_err("has expired");
    assert_eq!(error.kind(), ErrorKind::Lost);
}

async fn shutdown_releases_every_lock(test_store: TestStore) {
    let store = test_store.open().await;
    let guards = [acquire(&store, "a").await, acquire(&store, "b").await];
    let waiting = store.lock("a");
    let waiter = tokio::spawn(async move { waiting.acquire().await });
    pause(Duration::from_millis(100)).await;
    let report = store.shutdown().await;
    assert_eq!((report.released, report.unconfirmed), (2, 0));
    assert!(guards.iter().all(|guard| !guard.is_held()));
    let error = waiter.await.expect("no panic").expect_err("is shut down");
    assert_eq!(error.kind(), ErrorKind::ShutDown);
    let refused = store.lock("c").acquire().await.expect_err("is shut down");
    assert_eq!(refused.kind(), ErrorKind::ShutDown);
    let other = test_store.open().await;
    assert!(!is_busy(&other, "a").await && !is_busy(&other, "b").await);
}

async fn with_holds_the_lock_while_work_runs(test_store: TestStore) {
    let store = test_store.open().await;
    let lock = store.lock("x").renew_every(test_store.fast_renewal());
    let busy_inside = lock.with(async |guard| {
        assert!(guard.is_held());
        Ok::<_, Error>(is_busy(&test_store.open().await, "x").await)
    });
    assert!(busy_inside.await.expect("acquires"));
    assert!(!is_busy(&test_store.open().await, "x").await);
    // The library drops the work as soon as the lease is lost.
    let operator = test_store.open().await.lock("x");
    let lost = lock.with(async |guard| {
        let order = Break::expecting(guard.token());
        operator.break_lease(order).await.expect("breaks");
        std::future::pending::<Result<(), Error>>().await
    });
    let error = tokio::time::timeout(LONG, lost).await.expect("ends").expect_err("is lost");
    assert_eq!(error.kind(), ErrorKind::Lost);
}

async fn pause(time: Duration) {
    tokio::time::sleep(time).await;
}
