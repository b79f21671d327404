//! Tests ordinary use of a healthy store that behaves like a real cloud. It must log no warnings,
//! and send the requests listed in `docs/internals/performance.md`.

#![allow(clippy::disallowed_methods, reason = "the store's clock runs in real time")]

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::TryStreamExt;
use leaselock::once::Outcome;
use leaselock::prune::{PruneOptions, PrunedKind};
use leaselock::{Break, Error, LockGuard, ReleaseOutcome, Store, TaskRuntime};
use leaselock_io::runtime::log_queue;
use leaselock_test_support::bucket::{Bucket, Cloud};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{eventually, eventually_async};
use leaselock_test_support::emulators::{Backend, TestUrl, random_hex};
use leaselock_test_support::proxy::{Entry, Fault, FaultProxy};
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::timing::SHORT_TTL;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::DefaultGuard;
use tracing::{Event, Level, Metadata, Subscriber};

/// Long enough that no renewal shows up in the request counts.
const TTL: Duration = Duration::from_mins(10);
const PAUSE: Duration = Duration::from_millis(250);

/// Generates a test from each function for each cloud, both on its emulator and on an in-memory
/// bucket.
macro_rules! on_every_profile {
    ($($body:ident),* $(,)?) => {
        on_every_profile!(@ ministack CloudStore::emulator(Backend::Ministack);
            $(#[ignore = "needs an emulator"] $body)*);
        on_every_profile!(@ azurite CloudStore::emulator(Backend::Azurite);
            $(#[ignore = "needs an emulator"] $body)*);
        on_every_profile!(@ gcs CloudStore::emulator(Backend::Gcs);
            $(#[ignore = "needs an emulator"] $body)*);
        on_every_profile!(@ like_s3 CloudStore::in_memory(Cloud::S3); $($body)*);
        on_every_profile!(@ like_azure CloudStore::in_memory(Cloud::Azure); $($body)*);
        on_every_profile!(@ like_google CloudStore::in_memory(Cloud::Google); $($body)*);
    };
    (@ $module:ident $cloud:expr; $($(#[$attribute:meta])* $body:ident)*) => {
        mod $module {
            use super::*;
            $(
                #[tokio::test]
                $(#[$attribute])*
                async fn $body() {
                    let warnings = Warnings::collect();
                    super::$body(&$cloud).await;
                    assert_eq!(warnings.take(), Vec::<String>::new());
                }
            )*
        }
    };
}

on_every_profile!(
    locks_and_permits_cost_the_documented_requests,
    fair_waiter_costs_the_documented_writes,
    forty_new_keys_cost_three_requests_each,
    retention_ends_and_expired_lease_is_taken_at_once,
    old_records_are_listed_and_pruned,
);

async fn locks_and_permits_cost_the_documented_requests(cloud: &CloudStore) {
    let store = cloud.busy_process().await;
    for lock in [store.lock("lock").ttl(TTL), store.semaphore("permits", 3).permits(1).ttl(TTL)] {
        let guard = lock.acquire().await.expect("acquires");
        assert_eq!(cloud.take_requests(), Requests { reads: 1, writes: 1 }, "a new lock");
        guard.renew().await.expect("renews");
        assert_eq!(cloud.take_requests(), Requests { reads: 0, writes: 1 }, "a renewal");
        release(guard).await;
        assert_eq!(cloud.take_requests(), Requests { reads: 0, writes: 1 }, "a release");
    }
}

async fn fair_waiter_costs_the_documented_writes(cloud: &CloudStore) {
    let (holder, waiter) = (cloud.busy_process().await, cloud.busy_process().await);
    let guard = holder.lock("x").ttl(TTL).acquire().await.expect("acquires");
    cloud.take_requests();

    let lock = waiter.lock("x").fair();
    let waiting = tokio::spawn(async move { lock.acquire().await.expect("acquires") });
    let mut writes = 0;
    eventually("a trial deletion, the ticket, and wanted_since in the record", || {
        writes += cloud.take_requests().writes;
        writes >= 3
    })
    .await;
    assert_eq!(writes, 3);

    release(guard).await;
    let guard = waiting.await.expect("no panic");
    assert_eq!(cloud.take_requests().writes, 2, "the release meets wanted_since, and then admits");
    release(guard).await;
    waiter.shutdown().await;
    assert_eq!(cloud.take_requests().writes, 2, "the release, and the deletion of the ticket");
}

async fn forty_new_keys_cost_three_requests_each(cloud: &CloudStore) {
    // The first lock runs the store check, which provokes many error responses.
    let store = cloud.process(Check::Yes).await;
    release(store.lock("first").acquire().await.expect("acquires")).await;
    cloud.take_requests();

    for number in 0..40 {
        assert!(runs(&store, &format!("key/{number}"), None).await);
    }

    assert_eq!(cloud.take_requests(), Requests { reads: 40, writes: 2 * 40 });
    assert!(!runs(&store, "key/0", None).await);
}

async fn retention_ends_and_expired_lease_is_taken_at_once(cloud: &CloudStore) {
    let crashed = cloud.process(Check::No).await;
    // Detach the lease, because its guard would log a warning when the lease ends.
    let lock = crashed.lock("crashed").ttl(SHORT_TTL).auto_renew(false);
    lock.acquire().await.expect("acquires").detach().await.expect("detaches");
    let store = cloud.busy_process().await;
    let (began, retention) = (Instant::now(), Duration::from_secs(2));
    assert!(runs(&store, "report", Some(retention)).await);

    // Each attempt comes from a process that hasn't seen this record, and so has only the store's
    // clock to go by.
    eventually_async("the retention ends", async || {
        tokio::time::sleep(PAUSE).await;
        runs(&cloud.busy_process().await, "report", Some(retention)).await
    })
    .await;
    assert!(began.elapsed() >= retention, "it has ended too early");

    eventually_async("the lease is taken over", async || {
        tokio::time::sleep(PAUSE).await;
        let attempt = cloud.busy_process().await.lock("crashed").try_acquire().await;
        attempt.acquired().is_some()
    })
    .await;
}

async fn old_records_are_listed_and_pruned(cloud: &CloudStore) {
    let store = cloud.busy_process().await;
    for number in 0..5 {
        release(store.lock(format!("old/{number}")).acquire().await.expect("acquires")).await;
    }
    cloud.take_requests();

    let listed: Vec<_> = store.listing("old/").records().try_collect().await.expect("lists");
    assert_eq!(listed.len(), 5);
    assert_eq!(cloud.take_requests(), Requests { reads: 1 + 5, writes: 0 });

    // A record is kept until the store's time has passed the record's first token.
    let any_age = PruneOptions::new().allow_any_age().older_than(Duration::ZERO);
    let (began, mut deleted) = (Instant::now(), 0);
    while deleted < 5 {
        assert!(began.elapsed() < Duration::from_secs(90), "only {deleted} were deleted");
        tokio::time::sleep(8 * PAUSE).await;
        let report = store.prune("old/", &any_age).await.expect("prunes");
        assert!(report.unfit.is_none(), "{report:?}");
        deleted += report.deleted.get(&PrunedKind::Lock).unwrap_or(&0);
    }
}

/// Without this test, the tests above could pass because no warnings are being collected at all.
#[tokio::test]
async fn warnings_of_the_library_are_collected() {
    let warnings = Warnings::collect();
    let lock = CloudStore::in_memory(Cloud::S3).process(Check::No).await.lock("x");
    let _guard = lock.acquire().await.expect("acquires");
    lock.break_lease(Break::force().now()).await.expect("breaks");
    assert!(warnings.take().iter().any(|warning| warning.contains("broke a lease")));
}

/// The proxy has to re-sign such a request.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn azurite_drops_dots_behind_the_proxy() {
    let test_store = TestStore::on(Backend::Azurite).like_its_cloud();
    test_store.put("Acme Inc./7", b"one object").await;
    assert_eq!(test_store.get("Acme Inc/7").await, b"one object");
}

/// Azure occasionally returns empty pages, which none of our profiles imitates.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn listing_on_azurite_goes_on_after_an_empty_page() {
    // Azurite continues with the keys that sort after the marker, and every key sorts after `0`.
    const EMPTY_PAGE: &str =
        "<EnumerationResults><Blobs /><NextMarker>0</NextMarker></EnumerationResults>";
    let url = Backend::Azurite.fresh_url();
    let (proxy, url) = url.proxied();
    proxy.plan(|request| {
        let is_first = request.query.contains("comp=list") && !request.query.contains("marker=");
        if is_first { Fault::Xml(EMPTY_PAGE) } else { Fault::Pass }
    });
    let store = Store::builder(url).check_preconditions(false).open().await.expect("opens");
    release(store.lock("x").acquire().await.expect("acquires")).await;

    let names = store.listing("").names().map_ok(|listed| listed.name);
    let names: Vec<_> = names.try_collect().await.expect("lists");

    assert_eq!(names, ["x"]);
    assert!(proxy.log().iter().any(|entry| entry.fault == "Xml"));
}

async fn release(guard: LockGuard) {
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
}

/// Calls `once` on `key`, and returns whether this call ran the work.
async fn runs(store: &Store, key: &str, retention: Option<Duration>) -> bool {
    let mut once = store.once(key).ttl(TTL);
    if let Some(retention) = retention {
        once = once.retention(retention);
    }
    let outcome = once.run(async |_| Ok::<_, Error>(1)).await.expect("has an outcome");
    matches!(outcome, Outcome::Ran(_))
}

/// A new store with a cloud's profile.
enum CloudStore {
    Emulator(TestUrl),
    InMemory(Bucket),
}

/// Whether a process runs the store check, which takes hundreds of requests.
#[derive(PartialEq)]
enum Check {
    Yes,
    No,
}

/// Request counts. Listings count as reads, and deletions as writes.
#[derive(Debug, PartialEq)]
struct Requests {
    reads: u64,
    writes: u64,
}

impl CloudStore {
    fn emulator(backend: Backend) -> Self {
        Self::Emulator(backend.fresh_url().like_its_cloud())
    }

    fn in_memory(cloud: Cloud) -> Self {
        // Ignore clock probes. A user-supplied store needs them, but a cloud reports its time for
        // free.
        let bucket = Bucket::in_memory().ignoring(".leaselock/time");
        bucket.imitate(cloud);
        Self::InMemory(bucket)
    }

    /// Opens the store as another process, whose tasks run and log on this thread.
    async fn process(&self, check: Check) -> Store {
        let builder = match self {
            Self::Emulator(url) => Store::builder(url.as_str()),
            Self::InMemory(bucket) => Store::from_object_store(bucket.as_store())
                .conditional_delete(Arc::new(bucket.clone())),
        };
        let builder = builder.check_preconditions(check == Check::Yes);
        builder.runtime(TaskRuntime::Current).open().await.expect("opens")
    }

    /// Returns a process that has already seen the dates of both successful and error responses
    /// from the store.
    async fn busy_process(&self) -> Store {
        let store = self.process(Check::No).await;
        let lock = store.lock(format!("earlier/{}", random_hex()));
        release(lock.acquire().await.expect("acquires")).await;
        store.lock("missing").inspect().await.expect("reads");
        self.take_requests();
        store
    }

    /// Returns the counts of requests answered since the last call.
    fn take_requests(&self) -> Requests {
        match self {
            Self::Emulator(url) => {
                let log = url.cloud_proxy().map(FaultProxy::take_log).expect("has a proxy");
                let is_read = |entry: &&Entry| matches!(entry.method.as_str(), "GET" | "HEAD");
                let reads = log.iter().filter(is_read).count() as u64;
                Requests { reads, writes: log.len() as u64 - reads }
            }
            Self::InMemory(bucket) => {
                let counts = bucket.counts();
                bucket.reset();
                let reads = counts.reads() + counts.lists;
                Requests { reads, writes: counts.total() - reads }
            }
        }
    }
}

/// The warnings and errors that arise on this thread. Each test has its own thread.
struct Warnings {
    lines: Arc<Mutex<Vec<String>>>,
    _installed: DefaultGuard,
}

impl Warnings {
    fn collect() -> Self {
        // Without a global subscriber, we could miss an event that a test on another thread hit
        // first, because `tracing` caches which events have no subscriber. This fails harmlessly if
        // another test has already installed one.
        let _ = tracing::subscriber::set_global_default(WarningCollector(Arc::default()));

        let lines = Arc::default();
        let installed = tracing::subscriber::set_default(WarningCollector(Arc::clone(&lines)));
        Self { lines, _installed: installed }
    }

    fn take(&self) -> Vec<String> {
        log_queue::flush();
        std::mem::take(&mut self.lines.lock().expect("locks"))
    }
}

struct WarningCollector(Arc<Mutex<Vec<String>>>);

impl Subscriber for WarningCollector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        self.0.lock().expect("locks").push(format!("{event:?}"));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
