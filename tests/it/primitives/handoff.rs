//! Tests hand-off within a process, between waiters that share a `Store`.

use std::assert_matches;
use std::time::Duration;

use futures::FutureExt;
use leaselock::clock::Clock as _;
use leaselock::{
    Break, ErrorKind, FencingToken, LeasePhase, Lock, LockGuard, LossReason, Payload,
    ReleaseOutcome, Store, StoreBuilder, TaskRuntime,
};
use leaselock_test_support::bucket::FailKind;
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use leaselock_test_support::world::World;
use tokio::task::JoinHandle;

const TTL: Duration = Duration::from_secs(30);
const SECOND: Duration = Duration::from_secs(1);

fn new_world() -> World<ManualClock> {
    World::manual().ignoring(".leaselock").with_stopped_store_clock()
}

fn writes(world: &World<ManualClock>) -> u64 {
    world.bucket.counts().writes()
}

fn lock(store: &Store) -> Lock {
    store.lock("x").ttl(TTL)
}

async fn acquire(store: &Store) -> LockGuard {
    lock(store).acquire().await.expect("acquires")
}

/// Spawns a task that waits for the lock, and lets it join the queue.
async fn waiter(store: &Store) -> JoinHandle<LockGuard> {
    let lock = lock(store);
    let waiting = tokio::spawn(async move { lock.acquire().await.expect("acquires") });
    run_ready_tasks().await;
    waiting
}

async fn release(guard: LockGuard) {
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
}

#[tokio::test]
async fn handoff_keeps_the_order_raises_tokens_and_needs_no_request() {
    let world = new_world();
    let store = world.process().await;
    let mut guard = acquire(&store).await;
    let mut waiting = Vec::new();
    for _ in 0..5 {
        waiting.push(waiter(&store).await);
    }
    // The only write is the token reservation on the first hand-off.
    world.bucket.reset();
    for next in waiting {
        let (token, id) = (guard.token(), guard.id());
        release(guard).await;
        guard = next.await.expect("no panic");
        assert!(guard.is_held());
        assert!(guard.token() > token);
        assert_ne!(guard.id(), id);
        assert_eq!(writes(&world), 1);
    }
    assert_eq!(world.bucket.counts().reads(), 0);
    let last = guard.token();
    release(guard).await;
    assert_eq!(writes(&world), 2, "released when no waiter is left");
    assert!(acquire(&world.process().await).await.token() > last);
}

/// Hands a lease off once. Returns the second guard, and the first guard's token, which the record
/// still shows.
async fn handed_off(store: &Store) -> (LockGuard, FencingToken) {
    let first = acquire(store).await;
    let token = first.token();
    let second = waiter(store).await;
    release(first).await;
    let second = second.await.expect("no panic");

    assert_eq!(lock(store).inspect().await.expect("reads").holders[0].token, token);
    assert!(second.token() > token);
    (second, token)
}

#[tokio::test]
async fn record_names_the_process_after_a_handoff_between_its_tasks() {
    let store = new_world().process().await;
    let _held = handed_off(&store).await;
    let info = lock(&store).inspect().await.expect("reads");
    assert_eq!(info.holders[0].owner.pid, Some(std::process::id()));
}

#[tokio::test]
async fn task_with_another_owner_gets_an_entry_of_its_own() {
    let world = new_world();
    let store = world.process().await;
    let first = lock(&store).owner("job-1").acquire().await.expect("is free");
    let other = lock(&store).owner("job-2");
    let second = tokio::spawn(async move { other.acquire().await });
    run_ready_tasks().await;
    release(first).await;

    let second = world.clock.passing(second).await.expect("no panic").expect("acquires");
    let holder = lock(&store).inspect().await.expect("reads").holders.remove(0);
    assert_eq!((&*holder.owner.label, holder.token), ("job-2", second.token()));
}

