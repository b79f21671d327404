//! Helpers for pruning an in-memory bucket with a manual clock.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, TryStreamExt};
use leaselock::Store;
use leaselock::clock::Clock;
use leaselock_test_support::bucket::{Bucket, Line, RequestOutcome, Verb};
use leaselock_test_support::clock::ManualClock;
use leaselock_test_support::world::World;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};

/// Returns a world that counts and holds back only requests for records.
pub(super) fn new_world() -> World<ManualClock> {
    let mut world = World::manual();
    // If listings have no timestamps, `prune` reads every object.
    world.bucket.configure(|profile| profile.lists_only_keys = true);
    world.bucket = connect(&world.bucket);
    world
}

fn connect(server: &Bucket) -> Bucket {
    let bucket = server.connect().ignoring(".leaselock/");

    bucket.on_request(|request| {
        let is_plain_delete = request.verb == Verb::Delete && !request.is_conditional;
        assert!(!is_plain_delete, "{} was deleted without a condition", request.key);
        RequestOutcome::Plain
    });
    bucket
}

/// Opens the bucket as another process.
pub(super) async fn new_process(world: &World<ManualClock>) -> Store {
    let builder = world.builder();
    builder.conditional_delete(Arc::new(world.bucket.clone())).open().await.expect("opens")
}

/// Crashes all existing processes, and returns the same bucket as it is `time` later.
pub(super) fn crash_and_wait(world: &World<ManualClock>, time: Duration) -> World<ManualClock> {
    world.bucket.set_line(Line::Hanging);
    let clock = ManualClock::new();
    clock.advance(world.clock.now().since(clock.now()) + time);
    world.bucket.stamp_by(&clock);

    let mut later = world.clone();
    later.clock = clock;
    later.bucket = connect(&world.bucket);
    later
}

/// Lists all objects with their versions, which change on every write.
pub(super) fn objects(world: &World<ManualClock>) -> Vec<ObjectMeta> {
    world.raw.list(None).try_collect().now_or_never().expect("never waits").expect("lists")
}

pub(super) fn keys(world: &World<ManualClock>) -> Vec<String> {
    objects(world).into_iter().map(|object| object.location.into()).collect()
}

pub(super) async fn create(world: &World<ManualClock>, key: &str, body: &'static str) {
    world.bucket.put(&key.into(), body.into()).await.expect("is written");
}
