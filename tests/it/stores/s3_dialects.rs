//! Tests differences between S3 servers, reproduced by a proxy in front of an emulator.

use std::time::Duration;

use futures::StreamExt;
use leaselock::diagnosis::Verdict;
use leaselock::{ErrorKind, ReleaseOutcome, Store};
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::{Fault, FaultProxy, RequestView};
use leaselock_test_support::test_store::TestStore;

/// Puts the emulator behind a proxy that injects `faults`.
fn server_with(faults: fn(&RequestView) -> Fault) -> (FaultProxy, String) {
    let test_store = TestStore::on(Backend::Ministack);
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    proxy.plan(faults);
    (proxy, url)
}

/// Ceph's gateway and DigitalOcean Spaces compare ETags without their quotes.
fn like_ceph(request: &RequestView) -> Fault {
    match request.header("if-match") {
        Some(e_tag) if e_tag.starts_with('"') => Fault::Status(412),
        _ => Fault::Pass,
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn server_that_compares_etags_without_quotes_holds_locks() {
    let (_proxy, url) = server_with(like_ceph);
    let store = Store::builder(&url).open().await.expect("opens");
    let guard = store.lock("x").acquire().await.expect("acquires");
    let fence = guard.fence(&store.objects());
    fence.put_fenced("table", "[1]").await.expect("writes");
    fence.put_fenced("table", "[2]").await.expect("writes over it");
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    // The check cache tells the next process that this server wants unquoted ETags.
    let second = Store::builder(url).open().await.expect("opens");
    let guard = second.lock("x").acquire().await.expect("acquires");
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn diagnosis_reports_etags_without_quotes() {
    let (_proxy, url) = server_with(like_ceph);
    let store = Store::builder(url).open().await.expect("opens");
    let diagnosis = store.diagnose().await.expect("is open");
    assert!(diagnosis.is_fit(), "{diagnosis:?}");
    let update = diagnosis.findings.iter().find(|it| it.check == "update its version");
    let update = update.expect("is tried");
    assert!(update.verdict == Verdict::Passed && update.seen.contains("quotes"), "{update:?}");
}

/// OpenStack Swift and Backblaze B2 respond like this.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn server_without_conditional_writes_is_refused_after_few_requests() {
    let conditional = |request: &RequestView| match request.is_conditional_put {
        true => Fault::Status(501),
        false => Fault::Pass,
    };
    let (proxy, url) = server_with(conditional);
    let store = Store::builder(url).open().await.expect("opens");
    let error = store.lock("x").acquire().await.expect_err("cannot hold locks");
    assert_eq!(error.kind(), ErrorKind::UnfitStore, "{error:?}");
    let tried = proxy.log().iter().filter(|entry| entry.conditional).count();
    assert!(tried <= 8, "{tried} conditional writes");
}

/// Locks work without `Date` or `Last-Modified`, but not without ETags. `diagnose` and `acquire`
/// must agree on that.
#[tokio::test]
#[ignore = "slow, and needs an emulator"]
async fn diagnosis_and_acquire_agree_on_missing_headers() {
    for (header, fit) in [("date", true), ("last-modified", true), ("etag", false)] {
        let strip: fn(&RequestView) -> Fault = match header {
            "date" => |_| Fault::StripResponseHeader("date"),
            "last-modified" => |_| Fault::StripResponseHeader("last-modified"),
            _ => |_| Fault::StripResponseHeader("etag"),
        };
        let (_proxy, url) = server_with(strip);
        let store = Store::builder(url).open().await.expect("opens");
        let acquired = store.lock("x").acquire_timeout(Duration::from_secs(20)).await;
        let diagnosis = store.diagnose().await.expect("is open");
        assert_eq!(diagnosis.is_fit(), fit, "without {header}: {diagnosis:?}");
        assert_eq!(acquired.is_ok(), fit, "without {header}: {acquired:?}");
        if let Err(error) = acquired {
            assert_eq!(error.kind(), ErrorKind::UnfitStore, "without {header}: {error:?}");
        }
    }
}

/// moto sometimes lets two writers win, but too rarely for the store check's races to catch it.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn moto_server_is_refused_by_its_name() {
    let named = |_: &RequestView| Fault::AddResponseHeader("server", "Werkzeug/3.1".to_owned());
    let (_proxy, url) = server_with(named);
    let store = Store::builder(url).open().await.expect("opens");
    let error = store.lock("x").acquire().await.expect_err("has two winners at times");
    assert_eq!(error.kind(), ErrorKind::UnfitStore, "{error:?}");
    assert!(!store.diagnose().await.expect("is open").is_fit());
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn listing_of_a_missing_bucket_is_an_error() {
    let (_proxy, url) = server_with(|_| Fault::Pass);
    let (start, options) = url.split_once('?').expect("has options");
    let bucket = start.trim_start_matches("s3://").split('/').next().expect("has a bucket");
    let url = format!("{}?{options}", start.replace(bucket, "missing-bucket"));
    let store = Store::builder(url).open().await.expect("opens");
    let error =
        store.listing("").records().next().await.expect("has an item").expect_err("is missing");
    assert_eq!(error.kind(), ErrorKind::StoreNotFound, "{error:?}");
}
