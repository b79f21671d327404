//! Tests the handler in `examples/lambda_handler.rs`, which reuses its store across invocations.
//! The platform freezes the handler as soon as it returns, so each test inspects the bucket at that
//! moment, before any time passes.

#[allow(dead_code, reason = "the tests do not run its `main`")]
#[path = "../../../examples/lambda_handler.rs"]
mod example;

use std::time::Duration;

use example::{LOCK, handle};
use leaselock::inspect::EndReason;
use leaselock::{ErrorKind, Store};
use leaselock_test_support::bucket::{Bucket, FailKind, Line, RequestOutcome, Verb};
use leaselock_test_support::world::World;

const TIME_LIMIT: Duration = Duration::from_secs(60);

/// Returns an instance of the function whose requests are slow enough to be caught by a freeze.
async fn instance(world: &World) -> (Store, Bucket) {
    let (store, connection) = world.process_with_connection().await;
    connection.answer_after(&world.clock, Duration::from_millis(200));
    (store, connection)
}

async fn kind_of_failure(store: &Store) -> Option<ErrorKind> {
    let error = handle(store, "1", TIME_LIMIT).await.expect_err("fails");
    error.downcast_ref().map(leaselock::Error::kind)
}

#[tokio::test(start_paused = true)]
async fn lock_is_free_after_an_error_or_a_panic_of_the_work() {
    let world = World::new();
    let (store, _) = instance(&world).await;
    for (order, message) in [("no number", "invalid digit"), ("", "panicked")] {
        let error = handle(&store, order, TIME_LIMIT).await.expect_err("fails");
        assert!(error.to_string().contains(message), "{error}");
        assert!(world.record(LOCK).holders.is_empty(), "after {error}");

        let history = store.lock(LOCK).inspect().await.expect("reads").history;
        assert_eq!(history.last().map(|hold| &hold.ended), Some(&EndReason::Failed));
    }
    handle(&store, "1", TIME_LIMIT).await.expect("the store still works");
}

#[tokio::test(start_paused = true)]
async fn queue_is_empty_after_a_wait_in_vain() {
    let world = World::new();
    let (store, _) = instance(&world).await;
    let held = world.process().await.lock(LOCK).acquire().await.expect("is free");

    let tickets_during_wait = async {
        world.clock.pass(Duration::from_secs(20)).await;
        world.tickets().len()
    };
    let (kind, tickets) = tokio::join!(kind_of_failure(&store), tickets_during_wait);
    assert_eq!((kind, tickets), (Some(ErrorKind::Busy), 1));
    assert_eq!(world.tickets(), []);

    held.release().await.expect("releases");
    handle(&store, "1", TIME_LIMIT).await.expect("the store still works");
}

#[tokio::test(start_paused = true)]
async fn entry_that_an_outage_has_left_behind_costs_no_later_call() {
    let world = World::new();
    let (store, connection) = instance(&world).await;
    handle(&store, "1", TIME_LIMIT).await.expect("succeeds");

    // The outage starts with a write that is applied, but whose response is lost.
    let line = connection.clone();
    connection.on_request(|request| match request.verb {
        Verb::Put => RequestOutcome::Fails(FailKind::AfterGeneric),
        _ => RequestOutcome::Plain,
    });
    connection.on_applied(move |_| line.set_line(Line::Down));
    assert_eq!(kind_of_failure(&store).await, Some(ErrorKind::Unavailable));
    assert_eq!(world.record(LOCK).holders.len(), 1);

    let (other, _) = instance(&world).await;
    handle(&other, "2", TIME_LIMIT).await.expect("takes over in time");

    connection.on_request(|_| RequestOutcome::Plain);
    connection.on_applied(|_| {});
    connection.set_line(Line::Up);
    handle(&store, "3", TIME_LIMIT).await.expect("the store works again");
}
