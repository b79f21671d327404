//! Tests hedging, which sends a copy of a request that has stalled (hazard H71).
//!
//! Time is virtual. Reads take 25 ms, and all other requests take 60 ms.

#![allow(clippy::disallowed_methods, reason = "tokio's clock is paused")]

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::try_join_all;
use leaselock::{ErrorKind, ReleaseOutcome, Store};
use leaselock_test_support::bucket::{Bucket, FailKind, RequestOutcome, Verb};
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use leaselock_test_support::world::{World, one_way_to_a_cloud};
use object_store::ObjectStoreExt;
use tokio::time::{Instant, sleep};

use crate::crowd::{MAX_OWN_LEASES, under_ticket};

const MS: Duration = Duration::from_millis(1);
const STALL: Duration = Duration::from_secs(3);
const HOUR: Duration = Duration::from_hours(1);

/// Connects to the bucket. Clock probes are free here, because a cloud store sends its time with
/// every response.
fn connect(world: &World) -> Bucket {
    let connection = world.bucket.connect().ignoring(".leaselock/time");
    connection.delay_each_way(&world.clock, one_way_to_a_cloud);
    connection
}

/// Returns a process that has already learned its usual request latency.
async fn warm_process(world: &World) -> (Store, Bucket) {
    let connection = connect(world);
    let store = world.process_on(&connection).await;
    let guard = store.lock("warm-up").acquire().await.expect("acquires");
    guard.release().await.expect("releases");
    connection.reset();
    (store, connection)
}

/// Applies `faults`, in order, to the next requests with this `verb`.
fn script<const N: usize>(connection: &Bucket, verb: Verb, faults: [RequestOutcome; N]) {
    let faults = Mutex::new(faults.into_iter());
    connection.on_request(move |request| {
        let fault = if request.verb == verb { faults.lock().expect("locks").next() } else { None };
        fault.unwrap_or(RequestOutcome::Plain)
    });
}

/// Hazard H71.
#[tokio::test(start_paused = true)]
async fn copy_overtakes_a_stalled_request_which_then_changes_nothing() {
    for (verb, fault) in [
        (Verb::Get, RequestOutcome::Late(STALL)),
        (Verb::Put, RequestOutcome::Late(STALL)),
        // The copy then gets a 412, which must not be mistaken for a lost race.
        (Verb::Put, RequestOutcome::Unanswered),
    ] {
        let world = World::new();
        let (store, connection) = warm_process(&world).await;
        script(&connection, verb, [fault]);

        let (guard, took) = world.clock.timed(store.lock("x").try_acquire()).await;

        assert!(took < 350 * MS, "{verb:?} {fault:?}: {took:?}");
        assert_eq!(connection.counts().writes(), if verb == Verb::Put { 2 } else { 1 });
        let released = guard.expect("acquires").release().await;
        assert_eq!(released.expect("releases"), ReleaseOutcome::Released);
        sleep(2 * STALL).await;
        let info = store.lock("x").inspect().await.expect("reads");
        assert_eq!((info.holders.len(), info.history.len()), (0, 1));
    }
}

/// Hazard H71.
#[tokio::test(start_paused = true)]
async fn refusal_of_the_copy_is_no_answer_while_the_original_may_be_applied() {
    for refusal in [FailKind::BeforeConflict409, FailKind::BeforeNotSupported] {
        let world = World::new();
        let (store, connection) = warm_process(&world).await;
        script(
            &connection,
            Verb::Put,
            [RequestOutcome::Late(STALL), RequestOutcome::Fails(refusal)],
        );

        let (guard, took) = world.clock.timed(store.lock("x").try_acquire()).await;

        assert!(guard.expect("acquires").is_held());
        assert!(took > STALL && took < STALL + 100 * MS, "{refusal:?}: {took:?}");
        assert_eq!(connection.counts().writes(), 2);
    }
}

/// Hazard H71.
#[tokio::test(start_paused = true)]
async fn write_has_only_failed_if_its_copy_has_too() {
    let refused = RequestOutcome::Fails(FailKind::BeforeNotSupported);
    for (copy, is_applied) in [(RequestOutcome::Late(STALL), true), (refused, false)] {
        let world = World::new();
        let (store, connection) = warm_process(&world).await;
        script(&connection, Verb::Put, [refused, copy]);
        // Delay the original, so that it's rejected after the copy has been sent.
        let extra = Mutex::new(Some(500 * MS));
        connection.delay_each_way(&world.clock, move |request| match request.verb {
            Verb::Put => {
                one_way_to_a_cloud(request)
                    + extra.lock().expect("locks").take().unwrap_or_default()
            }
            _ => one_way_to_a_cloud(request),
        });

        let result = store.lock("x").try_acquire().await;

        assert_eq!(connection.counts().writes(), 2);
        let expected = if is_applied { None } else { Some(ErrorKind::UnfitStore) };
        assert_eq!(result.err().map(|error| error.kind()), expected);
    }
}

