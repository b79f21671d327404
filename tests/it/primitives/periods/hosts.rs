//! Simulated hosts that share one bucket but have their own clocks, in tokio's paused time.

use std::sync::Arc;

use jiff::Timestamp;
use leaselock::Store;
use leaselock::clock::{Clock, WallTime};
use leaselock::once::Once;
use leaselock::schedule::Schedule;
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::clock::{HookedClock, VirtualClock};
use leaselock_test_support::world::World;

/// One invocation of a job.
pub(super) struct Process {
    pub(super) store: Store,
    /// Counts and fails only requests for records. Cutting its line affects all requests.
    pub(super) connection: Bucket,
}

pub(super) fn time(text: &str) -> Timestamp {
    text.parse().expect("is a time")
}

pub(super) fn world_at(start: &str) -> World {
    let wall = WallTime::from_micros(time(start).as_microsecond());
    World::with_clock(VirtualClock::starting_at(wall))
}

pub(super) fn time_of(world: &World) -> Timestamp {
    Timestamp::from_microsecond(world.clock.now().wall.micros()).expect("is a time")
}

/// Returns the whole seconds elapsed since `start`.
pub(super) fn seconds_since(world: &World, start: &str) -> u64 {
    time_of(world).duration_since(time(start)).unsigned_abs().as_secs()
}

pub(super) async fn pass_until(world: &World, time: Timestamp) {
    let wall = WallTime::from_micros(time.as_microsecond());
    world.clock.pass(wall.since(world.clock.now().wall)).await;
}

/// Returns a new process on a host whose clock is `ahead` seconds ahead.
pub(super) async fn process_ahead(world: &World, ahead: i64) -> Process {
    let clock = HookedClock::skewed(&world.clock, ahead);
    let connection = world.bucket.connect().ignoring(".leaselock");
    let store = world
        .builder_on(&connection)
        .conditional_delete(Arc::new(connection.clone()))
        .clock(Arc::new(clock));
    Process { store: store.open().await.expect("opens"), connection }
}

/// Returns a new process on a host whose clock is correct.
pub(super) async fn new_process(world: &World) -> Process {
    process_ahead(world, 0).await
}

/// Returns the job as seen from a new process with a correct clock.
pub(super) async fn new_job(world: &World, schedule: &str) -> Once {
    new_process(world).await.job(schedule)
}

impl Process {
    pub(super) fn job(&self, schedule: &str) -> Once {
        self.store.once_per("job", Schedule::parse(schedule, Some("UTC")).expect("is a schedule"))
    }
}
