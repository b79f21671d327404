//! The hazards of `docs/internals/protocol.md` that need a manual clock or a store that fails on
//! command.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use leaselock::clock::{Clock, ClockReading, SystemClock};
use leaselock::inspect::LockState;
use leaselock::{
    ErrorKind, LeasePhase, Lock, LockGuard, LossReason, ReleaseOutcome, Store, TaskRuntime,
};
use leaselock_test_support::bucket::{FailKind, Fate};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{HookedClock, ManualClock, run_ready_tasks};
use leaselock_test_support::loss::loss_of;
use leaselock_test_support::proxy::draw;
use leaselock_test_support::world::World;

const TTL: Duration = Duration::from_secs(30);
const SECOND: Duration = Duration::from_secs(1);
const DAY_IN_MICROS: i64 = 86_400_000_000;

fn new_world() -> World<ManualClock> {
    World::manual().ignoring(".leaselock")
}

/// The lock in a new process. The store-clock rule is off here, and has its own tests.
async fn new_lock(world: &World<ManualClock>) -> Lock {
    world.process().await.lock("x").ttl(TTL).store_clock(false)
}

async fn acquire(world: &World<ManualClock>) -> LockGuard {
    new_lock(world).await.acquire().await.expect("acquires")
}

async fn is_held(lock: &Lock) -> bool {
    lock.try_acquire().await.is_busy()
}

// ----------------------------------------------------- H1: own write mistaken for another holder's

async fn assert_cycle_survives(kind: FailKind) {
    let world = new_world();
    world.bucket.fail_next_puts(1, kind);
    let lock = new_lock(&world).await;
    let acquiring = tokio::spawn(async move { lock.acquire().await });
    let guard = world.clock.passing(acquiring).await.expect("no panic").expect("acquires");
    assert!(guard.is_held());
    world.bucket.fail_next_puts(1, kind);
    let renewing = async { guard.renew().await };
    let renewed = world.clock.passing(renewing).await;
    renewed.expect("renews");
    assert!(guard.is_held());
    world.bucket.fail_next_puts(1, kind);
    let released = tokio::spawn(guard.release());
    assert_eq!(
        world.clock.passing(released).await.expect("no panic").expect("releases"),
        ReleaseOutcome::Released
    );
    assert!(!is_held(&new_lock(&world).await).await);
}

#[tokio::test]
async fn h1_error_after_the_commit_counts_as_success() {
    assert_cycle_survives(FailKind::AfterGeneric).await;
}

#[tokio::test]
async fn h1_conflict_of_a_duplicate_with_its_original_counts_as_success() {
    assert_cycle_survives(FailKind::AfterPrecondition).await;
    assert_cycle_survives(FailKind::AfterAlreadyExists).await;
}

#[tokio::test]
async fn h4_conflict_409_does_not_count_as_a_holder() {
    assert_cycle_survives(FailKind::BeforeConflict409).await;
}

#[tokio::test]
async fn h6_write_that_fails_before_the_commit_is_sent_again() {
    assert_cycle_survives(FailKind::BeforeGeneric).await;
}

// -------------------------------------------- H2: a write that is applied after its caller gave up

#[tokio::test]
async fn h2_acquisition_that_arrives_late_is_refused() {
    let world = new_world();
    drop(acquire(&world).await);
    let observer = new_lock(&world).await;
    eventually_free(&world, &observer).await;
    // Every attempt of the write hangs on its way to the store until it times out.
    world.bucket.hold_puts();
    let store = world.process().await;
    let lock = store.lock("x").ttl(TTL).store_clock(false);
    let attempt = tokio::spawn(async move { lock.acquire_timeout(SECOND).await });
    world.bucket.wait_for_held(1).await;
    while !attempt.is_finished() {
        world.clock.advance(Duration::from_millis(500));
        run_ready_tasks().await;
    }
    let given_up = attempt.await.expect("no panic").expect_err("no answer");
    assert_eq!(given_up.kind(), ErrorKind::Unavailable);
    assert!(world.bucket.abandoned() >= 1, "a write is in flight");
    // The network recovers and the library cleans up. Only then the old write arrives.
    world.bucket.release_puts();
    world.clock.passing(store.shutdown()).await;
    let results = world.bucket.apply_abandoned().await;
    assert!(results.iter().all(Result::is_err), "the store refuses them: {results:?}");
    assert!(!is_held(&observer).await);
}