#[tokio::test]
async fn break_accepts_the_token_of_a_guard_that_got_its_lease_by_a_handoff() {
    let world = new_world();
    let (guard, first) = handed_off(&world.process().await).await;
    let operator = lock(&world.process().await);

    let counter = operator.inspect().await.expect("reads").token.expect("has one").get();
    for foreign in [first.get() - 1, counter + 1] {
        let order = Break::expecting(FencingToken::new(foreign).expect("is a token"));
        let error = operator.break_lease(order).await.expect_err("no guard of this lease had it");
        assert_eq!(error.kind(), ErrorKind::TokenMismatch);
        assert!(error.message().contains(&first.to_string()), "{error}");
    }

    let outcome = operator.break_lease(Break::expecting(guard.token())).await.expect("breaks");
    assert!(outcome.pending.is_some(), "the lock stays busy until the guard has ended");
    assert_matches!(world.clock.passing(guard.lost()).await, LossReason::Broken { .. });
}

/// The operator knows that the token's holder has stopped, but the lease may have been handed off
/// since.
#[tokio::test]
async fn break_now_does_not_trust_a_token_after_a_handoff() {
    let world = new_world();
    let (guard, first) = handed_off(&world.process().await).await;
    let operator = lock(&world.process().await);

    for token in [first, guard.token()] {
        let order = Break::expecting(token).now();
        let error = operator.break_lease(order).await.expect_err("it may be another holder's");
        assert_eq!(error.kind(), ErrorKind::TokenMismatch);
        assert!(error.message().contains(&first.to_string()), "{error}");
        assert!(error.message().contains("handed off"), "{error}");
    }
    guard.confirm().await.expect("nothing was changed");

    operator.break_lease(Break::force().now()).await.expect("breaks");
    assert!(operator.inspect().await.expect("reads").holders.is_empty());
}

#[tokio::test]
async fn handoff_keeps_the_deadline() {
    let world = new_world();
    let store = world.process().await;
    let first = acquire(&store).await;
    let (second, third) = (waiter(&store).await, waiter(&store).await);
    // The first hand-off reserves tokens, which also renews the lease.
    release(first).await;
    let second = second.await.expect("no panic");
    world.clock.pass(Duration::from_millis(1)).await;
    let remaining = second.remaining();
    release(second).await;
    assert_eq!(third.await.expect("no panic").remaining(), remaining);
}

#[tokio::test]
async fn used_up_tokens_are_reserved_again() {
    let world = new_world();
    let store = world.process().await;
    let mut guard = acquire(&store).await;
    world.bucket.reset();
    let mut tokens = vec![guard.token()];
    for _ in 0..200 {
        let next = waiter(&store).await;
        release(guard).await;
        guard = next.await.expect("no panic");
        tokens.push(guard.token());
    }
    assert!(tokens.is_sorted_by(|before, after| before < after));
    // The process reserves 64 tokens at first, then four times as many as it has handed off.
    assert_eq!(writes(&world), 2);
    let record = lock(&store).inspect().await.expect("reads");
    assert!(record.token > tokens.last().copied(), "the record covers all issued tokens");
}

#[tokio::test]
async fn dropped_guard_hands_off_inside_and_outside_a_runtime() {
    let world = new_world();
    let store = world.process().await;
    let guard = acquire(&store).await;
    let (first, second) = (waiter(&store).await, waiter(&store).await);
    drop(guard);
    let guard = first.await.expect("no panic");
    std::thread::spawn(move || drop(guard)).join().expect("no panic");
    assert!(second.await.expect("no panic").is_held());
}

#[tokio::test]
async fn cancelled_waiter_is_skipped() {
    let world = new_world();
    let store = world.process().await;
    let guard = acquire(&store).await;
    let waiting = [waiter(&store).await, waiter(&store).await, waiter(&store).await];
    waiting[0].abort();
    waiting[1].abort();
    run_ready_tasks().await;
    release(guard).await;
    let [.., last] = waiting;
    assert!(last.await.expect("no panic").is_held());
    // A waiter that is cancelled just as its turn comes hands off to the next waiter.
    let guard = acquire_next(&world, &store).await;
    let lock = lock(&store);
    let mut cancelled = Box::pin(lock.acquire());
    assert!((&mut cancelled).now_or_never().is_none());
    let last = waiter(&store).await;
    release(guard).await;
    drop(cancelled);
    assert!(last.await.expect("no panic").is_held());
}

