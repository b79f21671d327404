//! Tests `FakeStore::take_over`.

use std::time::Duration;

use futures::future::pending;
use leaselock::once::Start;
use leaselock::testing::FakeStore;
use leaselock::{Error, ErrorKind, TaskRuntime};
use tokio::sync::mpsc;

#[tokio::test]
async fn leader_that_campaigns_again_at_once_stays_on_standby() {
    for _ in 0..20 {
        // The candidate's requests run on another thread, so they could race with the takeover.
        let fake = FakeStore::with_runtime(TaskRuntime::Dedicated).unwrap();
        let election = fake.store().election("scheduler");
        let (on_elected, mut terms) = mpsc::unbounded_channel();
        let service = election.lead(async |term| {
            on_elected.send(term.guard().token()).unwrap();
            pending::<Result<(), Error>>().await
        });

        let test = async {
            let first = terms.recv().await.unwrap();
            let successor = fake.take_over("scheduler").await.unwrap();
            fake.advance(Duration::from_secs(60)).await;
            assert!(successor.is_held() && successor.token() == first.next());
            assert!(terms.is_empty());

            successor.release().await.unwrap();
            while terms.is_empty() {
                fake.advance(Duration::from_secs(5)).await;
            }
        };
        tokio::select! {
            ended = service => panic!("{ended:?}"),
            () = test => {}
        }
    }
}

#[tokio::test]
async fn own_queued_waiter_does_not_get_in_between() {
    let fake = FakeStore::new();
    let lock = fake.store().lock("a").fair();
    let guard = lock.acquire().await.unwrap();
    let waiter = tokio::spawn(async move { lock.acquire().await });
    fake.advance(Duration::from_secs(20)).await;

    let successor = fake.take_over("a").await.unwrap();
    assert_eq!(guard.check().unwrap_err().kind(), ErrorKind::Lost);

    fake.advance(Duration::from_secs(60)).await;
    assert!(successor.is_held() && !waiter.is_finished());
}

#[tokio::test]
async fn running_key_can_be_taken_over() {
    let fake = FakeStore::new();
    let once = fake.store().once("a");
    let Start::Run(run) = once.start().await.unwrap() else { panic!("has no result") };

    let _successor = fake.take_over("a").await.unwrap();

    assert!(!run.guard().is_held());
    assert_eq!(once.try_start().await.unwrap_err().kind(), ErrorKind::Busy);
}

#[tokio::test]
async fn refused_takeover_changes_nothing() {
    let fake = FakeStore::new();
    let reader = fake.store().rwlock("a").reader().acquire().await.unwrap();

    assert_eq!(fake.take_over("a").await.unwrap_err().kind(), ErrorKind::WrongKind);
    assert_eq!(fake.take_over("b").await.unwrap_err().kind(), ErrorKind::NotHeld);

    reader.confirm().await.unwrap();
}

#[tokio::test]
async fn every_loss_names_the_lock_that_was_lost() {
    let fake = FakeStore::new();
    let both = fake.store().lock_all(["customers", "orders"]).acquire().await.unwrap();
    let _thief = fake.take_over("orders").await.unwrap();

    let orders = &both.guards()[1];
    let errors = [
        orders.check().unwrap_err(),
        orders.renew().await.unwrap_err(),
        both.run(pending::<()>()).await.unwrap_err(),
        both.watch().loss_error().unwrap(),
        both.release().await.unwrap_err(),
    ];
    for error in errors {
        assert_eq!(error.kind(), ErrorKind::Lost);
        let text = error.to_string();
        assert_eq!((text.matches("orders").count(), text.contains("customers")), (1, false));
    }
}