async fn eventually_free(world: &World<ManualClock>, lock: &Lock) {
    loop {
        world.clock.advance(Duration::from_millis(10));
        run_ready_tasks().await;
        if lock.inspect().await.expect("reads").state == LockState::Free {
            return;
        }
    }
}

// ------------------------------------------------------------------- H3: equal bodies, equal ETags

#[tokio::test]
async fn h3_every_write_has_a_unique_body() {
    let world = new_world();
    let bodies = Arc::new(std::sync::Mutex::new(Vec::new()));
    let seen = Arc::clone(&bodies);
    world.bucket.on_put(move |_, _, body| seen.lock().expect("no panic").push(body.to_vec()));
    // The clock does not move, so that these writes differ only in their nonce.
    let guard = acquire(&world).await;
    for _ in 0..5 {
        guard.renew().await.expect("renews");
    }
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    let bodies = bodies.lock().expect("no panic");
    let nonces: std::collections::HashSet<_> = bodies.iter().map(|body| nonce(body)).collect();
    assert_eq!(nonces.len(), 7);
}

fn nonce(body: &[u8]) -> String {
    let text = std::str::from_utf8(body).expect("is text");
    let (_, rest) = text.split_once("\"nonce\":\"").expect("has a nonce");
    rest[..32].to_owned()
}

// ------------------------------------------------------ H7, H8: clocks that stop, clocks that jump

#[tokio::test]
async fn h7_process_knows_after_a_freeze_that_its_lease_is_over() {
    let world = new_world();
    let guard = acquire(&world).await;
    assert!(guard.is_held());
    // The process is frozen: time passes, and none of its tasks runs.
    world.clock.advance(TTL);
    assert!(!guard.is_held());
    assert_eq!(guard.remaining(), Duration::ZERO);
    assert_eq!(loss_of(guard.release().await), LossReason::Expired);
}

#[tokio::test]
async fn h7_wall_clock_ends_the_lease_if_the_monotonic_clock_froze() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.clock.move_wall(27_000_000);
    assert!(!guard.is_held());
}

