//! Hosts with clocks of their own around one bucket, in tokio's paused time.

#![allow(clippy::disallowed_methods, reason = "this is a `Clock`, and tokio is its source")]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use leaselock::clock::{BootTime, Clock, ClockReading, WallTime};
use leaselock::once::Once;
use leaselock::schedule::Schedule;
use leaselock::{Store, TaskRuntime};
use leaselock_test_support::bucket::Bucket;
use tokio::time::Instant;

#[derive(Clone, Copy, Debug)]
struct HostClock {
    origin: Instant,
    wall_at_origin: WallTime,
}

impl Clock for HostClock {
    fn now(&self) -> ClockReading {
        let passed = self.origin.elapsed();
        ClockReading { boot: BootTime::new(passed), wall: self.wall_at_origin.plus(passed) }
    }

    fn sleep_until(&self, until: BootTime) -> BoxFuture<'static, ()> {
        let left = until.since(self.now().boot);
        Box::pin(tokio::time::sleep(left))
    }
}

#[derive(Clone)]
pub(super) struct World {
    server: Bucket,
    /// The store's clock, which is right.
    clock: HostClock,
    processes: Arc<AtomicU64>,
}

/// One start of a job.
pub(super) struct Process {
    pub(super) store: Store,
    /// It counts and fails only the requests for records, unless its whole line is cut.
    pub(super) connection: Bucket,
}

pub(super) fn time(text: &str) -> Timestamp {
    text.parse().expect("is a time")
}

pub(super) async fn pass(time: Duration) {
    tokio::time::sleep(time).await;
}

impl World {
    pub(super) fn starting_at(start: &str) -> Self {
        let wall_at_origin = WallTime::from_micros(time(start).as_microsecond());
        let clock = HostClock { origin: Instant::now(), wall_at_origin };
        let server = Bucket::in_memory();
        server.stamp_by(&clock);
        Self { server, clock, processes: Arc::default() }
    }

    pub(super) fn now(&self) -> Timestamp {
        Timestamp::from_microsecond(self.clock.now().wall.micros()).expect("is a time")
    }

    /// The whole seconds that have passed since `start`.
    pub(super) fn seconds_since(&self, start: &str) -> u64 {
        self.now().duration_since(time(start)).unsigned_abs().as_secs()
    }

    pub(super) async fn pass_until(&self, time: Timestamp) {
        pass(WallTime::from_micros(time.as_microsecond()).since(self.clock.now().wall)).await;
    }

    /// A new process on a host whose clock is this many seconds ahead.
    pub(super) async fn process(&self, ahead: i64) -> Process {
        let wall_at_origin =
            WallTime::from_micros(self.clock.wall_at_origin.micros() + ahead * 1_000_000);
        let connection = self.server.connect().ignoring(".leaselock");
        let store = Store::from_object_store(connection.as_store())
            .check_preconditions(false)
            .conditional_delete(Arc::new(connection.clone()))
            .runtime(TaskRuntime::Current)
            .seed(self.processes.fetch_add(1, SeqCst))
            .clock(Arc::new(HostClock { wall_at_origin, ..self.clock }));
        Process { store: store.open().await.expect("opens"), connection }
    }

    /// The job in a new process on a host whose clock is right.
    pub(super) async fn job(&self, schedule: &str) -> Once {
        self.process(0).await.job(schedule)
    }
}

impl Process {
    pub(super) fn job(&self, schedule: &str) -> Once {
        self.store.once_per("job", Schedule::parse(schedule, Some("UTC")).expect("is a schedule"))
    }
}
