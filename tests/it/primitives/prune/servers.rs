//! Tests pruning on real stores, and over a faulty network.

#![allow(clippy::disallowed_methods, reason = "shifts the real time")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use leaselock::clock::SystemClock;
use leaselock::credentials::{Credentials, RefreshReason};
use leaselock::prune::{KeptReason, PruneOptions, PruneProgress, PrunedKind};
use leaselock::{ErrorKind, Store, StoreBuilder, block_on};
use leaselock_test_support::clock::{HookedClock, eventually_async};
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::on_every_http_store;
use leaselock_test_support::proxy::{Fault, FaultProxy, RequestView};
use leaselock_test_support::test_store::TestStore;

use crate::crowd::under_ticket;
use crate::primitives::prune::{DAY, HOUR, counts, options, use_lock};

on_every_http_store!(
    test_store => test_store;
    old_records_go_unless_the_server_ignores_conditions,
    young_records_are_not_read,
);

/// Names that need URL encoding, which request signing has to get right too.
const NAMES: [&str; 3] = ["pay/1", "pay/Zoë & 100% +x=y?", "pay/a#b[c]"];

/// Opens the store with both our clock and the store's a day ahead. If `fault` returns a fault for
/// a request, the proxy injects that fault instead of shifting the date.
async fn open_tomorrow(
    test_store: &TestStore,
    fault: impl Fn(&RequestView) -> Option<Fault> + Send + Sync + 'static,
) -> (FaultProxy, Store) {
    let (proxy, builder) = builder_for_tomorrow(test_store, fault);
    (proxy, builder.open().await.expect("opens"))
}

fn builder_for_tomorrow(
    test_store: &TestStore,
    fault: impl Fn(&RequestView) -> Option<Fault> + Send + Sync + 'static,
) -> (FaultProxy, StoreBuilder) {
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    proxy.plan(move |request| {
        match fault(request) {
            Some(fault) => fault,
            None if request.is_get() => Fault::StoreTime(SystemTime::now() + DAY),
            // Contradictory `Date` headers would make the client distrust all of them.
            None => Fault::StripResponseHeader("date"),
        }
    });
    let tomorrow = HookedClock::skewed(&SystemClock, DAY.as_secs() as i64);
    (proxy, Store::builder(url).check_preconditions(false).clock(Arc::new(tomorrow)))
}

fn deletes_a_record(request: &RequestView) -> bool {
    request.method == "DELETE" && request.path.ends_with(".lock")
}

async fn old_records_go_unless_the_server_ignores_conditions(test_store: TestStore) {
    let today = test_store.open().await;
    let mut tokens = Vec::new();
    for name in NAMES {
        tokens.push(use_lock(&today, name).await);
    }
    let held = under_ticket(today.rwlock("pay/held").reader().ttl(DAY)).await;
    test_store.put(".leaselock/check-1", b"left over").await;

    let (_proxy, tomorrow) = open_tomorrow(&test_store, |_| None).await;
    let report = tomorrow.prune("", &options()).await.expect("prunes");

    assert_eq!(report.deleted[&PrunedKind::Scratch], 1, "{report:?}");
    if test_store.backend() == Backend::Minio {
        let unfit = report.unfit.as_ref().expect("MinIO ignores the condition");
        assert_eq!(unfit.kind(), ErrorKind::UnfitStore);
        assert!(unfit.without_hint().contains("condition of a delete is ignored"), "{unfit:#}");
        assert!(unfit.hint().expect("has one").contains("lifecycle"));
        assert_eq!(report.total_deleted(), 1, "{report:?}");
        assert_eq!(today.lock(NAMES[0]).inspect().await.expect("reads").history.len(), 1);
        return;
    }

    assert!(report.unfit.is_none(), "{report:?}");
    assert_eq!(report.deleted[&PrunedKind::Lock], 3, "{report:?}");
    assert_eq!(report.kept, counts([(KeptReason::Held, 2)]), "the lock and its ticket");
    held.renew().await.expect("is still held");
    for (name, token) in NAMES.into_iter().zip(tokens) {
        assert!(today.lock(name).inspect().await.expect("reads").history.is_empty());
        assert!(use_lock(&tomorrow, name).await > token);
    }
}

