//! Items that are claimed in groups.

use leaselock::LockOptions;
use leaselock::each::Items;
use leaselock::prune::PruneOptions;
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
    assert!((21..30).contains(&complete(&fleet, 1, &items).await.len()));
    prune_after(48 * HOUR).await;
    assert_eq!(complete(&fleet, 1, &items).await, [""; 0]);

    prune_after(48 * HOUR).await;
    let names = fleet.process().await.store.listing("job/").names();
    assert_eq!(names.count().await, 0);
}

#[tokio::test(start_paused = true)]
async fn all_items_run_again_after_the_retention_or_forget() {
    let fleet = Fleet::new();
    let items = files(20);
    fleet.workers(1, |each| each.groups(true).retention(HOUR), &items, |_| End::Succeeds).await;
    fleet.world.clock.pass(2 * HOUR).await;
    assert_eq!(complete(&fleet, 2, &items).await, items);

    let each = fleet.process().await.store.each("job");
    each.forget(Forget::force()).await.expect("forgets");
    assert_eq!(complete(&fleet, 2, &items).await, items);
}

#[tokio::test(start_paused = true)]
async fn success_of_a_retry_does_not_count_when_the_batch_has_begun_again() {
    let fleet = Fleet::new();
    let options = |each: Each| each.groups(true).retention(HOUR).max_attempts(2);
    let end = |item: &str| if fleet.attempts_of(item) == [1] { End::Fails } else { End::Succeeds };
    let slowly = |each: Each| options(each).retry_after(HOUR / 4);
    assert!(fleet.workers(1, slowly, &files(1), end).await[0].is_success());

    // The groups have expired, but the key of the retry has not.
    fleet.world.clock.pass(HOUR * 7 / 8).await;
    let reports = fleet.workers(1, options, &files(1), |_| End::Fails).await;
    assert_eq!(failures(&reports[0]), [("f0000", 2)]);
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

#[tokio::test]
async fn calls_with_and_without_groups_refuse_each_other() {
    let store = leaselock::open("memory:///").await.expect("opens");
    let nothing = async |_: &str, _: &_| Ok::<_, String>(());
    for (first, words) in [(true, "has begun in groups"), (false, "has begun without groups")] {
        let each = store.each(format!("job-{first}"));
        assert!(each.clone().groups(first).run(["a"], nothing).await.expect("runs").is_success());

        let other = each.groups(!first);
        let items = Items::new(["a"]).expect("is valid");
        let errors = [other.run(["a"], nothing).await.err(), other.pending(&items).await.err()];
        for error in errors.map(|error| error.expect("is refused")) {
            assert!(error.to_string().contains(words), "{error}");
        }
    }

    let limited = store.each("job").options(LockOptions::new().max_hold(SECOND)).groups(true);
    assert_eq!(limited.start(["a"]).expect_err("is refused").kind(), ErrorKind::InvalidOptions);
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_of_next_lose_no_item_and_book_no_attempt_twice() {
    let fleet = Fleet::new();
    let process = fleet.process().await;
    let each = process.store.each("job").groups(true).max_attempts(2);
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
