//! What the own record of a batch tells `inspect` and `history`, and `forget`.

use leaselock::each::{Items, Summary};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

async fn summary(fleet: &Fleet) -> Option<Summary> {
    fleet.process().await.store.each("job").inspect().await.expect("reads")
}

#[tokio::test(start_paused = true)]
async fn record_follows_the_batch_from_its_start_to_its_repair() {
    for is_in_groups in [false, true] {
        let fleet = Fleet::new();
        let items = files(24);
        let options = |each: Each| each.groups(is_in_groups);
        assert_eq!(summary(&fleet).await, None);

        fleet.workers(1, options, &items, |_| End::Crashes).await;
        let begun = summary(&fleet).await.expect("has begun");
        assert_eq!((begun.state, begun.total), (BatchState::Unfinished, 24));
        assert_eq!(begun.groups, is_in_groups.then_some(256));

        fleet.workers(3, options, &items, ends_if("f0017", End::Fails)).await;
        let failed = summary(&fleet).await.expect("has begun");
        assert_eq!(
            (failed.state, failed.to_string()),
            (BatchState::Failed, "23 of 24 succeeded, 1 failed".into())
        );

        fleet.workers(3, options, &items, |_| End::Succeeds).await;
        assert_eq!(summary(&fleet).await.expect("has begun").state, BatchState::Complete);
    }
}

#[tokio::test(start_paused = true)]
async fn history_folds_the_successes_and_names_the_failed_item() {
    for (is_in_groups, succeeded) in [(false, 39), (true, 0)] {
        let fleet = Fleet::new();
        let items = [files(39), vec!["shop 17.csv".to_owned()]].concat();
        let options = |each: Each| each.groups(is_in_groups).max_attempts(1);
        fleet.workers(3, options, &items, ends_if("shop 17.csv", End::Fails)).await;

        let listing = fleet.process().await.store.listing("").since(HOUR);
        let history = listing.history().await.expect("reads");

        let ended: Vec<_> = history.ended.iter().map(|it| it.item.as_deref()).collect();
        assert_eq!(ended, [Some("shop 17.csv")]);
        assert!(history.current.is_empty() && history.incomplete.is_empty(), "{history:?}");
        let [batch] = &history.batches[..] else { panic!("{history:?}") };
        assert_eq!((batch.summary.done, batch.succeeded), (39, succeeded));
    }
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
async fn forget_erases_the_items_of_this_batch_alone_and_none_while_it_runs() {
    let fleet = Fleet::new();
    let items = files(20);
    let limited = |each: Each| each.max_attempts(1);
    fleet.workers(1, limited, &items, ends_if("f0003", End::Fails)).await;
    let store = fleet.process().await.store;
    let nested = store.each("job/inner");
    let _ = nested.run(["a"], async |_, _| Ok::<_, String>(())).await.expect("runs");

    let each = store.each("job");
    let mut batch = each.start(["new"]).expect("is valid");
    let claim = batch.next().await.expect("the store works").expect("is free");
    let refused = each.forget(Forget::force()).await.expect_err("is running");
    assert_eq!(refused.kind(), ErrorKind::Busy);
    claim.run.finish().await.expect("records");

    each.forget(Forget::force()).await.expect("forgets");
    assert!(summary(&fleet).await.is_none());
    fleet.take_attempts();
    fleet.workers(1, limited, &items, |_| End::Succeeds).await;
    assert_eq!(fleet.take_attempts(), items);
    let inner = store.once("job/inner/a").inspect().await.expect("reads");
    assert_eq!(inner.state, LockState::Done);
}

#[tokio::test(start_paused = true)]
async fn dry_run_names_what_is_missing_and_writes_nothing() {
    for is_in_groups in [false, true] {
        let fleet = Fleet::new();
        let pending = async |limit| {
            let process = fleet.process().await;
            let each = process.store.each("job").groups(is_in_groups).max_attempts(limit);
            let items = Items::new(files(4)).expect("is valid");
            let pending = each.pending(&items).await.expect("reads").join(" ");
            assert_eq!(process.connection.counts().writes(), 0);
            pending
        };
        assert_eq!(pending(1).await, "f0000 f0001 f0002 f0003");

        let options = |each: Each| each.groups(is_in_groups).max_attempts(1);
        fleet.workers(1, options, &files(3), ends_if("f0001", End::Fails)).await;
        assert_eq!(pending(1).await, "f0003");
        assert_eq!(pending(2).await, "f0001 f0003");
    }
}

#[tokio::test(start_paused = true)]
async fn unreadable_record_of_the_batch_stops_it() {
    let fleet = Fleet::new();
    fleet.world.bucket.put(&"job/=batch.lock".into(), "garbage".into()).await.expect("writes");
    let mut batch = fleet.process().await.store.each("job").start(["a"]).expect("is valid");
    let error = batch.next().await.expect_err("cannot know about groups");
    assert_eq!(error.kind(), ErrorKind::UnreadableRecord);
}
