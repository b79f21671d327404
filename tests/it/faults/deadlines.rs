//! Tests that a lease lasts until its deadline and no longer, whatever happens to its requests.

use std::assert_matches;
use std::time::Duration;

use leaselock::{ErrorKind, LeasePhase, LossReason};
use leaselock_test_support::bucket::FailKind;
use leaselock_test_support::busy::BusyResult;

use crate::manual_time::{SECOND, TTL, acquire, new_lock, new_world};

/// Hazard H11.
#[tokio::test]
async fn answer_after_the_deadline_does_not_revive_the_lease() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.clock.pass(SECOND).await;
    world.bucket.hold_put_answers();
    let (renewed, ()) = tokio::join!(guard.renew(), async {
        world.bucket.wait_for_held(1).await;
        // Move only the wall clock, so that no request times out.
        world.clock.move_wall(i64::try_from(guard.remaining().as_micros()).expect("fits"));
        assert!(!guard.is_held());
        world.bucket.release_puts();
    });
    assert!(!guard.is_held());
    assert_eq!(renewed.expect_err("is too late").kind(), ErrorKind::Lost);
}

/// Hazard H11.
#[tokio::test]
async fn lease_is_lost_at_its_deadline_while_a_renewal_hangs() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.bucket.hold_put_answers();
    world.bucket.fail_gets(true);
    let lost = tokio::spawn(guard.lost());
    let mut warned = false;
    // Renewals are applied, but their responses don't arrive, so the old deadline still applies.
    for _ in 0..53 {
        world.clock.pass(SECOND / 2).await;
        warned |= guard.watch().status().phase == LeasePhase::AtRisk;
        assert!(guard.is_held());
    }
    assert!(warned, "the warning comes before the loss");
    world.clock.pass(SECOND).await;
    assert!(!guard.is_held());
    let lost = lost.await.expect("no panic");
    assert_matches!(lost, LossReason::Unreachable { .. }, "{lost}");
    // Late responses don't revive the lease.
    world.bucket.release_puts();
    world.bucket.fail_gets(false);
    world.clock.pass(SECOND).await;
    assert!(!guard.is_held());
}

#[tokio::test]
async fn a_lost_holder_never_writes_again() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.clock.advance(TTL);
    assert!(!guard.is_held());
    let before = world.bucket.counts().writes();
    world.clock.pass(TTL).await;
    drop(guard);
    world.clock.pass(TTL).await;
    assert_eq!(world.bucket.counts().writes(), before);
}

/// Hazard H13.
#[tokio::test]
async fn lease_survives_errors_that_end_before_its_deadline() {
    let world = new_world();
    let guard = acquire(&world).await;
    // Fail more puts than a single renewal will retry.
    world.bucket.fail_next_puts(5, FailKind::BeforeGeneric);
    world.clock.pass(Duration::from_secs(20)).await;
    assert!(guard.is_held());
    assert!(guard.watch().status().renewals >= 1);
    assert_eq!(guard.watch().status().phase, LeasePhase::Held);
}

/// Hazard H13.
#[tokio::test]
async fn outage_ends_the_lease_at_its_deadline_with_its_reason() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.bucket.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
    world.clock.pass(Duration::from_secs(28)).await;
    let lost = guard.lost().await;
    assert_matches!(lost, LossReason::Unreachable { .. }, "{lost}");
}

/// Hazard H17.
#[tokio::test]
async fn lease_ends_at_its_maximum_hold() {
    let world = new_world();
    let lock = new_lock(&world).await.max_hold(Duration::from_secs(100));
    let guard = lock.acquire().await.expect("acquires");
    world.clock.pass(Duration::from_secs(99)).await;
    assert!(guard.is_held());
    assert!(guard.remaining() <= SECOND);
    world.clock.pass(SECOND).await;
    assert_eq!(guard.lost().await, LossReason::MaxHold);
}

/// Hazard H20.
#[tokio::test]
async fn lease_survives_requests_that_fail_for_16_seconds() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.bucket.fail_next_puts(3, FailKind::BeforeGeneric);
    world.bucket.fail_gets(true);
    world.clock.pass(Duration::from_secs(16)).await;
    world.bucket.fail_gets(false);
    world.clock.pass(Duration::from_secs(12)).await;
    assert!(guard.is_held());
}

#[tokio::test]
async fn acquisition_that_outlasts_its_lease_is_renewed_before_its_guard() {
    let world = new_world();
    let lock = new_lock(&world).await;
    world.bucket.hold_put_answers();
    let acquiring = tokio::spawn(async move { lock.acquire_timeout(TTL * 4).await });
    world.bucket.wait_for_held(1).await;
    // Freeze the process for longer than the lease that it just wrote.
    world.clock.advance(TTL + SECOND);
    world.bucket.release_puts();
    let guard = world.clock.passing(acquiring).await.expect("no panic").acquired();
    let guard = guard.expect("is free");
    assert!(guard.remaining() > Duration::from_secs(20), "not the stale lease");
    let holders = new_lock(&world).await.inspect().await.expect("reads").holders;
    assert_eq!((holders[0].id, holders[0].renewals), (guard.id(), 1));
}
