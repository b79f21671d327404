//! Tests a deadline together with panics, kept output, graceful stops and repairs.

#![allow(clippy::disallowed_methods, reason = "these tests pause tokio's time")]

use std::cell::Cell;
use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::FutureExt;
use leaselock::each::{Each, Report};
use leaselock::once::Once;
use leaselock::testing::FakeStore;
use leaselock::{Error, ErrorKind, Result};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const WORK_TIME: Duration = Duration::from_secs(1);
const ITEMS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// A function that is killed `limit` after it began.
struct Invocation {
    fake: FakeStore,
    deadline: SystemTime,
    killed_at: Instant,
}

impl Invocation {
    fn new(limit: Duration) -> Self {
        let start = UNIX_EPOCH + Duration::from_hours(500_000);
        let fake = FakeStore::starting_at(start);
        Self { fake, deadline: start + limit, killed_at: Instant::now() + limit }
    }

    fn once(&self, key: &str) -> Once {
        self.fake.store().once(key).deadline(self.deadline).work_time(WORK_TIME)
    }

    fn each(&self) -> Each {
        self.fake.store().each("job").deadline(self.deadline).work_time(WORK_TIME)
    }

    #[track_caller]
    fn assert_in_time(&self) {
        let late = Instant::now().duration_since(self.killed_at);
        assert!(late.is_zero(), "returned {late:?} after the deadline");
    }
}

fn bug() -> Result<()> {
    panic!("a bug")
}

#[tokio::test(start_paused = true)]
async fn success_of_an_item_is_awaited_only_until_the_deadline() {
    let call = Invocation::new(6 * SECOND);
    let work = async |_: &str, _: &_| {
        call.fake.start_outage();
        Ok::<_, Error>(())
    };

    let error = call.each().run(ITEMS, work).await.unwrap_err();

    call.assert_in_time();
    assert_eq!(error.kind(), ErrorKind::Unconfirmed);
}

#[tokio::test(start_paused = true)]
async fn panic_is_released_and_kept_in_time() {
    for (is_batch, is_down) in [(false, false), (true, false), (false, true), (true, true)] {
        let call = Invocation::new(6 * SECOND);
        let work = async || {
            let _inner = call.fake.store().lock("inner").acquire().await?;
            if is_down {
                call.fake.start_outage();
            }
            bug()
        };
        let running = async {
            if is_batch {
                drop(call.each().keep_output(true).run(["a"], async |_, _| work().await).await);
            } else {
                drop(call.once("job/a").keep_output(true).run(async |_| work().await).await);
            }
        };

        AssertUnwindSafe(running).catch_unwind().await.unwrap_err();

        call.assert_in_time();
        if !is_down {
            call.fake.start_outage();
            let other = call.fake.other_process();
            assert!(other.lock("inner").inspect().await.unwrap().holders.is_empty());
            let info = other.lock("job/a").inspect().await.unwrap();
            let text = other.output("job/a").read(info.last_failure().unwrap().token).await;
            assert_eq!(text.unwrap().as_deref(), Some("panicked: a bug"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stop_and_deadline_cost_no_attempt_in_either_order() {
    for (limit, stop_at) in (3..8).flat_map(|limit| (0..5).map(move |stop| (limit, stop))) {
        let (call, ran) = (Invocation::new(limit * SECOND + SECOND / 2), Cell::new(0));
        let work = async |_: &str, _: &_| {
            sleep(SECOND).await;
            ran.update(|count| count + 1);
            Ok::<_, Error>(())
        };

        let stop = sleep(stop_at * SECOND + SECOND / 4);
        let result = call.each().max_attempts(1).run_until(stop, ITEMS, 2, work).await;

        call.assert_in_time();
        call.fake.start_outage();
        assert_eq!(result.is_ok(), ran.get() == ITEMS.len(), "{limit} {stop_at}: {result:?}");
        if let Err(error) = result {
            assert_eq!(error.kind(), ErrorKind::ShutDown, "{error}");
            assert_eq!(error.find::<Report>().unwrap().done, ran.get());
        }
        let rest = call.fake.other_process().each("job").max_attempts(1);
        let report = rest.run(ITEMS, async |_, _| Ok::<_, Error>(())).await.unwrap();
        assert_eq!(report.ran_here, ITEMS.len() - ran.get());
    }
}

#[tokio::test(start_paused = true)]
async fn stop_in_an_outage_returns_in_time() {
    let call = Invocation::new(6 * SECOND);
    call.fake.start_outage();

    let each = call.each();
    let result = each.run_until(sleep(SECOND), ITEMS, 2, async |_, _| Ok::<_, Error>(())).await;

    call.assert_in_time();
    assert_eq!(result.unwrap_err().kind(), ErrorKind::ShutDown);
}

#[tokio::test(start_paused = true)]
async fn deadline_does_not_hide_that_an_item_was_given_up() {
    let call = Invocation::new(3 * SECOND + SECOND / 2);
    let work = async |_: &str, _: &_| {
        sleep(SECOND).await;
        Err(std::io::Error::other("bad data"))
    };

    let error = call.each().max_attempts(1).run_until(pending::<()>(), ["a"], 1, work).await;

    let error = error.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::GaveUp);
    assert_eq!(error.find::<Report>().unwrap().failures.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn folder_with_an_unconfirmed_payment_is_refused() {
    for (outage, kind) in [(0, ErrorKind::Busy), (120, ErrorKind::InvalidOptions)] {
        let (call, charges) = (Invocation::new(6 * SECOND), Cell::new(0));
        let charge = async || {
            charges.update(|count| count + 1);
            Ok::<_, Error>(())
        };
        let pay_in_outage = async |_: &_| {
            call.fake.start_outage();
            charge().await
        };
        let error = call.once("pay/1").fingerprint("10").run(pay_in_outage).await.unwrap_err();
        call.assert_in_time();
        assert_eq!(error.kind(), ErrorKind::Unconfirmed);
        sleep(outage * SECOND).await;

        let refusal = call.fake.other_process().forget(["pay/"]).plan().await.unwrap_err();
        assert_eq!(refusal.kind(), kind, "{refusal}");

        call.fake.end_outage();
        let retry = call.fake.store().once("pay/1").fingerprint("10");
        retry.run(async |_| charge().await).await.unwrap();
        assert_eq!(charges.get(), 1);
    }
}
