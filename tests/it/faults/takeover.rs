//! Tests how soon a waiter acquires a crashed holder's lock.

use std::sync::Arc;
use std::time::Duration;

use leaselock::clock::Clock;
use leaselock::{Lock, Store};
use leaselock_test_support::bucket::{FailKind, RequestOutcome};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{HookedClock, run_ready_tasks};
use leaselock_test_support::world::World;

use crate::manual_time::{SECOND, TTL, is_held, new_lock, new_world};

/// A holder that crashes, and a waiter for its lock.
struct Pair {
    world: World,
    ttl: Duration,
    /// The error of the waiter's wall clock, in seconds.
    clock_error: i64,
    configure: fn(Lock) -> Lock,
}

impl Pair {
    fn new(ttl: u64, clock_error: i64, configure: fn(Lock) -> Lock) -> Self {
        let world = World::new().with_stopped_store_clock();
        let ttl = Duration::from_secs(ttl);
        Self { world, ttl, clock_error, configure }
    }

    fn lock(&self, store: &Store) -> Lock {
        (self.configure)(store.lock("x").ttl(self.ttl))
    }

    /// Starts the waiter `until_wait` after the holder acquires, and crashes the holder
    /// `until_crash` after it acquires.
    ///
    /// Returns the time from the last renewal to the takeover, the waiter's reads per minute before
    /// the crash, and whether the waiter ended up holding under a ticket.
    async fn time_to_takeover(
        &self,
        until_wait: Duration,
        until_crash: Duration,
    ) -> (Duration, u64, bool) {
        let world = &self.world;
        let (holder, holder_requests) = world.process_with_connection().await;
        let guard = self.lock(&holder).acquire().await.expect("acquires");
        let last = Arc::new(std::sync::Mutex::new(world.clock.now().boot));
        let (clock, renewed) = (world.clock.clone(), Arc::clone(&last));
        holder_requests
            .on_put(move |_, _, _| *renewed.lock().expect("no panic") = clock.now().boot);

        world.clock.pass(until_wait).await;
        let waiter_requests = world.bucket.connect();
        let clock_error = Arc::new(HookedClock::skewed(&world.clock, self.clock_error));
        let process = world.builder_on(&waiter_requests).clock(clock_error);
        let waiter = process.open().await.expect("opens");
        let lock = self.lock(&waiter);
        let waiting = tokio::spawn(async move { lock.acquire().await });
        run_ready_tasks().await;
        waiter_requests.reset();
        world.clock.pass(until_crash - until_wait).await;
        let reads = waiter_requests.counts().reads();
        let last = *last.lock().expect("no panic");
        holder_requests.fail_next_puts(u64::MAX, FailKind::BeforeDenied);

        let taken = waiting.await.expect("no panic").expect("acquires");
        let after = world.clock.now().boot.since(last);
        assert!(!guard.is_held());
        let is_under_ticket =
            self.lock(&waiter).inspect().await.expect("reads").holders[0].ticket.is_some();
        taken.release().await.expect("releases");
        let minutes = (until_crash - until_wait).div_duration_f64(Duration::from_secs(60));
        (after, (reads as f64 / minutes) as u64, is_under_ticket)
    }

    async fn assert_in_time(&self, until_wait: Duration, until_crash: Duration) {
        let (after, reads, is_under_ticket) = self.time_to_takeover(until_wait, until_crash).await;
        // The waiter only sees the last renewal on its next poll. It reads a ticket once per
        // renewal.
        let poll = if is_under_ticket { self.ttl / 30 * 11 } else { self.ttl.min(seconds(5.0)) };
        let bound = self.ttl * 102 / 100 + Duration::from_millis(100) + poll;
        assert!(
            after <= bound && after >= self.ttl,
            "TTL {:?}: a waiter from {until_wait:?} on, for a holder that crashed after {until_crash:?}, \
             acquired {after:?} after the last renewal, with {reads} reads a minute",
            self.ttl
        );
    }
}

fn seconds(count: f64) -> Duration {
    Duration::from_secs_f64(count)
}

fn unchanged(lock: Lock) -> Lock {
    lock
}

