//! Tests how a waiter queues and polls for a lock that other processes keep acquiring.

use std::time::Duration;

use leaselock::{Lock, LockGuard, PollPolicy};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use leaselock_test_support::world::World;
use tokio::task::JoinHandle;

const TTL: Duration = Duration::from_secs(30);
const SECOND: Duration = Duration::from_secs(1);

fn new_world() -> World<ManualClock> {
    World::manual().ignoring(".leaselock/time")
}

/// Returns the number of tickets in the queue.
async fn tickets(world: &World<ManualClock>) -> usize {
    new_lock(world).await.inspect().await.expect("reads").waiters.len()
}

async fn new_lock(world: &World<ManualClock>) -> Lock {
    world.process().await.lock("x").ttl(TTL)
}

/// Returns the lock in a process that isn't allowed to list, and so can only poll. Also returns the
/// connection that counts its requests.
async fn lock_without_queue(world: &World<ManualClock>) -> (Lock, Bucket) {
    let own = Bucket::new(world.bucket.as_store());
    own.deny_lists();
    let process = world.process_on(&own).await;
    (process.lock("x").ttl(TTL), own)
}

/// Spawns a waiter that polls often enough to see every holder.
fn waiter(lock: Lock) -> JoinHandle<LockGuard> {
    let often = PollPolicy::fast().max_interval(Duration::from_millis(50));
    let lock = lock.polling(often);
    tokio::spawn(async move { lock.acquire().await.expect("acquires") })
}

/// Acquires the lock and passes it on `times` times, always reacquiring before a waiter can poll.
async fn change_holders(world: &World<ManualClock>, times: usize) -> LockGuard {
    let others = new_lock(world).await;
    let mut guard = others.acquire().await.expect("acquires");
    for _ in 0..times {
        world.clock.pass(SECOND).await;
        guard.release().await.expect("releases");
        guard = others.acquire().await.expect("acquires");
    }
    world.clock.pass(SECOND).await;
    guard
}

#[tokio::test]
async fn waiter_that_loses_a_race_takes_a_ticket() {
    let world = new_world();
    let guard = change_holders(&world, 0).await;
    let waiting = waiter(new_lock(&world).await);
    run_ready_tasks().await;
    world.clock.pass(5 * SECOND).await;
    assert_eq!(tickets(&world).await, 0, "no race was lost to a single holder");
    guard.release().await.expect("releases");
    let guard = change_holders(&world, 0).await;
    assert_eq!(tickets(&world).await, 1);
    // From here on, no contender can overtake the ticket.
    guard.release().await.expect("releases");
    assert!(new_lock(&world).await.try_acquire().await.is_busy());
    let guard = world.clock.passing(waiting).await.expect("no panic");
    assert!(guard.is_held());
    guard.release().await.expect("releases");
}

#[tokio::test]
async fn waiter_that_finds_a_queue_takes_a_ticket_at_once() {
    let world = new_world();
    let _guard = change_holders(&world, 0).await;
    let _first = waiter(new_lock(&world).await.fair());
    world.clock.pass(SECOND).await;
    assert_eq!(tickets(&world).await, 1);

    let _second = waiter(new_lock(&world).await);
    run_ready_tasks().await;
    assert_eq!(tickets(&world).await, 2);
}

#[tokio::test]
async fn only_waiter_takes_a_ticket_after_half_of_its_ttl() {
    let world = new_world();
    let _guard = change_holders(&world, 0).await;
    let _waiting = waiter(new_lock(&world).await);
    world.clock.pass(TTL / 2 - SECOND).await;
    assert_eq!(tickets(&world).await, 0);
    world.clock.pass(2 * SECOND).await;
    assert_eq!(tickets(&world).await, 1);
}

/// A ticket's name can't carry all of these options, so the waiter completes its entry itself.
#[tokio::test]
async fn waiter_from_the_queue_holds_the_lock_with_its_own_options() {
    let world = new_world();
    let (long_note, hour) = ("a long note ".repeat(15), 3600 * SECOND);
    let cases = [
        (new_lock(&world).await.note("a note"), Some("a note"), TTL),
        (new_lock(&world).await.note(&long_note), Some(long_note.as_str()), TTL),
        (new_lock(&world).await.ttl(hour), None, hour),
        (new_lock(&world).await.auto_renew(false), None, TTL),
        (new_lock(&world).await.renew_every(2 * SECOND), None, TTL),
    ];
    for (lock, note, ttl) in cases {
        let guard = change_holders(&world, 0).await;
        let waiting = waiter(lock.clone());
        world.clock.pass(SECOND).await;
        guard.release().await.expect("releases");
        let guard = change_holders(&world, 0).await;
        assert_eq!(tickets(&world).await, 1);
        guard.release().await.expect("releases");

        let own = world.clock.passing(waiting).await.expect("no panic");
        let holder = lock.inspect().await.expect("reads").holders.remove(0);
        assert_eq!((holder.id, holder.owner.note.as_deref(), holder.ttl), (own.id(), note, ttl));
        assert!(own.remaining() > ttl / 2, "{:?}", own.remaining());
        own.release().await.expect("releases");
    }
}