/// The driver task reads both clocks once a second, which alone is too late for a short lease.
#[tokio::test]
async fn h7_loss_is_reported_in_time_if_the_monotonic_clock_lags() {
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

#[tokio::test]
async fn h8_wall_clock_set_back_does_not_change_a_lease() {
    let world = new_world();
    let lock = new_lock(&world).await.auto_renew(false);
    let guard = lock.acquire().await.expect("acquires");
    world.clock.move_wall(-DAY_IN_MICROS);
    world.clock.pass(Duration::from_secs(26)).await;
    assert!(guard.is_held());
    world.clock.pass(SECOND).await;
    assert!(!guard.is_held(), "0.9 of the TTL have passed");
}

#[tokio::test]
async fn h8_contender_ignores_its_own_wall_clock() {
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

// ---------------------------------------------------------------------------- H9: a deleted record

#[tokio::test]
async fn h9_renewal_does_not_create_a_deleted_record() {
    use object_store::ObjectStoreExt;
    let world = new_world();
    let guard = acquire(&world).await;
    world.bucket.as_store().delete(&"x.lock".into()).await.expect("deletes");
    let error = guard.renew().await.expect_err("is gone");
    assert_eq!(error.kind(), ErrorKind::Lost);
    assert_eq!(guard.lost().await, LossReason::RecordDeleted);
    assert_eq!(new_lock(&world).await.inspect().await.expect("reads").state, LockState::Absent);
}

// --------------------------------------------- H11: a renewal that hangs while the deadline passes

#[tokio::test]
async fn h11_answer_after_the_deadline_does_not_revive_the_lease() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.clock.pass(SECOND).await;
    world.bucket.hold_put_answers();
    let (renewed, ()) = tokio::join!(guard.renew(), async {
        world.bucket.wait_for_held(1).await;
        // Only the wall clock moves, so that no request times out.
        world.clock.move_wall(i64::try_from(guard.remaining().as_micros()).expect("fits"));
        assert!(!guard.is_held());
        world.bucket.release_puts();
    });
    assert!(!guard.is_held());
    assert_eq!(renewed.expect_err("is too late").kind(), ErrorKind::Lost);
}

#[tokio::test]
async fn h11_lease_is_lost_at_its_deadline_while_a_renewal_hangs() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.bucket.hold_put_answers();
    world.bucket.fail_gets(true);
    let lost = tokio::spawn(guard.lost());
    let mut warned = false;
    // Renewals are applied, but their answers do not arrive. The old deadline counts.
    for _ in 0..53 {
        world.clock.pass(SECOND / 2).await;
        warned |= guard.watch().status().phase == LeasePhase::AtRisk;
        assert!(guard.is_held());
    }
    assert!(warned, "the warning comes before the loss");
    world.clock.pass(SECOND).await;
    assert!(!guard.is_held());
    let lost = lost.await.expect("no panic");
    assert!(matches!(lost, LossReason::Unreachable { .. }), "{lost}");
    // The late answers do not revive the lease.
    world.bucket.release_puts();
    world.bucket.fail_gets(false);
    world.clock.pass(SECOND).await;
    assert!(!guard.is_held());
}

// ------------------------------------------------------------- H12: a release that meets a renewal

#[tokio::test]
async fn h12_release_waits_for_the_renewal_in_flight_and_is_the_last_write() {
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

// ------------------------------------------------------------------------- H13: storms of refusals

#[tokio::test]
async fn h13_lease_survives_errors_that_end_before_its_deadline() {
    let world = new_world();
    let guard = acquire(&world).await;
    // More failures than one renewal has attempts.
    world.bucket.fail_next_puts(5, FailKind::BeforeGeneric);
    world.clock.pass(Duration::from_secs(20)).await;
    assert!(guard.is_held());
    assert!(guard.watch().status().renewals >= 1);
    assert_eq!(guard.watch().status().phase, LeasePhase::Held);
}

#[tokio::test]
async fn h13_outage_ends_the_lease_at_its_deadline_with_its_reason() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.bucket.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
    world.clock.pass(Duration::from_secs(28)).await;
    let lost = guard.lost().await;
    assert!(matches!(lost, LossReason::Unreachable { .. }), "{lost}");
}

// ------------------------------------------------------------ H15, H16: dropped guards and futures

#[test]
fn h15_guard_dropped_outside_any_runtime_is_released() {
    let world = new_world();
    let runtime = tokio::runtime::Runtime::new().expect("starts");
    let guard = runtime.block_on(async {
        let store = world.builder().runtime(TaskRuntime::Dedicated).open().await.expect("opens");
        store.lock("x").acquire().await.expect("acquires")
    });
    drop(runtime);
    drop(guard);
    let runtime = tokio::runtime::Runtime::new().expect("starts");
    runtime.block_on(async {
        let lock = new_lock(&world).await;
        eventually_free(&world, &lock).await;
    });
}

#[tokio::test]
async fn h16_acquisition_dropped_during_its_write_is_undone() {
    for answers_only in [false, true] {
        let world = new_world();
        if answers_only {
            world.bucket.hold_put_answers();
        } else {
            world.bucket.hold_puts();
        }
        let store = world.process().await;
        let lock = store.lock("x").ttl(TTL).store_clock(false);
        let acquiring = tokio::spawn(async move { lock.acquire().await });
        world.bucket.wait_for_held(1).await;
        acquiring.abort();
        assert!(acquiring.await.expect_err("is aborted").is_cancelled());
        world.bucket.release_puts();
        world.clock.passing(store.shutdown()).await;
        assert_eq!(world.bucket.abandoned(), 0, "no write was dropped half-way");
        let state = new_lock(&world).await.inspect().await.expect("reads").state;
        assert_eq!(state, LockState::Free, "answers only: {answers_only}");
    }
}

