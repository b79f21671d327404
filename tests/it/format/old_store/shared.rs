//! Tests how we read our records after the client of commit 0141f717 has rewritten them.
//!
//! That client preserves `fingerprinted`, but never sets or clears it, so the field can outlast the
//! attempts that it describes. `shared_0141f717.json` has the objects that both CLIs left in one
//! MinIO bucket, and `write_shared_0141f717.py` has the commands. In each key, our run with a
//! fingerprint came first, and failed or crashed. **Never regenerate or edit that file.**

use std::sync::LazyLock;

use leaselock::ErrorKind;
use leaselock_test_support::world::World;
use serde_json::json;

use super::{OldStore, fail, forget, open_with, read_all, received, refusal, run, stored_result};

static OLD: LazyLock<OldStore> = LazyLock::new(|| {
    serde_json::from_str(include_str!("../shared_0141f717.json")).expect("is a store")
});

fn has_field(world: &World, key: &str) -> bool {
    json!(world.record(key))["fingerprinted"] == true
}

#[tokio::test(start_paused = true)]
async fn every_record_is_readable() {
    assert_eq!(read_all(&OLD).await, 1, "the job's marker");
}

#[tokio::test(start_paused = true)]
async fn crashed_payment_stays_protected_after_a_takeover() {
    let (world, store) = open_with(&OLD).await;
    assert_eq!(world.record("taken-over/1").attempts, 2);

    assert_eq!(refusal(&store, "taken-over/").await, ErrorKind::InvalidOptions);

    assert_eq!(run(&store.once("taken-over/1").fingerprint("12.99")).await.0, 3);
    assert!(!has_field(&world, "taken-over/1"));
}

#[tokio::test(start_paused = true)]
async fn beside_a_success_only_its_own_fingerprint_counts() {
    let (world, store) = open_with(&OLD).await;
    for key in ["paid/1", "succeeded/1"] {
        assert!(has_field(&world, key), "{key}");
        let payment = store.once(key).fingerprint("12.99");
        assert_eq!(stored_result(&payment).await, json!({ "exit_code": 0 }), "{key}");
    }

    assert_eq!(refusal(&store, "paid/").await, ErrorKind::InvalidOptions);
    assert_eq!(forget(&store, "succeeded/").await, ["succeeded/1"]);

    assert!(!has_field(&world, "succeeded/1"));
}

#[tokio::test(start_paused = true)]
async fn field_that_outlasted_a_reset_refuses_nothing() {
    let (world, store) = open_with(&OLD).await;
    assert!(has_field(&world, "reset/1"));

    assert_eq!(forget(&store, "reset/").await, [""; 0]);

    assert_eq!(run(&store.once("reset/1")).await.0, 1);
    assert!(!has_field(&world, "reset/1"));
}

/// We can't tell this record from that of a failed payment, so we take the safe side.
#[tokio::test(start_paused = true)]
async fn failure_after_such_a_reset_refuses_its_folder_until_the_key_is_named() {
    let (_world, store) = open_with(&OLD).await;
    assert_eq!(refusal(&store, "failed-again/").await, ErrorKind::InvalidOptions);

    assert_eq!(forget(&store, "failed-again/1").await, ["failed-again/1"]);

    fail(&store.once("failed-again/1")).await;
    assert_eq!(forget(&store, "failed-again/").await, ["failed-again/1"]);
}

#[tokio::test(start_paused = true)]
async fn cursor_that_we_set_survives_a_failed_run() {
    let (world, store) = open_with(&OLD).await;

    let history = world.record("load/orders").history;
    let cursors: Vec<_> = history.iter().map(|hold| hold.cursor.as_deref()).collect();
    assert_eq!(cursors, [Some("100\n"), Some("50\n"), None]);
    assert_eq!(received(&store, "load/orders").await.as_deref(), Some("50\n"));
}