/// Waits for the current holder to finish, and acquires the lock.
async fn acquire_next(world: &World<ManualClock>, store: &Store) -> LockGuard {
    let lock = lock(store);
    world.clock.passing(async { lock.acquire().await.expect("acquires") }).await
}

#[tokio::test]
async fn timeout_in_the_queue_reports_the_holder() {
    let world = new_world();
    let store = world.process().await;
    let guard = acquire(&store).await;
    let limited = lock(&store);
    let waiting = tokio::spawn(async move { limited.acquire_timeout(2 * SECOND).await });
    run_ready_tasks().await;
    world.clock.pass(SECOND).await;
    assert!(!waiting.is_finished());
    world.clock.pass(SECOND).await;
    let info = waiting.await.expect("no panic").expect_busy();
    assert_eq!(info.holders[0].id, guard.id());
    // The timed-out waiter left nothing in the queue.
    world.bucket.reset();
    release(guard).await;
    assert_eq!(writes(&world), 1);
    assert_eq!(world.bucket.counts().reads(), 0);
}

#[tokio::test]
async fn try_acquire_does_not_wait_in_the_queue() {
    let world = new_world();
    let store = world.process().await;
    let guard = acquire(&store).await;
    let next = waiter(&store).await;
    world.bucket.reset();
    let tried = lock(&store).try_acquire().await;
    assert!(tried.is_busy());
    assert_eq!(world.bucket.counts().total(), 1);
    release(guard).await;
    assert!(next.await.expect("no panic").is_held());
}

#[tokio::test]
async fn next_waiter_acquires_again_after_a_lost_lease() {
    let world = new_world();
    let store = world.process().await;
    let first = acquire(&store).await;
    let (second, third) = (waiter(&store).await, waiter(&store).await);
    release(first).await;
    let second = second.await.expect("no panic");
    lock(&store).break_lease(Break::force()).await.expect("breaks");
    // The holder never releases its lost lease, but the next waiter still acquires the lock.
    let lost = world.clock.passing(second.lost()).await;
    assert_matches!(lost, LossReason::Broken { .. });
    let third = world.clock.passing(third).await.expect("no panic");
    assert!(third.is_held() && third.token() > second.token());
    assert!(!second.is_held());
    let token = third.token();
    // Releasing the lost lease doesn't affect the new holder.
    assert_eq!(second.release().await.expect_err("is lost").kind(), leaselock::ErrorKind::Lost);
    assert!(third.is_held());
    let fourth = waiter(&store).await;
    release(third).await;
    let fourth = world.clock.passing(fourth).await.expect("no panic");
    assert!(fourth.is_held() && fourth.token() > token);
}

#[tokio::test]
async fn lease_that_cannot_be_renewed_is_lost_after_a_handoff() {
    let world = new_world();
    let store = world.process().await;
    let first = acquire(&store).await;
    let second = waiter(&store).await;
    release(first).await;
    let second = second.await.expect("no panic");
    world.bucket.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
    world.clock.pass(TTL / 10 * 9 - SECOND).await;
    assert!(second.is_held());
    world.clock.pass(SECOND).await;
    assert!(!second.is_held());
    let lost = second.lost().now_or_never();
    assert_matches!(lost, Some(LossReason::Unreachable { .. }));
}