/// Runs one case from each of the slow tests below.
#[tokio::test(start_paused = true)]
async fn takeover_is_in_time() {
    Pair::new(30, 0, unchanged).assert_in_time(seconds(4.0), seconds(19.0)).await;
    Pair::new(30, -3600, unchanged).assert_in_time(seconds(4.0), seconds(64.0)).await;
    Pair::new(30, 0, Lock::fair).assert_in_time(seconds(4.0), seconds(19.0)).await;
    Pair::new(3, 0, unchanged).assert_in_time(seconds(0.1), seconds(2.0)).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn waiter_acquires_soon_after_the_lease_of_a_crashed_holder() {
    let pair = Pair::new(30, 0, unchanged);
    for until_wait in [0.4, 4.0, 8.5] {
        for until_crash in [19.0, 35.0, 41.0, 58.0, 127.0] {
            pair.assert_in_time(seconds(until_wait), seconds(until_crash)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn wrong_clocks_do_not_delay_a_waiter_that_has_seen_renewals() {
    for clock_error in [3, -3, 3600, -3600] {
        let pair = Pair::new(30, clock_error, unchanged);
        for until_crash in [64.0, 79.0, 127.0] {
            pair.assert_in_time(seconds(4.0), seconds(until_crash)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn first_in_the_queue_acquires_within_one_more_renewal() {
    let pair = Pair::new(30, 0, Lock::fair);
    for until_crash in [19.0, 35.0, 58.0, 127.0] {
        pair.assert_in_time(seconds(4.0), seconds(until_crash)).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn short_leases_are_taken_over_within_a_second_lease() {
    let pair = Pair::new(3, 0, unchanged);
    for until_crash in [2.0, 2.9, 4.1, 5.0] {
        pair.assert_in_time(seconds(0.1), seconds(until_crash)).await;
    }
    let pair = Pair::new(25, 0, unchanged);
    for until_crash in [19.0, 35.0, 58.0, 67.0, 127.0, 301.0] {
        pair.assert_in_time(seconds(3.0), seconds(until_crash)).await;
    }
}

/// The store check takes many round trips, which must overlap with the wait for the lease rather
/// than add to it.
#[tokio::test(start_paused = true)]
async fn waiter_checks_a_new_store_while_it_waits_for_the_lease_to_end() {
    let world = World::new().with_stopped_store_clock();
    let holder = world.process().await;
    let _crashed = holder.lock("x").auto_renew(false).acquire().await.expect("is free");
    let line = world.bucket.connect();
    line.answer_after(&world.clock, Duration::from_millis(100));
    let waiter = world.builder_on(&line).check_preconditions(true);
    let lock = waiter.open().await.expect("opens").lock("x");

    // A caller with a short timeout doesn't pay for the check if it won't get the lock anyway.
    let impatient = lock.acquire_timeout(Duration::from_secs(1)).await;
    assert!(impatient.is_busy());
    assert_eq!(line.counts().writes(), 0);

    let began = world.clock.now().boot;
    let _guard = lock.acquire().await.expect("takes over");
    let took = world.clock.now().boot.since(began);
    assert!(line.counts().writes() > 100, "the store was not checked");
    assert!(took <= Duration::from_secs(36), "{took:?}");
}

/// A primitive such as `examples/pool.rs` never waits on a single lock, so it can only observe a lease
/// through repeated tries.
#[tokio::test]
async fn repeated_tries_take_over_without_the_clock_of_the_store() {
    let world = World::manual();
    let holder = world.process().await;
    let _crashed = holder.lock("x").auto_renew(false).acquire().await.expect("is free");
    world.clock.pass(seconds(60.0)).await;
    // By this process's own wall clock the lease hasn't expired, so it ignores the store's clock.
    let behind = Arc::new(HookedClock::skewed(&world.clock, -3600));
    let contender = world.builder().clock(behind).open().await.expect("opens");

    assert!(contender.lock("x").try_acquire().await.is_busy());
    world.clock.pass(seconds(29.0)).await;
    assert!(contender.lock("x").try_acquire().await.is_busy());
    world.clock.pass(seconds(2.0)).await;

    let _guard = contender.lock("x").try_acquire().await.expect("takes over");
}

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
    // The documented bound after a crash is 30 s × 1.02 + 50 ms, plus one poll.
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

/// The holder renews while the read is in flight, so the lease is newer than the request.
#[tokio::test(start_paused = true)]
async fn contender_times_a_lease_from_the_response_to_its_read() {
    let world = World::new();
    let holder = world.process().await.lock("x").ttl(TTL).auto_renew(false);
    let guard = holder.acquire().await.expect("acquires");
    let connection = world.bucket.connect();
    let store = world.builder_on(&connection).without_hedging().open().await.expect("opens");
    let contender = store.lock("x").ttl(TTL).store_clock(false);

    connection.on_request(|_| RequestOutcome::Late(3 * SECOND));
    let renewal = async {
        world.clock.pass(2 * SECOND).await;
        guard.renew().await.expect("renews");
        connection.on_request(|_| RequestOutcome::Plain);
        world.clock.elapsed()
    };
    let (was_held, renewed_at) = tokio::join!(is_held(&contender), renewal);
    assert!(was_held);

    world.clock.pass_until(renewed_at + TTL - SECOND).await;
    assert!(is_held(&contender).await, "the lease was taken over within its TTL");
    world.clock.pass(3 * SECOND).await;
    assert!(!is_held(&contender).await, "the slow read has started no timer");
}
