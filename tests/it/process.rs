//! Simulated processes whose requests a test can count and fail, either per process or all
//! together.

use std::time::Duration;

use futures::future::join_all;
use leaselock::{LockGuard, ReleaseOutcome, Store, StoreBuilder};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::world::World;

pub(crate) struct Process {
    pub(crate) store: Store,
    /// Carries only this process's requests.
    pub(crate) connection: Bucket,
}

impl Process {
    /// Returns a process whose requests also pass through the world's shared connection.
    pub(crate) async fn new(world: &World) -> Self {
        Self::with(world, |builder| builder).await
    }

    pub(crate) async fn with(
        world: &World,
        options: impl Fn(StoreBuilder) -> StoreBuilder,
    ) -> Self {
        // Ignore the object from which each process reads the store's time. Real stores send their
        // time with every response.
        let connection = Bucket::new(world.bucket.as_store()).ignoring(".leaselock/time");
        let store = options(world.builder_on(&connection)).open().await.expect("opens");
        Self { store, connection }
    }

    pub(crate) async fn many(world: &World, count: usize) -> Vec<Self> {
        join_all((0..count).map(|_| Self::new(world))).await
    }

    /// Simulates a crash by failing all further writes and deletes from this process.
    pub(crate) fn crash(&self) {
        self.connection.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
        self.connection.deny_deletes();
    }
}

/// Releases the lock, and asserts that this succeeds within a second.
pub(crate) async fn release(world: &World, guard: LockGuard) {
    let outcome = world.clock.within(Duration::from_secs(1), guard.release()).await;
    assert_eq!(outcome.expect("releases"), ReleaseOutcome::Released);
}
