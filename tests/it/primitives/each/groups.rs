//! Items that are claimed in groups.

use leaselock::LockOptions;
use leaselock::each::Items;
use leaselock::prune::PruneOptions;
use leaselock_test_support::clock::HookedClock;
use leaselock_test_support::groups::items_of_one_group;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

fn in_groups(each: Each) -> Each {
    each.groups(true)
}

/// Runs workers in groups whose work succeeds, and returns the items that they have run, sorted.
async fn complete(fleet: &Fleet, count: usize, items: &[String]) -> Vec<String> {
    fleet.take_attempts();
    let reports = fleet.workers(count, in_groups, items, |_| End::Succeeds).await;
    assert!(reports.iter().all(Report::is_success), "{reports:?}");
    let attempts = fleet.take_attempts();
    assert_eq!(reports.iter().map(|report| report.ran_here).sum::<usize>(), attempts.len());
    attempts
}

#[tokio::test(start_paused = true)]
async fn longer_list_runs_only_its_new_item() {
    let fleet = Fleet::new();
    let items = items_of_one_group(10);
    assert_eq!(complete(&fleet, 2, &items[1..]).await, items[1..]);
    assert_eq!(complete(&fleet, 1, &items).await, items[..1]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_item_runs_once_and_a_longer_list_runs_only_its_new_ones() {
    let fleet = Fleet { work_time: Duration::ZERO, ..Fleet::new() };
    let items = files(6001);
    assert_eq!(complete(&fleet, 4, &items[1..]).await, items[1..]);
    let requests = fleet.take_requests_for_each(&items);
    assert!(requests < 0.6, "{requests}");

    let reversed: Vec<_> = items.iter().rev().cloned().collect();
    assert_eq!(complete(&fleet, 1, &reversed).await, items[..1]);
    let requests = fleet.take_requests_for_each(&items[..1]);
    assert!(requests < 280.0, "each of the 256 groups needs one read, not {requests}");
}

#[tokio::test(start_paused = true)]
async fn crash_repeats_only_the_items_since_the_last_save() {
    for trusts_store_clock in [true, false] {
        let fleet = Fleet::new();
        let items = items_of_one_group(60);
        let end = |_: &str| match fleet.attempts.borrow().len() {
            30 => End::Crashes,
            _ => End::Succeeds,
        };
        let options =
            |each: Each| each.groups(true).max_attempts(1).store_clock(trusts_store_clock);
        let reports = fleet.workers(2, options, &items, end).await;

        assert!(reports.len() == 1 && reports[0].is_success(), "{reports:?}");
        let attempts = fleet.take_attempts();
        assert_eq!(BTreeSet::from_iter(&attempts), BTreeSet::from_iter(&items));
        assert!((62..=68).contains(&attempts.len()), "{}", attempts.len());
    }
}

#[tokio::test(start_paused = true)]
async fn careful_holder_does_not_blame_its_last_item_for_a_later_crash() {
    let fleet = Fleet::new();
    let items = items_of_one_group(60);
    let end = |_: &str| match fleet.attempts.borrow().len() {
        3 | 15 => End::Crashes,
        _ => End::Succeeds,
    };
    let reports = fleet.workers(3, |each| each.groups(true).max_attempts(1), &items, end).await;
    assert!(reports.len() == 1 && reports[0].is_success(), "{reports:?}");
}

#[tokio::test(start_paused = true)]
async fn cancelled_worker_saves_what_it_has_finished() {
    let fleet = Fleet::new();
    let items = items_of_one_group(20);
    let process = fleet.process().await;
    let each = process.store.each("job").groups(true);
    let interrupted = async {
        tokio::select! {
            _ = fleet.worker(&process, each, &items, |_| End::Succeeds) => {}
            () = fleet.world.clock.pass(SECOND * 5) => {}
        }
    };
    fleet.run(interrupted).await;
    assert_eq!(fleet.take_attempts().len(), 5);

    assert_eq!(complete(&fleet, 1, &items).await.len(), 16);
}

#[tokio::test(start_paused = true)]
async fn lost_lease_loses_no_item_and_counts_none_twice() {
    let fleet = Fleet::new();
    let items = items_of_one_group(30);
    let process = fleet.process().await;
    let outage = async {
        fleet.world.clock.pass(SECOND * 12).await;
        process.connection.set_line(Line::Down);
        fleet.world.clock.pass(SECOND * 30).await;
        process.connection.set_line(Line::Up);
    };
    let worker =
        fleet.worker(&process, process.store.each("job").groups(true), &items, |_| End::Succeeds);
    let (report, ()) = fleet.run(async { tokio::join!(worker, outage) }).await;

    let report = report.expect("survives");
    assert_eq!((report.done, report.ran_here), (30, 30));
    assert!(fleet.take_attempts().len() > 30, "the lease was not lost");
}

#[tokio::test(start_paused = true)]
async fn failed_item_keeps_its_attempts_and_can_be_forgotten() {
    let fleet = Fleet::new();
    let items = files(30);
    for (limit, expected) in [(3, &[1, 2, 3][..]), (3, &[1, 2, 3]), (4, &[1, 2, 3, 4])] {
        let options = |each: Each| each.groups(true).max_attempts(limit);
        for report in fleet.workers(3, options, &items, ends_if("f0003", End::Fails)).await {
            assert_eq!((failures(&report), report.done), (vec![("f0003", limit)], 29));
        }
        assert_eq!(fleet.attempts_of("f0003"), expected);
    }

    fleet.forget("f0003").await;
    assert_eq!(complete(&fleet, 2, &items).await, ["f0003"]);
    assert_eq!(complete(&fleet, 2, &items).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn broken_worker_moves_few_items_out_of_their_groups() {
    let fleet = Fleet { work_time: SECOND / 10, ..Fleet::new() };
    let items = files(1500);
    let failures = Cell::new(0);
    let broken = async {
        let each = fleet.process().await.store.each("job").groups(true).max_attempts(3);
        let fail = async |_: &str, _: &_| {
            failures.set(failures.get() + 1);
            Err("no mount")
        };
        each.run(&items, fail).await.expect("the store works")
    };
    let healthy = (0..3).map(async |_| {
        let process = fleet.process().await;
        let each = process.store.each("job").groups(true).max_attempts(3);
        fleet.worker(&process, each, &items, |_| End::Succeeds).await
    });
    let (report, _) = fleet.run(async { tokio::join!(broken, join_all(healthy)) }).await;

    assert!(report.is_success());
    assert!((3..40).contains(&failures.get()), "{failures:?}");
}

#[tokio::test(start_paused = true)]
async fn prune_leaves_the_progress_until_the_retention_is_over() {
    let fleet = Fleet::new();
    let items = items_of_one_group(40);
    let options = |each: Each| each.groups(true).retention(100 * HOUR);
    let end =
        |_: &str| if fleet.attempts.borrow().len() == 20 { End::Crashes } else { End::Succeeds };
    assert_eq!(fleet.workers(1, options, &items, end).await, []);
    fleet.take_attempts();

    let prune_after = async |time| {
        fleet.world.clock.pass(time).await;
        let store = fleet.world.builder();
        let store = store.conditional_delete(Arc::new(fleet.world.bucket.clone())).open().await;
        let everything = PruneOptions::new().older_than(HOUR).payloads(true).crashes(true);
        store.expect("opens").prune("", &everything).await.expect("prunes");
    };
    prune_after(48 * HOUR).await;
    assert!(
        (21..30).contains(&fleet.workers(1, options, &items, |_| End::Succeeds).await[0].ran_here)
    );
    prune_after(48 * HOUR).await;
    assert_eq!(fleet.workers(1, options, &items, |_| End::Succeeds).await[0].ran_here, 0);
    assert!(!fleet.inspect().await.has_ended);

    prune_after(48 * HOUR).await;
    let names = fleet.process().await.store.listing("job/").names();
    assert_eq!(names.map(|it| it.expect("lists").name).collect::<Vec<_>>().await, ["job/=batch"]);
    assert!(fleet.inspect().await.has_ended);
    assert_refused(&fleet, options, "has ended").await;
    assert_refused(&fleet, |each| each, "has ended").await;
}

/// The reads of this store do not tell its time, like those of a caller's own `ObjectStore`.
#[tokio::test(start_paused = true)]
async fn wrong_clock_does_not_let_a_pruned_batch_run_again() {
    const DAY: i64 = 24 * 3600;
    // A failure moves the item to a key. In that case we prune the key, and keep the group.
    for (skew_of_first, skew_of_second, failures) in [(DAY, 0, 0), (0, -DAY, 0), (0, -DAY, 1)] {
        let fleet = Fleet::new();
        let runs = RefCell::new(0);
        let call = async |skew| {
            let clock = HookedClock::skewed(&fleet.world.clock, skew);
            let store = fleet.world.process_with_clock(&clock).await;
            let each = store.each("job").groups(true).retention(48 * HOUR).max_attempts(3);
            let work = async |_: &str, _: &_| {
                *runs.borrow_mut() += 1;
                if *runs.borrow() <= failures { Err("bad input") } else { Ok(()) }
            };
            fleet.run(each.run(files(1), work)).await
        };
        assert!(call(skew_of_first).await.expect("has begun").is_success());

        fleet.world.clock.pass(50 * HOUR).await;
        // A result only expires if the pruner's clock has passed the date of its writer too.
        let pruner =
            fleet.world.builder().clock(Arc::new(HookedClock::skewed(&fleet.world.clock, DAY)));
        let pruner = pruner.conditional_delete(Arc::new(fleet.world.bucket.clone())).open().await;
        let pruner = pruner.expect("opens");
        let everything = PruneOptions::new().older_than(HOUR).payloads(failures == 0);
        pruner.prune("", &everything).await.expect("prunes");
        assert_eq!(pruner.listing("job/").names().count().await, 1 + failures);

        let assert_has_ended = async || {
            let error = call(skew_of_second).await.expect_err("has ended");
            assert!(error.to_string().contains("has ended"), "{error}");
        };
        // The first of these calls may leave an empty record behind.
        assert_has_ended().await;
        assert_has_ended().await;

        // A worker that dies before it has checked the date leaves an attempt in the pruned key.
        drop(fleet.run(pruner.once("job/f0000").start()).await.expect("is free"));
        assert_has_ended().await;
        assert_eq!(runs.take(), 1 + failures);
    }
}

/// Asserts that a worker and a dry run with these options fail with an error that has these `words`.
async fn assert_refused(fleet: &Fleet, options: impl Fn(Each) -> Each, words: &str) {
    let each = options(fleet.process().await.store.each("job"));
    let items = Items::new(["new"]).expect("is valid");
    let mut batch = each.start_in(&items, None).expect("is valid");
    for error in [batch.next().await.err(), each.pending(&items).await.err()] {
        let error = error.expect("is refused");
        assert_eq!(error.kind(), ErrorKind::InvalidOptions);
        assert!(error.to_string().contains(words), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn call_with_another_retention_is_refused() {
    for (first, second) in [(None, Some(HOUR)), (Some(HOUR), None), (Some(HOUR), Some(2 * HOUR))] {
        let fleet = Fleet::new();
        let with = |time: Option<Duration>| {
            move |each| time.into_iter().fold(in_groups(each), Each::retention)
        };
        fleet.workers(1, with(first), &files(1), |_| End::Succeeds).await;
        assert_refused(&fleet, with(second), "cannot be called with").await;
    }
}

#[tokio::test(start_paused = true)]
async fn worker_starts_no_item_after_the_end_of_its_batch() {
    // In the second case, the item is tried again and again under its key.
    for (count, outcome) in [(60, Ok(())), (1, Err("bad input"))] {
        let fleet = Fleet::new();
        let each = fleet.process().await.store.each("job").groups(true).max_attempts(100);
        let starts = RefCell::new(Vec::new());
        let work = async |_: &str, _: &_| {
            starts.borrow_mut().push(fleet.world.clock.now().wall);
            fleet.world.clock.pass(SECOND).await;
            outcome
        };
        let ended =
            fleet.run(each.retention(30 * SECOND).run(items_of_one_group(count), work)).await;

        assert!(ended.expect_err("has ended").to_string().contains("has ended"));
        let (batch, starts) = (fleet.inspect().await, starts.take());
        let end = batch.plan.ends_at.expect("has an end");
        let last = *starts.last().expect("has begun");
        assert!(last < end && end.since(last) < 2 * SECOND, "{last:?} {end:?}");
        assert!(batch.has_ended && batch.running.is_empty());
        assert_eq!(batch.succeeded, if outcome.is_ok() { starts.len() } else { 0 });
    }
}

#[tokio::test(start_paused = true)]
async fn worker_that_has_lost_its_group_leaves_the_success_of_another_alone() {
    // The success is in the checkpoint, or under the item's key.
    for failing_attempts in [0, 1] {
        let fleet = Fleet::new();
        let options = |each: Each| each.groups(true).max_attempts(3);
        let cut_off = fleet.process().await;
        let mut late = options(cut_off.store.each("job")).start(files(1)).expect("is valid");
        let claim = late.next().await.expect("the store works").expect("is free");
        cut_off.connection.set_line(Line::Down);

        let end = |_: &str| match fleet.attempts.borrow().len() <= failing_attempts {
            true => End::Fails,
            false => End::Succeeds,
        };
        assert!(fleet.workers(1, options, &files(1), end).await[0].is_success());

        cut_off.connection.set_line(Line::Up);
        drop(claim);
        assert!(fleet.run(late.next()).await.expect("the store works").is_none());
        assert!(late.report().is_success());
        let batch = fleet.inspect().await;
        assert_eq!((batch.succeeded, batch.failures), (1, vec![]));
    }
}

#[tokio::test(start_paused = true)]
async fn list_that_does_not_fit_is_refused_before_any_work() {
    let fleet = Fleet { work_time: Duration::ZERO, ..Fleet::new() };
    let items = items_of_one_group(1001);
    complete(&fleet, 1, &items[..600]).await;

    // The second list would fit by itself, but not beside the first.
    for list in [&items[..], &items[600..]] {
        let each = fleet.process().await.store.each("job").groups(true);
        let mut batch = each.start(list).expect("is valid");
        let error = batch.next().await.expect_err("does not fit");
        assert!(error.to_string().contains("does not fit into the batch \"job\""), "{error}");
    }
    assert_eq!(complete(&fleet, 1, &items[..1000]).await, items[600..1000]);
}

#[tokio::test(start_paused = true)]
async fn calls_with_and_without_groups_refuse_each_other() {
    for (first, words) in [(true, "has begun in groups"), (false, "has begun without groups")] {
        let fleet = Fleet::new();
        fleet.workers(1, |each| each.groups(first), &files(1), |_| End::Succeeds).await;
        assert_refused(&fleet, |each| each.groups(!first), words).await;
    }

    let store = Fleet::new().process().await.store;
    let limited = store.each("job").options(LockOptions::new().max_hold(SECOND)).groups(true);
    assert_eq!(limited.start(["a"]).expect_err("is refused").kind(), ErrorKind::InvalidOptions);
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_of_next_lose_no_item_and_book_no_attempt_twice() {
    let fleet = Fleet::new();
    let process = fleet.process().await;
    // With a retention, a read follows each claim.
    let each = process.store.each("job").groups(true).retention(HOUR).max_attempts(2);
    let mut batch = each.start(files(30)).expect("is valid");
    let mut attempts = Vec::new();
    let working = async {
        for limit in (1..16).map(|half_trips| ROUND_TRIP / 2 * half_trips).cycle() {
            let claim = tokio::select! {
                biased;
                claim = batch.next() => claim.expect("the store works"),
                () = fleet.world.clock.pass(limit) => continue,
            };
            let Some(claim) = claim else { break };
            attempts.push(claim.run.attempt());
            if claim.item.ends_with('3') && claim.run.attempt() == 1 {
                claim.run.fail("no").await.expect("is held");
            } else {
                claim.run.finish().await.expect("is held");
            }
        }
    };
    fleet.run(working).await;

    assert_eq!(attempts, [&[1; 30][..], &[2; 3]].concat());
    assert_eq!((batch.report().done, batch.report().ran_here), (30, 30));
}

#[tokio::test(start_paused = true)]
async fn slow_check_of_the_date_hands_out_no_lost_lease() {
    // The outage begins in every part of both claims, that of the group and that of the key.
    for half_trips in 0..60 {
        let fleet = Fleet::new();
        let process = fleet.process().await;
        let each = process.store.each("job").groups(true).retention(HOUR).max_attempts(3);
        let mut batch = each.ttl(SECOND * 2).start(files(1)).expect("is valid");
        let outage = async {
            fleet.world.clock.pass(ROUND_TRIP / 2 * half_trips).await;
            process.connection.set_line(Line::Down);
            fleet.world.clock.pass(SECOND * 2).await;
            process.connection.set_line(Line::Up);
        };
        let working = async {
            while let Some(claim) = batch.next().await.expect("outlasts the outage") {
                assert!(claim.run.guard().is_held(), "after {half_trips} half trips");
                let _ = claim.run.fail("no").await;
            }
        };
        fleet.run(async { tokio::join!(working, outage) }).await;
    }
}

#[tokio::test]
async fn batch_within_the_work_of_its_own_group_is_a_deadlock() {
    let each = leaselock::open("memory:///").await.expect("opens").each("job").groups(true);
    let nested = async |_: &str, _: &_| {
        let inner = each.start(["a"]).expect("is valid").next().await;
        assert_eq!(inner.expect_err("would wait for itself").kind(), ErrorKind::Deadlock);
        Ok::<_, String>(())
    };
    assert!(each.run(["a"], nested).await.expect("runs").is_success());
}
