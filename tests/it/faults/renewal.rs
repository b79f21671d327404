//! Tests a lease's first write, renewals and release, with a manual clock and injected faults.

use std::assert_matches;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use leaselock::clock::Clock;
use leaselock::inspect::LockState;
use leaselock::{ErrorKind, LeasePhase, LockGuard, LossReason, Payload, ReleaseOutcome, Store};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{HookedClock, ManualClock, eventually, run_ready_tasks};
use leaselock_test_support::loss::loss_of;
use leaselock_test_support::record::{record_in, tickets_in};
use leaselock_test_support::timing::{EXPIRING_TTL, SHORT_TTL};
use leaselock_test_support::world::World;
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use proto::types::holder::Nonce;

use crate::manual_time::{SECOND, TTL, new_lock, new_world};
use crate::real_time::{LONG, open};

async fn acquire(world: &World<ManualClock>) -> LockGuard {
    let guard = new_lock(world).await.acquire().await.expect("acquires");
    world.bucket.reset();
    guard
}

async fn acquire_without_renewal(world: &World<ManualClock>) -> LockGuard {
    let guard = new_lock(world).await.auto_renew(false).acquire().await.expect("acquires");
    world.bucket.reset();
    guard
}

async fn state(world: &World<ManualClock>) -> LockState {
    new_lock(world).await.inspect().await.expect("reads").state
}

/// Renews the holder's entry as a clone of the process would, using the same id.
fn renew_as_a_clone(raw: &InMemory) {
    let mut record = record_in(raw, "x.lock").expect("is there");
    record.holders[0].renewals += 1;
    // A clone's clock would never show exactly the same microsecond.
    record.holders[0].renewed_at = record.holders[0].renewed_at.plus(Duration::from_micros(1));
    record.nonce = Nonce::from_random(0x0c10_0000 + u128::from(record.holders[0].renewals));
    let body = record.encode().expect("is small").into();
    raw.put(&"x.lock".into(), body).now_or_never().expect("at once").expect("is written");
}

/// Rewrites the record with a new nonce, like another process's write that doesn't affect the
/// holder.
fn rewrite(raw: &InMemory, nonce: u128) {
    let mut record = record_in(raw, "x.lock").expect("is there");
    record.nonce = Nonce::from_random(nonce);
    let body = record.encode().expect("is small").into();
    raw.put(&"x.lock".into(), body).now_or_never().expect("at once").expect("is written");
}

// ---------------------------------------------------------------------------- what a guard reports

#[tokio::test]
async fn guard_reports_its_entry_in_the_record() {
    let world = new_world();
    let store = world.builder().prefix("team").open().await.expect("opens");
    let guard = store.lock("x").acquire().await.expect("acquires");
    assert_eq!(guard.name(), "x");
    let info = store.lock("x").inspect().await.expect("reads");
    assert_eq!(info.holders[0].id, guard.id());
    assert_eq!(info.holders[0].token, guard.token());
    assert_eq!(guard.run(async { 7 }).await.expect("is held"), 7);
    let payload = Payload::from_json_str("[1]").expect("is small");
    guard.set_payload(payload.clone()).await.expect("is held");
    assert_eq!(store.lock("x").inspect().await.expect("reads").payload, Some(payload));
    world.raw.head(&"team/x.lock".into()).await.expect("lies below the prefix");
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
}

#[tokio::test]
async fn dropped_guard_is_released_and_not_lost() {
    let world = new_world();
    let guard = acquire(&world).await;
    let watch = guard.watch();
    drop(guard);
    assert_eq!(watch.status().phase, LeasePhase::Released);
    eventually("it is free", || world.record("x").holders.is_empty()).await;
    assert_eq!(watch.status().phase, LeasePhase::Released);
}

#[tokio::test]
async fn work_that_outlasts_its_lease_returns_an_error() {
    let world = new_world();
    let guard = acquire_without_renewal(&world).await;
    let error = guard.run(async { world.clock.advance(TTL) }).await.expect_err("is lost");
    assert_eq!(error.kind(), ErrorKind::Lost);
    // Once the lease is lost, new work doesn't start.
    let begun = guard.run(async { unreachable!("is dropped") }).await;
    assert_eq!(begun.expect_err("is lost").kind(), ErrorKind::Lost);
}

