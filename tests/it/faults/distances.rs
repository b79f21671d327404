//! Tests processes with different latencies to a healthy store, in virtual time. No process may
//! depend for its progress on winning a race for the record, on any single other waiter, or on a
//! listing.

#![allow(clippy::disallowed_methods, reason = "tokio's clock is paused")]

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use leaselock::clock::Clock;
use leaselock::inspect::EndReason;
use leaselock::{Break, Lock, LockGuard, LockOptions, LossReason, ReleaseOutcome, Result, Store};
use leaselock_test_support::bucket::{Bucket, Line, RequestOutcome, Verb};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::HookedClock;
use leaselock_test_support::world::World;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::crowd::under_ticket;

const SECOND: Duration = Duration::from_secs(1);
const NEAR: Duration = Duration::from_millis(10);
const FAR: [Duration; 3] =
    [Duration::from_millis(60), Duration::from_millis(150), Duration::from_millis(400)];
/// How long the neighbour holds the lock. This is shorter than every round trip in [`FAR`].
const SHORT_HOLD: Duration = Duration::from_millis(20);

/// Creates one kind of lock on the name `x`.
type Kind = fn(&Store) -> Lock;
const PLAIN: Kind = |store| store.lock("x");
const FAIR: Kind = |store| store.lock("x").fair();
const READER: Kind = |store| store.rwlock("x").reader();
const WRITER: Kind = |store| store.rwlock("x").writer();
const PERMIT: Kind = |store| store.semaphore("x", 4).permits(1);

async fn process_at(world: &World, round_trip: Duration) -> (Store, Bucket) {
    process_behind(world, round_trip, Duration::ZERO).await
}

/// Returns a process whose wall clock lags the store's by `behind`.
async fn process_behind(world: &World, round_trip: Duration, behind: Duration) -> (Store, Bucket) {
    let connection = world.bucket.connect();
    connection.answer_after(&world.clock, round_trip);
    let clock = HookedClock::skewed(&world.clock, -(behind.as_secs() as i64));
    let builder = world.builder_on(&connection).clock(Arc::new(clock));
    (builder.open().await.expect("opens"), connection)
}

/// Starts a neighbour that is close to the store and keeps taking the lock, each time from a new
/// process, as a shell loop would.
async fn start_neighbour(world: &World, kind: Kind) -> Neighbour {
    repeat(world, move |store| async move {
        let guard = kind(&store).acquire().await.expect("acquires");
        sleep(SHORT_HOLD).await;
        guard.release().await.expect("releases");
    })
    .await
}

/// Runs `turn` in a loop, each time in a new process close to the store.
async fn repeat<F: Future<Output = ()> + Send>(
    world: &World,
    turn: impl Fn(Store) -> F + Send + 'static,
) -> Neighbour {
    let turns = Arc::new(AtomicU64::new(0));
    let (world, counter) = (world.clone(), Arc::clone(&turns));
    let task = tokio::spawn(async move {
        loop {
            let (store, _) = process_at(&world, NEAR).await;
            turn(store).await;
            counter.fetch_add(1, SeqCst);
        }
    });
    sleep(SECOND).await;
    Neighbour { turns, task }
}

/// Starts a process that waits for the fair lock. Cut the returned line to kill it.
async fn waiter(world: &World) -> (Bucket, JoinHandle<Result<LockGuard>>) {
    let (store, line) = process_at(world, NEAR).await;
    let waiting = tokio::spawn(async move { FAIR(&store).acquire().await });
    sleep(SECOND / 4).await;
    (line, waiting)
}