/// Hazard H71.
#[tokio::test(start_paused = true)]
async fn copy_that_has_lost_a_race_reports_the_winner() {
    let world = World::new();
    let (slow, connection) = warm_process(&world).await;
    let (rival, _) = warm_process(&world).await;
    script(&connection, Verb::Put, [RequestOutcome::Late(STALL)]);

    let (slow, rival) = (slow.lock("x"), rival.lock("x"));
    let ((lost, took), won) =
        tokio::join!(world.clock.timed(slow.try_acquire()), rival.try_acquire());

    assert_eq!(lost.expect_err("is busy").kind(), ErrorKind::Busy);
    assert!(took < 500 * MS, "{took:?}");
    sleep(2 * STALL).await;
    won.expect("acquires").confirm().await.expect("the late write has not replaced it");
}

/// Hazard H71.
#[tokio::test(start_paused = true)]
async fn overtaken_creation_that_arrives_after_a_prune_lowers_no_token() {
    let world = World::new();
    let (store, connection) = warm_process(&world).await;
    script(&connection, Verb::Put, [RequestOutcome::Late(2 * HOUR)]);
    let mut last_token = None;
    for _ in 0..3 {
        let (guard, took) = world.clock.timed(store.lock("x").acquire()).await;
        let guard = guard.expect("acquires");
        assert!(took < STALL, "the copy has created the record");
        last_token = Some(guard.token());
        guard.release().await.expect("releases");
    }
    sleep(HOUR + STALL).await;
    world.bucket.delete(&"x.lock".into()).await.expect("deletes");
    sleep(HOUR).await;
    world.bucket.get(&"x.lock".into()).await.expect("the original has brought the record back");

    let guard = warm_process(&world).await.0.lock("x").acquire().await.expect("acquires");

    assert!(Some(guard.token()) > last_token);
}

/// Hazard H71.
#[tokio::test(start_paused = true)]
async fn tickets_are_not_written_twice() {
    let world = World::new();
    let (holder, _) = warm_process(&world).await;
    let (waiter, connection) = warm_process(&world).await;
    let bodies = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&bodies);
    connection.on_request(move |request| {
        if request.verb != Verb::Put || !request.key.as_ref().ends_with(".ticket") {
            return RequestOutcome::Plain;
        }
        seen.lock().expect("locks").push(request.body.clone());
        RequestOutcome::Late(STALL)
    });

    let guard = holder.lock("x").fair().acquire().await.expect("acquires");
    let lock = waiter.lock("x").fair();
    let release = async {
        sleep(Duration::from_secs(20)).await;
        guard.release().await.expect("releases");
    };
    let (turn, ()) = tokio::join!(lock.acquire(), release);
    turn.expect("acquires").release().await.expect("releases");
    let reader = under_ticket(waiter.rwlock("table").reader()).await;
    sleep(Duration::from_secs(20)).await;
    reader.release().await.expect("releases");
    sleep(2 * STALL).await;

    assert_eq!(world.tickets(), []);
    let bodies = bodies.lock().expect("locks");
    assert!(bodies.len() >= 4, "the creation and a renewal of each ticket");
    assert_eq!(bodies.iter().collect::<HashSet<_>>().len(), bodies.len());
}

