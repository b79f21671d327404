//! Tests that we can carry on from a store that commit b2df7ab7 wrote.
//!
//! `b2df7ab7.json` has the objects that the CLI of that commit left in a MinIO bucket, while one job
//! was still waiting for a lock. `write_b2df7ab7.py` ran the commands, and says how to build that
//! CLI. **Never regenerate or edit that file.**

use std::cell::RefCell;
use std::sync::{Arc, LazyLock, Mutex};

use leaselock::inspect::EndReason;
use leaselock::schedule::Schedule;
use leaselock::{Error, ErrorKind, LockGuard};
use serde_json::json;

use super::{DAY, OldStore, open_with, read_all, run, stored_result};

static OLD: LazyLock<OldStore> =
    LazyLock::new(|| serde_json::from_str(include_str!("../b2df7ab7.json")).expect("is a store"));

#[tokio::test(start_paused = true)]
async fn every_record_is_readable() {
    assert_eq!(read_all(&OLD).await, 6, "two markers, two outputs, a wait and the batch's record");
}

#[tokio::test(start_paused = true)]
async fn fingerprint_of_marked_text_matches_the_same_request_only() {
    let (_world, store) = open_with(&OLD).await;
    let request = |text: &str| store.once("pay/marked").fingerprint(text);

    for text in [r#"{"cents":1299,"to":"A"}"#, "\u{feff}{\"to\": \"A\", \"cents\": 1299}"] {
        assert_eq!(stored_result(&request(text)).await, json!({ "exit_code": 0 }));
    }
    let other = request(r#"{"cents":1,"to":"A"}"#).start().await.expect_err("differs");
    assert_eq!(other.kind(), ErrorKind::FingerprintMismatch);
}

#[tokio::test(start_paused = true)]
async fn reader_does_not_hide_the_failure_of_a_writer() {
    let (_world, store) = open_with(&OLD).await;

    let writer = store.rwlock("table").writer().try_acquire().await.expect("is free");

    assert_eq!(writer.previous().expect("has one").ended, EndReason::Failed);
}

#[tokio::test(start_paused = true)]
async fn failed_job_keeps_its_output_and_is_retried_in_its_period() {
    let (world, store) = open_with(&OLD).await;
    let daily = Schedule::parse("@daily", Some("Asia/Kolkata")).expect("is valid");
    let job = store.once_per("nightly", daily);
    let failure = job.inspect().await.expect("reads").last_failure().expect("has one").token;
    let output = store.output("nightly").read(failure).await.expect("reads");
    assert_eq!(output.as_deref(), Some("disk full"));

    let retry = job.run(async |guard| {
        assert_eq!((guard.attempt(), guard.token()), (2, failure.next()));
        assert_eq!(guard.period().expect("has one").start_text(), "2027-01-09T00:00:00+05:30");
        Ok::<_, Error>(())
    });
    retry.await.expect("runs");

    world.clock.pass(DAY).await;
    assert_eq!(run(&job).await, (1, failure.next().next()));
}

#[tokio::test(start_paused = true)]
async fn status_shows_the_lock_that_a_job_waits_for() {
    let (_world, store) = open_with(&OLD).await;

    let jobs = store.status().read().await.expect("reads").jobs;

    let report = jobs.iter().find(|job| job.name == "report").expect("is listed");
    let wanted: Vec<_> = report.waiting_for.iter().map(|wait| &wait.name).collect();
    assert_eq!(wanted, ["database"]);
}

#[tokio::test(start_paused = true)]
async fn batch_is_reread_once_and_runs_only_its_failed_item() {
    let (world, store) = open_with(&OLD).await;
    let requested = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&requested);
    world.bucket.on_applied(move |request| {
        log.lock().expect("is not poisoned").push(request.key.to_string());
    });

    let items: Vec<_> = (0..20).map(|number| number.to_string()).collect();
    let ran = RefCell::new(Vec::new());
    let work = async |item: &str, guard: &LockGuard| {
        ran.borrow_mut().push((item.to_owned(), guard.attempt()));
        Ok::<_, Error>(())
    };
    let take_items_read = || {
        let requested = std::mem::take(&mut *requested.lock().expect("is not poisoned"));
        let was_read = |item: &&String| requested.contains(&format!("import/{item}.lock"));
        items.iter().filter(was_read).collect::<Vec<_>>()
    };

    // This call gives up on item 7, and so changes no item. Summaries cover groups of records that
    // are cut by their ETags, so a new ETag would make the next call's reads unpredictable.
    let gave_up = store.each("import").max_attempts(2).run(&items, work).await;
    assert_eq!(gave_up.expect_err("has no attempt left").kind(), ErrorKind::GaveUp);
    // That commit's summaries could call a held item done, so they're ignored and all are read.
    assert_eq!(take_items_read().len(), 20);

    let report = store.each("import").run(&items, work).await.expect("runs");
    assert_eq!(ran.take(), [("7".to_owned(), 3)]);
    assert_eq!((report.done, report.ran_here), (20, 1));
    assert_eq!(take_items_read(), ["7"]);
}
