//! Tests the deadline of a lock or key.

use std::cell::Cell;
use std::error::Error as _;

use leaselock::inspect::LockState;
use leaselock::once::Outcome;
use leaselock::schedule::Schedule;
use leaselock::{Error, ErrorKind, LockGuard, ReleaseOutcome, Result};

use super::*;

async fn nothing(_: &LockGuard) -> Result<()> {
    Ok(())
}

async fn never(_: &LockGuard) -> Result<()> {
    panic!("the work has started")
}

#[tokio::test(start_paused = true)]
async fn late_or_invalid_call_fails_without_a_request() {
    let function = Instance::new(ROUND_TRIPS[0]).await;
    let now = function.world.clock.now().wall;
    let with = |left| LockOptions::new().deadline(now.plus(left).into());
    function.connection.reset();

    for (options, kind) in [
        (with(LIMIT), ErrorKind::InvalidOptions),
        (LockOptions::new().work_time(WORK_TIME), ErrorKind::InvalidOptions),
        (with(Duration::ZERO).work_time(Duration::ZERO), ErrorKind::InvalidOptions),
        (with(SECOND).work_time(WORK_TIME).ttl(Duration::ZERO), ErrorKind::InvalidOptions),
        (with(WORK_TIME + 2 * SECOND).work_time(WORK_TIME), ErrorKind::Unavailable),
        (with(LIMIT).work_time(Duration::MAX), ErrorKind::Unavailable),
    ] {
        let lock = function.store.lock("a").options(options.clone());
        assert_eq!(lock.with(never).await.unwrap_err().kind(), kind, "{options:?}");
        let once = function.store.once("a").options(options.clone());
        assert_eq!(once.run(never).await.unwrap_err().kind(), kind, "{options:?}");
    }
    assert_eq!(function.connection.counts().total(), 0);
}

#[tokio::test(start_paused = true)]
async fn refusal_gives_the_time_that_was_left_and_the_time_needed() {
    let function = Instance::new(ROUND_TRIPS[0]).await;
    let once = function.store.once("a").options(function.options().work_time(2 * LIMIT));

    let error = once.run(never).await.unwrap_err();

    let hint = error.hint().expect("has a hint");
    assert!(hint.contains("10.0s") && hint.contains("22.0s"), "{hint}");
}

#[tokio::test(start_paused = true)]
async fn deadline_adds_no_request() {
    let function = Instance::new(ROUND_TRIPS[0]).await;
    let mut counts = Vec::new();
    for (name, options) in
        [("warm-up", LockOptions::new()), ("a", LockOptions::new()), ("b", function.options())]
    {
        function.connection.reset();
        let store = &function.store;
        store.lock(format!("lock/{name}")).options(options.clone()).with(nothing).await.unwrap();
        store.once(name).options(options).run(nothing).await.unwrap();
        counts.push(function.connection.counts().total());
    }
    assert_eq!(counts[1], counts[2]);
}

#[tokio::test(start_paused = true)]
async fn wait_ends_at_the_last_start_and_leaves_the_queue() {
    for round_trip in ROUND_TRIPS {
        let function = Instance::new(round_trip).await;
        let other = function.world.process().await;
        let held = other.rwlock("a").writer().acquire().await.unwrap();
        let lock = function.store.rwlock("a");

        let waiting = function.invoke(async |it| lock.options(it).writer().with(never).await);
        let watching = async {
            function.pass(LAST_START - MILLISECOND).await;
            function.world.tickets().len()
        };
        let (result, tickets) = tokio::join!(waiting, watching);
        function.freeze();

        let error = result.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Busy);
        assert_eq!(error.holder().map(|holder| holder.token), Some(held.token()));
        assert_eq!((tickets, function.world.tickets().len()), (1, 0), "{round_trip:?}");
    }
}

/// The key is freed at every moment around the last start, also while a claim is in flight.
#[tokio::test(start_paused = true)]
async fn call_runs_its_work_in_time_or_costs_no_attempt() {
    let mut refusals = 0;
    for step in 0..24 {
        let function = Instance::new(ROUND_TRIPS[1]).await;
        let other = function.world.process().await;
        let held = other.lock("a").acquire().await.unwrap();
        let work = async |_: &_| function.work(WORK_TIME).await;

        let once = function.store.once("a");
        let running = function.invoke(async |it| once.options(it).run(work).await);
        let freeing = async {
            function.pass(step * 250 * MILLISECOND).await;
            held.release().await.unwrap();
        };
        let (result, ()) = tokio::join!(running, freeing);
        function.freeze();

        let next = other.once("a").max_attempts(1).try_run(nothing).await;
        assert_eq!(matches!(next.unwrap(), Outcome::Ran(())), result.is_err(), "step {step}");
        refusals += u32::from(result.is_err());
    }
    assert!((1..24).contains(&refusals), "{refusals}");
}

