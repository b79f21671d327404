//! Tests clocks that stop, jump or are wrong, and how often a waiter asks for the store's time.

#![allow(clippy::disallowed_methods, reason = "waits in real time, with generous bounds")]

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use leaselock::clock::{Clock, ClockReading, SystemClock};
use leaselock::{ErrorKind, LossReason, ReleaseOutcome, Store};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{HookedClock, ManualClock, run_ready_tasks};
use leaselock_test_support::loss::loss_of;
use leaselock_test_support::proxy::draw;

use crate::crowd::under_ticket;
use crate::manual_time::{SECOND, TTL, acquire, is_held, new_lock, new_world};
use crate::real_time::{LONG, on};

const DAY_IN_MICROS: i64 = 86_400_000_000;

/// Hazard H7.
#[tokio::test]
async fn process_knows_after_a_freeze_that_its_lease_is_over() {
    let world = new_world();
    let guard = acquire(&world).await;
    assert!(guard.is_held());
    // Freeze the process: time passes, but none of its tasks run.
    world.clock.advance(TTL);
    assert!(!guard.is_held());
    assert_eq!(guard.remaining(), Duration::ZERO);
    assert_eq!(loss_of(guard.release().await), LossReason::Expired);
}

/// Hazard H7.
#[tokio::test]
async fn wall_clock_ends_the_lease_if_the_monotonic_clock_froze() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.clock.move_wall(27_000_000);
    assert!(!guard.is_held());
}

/// The driver task reads both clocks once a second, but that alone would be too late for a short
/// lease.
///
/// Hazard H7.
#[tokio::test]
async fn loss_is_reported_in_time_if_the_monotonic_clock_lags() {
    let world = new_world();
    let lock = new_lock(&world).await.ttl(4 * SECOND).auto_renew(false);
    let guard = lock.acquire().await.expect("acquires");
    let mut lost = Box::pin(guard.lost());
    run_ready_tasks().await;
    world.clock.move_wall(1_500_000);
    world.clock.pass(SECOND).await;
    world.clock.advance(Duration::from_millis(1_090));
    run_ready_tasks().await;
    assert!((&mut lost).now_or_never().is_none(), "3.59 of 3.6 s have passed");
    world.clock.advance(Duration::from_millis(10));
    run_ready_tasks().await;
    assert_eq!(lost.now_or_never(), Some(LossReason::Expired));
}

/// Hazard H8.
#[tokio::test]
async fn wall_clock_set_back_does_not_change_a_lease() {
    let world = new_world();
    let lock = new_lock(&world).await.auto_renew(false);
    let guard = lock.acquire().await.expect("acquires");
    world.clock.move_wall(-DAY_IN_MICROS);
    world.clock.pass(Duration::from_secs(26)).await;
    assert!(guard.is_held());
    world.clock.pass(SECOND).await;
    assert!(!guard.is_held(), "0.9 of the TTL have passed");
}

/// Hazard H8.
#[tokio::test]
async fn contender_ignores_its_own_wall_clock() {
    let world = new_world();
    let guard = acquire(&world).await;
    for jump in [DAY_IN_MICROS, -DAY_IN_MICROS, -DAY_IN_MICROS] {
        let elsewhere = ManualClock::new();
        elsewhere.move_wall(jump);
        let other =
            world.process_with_clock(&elsewhere).await.lock("x").ttl(TTL).store_clock(false);
        assert!(is_held(&other).await);
    }
    assert!(guard.is_held());
}

/// Returns a clock that often reads the wall time later than the boot time, like a thread that is
/// preempted between the two reads.
fn interrupted_clock() -> HookedClock {
    let readings = AtomicU64::new(0);
    HookedClock::new(&SystemClock, move |reading| {
        if draw(1, readings.fetch_add(1, Ordering::Relaxed)).is_multiple_of(2) {
            std::thread::sleep(Duration::from_millis(2));
        }
        ClockReading { wall: SystemClock.now().wall, ..reading }
    })
}

/// The library stops trusting the store's clock if front ends disagree. A local pause must not be
/// mistaken for such a disagreement.
///
/// Hazard H24.
#[tokio::test]
async fn pause_between_two_clock_reads_keeps_the_store_clock_trusted() {
    let store = Store::builder("memory:///").clock(Arc::new(interrupted_clock()));
    let store = store.open().await.expect("opens");
    let guard = store.lock("x").acquire().await.expect("acquires");
    for _ in 0..20 {
        let info = store.lock("x").inspect().await.expect("is readable");
        assert!(info.holders[0].remaining.is_some(), "the store's clock is still trusted");
    }
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
}

/// The host is suspended while the lock's first write is in flight.
#[tokio::test]
async fn lease_that_begins_too_late_is_reported_as_unavailable() {
    let slept = Arc::new(Mutex::new(Duration::ZERO));
    let ahead = Arc::clone(&slept);
    let clock = HookedClock::new(&SystemClock, move |now| {
        let ahead = *ahead.lock().expect("no panic");
        ClockReading { boot: now.boot.plus(ahead), wall: now.wall.plus(ahead) }
    });
    let objects = Bucket::in_memory().ignoring(".leaselock/time");
    let store = on(&objects).clock(Arc::new(clock)).open().await.expect("opens");
    let failing = objects.clone();
    objects.on_put(move |_, _, _| {
        *slept.lock().expect("no panic") = Duration::from_hours(1);
        // Fail later writes, so that the next read happens before this write is cleaned up.
        failing.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
    });
    let tried = tokio::time::timeout(LONG, store.semaphore("x", 1).permits(1).try_acquire()).await;
    let error = tried.expect("does not hang").expect_err("finds its own expired entry");
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
}

#[tokio::test]
async fn waiter_for_a_lock_under_a_ticket_does_not_probe_the_store_clock() {
    let ttl = Duration::from_secs(2);
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory().ignoring(".ticket"));
    objects.stamp_by(&clock);
    let store = clock.process(objects.as_store()).open().await.expect("opens");
    let other = clock.process(objects.as_store()).open().await.expect("opens");
    let _held = under_ticket(store.rwlock("x").reader().ttl(ttl)).await;
    clock.pass(ttl * 5).await;
    objects.reset();
    let waited = clock.passing(other.rwlock("x").ttl(ttl).writer().acquire_timeout(ttl * 2)).await;
    assert!(waited.is_busy());
    let counts = objects.counts();
    assert_eq!((counts.creates, counts.deletes), (0, 0), "probes: {counts:?}");
}

#[tokio::test]
async fn waiter_whose_wall_clock_is_ahead_rarely_probes_the_store_clock() {
    let (objects, clock, ahead) =
        (Bucket::in_memory().ignoring("/queue/"), ManualClock::new(), ManualClock::new());
    objects.stamp_by(&clock);
    ahead.move_wall(3_600_000_000);
    let holder = clock.process(objects.as_store()).open().await.expect("opens");
    let waiter = ahead.process(objects.as_store()).open().await.expect("opens");
    let _held = holder.lock("x").ttl(Duration::from_mins(10)).acquire().await.expect("acquires");
    objects.reset();
    let lock = waiter.lock("x");
    let waited = tokio::spawn(async move { lock.acquire_timeout(Duration::from_secs(50)).await });
    while !waited.is_finished() {
        clock.advance(Duration::from_millis(100));
        ahead.pass(Duration::from_millis(100)).await;
    }
    assert!(waited.await.expect("no panic").is_busy());
    assert_eq!(objects.counts().deletes, 2, "one probe in 30 s: {:?}", objects.counts());
}