#[tokio::test]
async fn lease_is_at_risk_after_half_its_ttl() {
    let world = new_world();
    let guard = acquire_without_renewal(&world).await;
    assert_eq!(guard.at_risk().now_or_never(), None);
    world.clock.advance(TTL / 2 - SECOND);
    assert_eq!(guard.at_risk().now_or_never(), None);
    world.clock.advance(SECOND);
    assert_eq!(guard.at_risk().now_or_never(), Some(()));
    assert!(guard.is_held());
    guard.renew().await.expect("renews");
    assert_eq!(guard.at_risk().now_or_never(), None);
    world.clock.advance(TTL);
    assert_eq!(guard.at_risk().now_or_never(), Some(()));
}

#[tokio::test]
async fn lease_ends_with_the_runtime_of_its_renewal_task() {
    let world = new_world();
    let runtime = tokio::runtime::Runtime::new().expect("starts");
    let builder = world.builder();
    let acquiring = runtime.spawn(async move {
        let store = builder.open().await.expect("opens");
        store.lock("x").acquire().await.expect("acquires")
    });
    let guard = acquiring.await.expect("no panic");
    assert!(guard.is_held());
    runtime.shutdown_background();
    assert_eq!(guard.lost().await, LossReason::DriverStopped);
    assert_eq!(guard.renew().await.expect_err("has no task").kind(), ErrorKind::Lost);
}

#[tokio::test]
async fn watch_reports_renewals_the_warning_and_the_end() {
    let world = new_world();
    let guard = acquire_without_renewal(&world).await;
    let mut watch = guard.watch();
    assert!(watch.changed().now_or_never().is_none());
    guard.renew().await.expect("renews");
    assert_eq!(watch.changed().await.renewals, 1);
    world.clock.advance(TTL / 2);
    assert_eq!(watch.status().phase, LeasePhase::AtRisk);
    assert_eq!(watch.changed().await.phase, LeasePhase::AtRisk);
    world.clock.advance(TTL);
    assert!(!guard.is_held());
    assert_eq!(watch.changed().await.phase, LeasePhase::Lost(LossReason::Expired));
    drop(guard);
    assert!(watch.changed().now_or_never().is_none(), "nothing comes after the end");
}

// ---------------------------------------------------------------------------------------- renewals

#[tokio::test]
async fn requested_renewal_is_tried_three_times() {
    let world = new_world();
    let guard = acquire_without_renewal(&world).await;
    for reads_fail in [false, true] {
        world.bucket.reset();
        world.bucket.fail_gets(reads_fail);
        world.bucket.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
        let error = world.clock.passing(guard.renew()).await.expect_err("nothing is written");
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        let counts = world.bucket.counts();
        assert_eq!((counts.updates, counts.gets), (3, 3), "one read after each write");
    }
    assert!(guard.is_held());
    world.bucket.fail_gets(false);
    world.bucket.fail_next_puts(0, FailKind::BeforeGeneric);
    guard.renew().await.expect("renews");
    assert_eq!(world.record("x").holders[0].renewals, 1);
}

#[tokio::test]
async fn denied_renewal_is_not_repeated_for_its_caller() {
    let world = new_world();
    let guard = acquire_without_renewal(&world).await;
    world.bucket.fail_next_puts(u64::MAX, FailKind::BeforeDenied);
    let error = world.clock.passing(guard.renew()).await.expect_err("is denied");
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
    assert_eq!(world.bucket.counts().updates, 1);
    world.clock.advance(TTL);
    let lost = guard.lost().await;
    assert_matches!(lost, LossReason::Denied { .. }, "{lost}");
}

#[tokio::test]
async fn renewal_of_a_lost_lease_sends_no_request() {
    let world = new_world();
    let guard = acquire_without_renewal(&world).await;
    world.clock.advance(TTL);
    assert_eq!(guard.renew().await.expect_err("is lost").kind(), ErrorKind::Lost);
    assert_eq!(world.bucket.counts().total(), 0);
}

#[tokio::test]
async fn renewals_are_a_third_of_the_ttl_apart() {
    let world = new_world();
    let times = Arc::new(Mutex::new(Vec::new()));
    let (seen, clock) = (Arc::clone(&times), world.clock.clone());
    world.bucket.on_put(move |_, _, _| seen.lock().expect("no panic").push(clock.now().boot));
    let guard = new_lock(&world).await.acquire().await.expect("acquires");
    let step = Duration::from_millis(100);
    while times.lock().expect("no panic").len() < 8 {
        world.clock.advance(step);
        run_ready_tasks().await;
    }
    assert!(guard.is_held());
    let times = times.lock().unwrap_or_else(PoisonError::into_inner);
    let apart: Vec<_> = times.windows(2).map(|pair| pair[1].since(pair[0])).collect();
    let range = Duration::from_secs(9)..=Duration::from_secs(11) + step * 10;
    assert!(apart.iter().all(|apart| range.contains(apart)), "{apart:?}");
}