struct Neighbour {
    turns: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

impl Neighbour {
    fn turns(&self) -> u64 {
        assert!(!self.task.is_finished(), "a call of the neighbour has failed");
        self.turns.load(SeqCst)
    }
}

impl Drop for Neighbour {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn distant_waiter_is_served_beside_a_busy_neighbour() {
    let pairs =
        [(PLAIN, PLAIN), (FAIR, FAIR), (READER, WRITER), (READER, READER), (PERMIT, PERMIT)];
    for (near, far) in pairs {
        for round_trip in FAR {
            let world = World::new();
            let neighbour = start_neighbour(&world, near).await;
            let (store, _) = process_at(&world, round_trip).await;

            let guard = timeout(round_trip * 12 + SECOND, far(&store).acquire()).await;

            assert!(guard.expect("is served").expect("acquires").is_held());
            assert!(neighbour.turns() > 8, "the record was busy");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn distant_shared_holder_keeps_its_lease_and_leaves_the_neighbour_most_of_its_turns() {
    hold_beside_a_neighbour(READER, FAR[2]).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn readers_and_permits_keep_their_leases_at_any_distance() {
    for round_trip in [FAR[0], FAR[1]] {
        hold_beside_a_neighbour(READER, round_trip).await;
    }
    for round_trip in FAR {
        hold_beside_a_neighbour(PERMIT, round_trip).await;
    }
}

async fn hold_beside_a_neighbour(kind: Kind, round_trip: Duration) {
    let world = World::new();
    let (store, _) = process_at(&world, round_trip).await;
    let guard = kind(&store).acquire().await.expect("is free");
    let neighbour = start_neighbour(&world, kind).await;
    let turns_a_second = neighbour.turns();

    sleep(SECOND * 39).await;

    assert!(guard.is_held(), "{round_trip:?}");
    assert!(neighbour.turns() > turns_a_second * 30, "{round_trip:?}");
    guard.mark_failed("only a write can say this");
    let id = guard.id();
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    assert_eq!(world.record("x").history_entry(id).expect("is recent").ended, EndReason::Failed);
    assert!(!world.tickets().iter().any(|ticket| ticket.has_priority()));
}

#[tokio::test(start_paused = true)]
async fn neighbour_that_does_not_wait_lets_a_distant_holder_renew_and_is_never_refused() {
    let world = World::new();
    let (store, _) = process_at(&world, FAR[1]).await;
    let guard = READER(&store).acquire().await.expect("is free");
    let neighbour = repeat(&world, |store| async move {
        let guard = READER(&store).try_acquire().await.expect("has room");
        guard.release().await.expect("releases");
    })
    .await;

    sleep(SECOND * 35).await;

    assert!(guard.is_held() && neighbour.turns() > 100);
}

#[tokio::test(start_paused = true)]
async fn distant_holder_keeps_its_lease_beside_waiters_that_come_and_go() {
    let world = World::new();
    let (store, _) = process_at(&world, FAR[2]).await;
    let guard = FAIR(&store).acquire().await.expect("is free");
    // Each of these waiters sets `wanted_since` and then clears it.
    let neighbour = repeat(&world, |store| async move {
        assert!(FAIR(&store).acquire_timeout(SECOND / 10).await.is_busy());
        FAIR(&store).flush().await;
    })
    .await;

    sleep(SECOND * 35).await;

    assert!(guard.is_held() && neighbour.turns() > 100);
}

#[tokio::test(start_paused = true)]
async fn distant_operator_can_change_a_busy_record() {
    for round_trip in FAR {
        let world = World::new();
        let (holder, _) = process_at(&world, NEAR).await;
        let guard = PERMIT(&holder).acquire().await.expect("is free");
        let _neighbour = start_neighbour(&world, PERMIT).await;
        let (store, _) = process_at(&world, round_trip).await;

        PERMIT(&store).break_lease(Break::expecting(guard.token())).await.expect("breaks");

        assert!(!world.tickets().iter().any(|ticket| ticket.has_priority()));
        assert_matches!(guard.lost().await, LossReason::Broken { .. });
    }
}

#[tokio::test(start_paused = true)]
async fn priority_ticket_of_a_dead_holder_stops_others_only_briefly() {
    let world = World::new();
    let (store, line) = process_at(&world, FAR[2]).await;
    let _guard = READER(&store).acquire().await.expect("is free");
    let neighbour = start_neighbour(&world, READER).await;
    while !world.tickets().iter().any(|ticket| ticket.has_priority()) {
        assert!(world.clock.elapsed() < SECOND * 20, "it takes a priority ticket");
        sleep(NEAR).await;
    }

    line.set_line(Line::Down);
    sleep(SECOND * 2).await;
    let before = neighbour.turns();
    sleep(SECOND * 5).await;
    assert_eq!(neighbour.turns(), before);
    sleep(SECOND * 8).await;

    assert!(neighbour.turns() > before);
}

#[tokio::test(start_paused = true)]
async fn call_whose_wait_is_over_returns_after_a_few_round_trips() {
    give_up_beside_a_neighbour(FAR[0]).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn very_distant_call_whose_wait_is_over_returns_after_a_few_round_trips() {
    give_up_beside_a_neighbour(FAR[1]).await;
    give_up_beside_a_neighbour(FAR[2]).await;
}

async fn give_up_beside_a_neighbour(round_trip: Duration) {
    for limit in [Duration::ZERO, round_trip / 2, round_trip * 2] {
        let world = World::new();
        // The neighbour leaves the lock free most of the time, so that each of our reads prompts a
        // write.
        let _neighbour = repeat(&world, |store| async move {
            let guard = PLAIN(&store).acquire().await.expect("acquires");
            guard.release().await.expect("releases");
            sleep(NEAR * 2).await;
        })
        .await;
        let (store, _) = process_at(&world, round_trip).await;

        for _ in 0..10 {
            let lock = PLAIN(&store);
            let result = timeout(limit + round_trip * 8, lock.acquire_timeout(limit)).await;
            drop(result.expect("returns in time").acquired());
            lock.flush().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn distant_reader_that_does_not_wait_is_admitted_by_those_who_beat_it() {
    for round_trip in FAR {
        let world = World::new();
        let _neighbour = start_neighbour(&world, READER).await;
        let (store, _) = process_at(&world, round_trip).await;

        let guard = timeout(round_trip * 16 + SECOND, READER(&store).try_acquire()).await;

        assert!(guard.expect("returns in time").expect("has room").is_held());
    }
}

#[tokio::test(start_paused = true)]
async fn dead_holder_is_removed_although_newcomers_keep_going_first() {
    for is_under_ticket in [false, true] {
        let world = World::new();
        let (store, line) = process_at(&world, NEAR).await;
        let (guard, rival) = if is_under_ticket {
            (under_ticket(READER(&store)).await, WRITER)
        } else {
            (PLAIN(&store).acquire().await.expect("is free"), FAIR)
        };
        line.set_line(Line::Down);

        // These waiters' clocks put them ahead of the patient waiter, but none of them stays long
        // enough to see the lease expire.
        let mut patient = None;
        for _ in 0..5 {
            let (store, _) = process_behind(&world, NEAR, SECOND * 3600).await;
            tokio::spawn(async move { rival(&store).acquire_timeout(SECOND * 20).await.map(drop) });
            sleep(SECOND / 4).await;
            if patient.is_none() {
                let (store, _) = process_at(&world, NEAR).await;
                patient = Some(tokio::spawn(async move { rival(&store).acquire().await }));
            }
            sleep(SECOND * 10).await;
        }

        assert_eq!(
            world.record("x").history_entry(guard.id()).expect("has ended").ended,
            EndReason::Expired
        );
    }
}

#[tokio::test(start_paused = true)]
async fn dead_waiters_expire_side_by_side_where_listings_have_no_times() {
    for dead in [1, 3, 10] {
        let world = World::new();
        world.bucket.configure(|profile| profile.lists_only_keys = true);
        let (store, line) = process_at(&world, NEAR).await;
        let _guard = PLAIN(&store)
            .options(LockOptions::new().store_clock(false))
            .fair()
            .acquire()
            .await
            .expect("is free");
        let mut lines = vec![line];
        for _ in 0..dead {
            lines.push(waiter(&world).await.0);
        }
        let (store, _) = process_at(&world, NEAR).await;
        let waiting = tokio::spawn(async move {
            PLAIN(&store).options(LockOptions::new().store_clock(false)).fair().acquire().await
        });
        sleep(SECOND * 11).await;

        for line in &lines {
            line.set_line(Line::Down);
        }

        let guard = timeout(SECOND * 42, waiting).await.expect("takes over in time").unwrap();
        assert!(guard.expect("acquires").is_held());
    }
}

/// A release admits one dead waiter, and a second becomes first in the queue. Once the survivor has
/// removed a dead holder, that second waiter fits, so no holder blocks it. The survivor needs both
/// waiters to expire, so it must still time both tickets at once.
#[tokio::test(start_paused = true)]
async fn admitted_dead_waiter_expires_beside_a_dead_first_waiter_that_fits() {
    let permits = |store: &Store, count| {
        store.semaphore("x", 4).permits(count).options(LockOptions::new().store_clock(false))
    };
    let world = World::new();
    world.bucket.configure(|profile| profile.lists_only_keys = true);
    let (survivor, _) = process_at(&world, NEAR).await;
    let guard = permits(&survivor, 2).acquire().await.expect("is free");

    // The first of these processes gets the remaining permits, and the other two wait.
    let mut doomed = Vec::new();
    for _ in 0..3 {
        let (store, line) = process_at(&world, NEAR).await;
        doomed.push((line, tokio::spawn(async move { permits(&store, 2).acquire().await })));
        sleep(SECOND).await;
    }
    for (line, _) in &doomed {
        line.set_line(Line::Down);
    }
    // The survivor's renewals show it that the dead holder has expired.
    sleep(SECOND * 60).await;
    guard.release().await.expect("releases");
    assert_eq!(world.record("x").holders.len(), 2, "a dead holder and an admitted dead waiter");

    let guard = permits(&survivor, 3).acquire_timeout(SECOND * 42).await;

    assert!(guard.expect("takes over in time").is_held());
}

/// The waiter's first listing is so stale that it's empty. Unless the waiter lists again, it only
/// starts timing the dead ticket ahead of it after the holder has expired, which takes two TTLs.
#[tokio::test(start_paused = true)]
async fn dead_waiter_that_a_stale_listing_hid_expires_beside_the_holder() {
    let world = World::new();
    world.bucket.configure(|profile| {
        profile.lists_only_keys = true;
        profile.listing_age = SECOND * 5;
    });
    let (holder, holder_line) = process_at(&world, NEAR).await;
    let _guard = FAIR(&holder).acquire().await.expect("is free");
    let (dead_line, _dead) = waiter(&world).await;
    let (store, _) = process_at(&world, NEAR).await;
    let waiting = tokio::spawn(async move {
        PLAIN(&store).options(LockOptions::new().store_clock(false)).fair().acquire().await
    });
    sleep(SECOND).await;

    holder_line.set_line(Line::Down);
    dead_line.set_line(Line::Down);

    let guard = timeout(SECOND * 50, waiting).await.expect("takes over in time").unwrap();
    assert!(guard.expect("acquires").is_held());
}

#[tokio::test(start_paused = true)]
async fn distant_waiter_that_times_a_short_ticket_still_polls() {
    let world = World::new();
    world.bucket.configure(|profile| profile.lists_only_keys = true);
    let (holder, _) = process_at(&world, NEAR).await;
    let _guard = FAIR(&holder).acquire().await.expect("is free");
    let (store, _) = process_at(&world, NEAR).await;
    let _first = tokio::spawn(async move { FAIR(&store).ttl(SECOND).acquire().await });
    sleep(SECOND).await;
    let (store, line) = process_at(&world, FAR[2]).await;
    let _second = tokio::spawn(async move { FAIR(&store).acquire().await });
    sleep(SECOND * 5).await;

    let polls = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&polls);
    line.on_request(move |request| {
        counter.fetch_add((request.key.as_ref() == "x.lock").into(), SeqCst);
        RequestOutcome::Plain
    });
    sleep(SECOND * 10).await;

    assert!(polls.load(SeqCst) >= 3);
}

#[tokio::test(start_paused = true)]
async fn fair_waiter_gets_a_free_lock_whatever_becomes_of_its_listings() {
    for fault in [RequestOutcome::Late(SECOND * 6), RequestOutcome::Lost, RequestOutcome::THROTTLED]
    {
        let world = World::new();
        let (holder, _) = process_at(&world, NEAR).await;
        let guard = FAIR(&holder).acquire().await.expect("is free");
        let (store, line) = process_at(&world, NEAR).await;
        line.on_request(
            move |request| if request.verb == Verb::List { fault } else { RequestOutcome::Plain },
        );
        let waiting = tokio::spawn(async move { FAIR(&store).acquire_timeout(SECOND * 30).await });
        sleep(SECOND * 3).await;

        guard.release().await.expect("releases");

        let guard = timeout(SECOND * 5, waiting).await.expect("is in time").unwrap();
        assert!(guard.expect("acquires").is_held());
        assert!(line.counts().lists < 20, "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn listings_start_behind_old_tickets_and_a_waiter_from_before_that_is_still_served() {
    let world = World::new();
    let began = world.clock.now().wall;
    sleep(SECOND * 600).await;
    let (holder, _) = process_at(&world, NEAR).await;
    let guard = FAIR(&holder).acquire().await.expect("is free");
    let (_, first) = waiter(&world).await;
    let start = world.record("x").queue_from.expect("the first waiter has set it");
    assert!(start > began.plus(SECOND * 500));

    let (store, _) = process_behind(&world, NEAR, SECOND * 3600).await;
    let behind = tokio::spawn(async move { FAIR(&store).acquire().await });
    sleep(SECOND).await;
    assert!(world.tickets().iter().all(|ticket| ticket.since >= start));
    guard.release().await.expect("releases");

    for waiting in [behind, first] {
        let guard = timeout(SECOND * 2, waiting).await.expect("is served").unwrap();
        guard.expect("acquires").release().await.expect("releases");
    }
}
