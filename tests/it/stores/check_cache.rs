//! Tests the check cache, the object in which the store check saves its result (hazard H52), and
//! responses that no retry can fix.

use std::time::{Duration, SystemTime};

use leaselock::{Break, ErrorKind, Store};
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::clock::{ManualClock, eventually};
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::{Fault, FaultProxy, http_date};
use leaselock_test_support::test_store::TestStore;
use object_store::ObjectStoreExt;

const CACHE: &str = ".leaselock/checked-1";
const CLAIM: &str = ".leaselock/checking";

fn bucket() -> (TestStore, FaultProxy, String) {
    let test_store = TestStore::on(Backend::Ministack);
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    (test_store, proxy, url)
}

/// Acquires and releases a lock from a newly opened store, as a new process would.
async fn cycle(url: &str, name: &str) -> leaselock::Result<()> {
    leaselock::open(url).await?.lock(name).acquire().await?.release().await.map(drop)
}

/// Runs a successful store check, and returns the text that it left in the cache.
async fn cache_after_a_pass(test_store: &TestStore, url: &str) -> String {
    cycle(url, "x").await.expect("is fit");
    String::from_utf8(test_store.get(CACHE).await).expect("is text")
}

/// Returns `cache` with its pass backdated by `days`.
fn aged(cache: &str, days: i64) -> String {
    let (seconds, rest) = cache.split_once(' ').expect("begins with its time");
    format!("{} {rest}", seconds.parse::<i64>().expect("is one") - days * 86_400)
}