async fn young_records_are_not_read(test_store: TestStore) {
    use_lock(&test_store.open().await, "pay/1").await;
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    let store = Store::builder(url).check_preconditions(false).open().await.expect("opens");

    let report = store.prune("pay/", &options()).await.expect("prunes");

    assert_eq!(report.kept, counts([(KeptReason::Recent, 1)]));
    assert!(!proxy.log().iter().any(|entry| entry.path.ends_with(".lock")));
}

#[tokio::test]
#[cfg(unix)]
async fn free_records_in_memory_and_in_a_directory_go() {
    for backend in [Backend::Memory, Backend::File] {
        let url = backend.fresh_url();
        let store = leaselock::open(&url).await.expect("opens");
        let token = use_lock(&store, "pay/1").await;
        let held = store.lock("pay/held").ttl(HOUR).acquire().await.expect("acquires");

        // The record is kept until the store's time has passed the record's first token.
        let any_age = PruneOptions::new().allow_any_age().older_than(Duration::ZERO);
        eventually_async("the free record is deleted", async || {
            let report = store.prune("", &any_age).await.expect("prunes");
            assert!(report.unfit.is_none(), "{report:?}");
            report.deleted == counts([(PrunedKind::Lock, 1)])
        })
        .await;

        held.renew().await.expect("is still held");
        assert!(store.lock("pay/1").inspect().await.expect("reads").history.is_empty());
        assert!(use_lock(&store, "pay/1").await > token);
    }
}

#[test]
fn program_without_async_can_prune() {
    let store = block_on(leaselock::open("memory:///")).expect("opens");
    block_on(use_lock(&store, "x"));
    let report = block_on(store.prune("", &options())).expect("prunes");
    assert_eq!(report.kept, counts([(KeptReason::Recent, 1)]));
}

/// Returns a store with `count` free locks.
async fn used_today(backend: Backend, count: usize) -> TestStore {
    let test_store = TestStore::on(backend);
    let store = test_store.open().await;
    for number in 0..count {
        use_lock(&store, &format!("pay/{number}")).await;
    }
    test_store
}

