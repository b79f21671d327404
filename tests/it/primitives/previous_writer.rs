//! Tests that the readers of a read-write lock don't hide a writer's failure from the next writer.

use std::time::Duration;

use leaselock::inspect::EndReason;
use leaselock::{Lock, LockGuard, RwLock};
use leaselock_test_support::world::World;

async fn acquire(lock: Lock) -> LockGuard {
    lock.acquire().await.expect("acquires")
}

async fn fail(guard: LockGuard) {
    guard.mark_failed("the disk is full");
    guard.release().await.expect("releases");
}

async fn read(table: &RwLock) {
    acquire(table.reader()).await.release().await.expect("releases");
}

async fn next_writer_sees(table: &RwLock) -> Option<EndReason> {
    let guard = acquire(table.writer()).await;
    let previous = guard.previous();
    guard.release().await.expect("releases");
    previous.map(|hold| hold.ended)
}

#[tokio::test(start_paused = true)]
async fn failure_reaches_the_next_writer_and_no_later_one() {
    let world = World::new();
    let table = world.process().await.rwlock("x");
    for readers in [1, 40] {
        fail(acquire(table.writer()).await).await;
        // The history keeps its last failure anyway, so make that a reader's.
        fail(acquire(table.reader()).await).await;
        for _ in 0..readers {
            read(&table).await;
        }
        assert_eq!(next_writer_sees(&table).await, Some(EndReason::Failed));

        fail(acquire(table.reader()).await).await;
        assert_eq!(next_writer_sees(&table).await, Some(EndReason::Released));
    }
}

#[tokio::test(start_paused = true)]
async fn expired_writer_is_reported_although_a_reader_took_over() {
    let world = World::new();
    let stuck = world.process().await.rwlock("x").writer().max_hold(Duration::from_secs(1));
    let _stuck = acquire(stuck).await;
    let table = world.process().await.rwlock("x");

    read(&table).await;

    assert_eq!(next_writer_sees(&table).await, Some(EndReason::Expired));
}

#[tokio::test(start_paused = true)]
async fn writer_that_downgrades_is_still_the_last_writer() {
    let world = World::new();
    let table = world.process().await.rwlock("x");
    let failing = acquire(table.writer()).await;
    failing.downgrade().await.expect("downgrades");
    fail(failing).await;
    read(&table).await;

    let repairing = acquire(table.writer()).await;
    assert_eq!(repairing.previous().expect("was held").ended, EndReason::Failed);
    repairing.downgrade().await.expect("downgrades");
    repairing.release().await.expect("releases");

    assert_eq!(next_writer_sees(&table).await, Some(EndReason::Released));
}
