//! Tests renewals after the deadline, which are meant for a supervisor that has stopped the work.

use std::assert_matches;
use std::time::Duration;

use leaselock::clock::Clock;
use leaselock::{LeasePhase, Lock, LockGuard, LossReason, ReleaseOutcome, Store};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use leaselock_test_support::loss::loss_of;

use crate::crowd::under_ticket;

const TTL: Duration = Duration::from_secs(30);
const SECOND: Duration = Duration::from_secs(1);

async fn process(objects: &Bucket, clock: &ManualClock) -> Store {
    clock.process(objects.as_store()).late_renewals(true).open().await.expect("opens")
}

/// Returns a reader under a ticket, or a holder with its own lease.
async fn holder_of(is_under_ticket: bool) -> (Bucket, ManualClock, LockGuard) {
    if !is_under_ticket {
        return holder(|lock| lock).await;
    }
    let (objects, clock) = (Bucket::in_memory(), ManualClock::new());
    let guard = under_ticket(process(&objects, &clock).await.rwlock("x").reader().ttl(TTL)).await;
    // A ticket can only be renewed late if it has first been renewed on time.
    clock.pass(TTL / 2).await;
    (objects, clock, guard)
}

async fn holder(with: impl Fn(Lock) -> Lock) -> (Bucket, ManualClock, LockGuard) {
    let (objects, clock) = (Bucket::in_memory(), ManualClock::new());
    let lock = process(&objects, &clock).await.lock("x").ttl(TTL).store_clock(false);
    let guard = with(lock).acquire().await.expect("acquires");
    (objects, clock, guard)
}

/// Hazard H41.
#[tokio::test]
async fn only_an_acknowledged_renewal_makes_an_overdue_lease_held() {
    for is_under_ticket in [false, true] {
        let (objects, clock, guard) = holder_of(is_under_ticket).await;
        objects.hold_puts();
        clock.advance(100 * TTL);
        clock.pass(TTL).await;
        assert!(!guard.is_held() && guard.remaining().is_zero());
        assert_eq!(guard.watch().status().phase, LeasePhase::Overdue);
        objects.release_puts();
        clock.pass(10 * SECOND).await;
        assert!(guard.is_held());
        assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    }
}

/// Hazard H41.
#[tokio::test]
async fn lease_is_lost_if_another_holder_came_and_went() {
    for is_under_ticket in [false, true] {
        let (objects, clock, guard) = holder_of(is_under_ticket).await;
        let awake = ManualClock::new();
        let store = process(&objects, &awake).await;
        let rival = if is_under_ticket { store.rwlock("x").writer() } else { store.lock("x") };
        let other = awake.passing(rival.store_clock(false).acquire()).await.expect("acquires");
        other.release().await.expect("releases");
        clock.advance(3 * TTL);
        clock.pass(SECOND).await;
        assert_matches!(guard.watch().status().phase, LeasePhase::Lost(_));
    }
}

#[tokio::test]
async fn sleep_that_only_the_wall_clock_counts_is_followed_by_a_renewal() {
    let (_objects, clock, guard) = holder(|lock| lock).await;
    clock.move_wall(3_600_000_000);
    assert!(!guard.is_held());
    clock.pass(2 * SECOND).await;
    assert!(guard.is_held());
}

#[tokio::test]
async fn release_of_an_overdue_lease_reports_its_loss() {
    let (_objects, clock, guard) = holder(|lock| lock).await;
    clock.advance(TTL);
    assert_eq!(loss_of(guard.release().await), LossReason::Expired);
}

#[tokio::test]
async fn maximum_hold_stays_final() {
    let (_objects, clock, guard) = holder(|lock| lock.max_hold(TTL)).await;
    assert!(guard.watch().status().renews_late);
    clock.pass(TTL / 2).await;
    assert!(!guard.watch().status().renews_late);
    clock.pass(TTL).await;
    assert_eq!(guard.watch().status().phase, LeasePhase::Lost(LossReason::MaxHold));
}

#[tokio::test]
async fn wall_clock_that_is_set_back_does_not_make_an_overdue_lease_held() {
    for is_under_ticket in [false, true] {
        let (objects, clock, guard) = holder_of(is_under_ticket).await;
        objects.hold_puts();
        clock.move_wall(40_000_000);
        assert!(!guard.is_held());

        clock.move_wall(-30_000_000);
        assert!(!guard.is_held() && guard.remaining().is_zero());
        assert!(guard.watch().status().boot_deadline <= clock.now().boot.since_origin());

        objects.release_puts();
        clock.pass(TTL / 2).await;
        assert!(guard.is_held());
    }
}

/// The renewal was applied before the pause, so another holder may have acquired the lock since.
#[tokio::test]
async fn answer_from_before_a_pause_does_not_count_after_the_wall_clock_was_set_back() {
    for is_under_ticket in [false, true] {
        let (objects, clock, guard) = holder_of(is_under_ticket).await;
        objects.hold_put_answers();
        clock.passing(objects.wait_for_held(1)).await;
        let renewals = guard.watch().status().renewals;
        clock.move_wall(40_000_000);
        assert!(!guard.is_held());

        clock.move_wall(-20_000_000);
        objects.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
        objects.release_puts();
        run_ready_tasks().await;
        assert_eq!(guard.watch().status().renewals, renewals + 1);
        assert!(!guard.is_held());

        objects.fail_next_puts(0, FailKind::BeforeGeneric);
        clock.pass(TTL / 2).await;
        assert!(guard.is_held());
    }
}