/// The retry finds no object, which is a 404 on S3 and a 412 on Azure.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn delete_whose_answer_was_lost_counts_as_done() {
    for backend in [Backend::Ministack, Backend::Azurite] {
        let test_store = used_today(backend, 1).await;
        let was_lost = Arc::new(AtomicBool::new(false));
        let has_failed = Arc::clone(&was_lost);
        let (_proxy, store) = open_tomorrow(&test_store, move |request| {
            if deletes_a_record(request) && !has_failed.swap(true, Ordering::SeqCst) {
                return Some(Fault::CommitThenClose);
            }
            None
        })
        .await;

        let report = store.prune("pay/", &options()).await.expect("prunes");

        assert_eq!(report.deleted, counts([(PrunedKind::Lock, 1)]), "{report:?}");
        assert!(was_lost.load(Ordering::SeqCst));
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn delete_without_any_answer_counts_as_unknown() {
    let test_store = used_today(Backend::Ministack, 1).await;
    let fault = |request: &RequestView| deletes_a_record(request).then_some(Fault::CloseBefore);
    let (_proxy, store) = open_tomorrow(&test_store, fault).await;

    let report = store.prune("pay/", &options()).await.expect("goes on");

    assert_eq!((report.unknown, report.total_deleted(), report.total_kept()), (1, 0, 0));
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn denial_names_the_permissions_unless_it_has_another_cause() {
    let test_store = used_today(Backend::Ministack, 1).await;
    for (status, code, lacks_permission) in
        [(403, "AccessDenied", true), (409, "BlobImmutableDueToLegalHold", false)]
    {
        let fault =
            move |it: &RequestView| deletes_a_record(it).then_some(Fault::Code(status, code));
        let (_proxy, store) = open_tomorrow(&test_store, fault).await;
        let progress = PruneProgress::new();

        let error = store.prune("", &options().progress(&progress)).await.expect_err("is denied");

        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error:?}");
        let hint = error.hint().expect("has one");
        assert_eq!(hint.contains("to delete records"), lacks_permission, "{error:?}");
        assert_eq!(progress.report().total_deleted(), 0);
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn record_that_the_store_will_not_give_up_is_not_called_recent() {
    for (code, kept, unknown) in
        [("SnapshotsPresent", counts([(KeptReason::Snapshots, 1)]), 0), ("Unheard", counts([]), 1)]
    {
        let test_store = used_today(Backend::Azurite, 3).await;
        let fault = move |it: &RequestView| {
            let is_first = it.path.contains("pay") && it.path.ends_with("0.lock");
            (deletes_a_record(it) && is_first).then_some(Fault::Code(409, code))
        };
        let (_proxy, store) = open_tomorrow(&test_store, fault).await;

        let report = store.prune("pay/", &options()).await.expect("goes on");

        assert_eq!((&report.kept, report.unknown), (&kept, unknown), "{report:?}");
        assert_eq!(report.deleted, counts([(PrunedKind::Lock, 2)]), "{report:?}");
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn record_whose_metadata_cannot_be_read_is_kept() {
    let test_store = used_today(Backend::Azurite, 1).await;
    let fault = |it: &RequestView| {
        (it.is_get() && it.path.contains("pay") && it.path.ends_with("0.lock"))
            .then(|| Fault::AddResponseHeader("x-ms-meta-city", "Köln".to_owned()))
    };
    let (_proxy, store) = open_tomorrow(&test_store, fault).await;

    let report = store.prune("pay/", &options()).await.expect("goes on");

    assert_eq!(report.kept, counts([(KeptReason::Unreadable, 1)]), "{report:?}");
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn delete_with_expired_credentials_is_sent_again_with_new_ones() {
    let test_store = used_today(Backend::Ministack, 1).await;
    let was_refused = Arc::new(AtomicBool::new(false));
    let refused = Arc::clone(&was_refused);
    let (_proxy, builder) = builder_for_tomorrow(&test_store, move |request| {
        if deletes_a_record(request) && request.header("x-amz-security-token") != Some("new") {
            refused.store(true, Ordering::SeqCst);
            return Some(Fault::Code(400, "ExpiredToken"));
        }
        None
    });
    let login = Arc::new(|refresh_reason| async move {
        let token = if refresh_reason == RefreshReason::Refused { "new" } else { "old" };
        Ok(Credentials::aws_keys("test", "test-secret", Some(token.to_owned())))
    });
    let store = builder.credentials(login).open().await.expect("opens");

    let report = store.prune("pay/", &options()).await.expect("prunes");

    assert_eq!(report.deleted, counts([(PrunedKind::Lock, 1)]), "{report:?}");
    assert!(was_refused.load(Ordering::SeqCst));
}

/// LocalStack responds like this.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn server_that_knows_no_conditional_delete_is_unfit() {
    let test_store = used_today(Backend::Ministack, 1).await;
    let fault = |request: &RequestView| {
        let is_conditional_delete =
            request.method == "DELETE" && request.header("if-match").is_some();
        is_conditional_delete.then_some(Fault::Status(501))
    };
    let (_proxy, store) = open_tomorrow(&test_store, fault).await;

    let report = store.prune("", &options()).await.expect("reports");

    assert!(report.unfit.is_some());
    assert_eq!(report.kept, counts([(KeptReason::UnfitStore, 1)]));
}

#[cfg(unix)]
#[tokio::test]
async fn empty_folders_of_old_queues_go() {
    let root = tempfile::tempdir().expect("is created");
    let store = leaselock::open(&format!("file://{}", root.path().display())).await.expect("opens");
    let own = root.path().join(".leaselock");
    let inside = |folder: &std::path::Path| -> Vec<_> {
        let entries = std::fs::read_dir(folder).expect("exists");
        entries.map(|entry| entry.expect("is listed").path()).collect()
    };

    std::fs::create_dir_all(own.join("queue/etl/old.lock")).expect("is created");
    std::fs::create_dir_all(own.join("queue/recent.lock")).expect("is created");
    for folder in ["queue/etl/old.lock", "queue/etl"] {
        let folder = std::fs::File::open(own.join(folder)).expect("opens");
        folder.set_modified(SystemTime::now() - DAY).expect("is set");
    }

    store.prune("", &options().dry_run(true)).await.expect("prunes");
    assert_eq!(inside(&own.join("queue")).len(), 2);

    store.prune("", &options()).await.expect("prunes");
    assert_eq!(inside(&own.join("queue")), [own.join("queue/recent.lock")]);
}
