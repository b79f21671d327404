//! Tests `Store::waiters`, which finds the locks that have waiters.

use std::time::Duration;

use leaselock::{ErrorKind, Store};
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::clock::ManualClock;

use crate::crowd::under_ticket;

const SECOND: Duration = Duration::from_secs(1);

/// Returns `name: count` for each lock under `prefix` that has waiters.
async fn waiters(store: &Store, prefix: &str) -> Vec<String> {
    let locks = store.waiters(prefix).await.expect("reads");
    locks.iter().map(|lock| format!("{}: {}", lock.name, lock.waiters.len())).collect()
}

#[tokio::test]
async fn waiters_are_seen_by_their_tickets_and_holders_under_tickets_are_none() {
    let (clock, bucket) = (ManualClock::new(), Bucket::in_memory());
    bucket.stamp_by(&clock);
    let process = async || clock.process(bucket.as_store()).open().await.expect("opens");
    let holder = process().await;
    let _held = holder.lock_all(["etl/a", "etl/b", "quiet"]).acquire().await.expect("are free");
    let _reader = under_ticket(holder.rwlock("table").reader()).await;
    let mut waiting = Vec::new();
    for name in ["etl/a", "etl/a", "etl/b"] {
        let lock = process().await.lock(name);
        waiting.push(tokio::spawn(async move { lock.acquire().await }));
    }

    // A plain lock's waiters start out by polling, so give them time to take tickets.
    clock.pass(25 * SECOND).await;
    let observer = process().await;
    assert_eq!(waiters(&observer, "").await, ["etl/a: 2", "etl/b: 1"]);
    assert_eq!(waiters(&observer, "etl/b").await, ["etl/b: 1"]);

    for task in waiting {
        task.abort();
    }
    clock.pass(SECOND).await;
    assert_eq!(waiters(&observer, "").await, [""; 0]);
}

#[tokio::test]
async fn user_who_may_not_list_the_queues_is_not_told_that_nobody_waits() {
    let bucket = Bucket::in_memory();
    let store = ManualClock::new().process(bucket.as_store()).open().await.expect("opens");
    bucket.deny_lists();

    let error = store.waiters("").await.expect_err("cannot tell");

    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
    assert!(error.hint().expect("has one").contains(".leaselock/queue/"), "{error:?}");
}