/// Returns whether a lease with default settings survives an `outage` in which requests fail
/// immediately. The outage is timed from the first failed renewal, because that is the worst moment
/// for it to start.
async fn lease_survives(outage: Duration, seed: u64) -> bool {
    let world = new_world();
    let store = world.builder().seed(seed).open().await.expect("opens");
    let guard = store.lock("x").acquire().await.expect("acquires");
    let watch = guard.watch();

    world.bucket.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
    world.bucket.fail_gets(true);
    while watch.status().last_error.is_none() {
        assert!(guard.is_held(), "no renewal was tried");
        world.clock.pass(SECOND / 10).await;
    }
    world.clock.pass(outage).await;
    world.bucket.fail_next_puts(0, FailKind::BeforeGeneric);
    world.bucket.fail_gets(false);

    world.clock.pass(TTL).await;
    guard.is_held()
}

/// "Outage tolerance" in `docs/concepts/guarantees.md` promises only 14 s, even though the lease
/// has 16 s left.
#[tokio::test]
async fn backoff_shortens_the_outage_that_a_lease_survives() {
    // The manual clock advances in steps, which makes a renewal and its retry slightly late.
    let slack = SECOND / 2;
    for seed in 0..10 {
        assert!(lease_survives(SECOND * 14 - slack, seed).await, "seed {seed}");
    }

    // The lease is still held when this outage ends, but the next retry may come too late.
    for seed in 0..100 {
        if !lease_survives(SECOND * 16 - slack, seed).await {
            return;
        }
    }
    panic!("no lease was lost, so the documents could promise a longer outage");
}

/// A renewal is applied, but its response is lost. The next renewal finds it in the record.
#[tokio::test]
async fn renewal_with_a_lost_answer_is_recognised_by_the_next() {
    let world = new_world();
    let guard = acquire_without_renewal(&world).await;
    renew_with_a_lost_answer(&world, &guard).await;
    assert_eq!(world.record("x").holders[0].renewals, 1, "it has been applied");
    for renewals in 2..5 {
        guard.renew().await.expect("recognises its own");
        assert_eq!(world.record("x").holders[0].renewals, renewals);
    }
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
}

/// The renewal is applied, and then another process rewrites the record. Only after that does the
/// response arrive, reporting a conflict, as it would for a duplicated request. The record's
/// version is new, but the entry is still the holder's own (hazard H27).
#[tokio::test]
async fn renewal_with_a_lost_answer_is_recognised_in_a_rewritten_record() {
    let world = new_world();
    let guard = acquire_without_renewal(&world).await;
    world.bucket.fail_next_puts(1, FailKind::AfterPrecondition);
    world.bucket.hold_put_answers();
    let renewal = async { guard.renew().await };
    let others = async {
        world.bucket.wait_for_held(1).await;
        assert_eq!(world.record("x").holders[0].renewals, 1, "it has been applied");
        rewrite(&world.raw, 0x0123);
        world.bucket.release_puts();
    };
    let (renewed, ()) = tokio::join!(renewal, others);
    renewed.expect("recognises its own");
    assert!(guard.is_held());
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
}

async fn renew_with_a_lost_answer(world: &World<ManualClock>, guard: &LockGuard) {
    world.bucket.hold_put_answers();
    world.bucket.fail_gets(true);
    let error = world.clock.passing(guard.renew()).await.expect_err("gets no answer");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    world.bucket.release_puts();
    world.bucket.fail_gets(false);
}

/// Hazard H22.
#[tokio::test]
async fn renewal_of_a_clone_loses_the_lease() {
    let world = new_world();
    let guard = acquire_without_renewal(&world).await;
    guard.renew().await.expect("renews");
    renew_as_a_clone(&world.raw);
    assert_eq!(guard.renew().await.expect_err("is a clone's").kind(), ErrorKind::Lost);
    assert_eq!(guard.lost().await, LossReason::Cloned);
}

