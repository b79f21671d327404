//! Tests `leaselock::testing` under `tokio::time::pause`.

#![allow(clippy::disallowed_methods, reason = "tokio's own time is what is tested here")]

use std::time::Duration;

use leaselock::testing::FakeStore;
use leaselock::{ErrorKind, LeasePhase, LossReason, ReleaseOutcome};

#[tokio::test(start_paused = true)]
async fn lease_is_at_risk_and_then_lost_in_an_outage() {
    let fake = FakeStore::new();
    let guard = fake.store().lock("export").acquire().await.unwrap();
    fake.start_outage();

    tokio::time::sleep(Duration::from_secs(16)).await;
    assert_eq!(guard.watch().status().phase, LeasePhase::AtRisk);

    tokio::time::sleep(Duration::from_secs(12)).await;
    assert!(!guard.is_held());
}

#[tokio::test(start_paused = true)]
async fn sleep_renews_a_lease_but_a_jump_ends_it() {
    let fake = FakeStore::new();
    let guard = fake.store().lock("a").acquire().await.unwrap();
    tokio::time::sleep(Duration::from_mins(10)).await;
    fake.advance(Duration::from_mins(10)).await;
    assert!(guard.is_held());

    tokio::time::advance(Duration::from_secs(60)).await;
    assert!(!guard.is_held());
    assert_eq!(guard.lost().await, LossReason::Expired);
}

#[tokio::test(start_paused = true)]
async fn waits_take_their_time_by_the_paused_clock() {
    let fake = FakeStore::new();
    let _busy = fake.make_busy("busy").await.unwrap();
    let timeout = Duration::from_mins(10);
    let start = tokio::time::Instant::now();
    let error = fake.store().lock("busy").acquire_timeout(timeout).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Busy);
    assert_eq!(start.elapsed().as_secs(), timeout.as_secs());

    let guard = fake.store().lock("a").acquire().await.unwrap();
    fake.start_outage();
    assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::Unconfirmed);
}
