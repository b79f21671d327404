//! Tests resuming, releasing and losing detached leases, which outlive the process that acquired
//! them, and what they cost.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use leaselock::inspect::LockState;
use leaselock::{
    Break, DetachedLease, Error, ErrorKind, HolderId, Lock, LossReason, Payload, ReleaseOutcome,
};
use leaselock_test_support::bucket::{Counts, FailKind};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{ManualClock, eventually, run_ready_tasks};
use leaselock_test_support::on_every_store;
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::timing::SHORT_TTL;
use leaselock_test_support::world::World;
use object_store::ObjectStoreExt;

const TTL: Duration = Duration::from_secs(30);
const SECOND: Duration = Duration::from_secs(1);

on_every_store!(
    detached_lease_passes_from_process_to_process,
    resumed_lease_excludes_others_beyond_its_first_ttl,
    force_released_lease_cannot_be_resumed,
);

async fn detached_lease_passes_from_process_to_process(test_store: TestStore) {
    let lock = test_store.open().await.lock("x").auto_renew(false);
    let detached = lock.acquire().await.expect("free").detach().await.expect("is held");
    let second = test_store.open().await.lock("x");
    assert!(second.try_acquire().await.is_busy(), "it is still held");
    let guard = second.resume(detached.holder).await.expect("is in the record");
    assert_eq!((guard.token(), guard.id()), (detached.token, detached.holder));
    assert!(guard.is_held());
    guard.renew().await.expect("renews");
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);

    let detached = lock.acquire().await.expect("free").detach().await.expect("is held");
    test_store
        .open()
        .await
        .lock("x")
        .release_detached(detached.holder)
        .await
        .expect("is in the record");
    let next = second.acquire().await.expect("free");
    assert!(next.token() > detached.token);
    next.release().await.expect("releases");
}

async fn resumed_lease_excludes_others_beyond_its_first_ttl(test_store: TestStore) {
    let lock = test_store.open().await.lock("x").ttl(SHORT_TTL).auto_renew(false);
    let detached = lock.acquire().await.expect("free").detach().await.expect("is held");
    let guard =
        test_store.open().await.lock("x").resume(detached.holder).await.expect("is in the record");
    let other = test_store.open().await.lock("x");
    // Wait for longer than the TTL. The driver task must keep renewing the resumed lease.
    let waited = other.acquire_timeout(SHORT_TTL * 5 / 4).await;
    assert!(waited.is_busy(), "two holders");
    assert!(guard.is_held());
    guard.release().await.expect("releases");
}

async fn force_released_lease_cannot_be_resumed(test_store: TestStore) {
    let lock = test_store.open().await.lock("x").auto_renew(false);
    let detached = lock.acquire().await.expect("free").detach().await.expect("is held");
    let order = Break::expecting(detached.token).by("ops").reason("stuck");
    lock.break_lease(order).await.expect("is held");
    for error in [
        lock.resume(detached.holder).await.map(drop).expect_err("is broken"),
        lock.release_detached(detached.holder).await.expect_err("is broken"),
    ] {
        assert_eq!(error.kind(), ErrorKind::Lost);
        assert!(error.message().contains("broken by ops: stuck"), "{error}");
    }
}

fn new_world() -> World<ManualClock> {
    World::manual().ignoring(".leaselock").with_stopped_store_clock()
}

/// Returns the lock `x` as seen from a new process.
async fn new_lock(world: &World<ManualClock>) -> Lock {
    let store = world.process().await;
    store.lock("x").auto_renew(false)
}

/// Acquires and detaches a lease in another process.
async fn detached_lease(world: &World<ManualClock>) -> DetachedLease {
    let guard = new_lock(world).await.ttl(TTL).acquire().await.expect("free");
    let detached = guard.detach().await.expect("is held");
    world.bucket.reset();
    detached
}

fn renewals_of(world: &World<ManualClock>, holder: HolderId) -> Option<u64> {
    world.record("x").entry(holder).map(|lease| lease.renewals)
}

async fn resume_error(world: &World<ManualClock>, holder: HolderId) -> Error {
    new_lock(world).await.resume(holder).await.map(drop).expect_err("cannot be resumed")
}

async fn is_free(world: &World<ManualClock>) -> bool {
    new_lock(world).await.inspect().await.expect("reads").state == LockState::Free
}

#[tokio::test]
async fn detach_costs_nothing_and_resume_one_read_and_one_write() {
    let world = new_world();
    let guard = new_lock(&world).await.acquire().await.expect("free");
    world.bucket.reset();
    let detached = guard.detach().await.expect("is held");
    assert_eq!(world.bucket.counts(), Counts::default());
    let guard = new_lock(&world).await.resume(detached.holder).await.expect("is in the record");
    let once = Counts { gets: 1, updates: 1, ..Counts::default() };
    assert_eq!(world.bucket.counts(), once);
    let detached = guard.detach().await.expect("is held");
    world.bucket.reset();
    new_lock(&world).await.release_detached(detached.holder).await.expect("is in the record");
    assert_eq!(world.bucket.counts(), once);
    assert!(is_free(&world).await);
}

