//! Tests that a shutdown tells work to stop, but releases no lock whose work is still running.

use std::future::pending;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use leaselock::inspect::{EndReason, LockState};
use leaselock::quorum::Quorum;
use leaselock::{Error, ErrorKind, LeasePhase, Lock, LockGuard, Store, block_on};
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::world::World;

use crate::real_time::{LONG, open};

/// Many times the default TTL.
const AGES: Duration = Duration::from_mins(5);

async fn is_held(lock: &Lock) -> bool {
    lock.inspect().await.expect("reads").state == LockState::Held
}

/// Shuts `stores` down from another thread, and checks that only the work is told.
fn shut_down_beside(guard: &LockGuard, stores: &[Store]) {
    for store in stores {
        let report = thread::scope(|scope| scope.spawn(|| block_on(store.shutdown())).join());
        assert_eq!(report.expect("no panic").released, 0);
        assert!(block_on(is_held(&store.lock("x"))));
    }
    assert_eq!(guard.check().expect_err("is told to stop").kind(), ErrorKind::ShutDown);
}

async fn assert_is_released_as_interrupted(objects: &Bucket) {
    let next = open(objects).await.lock("x").acquire_timeout(LONG).await.expect("acquires");
    assert_eq!(next.previous().expect("was held").ended, EndReason::Interrupted);
}

#[tokio::test]
async fn blocking_work_keeps_its_lock_until_it_returns() {
    let objects = Bucket::in_memory();
    let store = open(&objects).await;
    let guard = store.lock("x").acquire().await.expect("acquires");

    let outcome = guard.run(async { shut_down_beside(&guard, &[store]) }).await;

    assert_eq!(outcome.expect_err("was stopped").kind(), ErrorKind::ShutDown);
    assert_is_released_as_interrupted(&objects).await;
    drop(guard);
}

#[tokio::test]
async fn blocking_work_keeps_the_members_of_its_quorum() {
    let objects = Bucket::in_memory();
    let stores = [open(&objects).await];
    let lock = Quorum::new(stores.clone()).expect("is a quorum").lock("x");
    let guard = lock.acquire().await.expect("acquires");

    let outcome = guard.run(async { shut_down_beside(&guard, &stores) }).await;

    assert_eq!(outcome.expect_err("was stopped").kind(), ErrorKind::ShutDown);
    assert_is_released_as_interrupted(&objects).await;
    drop(guard);
}

#[tokio::test]
async fn blocking_api_keeps_its_lock_until_the_guard_is_dropped() {
    for is_quorum in [false, true] {
        let objects = Bucket::in_memory();
        let stores = [open(&objects).await];
        let guard = if is_quorum {
            block_on(Quorum::new(stores.clone()).expect("is a quorum").lock("x").acquire())
        } else {
            block_on(stores[0].lock("x").acquire())
        };

        shut_down_beside(&guard.expect("acquires"), &stores);

        assert_is_released_as_interrupted(&objects).await;
    }
}

#[tokio::test]
async fn own_guard_and_suspended_work_are_released_before_the_shutdown_returns() {
    let store = open(&Bucket::in_memory()).await;
    let _own = block_on(store.lock("own").acquire()).expect("acquires");
    let (lock, (began, has_begun)) = (store.lock("suspended"), mpsc::channel());
    let mut working = Box::pin(lock.with(async |_| {
        began.send(()).expect("is awaited");
        pending::<Result<(), Error>>().await
    }));
    while has_begun.try_recv().is_err() {
        assert!(futures::poll!(&mut working).is_pending());
        tokio::task::yield_now().await;
    }

    let report = block_on(store.shutdown());

    assert_eq!((report.released, report.in_use), (2, 0));
    assert_eq!(working.await.expect_err("was stopped").kind(), ErrorKind::ShutDown);
}

/// With this many readers, most are kept alive by their ticket.
#[tokio::test(start_paused = true)]
async fn leases_are_renewed_for_as_long_as_their_work_runs() {
    for readers in [1, 8] {
        let world = World::new();
        let store = world.process().await;
        let mut guards = Vec::new();
        for _ in 0..readers {
            let guard = store.rwlock("x").reader().acquire().await.expect("acquires");
            guard.watch().begin_work();
            guards.push(guard);
        }
        let mut watch = guards[0].watch();
        let writer = world.process().await.rwlock("x").writer();

        assert_eq!(store.shutdown().await.in_use, readers);
        assert_eq!(watch.changed().await.phase, LeasePhase::Released);
        assert_eq!(
            writer.acquire_timeout(AGES).await.expect_err("is held").kind(),
            ErrorKind::Busy
        );
        assert!(world.clock.timeout(AGES, watch.changed()).await.is_none(), "ends only once");

        for guard in &guards {
            guard.watch().end_work();
        }
        let next = writer.acquire_timeout(Duration::from_secs(10)).await;
        next.expect("doesn't have to wait for the TTL").release().await.expect("releases");
    }
}