/// At most one of our renewals is unconfirmed at a time, so a second unknown renewal must come from
/// a clone (hazard H22).
#[tokio::test]
async fn renewal_of_a_clone_after_an_unconfirmed_one_loses_the_lease() {
    let world = new_world();
    let guard = acquire_without_renewal(&world).await;
    renew_with_a_lost_answer(&world, &guard).await;
    let (raw, writes) = (Arc::clone(&world.raw), Mutex::new(0));
    world.bucket.on_put(move |_, _, _| {
        let mut writes = writes.lock().expect("no panic");
        *writes += 1;
        // The first write conflicts with the unconfirmed renewal, and the second with the clone's
        // renewal.
        if *writes == 2 {
            renew_as_a_clone(&raw);
        }
    });
    assert_eq!(guard.renew().await.expect_err("is a clone's").kind(), ErrorKind::Lost);
    assert_eq!(guard.lost().await, LossReason::Cloned);
}

#[tokio::test]
async fn renewal_of_a_constantly_rewritten_record_gives_up() {
    let world = new_world();
    let guard = acquire_without_renewal(&world).await;
    let raw = Arc::clone(&world.raw);
    let nonces = Mutex::new(0);
    world.bucket.on_put(move |_, _, _| {
        let mut nonces = nonces.lock().expect("no panic");
        *nonces += 1;
        rewrite(&raw, *nonces);
    });
    let error = world.clock.passing(guard.renew()).await.expect_err("never the latest version");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert_eq!(world.bucket.counts().updates, 3 * 8);
    assert!(guard.is_held());
    assert_eq!(
        world.clock.passing(guard.release()).await.expect("gives up"),
        ReleaseOutcome::Unconfirmed
    );
    let releases = world.bucket.counts().updates - 3 * 8;
    assert!((8..400).contains(&releases), "with a pause after each eight: {releases}");
}

/// The expiry in the record must not be earlier than the deadline that the holder trusts.
#[tokio::test]
async fn holder_trusts_its_lease_no_longer_than_the_record_says() {
    let world = new_world();
    // Advance the clock by 10 ms on every reading, as if the process paused each time.
    let clock = world.clock.clone();
    let ticking = HookedClock::new(&world.clock, move |reading| {
        clock.advance(Duration::from_millis(10));
        reading
    });
    let store = world.process_with_clock(&ticking).await;
    let guard = store.lock("x").ttl(TTL).auto_renew(false).acquire().await.expect("acquires");
    for _ in 0..2 {
        let recorded = world.record("x").holders[0].expires_at;
        let trusted: leaselock::clock::WallTime = guard.watch().status().wall_deadline.into();
        assert!(trusted.plus(TTL / 10) <= recorded, "trusts {trusted:?}, recorded {recorded:?}");
        guard.renew().await.expect("renews");
    }
}

/// Hazard H9.
#[tokio::test]
async fn renewal_does_not_create_a_deleted_record() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.bucket.as_store().delete(&"x.lock".into()).await.expect("deletes");
    let error = guard.renew().await.expect_err("is gone");
    assert_eq!(error.kind(), ErrorKind::Lost);
    assert_eq!(guard.lost().await, LossReason::RecordDeleted);
    assert_eq!(new_lock(&world).await.inspect().await.expect("reads").state, LockState::Absent);
}

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "waits in real time, with generous bounds")]
async fn hanging_renewal_does_not_block_other_locks() {
    let (stuck, fine) = (Bucket::in_memory(), Bucket::in_memory());
    let lock = open(&stuck).await.lock("x").ttl(EXPIRING_TTL);
    let guard = lock.acquire().await.expect("acquires");
    stuck.hold_puts();
    stuck.fail_gets(true);
    tokio::time::timeout(LONG, guard.lost()).await.expect("is lost in time");
    let other = open(&fine).await.lock("y");
    let acquired = tokio::time::timeout(LONG, other.acquire()).await;
    let _guard = acquired.expect("the library's thread is not stuck").expect("acquires");
}

// ---------------------------------------------------------------------------------------- releases

#[tokio::test]
async fn refused_release_is_unconfirmed() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.bucket.fail_next_puts(u64::MAX, FailKind::BeforeNotSupported);
    let outcome = world.clock.passing(guard.release()).await.expect("is no error");
    assert_eq!(outcome, ReleaseOutcome::Unconfirmed);
    assert_eq!(world.bucket.counts().writes(), 1, "a retry would not help");
}

#[tokio::test]
async fn refused_release_of_several_locks_is_unconfirmed() {
    let world = new_world();
    let guard = world.process().await.lock_all(["a", "b"]).acquire().await.expect("acquires");
    world.bucket.fail_next_puts(1, FailKind::BeforeNotSupported);
    let outcome = world.clock.passing(guard.release()).await.expect("is no error");
    assert_eq!(outcome, ReleaseOutcome::Unconfirmed);
}

