//! Tests the deadline of a batch.

use std::cell::{Cell, RefCell};

use leaselock::each::Report;
use leaselock::once::Start;
use leaselock::{Error, ErrorKind, LockGuard, Result};

use super::*;

fn items(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{number:02}")).collect()
}

impl Instance {
    async fn run_batch(
        &self,
        items: &[String],
        slots: usize,
        work: impl AsyncFn(&str, &LockGuard) -> Result<()> + Clone,
    ) -> Result<Report> {
        let each = |options| self.store.each("job").options(options).max_attempts(1);
        self.invoke(async |options| each(options).run_concurrently(items, slots, work).await).await
    }
}

#[tokio::test(start_paused = true)]
async fn short_invocations_start_each_item_once() {
    for (round_trip, slots) in ROUND_TRIPS.into_iter().flat_map(|it| [(it, 1), (it, 8)]) {
        let world = World::new();
        let (items, started) = (items(60), RefCell::new(Vec::new()));
        let work = async |item: &str, _: &LockGuard| {
            started.borrow_mut().push(item.to_owned());
            world.clock.pass(WORK_TIME / (1 + item.parse::<u32>().unwrap() % 3)).await;
            Ok(())
        };

        let mut invocations = 0;
        loop {
            invocations += 1;
            assert!(invocations < 100, "{round_trip:?}, {slots} slots: {started:?}");
            let function = Instance::in_world(world.clone(), round_trip).await;
            let before = started.borrow().len();
            let result = function.run_batch(&items, slots, work).await;
            function.freeze();

            let Err(error) = result else { break };
            assert_eq!(error.kind(), ErrorKind::ShutDown, "{error:#}");
            let report = error.find::<Report>().expect("is the cause");
            assert_eq!(report.ran_here, started.borrow().len() - before);
        }

        started.borrow_mut().sort();
        assert_eq!(*started.borrow(), items);
        assert!(invocations > 1);
    }
}

/// The survey of the 54 finished items begins in time, but ends after the last start.
#[tokio::test(start_paused = true)]
async fn survey_that_ends_late_serves_the_next_call() {
    let function = Instance::new(ROUND_TRIPS[1]).await;
    let (other, items) = (function.world.process().await, items(60));
    other.each("job").run(&items[..1], async |_, _| Ok::<_, Error>(())).await.unwrap();
    for (number, item) in items.iter().enumerate().skip(1) {
        let Start::Run(run) = other.once(format!("job/{item}")).start().await.unwrap() else {
            panic!("is done");
        };
        if number < 54 {
            run.finish(&()).await.unwrap();
        } else {
            run.release_unused().await.unwrap();
        }
    }

    let mut outcomes = Vec::new();
    for _ in 0..4 {
        let call = function.invoke(async |options| {
            let work_time = WORK_TIME + 1800 * MILLISECOND;
            let each = function.store.each("job").options(options).work_time(work_time);
            each.run_concurrently(&items, 6, async |_, _| Ok::<_, Error>(())).await
        });
        outcomes.push(call.await.map(|report| report.done).map_err(|error| error.kind()));
    }

    assert_eq!((outcomes[0], outcomes[3]), (Err(ErrorKind::ShutDown), Ok(60)), "{outcomes:?}");
}

/// One invocation has the time to read about half of these records.
#[tokio::test(start_paused = true)]
async fn survey_that_outlasts_an_invocation_is_continued() {
    let world = World::new();
    world.bucket.configure(|profile| profile.page_size = Some(1000));
    let (other, items) = (world.process().await, items(1500));
    for item in &items {
        other.once(format!("job/{item}")).run(async |_| Ok::<_, Error>(())).await.unwrap();
    }
    let function = Instance::in_world(world, 400 * MILLISECOND).await;

    let mut calls = 1;
    while let Err(error) = function.run_batch(&items, 4, async |_, _| panic!("is done")).await {
        assert_eq!((error.kind(), calls < 6), (ErrorKind::ShutDown, true), "{error:#}");
        calls += 1;
    }

    assert!(calls > 1);
}

