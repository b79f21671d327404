//! Tests what the history records, and what the next holder learns, when work fails or is
//! interrupted.

use std::any::type_name;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use leaselock::inspect::PastHolder;
use leaselock::once::Start;
use leaselock::quorum::Quorum;
use leaselock::{Error, LockGuard, LockOptions, Store};
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use object_store::memory::InMemory;

use crate::crowd::under_ticket;
use crate::work::{CallError, failed, failure_of};

async fn memory() -> Store {
    leaselock::open("memory:///").await.expect("opens")
}

/// Formats how a hold ended, such as `failed: exit 3`.
fn told(past: Option<PastHolder>) -> String {
    let Some(past) = past else { return "nothing".to_owned() };
    match past.reason {
        Some(reason) => format!("{}: {reason}", past.ended),
        None => past.ended.to_string(),
    }
}

/// Acquires the plain lock `name`, and formats how the previous hold ended.
async fn next_is_told(store: &Store, name: &str) -> String {
    told(store.lock(name).acquire().await.expect("acquires").previous())
}

#[tokio::test]
async fn mark_reaches_the_next_holder_of_every_kind_of_lock() {
    let stores = [memory().await, memory().await, memory().await];
    let store = &stores[0];
    let quorum = Quorum::new(stores.clone()).expect("are three");
    let acquire = async |kind: &str| -> LockGuard {
        let guard = match kind {
            "plain" => store.lock(kind).acquire().await,
            "fair" => store.lock(kind).fair().acquire().await,
            "ticket" => Ok(under_ticket(store.rwlock(kind).reader()).await),
            "reader" => store.rwlock(kind).reader().acquire().await,
            "writer" => store.rwlock(kind).writer().acquire().await,
            "permit" => store.semaphore(kind, 1).permits(1).acquire().await,
            _ => quorum.lock(kind).acquire().await,
        };
        guard.expect("acquires")
    };

    for kind in ["plain", "fair", "ticket", "reader", "writer", "permit", "quorum"] {
        let first = acquire(kind).await;
        first.mark_interrupted("replaced by the next mark");
        first.mark_failed("exit 3");
        assert!(first.is_held(), "{kind}");
        first.release().await.expect("releases");

        let second = acquire(kind).await;
        assert_eq!(told(second.previous()), "failed: exit 3", "{kind}");
        second.mark_interrupted("a deployment");
        second.release().await.expect("releases");

        // In a quorum, a store that was left out of the second hold may still report the first.
        if kind != "quorum" {
            let third = acquire(kind).await;
            assert_eq!(told(third.previous()), "interrupted: a deployment", "{kind}");
            third.release().await.expect("releases");
            assert_eq!(told(acquire(kind).await.previous()), "released", "{kind}");
        }
    }
}

#[tokio::test]
async fn failure_is_not_lost_in_a_hand_off() {
    let store = memory().await;
    let guard = store.lock("x").acquire().await.expect("is free");
    let lock = store.lock("x");
    let waiting = tokio::spawn(async move { lock.acquire().await });
    run_ready_tasks().await;

    guard.mark_failed("too slow");
    drop(guard);

    let next = waiting.await.expect("no panic").expect("is next");
    assert_eq!(told(next.previous()), "failed: too slow");
}

#[tokio::test]
async fn several_locks_all_say_how_their_work_has_ended() {
    let store = memory().await;
    let all = store.lock_all(["a", "b"]);

    let guard = all.acquire().await.expect("are free");
    guard.mark_failed("exit 3");
    guard.release().await.expect("releases");
    assert_eq!(next_is_told(&store, "b").await, "failed: exit 3");

    // The last hold of `b` succeeded, but `a`'s failure takes precedence.
    let guard = all.acquire().await.expect("are free");
    assert_eq!(told(guard.previous()), "failed: exit 3");
    assert!(guard.run(pending::<()>()).now_or_never().is_none());
    drop(guard);
    for name in ["a", "b"] {
        assert_eq!(next_is_told(&store, name).await, "interrupted: the work did not finish");
    }
}

#[tokio::test]
async fn unused_locks_do_not_hide_the_failure_before_them() {
    let store = memory().await;
    let both = store.lock_all(["a", "b"]);
    let failed = both.acquire().await.expect("acquires");
    failed.mark_failed("exit 3");
    failed.release().await.expect("releases");

    both.acquire().await.expect("acquires").release_unused().await.expect("releases");

    for name in ["a", "b"] {
        assert_eq!(next_is_told(&store, name).await, "failed: exit 3");
    }
}

#[tokio::test]
async fn unused_run_is_no_attempt_and_does_not_hide_the_failure_before_it() {
    let once = memory().await.once("x");
    let start = async || match once.start().await.expect("starts") {
        Start::Run(run) => run,
        Start::Done(_) => panic!("has never succeeded"),
    };
    start().await.fail("exit 3").await.expect("releases");

    drop(start().await.release_unused());

    let next = start().await;
    assert_eq!(next.attempt(), 2);
    assert_eq!(told(next.guard().previous()), "failed: exit 3");
}