/// The release is the only thing that this caller asked for, and it can be retried.
#[tokio::test]
async fn refused_release_of_a_detached_lease_is_an_error() {
    let world = new_world();
    let lease = acquire_without_renewal(&world).await.detach().await.expect("detaches");
    let lock = new_lock(&world).await;
    world.bucket.fail_next_puts(1, FailKind::BeforeNotSupported);
    let refused = world.clock.passing(lock.release_detached(lease.holder)).await;
    assert_eq!(refused.expect_err("is refused").kind(), ErrorKind::UnfitStore);
    world.clock.passing(lock.release_detached(lease.holder)).await.expect("releases");
}

#[tokio::test]
async fn release_continues_after_a_short_outage() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.bucket.fail_next_puts(1, FailKind::AfterGeneric);
    world.bucket.fail_gets(true);
    let releasing = tokio::spawn(guard.release());
    world.clock.pass(SECOND * 5).await;
    assert!(!releasing.is_finished());
    assert!(world.bucket.counts().gets > 1, "reads again");
    world.bucket.fail_gets(false);
    let released = world.clock.passing(releasing).await.expect("no panic");
    assert_eq!(released.expect("releases"), ReleaseOutcome::Released);
    assert_eq!(new_lock(&world).await.inspect().await.expect("reads").history.len(), 1);
}

#[tokio::test]
async fn shutdown_that_runs_out_of_time_counts_every_guard() {
    let world = new_world();
    // Injected failures skip this name.
    let objects = Bucket::new(Arc::clone(&world.raw) as _).ignoring("reachable");
    let store = world.process_on(&objects).await;
    let mut guards = Vec::new();
    for name in ["a", "b", "reachable"] {
        guards.push(store.lock(name).ttl(4 * TTL).acquire().await.expect("acquires"));
    }
    objects.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);

    let report = world.clock.passing(store.shutdown()).await;

    assert_eq!((report.released, report.unconfirmed), (1, 2));
}

#[tokio::test]
async fn release_is_retried_until_the_lease_ends() {
    for reads_fail in [false, true] {
        let world = new_world();
        let guard = acquire(&world).await;
        let began = world.clock.now().boot;
        let last = Arc::new(Mutex::new(began));
        let (seen, clock) = (Arc::clone(&last), world.clock.clone());
        world.bucket.on_put(move |_, _, _| *seen.lock().expect("no panic") = clock.now().boot);
        world.bucket.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
        world.bucket.fail_gets(reads_fail);
        let released = world.clock.passing(guard.release()).await;
        assert_eq!(released.expect("gives up"), ReleaseOutcome::Unconfirmed);
        let took = world.clock.now().boot.since(began);
        assert!(took > TTL / 10 * 7 && took < TTL / 10 * 9 + SECOND, "{took:?}");
        let last = last.lock().expect("no panic").since(began);
        assert!(last < TTL / 10 * 9, "{last:?}");
        let counts = world.bucket.counts();
        assert!(counts.gets >= 10, "keeps reading: {counts:?}");
        assert!((10..60).contains(&counts.writes()), "with pauses: {counts:?}");
    }
}

/// The backoff between attempts is normally short, but a freeze can make it long (hazard H7).
#[tokio::test]
async fn process_frozen_between_two_attempts_does_not_send_the_second() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.bucket.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
    let releasing = tokio::spawn(guard.release());
    run_ready_tasks().await;
    let before = world.bucket.counts().writes();
    assert!(before >= 1);
    // Advance to the exact end of the lease.
    world.clock.advance(TTL / 10 * 9);
    let released = releasing.await.expect("no panic");
    assert_eq!(released.expect("gives up"), ReleaseOutcome::Unconfirmed);
    assert_eq!(world.bucket.counts().writes(), before);
}

#[tokio::test]
async fn release_delayed_past_the_lease_writes_nothing() {
    let world = new_world();
    let store = world.builder().without_hedging().open().await.expect("opens");
    let guard = store.lock("x").ttl(TTL).auto_renew(false).acquire().await.expect("acquires");
    world.bucket.reset();
    world.clock.advance(Duration::from_secs(24));
    world.bucket.hold_puts();
    // The driver task carries out the renewal even though its caller stops waiting.
    assert!(guard.renew().now_or_never().is_none());
    world.bucket.wait_for_held(1).await;
    let releasing = tokio::spawn(guard.release());
    world.clock.pass(Duration::from_secs(6)).await;
    let released = releasing.await.expect("no panic");
    assert_eq!(released.expect("is too late"), ReleaseOutcome::Unconfirmed);
    assert_eq!(world.bucket.counts().writes(), 1, "the renewal");
}