#[tokio::test]
async fn failed_token_reservation_prevents_the_handoff() {
    let world = new_world();
    let store = world.process().await;
    let first = acquire(&store).await;
    let token = first.token();
    let second = waiter(&store).await;
    // Fail only the token reservation.
    world.bucket.fail_next_puts(1, FailKind::BeforeGeneric);
    release(first).await;
    let second = world.clock.passing(second).await.expect("no panic");
    assert!(second.is_held() && second.token() > token);
    let record = lock(&store).inspect().await.expect("reads");
    assert_eq!(record.holders[0].id, second.id(), "it has its own lease");
}

#[tokio::test]
async fn other_process_acquires_between_handoffs() {
    let world = new_world();
    let (store, other) = (world.process().await, world.process().await);
    let guard = acquire(&store).await;
    let outside = waiter(&other).await;
    let mut queue = Vec::new();
    for _ in 0..20 {
        queue.push(waiter(&store).await);
    }
    let busy = tokio::spawn({
        let clock = world.clock.clone();
        async move {
            let mut guard = guard;
            let mut tokens: Vec<FencingToken> = Vec::new();
            for next in queue {
                clock.sleep_until(clock.now().boot.plus(SECOND / 10)).await;
                tokens.push(guard.token());
                release(guard).await;
                guard = next.await.expect("no panic");
            }
            tokens.push(guard.token());
            release(guard).await;
            tokens
        }
    });
    let outside = world.clock.passing(outside).await.expect("no panic");
    assert!(!busy.is_finished(), "it acquired before the end of the local queue");
    let token = outside.token();
    release(outside).await;
    let tokens = world.clock.passing(busy).await.expect("no panic");
    assert!(tokens.is_sorted_by(|before, after| before < after));
    assert!(!tokens.contains(&token) && tokens.iter().any(|other| *other < token));
}

#[tokio::test]
async fn process_pauses_when_its_turn_is_over() {
    let world = new_world();
    let store = world.process().await;
    let guard = acquire(&store).await;
    let next = waiter(&store).await;
    world.clock.pass(SECOND / 2).await;
    world.bucket.reset();
    release(guard).await;
    run_ready_tasks().await;
    assert_eq!(writes(&world), 1, "released");
    world.clock.pass(SECOND / 50).await;
    assert_eq!(writes(&world), 1, "left to other processes");
    world.clock.pass(SECOND / 10).await;
    assert!(next.await.expect("no panic").is_held());
    assert_eq!(world.bucket.counts().reads(), 0, "no other process acquired it");
}

#[tokio::test]
async fn failing_store_ends_all_waits_at_once() {
    let world = new_world();
    let store = world.process().await;
    world.bucket.fail_gets(true);
    let mut waiting = Vec::new();
    for _ in 0..4 {
        let lock = lock(&store);
        waiting.push(tokio::spawn(async move { lock.acquire().await.map(drop) }));
    }
    run_ready_tasks().await;
    let began = world.clock.now().boot;
    for waiting in waiting {
        let answer = world.clock.passing(waiting).await.expect("no panic");
        assert_eq!(answer.expect_err("fails").kind(), ErrorKind::Unavailable);
    }
    // The first waiter retries on behalf of all waiters, so their retry times don't add up.
    assert!(world.clock.now().boot.since(began) < 70 * SECOND);
}

#[tokio::test]
async fn shutdown_ends_waits_and_releases_held_locks() {
    let world = new_world();
    let store = world.process().await;
    let first = acquire(&store).await;
    let next = waiter(&store).await;
    release(first).await;
    let second = next.await.expect("no panic");
    let lock = lock(&store);
    let third = tokio::spawn(async move { lock.acquire().await.map(drop) });
    run_ready_tasks().await;
    let report = store.shutdown().await;
    assert_eq!((report.released, report.unconfirmed), (1, 0));
    assert!(!second.is_held());
    let error = third.await.expect("no panic").expect_err("is shut down");
    assert_eq!(error.kind(), ErrorKind::ShutDown);
    let info = world.process().await.lock("x").inspect().await.expect("reads");
    assert!(info.holders.is_empty());
}

