//! Tests what `inspect`, `history` and a dry run report about a batch, and what `forget` must leave
//! alone.

use leaselock::each::Items;

use super::*;

const HOUR: Duration = Duration::from_hours(1);

fn failed_items(batch: &BatchInfo) -> Vec<String> {
    batch.failures.iter().map(|it| format!("{}: {}", it.item, it.reason)).collect()
}

#[tokio::test(start_paused = true)]
async fn count_is_true_for_any_mixture_of_lists() {
    let fleet = Fleet::new();
    let items = files(10);
    let each = fleet.process().await.store.each("job");
    assert!(each.inspect().await.expect("reads").is_none());

    let end = |item: &str| if item < "f0005" { End::Succeeds } else { End::Fails };
    fleet.workers(2, |each| each, &items[..8], end).await;
    for list in [&items[6..7], &[], &items[8..]] {
        fleet.workers(1, |each| each, list, |_| End::Succeeds).await;
    }

    let batch = fleet.inspect().await;
    assert_eq!((batch.first_list_length, batch.succeeded), (8, 8));
    assert_eq!(failed_items(&batch), ["f0005: &str", "f0007: &str"]);
}

#[tokio::test(start_paused = true)]
async fn count_has_a_running_item_until_its_lease_expires() {
    let fleet = Fleet::new();
    let options = |each: Each| each.owner("ana");
    let end =
        |_: &str| if fleet.attempts.borrow().len() < 4 { End::Succeeds } else { End::Crashes };
    fleet.workers(1, options, &files(6), end).await;

    let batch = fleet.inspect().await;
    let [running] = &batch.running[..] else { panic!("{batch:?}") };
    assert_eq!((batch.succeeded, running.owner.label.as_str()), (3, "ana"));
    assert_eq!(running.item, "f0003");

    fleet.world.clock.pass(60 * SECOND).await;
    let batch = fleet.inspect().await;
    assert!(batch.running.is_empty());
    assert_eq!(failed_items(&batch), ["f0003: expired"]);
}

#[tokio::test(start_paused = true)]
async fn count_reads_each_key_directly_below_the_prefix_and_no_other() {
    let fleet = Fleet::new();
    fleet.workers(1, |each| each.retention(HOUR), &files(3), |_| End::Succeeds).await;
    let store = fleet.process().await.store;
    for key in ["job/day=7", "job/inner/a", "job-2/a"] {
        let _ = store.once(key).run(async |_| Ok::<_, Error>(())).await.expect("runs");
    }
    let _pause = store.lock("job/f0001").acquire().await.expect("is free");

    fleet.take_requests();
    let batch = fleet.inspect().await;
    assert_eq!((batch.succeeded, batch.running.len()), (4, 0));
    assert_eq!(fleet.take_requests(), 4 + 2, "beside the plan and the listing");

    fleet.world.clock.pass(2 * HOUR).await;
    assert_eq!(fleet.inspect().await.succeeded, 1, "the retention of the others is over");
}

#[tokio::test(start_paused = true)]
async fn history_folds_the_successes_and_names_the_failed_item() {
    let fleet = Fleet::new();
    let items = [files(39), vec!["shop 17.csv".to_owned()]].concat();
    let options = |each: Each| each.max_attempts(1);
    fleet.workers(3, options, &items, ends_if("shop 17.csv", End::Fails)).await;

    let listing = fleet.process().await.store.listing("").since(HOUR);
    let history = listing.history().await.expect("reads");

    let ended: Vec<_> = history.ended.iter().map(|it| it.item.as_deref()).collect();
    assert_eq!(ended, [Some("shop 17.csv")]);
    assert!(history.current.is_empty() && history.incomplete.is_empty(), "{history:?}");
    let [batch] = &history.batches[..] else { panic!("{history:?}") };
    assert_eq!(batch.succeeded, 39);
}

#[tokio::test(start_paused = true)]
async fn history_knows_a_batch_that_has_begun_before_its_time() {
    let fleet = Fleet { work_time: SECOND * 60, ..Fleet::new() };
    fleet.workers(1, |each| each, &files(40), ends_if("f0030", End::Crashes)).await;

    let listing = fleet.process().await.store.listing("").since(SECOND * 60 * 25);
    let history = listing.history().await.expect("reads");

    assert_eq!((history.ended.len(), history.current.len(), history.batches.len()), (0, 1, 1));
}

#[tokio::test(start_paused = true)]
async fn history_knows_the_few_items_of_a_later_call() {
    let fleet = Fleet::new();
    fleet.complete(1, &files(2)).await;
    fleet.world.clock.pass(2 * HOUR).await;
    fleet.complete(1, &files(3)).await;

    let listing = fleet.process().await.store.listing("").since(HOUR);
    let history = listing.history().await.expect("reads");
    assert_eq!((history.ended.len(), history.batches[0].succeeded), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn forget_refuses_a_batch_and_its_own_record() {
    let fleet = Fleet::new();
    fleet.complete(1, &files(1)).await;
    let store = fleet.process().await.store;

    for name in ["job", "job/=batch"] {
        let refusal = store.once(name).forget(Forget::force()).await.expect_err(name);
        assert!(refusal.hint().is_some_and(|hint| hint.contains("their keys")), "{refusal}");
    }
    assert_eq!(fleet.inspect().await.succeeded, 1);
}

#[tokio::test(start_paused = true)]
async fn dry_run_names_what_is_missing_and_writes_nothing() {
    let fleet = Fleet::new();
    let pending = async |limit| {
        let process = fleet.process().await;
        let each = process.store.each("job").max_attempts(limit);
        let items = Items::new(files(4)).expect("is valid");
        let pending = each.pending(&items).await.expect("reads").join(" ");
        assert_eq!(process.connection.counts().writes(), 0);
        pending
    };
    assert_eq!(pending(1).await, "f0000 f0001 f0002 f0003");

    let options = |each: Each| each.max_attempts(1);
    fleet.workers(1, options, &files(3), ends_if("f0001", End::Fails)).await;
    assert_eq!(pending(1).await, "f0003");
    assert_eq!(pending(2).await, "f0001 f0003");

    let holder = fleet.process().await;
    let _held =
        holder.store.lock_all(["job/=batch", "job/f0000"]).acquire().await.expect("are free");
    holder.connection.set_line(Line::Down);
    fleet.world.clock.pass(HOUR).await;
    assert_eq!(pending(1).await, "f0003", "a dead plain holder changes nothing");
}

#[tokio::test(start_paused = true)]
async fn unreadable_record_of_the_batch_stops_it() {
    let fleet = Fleet::new();
    fleet.world.bucket.put(&"job/=batch.lock".into(), "garbage".into()).await.expect("writes");
    let mut batch = fleet.process().await.store.each("job").start(["a"]).expect("is valid");
    let error = batch.next().await.expect_err("cannot join");
    assert_eq!(error.kind(), ErrorKind::UnreadableRecord);
}