#[tokio::test]
async fn resumed_lease_is_measured_from_before_its_write() {
    let world = new_world();
    let detached = detached_lease(&world).await;
    world.bucket.hold_put_answers();
    let lock = new_lock(&world).await;
    let resuming = tokio::spawn(async move { lock.resume(detached.holder).await });
    world.bucket.wait_for_held(1).await;
    world.clock.pass(SECOND).await;
    world.bucket.release_puts();
    let guard = resuming.await.expect("no panic").expect("is in the record");
    assert_eq!(guard.remaining(), TTL / 10 * 9 - SECOND);
}

#[tokio::test]
async fn detached_lease_is_not_renewed() {
    let world = new_world();
    let store = world.process().await;
    let lock = store.lock("x").ttl(TTL).local_handoff(false);
    let guard = lock.acquire().await.expect("free");
    let detached = guard.detach().await.expect("is held");
    assert_eq!((detached.name.as_str(), detached.ttl), ("x", TTL));
    world.clock.pass(2 * TTL).await;
    assert_eq!(renewals_of(&world, detached.holder), Some(0));
    // Shutting down the process that detached the lease doesn't release it.
    store.shutdown().await;
    assert_eq!(renewals_of(&world, detached.holder), Some(0));
}

#[tokio::test]
async fn expired_lease_can_be_resumed_until_it_is_taken_over() {
    let world = new_world();
    let detached = detached_lease(&world).await;
    world.clock.advance(10 * TTL);
    let guard =
        new_lock(&world).await.resume(detached.holder).await.expect("is still in the record");
    assert!(guard.remaining() > TTL / 2);
    assert_eq!(guard.token(), detached.token);
    world.clock.advance(TTL);
    assert!(!guard.is_held(), "the TTL is that of the record");
}

#[tokio::test]
async fn resume_after_a_takeover_fails_and_changes_nothing() {
    let world = new_world();
    let detached = detached_lease(&world).await;
    world.clock.advance(2 * TTL);
    let lock = new_lock(&world).await;
    let next = world.clock.passing(lock.acquire()).await.expect("has expired");
    let before = world.record("x");
    let error = resume_error(&world, detached.holder).await;
    assert_eq!(error.kind(), ErrorKind::Lost);
    assert!(error.message().contains(&next.token().to_string()), "{error}");
    let error =
        new_lock(&world).await.release_detached(detached.holder).await.expect_err("is lost");
    assert_eq!(error.kind(), ErrorKind::Lost);
    assert_eq!(world.record("x"), before);
    assert!(next.is_held());
}

#[tokio::test]
async fn released_lease_cannot_be_resumed_and_a_second_release_succeeds() {
    let world = new_world();
    let detached = detached_lease(&world).await;
    for _ in 0..2 {
        new_lock(&world).await.release_detached(detached.holder).await.expect("is no error");
    }
    let error = resume_error(&world, detached.holder).await;
    assert_eq!(error.kind(), ErrorKind::Lost);
    assert!(error.message().contains("released"), "{error}");
    world.raw.delete(&"x.lock".into()).await.expect("is there");
    let error = resume_error(&world, detached.holder).await;
    assert!(error.message().contains("deleted"), "{error}");
    assert_eq!(error.kind(), ErrorKind::Lost);
}

/// A failed `resume` neither holds the lease nor releases it.
#[tokio::test]
async fn failed_resume_leaves_the_lease_in_the_record() {
    for kind in [FailKind::BeforeGeneric, FailKind::BeforeDenied] {
        let world = new_world();
        let detached = detached_lease(&world).await;
        world.bucket.fail_next_puts(100, kind);
        let lock = new_lock(&world).await;
        let resumed = world.clock.passing(lock.resume(detached.holder)).await;
        resumed.map(drop).expect_err("nothing was written");
        run_ready_tasks().await;
        world.bucket.fail_next_puts(0, kind);
        assert_eq!(renewals_of(&world, detached.holder), Some(0));
        let guard =
            new_lock(&world).await.resume(detached.holder).await.expect("is still in the record");
        assert_eq!(guard.token(), detached.token);
        guard.release().await.expect("releases");
    }
}

