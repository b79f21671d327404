//! Tests whose dates can end a lease or a ticket, or let `prune` delete (hazard H44).
//!
//! In each test, the dates and the contender's clock are a day ahead of the objects' timestamps.

#[path = "../../../verify/sim/src/process/connector.rs"]
mod connector;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use futures::stream::BoxStream;
use leaselock::Store;
use leaselock::clock::{Clock, SystemClock};
use leaselock::prune::PruneOptions;
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::HookedClock;
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::{Fault, FaultProxy, http_date};
use leaselock_test_support::test_store::TestStore;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

use crate::crowd::under_ticket;
use connector::SimulatedConnector;

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

fn tomorrow() -> Arc<dyn Clock> {
    Arc::new(HookedClock::skewed(&SystemClock, DAY.as_secs() as i64))
}

#[tokio::test]
async fn only_a_providers_own_date_counts_without_a_probe() {
    for (endpoint, has_digest_etags, is_own) in [
        ("https://s3.eu-west-1.amazonaws.com", true, true),
        ("https://storage.googleapis.com", false, true),
        ("https://account.blob.core.windows.net", false, true),
        ("https://proxy.test", true, false),
    ] {
        let objects = Arc::new(InMemory::new());
        objects
            .put(&".leaselock/check-1".into(), "of a running check".into())
            .await
            .expect("writes");
        let holder = Store::from_object_store(objects.clone()).check_preconditions(false);
        let lock = holder.open().await.expect("opens").lock("x").ttl(HOUR);
        let _held = lock.acquire().await.expect("acquires");
        let connector = SimulatedConnector::new(endpoint);
        let dated = Arc::new(Dated { objects, connector, probes: AtomicUsize::new(0) });
        let contender = Store::from_object_store(dated.clone()).simulate_cloud(has_digest_etags);
        let contender = contender.check_preconditions(false).clock(tomorrow());

        let contender = contender.open().await.expect("opens");

        let attempt = contender.lock("x").try_acquire().await;
        let pruned = contender.prune("", &PruneOptions::new().older_than(HOUR)).await;

        assert_eq!(attempt.acquired().is_some(), is_own, "{endpoint}");
        assert_eq!(pruned.expect("prunes").total_deleted(), u64::from(is_own), "{endpoint}");
        assert_eq!(dated.probes.load(Ordering::SeqCst) == 0, is_own, "{endpoint}");
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn date_of_a_proxy_ends_no_ticket() {
    let test_store = TestStore::on(Backend::Ministack);
    let reader = under_ticket(test_store.open().await.rwlock("x").reader().ttl(HOUR)).await;
    let (proxy, store) = beside_a_wrong_proxy(&test_store).await;

    let attempt = store.rwlock("x").writer().try_acquire().await;

    assert!(attempt.acquired().is_none(), "a writer has joined a reader");
    reader.renew().await.expect("is still held");
    let log = proxy.log();
    assert!(log.iter().any(|it| it.method == "GET" && it.path.ends_with(".ticket")), "{log:?}");
    assert!(has_probed(&proxy));
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn date_of_a_proxy_lets_prune_delete_nothing() {
    let test_store = TestStore::on(Backend::Ministack);
    let today = test_store.open().await;
    let free = today.lock("free").acquire().await.expect("acquires");
    free.release().await.expect("releases");
    let once = today.once("done").retention(HOUR);
    once.run(async |_| Ok::<_, leaselock::Error>(())).await.expect("runs");
    test_store.put(".leaselock/check-1", b"of a running check").await;
    let (proxy, store) = beside_a_wrong_proxy(&test_store).await;

    let report = store.prune("", &PruneOptions::new().older_than(HOUR)).await.expect("prunes");

    assert_eq!(report.total_deleted(), 0, "{report:?}");
    assert!(has_probed(&proxy));
}

/// Opens the store through a proxy whose host's clock is a day ahead, on that same host.
#[expect(clippy::disallowed_methods, reason = "the emulator has the real time")]
async fn beside_a_wrong_proxy(test_store: &TestStore) -> (FaultProxy, Store) {
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    proxy.plan(|_| Fault::AddResponseHeader("date", http_date(SystemTime::now() + DAY)));
    let builder = Store::builder(url).check_preconditions(false).clock(tomorrow());
    (proxy, builder.open().await.expect("opens"))
}

fn has_probed(proxy: &FaultProxy) -> bool {
    proxy.log().iter().any(|it| it.path.contains("/.leaselock/time-"))
}

/// An in-memory store that dates its reads, and counts the probes of its time.
#[derive(Debug)]
struct Dated {
    objects: Arc<InMemory>,
    connector: SimulatedConnector,
    probes: AtomicUsize,
}

impl fmt::Display for Dated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dated")
    }
}

#[async_trait]
impl ObjectStore for Dated {
    async fn put_opts(
        &self,
        key: &Path,
        body: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.connector.on_send(&options.extensions);
        if key.as_ref().starts_with(".leaselock/time-") {
            self.probes.fetch_add(1, Ordering::SeqCst);
        }
        self.objects.put_opts(key, body, options).await
    }

    async fn get_opts(&self, key: &Path, options: GetOptions) -> Result<GetResult> {
        let (sent, now) = (SystemClock.now(), SystemClock.now());
        self.connector.on_send(&options.extensions);
        self.connector.on_response(&options.extensions, sent.wall.plus(DAY), sent.boot, now.boot);
        self.objects.get_opts(key, options).await
    }

    async fn put_multipart_opts(
        &self,
        key: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.objects.put_multipart_opts(key, options).await
    }

    fn delete_stream(
        &self,
        keys: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.objects.delete_stream(keys)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.objects.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.objects.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.objects.copy_opts(from, to, options).await
    }
}
