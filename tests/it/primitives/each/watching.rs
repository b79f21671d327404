//! Tests what can be seen of a batch while it runs: estimates, waiting workers and `inspect`.

use std::time::SystemTime;

use leaselock::each::{Estimate, Items};

use super::*;

/// Runs a worker whose items all succeed, and updates an estimator after every second. Returns the
/// estimates, each with the number of attempts that all workers had started by then.
async fn watch(fleet: &Fleet, items: &[String]) -> Vec<(Estimate, usize)> {
    // Unlike `Fleet::process`, count every request. The estimator has its own connection, so that
    // we can tell its requests apart.
    let connect = async || {
        let connection = fleet.world.bucket.connect();
        connection.answer_after(&fleet.world.clock, ROUND_TRIP);
        Process { store: fleet.world.process_on(&connection).await, connection }
    };
    let (process, watcher) = (connect().await, connect().await);
    let requests_sent = || process.store.requests_sent() + watcher.store.requests_sent();
    let sent_at_start = requests_sent();
    let mut estimator = watcher.store.each("job").estimator(&Items::new(items).expect("valid"));
    process.connection.reset();
    watcher.connection.reset();

    let mut estimates = Vec::new();
    let estimating = async {
        loop {
            fleet.world.clock.pass(SECOND).await;
            let requests = requests_sent() - sent_at_start;
            if let Some(estimate) = estimator.update(requests).await.expect("reads") {
                estimates.push((estimate, fleet.attempts.borrow().len()));
            }

            let (own, added) = (process.connection.counts(), watcher.connection.counts());
            assert!(20 * added.total() <= own.total(), "{added:?} on top of {own:?}");
            assert_eq!(added.total(), added.gets + added.lists, "it writes nothing");
        }
    };
    let each = process.store.each("job").max_attempts(1);
    tokio::select! {
        _ = fleet.worker(&process, each, items, |_| End::Succeeds) => {}
        () = estimating => {}
    }
    estimates
}

#[tokio::test(start_paused = true)]
async fn estimate_covers_all_workers_cheaply() {
    let fleet = Fleet::new();
    let items = files(450);
    let failures = Cell::new(0);
    let end = |item: &str| {
        if !item.ends_with(['0', '5']) {
            return End::Succeeds;
        }
        failures.set(failures.get() + 1);
        End::Fails
    };
    let others = fleet.workers(2, |each| each.max_attempts(1), &items, end);
    let (_, estimates) = tokio::join!(others, fleet.run(watch(&fleet, &items)));

    assert!(estimates.len() >= 10, "{estimates:?}");
    for &(estimate, started) in &estimates[5..] {
        let ended = estimate.done + estimate.failed;
        assert!(ended <= started && ended + 50 >= started, "{started}: {estimates:?}");
        assert!((2.0..=3.0).contains(&estimate.per_second), "three workers: {estimates:?}");
    }
    // Only the other workers have failed.
    let (last, _) = estimates[estimates.len() - 1];
    let failures = failures.get();
    assert!(last.failed <= failures && last.failed * 4 >= failures * 3, "{failures}: {last:?}");
}

#[tokio::test(start_paused = true)]
async fn estimator_abandons_a_listing_that_it_cannot_afford_and_ignores_other_items() {
    let fleet = Fleet::new();
    for number in 0..5000 {
        let key = format!("job/other{number}.lock").into();
        fleet.world.bucket.as_store().put(&key, "{}".into()).await.expect("writes");
    }
    let process = fleet.process().await;
    let mut estimator = process.store.each("job").estimator(&Items::new(["a"]).expect("valid"));
    process.connection.reset();

    for requests in (0..600).step_by(10) {
        let estimate = fleet.run(estimator.update(requests)).await.expect("lists");
        assert_eq!(estimate.unwrap_or_default(), Estimate::default());
        // Let a page arrive that the listing has fetched ahead.
        fleet.world.clock.pass(SECOND).await;
        let lists = process.connection.counts().lists;
        assert!(20 * lists <= requests, "{lists} pages for {requests} requests");
    }
    assert!(process.connection.counts().lists >= 6, "a listing is completed in the end");
}

#[tokio::test(start_paused = true)]
async fn waiting_worker_says_for_how_many_items() {
    let fleet = Fleet::new();
    let other = fleet.process().await;
    let mut batch = other.store.each("job").start(["slow"]).expect("valid");
    let claim = fleet.run(batch.next()).await.expect("claims").expect("is free");

    let seen = Arc::new(Mutex::new(Vec::new()));
    let observer = Arc::clone(&seen);
    let process = fleet.process().await;
    let each = process.store.each("job").on_progress(move |progress| {
        observer.lock().expect("not poisoned").push((progress.done, progress.waiting_for));
    });
    let items = ["a", "slow", "b"].map(str::to_owned);
    let finish = async {
        fleet.world.clock.pass(10 * SECOND).await;
        assert_eq!(seen.lock().expect("not poisoned").last(), Some(&(2, 1)));
        claim.run.finish(&()).await.expect("records");
    };
    let worker = fleet.worker(&process, each, &items, |_| End::Succeeds);
    fleet.run(async { tokio::join!(worker, finish) }).await;
    assert_eq!(seen.lock().expect("not poisoned").last(), Some(&(3, 0)));
}

#[tokio::test(start_paused = true)]
async fn inspect_has_start_times_last_lines_and_the_number_not_started() {
    let fleet = Fleet::new();
    let process = fleet.process().await;
    let mut batch = process.store.each("job").start(files(5)).expect("valid");

    let failing = fleet.run(batch.next()).await.expect("claims").expect("is free");
    failing.run.guard().mark_failed("exit 1");
    let output = process.store.output(&failing.key);
    fleet.run(output.abandon_and_keep(failing.run, "Traceback\n  KeyError\n")).await.expect("ok");
    let running = fleet.run(batch.next()).await.expect("claims").expect("is free");
    let now = SystemTime::from(fleet.world.clock.now().wall);
    fleet.world.clock.pass(60 * SECOND).await;

    let info = fleet.run(fleet.inspect()).await;
    assert_eq!(info.not_started, 3);
    assert_eq!(info.failures[0].last_line.as_deref(), Some("KeyError"));
    assert_eq!(info.running[0].item, running.item);
    assert!(now.duration_since(info.running[0].started_at).is_ok_and(|time| time < SECOND));
}