/// A holder recognises its own renewal (hazard H1).
#[tokio::test]
async fn renewal_without_a_response_is_recognised() {
    for kind in [FailKind::AfterGeneric, FailKind::AfterPrecondition] {
        let world = new_world();
        let detached = detached_lease(&world).await;
        world.bucket.fail_next_puts(1, kind);
        let lock = new_lock(&world).await;
        let guard =
            world.clock.passing(lock.resume(detached.holder)).await.expect("has been applied");
        assert_eq!(renewals_of(&world, detached.holder), Some(1));
        guard.renew().await.expect("continues from that renewal");
        assert_eq!(renewals_of(&world, detached.holder), Some(2));
        guard.release().await.expect("releases");
    }
}

/// A dropped `resume` neither releases the lease nor gets in the way of the next call, however late
/// its renewal is applied.
#[tokio::test]
async fn dropped_resume_leaves_the_lease_in_the_record() {
    let world = new_world();
    let detached = detached_lease(&world).await;
    world.bucket.hold_put_answers();
    let lock = new_lock(&world).await;
    let mut resuming = Box::pin(lock.resume(detached.holder));
    assert!(resuming.as_mut().now_or_never().is_none());
    world.bucket.wait_for_held(1).await;
    drop(resuming);
    world.bucket.release_puts();
    run_ready_tasks().await;
    assert_eq!(renewals_of(&world, detached.holder), Some(1));
    assert!(!is_free(&world).await, "the dropped call released it");
    let guard = new_lock(&world).await.resume(detached.holder).await.expect("is in the record");
    guard.release().await.expect("releases");
    assert!(is_free(&world).await);
}

/// The dropped call's renewal arrives late and is rejected. Retrying it would end the guard that
/// the next call returned.
#[tokio::test]
async fn dropped_resume_does_not_renew_a_lease_that_was_resumed_since() {
    let world = new_world();
    let detached = detached_lease(&world).await;
    world.bucket.hold_puts();
    let lock = new_lock(&world).await;
    let mut resuming = Box::pin(lock.resume(detached.holder));
    assert!(resuming.as_mut().now_or_never().is_none());
    world.bucket.wait_for_held(1).await;
    drop(resuming);
    let other = world.clock.process(Arc::clone(&world.raw) as _).open().await.expect("opens");
    let guard = other.lock("x").resume(detached.holder).await.expect("is in the record");
    world.bucket.release_puts();
    run_ready_tasks().await;
    assert_eq!(renewals_of(&world, detached.holder), Some(1));
    guard.renew().await.expect("is its own");
}

/// Time spent waiting for the response counts against the lease, and `resume` never returns a guard
/// for an expired lease.
#[tokio::test]
async fn resume_fails_when_the_response_is_later_than_the_lease() {
    let world = new_world();
    let detached = detached_lease(&world).await;
    world.bucket.hold_put_answers();
    let lock = new_lock(&world).await;
    let mut resuming = Box::pin(lock.resume(detached.holder));
    assert!(resuming.as_mut().now_or_never().is_none());
    world.bucket.wait_for_held(1).await;
    // Move only the wall clock, so that no request times out.
    world.clock.move_wall(i64::try_from(TTL.as_micros()).expect("fits"));
    world.bucket.release_puts();
    let error = resuming.await.map(drop).expect_err("has expired");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    run_ready_tasks().await;
    assert!(!is_free(&world).await, "another process can still resume it");
}

/// If two processes resume the same lease, the first finds out on its next write (hazard H22).
#[tokio::test]
async fn second_resume_ends_the_first_one() {
    let world = new_world();
    let detached = detached_lease(&world).await;
    let first = new_lock(&world).await.resume(detached.holder).await.expect("is in the record");
    let second = new_lock(&world).await.resume(detached.holder).await.expect("is in the record");
    world.clock.advance(SECOND);
    assert_eq!(first.renew().await.expect_err("is the other's").kind(), ErrorKind::Lost);
    assert_eq!(first.lost().await, LossReason::Cloned);
    drop(first);
    run_ready_tasks().await;
    assert!(second.is_held());
    second.renew().await.expect("is its own");
    second.release().await.expect("releases");
}

/// A lease has at most one write in flight, so no renewal can land after `detach` (hazard H12).
#[tokio::test]
async fn detach_waits_for_the_current_write() {
    let world = new_world();
    let guard = new_lock(&world).await.acquire().await.expect("free");
    world.bucket.hold_puts();
    let mut renewing = Box::pin(guard.renew());
    assert!(renewing.as_mut().now_or_never().is_none());
    world.bucket.wait_for_held(1).await;
    drop(renewing);
    // The second renewal queues behind the first.
    assert!(guard.renew().now_or_never().is_none());
    let holder = guard.id();
    let mut detaching = Box::pin(guard.detach());
    assert!(detaching.as_mut().now_or_never().is_none(), "a write is in progress");
    world.bucket.release_puts();
    let detached = detaching.await.expect("is held");
    run_ready_tasks().await;
    let renewals = renewals_of(&world, holder);
    world.bucket.reset();
    run_ready_tasks().await;
    assert_eq!((renewals_of(&world, holder), world.bucket.counts().writes()), (renewals, 0));
    let guard = new_lock(&world).await.resume(detached.holder).await.expect("is in the record");
    guard.release().await.expect("releases");
}