#[tokio::test]
async fn shutdown_releases_a_lock_whose_caller_has_no_guard_yet() {
    let world = new_world();
    let store = world.process().await;
    let lock = lock(&store);
    world.bucket.hold_puts();
    let mut acquiring = Box::pin(lock.acquire());
    assert!((&mut acquiring).now_or_never().is_none());
    world.bucket.release_puts();
    run_ready_tasks().await;
    let others = world.process().await.lock("x");
    assert_eq!(others.inspect().await.expect("reads").holders.len(), 1);
    // Shut down without polling `acquiring` again.
    let report = store.shutdown().await;
    assert_eq!((report.released, report.unconfirmed), (1, 0));
    assert!(others.inspect().await.expect("reads").holders.is_empty());
    let error = acquiring.await.expect_err("is shut down");
    assert_eq!(error.kind(), ErrorKind::ShutDown);
}

#[tokio::test]
async fn holder_after_a_handoff_writes_to_the_shared_lease() {
    let world = new_world();
    let store = world.process().await;
    let first = acquire(&store).await;
    let next = waiter(&store).await;
    release(first).await;
    let guard = next.await.expect("no panic");
    guard.renew().await.expect("renews");
    let payload = Payload::from_json_str("7").expect("is small");
    guard.set_payload(payload.clone()).await.expect("is set");
    let info = lock(&store).inspect().await.expect("reads");
    assert_eq!(info.payload, Some(payload));
    assert_eq!(info.holders.len(), 1);
    assert_eq!(guard.watch().status().renewals, info.holders[0].renewals);
}

#[tokio::test]
async fn handoff_waits_for_the_holders_last_write() {
    let world = new_world();
    let store = world.process().await;
    let first = acquire(&store).await;
    let next = waiter(&store).await;
    release(first).await;
    // The first hand-off reserved tokens for later hand-offs.
    let first = next.await.expect("no panic");
    let next = waiter(&store).await;
    world.bucket.hold_puts();
    let payload = Payload::from_json_str("7").expect("is small");
    // Cancel the call while its write is in flight.
    assert!(first.set_payload(payload.clone()).now_or_never().is_none());
    world.bucket.wait_for_held(1).await;
    release(first).await;
    run_ready_tasks().await;
    assert!(!next.is_finished());
    world.bucket.release_puts();
    let next = world.clock.passing(next).await.expect("no panic");
    assert!(next.is_held());
    let info = lock(&store).inspect().await.expect("reads");
    assert_eq!(info.payload, Some(payload));
}

#[tokio::test]
async fn waiter_behind_a_hanging_release_gets_an_error() {
    let world = new_world();
    let store = world.process().await;
    let lock = store.lock("x").ttl(Duration::from_hours(1));
    let first = lock.acquire().await.expect("acquires");
    let next = tokio::spawn(async move { lock.acquire().await.map(drop) });
    run_ready_tasks().await;
    // After a second, hand-offs stop so that other processes get a turn.
    world.clock.pass(SECOND).await;
    world.bucket.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
    world.bucket.fail_gets(true);
    drop(first);
    let began = world.clock.now().boot;
    let answer = world.clock.passing(next).await.expect("no panic");
    assert_eq!(answer.expect_err("fails").kind(), ErrorKind::Unavailable);
    assert!(world.clock.now().boot.since(began) < 60 * SECOND);
}

#[tokio::test]
async fn waiter_with_other_options_acquires_through_the_store() {
    let world = new_world();
    let store = world.process().await;
    let payload = Payload::from_json_str("1").expect("is small");
    let others = [
        lock(&store).local_handoff(false),
        lock(&store).ttl(2 * TTL),
        lock(&store).owner("another"),
        lock(&store).payload(payload),
        lock(&store).max_hold(SECOND),
        lock(&store).auto_renew(false),
    ];
    for other in others {
        let guard = acquire_next(&world, &store).await;
        let acquiring = other.clone();
        let waiting = tokio::spawn(async move { acquiring.acquire().await.expect("acquires") });
        run_ready_tasks().await;
        world.bucket.reset();
        release(guard).await;
        let guard = world.clock.passing(waiting).await.expect("no panic");
        assert_eq!(writes(&world), 2, "released and acquired");
        assert!(guard.is_held());
        world.clock.passing(guard.release()).await.expect("releases");
    }
}

