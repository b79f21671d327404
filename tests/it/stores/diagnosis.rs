//! Tests `Store::diagnose` on stores that can hold locks, and on stores that can't (hazard H14).

use std::time::Duration;

use leaselock::diagnosis::{Diagnosis, Feature, Finding, Status, Verdict};
use leaselock::{ErrorKind, Store};
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::on_every_store;
use leaselock_test_support::proxy::{Fault, FaultProxy};
use leaselock_test_support::test_store::TestStore;

on_every_store!(supported_store_passes_every_check_and_stays_clean);

fn finding<'a>(diagnosis: &'a Diagnosis, check: &str) -> &'a Finding {
    let found = diagnosis.findings.iter().find(|finding| finding.check == check);
    found.unwrap_or_else(|| panic!("{check}: {diagnosis:?}"))
}

async fn supported_store_passes_every_check_and_stays_clean(test_store: TestStore) {
    let diagnosis = test_store.open().await.diagnose().await.expect("is open");
    assert!(diagnosis.is_fit(), "{diagnosis:?}");
    // The tests' in-memory store is a user-supplied store, so it has no conditional delete.
    let steps = if test_store.backend() == Backend::Memory { 13 } else { 14 };
    assert_eq!(diagnosis.findings.len(), steps);
    let is_minio = test_store.backend() == Backend::Minio;
    let recreates = test_store.recreates().await;
    for finding in &diagnosis.findings {
        // The bridge to the Google Cloud Storage emulator ignores conditions on reads.
        let may_fail = finding.check == "read it if it has changed"
            || is_minio && finding.check == "races of an update and a delete"
            || recreates && finding.check == "refuse an update of what is not there";
        assert!(may_fail || finding.verdict == Verdict::Passed, "{finding:?}");
        assert!(finding.error.is_none());
    }
    for support in &diagnosis.features {
        let cannot_prune = is_minio || test_store.backend() == Backend::Memory;
        let fails = cannot_prune && support.feature == Feature::Pruning;
        assert_eq!(
            support.status,
            if fails { Status::Fails } else { Status::Works },
            "{support:?}"
        );
    }
    if is_minio {
        let pruning = finding(&diagnosis, "races of an update and a delete");
        assert_eq!(pruning.verdict, Verdict::Warning);
    }
    assert!(finding(&diagnosis, "races of 16 creates").seen.starts_with("1 of 16 won"));
    let second = test_store.open().await.diagnose().await.expect("is open");
    assert!(second.is_fit(), "the first diagnosis left objects behind: {second:?}");
}

#[tokio::test]
async fn diagnosis_leaves_only_its_result() {
    let objects = Bucket::in_memory();
    let store = Store::from_object_store(objects.as_store()).open().await.expect("opens");
    assert!(store.diagnose().await.expect("is open").is_fit());
    use futures::TryStreamExt;
    let left: Vec<_> = objects.as_store().list(None).try_collect().await.expect("lists");
    let [result] = &left[..] else { panic!("{left:?}") };
    assert!(result.location.as_ref().starts_with(".leaselock/checked-1-"), "{result:?}");
}

/// Diagnoses the S3 emulator through a proxy that injects `fault` into every request.
async fn diagnose_with_fault(
    fault: impl Fn() -> Fault + Send + Sync + 'static,
) -> (Diagnosis, FaultProxy) {
    let test_store = TestStore::on(Backend::Ministack);
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    proxy.plan(move |_| fault());
    let store = Store::builder(url).open().await.expect("opens");
    (store.diagnose().await.expect("is open"), proxy)
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn proxy_that_strips_conditions_is_detected() {
    let (diagnosis, _proxy) = diagnose_with_fault(|| Fault::StripPreconditions).await;
    for check in [
        "refuse to create it again",
        "refuse an update of the version before",
        "races of 16 creates",
        "races of 16 updates",
    ] {
        assert_eq!(finding(&diagnosis, check).verdict, Verdict::Failed, "{diagnosis:?}");
    }
    let again = finding(&diagnosis, "refuse to create it again");
    assert_eq!(again.seen, "If-None-Match is ignored");
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn denied_access_fails_the_first_check_and_skips_the_rest() {
    let (diagnosis, _proxy) = diagnose_with_fault(|| Fault::Status(403)).await;
    let first = &diagnosis.findings[0];
    assert_eq!(first.verdict, Verdict::Failed, "{first:?}");
    let error = first.error.as_ref().expect("has an error");
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
    assert!(diagnosis.findings[1..].iter().all(|finding| finding.verdict == Verdict::NotTried));
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn unavailable_store_is_unclear_and_not_failed() {
    let (diagnosis, _proxy) = diagnose_with_fault(|| Fault::Status(503)).await;
    assert!(!diagnosis.is_fit());
    assert_eq!(diagnosis.findings[0].verdict, Verdict::Unclear, "{diagnosis:?}");
}

/// The connector resends such a request, and the store rejects the duplicate (hazard H1).
#[tokio::test]
#[ignore = "needs an emulator"]
async fn writes_whose_responses_were_lost_fail_no_check() {
    let test_store = TestStore::on(Backend::Ministack);
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    proxy.plan(|request| match request.is_conditional_put && request.put_seq % 2 == 1 {
        true => Fault::CommitThenClose,
        false => Fault::Pass,
    });
    let store = Store::builder(url).open().await.expect("opens");
    let diagnosis = store.diagnose().await.expect("is open");
    let has_failed = |finding: &Finding| finding.verdict == Verdict::Failed;
    assert!(!diagnosis.findings.iter().any(has_failed), "{diagnosis:?}");
}

#[tokio::test]
async fn diagnosis_after_a_shutdown_fails() {
    let store = leaselock::open("memory:///").await.expect("opens");
    store.shutdown().await;
    assert_eq!(store.diagnose().await.expect_err("is shut down").kind(), ErrorKind::ShutDown);
}

async fn diagnose_together(objects: [&Bucket; 2]) -> [Diagnosis; 2] {
    let diagnoses = objects.map(|objects| async {
        let store = Store::from_object_store(objects.as_store()).open().await.expect("opens");
        store.diagnose_together("here", Duration::from_secs(4)).await.expect("is open")
    });
    futures::future::join_all(diagnoses).await.try_into().expect("are two")
}

#[tokio::test]
async fn joint_diagnosis_of_one_store_passes_and_leaves_no_objects() {
    let objects = Bucket::in_memory();
    for diagnosis in diagnose_together([&objects, &objects]).await {
        assert!(diagnosis.is_fit() && diagnosis.findings.len() == 2, "{diagnosis:?}");
        assert!(diagnosis.findings[1].seen.contains("none was lost"), "{diagnosis:?}");
    }
    use futures::TryStreamExt;
    let left: Vec<_> = objects.as_store().list(None).try_collect().await.expect("lists");
    assert!(left.is_empty(), "{left:?}");
}
