//! Tests connections, transfers and listings that always take longer than the usual request
//! timeout.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::try_join_all;
use leaselock::{Error, ErrorKind, Store};
use leaselock_test_support::bucket::{Bucket, RequestOutcome, Verb};
use leaselock_test_support::clock::eventually;
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::on_every_http_store;
use leaselock_test_support::proxy::{Fault, FaultProxy};
use leaselock_test_support::relay::Relay;
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::world::World;
use object_store::ObjectStore;
use object_store::chunked::ChunkedStore;
use object_store::throttle::{ThrottleConfig, ThrottledStore};

const SECOND: Duration = Duration::from_secs(1);
const MEGABYTE: usize = 1_000_000;
/// The tests in virtual time use a 20 kB/s link, so a megabyte takes 50 s.
const TIME_PER_BYTE: Duration = Duration::from_micros(50);

on_every_http_store!(test_store => &test_store; large_object_crosses_a_slow_link_only_once);

fn data(megabytes: usize) -> Bytes {
    vec![b'x'; megabytes * MEGABYTE].into()
}

/// Puts a relay and a proxy in front of a store. Returns both, and a URL that goes through them.
async fn relayed(test_store: &TestStore) -> (Relay, FaultProxy, String) {
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    let relay = Relay::start(proxy.addr()).await;
    let url = url.replace(&proxy.addr().to_string(), &relay.address.to_string());
    (relay, proxy, url)
}

/// Hazard H79.
#[tokio::test]
#[ignore = "needs an emulator and openssl"]
async fn work_starts_and_is_recorded_although_each_handshake_outlasts_a_request() {
    let test_store = TestStore::on(Backend::Minio);
    let (relay, proxy, url) = relayed(&test_store).await;
    let folder = tempfile::tempdir().expect("is made");
    let arguments = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=store \
                     -keyout key -out certificate";
    let made = Command::new("openssl").args(arguments.split(' ')).current_dir(&folder).output();
    assert!(made.expect("starts").status.success());
    relay.present(&folder.path().join("certificate"), &folder.path().join("key"));
    relay.delay_handshakes(7 * SECOND);
    let store = Store::builder(url.replace("http://", "https://")).check_preconditions(false);
    let store = store.option("allow_invalid_certificates", "true").open().await.expect("opens");

    let once = store.once("job");
    let result = once.run(async |guard| {
        proxy.cut_all();
        guard.renew().await?;
        proxy.cut_all();
        Ok::<_, Error>(1)
    });
    result.await.expect("runs");

    let once = test_store.open().await.once("job");
    let repeated = once.run(async |_| -> Result<u32, Error> { panic!("it was not recorded") });
    repeated.await.expect("has a result");
}