#[tokio::test]
async fn loss_is_reported_to_a_later_listener() {
    let world = new_world();
    let store = world.process().await;
    let guard = acquire(&store).await;
    let (lost, mut watch) = (guard.lost(), guard.watch());
    let other = world.process().await;
    let break_ = Break::force().reason("a test");
    other.lock("x").break_lease(break_).await.expect("breaks");
    // The next renewal discovers the break.
    world.clock.pass(TTL / 2).await;
    let is_break = |reason: &LossReason| matches!(reason, LossReason::Broken { .. });
    assert!(lost.now_or_never().is_some_and(|reason| is_break(&reason)));
    let status = watch.changed().now_or_never().expect("has changed");
    assert_matches!(status.phase, LeasePhase::Lost(reason) if is_break(&reason));
}

/// Opens a store whose tasks run on a dedicated runtime. Dropping the `OwnRuntime` shuts that
/// runtime down.
fn open_in_its_own_runtime(builder: StoreBuilder) -> (Store, OwnRuntime) {
    let runtime = tokio::runtime::Runtime::new().expect("starts");
    let store = on_a_thread(|| runtime.block_on(builder.runtime(TaskRuntime::Current).open()));
    (store.expect("opens"), OwnRuntime(Some(runtime)))
}

struct OwnRuntime(Option<tokio::runtime::Runtime>);

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        let runtime = self.0.take();
        on_a_thread(|| drop(runtime));
    }
}

/// Runs `work` on a new thread, because a runtime can't be entered or dropped inside another
/// runtime.
fn on_a_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join().expect("no panic"))
}

#[tokio::test]
async fn waiter_gets_an_error_when_its_runtime_ends() {
    let world = new_world();
    let builder = world.builder();
    let (store, runtime) = open_in_its_own_runtime(builder);
    let guard = acquire(&store).await;
    let wanted = lock(&store);
    let before = tokio::spawn(async move { wanted.acquire().await.map(drop) });
    run_ready_tasks().await;
    drop(runtime);
    assert_eq!(guard.lost().await, LossReason::DriverStopped);
    // The waiter gets its error even though the holder still has its guard.
    let error = before.await.expect("no panic").expect_err("no task can contend");
    assert_eq!(error.kind(), ErrorKind::Internal);
    let error = lock(&store).acquire().await.expect_err("no task can contend");
    assert_eq!(error.kind(), ErrorKind::Internal);
    drop(guard);
}

#[tokio::test]
async fn acquisition_in_a_stopped_runtime_is_an_error() {
    let world = new_world();
    let other = acquire(&world.process().await).await;
    // This store uses the system clock, whose timers belong to the runtime.
    let builder = Store::from_object_store(world.bucket.as_store()).check_preconditions(false);
    let (store, runtime) = open_in_its_own_runtime(builder);
    drop(runtime);
    let error = lock(&store).acquire().await.expect_err("no task can contend");
    assert_eq!(error.kind(), ErrorKind::Internal);
    assert!(other.is_held());
}

#[tokio::test]
async fn timeout_ends_the_pause_for_other_processes() {
    let world = new_world();
    let store = world.process().await;
    let guard = acquire(&store).await;
    let limited = lock(&store);
    let limit = Duration::from_millis(510);
    let waiting = tokio::spawn(async move { limited.acquire_timeout(limit).await });
    run_ready_tasks().await;
    world.clock.pass(Duration::from_millis(500)).await;
    release(guard).await;
    run_ready_tasks().await;
    assert!(!waiting.is_finished(), "other processes have their turn");
    // Without the timeout, the pause would last at least 25 ms.
    world.clock.pass(Duration::from_millis(10)).await;
    assert!(waiting.is_finished());
}

