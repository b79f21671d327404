//! A batch is a job: what its own record tells `inspect`, `status` and `history`, and `forget`.

use leaselock::each::{Items, Summary};
use leaselock::status::Health;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

async fn summary(world: &World) -> Option<Summary> {
    world.run(world.process().await.store.each("job").inspect()).await.expect("reads")
}

async fn has_succeeded_within_an_hour(world: &World) -> bool {
    let status = world.process().await.store.status().of(["job"]).succeeded_within(HOUR);
    let verdict = world.run(status.read()).await.expect("reads").jobs.remove(0);
    assert_eq!(verdict.batch, summary(world).await);
    verdict.is_ok
}

#[tokio::test]
async fn record_follows_the_batch_from_its_start_to_its_repair() {
    for is_in_groups in [false, true] {
        let world = World::new();
        let items = files(24);
        let options = |each: Each| each.groups(is_in_groups);
        assert_eq!(summary(&world).await, None);

        world.workers(1, options, &items, |_| End::Crashes).await;
        let begun = summary(&world).await.expect("has begun");
        assert_eq!((begun.state, begun.total), (BatchState::Unfinished, 24));
        assert_eq!(begun.groups, is_in_groups.then_some(256));

        world.workers(3, options, &items, ends_if("f0017", End::Fails)).await;
        let failed = summary(&world).await.expect("has begun");
        assert_eq!(
            (failed.state, failed.to_string()),
            (BatchState::Failed, "23 of 24 succeeded, 1 failed".into())
        );
        assert!(!has_succeeded_within_an_hour(&world).await);

        world.workers(3, options, &items, |_| End::Succeeds).await;
        assert_eq!(summary(&world).await.expect("has begun").state, BatchState::Complete);
        assert!(has_succeeded_within_an_hour(&world).await);
    }
}

#[tokio::test]
async fn only_a_call_that_has_something_to_do_is_a_new_success() {
    let world = World::new();
    let items = files(5);
    world.complete(2, &items).await;

    world.clock.advance(2 * HOUR);
    for list in [&items[..], &items[..3], &[], &items[..]] {
        world.complete(2, list).await;
        assert!(!has_succeeded_within_an_hour(&world).await);
        assert_ne!(summary(&world).await.expect("has begun").total, 0);
    }

    world.forget("f0001").await;
    world.complete(2, &items).await;
    assert!(has_succeeded_within_an_hour(&world).await);
}

#[tokio::test]
async fn last_success_counts_while_the_next_run_is_unfinished() {
    let world = World::new();
    let options = |each: Each| each.retention(SECOND * 600);
    world.workers(1, options, &files(3), |_| End::Succeeds).await;
    world.clock.advance(SECOND * 700);

    world.workers(1, options, &files(3), |_| End::Crashes).await;

    assert_eq!(summary(&world).await.expect("has begun").state, BatchState::Unfinished);
    assert!(has_succeeded_within_an_hour(&world).await);
}

#[tokio::test]
async fn history_folds_the_successes_and_names_the_failed_item() {
    for (is_in_groups, succeeded) in [(false, 39), (true, 0)] {
        let world = World::new();
        let items = [files(39), vec!["shop 17.csv".to_owned()]].concat();
        let options = |each: Each| each.groups(is_in_groups).max_attempts(1);
        world.workers(3, options, &items, ends_if("shop 17.csv", End::Fails)).await;

        let listing = world.process().await.store.listing("").since(HOUR);
        let history = world.run(listing.history()).await.expect("reads");

        let ended: Vec<_> = history.ended.iter().map(|it| it.item.as_deref()).collect();
        assert_eq!(ended, [Some("shop 17.csv")]);
        assert!(history.current.is_empty() && history.incomplete.is_empty(), "{history:?}");
        let [batch] = &history.batches[..] else { panic!("{history:?}") };
        assert_eq!((batch.summary.done, batch.succeeded), (39, succeeded));
    }
}

#[tokio::test]
async fn history_knows_a_batch_that_has_begun_before_its_time() {
    let world = World { work_time: SECOND * 60, ..World::new() };
    world.workers(1, |each| each, &files(40), ends_if("f0030", End::Crashes)).await;

    let listing = world.process().await.store.listing("").since(SECOND * 60 * 25);
    let history = world.run(listing.history()).await.expect("reads");

    assert_eq!((history.ended.len(), history.current.len(), history.batches.len()), (0, 1, 1));
}