#[tokio::test]
async fn h16_dropped_waiter_stops_polling() {
    let world = new_world();
    let guard = acquire(&world).await;
    let store = world.process().await;
    let lock = store.lock("x").ttl(TTL).store_clock(false);
    let waiting = tokio::spawn(async move { lock.acquire().await });
    world.clock.pass(SECOND).await;
    waiting.abort();
    world.clock.passing(store.shutdown()).await;
    let before = world.bucket.counts();
    world.clock.advance(SECOND * 3);
    run_ready_tasks().await;
    assert_eq!(world.bucket.counts().conditional_gets, before.conditional_gets, "polls no more");
    assert!(guard.is_held());
}

#[tokio::test]
async fn h16_release_continues_after_its_future_is_dropped() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.bucket.hold_puts();
    let releasing = tokio::spawn(guard.release());
    world.bucket.wait_for_held(1).await;
    releasing.abort();
    world.bucket.release_puts();
    eventually_free(&world, &new_lock(&world).await).await;
}

// ------------------------------------------------ H17: a driver task that holds a hung job's lock

#[tokio::test]
async fn h17_lease_ends_at_its_maximum_hold() {
    let world = new_world();
    let lock = new_lock(&world).await.max_hold(Duration::from_secs(100));
    let guard = lock.acquire().await.expect("acquires");
    world.clock.pass(Duration::from_secs(99)).await;
    assert!(guard.is_held());
    assert!(guard.remaining() <= SECOND);
    world.clock.pass(SECOND).await;
    assert_eq!(guard.lost().await, LossReason::MaxHold);
}

// ----------------------------------------------------------------- H18: two handles in one process

#[tokio::test]
async fn h18_handles_of_one_process_exclude_each_other() {
    let world = new_world();
    let store = world.process().await;
    let lock = store.lock("x").ttl(TTL).store_clock(false);
    let guard = lock.acquire().await.expect("acquires");
    assert!(
        is_held(&lock).await && is_held(&lock.clone()).await && is_held(&store.lock("x")).await
    );
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
}

// ----------------------------------------------------------- H20: credentials that expire mid-hold

#[tokio::test]
async fn h20_lease_survives_requests_that_fail_for_16_seconds() {
    let world = new_world();
    let guard = acquire(&world).await;
    world.bucket.fail_next_puts(3, FailKind::BeforeGeneric);
    world.bucket.fail_gets(true);
    world.clock.pass(Duration::from_secs(16)).await;
    world.bucket.fail_gets(false);
    world.clock.pass(Duration::from_secs(12)).await;
    assert!(guard.is_held());
}

// -------------------------------------------------------------------------- the time of a takeover

#[tokio::test]
async fn waiter_takes_over_as_soon_as_the_unchanged_lease_expires() {
    let world = new_world();
    let lock = new_lock(&world).await.auto_renew(false);
    std::mem::forget(lock.acquire().await.expect("acquires"));
    let lock = new_lock(&world).await;
    let began = world.clock.now().boot;
    let waiting = tokio::spawn(async move { lock.acquire().await });
    while !waiting.is_finished() {
        world.clock.advance(Duration::from_millis(50));
        run_ready_tasks().await;
    }
    let waited = world.clock.now().boot.since(began);
    assert!(waiting.await.expect("no panic").is_ok());
    // The documented bound after a crash: 30 s × 1.02 + 50 ms, and one poll.
    assert!(waited >= Duration::from_millis(30_650), "{waited:?}");
    assert!(waited <= Duration::from_millis(33_700), "{waited:?}");
}