#[tokio::test]
async fn panic_is_a_failure() {
    fn fail() {
        panic!("on purpose");
    }
    let store = memory().await;
    let acquire = async |name: &str| store.lock(name).acquire().await.expect("is free");

    let guard = acquire("thread").await;
    let thread = std::thread::spawn(move || {
        let _guard = guard;
        fail();
    });
    assert!(thread.join().is_err());

    let guard = acquire("task").await;
    let task = tokio::spawn(async move {
        let _guard = guard;
        tokio::task::yield_now().await;
        fail();
    });
    assert!(task.await.is_err());

    // Here the future owns the guard, so it isn't a local variable of the function that panics.
    let guard = acquire("future").await;
    let task = tokio::spawn(std::future::poll_fn(move |_| {
        let _ = guard.is_held();
        fail();
        std::task::Poll::Ready(())
    }));
    assert!(task.await.is_err());

    let lock = store.lock("with");
    let work = async move |_: &LockGuard| {
        fail();
        Ok::<_, Error>(())
    };
    assert!(tokio::spawn(async move { lock.with(work).await }).await.is_err());

    let guard = Arc::new(acquire("shared").await);
    let shared = Arc::clone(&guard);
    assert!(tokio::spawn(async move { shared.run(async { fail() }).await }).await.is_err());
    drop(guard);

    for name in ["thread", "task", "future", "with", "shared"] {
        assert_eq!(next_is_told(&store, name).await, "failed: panicked", "{name}");
    }
}

#[tokio::test]
async fn work_that_is_dropped_half_way_is_interrupted() {
    let store = memory().await;
    let begun = tokio::sync::Notify::new();
    let work = async || {
        begun.notify_one();
        pending::<Result<(), Error>>().await
    };

    let (lock, election) = (store.lock("with"), store.election("lead"));
    tokio::select! {
        _ = lock.with(async |_| work().await) => panic!("never ends"),
        () = begun.notified() => {}
    }
    tokio::select! {
        _ = election.lead(async |_| work().await) => panic!("never ends"),
        () = begun.notified() => {}
    }

    let interrupted = "interrupted: the work did not finish";
    assert_eq!(next_is_told(&store, "with").await, interrupted);
    assert_eq!(
        told(election.campaign().await.expect("is elected").guard().previous()),
        interrupted
    );
}

#[tokio::test]
async fn work_that_returns_an_error_has_failed_with_its_type() {
    let store = memory().await;
    let lock = store.lock("x");

    let output = lock.with(async |_| failed::<()>("no such order")).await;

    assert_eq!(failure_of(output), "no such order");
    assert_eq!(next_is_told(&store, "x").await, format!("failed: {}", type_name::<CallError>()));
}

#[tokio::test]
async fn shutdown_interrupts_every_hold() {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    let open = async || clock.process(objects.as_store()).open().await.expect("opens");
    let (store, other) = (open().await, open().await);

    let _held = store.lock("held").acquire().await.expect("is free");
    let marked = store.lock("marked").acquire().await.expect("is free");
    marked.mark_failed("exit 3");
    store.shutdown().await;

    assert_eq!(next_is_told(&other, "held").await, "interrupted: the store was shut down");
    assert_eq!(next_is_told(&other, "marked").await, "failed: exit 3");
}

/// These entries are removed by their own process, instead of being left to expire.
#[tokio::test]
async fn lost_lease_under_a_ticket_or_in_a_quorum_does_not_count_as_released() {
    let clock = ManualClock::new();
    let open = async || clock.process(Arc::new(InMemory::new())).open().await.expect("opens");
    let stores = [open().await, open().await, open().await];
    let max_hold = Duration::from_secs(5);
    let table = stores[0].rwlock("x");
    let quorum = Quorum::new(stores.clone()).expect("are three");
    let guards = [
        clock.passing(under_ticket(table.reader().max_hold(max_hold))).await,
        clock
            .passing(quorum.lock("q").options(LockOptions::new().max_hold(max_hold)).acquire())
            .await
            .expect("is free"),
    ];

    clock.pass(max_hold * 2).await;
    assert!(!guards.iter().any(LockGuard::is_held));
    drop(guards);

    let _writer = clock.passing(table.writer().acquire()).await.expect("acquires");
    let mut info = clock.passing(table.writer().inspect()).await.expect("reads");
    assert_eq!(told(info.history.pop()), "interrupted: the lease was lost");
    let next = clock.passing(quorum.lock("q").acquire()).await.expect("acquires");
    assert!(next.previous().expect("was held").ended.may_be_half_done());
}

#[tokio::test]
async fn detached_lease_can_fail_too() {
    let store = memory().await;
    let lock = store.lock("x").auto_renew(false);
    let lease = lock.acquire().await.expect("is free").detach().await.expect("detaches");
    for _ in 0..2 {
        lock.release_detached_as_failed(lease.holder, "step 2").await.expect("may be repeated");
    }
    assert_eq!(next_is_told(&store, "x").await, "failed: step 2");
}

#[tokio::test]
async fn run_of_once_names_the_type_of_its_error_and_is_interrupted_by_a_drop() {
    let store = memory().await;
    let once = store.once("k");
    let start = async || match once.start().await.expect("begins") {
        Start::Run(run) => run,
        Start::Done(_) => panic!("has never succeeded"),
    };

    assert_eq!(failure_of(once.run(async |_| failed::<()>("no")).await), "no");
    let run = start().await;
    assert_eq!(told(run.guard().previous()), format!("failed: {}", type_name::<CallError>()));

    drop(run);
    assert_eq!(told(start().await.guard().previous()), "interrupted: the work did not finish");
}