#[tokio::test]
async fn release_with_a_lost_answer_is_recognised_after_a_takeover() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.bucket.fail_next_puts(1, FailKind::AfterGeneric);
    world.bucket.fail_gets(true);
    let releasing = tokio::spawn(guard.release());
    run_ready_tasks().await;
    // The successor reaches the same store over a working network.
    let store = Store::from_object_store(Arc::clone(&world.raw) as _).check_preconditions(false);
    let store = store.open().await.expect("opens");
    let _successor = store.lock("x").acquire().await.expect("is free");
    world.bucket.fail_gets(false);
    let released = world.clock.passing(releasing).await.expect("no panic");
    assert_eq!(released.expect("has been applied"), ReleaseOutcome::Released);
}

#[tokio::test]
async fn release_after_a_break_reports_the_break() {
    let world = new_world();
    let guard = acquire(&world).await;
    let order = leaselock::Break::expecting(guard.token()).by("ops").reason("stuck");
    new_lock(&world).await.break_lease(order).await.expect("breaks");
    let gone = LossReason::Broken { by: Some("ops".into()), reason: Some("stuck".into()) };
    assert_eq!(loss_of(guard.release().await), gone);
}

#[tokio::test]
async fn release_without_a_readable_record_writes_nothing() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.raw.delete(&"x.lock".into()).await.expect("deletes");
    assert_eq!(loss_of(guard.release().await), LossReason::RecordDeleted);
    assert_eq!(state(&world).await, LockState::Absent);
    let guard = acquire(&world).await;
    world.raw.put(&"x.lock".into(), "nonsense".into()).await.expect("writes");
    assert_eq!(loss_of(guard.release().await), LossReason::RecordUnreadable);
}

#[tokio::test]
async fn shutdown_waits_for_the_release_of_dropped_guards() {
    let world = new_world();
    let store = world.process().await;
    let lost = store.lock("y").ttl(TTL).auto_renew(false).acquire().await.expect("acquires");
    world.clock.advance(TTL);
    assert!(!lost.is_held());
    let guard = store.lock("x").ttl(TTL).acquire().await.expect("acquires");
    world.bucket.hold_puts();
    drop(guard);
    world.bucket.wait_for_held(1).await;
    let down = tokio::spawn(async move { store.shutdown().await });
    run_ready_tasks().await;
    assert!(!down.is_finished(), "the lock is not free yet");
    world.bucket.release_puts();
    let report = down.await.expect("no panic");
    assert_eq!((report.released, report.unconfirmed), (0, 0), "nothing was left to release");
    assert!(world.record("x").holders.is_empty());
    drop(lost);
}

/// Hazard H12.
#[tokio::test]
async fn release_waits_for_the_renewal_in_flight_and_is_the_last_write() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.bucket.hold_puts();
    world.clock.advance(Duration::from_secs(11));
    world.bucket.wait_for_held(1).await;
    let releasing = tokio::spawn(guard.release());
    run_ready_tasks().await;
    assert_eq!(world.bucket.held(), 1, "one write at a time");
    world.bucket.release_puts();
    assert_eq!(releasing.await.expect("no panic").expect("releases"), ReleaseOutcome::Released);
    let after = world.bucket.counts().writes();
    world.clock.pass(TTL * 2).await;
    assert_eq!(world.bucket.counts().writes(), after, "a released holder never writes again");
}

// ------------------------------------------------------------------------------------ acquisitions

#[tokio::test]
async fn first_write_is_recognised_if_it_arrives_after_the_waiter_has_taken_a_ticket() {
    let world = new_world();
    let network = world.bucket.connect();
    let (raw, first) = (Arc::clone(&world.raw), Mutex::new(None));
    world.bucket.on_put(move |path, _, body| {
        // Apply the first write just before the second.
        if let Some(first) = first.lock().expect("no panic").replace(body.to_vec()) {
            assert_eq!(tickets_in(&raw).len(), 1);
            network.put(path, first.into()).now_or_never().expect("at once").expect("is written");
        }
    });
    world.bucket.fail_next_puts(1, FailKind::BeforeGeneric);
    let lock = new_lock(&world).await;
    let guard = world.clock.passing(lock.acquire()).await.expect("acquires");
    assert_eq!(world.bucket.counts().writes(), 2);
    assert_eq!(record_in(&world.raw, "x.lock").expect("is there").holders[0].id, guard.id());
    world.bucket.on_put(|_, _, _| {});
}

