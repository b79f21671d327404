//! Tests a bucket that was restored from a backup, as described in `docs/operate/incidents.md`.

use std::time::Duration;

use futures::TryStreamExt;
use leaselock::{FencingToken, Store};
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::test_store::TestStore;

/// Acquires and releases the lock in a new process, and returns the token.
async fn hold_once(test_store: &TestStore) -> FencingToken {
    let store: Store = test_store.open().await;
    let guard = store.lock("x").acquire().await.expect("acquires");
    let token = guard.token();
    guard.release().await.expect("releases");
    token
}

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "waits in real time for a new first token")]
async fn restored_record_repeats_tokens_and_a_deleted_one_does_not() {
    let test_store = TestStore::on(Backend::Memory);
    hold_once(&test_store).await;
    let backup = test_store.get("x.lock").await;
    let newest = [hold_once(&test_store).await, hold_once(&test_store).await][1];

    test_store.put("x.lock", &backup).await;
    let repeated = hold_once(&test_store).await;
    assert!(repeated < newest, "{repeated} after {newest}: the record's counter went back");

    tokio::time::sleep(Duration::from_millis(2100)).await;
    test_store.delete("x.lock").await;
    let fresh = hold_once(&test_store).await;
    assert!(fresh > newest, "{fresh} after {newest}");
    let left: Vec<_> = test_store
        .open()
        .await
        .listing("")
        .names()
        .map_ok(|listed| listed.name)
        .try_collect()
        .await
        .expect("lists");
    assert_eq!(left, ["x"]);
}
