//! Tests `leaselock::testing` with a running clock.

use std::assert_matches;
use std::time::Duration;

use leaselock::inspect::LockState;
use leaselock::once::{Outcome, Start};
use leaselock::testing::FakeStore;
use leaselock::{Error, ErrorKind, LeasePhase, LockGuard, LossReason, ReleaseOutcome};

use crate::crowd::under_ticket;

/// Long enough that a test which waited for it in real time would appear to hang, and that any
/// stall of the machine is negligible in comparison.
const TTL: Duration = Duration::from_mins(10);

async fn hold(fake: &FakeStore, name: &str) -> LockGuard {
    fake.store().lock(name).ttl(TTL).acquire().await.expect("the lock is free")
}

fn phase(guard: &LockGuard) -> LeasePhase {
    guard.watch().status().phase
}

#[tokio::test]
async fn busy_lock_stays_busy_until_its_guard_is_dropped() {
    let fake = FakeStore::new();
    let lock = fake.store().lock("a");
    let busy = fake.make_busy("a").await.unwrap();
    fake.advance(Duration::from_secs(100)).await;
    assert_eq!(lock.try_acquire().await.unwrap_err().kind(), ErrorKind::Busy);

    drop(busy);
    fake.advance(Duration::ZERO).await;
    assert!(lock.try_acquire().await.unwrap().is_held());
}

#[tokio::test]
async fn busy_key_holds_its_work_back() {
    let fake = FakeStore::new();
    let once = fake.store().once("pay/1");
    let busy = fake.make_busy("pay/1").await.unwrap();
    let refused = once.start_timeout(Some(Duration::ZERO)).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Busy);

    busy.release().await.unwrap();
    assert_matches!(once.start().await.unwrap(), Start::Run(_));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loss_is_visible_at_once_for_each_kind_of_lock() {
    for _ in 0..20 {
        let fake = FakeStore::new();
        let store = fake.store();
        let reader = under_ticket(store.rwlock("crowd").reader()).await;
        let plain = store.lock("plain").acquire().await.unwrap();
        let fair = store.lock("fair").fair().acquire().await.unwrap();
        let permit = store.semaphore("permit", 2).permits(1).acquire().await.unwrap();
        let Start::Run(run) = store.once("key").start().await.unwrap() else { panic!("is new") };

        for guard in [&plain, &reader, &fair, &permit, run.guard()] {
            assert!(guard.is_held());
            fake.lose_lease(guard.name()).await.unwrap();
            let phase = phase(guard);
            assert_matches!(phase, LeasePhase::Lost(LossReason::Broken { .. }));
        }
        assert!(fake.make_busy("plain").await.unwrap().token() > plain.token());
    }
}

#[tokio::test]
async fn only_a_lease_that_is_held_can_be_lost() {
    let fake = FakeStore::new();
    let _busy = fake.make_busy("theirs").await.unwrap();
    hold(&fake, "released").await.release().await.unwrap();
    for name in ["theirs", "released", "unknown"] {
        assert_eq!(fake.lose_lease(name).await.unwrap_err().kind(), ErrorKind::NotHeld);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outage_puts_a_lease_at_risk_and_then_ends_it() {
    let fake = FakeStore::new();
    let guard = hold(&fake, "a").await;
    fake.start_outage();
    fake.advance(TTL * 6 / 10).await;
    assert_eq!(phase(&guard), LeasePhase::AtRisk);

    fake.end_outage();
    fake.advance(TTL / 10).await;
    assert_eq!(phase(&guard), LeasePhase::Held);

    fake.start_outage();
    fake.advance(TTL).await;
    assert_matches!(phase(&guard), LeasePhase::Lost(LossReason::Unreachable { .. }));

    // The store's clock has advanced too, so a process that has never seen the lock can take it
    // over.
    fake.advance(TTL / 10).await;
    assert!(fake.make_busy("a").await.unwrap().token() > guard.token());
}

#[tokio::test]
async fn waits_that_the_test_has_ruled_out_take_no_time() {
    let fake = FakeStore::new().skip_waits();
    let _busy = fake.make_busy("busy").await.unwrap();
    let guard = hold(&fake, "a").await;
    let error = fake.store().lock("busy").acquire_timeout(TTL).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Busy);
    assert!(guard.is_held(), "it was renewed meanwhile");

    fake.start_outage();
    assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::Unconfirmed);
    let error = fake.store().lock("b").acquire_timeout(TTL).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn wait_for_a_lock_of_the_same_process_is_not_skipped() {
    let fake = FakeStore::new().skip_waits();
    let guard = hold(&fake, "a").await;
    let lock = fake.store().lock("a");
    let waiter = tokio::spawn(async move { lock.acquire_timeout(TTL).await });
    // Each call gives the store a chance to skip the wait.
    for _ in 0..2_000 {
        fake.advance(Duration::ZERO).await;
    }

    guard.release().await.unwrap();
    fake.advance(Duration::from_secs(10)).await;
    assert!(waiter.await.unwrap().unwrap().is_held());
}

#[test]
fn retention_ends_without_a_runtime_of_the_test() {
    leaselock::block_on(async {
        let fake = FakeStore::new();
        let day = Duration::from_hours(24);
        let once = fake.store().once("key").retention(day * 30);
        let run = async || once.run(async |_| Ok::<_, Error>(7)).await.unwrap();
        assert_matches!(run().await, Outcome::Ran(_));

        fake.advance(day * 29).await;
        assert_eq!(once.inspect().await.unwrap().state, LockState::Done);
        fake.advance(day * 2).await;
        assert_matches!(run().await, Outcome::Ran(_));
    });
}