async fn large_object_crosses_a_slow_link_only_once(test_store: &TestStore) {
    let (relay, _proxy, url) = relayed(test_store).await;
    // Each direction takes 6.7 s, and the usual request timeout is 5 s.
    relay.limit_rate(150_000);
    let store = Store::builder(url).check_preconditions(false).open().await.expect("opens");

    store.objects().put_new("part", data(1)).await.expect("uploads");
    let object = store.objects().read("part").await.expect("downloads").expect("exists");

    assert!(*object.bytes() == data(1));
    assert!(relay.traffic() < 2 * MEGABYTE + 100_000, "{} bytes", relay.traffic());
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn download_that_breaks_off_is_repeated() {
    let test_store = TestStore::on(Backend::Minio);
    test_store.put("part", &data(1)).await;
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    let reads = AtomicUsize::new(0);
    proxy.plan(move |_| match reads.fetch_add(1, SeqCst) {
        0 => Fault::CommitThenHalfBody,
        _ => Fault::Pass,
    });
    let store = leaselock::open(url).await.expect("opens");

    let object = store.objects().read("part").await.expect("downloads").expect("exists");

    assert!(*object.bytes() == data(1));
    assert!(proxy.requests("GET") >= 2);
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn first_write_to_a_checked_store_needs_no_trial() {
    let test_store = TestStore::on(Backend::Minio);
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    for name in ["checks the store", "finds it checked"] {
        eventually("all requests have ended", || proxy.in_flight() == 0).await;
        proxy.clear_log();
        let store = leaselock::open(&url).await.expect("opens");
        store.objects().put_new(name, "data").await.expect("writes");
    }

    eventually("all requests are logged", || proxy.in_flight() == 0).await;
    let methods: Vec<String> = proxy.log().into_iter().map(|request| request.method).collect();
    assert_eq!(methods, ["GET", "PUT"]);
}

/// A process in virtual time, whose uploads and downloads run at [`TIME_PER_BYTE`].
struct SlowLink {
    world: World,
    downloads: Arc<ThrottledStore<ChunkedStore>>,
    connection: Bucket,
    store: Store,
}

impl SlowLink {
    async fn new() -> Self {
        let world = World::new();
        let pieces = ChunkedStore::new(world.bucket.as_store(), 10_000);
        let rate = ThrottleConfig { wait_get_per_byte: TIME_PER_BYTE, ..ThrottleConfig::default() };
        let downloads = Arc::new(ThrottledStore::new(pieces, rate));
        let connection = Bucket::new(Arc::clone(&downloads) as _).ignoring(".leaselock/time");
        connection
            .delay_each_way(&world.clock, |request| TIME_PER_BYTE * request.body.len() as u32 / 2);
        let store = world.process_on(&connection).await;
        Self { world, downloads, connection, store }
    }

    /// Like `new`, but with an object `part` that takes 150 s to download.
    async fn with_part() -> Self {
        let link = Self::new().await;
        link.world.process().await.objects().put_new("part", data(3)).await.expect("writes");
        link
    }

    fn lose_next_write(&self) {
        let writes = AtomicUsize::new(0);
        self.connection.on_request(move |request| match request.verb {
            Verb::Put if writes.fetch_add(1, SeqCst) == 0 => RequestOutcome::Lost,
            _ => RequestOutcome::Plain,
        });
    }
}

#[tokio::test(start_paused = true)]
async fn transfers_may_take_minutes() {
    let link = SlowLink::new().await;
    let objects = link.store.objects();

    try_join_all((0..4).map(|number| objects.put_new(format!("{number}"), data(3))))
        .await
        .expect("uploads");
    let (object, took) = link.world.clock.timed(objects.read("0")).await;

    assert!(*object.expect("downloads").expect("exists").bytes() == data(3));
    assert!(took >= 150 * SECOND);
    let counts = link.connection.counts();
    assert_eq!((counts.creates, counts.gets), (4, 1));
}

#[tokio::test(start_paused = true)]
async fn lost_write_is_repeated_after_a_time_that_fits_its_size() {
    // The large write times out after 205 s, and its retry takes 100 s.
    for (content, seconds) in [(Bytes::from("small"), 5), (data(2), 305)] {
        let link = SlowLink::new().await;
        link.lose_next_write();

        let (result, took) =
            link.world.clock.timed(link.store.objects().put_new("x", content)).await;

        result.expect("is repeated");
        assert_eq!(took.as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn large_write_reports_a_failing_store_as_soon_as_a_small_one() {
    let world = World::new();
    let objects = world.process().await.objects();
    world.bucket.on_request(|_| RequestOutcome::THROTTLED);

    world.clock.within(61 * SECOND, objects.put_new("x", data(9))).await.expect_err("fails");
}

#[tokio::test(start_paused = true)]
async fn download_that_stands_still_is_repeated_but_not_for_ever() {
    let link = SlowLink::with_part().await;
    link.downloads.config_mut(|rate| rate.wait_get_per_byte = SECOND);

    let result = link.world.clock.within(130 * SECOND, link.store.objects().read("part")).await;

    assert_eq!(result.expect_err("fails").kind(), ErrorKind::Unavailable);
    assert!(link.connection.counts().gets > 1);
}

#[tokio::test(start_paused = true)]
async fn update_still_retries_after_a_long_download() {
    let link = SlowLink::with_part().await;
    link.lose_next_write();

    link.store.objects().update("part", |_| Ok::<_, Error>(Some("{}"))).await.expect("is repeated");
}

#[tokio::test(start_paused = true)]
async fn users_timeout_includes_the_transfer() {
    let link = SlowLink::with_part().await;
    let clock = &link.world.clock;
    let hurried = link.store.objects().timeout(20 * SECOND);

    let upload = clock.within(21 * SECOND, hurried.put_new("x", data(3))).await;
    assert_eq!(upload.expect_err("is too slow").kind(), ErrorKind::Unconfirmed);
    let download = clock.within(21 * SECOND, hurried.read("part")).await;
    assert_eq!(download.expect_err("is too slow").kind(), ErrorKind::Unavailable);

    let patient = link.store.objects().timeout(1100 * SECOND);
    patient.put_new("y", data(20)).await.expect("may take more than 15 minutes");
}

#[tokio::test(start_paused = true)]
async fn upload_that_has_used_up_the_users_timeout_is_still_read_back() {
    let link = SlowLink::new().await;
    link.connection.hold_put_answers();
    let objects = link.store.objects().timeout(10 * SECOND);

    let (result, took) = link.world.clock.timed(objects.put_new("x", vec![0; 70_000])).await;

    result.expect("finds its own write");
    assert!(took > 10 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn shutdown_does_not_wait_for_the_end_of_a_cancelled_transfer() {
    let link = SlowLink::with_part().await;
    let clock = &link.world.clock;
    assert!(clock.timeout(SECOND, link.store.objects().read("part")).await.is_none());
    clock.within(SECOND, link.store.shutdown()).await;

    let store = link.world.process_on(&link.connection).await;
    assert!(clock.timeout(SECOND, store.objects().put_new("x", data(9))).await.is_none());
    clock.within(31 * SECOND, store.shutdown()).await;
}

#[tokio::test(start_paused = true)]
async fn cancelled_write_goes_on_only_if_it_has_its_slot() {
    // Of the 16 slots, large uploads may use a third, and small uploads three quarters.
    for (bytes, begun) in [(20_000, 5), (2_000, 12)] {
        let world = World::new().with_round_trip(4 * SECOND);
        let store = world.builder().max_requests(16).open().await.expect("opens");
        let objects = store.objects();
        let writes = (0..60).map(|number| objects.put_new(format!("{number}"), vec![0; bytes]));

        assert!(world.clock.timeout(SECOND, try_join_all(writes)).await.is_none());
        world.clock.pass(60 * SECOND).await;

        let stored: Vec<_> = world.raw.list(None).try_collect().await.expect("lists");
        assert_eq!((world.bucket.counts().creates, stored.len()), (begun as u64, begun));
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_write_that_has_begun_is_still_repeated() {
    let link = SlowLink::new().await;
    let (clock, objects) = (&link.world.clock, link.store.objects());
    link.lose_next_write();

    assert!(clock.timeout(SECOND, objects.put_new("x", "data")).await.is_none());
    clock.pass(10 * SECOND).await;

    assert!(objects.read("x").await.expect("reads").is_some());
}

#[tokio::test(start_paused = true)]
async fn cancelled_update_does_not_send_the_write_that_waits_after_a_conflict() {
    let link = SlowLink::new().await;
    let clock = &link.world.clock;
    let store = link.world.builder_on(&link.connection).max_requests(16);
    let objects = store.open().await.expect("opens").objects();
    let attempts = AtomicUsize::new(0);
    let update = objects.update("state", |_| {
        attempts.fetch_add(1, SeqCst);
        Ok::<_, Error>(Some(format!("[{:?}]", "x".repeat(40_000))))
    });
    // While the update's first write is in flight, a rival creates the object, and uploads fill all
    // the slots.
    let others = async {
        clock.pass(SECOND / 2).await;
        link.world.process().await.objects().put_new("state", "[]").await.expect("writes");
        try_join_all((0..5).map(|number| objects.put_new(format!("{number}"), data(1)))).await
    };

    let (updated, uploaded) = tokio::join!(clock.timeout(10 * SECOND, update), others);
    uploaded.expect("uploads");
    clock.pass(60 * SECOND).await;

    assert!(updated.is_none() && attempts.load(SeqCst) == 2);
    assert_eq!(link.connection.counts().updates, 0);
}

#[tokio::test(start_paused = true)]
async fn large_objects_do_not_delay_the_copies_of_a_locks_requests() {
    let link = SlowLink::new().await;
    let store = &link.store;
    store.objects().put_new("part", data(1)).await.expect("uploads");
    store.objects().read("part").await.expect("downloads");
    link.lose_next_write();

    let _guard =
        link.world.clock.within(SECOND, store.lock("x").acquire()).await.expect("acquires");
}

#[tokio::test(start_paused = true)]
async fn listing_that_is_always_slow_gets_more_time() {
    let world = World::new().with_round_trip(25 * SECOND);
    let listing = world.process().await.listing("").records().try_collect::<Vec<_>>();

    let (records, took) = world.clock.timed(listing).await;

    assert!(records.expect("lists").is_empty());
    assert!(took > 25 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn long_transfers_leave_room_for_a_new_lock() {
    let link = SlowLink::with_part().await;
    let clock = &link.world.clock;
    let store = link.world.builder_on(&link.connection).max_requests(16);
    let store = store.open().await.expect("opens");
    let objects = store.objects();
    let uploads = try_join_all((0..16).map(|number| objects.put_new(format!("{number}"), data(1))));
    let downloads = try_join_all((0..16).map(|_| objects.read("part")));
    let meanwhile = async {
        clock.pass(SECOND).await;
        let hurried = store.objects().timeout(SECOND);
        clock.within(2 * SECOND, hurried.read("absent")).await.expect_err("finds no free slot");
        clock.within(SECOND, store.lock("x").acquire()).await
    };

    tokio::try_join!(uploads, downloads, meanwhile).map(drop).expect("all succeed");
}

#[tokio::test(start_paused = true)]
async fn small_update_still_retries_after_waiting_behind_long_downloads() {
    let link = SlowLink::with_part().await;
    let clock = &link.world.clock;
    let store = link.world.builder_on(&link.connection).max_requests(16);
    let store = store.open().await.expect("opens");
    let objects = store.objects();
    link.lose_next_write();
    let downloads = try_join_all((0..16).map(|_| objects.read("part")));
    let update = async {
        clock.pass(SECOND).await;
        clock.timed(objects.update("state", |_| Ok::<_, Error>(Some("{}")))).await
    };

    let (downloaded, (updated, took)) = tokio::join!(downloads, update);

    downloaded.expect("downloads");
    updated.expect("is repeated");
    assert!(took > 150 * SECOND, "it has waited for less than one download");
}
