//! Tests that we can carry on from a store that commit 0141f717 wrote.
//!
//! `0141f717.json` has the objects that the CLI of that commit left in a MinIO bucket: payments
//! without the `fingerprinted` field, lost runs, and jobs with cursors. `write_0141f717.py` has the
//! commands, and says how to build that CLI. **Never regenerate or edit that file.**

use std::sync::LazyLock;

use leaselock::ErrorKind;
use leaselock::once::Forget;
use serde_json::json;

use super::{
    HOUR, MINUTE, OldStore, fail, forget, open_with, read_all, received, refusal, run,
    stored_result,
};

static OLD: LazyLock<OldStore> =
    LazyLock::new(|| serde_json::from_str(include_str!("../0141f717.json")).expect("is a store"));

#[tokio::test(start_paused = true)]
async fn every_record_is_readable() {
    assert_eq!(read_all(&OLD).await, 2, "two markers");
}

#[tokio::test(start_paused = true)]
async fn success_with_a_fingerprint_is_forgotten_only_by_its_name() {
    let (_world, store) = open_with(&OLD).await;
    let payment = store.once("paid/1").fingerprint("12.99");

    assert_eq!(refusal(&store, "paid/").await, ErrorKind::InvalidOptions);
    assert_eq!(stored_result(&payment).await, json!({ "exit_code": 0 }));

    assert_eq!(forget(&store, "paid/1").await, ["paid/1"]);
    assert_eq!(run(&payment).await.0, 1);
}

#[tokio::test(start_paused = true)]
async fn unfinished_payments_keep_their_attempts() {
    let (world, store) = open_with(&OLD).await;
    world.clock.pass(2 * HOUR).await;

    for key in ["unpaid/failed", "unpaid/crashed"] {
        assert_eq!(run(&store.once(key).fingerprint("12.99")).await.0, 2, "{key}");
    }
}

/// Nothing in these records shows a fingerprint, which is why workers must be upgraded first.
#[tokio::test(start_paused = true)]
async fn folder_forgets_unfinished_payments_that_only_the_old_client_ran() {
    let (world, store) = open_with(&OLD).await;
    assert_eq!(refusal(&store, "unpaid/").await, ErrorKind::Busy);
    world.clock.pass(2 * HOUR).await;

    let keys = forget(&store, "unpaid/").await;

    assert_eq!(keys, ["unpaid/crashed", "unpaid/failed"]);
    for key in keys {
        assert_eq!(run(&store.once(&key).fingerprint("12.99")).await.0, 1, "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn our_own_attempt_protects_an_unfinished_payment() {
    for key in ["unpaid/failed", "unpaid/crashed"] {
        let (world, store) = open_with(&OLD).await;
        world.clock.pass(2 * HOUR).await;

        fail(&store.once(key).fingerprint("12.99")).await;

        assert_eq!(refusal(&store, "unpaid/").await, ErrorKind::InvalidOptions, "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn repair_marks_the_lost_run_that_was_only_reset() {
    let (world, store) = open_with(&OLD).await;
    let is_marked = |key| world.record(key).history.last().expect("has one").is_redo;
    assert!(is_marked("steps/repaired") && !is_marked("steps/reset"));
    let reset = store.once("steps/reset").forget(Forget::force()).await;
    assert_eq!(reset.expect_err("has no attempts").kind(), ErrorKind::NotHeld);

    assert_eq!(forget(&store, "steps/").await, ["steps/reset"]);

    assert!(is_marked("steps/reset"));
    assert_eq!(forget(&store, "steps/").await, [""; 0]);
    for key in ["steps/reset", "steps/repaired"] {
        assert_eq!(run(&store.once(key)).await.0, 1, "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn next_period_receives_the_cursor_that_is_shown() {
    let (world, store) = open_with(&OLD).await;
    world.clock.pass(MINUTE).await;

    for (job, cursor) in [("load/done", "200\n"), ("load/rewound", "50\n"), ("load/new", "7")] {
        let view = store.show(job).await.expect("reads");
        assert_eq!(json!(view)["next_cursor"], cursor, "{job}");
        assert_eq!(received(&store, job).await.as_deref(), Some(cursor), "{job}");
    }
}

#[tokio::test(start_paused = true)]
async fn repair_undoes_a_success_but_not_a_set_cursor() {
    let (_world, store) = open_with(&OLD).await;

    assert_eq!(forget(&store, "load/").await, ["load/done"]);

    for (job, cursor) in [("load/done", "100\n"), ("load/rewound", "50\n"), ("load/new", "7")] {
        assert_eq!(received(&store, job).await.as_deref(), Some(cursor), "{job}");
    }
}

#[tokio::test(start_paused = true)]
async fn rewind_keeps_the_line_ending_of_each_cursor() {
    let (_world, store) = open_with(&OLD).await;

    for (job, cursor) in [("load/done", "3\n"), ("load/rewound", "3\n"), ("load/new", "3")] {
        let plan = store.forget([job]).cursor("3").plan().await.expect("plans");
        plan.forget().await.expect("forgets");
        assert_eq!(received(&store, job).await.as_deref(), Some(cursor), "{job}");
    }
}
