//! Tests the `deadline` option, in simulated time.

mod batches;
mod combined;
mod keys;

use std::time::Duration;

use leaselock::clock::Clock as _;
use leaselock::{LockOptions, Store};
use leaselock_test_support::bucket::{Bucket, Line};
use leaselock_test_support::world::World;

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const LIMIT: Duration = Duration::from_secs(10);
const WORK_TIME: Duration = Duration::from_secs(3);
/// When an invocation may last start its work.
const LAST_START: Duration = Duration::from_secs(5);
const ROUND_TRIPS: [Duration; 2] = [Duration::from_millis(30), Duration::from_millis(500)];
/// A store that fails every request, and one that never answers.
const OUTAGES: [Line; 2] = [Line::Down, Line::Hanging];

/// One instance of a function.
struct Instance {
    world: World,
    store: Store,
    connection: Bucket,
}

impl Instance {
    async fn new(round_trip: Duration) -> Self {
        Self::in_world(World::new().with_round_trip(round_trip), round_trip).await
    }

    async fn in_world(world: World, round_trip: Duration) -> Self {
        let (store, connection) = world.process_with_connection().await;
        connection.answer_after(&world.clock, round_trip);
        Self { world, store, connection }
    }

    /// Returns the options for an invocation that begins now.
    fn options(&self) -> LockOptions {
        let deadline = self.world.clock.now().wall.plus(LIMIT);
        LockOptions::new().ttl(LIMIT).deadline(deadline.into()).work_time(WORK_TIME)
    }

    /// Runs `handler`, and fails the test if it would be killed.
    async fn invoke<T>(&self, handler: impl AsyncFnOnce(LockOptions) -> T) -> T {
        self.world.clock.within(LIMIT, handler(self.options())).await
    }

    /// Lets nothing more reach the store, as when a function has returned.
    fn freeze(&self) {
        self.connection.set_line(Line::Down);
    }

    /// Stands for work that succeeds after `time`.
    async fn work(&self, time: Duration) -> leaselock::Result<()> {
        self.pass(time).await;
        Ok(())
    }

    async fn pass(&self, time: Duration) {
        self.world.clock.pass(time).await;
    }
}