#[tokio::test]
async fn first_write_without_an_answer_is_repeated_under_the_same_id() {
    let world = new_world();
    let bodies = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&bodies);
    world.bucket.on_put(move |_, _, body| seen.lock().expect("no panic").push(body.to_vec()));
    world.bucket.fail_next_puts(1, FailKind::BeforeGeneric);
    let lock = new_lock(&world).await;
    // Use `try_acquire`, because a waiting call would join the queue and take its id from its
    // ticket.
    let guard = world.clock.passing(lock.try_acquire()).await.expect("acquires");
    let bodies = bodies.lock().expect("no panic");
    assert_eq!(bodies.len(), 2);
    // Both writes need the same id, because the first could have been applied instead of the
    // second.
    assert!(
        bodies.iter().all(|body| String::from_utf8_lossy(body).contains(&guard.id().to_string()))
    );
}

#[tokio::test]
async fn loser_of_a_race_reads_the_winner_and_writes_no_more() {
    for absent in [true, false] {
        let world = new_world();
        if !absent {
            let guard = acquire(&world).await;
            assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
        }
        world.bucket.hold_puts();
        world.bucket.reset();
        let first = new_lock(&world).await;
        let first = tokio::spawn(async move { first.try_acquire().await });
        let second = new_lock(&world).await;
        let second = tokio::spawn(async move { second.try_acquire().await });
        world.bucket.wait_for_held(2).await;
        world.bucket.release_puts();
        let first = first.await.expect("no panic").acquired();
        let second = second.await.expect("no panic").acquired();
        assert_eq!(u8::from(first.is_some()) + u8::from(second.is_some()), 1);
        let counts = world.bucket.counts();
        assert_eq!((counts.writes(), counts.gets), (2, 3), "one read each, and one of the winner");
    }
}

#[tokio::test]
async fn acquisition_that_lost_a_race_is_not_sent_again() {
    let world = new_world();
    let raw = Arc::clone(&world.raw);
    let rival = include_bytes!("../format/golden/held.json");
    world.bucket.on_put(move |_, _, _| {
        let body = rival.to_vec().into();
        raw.put(&"x.lock".into(), body).now_or_never().expect("at once").expect("is written");
    });
    world.bucket.fail_next_puts(1, FailKind::BeforeGeneric);
    let lock = new_lock(&world).await;
    assert!(lock.try_acquire().await.is_busy());
    assert_eq!(world.bucket.counts().writes(), 1);
}

#[tokio::test]
async fn record_that_would_be_too_large_is_not_written() {
    let world = new_world();
    let free = include_str!("../format/golden/free.json");
    let mut document: serde_json::Value = serde_json::from_str(free).expect("is JSON");
    document["from_the_future"] = "x".repeat((1 << 20) - 6000).into();
    let body = document.to_string().into_bytes();
    world.raw.put(&"x.lock".into(), body.clone().into()).await.expect("writes");
    let payload = Payload::from_serialize(&"y".repeat(16_000)).expect("is small");
    let lock = new_lock(&world).await;
    let error = lock.clone().payload(payload).acquire().await.expect_err("is too large");
    assert_eq!(error.kind(), ErrorKind::InvalidOptions, "{error:?}");
    assert_eq!(world.bucket.counts().writes(), 0);
    let _guard = lock.acquire().await.expect("is small enough without");
}

#[tokio::test]
async fn store_without_conditional_writes_gets_one_request() {
    let world = new_world();
    world.bucket.fail_next_puts(u64::MAX, FailKind::BeforeNotSupported);
    let lock = new_lock(&world).await;
    let error = world.clock.passing(lock.acquire()).await.expect_err("cannot");
    assert_eq!(error.kind(), ErrorKind::UnfitStore);
    assert_eq!(world.bucket.counts().writes(), 1);
}

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "waits in real time, with generous bounds")]
async fn try_acquire_ends_when_all_writes_fail() {
    let objects = Bucket::in_memory();
    let store = open(&objects).await;
    store.lock("x").acquire().await.expect("acquires").release().await.expect("releases");
    let lock = open(&objects).await.lock("x");
    objects.reset();
    objects.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
    let tried = tokio::time::timeout(LONG, lock.try_acquire()).await.expect("does not try forever");
    assert_eq!(tried.expect_err("no write works").kind(), ErrorKind::Unavailable);
    assert!(objects.counts().writes() <= 20, "no storm: {:?}", objects.counts());
}

