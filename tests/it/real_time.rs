//! Helpers for tests that wait in real time, on a bucket that can inject faults.

use std::time::Duration;

use leaselock::{Lock, Store, StoreBuilder};
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::clock::eventually_async;

pub(crate) const LONG: Duration = Duration::from_secs(20);

/// Returns a builder that uses the system clock, because a manual clock hides tasks that never
/// sleep.
pub(crate) fn on(objects: &Bucket) -> StoreBuilder {
    Store::from_object_store(objects.as_store()).check_preconditions(false)
}

pub(crate) async fn open(objects: &Bucket) -> Store {
    on(objects).open().await.expect("opens")
}

pub(crate) async fn wait_for_a_ticket(lock: &Lock) {
    eventually_async("a ticket is in the queue", async || {
        !lock.inspect().await.expect("reads").waiters.is_empty()
    })
    .await;
}