#[tokio::test]
async fn renewal_at_the_last_moment_keeps_the_lock() {
    let world = new_world();
    let guard = new_lock(&world).await.auto_renew(false).acquire().await.expect("acquires");
    let lock = new_lock(&world).await;
    let waiting = tokio::spawn(async move { lock.acquire_timeout(TTL * 2).await });
    world.clock.pass(Duration::from_secs(26)).await;
    guard.renew().await.expect("renews");
    world.clock.pass(Duration::from_secs(26)).await;
    assert!(guard.is_held() && !waiting.is_finished());
    guard.renew().await.expect("renews");
    world.clock.pass(Duration::from_secs(10)).await;
    let waited = waiting.await.expect("no panic");
    assert!(waited.is_busy());
}

#[tokio::test]
async fn acquisition_that_outlasts_its_lease_is_renewed_before_its_guard() {
    let world = new_world();
    let lock = new_lock(&world).await;
    world.bucket.hold_put_answers();
    let acquiring = tokio::spawn(async move { lock.acquire_timeout(TTL * 4).await });
    world.bucket.wait_for_held(1).await;
    // The process is frozen for longer than the lease that it has just written.
    world.clock.advance(TTL + SECOND);
    world.bucket.release_puts();
    let guard = world.clock.passing(acquiring).await.expect("no panic").acquired();
    let guard = guard.expect("is free");
    assert!(guard.remaining() > Duration::from_secs(20), "not the stale lease");
    let holders = new_lock(&world).await.inspect().await.expect("reads").holders;
    assert_eq!((holders[0].id, holders[0].renewals), (guard.id(), 1));
}

/// Often reads one clock later than the other, as a thread does that is interrupted in between.
fn interrupted_clock() -> HookedClock {
    let readings = AtomicU64::new(0);
    HookedClock::new(&SystemClock, move |reading| {
        if draw(1, readings.fetch_add(1, Ordering::Relaxed)).is_multiple_of(2) {
            std::thread::sleep(Duration::from_millis(2));
        }
        ClockReading { wall: SystemClock.now().wall, ..reading }
    })
}

/// The library stops trusting the store's clock if front ends disagree. A pause is no disagreement.
#[tokio::test]
async fn h24_pause_between_two_clock_reads_keeps_the_store_clock_trusted() {
    let store = Store::builder("memory:///").clock(Arc::new(interrupted_clock()));
    let store = store.open().await.expect("opens");
    let guard = store.lock("x").acquire().await.expect("acquires");
    for _ in 0..20 {
        let info = store.lock("x").inspect().await.expect("is readable");
        assert!(info.holders[0].remaining.is_some(), "the store's clock is still trusted");
    }
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
}

/// The holder renews while the read is on its way, so the lease is younger than the request.
#[tokio::test(start_paused = true)]
async fn contender_times_a_lease_from_the_response_to_its_read() {
    let world = World::new();
    let holder = world.process().await.lock("x").ttl(TTL).auto_renew(false);
    let guard = holder.acquire().await.expect("acquires");
    let connection = world.bucket.connect();
    let store = world.builder_on(&connection).without_hedging().open().await.expect("opens");
    let contender = store.lock("x").ttl(TTL).store_clock(false);

    connection.on_request(|_| Fate::Late(3 * SECOND));
    let renewal = async {
        world.clock.pass(2 * SECOND).await;
        guard.renew().await.expect("renews");
        connection.on_request(|_| Fate::Plain);
        world.clock.elapsed()
    };
    let (was_held, renewed_at) = tokio::join!(is_held(&contender), renewal);
    assert!(was_held);

    world.clock.pass_until(renewed_at + TTL - SECOND).await;
    assert!(is_held(&contender).await, "the lease was taken over within its TTL");
    world.clock.pass(3 * SECOND).await;
    assert!(!is_held(&contender).await, "the slow read has started no timer");
}
