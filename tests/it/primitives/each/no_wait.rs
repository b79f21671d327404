//! Tests `wait(false)`, where a worker exits once all remaining items are running on other workers.

use leaselock::each::{Batch, Claim};

use super::*;

/// Starts the item `slow` in another process. It keeps running until the return value is dropped.
async fn begin_slow_item(fleet: &Fleet) -> (Process, Batch, Claim) {
    let process = fleet.process().await;
    let mut batch = process.store.each("job").start(["slow"]).expect("is valid");
    let claim = batch.next().await.expect("the store works").expect("is free");
    (process, batch, claim)
}

fn slow_item_and_files(count: usize) -> Vec<String> {
    [vec!["slow".to_owned()], files(count)].concat()
}

#[tokio::test(start_paused = true)]
async fn call_reports_what_has_failed_and_what_other_calls_are_running() {
    for concurrency in [1, 4] {
        let fleet = Fleet::new();
        let _other = begin_slow_item(&fleet).await;
        let each = fleet.process().await.store.each("job").wait(false);
        // The call's other workers exit while the first two files are still running.
        let work = async |item: &str, _: &_| {
            fleet.world.clock.pass(if item < "f0002" { 10 * SECOND } else { SECOND }).await;
            if item == "f0000" { Err("bad input") } else { Ok(()) }
        };
        let call = each.run_concurrently(slow_item_and_files(6), concurrency, work);
        let report = report_of(fleet.world.clock.within(30 * SECOND, call).await);

        assert_eq!((report.done, report.failures.len(), report.open), (5, 1, 1), "{report:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn item_whose_holder_has_died_meanwhile_is_not_left() {
    let fleet = Fleet { work_time: 60 * SECOND, ..Fleet::new() };
    let (other, _batch, _claim) = begin_slow_item(&fleet).await;
    // The second attempt runs after the worker has seen that `slow` is held.
    let end = |_: &str| {
        other.connection.set_line(Line::Down);
        if fleet.attempts.borrow().len() == 1 { End::Fails } else { End::Succeeds }
    };
    let options = |each: Each| each.max_attempts(3).wait(false);
    let reports = fleet.workers(1, options, &slow_item_and_files(1), end).await;

    assert_eq!((reports[0].ran_here, reports[0].open), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn one_bad_item_does_not_keep_a_worker_that_has_had_a_success() {
    let fleet = Fleet::new();
    let _other = begin_slow_item(&fleet).await;
    let options = |each: Each| each.max_attempts(3).wait(false);
    let reports =
        fleet.workers(1, options, &slow_item_and_files(2), ends_if("f0001", End::Fails)).await;

    assert_eq!((failures(&reports[0]), reports[0].open), (vec![("f0001", 3)], 1));
}

#[tokio::test(start_paused = true)]
async fn worker_stays_for_an_attempt_that_is_not_due() {
    let fleet = Fleet::new();
    let _other = begin_slow_item(&fleet).await;
    let end = |item: &str| if fleet.attempts_of(item) == [1] { End::Fails } else { End::Succeeds };
    let options = |each: Each| each.max_attempts(3).retry_after(60 * SECOND).wait(false);
    let reports = fleet.workers(1, options, &slow_item_and_files(1), end).await;

    assert_eq!((reports[0].done, reports[0].open), (1, 1));
    assert!(fleet.take_requests() < 150, "it has polled without pauses");
}

#[tokio::test(start_paused = true)]
async fn failing_worker_stays_until_another_has_taken_the_last_attempt() {
    let fleet = Fleet::new();
    let _other = begin_slow_item(&fleet).await;
    let items = slow_item_and_files(1);
    let broken = async {
        let options = |each: Each| each.max_attempts(2).wait(false);
        let reports = fleet.workers(1, options, &items, |_| End::Fails).await;
        assert_eq!((reports[0].failures.len(), fleet.attempts_of("f0000")), (0, vec![1, 2]));
    };
    let sound = async {
        fleet.world.clock.pass(60 * SECOND).await;
        assert!(fleet.take_requests() < 150, "it has polled without pauses");
        fleet.workers(1, |each| each.max_attempts(2), &files(2), |_| End::Succeeds).await
    };
    tokio::join!(broken, sound);
}