#[tokio::test]
async fn waiter_that_cannot_create_a_ticket_goes_on_polling() {
    let world = new_world();
    let guard = change_holders(&world, 0).await;
    let waiting = waiter(new_lock(&world).await);
    run_ready_tasks().await;
    world.clock.pass(SECOND).await;
    guard.release().await.expect("releases");
    let guard = new_lock(&world).await.acquire().await.expect("acquires");
    // The next writes will be attempts to create the ticket.
    world.bucket.reset();
    world.bucket.fail_next_puts(u64::MAX, FailKind::BeforeDenied);
    world.clock.pass(3 * SECOND).await;
    assert!(world.bucket.counts().creates > 0, "it was tried");
    world.bucket.fail_next_puts(0, FailKind::BeforeDenied);
    world.clock.pass(3 * SECOND).await;
    assert_eq!(tickets(&world).await, 0);
    guard.release().await.expect("releases");
    let guard = world.clock.passing(waiting).await.expect("no panic");
    assert!(guard.is_held());
    guard.release().await.expect("releases");
}

#[tokio::test]
async fn waiter_at_its_timeout_takes_no_ticket() {
    let world = new_world();
    // Disable renewals, so that the waiter doesn't poll to check for them.
    let others = new_lock(&world).await.auto_renew(false);
    let first = others.acquire().await.expect("acquires");
    // The waiter polls once after 7.5 to 10 s, and again at its timeout.
    let rarely = PollPolicy::new().min_interval(10 * SECOND).max_interval(10 * SECOND);
    let lock = new_lock(&world).await.polling(rarely);
    let waiting = tokio::spawn(async move { lock.acquire_timeout(11 * SECOND).await });
    run_ready_tasks().await;
    world.clock.pass(SECOND * 21 / 2).await;
    first.release().await.expect("releases");
    let second = others.acquire().await.expect("acquires");
    world.bucket.reset();
    world.clock.pass(SECOND / 2).await;
    let attempt = waiting.await.expect("no panic");
    assert!(attempt.is_busy());
    assert_eq!(world.bucket.counts().writes(), 0);
    assert!(second.is_held());
}

#[tokio::test]
async fn pauses_without_a_ticket_keep_growing_although_the_holder_changes_at_every_poll() {
    let world = new_world();
    let mut guard = new_lock(&world).await.acquire().await.expect("acquires");
    let (lock, own) = lock_without_queue(&world).await;
    let waiting = tokio::spawn(async move { lock.acquire().await });
    run_ready_tasks().await;

    let mut reads_in_each_half_minute = Vec::new();
    for _ in 0..4 {
        own.reset();
        for _ in 0..60 {
            world.clock.pass(SECOND / 2).await;
            guard.release().await.expect("releases");
            guard = new_lock(&world).await.try_acquire().await.expect("is free");
        }
        reads_in_each_half_minute.push(own.counts().reads());
    }
    let reads = reads_in_each_half_minute;
    assert!(reads[1] <= 15 && (6..=8).contains(&reads[3]), "{reads:?}");
    assert!(!waiting.is_finished());
    assert!(guard.is_held());
}

#[tokio::test]
async fn frequent_poller_does_not_wait_behind_a_rare_one() {
    let world = new_world();
    let guard = new_lock(&world).await.acquire().await.expect("acquires");
    let lock = new_lock(&world).await;
    let rarely =
        lock.clone().polling(PollPolicy::new().min_interval(20 * SECOND).max_interval(20 * SECOND));
    let patient = tokio::spawn(async move { rarely.acquire().await.map(drop) });
    run_ready_tasks().await;
    let waiting = waiter(lock);
    run_ready_tasks().await;
    world.clock.pass(SECOND).await;
    assert!(!waiting.is_finished());
    guard.release().await.expect("releases");
    world.clock.pass(SECOND).await;
    assert!(waiting.is_finished());
    assert!(patient.is_finished(), "the calls of one process share their polls");
}
