//! Checks that every metric is recorded. This test runs in its own process, because a process can
//! have only one metrics recorder.

use std::collections::BTreeMap;
use std::time::Duration;

use leaselock::{Break, Store};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::timing::{FAST_RENEWAL, SHORT_TTL};
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};

/// Returns each counter's value and each histogram's sample count, keyed by name and labels.
fn recorded(snapshotter: &Snapshotter) -> BTreeMap<String, u64> {
    let entries = snapshotter.snapshot().into_vec().into_iter();
    let value = |value| match value {
        DebugValue::Counter(count) => count,
        DebugValue::Histogram(samples) => samples.len() as u64,
        DebugValue::Gauge(_) => 0,
    };
    entries.map(|(key, _, _, counted)| (key.key().to_string(), value(counted))).collect()
}

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "waits in real time for a lease to end")]
async fn every_step_of_a_lock_is_counted() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    recorder.install().expect("is the first");
    let objects = Bucket::in_memory();
    let store = Store::from_object_store(objects.as_store()).open().await.expect("opens");
    let lock = store.lock("x").renew_every(FAST_RENEWAL).store_clock(false);

    let guard = lock.acquire().await.expect("acquires");
    assert!(lock.try_acquire().await.is_busy());
    objects.fail_next_puts(1, FailKind::AfterGeneric);
    guard.renew().await.expect("renews");
    lock.break_lease(Break::force().now()).await.expect("breaks");
    tokio::time::timeout(Duration::from_secs(60), guard.lost()).await.expect("is notified");

    let crashed = lock.clone().ttl(SHORT_TTL).auto_renew(false).acquire().await.expect("acquires");
    tokio::time::timeout(Duration::from_secs(60), crashed.at_risk()).await.expect("is at risk");
    std::mem::forget(crashed);
    let waited = lock.acquire_timeout(Duration::from_secs(60)).await;
    let release = waited.expect("takes over").release().await;
    release.expect("releases");

    let recorded = recorded(&snapshotter);
    let count = |name: &str, labels: &[&str]| -> u64 {
        let wanted =
            |key: &str| key.contains(name) && labels.iter().all(|label| key.contains(label));
        recorded.iter().filter(|(key, _)| wanted(key)).map(|(_, count)| count).sum()
    };
    assert_eq!(count("leaselock_acquire_attempts_total", &[]), 4, "{recorded:?}");
    assert_eq!(count("leaselock_acquired_total", &[]), 3, "{recorded:?}");
    assert_eq!(count("leaselock_busy_total", &[]), 1, "{recorded:?}");
    assert_eq!(count("leaselock_wait_seconds", &[]), 3, "{recorded:?}");
    assert_eq!(count("leaselock_lost_total", &["broken"]), 1, "{recorded:?}");
    assert_eq!(count("leaselock_takeovers_total", &["observation"]), 1, "{recorded:?}");
    assert_eq!(count("leaselock_ambiguous_writes_total", &["won"]), 1, "{recorded:?}");
    assert!(count("leaselock_renewals_total", &[]) >= 1, "{recorded:?}");
    assert!(count("leaselock_at_risk_total", &[]) >= 1, "{recorded:?}");
    assert!(count("leaselock_hold_seconds", &[]) >= 2, "{recorded:?}");
    for (kind, outcome) in
        [("get", "ok"), ("poll", "not_modified"), ("create", "refused"), ("update", "ok")]
    {
        let requests = count("leaselock_store_requests_total", &[kind, outcome]);
        assert!(requests >= 1, "{kind} {outcome}: {recorded:?}");
    }
}
