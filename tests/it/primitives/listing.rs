//! Tests which names a listing selects, and which requests it sends.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use leaselock::clock::Clock;
use leaselock::inspect::LockState;
use leaselock::{Listing, Store};
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::clock::ManualClock;
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::{Fault, FaultProxy};
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::{on_every_http_store, on_every_store};
use object_store::ObjectStoreExt;
use object_store::path::Path;

const HOUR: Duration = Duration::from_hours(1);

/// Collects the listing's names, sorted.
async fn names(listing: Listing) -> Vec<String> {
    let names = listing.names().map_ok(|listed| listed.name);
    let mut names: Vec<_> = names.try_collect().await.expect("lists");
    names.sort();
    names
}

/// Opens a store behind a proxy that logs the decoded query string of each request.
async fn watched(test_store: &TestStore) -> (FaultProxy, Store, Arc<Mutex<Vec<String>>>) {
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    let queries = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&queries);
    proxy.plan(move |request| {
        let pairs = url::form_urlencoded::parse(request.query.as_bytes());
        let query = pairs.map(|(name, value)| format!("{name}={value};")).collect();
        seen.lock().expect("is not poisoned").push(query);
        Fault::Pass
    });
    // With a stopped clock, no request times out and gets retried.
    let builder = Store::builder(url).clock(Arc::new(ManualClock::new()));
    (proxy, builder.open().await.expect("opens"), queries)
}

mod selection {
    use super::*;

    on_every_store!(any_text_is_a_prefix);

    async fn any_text_is_a_prefix(test_store: TestStore) {
        let keys = ["pay/18.lock", "pay/19.lock", "pay/19/a.lock", "pay/199.lock"];
        for key in keys.into_iter().chain(["pay/19.txt", "pay/2.lock", "pay/ö.lock", "pay.lock"]) {
            test_store.put(key, b"{}").await;
        }
        let store = test_store.open().await;

        let all = ["pay/19", "pay/19/a", "pay/199"];
        assert_eq!(names(store.listing("pay/19")).await, all);
        assert_eq!(names(store.listing("pay/19").since(24 * HOUR)).await, all);
        assert_eq!(names(store.listing("pay/ö")).await, ["pay/ö"]);
        assert_eq!(names(store.listing("pa")).await.len(), 7);
        // A key's suffix isn't part of the lock's name, and no name starts with any of these.
        for nothing in ["pay/19.", "pay/19.lock", "pay/.", "pay/..", "pay//1", "/pay", "pay/3"] {
            assert_eq!(names(store.listing(nothing)).await, [""; 0], "{nothing}");
        }
    }
}

mod requests {
    use super::*;

    on_every_http_store!(test_store => test_store; store_is_asked_for_the_partial_prefix);

