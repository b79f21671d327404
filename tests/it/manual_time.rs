//! Helpers for testing a single lock with a manual clock.

use std::time::Duration;

use leaselock::inspect::LockState;
use leaselock::{Lock, LockGuard};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use leaselock_test_support::world::World;

pub(crate) const TTL: Duration = Duration::from_secs(30);
pub(crate) const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn new_world() -> World<ManualClock> {
    World::manual().ignoring(".leaselock")
}

/// Returns the lock as seen from a new process. `store_clock` is off, because it has its own tests.
pub(crate) async fn new_lock(world: &World<ManualClock>) -> Lock {
    world.process().await.lock("x").ttl(TTL).store_clock(false)
}

pub(crate) async fn acquire(world: &World<ManualClock>) -> LockGuard {
    new_lock(world).await.acquire().await.expect("acquires")
}

pub(crate) async fn is_held(lock: &Lock) -> bool {
    lock.try_acquire().await.is_busy()
}

pub(crate) async fn eventually_free(world: &World<ManualClock>, lock: &Lock) {
    loop {
        world.clock.advance(Duration::from_millis(10));
        run_ready_tasks().await;
        if lock.inspect().await.expect("reads").state == LockState::Free {
            return;
        }
    }
}