#[tokio::test]
async fn forget_erases_the_items_of_this_batch_alone_and_none_while_it_runs() {
    let world = World::new();
    let items = files(20);
    let limited = |each: Each| each.max_attempts(1);
    world.workers(1, limited, &items, ends_if("f0003", End::Fails)).await;
    let store = world.process().await.store;
    let nested = store.each("job/inner");
    let _ = world.run(nested.run(["a"], async |_, _| Ok::<_, String>(()))).await.expect("runs");

    let each = store.each("job");
    let mut batch = each.start(["new"]).expect("is valid");
    let claim = world.run(batch.next()).await.expect("the store works").expect("is free");
    let refused = world.run(each.forget(Forget::force())).await.expect_err("is running");
    assert_eq!(refused.kind(), ErrorKind::Busy);
    world.run(claim.run.finish()).await.expect("records");

    world.run(each.forget(Forget::force())).await.expect("forgets");
    assert!(!has_succeeded_within_an_hour(&world).await && summary(&world).await.is_none());
    world.take_attempts();
    world.workers(1, limited, &items, |_| End::Succeeds).await;
    assert_eq!(world.take_attempts(), items);
    let inner = world.run(store.once("job/inner/a").inspect()).await.expect("reads");
    assert_eq!(inner.state, LockState::Done);
}

#[tokio::test]
async fn dry_run_names_what_is_missing_and_writes_nothing() {
    for is_in_groups in [false, true] {
        let world = World::new();
        let pending = async |limit| {
            let process = world.process().await;
            let each = process.store.each("job").groups(is_in_groups).max_attempts(limit);
            let items = Items::new(files(4)).expect("is valid");
            let pending = world.run(each.pending(&items)).await.expect("reads").join(" ");
            assert_eq!(process.connection.counts().writes(), 0);
            pending
        };
        assert_eq!(pending(1).await, "f0000 f0001 f0002 f0003");

        let options = |each: Each| each.groups(is_in_groups).max_attempts(1);
        world.workers(1, options, &files(3), ends_if("f0001", End::Fails)).await;
        assert_eq!(pending(1).await, "f0003");
        assert_eq!(pending(2).await, "f0001 f0003");
    }
}

#[tokio::test]
async fn unreadable_record_of_the_batch_stops_it() {
    let world = World::new();
    world.bucket.put(&"job/=batch.lock".into(), "garbage".into()).await.expect("writes");
    let mut batch = world.process().await.store.each("job").start(["a"]).expect("is valid");
    let error = world.run(batch.next()).await.expect_err("cannot know about groups");
    assert_eq!(error.kind(), ErrorKind::UnreadableRecord);
}

async fn listed(world: &World) -> Vec<(Health, Option<String>)> {
    let overview = world.run(world.process().await.store.status().read()).await.expect("reads");
    overview.jobs.into_iter().map(|job| (job.health, job.why)).collect()
}

#[tokio::test]
async fn status_follows_a_batch_until_it_has_been_complete_for_a_week() {
    for is_in_groups in [false, true] {
        let world = World::new();
        let items = files(24);
        let options = |each: Each| each.groups(is_in_groups);

        world.workers(1, options, &items, |_| End::Crashes).await;
        assert_eq!(listed(&world).await, [(Health::Running, None)]);
        world.clock.advance(2 * HOUR);
        assert_eq!(listed(&world).await[0].0, Health::Late);

        world.workers(3, options, &items, ends_if("f0017", End::Fails)).await;
        world.clock.advance(30 * 24 * HOUR);
        assert_eq!(listed(&world).await, [(Health::Failing, Some("f0017: &str".to_owned()))]);

        world.run(world.process().await.store.retire("job")).await.expect("retires");
        assert_eq!(listed(&world).await, []);

        assert_eq!(world.workers(1, options, &items, |_| End::Succeeds).await[0].ran_here, 1);
        assert_eq!(listed(&world).await, [(Health::Ok, None)]);
        world.clock.advance(8 * 24 * HOUR);
        assert_eq!(listed(&world).await, []);
    }
}