#[tokio::test]
async fn dropped_detach_releases_the_lease() {
    let world = new_world();
    let guard = new_lock(&world).await.acquire().await.expect("free");
    world.bucket.hold_puts();
    assert!(guard.renew().now_or_never().is_none());
    world.bucket.wait_for_held(1).await;
    assert!(guard.detach().now_or_never().is_none());
    world.bucket.release_puts();
    eventually("the lease is released", || world.record("x").holders.is_empty()).await;
}

#[tokio::test]
async fn expired_lease_cannot_be_detached() {
    let world = new_world();
    let guard = new_lock(&world).await.ttl(TTL).acquire().await.expect("free");
    world.clock.advance(TTL);
    assert_eq!(guard.detach().await.expect_err("has expired").kind(), ErrorKind::Lost);
}

/// Only a lease with a single guard can be detached.
#[tokio::test]
async fn shared_lease_is_released_instead_of_detached() {
    let world = new_world();
    let store = world.process().await;
    let guard = store.lock("x").acquire().await.expect("free");
    let holder = guard.id();
    let error = guard.detach().await.expect_err("is shared");
    assert_eq!(error.kind(), ErrorKind::InvalidOptions);
    assert!(error.message().contains("auto_renew(false)"), "{error}");
    eventually("the lease is released", || world.record("x").entry(holder).is_none()).await;
}

#[tokio::test]
async fn lease_under_a_ticket_is_neither_resumed_nor_released_by_its_id() {
    let world = new_world();
    let first = new_lock(&world).await.acquire().await.expect("free");
    let store = world.process().await;
    let waiting = tokio::spawn(async move { store.lock("x").fair().acquire().await });
    world.clock.pass(Duration::from_secs(1)).await;
    first.release().await.expect("releases");
    let guard = world.clock.passing(waiting).await.expect("no panic").expect("is admitted");

    for error in [
        resume_error(&world, guard.id()).await,
        new_lock(&world).await.release_detached(guard.id()).await.expect_err("is under a ticket"),
    ] {
        assert_eq!(error.kind(), ErrorKind::InvalidOptions);
        assert!(error.message().contains("ticket"), "{error}");
    }
    assert!(guard.is_held());
    guard.renew().await.expect("is unchanged");
}

#[tokio::test]
async fn resume_refuses_another_ttl_and_sets_the_payload() {
    let world = new_world();
    let detached = detached_lease(&world).await;
    let lock = new_lock(&world).await;
    let error =
        lock.clone().ttl(2 * TTL).resume(detached.holder).await.map(drop).expect_err("differs");
    assert_eq!(error.kind(), ErrorKind::InvalidOptions);
    assert!(error.message().contains("30s") && error.message().contains("60s"), "{error}");
    assert_eq!(renewals_of(&world, detached.holder), Some(0));
    let payload = Payload::from_json_str("{\"step\": 2}").expect("is JSON");
    let resuming = lock.ttl(TTL).payload(payload.clone());
    let guard = resuming.resume(detached.holder).await.expect("is in the record");
    assert_eq!(world.record("x").payload, Some(payload));
    guard.release().await.expect("releases");
}

#[tokio::test]
async fn resume_refuses_another_kind_of_record() {
    let world = new_world();
    let store = world.process().await;
    store.rwlock("x").reader().with(async |_| Ok::<_, Error>(())).await.expect("is free");
    let holder = HolderId::from_random(1);
    let lock = new_lock(&world).await;
    for error in [
        lock.resume(holder).await.map(drop).expect_err("is no plain lock"),
        lock.release_detached(holder).await.expect_err("is no plain lock"),
    ] {
        assert_eq!(error.kind(), ErrorKind::WrongKind);
    }
}

#[tokio::test]
async fn next_waiter_follows_the_release_of_a_detached_lease() {
    let world = new_world();
    let detached = detached_lease(&world).await;
    let store = world.process().await;
    let waiter = store.lock("x").ttl(TTL).fair();
    let waiting = tokio::spawn(async move { waiter.acquire().await });
    eventually("the waiter is in the queue", || world.record("x").wanted_since.is_some()).await;
    new_lock(&world).await.release_detached(detached.holder).await.expect("is in the record");
    assert!(new_lock(&world).await.try_acquire().await.is_busy(), "the waiter comes first");
    let guard = world.clock.passing(waiting).await.expect("no panic").expect("acquires");
    assert!(guard.token() > detached.token);
}