#[tokio::test]
async fn acquire_survives_a_failed_read_of_the_store_clock() {
    let objects = Bucket::in_memory();
    let store = open(&objects).await;
    objects.fail_next_puts(1, FailKind::BeforeGeneric);
    let guard = store.lock("x").acquire().await.expect("survives a failure");
    assert!(guard.is_held());
}

// ---------------------------------------------------- a store that refuses connections for a while

/// A port that stays reserved for the whole test, even while no server is listening on it.
struct Port {
    _reserved: tokio::net::TcpSocket,
    address: std::net::SocketAddr,
}

impl Port {
    fn new() -> Self {
        let socket = reusable();
        socket.bind(([127, 0, 0, 1], 0).into()).expect("binds");
        let address = socket.local_addr().expect("is bound");
        Self { _reserved: socket, address }
    }

    fn url(&self) -> String {
        let Self { address, .. } = self;
        format!(
            "s3://locks?aws_endpoint=http://{address}&aws_allow_http=true&aws_access_key_id=a\
             &aws_secret_access_key=b"
        )
    }

    /// Serves an empty store that accepts every write, until the return value is dropped.
    fn serve(&self) -> tokio::task::JoinSet<()> {
        let socket = reusable();
        socket.bind(self.address).expect("binds");
        let listener = socket.listen(16).expect("listens");
        let mut serving = tokio::task::JoinSet::new();
        serving.spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.expect("accepts");
                answer(stream).await.expect("answers");
            }
        });
        serving
    }
}

fn reusable() -> tokio::net::TcpSocket {
    let socket = tokio::net::TcpSocket::new_v4().expect("is made");
    #[cfg(unix)]
    socket.set_reuseport(true).expect("is set");
    // On Windows, `SO_REUSEADDR` also lets two sockets share a port.
    #[cfg(windows)]
    socket.set_reuseaddr(true).expect("is set");
    socket
}

async fn answer(mut stream: tokio::net::TcpStream) -> std::io::Result<()> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut request = Vec::new();
    let body = loop {
        if let Some(end) = request.windows(4).position(|window| window == b"\r\n\r\n") {
            break end + 4;
        }
        stream.read_buf(&mut request).await?;
    };
    let head = String::from_utf8_lossy(&request[..body]).to_ascii_lowercase();
    let length = head.split("content-length: ").nth(1).and_then(|rest| rest.lines().next());
    let length: usize = length.map_or(0, |length| length.parse().expect("is a number"));
    while request.len() < body + length {
        stream.read_buf(&mut request).await?;
    }
    let status = if head.starts_with("put") { "200 OK\r\nETag: \"1\"" } else { "404 Not Found" };
    let rest = "Date: Sat, 21 Nov 2026 06:30:20 GMT\r\nContent-Length: 0\r\nConnection: close";
    stream.write_all(format!("HTTP/1.1 {status}\r\n{rest}\r\n\r\n").as_bytes()).await?;
    stream.shutdown().await
}

async fn stop(mut serving: tokio::task::JoinSet<()>) {
    serving.shutdown().await;
}

async fn acquire_at(port: &Port, ttl: Duration) -> LockGuard {
    let store = Store::builder(port.url()).check_preconditions(false);
    let lock = store.open().await.expect("opens").lock("x").ttl(ttl).auto_renew(false);
    lock.acquire().await.expect("acquires")
}

#[cfg_attr(target_os = "macos", ignore = "a reserved port does not refuse connections there")]
#[tokio::test]
async fn release_waits_until_the_store_is_back() {
    let port = Port::new();
    let serving = port.serve();
    let guard = acquire_at(&port, TTL).await;
    let watch = guard.watch();
    stop(serving).await;
    // This renewal can't have been applied, and the library doesn't retry it on the caller's
    // behalf.
    let error = guard.renew().await.expect_err("no server listens");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.message().contains("no connection"), "{error}");
    let releasing = tokio::spawn(guard.release());
    eventually("the release has begun", || watch.status().phase == LeasePhase::Released).await;
    let _serving = port.serve();
    assert_eq!(releasing.await.expect("no panic").expect("releases"), ReleaseOutcome::Released);
}

#[cfg_attr(target_os = "macos", ignore = "a reserved port does not refuse connections there")]
#[tokio::test]
async fn release_to_an_unreachable_store_is_unconfirmed() {
    let port = Port::new();
    let serving = port.serve();
    let guard = acquire_at(&port, SHORT_TTL).await;
    stop(serving).await;
    assert_eq!(guard.release().await.expect("gives up"), ReleaseOutcome::Unconfirmed);
}