/// Pretends that another process is refreshing the cache, so that no refresh starts on a slow host.
async fn forbid_refresh(test_store: &TestStore) {
    test_store.put(CLAIM, br#"{"checker": "another", "nonce": 1}"#).await;
}

/// Takes a lock as a new process would, and returns whether that ran the store check. To detect
/// this, it replaces the proxy's plan with one that fails the check and applies `fault` to all
/// other requests.
async fn new_process_runs_the_check(proxy: &FaultProxy, url: &str, fault: Fault) -> bool {
    proxy.plan(
        move |it| if it.path.contains("/check-") { Fault::Status(501) } else { fault.clone() },
    );
    let result = cycle(url, &format!("x{}", proxy.total_requests())).await;
    result
        .inspect_err(|error| assert_eq!(error.kind(), ErrorKind::UnfitStore, "{error:?}"))
        .is_err()
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn cache_counts_only_for_what_was_checked() {
    let (test_store, proxy, url) = bucket();
    cycle(&url, "x").await.expect("is fit");
    assert!(!new_process_runs_the_check(&proxy, &url, Fault::Pass).await);
    for (name, value) in [("server", "another"), ("x-amz-version-id", "1"), ("etag", "W/\"1\"")] {
        assert!(
            new_process_runs_the_check(&proxy, &url, Fault::AddResponseHeader(name, value.into()))
                .await,
            "{name}"
        );
    }
    let (other, endpoint) = test_store.url().expect("has a URL").proxied();
    assert!(new_process_runs_the_check(&other, &endpoint, Fault::Pass).await, "another endpoint");
    let cache = String::from_utf8(test_store.get(CACHE).await).expect("is text");
    test_store.put(&format!("copy/{CACHE}"), cache.as_bytes()).await;
    assert!(
        new_process_runs_the_check(&proxy, &url.replace('?', "/copy?"), Fault::Pass).await,
        "a copy"
    );
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn damaged_cache_does_not_count() {
    let (test_store, proxy, url) = bucket();
    let cache = cache_after_a_pass(&test_store, &url).await;
    let cut = cache[..cache.len() - 2].to_owned();
    for text in [cut, String::new(), cache.replace("true", "?"), cache.repeat(1000)] {
        test_store.put(CACHE, text.as_bytes()).await;
        assert!(new_process_runs_the_check(&proxy, &url, Fault::Pass).await, "{text:.200}");
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn pass_of_any_age_counts() {
    let (test_store, proxy, url) = bucket();
    let cache = cache_after_a_pass(&test_store, &url).await;
    for days in [31, -2] {
        test_store.put(CACHE, aged(&cache, days).as_bytes()).await;
        forbid_refresh(&test_store).await;
        assert!(!new_process_runs_the_check(&proxy, &url, Fault::Pass).await, "{days} days old");
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn each_endpoint_keeps_its_pass() {
    let (test_store, proxy, url) = bucket();
    let cache = cache_after_a_pass(&test_store, &url).await;
    test_store.put(CACHE, aged(&cache, 29).as_bytes()).await;
    let (other, endpoint) = test_store.url().expect("has a URL").proxied();
    cycle(&endpoint, "x").await.expect("is fit");
    assert!(!new_process_runs_the_check(&other, &endpoint, Fault::Pass).await);
    assert!(!new_process_runs_the_check(&proxy, &url, Fault::Pass).await);
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn diagnosis_writes_the_cache_and_withdraws_it() {
    let (test_store, proxy, url) = bucket();
    let store = leaselock::open(&url).await.expect("opens");
    assert!(store.diagnose().await.expect("is open").is_fit());
    assert!(!new_process_runs_the_check(&proxy, &url, Fault::Pass).await);
    proxy.plan(|it| match it.header("if-match") {
        Some(_) if it.path.contains("/check-") => Fault::Status(501),
        _ => Fault::Pass,
    });
    assert!(!store.diagnose().await.expect("is open").is_fit());
    assert_eq!(test_store.get(CACHE).await, b"".as_slice());
    assert!(new_process_runs_the_check(&proxy, &url, Fault::Pass).await);
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn skipped_check_leaves_no_pass_and_one_bad_race_leaves_a_proof() {
    let (test_store, proxy, url) = bucket();
    let store = Store::builder(&url).check_preconditions(false).open().await.expect("opens");
    drop(store.lock("x").acquire().await.expect("acquires"));
    test_store.object_store().head(&test_store.path(CACHE)).await.expect_err("is absent");
    // Give just one of the many races several winners.
    proxy.plan(
        |it| if (100..132).contains(&it.seq) { Fault::StripPreconditions } else { Fault::Pass },
    );
    assert_eq!(cycle(&url, "y").await.expect_err("is unfit").kind(), ErrorKind::UnfitStore);
    assert!(test_store.get(CACHE).await.starts_with(b"unfit "));
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn simultaneous_first_checks_all_pass() {
    let (_test_store, proxy, url) = bucket();
    futures::future::try_join_all(["a", "b", "c"].map(|name| cycle(&url, name)))
        .await
        .expect("is fit");
    assert!(!new_process_runs_the_check(&proxy, &url, Fault::Pass).await);
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn check_outlasts_an_impatient_caller() {
    let (_test_store, proxy, url) = bucket();
    let store = leaselock::open(&url).await.expect("opens");
    let lock = store.lock("x");
    tokio::select! {
        _ = lock.acquire() => panic!("the check was not shown"),
        () = eventually("the check runs", || store.is_being_checked()) => {}
    }
    eventually("the check ends", || !store.is_being_checked()).await;
    assert!(!new_process_runs_the_check(&proxy, &url, Fault::Pass).await);
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the emulator has the real time")]
#[ignore = "needs an emulator"]
async fn pass_has_the_time_of_the_store() {
    let (test_store, proxy, url) = bucket();
    let day = Duration::from_hours(24);
    proxy.plan(move |_| Fault::AddResponseHeader("date", http_date(SystemTime::now() - day * 2)));
    cycle(&url, "x").await.expect("is fit");
    let cache = String::from_utf8(test_store.get(CACHE).await).expect("is text");
    let seconds = cache.split(' ').next().and_then(|it| it.parse().ok()).expect("has a time");
    assert!(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds) < SystemTime::now() - day);
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn writes_on_an_entry_learn_the_form_of_etags_without_a_full_check() {
    let (test_store, proxy, url) = bucket();
    proxy.plan(|it| match it.header("if-match") {
        Some(e_tag) if e_tag.contains('"') => Fault::Status(412),
        _ => Fault::Pass,
    });
    let store = leaselock::open(&url).await.expect("opens");
    assert!(store.diagnose().await.expect("is open").is_fit());
    let cache = String::from_utf8(test_store.get(CACHE).await).expect("is text");
    let old = format!("1 {}", cache.split_once(' ').expect("begins with its time").1);
    forbid_refresh(&test_store).await;
    for (cache, writes) in [(old, 1), (String::new(), 6)] {
        test_store.put(CACHE, cache.as_bytes()).await;
        for action in ["renew", "release", "break", "expire"] {
            let name = format!("{action}{writes}");
            let guard = store.lock(&name).auto_renew(false).acquire().await.expect("acquires");
            let holder = guard.detach().await.expect("detaches").holder;
            let lock = leaselock::open(&url).await.expect("opens").lock(&name);
            let before = proxy.requests("PUT");
            match action {
                "renew" => lock.resume(holder).await.expect(action).detach().await.map(drop),
                "release" => lock.release_detached(holder).await,
                "break" => lock.break_lease(Break::force()).await.map(drop),
                _ => lock.expire(&[holder]).await,
            }
            .expect(action);
            assert_eq!(proxy.requests("PUT") - before, writes, "{action}");
        }
        assert_eq!(test_store.get(CACHE).await, cache.as_bytes());
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn claim_is_taken_over_on_a_store_that_wants_etags_without_quotes() {
    let (test_store, proxy, url) = bucket();
    proxy.plan(|it| match it.header("if-match") {
        Some(e_tag) if e_tag.contains('"') => Fault::Status(412),
        _ => Fault::Pass,
    });
    test_store.put(CLAIM, b"damaged").await;
    cycle(&url, "x").await.expect("is fit");
    test_store.object_store().head(&test_store.path(CLAIM)).await.expect_err("was released");
}

#[tokio::test]
async fn store_with_one_write_a_second_passes() {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    objects.limit_writes(&clock, Duration::from_secs(1));
    let store = clock.process(objects.as_store()).check_preconditions(true).open().await;
    let _guard = clock.passing(store.expect("opens").lock("x").acquire()).await.expect("is fit");
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn diagnosis_and_acquire_both_name_weak_etags() {
    let (_test_store, proxy, url) = bucket();
    proxy.on_gets(Fault::AddResponseHeader("etag", "W/\"1\"".into()));
    let error = cycle(&url, "x").await.expect_err("is unfit");
    assert!(error.kind() == ErrorKind::UnfitStore && error.message().contains("weak"), "{error}");
    let diagnosis = leaselock::open(&url).await.expect("opens").diagnose().await.expect("is open");
    assert!(
        !diagnosis.is_fit() && serde_json::json!(diagnosis).to_string().contains("weak"),
        "{diagnosis:?}"
    );
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn writes_without_a_version_are_refused_at_once() {
    let (_test_store, proxy, url) = bucket();
    proxy.on_all_puts(Fault::Status(200));
    let error = cycle(&url, "x").await.expect_err("is unfit");
    // The claim takes one write. The check's first step and its metadata test take two attempts
    // each.
    assert_eq!((error.kind(), proxy.requests("PUT")), (ErrorKind::UnfitStore, 5), "{error:?}");
}