#[tokio::test(start_paused = true)]
async fn read_finds_a_ticket_whose_answer_has_stalled() {
    let world = World::new();
    let (store, connection) = warm_process(&world).await;
    let reader = store.rwlock("x").reader();
    let mut crowd = Vec::new();
    for _ in 0..MAX_OWN_LEASES {
        crowd.push(reader.acquire().await.expect("has room"));
    }
    connection.reset();
    script(&connection, Verb::Put, [RequestOutcome::Unanswered]);

    let (guard, took) = world.clock.timed(reader.acquire()).await;

    assert!(guard.expect("has room").watch().is_under_ticket());
    assert_eq!(connection.counts().writes(), 2, "the ticket and the record");
    // The extra terms are the record read, the trial delete and the record write.
    assert!(took < (250 + 25 + 60 + 60) * MS, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn release_waits_neither_for_a_stalled_listing_nor_for_a_stalled_deletion() {
    for verb in [Verb::List, Verb::Delete] {
        let world = World::new();
        let (holder, _) = warm_process(&world).await;
        let (waiter, connection) = warm_process(&world).await;
        let guard = holder.lock("x").fair().acquire().await.expect("acquires");
        let (second, third) = (waiter.lock("x").fair(), holder.lock("x").fair());
        let release = async {
            sleep(STALL).await;
            guard.release().await.expect("releases");
        };
        let (turn, ()) = tokio::join!(second.acquire(), release);
        let release = async {
            sleep(STALL).await;
            connection.reset();
            script(&connection, verb, [RequestOutcome::Lost]);
            world.clock.timed(turn.expect("acquires").release()).await.1
        };

        let (_next, took) = tokio::join!(third.acquire(), release);

        let counts = connection.counts();
        assert_eq!(if verb == Verb::List { counts.lists } else { counts.deletes }, 2, "{counts:?}");
        assert!(took < 600 * MS, "{verb:?}: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn listing_that_is_always_slow_gets_only_one_copy() {
    let world = World::new();
    let (holder, _) = warm_process(&world).await;
    let (waiter, connection) = warm_process(&world).await;
    let (last_sent, copies) = (Mutex::new(None::<Instant>), Arc::new(AtomicU64::new(0)));
    let counter = Arc::clone(&copies);
    connection.on_request(move |request| {
        if request.verb != Verb::List {
            return RequestOutcome::Plain;
        }
        let previous = last_sent.lock().expect("locks").replace(Instant::now());
        counter.fetch_add(previous.is_some_and(|it| it.elapsed() < 800 * MS).into(), SeqCst);
        RequestOutcome::Late(800 * MS)
    });

    for _ in 0..6 {
        let guard = holder.lock("x").fair().acquire().await.expect("acquires");
        let lock = waiter.lock("x").fair();
        let release = async {
            sleep(STALL).await;
            guard.release().await.expect("releases");
        };
        let (turn, ()) = tokio::join!(lock.acquire(), release);
        turn.expect("acquires").release().await.expect("releases");
        sleep(10 * STALL).await;
    }

    assert!(connection.counts().lists > 6);
    assert_eq!(copies.load(SeqCst), 1, "only the first has nothing to be compared with");
}

#[tokio::test(start_paused = true)]
async fn stall_that_gets_no_copy_does_not_delay_the_next_copy() {
    let world = World::new();
    let (store, connection) = warm_process(&world).await;
    script(&connection, Verb::Put, [RequestOutcome::Late(STALL), RequestOutcome::Late(STALL)]);

    let (written, took) = world.clock.timed(store.objects().put_new("data", "1")).await;
    written.expect("writes");
    assert!(took > STALL);
    assert_eq!(connection.counts().writes(), 1, "the user's own objects are not hedged");

    let (guard, took) = world.clock.timed(store.lock("x").acquire()).await;
    assert!(guard.is_ok() && took < 300 * MS, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn at_most_a_tenth_of_the_requests_get_a_copy() {
    let world = World::new();
    let (store, connection) = warm_process(&world).await;
    let seen = AtomicU64::new(0);
    connection.on_request(move |_| match seen.fetch_add(1, SeqCst) % 3 {
        0 => RequestOutcome::Late(STALL),
        _ => RequestOutcome::Plain,
    });

    for number in 0..300 {
        store.lock(number.to_string()).inspect().await.expect("reads");
    }

    let copies = connection.counts().reads() - 300;
    assert!((25..=35).contains(&copies), "{copies}");
}

#[tokio::test(start_paused = true)]
async fn no_copy_is_sent_while_the_slots_are_full() {
    // Reads may use half of the slots.
    for (reads, copies) in [(7, 1), (8, 0)] {
        let world = World::new();
        let connection = connect(&world);
        let store = world.builder_on(&connection).max_requests(16).open().await.expect("opens");
        connection.on_request(|_| RequestOutcome::Late(STALL));

        let locks: Vec<_> = (0..reads).map(|number| store.lock(number.to_string())).collect();
        try_join_all(locks.iter().map(|lock| lock.inspect())).await.expect("reads");

        assert_eq!(connection.counts().reads(), reads + copies);
    }
}

/// Hazard H7.
#[tokio::test]
async fn process_that_was_frozen_sends_no_copy() {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    let store = clock.process(objects.as_store()).open().await.expect("opens");
    let guard = store.lock("x").acquire().await.expect("acquires");
    objects.reset();
    objects.hold_puts();

    let freeze = async {
        objects.wait_for_held(1).await;
        clock.advance(HOUR);
        run_ready_tasks().await;
    };
    let (renewed, ()) = tokio::join!(guard.renew(), freeze);

    assert!(renewed.is_err());
    assert_eq!(objects.counts().writes(), 1);
}