#[tokio::test(start_paused = true)]
async fn guard_that_arrives_while_the_caller_is_blocked_is_given_back() {
    let function = Instance::new(ROUND_TRIPS[0]).await;
    let lock = function.store.lock("a").options(function.options());
    let mut acquiring = Box::pin(lock.acquire());
    assert!(futures::poll!(&mut acquiring).is_pending());
    function.pass(LAST_START).await;
    assert_eq!(function.world.record("a").holders.len(), 1);

    assert_eq!(acquiring.await.unwrap_err().kind(), ErrorKind::Unavailable);

    assert!(function.world.record("a").holders.is_empty());
}

#[tokio::test(start_paused = true)]
async fn outage_before_the_work_is_not_reported_as_busy() {
    for (line, is_busy) in [(Line::Down, false), (Line::Down, true), (Line::Hanging, false)] {
        let function = Instance::new(ROUND_TRIPS[0]).await;
        let other = function.world.process().await;
        let _held = other.lock(if is_busy { "a" } else { "b" }).acquire().await.unwrap();

        let lock = function.store.lock("a");
        let outage = async {
            function.pass(if is_busy { SECOND } else { Duration::ZERO }).await;
            function.connection.set_line(line);
        };
        let waiting = function.invoke(async |it| lock.options(it).with(never).await);
        let ((), result) = tokio::join!(outage, waiting);

        let error = result.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{line:?}: {error:#}");
        assert!(error.source().is_some() || line == Line::Hanging, "lacks the store's error");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_work_that_overruns_waits_only_for_its_release() {
    let function = Instance::new(ROUND_TRIPS[0]).await;
    let once = function.store.once("a").options(function.options()).ttl(6 * LIMIT);
    let work = async |_: &_| {
        function.pass(LIMIT).await;
        function.connection.set_line(Line::Hanging);
        Err::<(), _>(Error::new(ErrorKind::Conflict, "bad data"))
    };

    let once = once.keep_output(true);
    let result = function.world.clock.within(LIMIT + 2 * SECOND, once.run(work)).await;

    assert_eq!(result.unwrap_err().kind(), ErrorKind::Conflict);
}

#[tokio::test(start_paused = true)]
async fn unfinished_store_check_names_the_doctor() {
    let mut function = Instance::new(2 * ROUND_TRIPS[1]).await;
    let builder = function.world.builder().check_preconditions(true).simulate_bucket();
    function.store = builder.open().await.unwrap();
    let store = &function.store;

    let key = function.invoke(async |it| store.once("a").options(it).run(never).await);
    let batch = function.invoke(async |it| {
        store.each("b").options(it).run(["a"], async |_, guard| never(guard).await).await
    });
    let (key, batch) = tokio::join!(key, batch);

    let errors = [key.unwrap_err(), batch.unwrap_err()];
    assert_eq!(errors.each_ref().map(Error::kind), [ErrorKind::Unavailable, ErrorKind::ShutDown]);
    for error in errors {
        assert!(error.hint().is_some_and(|hint| hint.contains("leaselock doctor")), "{error:#}");
    }
}

#[tokio::test(start_paused = true)]
async fn success_outlasts_an_outage_that_ends_in_time_and_is_never_repeated_here() {
    for (line, round_trip) in OUTAGES.into_iter().flat_map(|it| ROUND_TRIPS.map(|rt| (it, rt))) {
        for (outage, expected) in [(2 * SECOND, None), (LIMIT, Some(ErrorKind::Unconfirmed))] {
            let (function, payments) = (Instance::new(round_trip).await, Cell::new(0));
            let paid = tokio::sync::Notify::new();
            let pay = async |_: &_| {
                payments.update(|count| count + 1);
                function.connection.set_line(line);
                paid.notify_one();
                Ok::<_, Error>(())
            };
            let handler = async |it| function.store.once("a").options(it).run(pay).await;
            let recovery = async {
                paid.notified().await;
                function.pass(outage).await;
                function.connection.set_line(Line::Up);
            };

            let (result, ()) = tokio::join!(function.invoke(handler), recovery);
            assert_eq!(result.err().map(|it| it.kind()), expected, "{line:?} {round_trip:?}");

            function.invoke(handler).await.unwrap();
            assert_eq!(payments.get(), 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn unconfirmed_release_is_no_error() {
    for line in OUTAGES {
        let function = Instance::new(ROUND_TRIPS[0]).await;
        let released = function.invoke(async |options| {
            let lock = function.store.lock("a").options(options).ttl(6 * LIMIT);
            let guard = lock.acquire().await?;
            function.connection.set_line(line);
            guard.release().await
        });
        assert_eq!(released.await.unwrap(), ReleaseOutcome::Unconfirmed);
    }
}

#[tokio::test(start_paused = true)]
async fn work_that_overruns_is_not_interrupted_and_still_ends_its_lease() {
    for overrun in [LIMIT - 600 * MILLISECOND, 3 * LIMIT] {
        let function = Instance::new(ROUND_TRIPS[1]).await;
        let began = function.world.clock.elapsed();
        let work = async |guard: &LockGuard| {
            function.world.clock.pass_until(began + overrun).await;
            guard.check()
        };

        function.store.once("key").options(function.options()).run(work).await.unwrap();

        assert!(function.world.record("key").done.is_some());
    }

    let function = Instance::new(ROUND_TRIPS[1]).await;
    let guard = function.store.lock("a").options(function.options()).acquire().await.unwrap();
    function.pass(3 * LIMIT).await;
    assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::Released);
}

/// Being killed would lose the inner success, which only this process knows of.
#[tokio::test(start_paused = true)]
async fn job_around_an_unconfirmed_payment_returns_in_time() {
    for line in OUTAGES {
        let function = Instance::new(ROUND_TRIPS[0]).await;
        let store = &function.store;
        let pay = async |_: &_| {
            function.connection.set_line(line);
            Ok::<_, Error>(())
        };

        let result = function.invoke(async |options| {
            let daily = Schedule::parse("@daily", Some("UTC"))?;
            let job = store.once_per("job", daily).options(options.clone()).ttl(6 * LIMIT);
            let payment = store.once("pay").options(options);
            job.keep_output(true).run(async |_| payment.run(pay).await.map(drop)).await
        });

        assert_eq!(result.await.unwrap_err().kind(), ErrorKind::Unconfirmed);
    }
}

#[tokio::test(start_paused = true)]
async fn call_without_work_time_starts_after_punctual_work() {
    let function = Instance::new(ROUND_TRIPS[0]).await;
    let (store, began) = (&function.store, function.world.clock.elapsed());

    let result = function.invoke(async |options| {
        let receipt = store.once("receipt").options(options.clone()).work_time(Duration::ZERO);
        let work = async |_: &_| {
            function.world.clock.pass_until(began + LAST_START + WORK_TIME - SECOND).await;
            receipt.run(nothing).await.map(drop)
        };
        store.once("pay").options(options).run(work).await
    });

    result.await.unwrap();
    assert!(function.world.record("receipt").done.is_some());
}

#[tokio::test(start_paused = true)]
async fn failed_work_waits_for_the_guards_that_it_dropped() {
    let function = Instance::new(ROUND_TRIPS[0]).await;
    let store = &function.store;
    let clock = &function.world.clock;
    let work = async |_: &_| {
        let inner = store.lock("inner").acquire().await?;
        // Slow down only this release.
        function.connection.answer_after(clock, 3 * ROUND_TRIPS[1]);
        drop(inner);
        function.pass(MILLISECOND).await;
        function.connection.answer_after(clock, Duration::ZERO);
        Err::<(), _>(Error::new(ErrorKind::Conflict, "timed out"))
    };

    let result = function.invoke(async |it| store.once("a").options(it).run(work).await).await;

    assert_eq!(result.unwrap_err().kind(), ErrorKind::Conflict);
    assert!(function.world.record("inner").holders.is_empty());
}

#[tokio::test(start_paused = true)]
async fn resume_and_inspect_ignore_the_deadline() {
    let function = Instance::new(ROUND_TRIPS[0]).await;
    let options = function.options().ttl(6 * LIMIT).auto_renew(false);
    let lock = function.store.lock("a").options(options);
    let lease = lock.acquire().await.unwrap().detach().await.unwrap();
    function.pass(2 * LIMIT).await;

    assert_eq!(lock.inspect().await.unwrap().state, LockState::Held);
    assert_eq!(lock.resume(lease.holder).await.unwrap().token(), lease.token);
}
