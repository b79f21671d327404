//! Processes that can prune a bucket in memory, on a clock that the test moves.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, TryStreamExt};
use leaselock::Store;
use leaselock::clock::Clock;
use leaselock_test_support::bucket::{Bucket, Fate, Line, Verb};
use leaselock_test_support::clock::ManualClock;
use object_store::memory::InMemory;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};

pub(super) struct World {
    pub(super) clock: ManualClock,
    /// The connection of all processes. It counts and holds only the requests for records.
    pub(super) bucket: Bucket,
    raw: Arc<InMemory>,
}

impl World {
    pub(super) fn new() -> Self {
        let raw = Arc::new(InMemory::new());
        let bucket = Bucket::new(Arc::clone(&raw) as _);
        // Without the dates of a listing, a pruner reads every object.
        bucket.configure(|profile| profile.lists_only_keys = true);
        Self::on(&bucket, raw, ManualClock::new())
    }

    fn on(server: &Bucket, raw: Arc<InMemory>, clock: ManualClock) -> Self {
        let bucket = server.connect().ignoring(".leaselock/");
        bucket.stamp_by(&clock);
        bucket.on_request(|request| {
            let is_plain_delete = request.verb == Verb::Delete && !request.is_conditional;
            assert!(!is_plain_delete, "{} was deleted without a condition", request.key);
            Fate::Plain
        });
        Self { clock, bucket, raw }
    }

    /// Opens the bucket as another process.
    pub(super) async fn process(&self) -> Store {
        let builder = self.clock.process(self.bucket.as_store());
        builder.conditional_delete(Arc::new(self.bucket.clone())).open().await.expect("opens")
    }

    /// The same bucket at a later time, after all processes so far have crashed.
    pub(super) fn after(&self, time: Duration) -> Self {
        self.bucket.set_line(Line::Hanging);
        let clock = ManualClock::new();
        clock.advance(self.clock.now().since(clock.now()) + time);
        Self::on(&self.bucket, Arc::clone(&self.raw), clock)
    }

    /// All objects with their versions, which change with every write.
    pub(super) fn objects(&self) -> Vec<ObjectMeta> {
        self.raw.list(None).try_collect().now_or_never().expect("never waits").expect("lists")
    }

    pub(super) fn keys(&self) -> Vec<String> {
        self.objects().into_iter().map(|object| object.location.into()).collect()
    }

    pub(super) async fn create(&self, key: &str, body: &'static str) {
        self.bucket.put(&key.into(), body.into()).await.expect("is written");
    }
}
