//! Tests that read-only calls tolerate a short outage, and report a long one in time.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use leaselock::each::Items;
use leaselock::once::Start;
use leaselock::quorum::Quorum;
use leaselock::schedule::Schedule;
use leaselock::{ErrorKind, Result, Store};
use leaselock_test_support::bucket::{Bucket, FailKind, Line, RequestOutcome};
use leaselock_test_support::world::World;
use object_store::ObjectStoreExt;

const SECOND: Duration = Duration::from_secs(1);

/// Fails `count` consecutive requests, starting with request number `first`.
fn fail_from(connection: &Bucket, first: u64, count: u64, fault: RequestOutcome) {
    let sent = AtomicU64::new(0);
    connection.on_request(move |_| {
        let number = sent.fetch_add(1, SeqCst);
        if (first..first + count).contains(&number) { fault } else { RequestOutcome::Plain }
    });
}

/// Makes every read-only call. Checks the details too, because some calls would omit what they
/// can't read.
async fn read_everything(store: &Store) -> Result<()> {
    assert_eq!(store.status().read().await?.jobs[0].output.as_deref(), Some("no space"));
    assert_eq!(store.lock("held").inspect().await?.waiters.len(), 1);
    assert_eq!(store.waiters("").await?.len(), 1);
    assert!(store.election("held").leader().await?.is_some());
    assert_eq!(store.listing("batch/").history().await?.batches.len(), 1);
    assert!(store.each("batch").inspect().await?.is_some());
    assert_eq!(store.each("batch").pending(&Items::new(["a", "b"])?).await?, ["b"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn errors_at_any_request_change_no_answer() {
    let world = World::new();
    let store = world.process().await;
    let job = store.once_per("job", Schedule::parse("@hourly", None).expect("is valid"));
    let Start::Run(run) = job.start().await.expect("starts") else { panic!("is new") };
    store.output("job").keep(run.guard().token(), "no space").await.expect("keeps");
    run.fail("exit 1").await.expect("releases");
    drop(store.each("batch").run(["a"], async |_, _| Ok::<_, String>(())).await.expect("runs"));
    let _held = store.lock("held").acquire().await.expect("is free");
    let waiter = world.process().await.lock("held").fair();
    let _waiting = tokio::spawn(async move { waiter.acquire().await });
    world.clock.pass(30 * SECOND).await;

    let (reader, connection) = world.process_with_connection().await;
    read_everything(&reader).await.expect("reads");
    for first in 0..connection.counts().total() {
        for (count, fault) in [
            (8, RequestOutcome::THROTTLED),
            (8, RequestOutcome::Fails(FailKind::BeforeGeneric)),
            (1, RequestOutcome::Lost),
        ] {
            fail_from(&connection, first, count, fault);
            let outcome = read_everything(&reader).await;
            assert!(outcome.is_ok(), "{fault:?} at request {first}: {outcome:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn outage_is_reported_after_half_a_minute_and_a_denial_at_once() {
    let world = World::new();
    let (store, connection) = world.process_with_connection().await;
    for (fault, kind, seconds) in [
        (RequestOutcome::THROTTLED, ErrorKind::Unavailable, 30..33),
        (RequestOutcome::Lost, ErrorKind::Unavailable, 30..45),
        (RequestOutcome::DENIED, ErrorKind::PermissionDenied, 0..1),
    ] {
        connection.on_request(move |_| fault);
        // The first query starts with a listing, and the second with a read.
        for status in [store.status(), store.status().of(["job"])] {
            let (outcome, took) = world.clock.timed(status.read()).await;
            assert_eq!(outcome.expect_err("cannot read").kind(), kind);
            assert!(seconds.contains(&took.as_secs()), "{fault:?}: {took:?}");
        }
    }

    connection.set_line(Line::Down);
    world.clock.within(SECOND, store.lock("x").try_inspect()).await.expect_err("tries once");
}

#[tokio::test(start_paused = true)]
async fn long_listing_tolerates_an_outage_once_and_never_ends_early_in_silence() {
    let world = World::new();
    for number in 0..300 {
        world.bucket.put(&format!("{number}.lock").into(), "{}".into()).await.expect("writes");
    }
    let (store, connection) = world.process_with_connection().await;

    connection.fail_gets(true);
    let records: Vec<_> =
        world.clock.within(35 * SECOND, store.listing("").records().collect()).await;
    assert_eq!(records.iter().filter(|record| record.is_err()).count(), 300);

    // A listing stream from a user-supplied store can't be resumed.
    world.bucket.configure(|profile| profile.page_size = Some(100));
    fail_from(&connection, 1, 1, RequestOutcome::THROTTLED);
    store.listing("").names().try_collect::<Vec<_>>().await.expect_err("lacks two pages");
}

#[tokio::test(start_paused = true)]
async fn retries_end_with_their_caller_and_delay_no_shutdown() {
    let world = World::new();
    let (store, connection) = world.process_with_connection().await;
    let lock = store.lock("x");
    connection.fail_gets(true);

    tokio::select! {
        outcome = lock.inspect() => panic!("it should still be trying: {outcome:?}"),
        () = world.clock.pass(SECOND) => {}
    }
    connection.reset();
    world.clock.pass(10 * SECOND).await;
    assert_eq!(connection.counts().total(), 0);

    let shutdown = async {
        world.clock.pass(SECOND).await;
        world.clock.within(SECOND, store.shutdown()).await
    };
    let (outcome, _) = tokio::join!(lock.inspect(), shutdown);
    assert_eq!(outcome.expect_err("is ended").kind(), ErrorKind::ShutDown);

    connection.fail_gets(false);
    lock.inspect().await.expect("still reads");
}

#[tokio::test(start_paused = true)]
async fn quorum_retries_only_until_a_majority_has_answered() {
    let sound = World::new();
    let (shaky, dead) = (sound.with_another_bucket(), sound.with_another_bucket());
    let stores = [sound.process().await, shaky.process().await, dead.process().await];
    let lock = Quorum::new(stores).expect("are three").lock("x");
    fail_from(&shaky.bucket, 0, 2, RequestOutcome::THROTTLED);
    dead.bucket.set_line(Line::Down);

    lock.try_inspect().await.expect_err("has no majority");
    sound.clock.within(SECOND, lock.inspect()).await.expect("has one at the second attempt");
}