/// Returns a store, its five local waiters, and another process's guard. The first waiter has a
/// ticket in the lock's queue, and gets the lock when that guard is released.
async fn leader_with_a_ticket(
    world: &World<ManualClock>,
) -> (Store, Vec<JoinHandle<LockGuard>>, LockGuard) {
    let (store, others) = (world.process().await, world.process().await);
    let rival = lock(&others).local_handoff(false);
    let mut guard = rival.acquire().await.expect("acquires");
    let mut waiting = Vec::new();
    for _ in 0..5 {
        waiting.push(waiter(&store).await);
    }
    loop {
        world.clock.pass(SECOND).await;
        if !rival.inspect().await.expect("reads").waiters.is_empty() {
            return (store, waiting, guard);
        }
        release(guard).await;
        guard = rival.acquire().await.expect("acquires");
    }
}

#[tokio::test]
async fn leader_with_a_ticket_hands_off_as_well() {
    let world = new_world();
    let (store, mut waiting, rival) = leader_with_a_ticket(&world).await;
    release(rival).await;
    let mut guard = world.clock.passing(waiting.remove(0)).await.expect("no panic");
    assert!(lock(&store).inspect().await.expect("reads").holders[0].ticket.is_some());
    world.bucket.reset();
    for next in waiting {
        let token = guard.token();
        release(guard).await;
        guard = world.clock.passing(next).await.expect("no panic");
        assert!(guard.is_held() && guard.token() > token);
        assert_eq!(writes(&world), 1, "tokens were reserved, once");
    }
    let record = lock(&store).inspect().await.expect("reads");
    assert!(record.token > Some(guard.token()));
    let last = guard.token();
    release(guard).await;
    assert!(acquire(&world.process().await).await.token() > last);
}

#[tokio::test]
async fn guard_from_the_queue_reports_its_loss_without_other_waiters() {
    // In this world, injected failures also hit ticket writes.
    let world = World::manual().ignoring(".leaselock/time");
    let (_store, mut waiting, rival) = leader_with_a_ticket(&world).await;
    // Cancel the other local waiters, so that none of them can notice the loss.
    waiting.drain(1..).for_each(|waiting| waiting.abort());
    run_ready_tasks().await;
    release(rival).await;
    let guard = world.clock.passing(waiting.remove(0)).await.expect("no panic");
    let lost = tokio::spawn(guard.lost());
    world.bucket.fail_next_puts(u64::MAX, FailKind::BeforeDenied);
    world.clock.pass(TTL * 9 / 10).await;
    assert!(lost.is_finished(), "without a call on the guard");
    assert!(!guard.is_held());
    let lost = lost.await.expect("no panic");
    assert_matches!(lost, LossReason::Denied { .. }, "{lost}");
}

/// A new record's tokens start from the store's time (hazard H9).
#[tokio::test(start_paused = true)]
async fn tokens_stay_behind_the_time_of_a_store_that_was_slow_at_first() {
    let world = World::new().ignoring(".leaselock").with_stopped_store_clock();
    world.bucket.answer_after(&world.clock, SECOND);
    let store = world.process().await;
    let first = acquire(&store).await;
    let begin = first.token().get();
    release(first).await;
    let round_trip = Duration::from_millis(10);
    world.bucket.answer_after(&world.clock, round_trip);
    let (mut last, began) = (begin, world.clock.now().boot);
    for _ in 0..100 {
        let turns = [(), ()].map(|()| {
            let store = store.clone();
            tokio::spawn(async move {
                let guard = acquire(&store).await;
                let token = guard.token().get();
                release(guard).await;
                token
            })
        });

        for turn in turns {
            last = last.max(turn.await.expect("no panic"));
        }
    }
    let passed = world.clock.now().boot.since(began);
    assert!(u128::from(last - begin) < passed.as_micros(), "{} tokens in {passed:?}", last - begin);
}