    async fn store_is_asked_for_the_partial_prefix(test_store: TestStore) {
        for key in ["pay/1.lock", "pay/19.lock", "pay/2.lock"] {
            test_store.put(key, b"{}").await;
        }
        let (_proxy, store, queries) = watched(&test_store).await;
        assert_eq!(names(store.listing("pay/19")).await, ["pay/19"]);

        let queries = queries.lock().expect("is not poisoned");
        assert_eq!(queries.len(), 1, "{queries:?}");
        let prefix = format!("prefix={};", test_store.path("pay/19"));
        assert!(queries[0].contains(&prefix), "{queries:?}");
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn long_listing_takes_one_request_for_each_page_and_repeats_one_that_fails() {
    let test_store = TestStore::on(Backend::Ministack);
    let objects = test_store.object_store();
    let folder = test_store.path("pay");
    for number in 0..1_001 {
        let key = folder.clone().join(format!("{number}.lock"));
        objects.put(&key, "{}".into()).await.expect("is written");
    }

    let (_proxy, store, queries) = watched(&test_store).await;
    let requests = || queries.lock().expect("is not poisoned").len();
    assert_eq!(names(store.listing("")).await.len(), 1_001);
    assert_eq!(requests(), 2);
    // This name sorts last, so it's on the second page of its folder.
    assert_eq!(names(store.listing("pay/999")).await, ["pay/999"]);
    assert_eq!(requests(), 3);

    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    let refused = Mutex::new(BTreeSet::new());
    proxy.plan(move |request| {
        let is_new_page = refused.lock().expect("is not poisoned").insert(request.query.clone());
        if is_new_page { Fault::Status(503) } else { Fault::Pass }
    });
    let store = Store::builder(url).open().await.expect("opens");
    assert_eq!(names(store.listing("")).await.len(), 1_001);
    assert!(proxy.log().iter().filter(|entry| entry.status == Some(503)).count() >= 2);
}

/// S3 Express rejects a prefix that doesn't end in a slash.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn directory_bucket_is_asked_for_the_whole_folder() {
    let test_store = TestStore::on(Backend::Ministack);
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    let has_whole_folder = |query: &str| query.split('&').any(|pair| pair.ends_with("pay%2F"));
    proxy.plan(move |request| match has_whole_folder(&request.query) {
        true => Fault::Code(403, "AccessDenied"),
        false => Fault::Status(500),
    });

    // The emulator has no such bucket, so the proxy signals through its response which prefix it
    // saw.
    let url = url.replacen("s3://locks", "s3://locks--use1-az4--x-s3", 1);
    let store = Store::builder(url).open().await.expect("opens");
    let error = store.listing("pay/19").names().try_next().await.expect_err("is refused");
    assert_eq!(error.kind(), leaselock::ErrorKind::PermissionDenied, "{error:?}");
}

#[tokio::test]
async fn since_reads_only_the_recent_records() {
    let objects = Bucket::in_memory();
    let clock = ManualClock::new();
    objects.stamp_by(&clock);
    let store = clock.process(objects.as_store()).open().await.expect("opens");
    let write = async |key: &str| {
        objects.as_store().put(&Path::from(key), "{}".into()).await.expect("is written");
    };
    for key in ["old.lock", "again.lock"] {
        write(key).await;
    }
    clock.advance(25 * HOUR);
    for key in ["again.lock", "new.lock"] {
        write(key).await;
    }
    let written = clock.now().wall;
    clock.advance(23 * HOUR);

    objects.reset();
    let today = store.listing("").since(24 * HOUR);
    let records: Vec<_> = today.clone().records().try_collect().await.expect("lists");
    assert_eq!(records.iter().map(|info| &info.name).collect::<Vec<_>>(), ["again", "new"]);
    assert_eq!((objects.counts().lists, objects.counts().reads()), (1, 2));

    let first = today.names().try_next().await.expect("lists").expect("has a name");
    assert_eq!(first.last_modified, Some(written.into()));
    assert_eq!(objects.counts().reads(), 2, "names need no reads");
    assert_eq!(names(store.listing("").since(HOUR)).await, [""; 0]);
    assert_eq!(names(store.listing("").since(Duration::MAX)).await.len(), 3);
}

#[tokio::test]
async fn record_that_is_deleted_during_a_listing_is_left_out() {
    let objects = Bucket::in_memory();
    let store = ManualClock::new().process(objects.as_store()).open().await.expect("opens");
    for name in ["gone", "kept"] {
        store.lock(name).acquire().await.expect("acquires").release().await.expect("releases");
    }
    objects.freeze_listings().await;
    objects.as_store().delete(&Path::from("gone.lock")).await.expect("deletes");

    assert_eq!(store.listing("").names().count().await, 2, "the listing is out of date");
    let records: Vec<_> = store.listing("").records().try_collect().await.expect("lists");
    let found: Vec<_> = records.iter().map(|info| (info.name.as_str(), info.state)).collect();
    assert_eq!(found, [("kept", LockState::Free)]);
}
