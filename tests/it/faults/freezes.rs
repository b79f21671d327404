//! Tests a process that is frozen whenever it's idle, like a serverless function between
//! invocations.

use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use leaselock::inspect::LockState;
use leaselock::{ErrorKind, Lock};
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use leaselock_test_support::world::World;
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};

const TTL: Duration = Duration::from_secs(30);

/// Returns a one-permit semaphore in a new process.
async fn semaphore(clock: &ManualClock, objects: &Bucket) -> Lock {
    let store = clock.process(objects.as_store()).open().await.expect("opens");
    store.semaphore("api", 1).permits(1).ttl(TTL)
}

/// Returns how many times the metrics have counted a lease as lost or at risk.
fn alarms(snapshotter: &Snapshotter) -> u64 {
    let mut alarms = 0;
    for (key, _, _, value) in snapshotter.snapshot().into_vec() {
        let is_alarm =
            matches!(key.key().name(), "leaselock_lost_total" | "leaselock_at_risk_total");
        if is_alarm && let DebugValue::Counter(count) = value {
            alarms += count;
        }
    }
    alarms
}

#[tokio::test]
async fn freeze_after_a_release_raises_no_alarm() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    let (api, other) = (semaphore(&clock, &objects).await, semaphore(&clock, &objects).await);

    // Make the process wait in the queue, so that it has a ticket. The ticket must not outlive the
    // release.
    let held = other.acquire().await.expect("is free");
    let waiting = tokio::spawn(async move { api.acquire().await });
    run_ready_tasks().await;
    held.release().await.expect("releases");
    let guard = clock.passing(waiting).await.expect("no panic").expect("acquires");
    assert!(other.inspect().await.expect("reads").holders[0].ticket.is_some());
    guard.release().await.expect("releases");

    clock.advance(TTL * 2);
    run_ready_tasks().await;
    assert_eq!(alarms(&recorder.snapshotter()), 0);
}

#[tokio::test]
async fn holder_raises_an_alarm_after_a_freeze() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    let api = semaphore(&clock, &objects).await;
    let _guard = clock.passing(api.acquire()).await.expect("acquires");

    clock.advance(TTL * 2);
    run_ready_tasks().await;

    assert!(alarms(&recorder.snapshotter()) > 0);
}

#[tokio::test]
async fn flush_waits_until_a_cancelled_waiter_has_left_the_queue() {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    let holder = semaphore(&clock, &objects).await;
    let waiter = semaphore(&clock, &objects).await;
    let queue_length = async || holder.inspect().await.expect("reads").waiters.len();
    let _guard = clock.passing(holder.acquire()).await.expect("acquires");
    let mut waiting = Box::pin(waiter.acquire());
    assert!((&mut waiting).now_or_never().is_none());
    clock.pass(Duration::from_secs(2)).await;
    assert_eq!(queue_length().await, 1);
    assert!(waiter.flush().now_or_never().is_some(), "a waiter that still waits needs no cleanup");

    objects.hold_puts();
    drop(waiting);
    let mut flush = pin!(waiter.flush());
    assert!((&mut flush).now_or_never().is_none());
    objects.wait_for_held(1).await;
    assert!((&mut flush).now_or_never().is_none());

    objects.release_puts();
    flush.await;
    assert_eq!(queue_length().await, 0);
}

#[tokio::test]
async fn flush_waits_for_the_release_of_a_dropped_guard() {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    let api = semaphore(&clock, &objects).await;
    let guard = clock.passing(api.acquire()).await.expect("acquires");

    objects.hold_puts();
    drop(guard);
    objects.wait_for_held(1).await;
    assert!(api.flush().now_or_never().is_none());

    objects.release_puts();
    api.flush().await;
    assert_eq!(api.inspect().await.expect("reads").state, LockState::Free);
}

/// Waits for a busy lock on a store that never responds to deletes. Returns by how much the wait
/// overran `limit`, and how many tickets are left.
async fn delay_by_hanging_deletions(limit: Duration, may_queue: bool) -> (Duration, usize) {
    let world = World::new();
    let _held = world.process().await.lock("x").acquire().await.expect("is free");
    let (store, connection) = world.process_with_connection().await;
    let lock = store.lock("x").queue(may_queue);

    // Only hang deletes near the end, because the waiter's trial delete before it takes a ticket
    // has to succeed.
    let hang_at_the_end = async {
        world.clock.pass(limit.mul_f64(0.9)).await;
        connection.hold_deletes(true);
    };
    let ((outcome, took), ()) =
        tokio::join!(world.clock.timed(lock.acquire_timeout(limit)), hang_at_the_end);
    assert_eq!(outcome.expect_err("is held").kind(), ErrorKind::Busy);
    (took - limit, world.tickets().len())
}

#[tokio::test(start_paused = true)]
async fn only_a_waiter_with_a_ticket_waits_for_a_deletion_and_only_for_2_seconds() {
    let (delay, tickets) = delay_by_hanging_deletions(TTL, true).await;
    assert_eq!((delay.as_secs(), tickets), (2, 1));

    for (limit, may_queue) in [(TTL, false), (Duration::ZERO, true)] {
        let (delay, tickets) = delay_by_hanging_deletions(limit, may_queue).await;
        assert!(delay < Duration::from_millis(10) && tickets == 0, "{delay:?}, {tickets} tickets");
    }
}

#[tokio::test(start_paused = true)]
async fn every_tool_with_a_queue_has_left_it_when_its_wait_has_run_out() {
    let world = World::new().with_round_trip(Duration::from_millis(100));
    let (holder, store) = (world.process().await, world.process().await);
    let _held = (
        holder.lock("plain").acquire().await.expect("is free"),
        holder.rwlock("table").writer().acquire().await.expect("is free"),
        holder.semaphore("api", 1).permits(1).acquire().await.expect("is free"),
    );
    let (table, limit) = (store.rwlock("table"), TTL);
    let asking = store.lock("plain").dead_if(async |_| false);
    let locks = [asking, table.reader(), table.writer(), store.semaphore("api", 1).permits(1)];
    let several = store.lock_all(["free", "plain"]);

    let mut waits = vec![several.acquire_timeout(limit).map(|it| it.map(drop)).boxed()];
    for lock in &locks {
        waits.push(lock.acquire_timeout(limit).map(|it| it.map(drop)).boxed());
    }
    for wait in waits {
        let tickets_during_wait =
            world.clock.pass(limit.mul_f64(0.9)).map(|()| world.tickets().len());
        let (outcome, tickets) = tokio::join!(wait, tickets_during_wait);
        assert_eq!((outcome.expect_err("is held").kind(), tickets), (ErrorKind::Busy, 1));
        assert_eq!(world.tickets(), []);
    }
}
