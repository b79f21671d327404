//! Tests the `PayError` example in the documentation of `Once::try_run`.

use std::assert_matches;
use std::time::Duration;

use leaselock::once::{Once, Outcome};
use leaselock::{ErrorKind, Store};
use leaselock_test_support::bucket::Line;
use leaselock_test_support::world::World;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug)]
#[allow(dead_code, reason = "a real program would show the causes")]
enum PayError {
    Failed(AnyError),
    NotRun(leaselock::Error),
    DoneButNotRecorded(leaselock::Error),
    Unknown(leaselock::Error),
}

impl From<leaselock::Error> for PayError {
    fn from(error: leaselock::Error) -> Self {
        match error.kind() {
            ErrorKind::Unconfirmed | ErrorKind::ResultMissing => Self::DoneButNotRecorded(error),
            ErrorKind::Lost | ErrorKind::ShutDown | ErrorKind::Internal => Self::Unknown(error),
            _ => Self::NotRun(error),
        }
    }
}

async fn pay(
    payment: &Once,
    charge: impl AsyncFnOnce() -> Result<String, AnyError>,
) -> Result<String, PayError> {
    let outcome = payment.try_run(async |_| charge().await.map_err(PayError::Failed)).await?;
    Ok(outcome.into_value())
}

async fn receipt() -> Result<String, AnyError> {
    Ok("receipt".to_owned())
}

fn payment(store: &Store) -> Once {
    store.once("payments/42").record_timeout(Duration::ZERO)
}

#[tokio::test(start_paused = true)]
async fn busy_key_differs_from_a_busy_lock_within_the_work() {
    let world = World::new();
    let (store, other) = (world.process().await, world.process().await);
    let _ledger = other.lock("ledger").acquire().await.expect("is free");
    let charge = async || {
        let _ledger = store.lock("ledger").try_acquire().await?;
        receipt().await
    };
    let result = pay(&payment(&store), charge).await;
    assert_matches!(result, Err(PayError::Failed(_)));

    let _running = payment(&other).start().await.expect("is free");
    let result = pay(&payment(&store), receipt).await;
    assert_matches!(result, Err(PayError::NotRun(_)));
}

#[tokio::test(start_paused = true)]
async fn unrecorded_success_differs_from_an_unconfirmed_write_within_the_work() {
    let world = World::new();
    let (store, connection) = world.process_with_connection().await;
    let unconfirmed = leaselock::Error::new(ErrorKind::Unconfirmed, "a write to the ledger");
    let result = pay(&payment(&store), async || Err(unconfirmed.into())).await;
    assert_matches!(result, Err(PayError::Failed(_)));

    let charge = async || {
        connection.set_line(Line::Down);
        receipt().await
    };
    let result = world.clock.within(Duration::from_mins(10), pay(&payment(&store), charge)).await;
    assert_matches!(result, Err(PayError::DoneButNotRecorded(_)));

    connection.set_line(Line::Up);
    let (payment, twice) = (payment(&store), async |_: &_| panic!("it is paid twice"));
    let again: leaselock::Result<Outcome<String>> =
        world.clock.within(Duration::from_mins(10), payment.run(twice)).await;
    assert_eq!(again.expect("is recorded now"), Outcome::AlreadyDone("receipt".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn payment_whose_receipt_has_another_type_is_done() {
    let store = World::new().process().await;
    payment(&store).run(async |_| Ok::<_, leaselock::Error>(7)).await.expect("pays");

    let result = pay(&payment(&store), async || panic!("it is paid twice")).await;
    assert_matches!(result, Err(PayError::DoneButNotRecorded(_)));
}

#[tokio::test(start_paused = true)]
async fn payment_that_loses_its_lease_may_have_been_made() {
    let world = World::new();
    let (store, connection) = world.process_with_connection().await;
    let charge = async || {
        connection.set_line(Line::Down);
        std::future::pending().await
    };
    let result = world.clock.within(Duration::from_mins(10), pay(&payment(&store), charge)).await;
    assert_matches!(result, Err(PayError::Unknown(_)));
}
