//! Tests when, and in what order, the items of a short list start.

use super::*;

/// Runs 16 one-second items, and returns the time between the first and the last start.
async fn time_between_starts(calls: usize, concurrency: usize) -> Duration {
    let fleet = Fleet::new();
    let starts = RefCell::new(Vec::new());
    let work = async |_: &str, _: &_| {
        starts.borrow_mut().push(fleet.world.clock.now());
        fleet.world.clock.pass(SECOND).await;
        Ok::<_, String>(())
    };
    let call = async |_| {
        let each = fleet.process().await.store.each("job");
        each.run_concurrently(files(16), concurrency, work).await.expect("the store works")
    };
    fleet.run(join_all((0..calls).map(call))).await;

    let starts = starts.take();
    assert_eq!(starts.len(), 16);
    starts[15].since(starts[0])
}

#[tokio::test(start_paused = true)]
async fn jobs_of_one_call_start_together() {
    let time = time_between_starts(1, 16).await;
    assert!(time <= 4 * ROUND_TRIP, "{time:?}");
}

#[tokio::test(start_paused = true)]
async fn lone_concurrent_call_starts_its_items_in_list_order() {
    let (fleet, items) = (Fleet::new(), files(100));
    fleet.run(fleet.call(8, &items, |it| it, |_, _| (SECOND, true))).await;
    let order: Vec<_> = fleet.attempts.take().into_iter().map(|(item, _)| item).collect();
    // Claims that are in flight together may be acknowledged in any order.
    for (started, listed) in order.chunks(8).zip(items.chunks(8)) {
        assert_eq!(BTreeSet::from_iter(started), BTreeSet::from_iter(listed));
    }
}

#[tokio::test(start_paused = true)]
async fn workers_of_different_calls_do_not_race_for_every_item() {
    // Workers jump to random positions, so check the mean. Racing for every item would take over 30
    // round trips.
    let mut total = Duration::ZERO;
    for _ in 0..10 {
        total += time_between_starts(16, 1).await;
    }
    assert!(total / 10 <= 22 * ROUND_TRIP, "{:?}", total / 10);
}

#[tokio::test(start_paused = true)]
async fn lone_worker_keeps_the_order_beside_items_that_are_done_or_not_due() {
    let fleet = Fleet::new();
    let items = files(16);
    let options = |each: Each| each.retry_after(60 * SECOND);
    fleet.workers(1, options, &items[..2], ends_if("f0001", End::Fails)).await;
    fleet.take_attempts();

    fleet.workers(1, |each| options(each).max_attempts(3), &items, |_| End::Succeeds).await;
    let order: Vec<_> = fleet.attempts.take().into_iter().map(|(item, _)| item).collect();
    assert_eq!(order, [&items[2..], &items[1..2]].concat());
}
