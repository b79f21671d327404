//! Processes that use the lock `x` in one slow bucket, in simulated time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use futures::future::join_all;
use leaselock::clock::Clock as _;
use leaselock::{LockGuard, ReleaseOutcome, Store, StoreBuilder};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::clock::ManualClock;
use leaselock_test_support::record::{record_in, tickets_in};
use object_store::memory::InMemory;
use proto::record::Record;

pub(crate) const SECOND: Duration = Duration::from_secs(1);

pub(crate) struct World {
    pub(crate) clock: ManualClock,
    /// The store below `objects`, for requests that are neither counted nor slow.
    pub(crate) raw: Arc<InMemory>,
    /// The requests of all processes.
    pub(crate) objects: Bucket,
    round_trip: Duration,
    processes: AtomicU32,
}

pub(crate) struct Process {
    pub(crate) store: Store,
    /// The requests of this process alone.
    pub(crate) objects: Bucket,
}

impl World {
    pub(crate) fn new(round_trip: Duration) -> Self {
        let (clock, raw) = (ManualClock::new(), Arc::new(InMemory::new()));
        let objects = Bucket::new(Arc::clone(&raw) as _);
        objects.stamp_by(&clock);
        objects.answer_after(&clock, round_trip);
        Self { clock, raw, objects, round_trip, processes: AtomicU32::new(0) }
    }

    pub(crate) async fn process(&self) -> Process {
        self.process_with(|builder| builder).await
    }

    pub(crate) async fn process_with(
        &self,
        options: impl Fn(StoreBuilder) -> StoreBuilder,
    ) -> Process {
        // Each process reads the store's time from an object. Real stores send it with each response.
        let objects = Bucket::new(self.objects.as_store()).ignoring(".leaselock/time");
        let seed = self.processes.fetch_add(1, SeqCst).into();
        let store =
            options(self.clock.process(objects.as_store()).seed(seed)).open().await.expect("opens");
        Process { store, objects }
    }

    pub(crate) async fn processes(&self, count: usize) -> Vec<Process> {
        join_all((0..count).map(|_| self.process())).await
    }

    /// Lets `time` pass in steps that are shorter than a request.
    pub(crate) async fn pass(&self, time: Duration) {
        let end = self.clock.now().boot.plus(time);
        let mut is_idle = false;
        while self.clock.now().boot < end {
            if !is_idle {
                for _ in 0..16 {
                    tokio::task::yield_now().await;
                }
            }
            is_idle = !self.clock.advance_and_wake(self.round_trip / 4);
        }
    }

    /// Lets time pass until `work` is done, and fails if that takes longer than `limit`.
    pub(crate) async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            output = work => output,
            () = self.pass(limit) => panic!("not done within {limit:?}: {:?}", self.record()),
        }
    }

    pub(crate) async fn release(&self, guard: LockGuard) {
        let outcome = self.within(SECOND, guard.release()).await;
        assert_eq!(outcome.expect("releases"), ReleaseOutcome::Released);
    }

    pub(crate) fn record(&self) -> Record {
        record_in(&self.raw, "x.lock").expect("is there")
    }

    pub(crate) fn tickets(&self) -> usize {
        tickets_in(&self.raw).len()
    }
}

impl Process {
    /// From now on, the store sees no change from this process.
    pub(crate) fn crash(&self) {
        self.objects.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
        self.objects.deny_deletes();
    }
}