#[tokio::test(start_paused = true)]
async fn batch_whose_last_item_ends_late_succeeds() {
    let function = Instance::new(ROUND_TRIPS[0]).await;
    let work = async |_: &str, _: &LockGuard| function.work(WORK_TIME).await;

    let report = function.run_batch(&items(2), 1, work).await.unwrap();

    assert!(report.is_success() && !report.is_halted);
    assert!(function.world.clock.elapsed() > LAST_START);
}

#[tokio::test(start_paused = true)]
async fn late_or_invalid_batch_fails_without_a_request() {
    let function = Instance::new(ROUND_TRIPS[0]).await;
    let now = function.world.clock.now().wall;
    let each = || function.store.each("job");
    function.connection.reset();

    for (each, kind) in [
        (each().work_time(WORK_TIME), ErrorKind::InvalidOptions),
        (each().deadline(now.into()).work_time(WORK_TIME), ErrorKind::InvalidOptions),
        (each().deadline(now.plus(WORK_TIME).into()).work_time(WORK_TIME), ErrorKind::ShutDown),
    ] {
        let result = each.run(["a"], async |_, _| Err("has started")).await;
        assert_eq!(result.unwrap_err().kind(), kind);
    }
    assert_eq!(function.connection.counts().total(), 0);
}

#[tokio::test(start_paused = true)]
async fn wait_for_another_worker_is_not_reported_as_busy() {
    let function = Instance::new(ROUND_TRIPS[0]).await;
    let _held = function.world.process().await.once("job/00").start().await.unwrap();

    let error = function.run_batch(&items(2), 2, async |_, _| Ok(())).await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::ShutDown);
    assert_eq!(error.find::<Report>().expect("is the cause").done, 1);
}

#[tokio::test(start_paused = true)]
async fn batch_in_an_outage_names_the_request_that_failed() {
    let function = Instance::new(ROUND_TRIPS[0]).await;
    function.connection.set_line(Line::Down);

    let error = function.run_batch(&items(2), 2, async |_, _| Ok(())).await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::ShutDown);
    assert!(error.message().contains("last error"), "{error:#}");
}

/// The first slot runs out of time, and only then does the second one's item end badly.
#[tokio::test(start_paused = true)]
async fn late_failure_wins_over_the_lack_of_time() {
    let endings = [
        (None, ErrorKind::GaveUp),
        (Some(Line::Down), ErrorKind::Unconfirmed),
        (Some(Line::Hanging), ErrorKind::Unconfirmed),
    ];
    for (outage, kind) in endings {
        for late_item in ["00", "01"] {
            let function = Instance::new(ROUND_TRIPS[0]).await;
            let work = async |item: &str, _: &LockGuard| {
                if item != late_item {
                    return function.work(LAST_START).await;
                }
                function.pass(LAST_START + SECOND).await;
                let line = outage.ok_or_else(|| Error::new(ErrorKind::Conflict, "bad data"))?;
                function.connection.set_line(line);
                Ok(())
            };

            let error = function.run_batch(&items(9), 2, work).await.unwrap_err();

            assert_eq!(error.kind(), kind, "{late_item}: {error:#}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn outage_at_any_moment_ends_the_call_in_time() {
    let mut kinds = Vec::new();
    for (line, step) in OUTAGES.into_iter().flat_map(|it| (0..40).map(move |step| (it, step))) {
        let (function, started) = (Instance::new(200 * MILLISECOND).await, Cell::new(0));
        let work = async |_: &str, _: &LockGuard| {
            started.update(|count| count + 1);
            function.work(SECOND / 2).await
        };
        let outage = async {
            function.pass(step * 170 * MILLISECOND).await;
            function.connection.set_line(line);
        };

        let items = items(40);
        let (result, ()) = tokio::join!(function.run_batch(&items, 3, work), outage);

        let error = result.unwrap_err();
        if let Some(report) = error.find::<Report>() {
            assert_eq!(report.done, started.get(), "a success is missing: {line:?} {step}");
        }
        kinds.push(error.kind());
    }
    kinds.sort_by_key(|kind| kind.as_str());
    kinds.dedup();
    assert_eq!(kinds, [ErrorKind::ShutDown, ErrorKind::Unconfirmed]);
}
