//! Tests the Rust pattern in `docs/concepts/work.md`, which is a copy of [`pay`].

#![allow(clippy::disallowed_methods, reason = "a user's handler has the timers of tokio")]

use std::io;
use std::time::Duration;

use leaselock::{ErrorKind, Store};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

async fn pay(store: Store, provider: Provider, order: u32) -> io::Result<String> {
    let call = tokio::spawn(async move {
        let once = store.once(format!("pay/{order}"));
        once.run(async |guard| provider.charge(guard.key()).await).await
    });
    let outcome = timeout(Duration::from_secs(60), call).await???;
    Ok(outcome.into_value())
}

/// The control case: like `pay`, but without spawning a task.
async fn pay_in_the_handler(store: Store, provider: Provider, order: u32) -> io::Result<String> {
    let once = store.once(format!("pay/{order}"));
    Ok(once.run(async |guard| provider.charge(guard.key()).await).await?.into_value())
}

/// The channel on which a test responds to one charge.
type Charge = oneshot::Sender<io::Result<String>>;

#[derive(Clone)]
struct Provider(mpsc::UnboundedSender<Charge>);

impl Provider {
    /// Returns a provider, and a receiver for the charges that it is asked to make.
    fn new() -> (Self, mpsc::UnboundedReceiver<Charge>) {
        let (sender, charges) = mpsc::unbounded_channel();
        (Self(sender), charges)
    }

    async fn charge(&self, _key: &str) -> io::Result<String> {
        let (charge, answer) = oneshot::channel();
        self.0.send(charge).expect("the test listens");
        answer.await.expect("the test answers")
    }
}

/// Polls `handler` until it asks the provider for a charge. Panics if the handler finishes first.
async fn until_charge(
    handler: impl Future<Output = io::Result<String>>,
    charges: &mut mpsc::UnboundedReceiver<Charge>,
) -> Charge {
    tokio::select! {
        charge = charges.recv() => charge.expect("the provider lives"),
        answer = handler => panic!("the handler has ended without a charge: {answer:?}"),
    }
}

async fn open() -> Store {
    leaselock::open("memory:///").await.expect("opens")
}

/// Completes a charge whose handler is gone, and asserts that the client's retry gets the receipt.
async fn assert_retry_gets_the_receipt_of(charge: Charge, store: Store) {
    let rival = store.once("pay/7").try_start().await.map(drop);
    assert_eq!(rival.expect_err("the payment goes on").kind(), ErrorKind::Busy);
    charge.send(Ok("receipt".to_owned())).expect("the payment goes on");

    // A second charge would panic, because this provider's receiver is dropped.
    let (provider, _) = Provider::new();
    assert_eq!(pay(store, provider, 7).await.expect("is paid"), "receipt");
}

#[tokio::test]
async fn client_that_hangs_up_is_charged_once() {
    let (store, (provider, mut charges)) = (open().await, Provider::new());

    // This drops the handler partway through, as a web server does.
    let charge = until_charge(pay(store.clone(), provider, 7), &mut charges).await;

    assert_retry_gets_the_receipt_of(charge, store).await;
}

#[tokio::test]
async fn payment_goes_on_after_the_time_limit() {
    let (store, (provider, mut charges)) = (open().await, Provider::new());
    let mut handler = Box::pin(pay(store.clone(), provider, 7));
    let charge = until_charge(&mut handler, &mut charges).await;

    // Pausing tokio's time doesn't affect the library's own thread, which stays on real time.
    tokio::time::pause();
    assert_eq!(handler.await.expect_err("takes too long").kind(), io::ErrorKind::TimedOut);
    tokio::time::resume();

    assert_retry_gets_the_receipt_of(charge, store).await;
}

#[tokio::test]
async fn failed_charge_reaches_the_client_and_is_tried_again() {
    let (store, (provider, mut charges)) = (open().await, Provider::new());

    for _ in 0..2 {
        let mut handler = Box::pin(pay(store.clone(), provider.clone(), 7));
        let charge = until_charge(&mut handler, &mut charges).await;
        charge.send(Err(io::Error::other("declined"))).expect("the payment waits");
        assert_eq!(handler.await.expect_err("is declined").to_string(), "declined");
    }
}

#[tokio::test]
async fn control_without_the_task_charges_twice() {
    let (store, (provider, mut charges)) = (open().await, Provider::new());

    let first = until_charge(pay_in_the_handler(store.clone(), provider.clone(), 7), &mut charges);
    assert!(first.await.is_closed(), "the payment was cut off");
    until_charge(pay_in_the_handler(store, provider, 7), &mut charges).await;
}
