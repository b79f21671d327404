//! Tests `examples/nightly.rs` on the fake store, MinIO and Azurite.
//!
//! `tests/interop/test_nightly_*.py` run it as a process, with deployments, faults and SIGTERM.
#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test")]

#[allow(dead_code, reason = "only the process has a use for `main`")]
#[path = "../examples/nightly.rs"]
mod nightly;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::pending;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use jiff::{Timestamp, ToSpan, tz::TimeZone};
use leaselock::inspect::{EndReason, LockState};
use leaselock::once::Start;
use leaselock::schedule::Schedule;
use leaselock::testing::FakeStore;
use leaselock::{ErrorKind, Store};
use leaselock_test_support::emulators::random_hex;
use leaselock_test_support::on_store;
use serde_json::{Value, json};
use tokio::sync::SetOnce;

const HOUR: Duration = Duration::from_hours(1);
const LAST_NIGHT: &str = "2027-01-05";

/// Every version of every order, in the order of `seq`.
#[derive(Default)]
struct Orders(Vec<Value>);

impl Orders {
    /// Adds or replaces an order, and returns the new version.
    fn set(&mut self, id: i64, night: &str, amount: i64) -> &mut Value {
        let seq = 100 * (self.0.len() + 1);
        let row = json!({"seq": seq, "id": id, "night": night, "amount": amount, "deleted": false});
        self.0.push_mut(row)
    }

    fn page(&self, since: u64) -> Vec<Value> {
        let later = self.0.iter().filter(|row| row["seq"].as_u64().unwrap() > since);
        later.take(2).cloned().collect()
    }

    async fn run(&self, store: &Store) -> Result<()> {
        nightly::run(store, async |since| Ok(self.page(since)), pending::<()>()).await
    }

    /// Checks that the published nights have exactly the latest version of each order.
    async fn assert_published(&self, store: &Store) {
        let latest: BTreeMap<_, _> = self.0.iter().map(|row| (row["id"].as_i64(), row)).collect();
        let mut expected = BTreeMap::new();
        for row in latest.values().filter(|row| row["deleted"] == false) {
            let night = row["night"].as_str().unwrap().to_owned();
            let file = expected.entry(night).or_insert_with(|| "id,amount\n".to_owned());
            *file += &format!("{},{}\n", row["id"], row["amount"]);
        }

        let mut found = published(store).await;
        found.retain(|_, file| file != "id,amount\n");
        assert_eq!(found, expected);
    }
}

fn fake_at(time: &str) -> FakeStore {
    FakeStore::starting_at(time.parse::<Timestamp>().unwrap().try_into().unwrap())
}

fn fake() -> FakeStore {
    fake_at("2027-01-06T07:05Z")
}

async fn read(store: &Store, file: &str) -> String {
    let object = store.objects().read(file).await.unwrap().unwrap();
    String::from_utf8(object.bytes().to_vec()).unwrap()
}

async fn manifest(store: &Store) -> Value {
    serde_json::from_str(&read(store, "sales/manifest.json").await).unwrap()
}

/// Returns the text of each night's file.
async fn published(store: &Store) -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    for (night, entry) in manifest(store).await["nights"].as_object().unwrap() {
        files.insert(night.clone(), read(store, entry["file"].as_str().unwrap()).await);
    }
    files
}

/// Checks that the last run has failed and released the lock, and returns its stored error.
async fn kept_error(store: &Store) -> String {
    let info = store.once("pipeline").inspect().await.unwrap();
    assert_eq!(info.state, LockState::Failed);
    let last = info.history.last().unwrap();
    assert_eq!(last.ended, EndReason::Failed);
    store.output("pipeline").read(last.token).await.unwrap().unwrap()
}

// --- on every store ---

/// A real store's clock can't skip an hour. So all runs but the last fail, and leave the hour open.
async fn runs_continue_after_a_bad_row_a_late_source_and_a_stop(store: Store) {
    let now = Timestamp::try_from(SystemTime::from(store.clock().now().wall)).unwrap();
    let today = TimeZone::UTC.to_datetime(now).date();
    let [last_night, older, oldest] = [1, 4, 5].map(|days| (today - days.days()).to_string());
    let mut orders = Orders::default();
    orders.set(1, &oldest, 10);
    orders.set(2, &older, 20);

    orders.set(7003, &older, 30)["amount"] = json!("free");
    orders.run(&store).await.unwrap_err();
    assert!(kept_error(&store).await.contains("orders: id 7003"));
    assert_eq!(manifest(&store).await["seq"], 200, "the first page was kept");
    assert!(published(&store).await.is_empty());

    orders.0[2]["amount"] = json!(30);
    orders.run(&store).await.unwrap_err();
    assert!(kept_error(&store).await.contains("no rows for last night"));
    orders.assert_published(&store).await;

    orders.set(4, &last_night, 40);
    orders.set(2, &older, 21);
    orders.set(1, &oldest, 10)["deleted"] = json!(true);
    let sigterm = SetOnce::new();
    let hang_after_a_page = async |since| {
        if since >= 400 {
            sigterm.set(()).unwrap();
            pending::<()>().await;
        }
        Ok(orders.page(since))
    };
    nightly::run(&store, hang_after_a_page, sigterm.wait()).await.unwrap_err();
    assert!(kept_error(&store).await.contains("SIGTERM"));
    assert_eq!(manifest(&store).await["seq"], 400);

    orders.run(&store).await.unwrap();
    orders.assert_published(&store).await;
    assert_eq!(published(&store).await[&oldest], "id,amount\n");
}

/// The lease is still valid here, so only the fence can stop the run.
async fn run_cannot_commit_after_a_later_claim(store: Store) {
    let mut orders = Orders::default();
    orders.set(1, LAST_NIGHT, 10);
    let claim_and_fetch = async |since| {
        let token = store.once("pipeline").inspect().await?.holders[0].token;
        // A new lock's token starts near the store's time, so one of these soon has a larger one.
        let later = loop {
            let guard = store.lock(random_hex()).acquire().await?;
            if guard.token() > token {
                break guard;
            }
            guard.release().await?;
        };
        later.fence(&store.objects()).claim("sales/manifest.json").await?;
        Ok(orders.page(since))
    };

    let error = nightly::run(&store, claim_and_fetch, pending::<()>()).await.unwrap_err();
    assert_eq!(error.downcast::<leaselock::Error>().unwrap().kind(), ErrorKind::Fenced);
    assert_eq!(manifest(&store).await["raw"], json!([]));
}

mod fake_store {
    #[tokio::test]
    async fn runs_continue_after_a_bad_row_a_late_source_and_a_stop() {
        let fake = super::fake();
        super::runs_continue_after_a_bad_row_a_late_source_and_a_stop(fake.store().clone()).await;
    }

    #[tokio::test]
    async fn run_cannot_commit_after_a_later_claim() {
        let fake = super::fake();
        super::run_cannot_commit_after_a_later_claim(fake.store().clone()).await;
    }
}

on_store!(minio Minio, test_store => test_store.open().await;
    #[ignore = "needs an emulator"] runs_continue_after_a_bad_row_a_late_source_and_a_stop
    #[ignore = "needs an emulator"] run_cannot_commit_after_a_later_claim
);
on_store!(azurite Azurite, test_store => test_store.open().await;
    #[ignore = "needs an emulator"] runs_continue_after_a_bad_row_a_late_source_and_a_stop
    #[ignore = "needs an emulator"] run_cannot_commit_after_a_later_claim
);

// --- on the fake store ---

#[tokio::test]
async fn each_hour_rebuilds_only_the_nights_that_have_changed() {
    let fake = fake();
    let store = fake.store();
    let mut orders = Orders::default();
    orders.set(1, "2027-01-04", 10);
    orders.set(2, LAST_NIGHT, 20);
    orders.run(store).await.unwrap();
    let first = manifest(store).await;

    orders.set(3, "2027-01-04", 30);
    orders.run(store).await.unwrap();
    assert_eq!(manifest(store).await, first, "this hour has already succeeded");

    fake.advance(HOUR).await;
    orders.run(store).await.unwrap();
    orders.assert_published(store).await;
    assert_eq!(manifest(store).await["nights"][LAST_NIGHT], first["nights"][LAST_NIGHT]);

    // The night returns to a stamp that it has had before, and must still be rebuilt.
    orders.set(3, "2027-01-04", 30)["deleted"] = json!(true);
    fake.advance(HOUR).await;
    orders.run(store).await.unwrap();
    orders.assert_published(store).await;
    let last = manifest(store).await;
    assert_eq!(last["nights"]["2027-01-04"]["stamp"], first["nights"]["2027-01-04"]["stamp"]);

    fake.advance(HOUR).await;
    orders.run(store).await.unwrap();
    assert_eq!(manifest(store).await, last, "nothing has changed");
}

#[tokio::test]
async fn last_night_is_due_at_six_and_today_is_not_built() {
    let fake = fake_at("2027-01-06T05:55Z");
    let store = fake.store();
    let mut orders = Orders::default();
    orders.set(1, "2027-01-04", 10);
    orders.run(store).await.unwrap();

    fake.advance(Duration::from_mins(5)).await;
    orders.run(store).await.unwrap_err();

    orders.set(2, "2027-01-06", 20);
    orders.run(store).await.unwrap();
    assert_eq!(Vec::from_iter(published(store).await.keys()), ["2027-01-04"]);
}

/// This ratio is what limits the files to the logarithm of the rows.
#[tokio::test]
async fn each_raw_file_has_over_twice_as_many_rows_as_the_next() {
    let fake = fake();
    let store = fake.store();
    let mut orders = Orders::default();
    let mut dice = fastrand::Rng::with_seed(1);
    let mut most_files = 0;
    for _ in 0..16 {
        for _ in 0..dice.u32(1..40) {
            orders.set(dice.i64(0..300), LAST_NIGHT, dice.i64(0..1000));
        }
        orders.run(store).await.unwrap();
        orders.assert_published(store).await;

        let mut sizes = Vec::new();
        for file in manifest(store).await["raw"].as_array().unwrap() {
            sizes.push(read(store, file.as_str().unwrap()).await.matches("seq").count());
        }
        assert!(sizes.is_sorted_by(|older, newer| *older > 2 * newer), "{sizes:?}");
        most_files = most_files.max(sizes.len());
        fake.advance(HOUR).await;
    }
    assert!(most_files >= 3);
}

#[tokio::test]
async fn stop_ends_a_wait_for_another_host() {
    let fake = fake();
    let hourly = Schedule::parse("@hourly", None).unwrap();
    let other = fake.other_process().once_per("pipeline", hourly).start().await.unwrap();
    let Start::Run(other) = other else { panic!("the job hasn't run yet") };

    let has_fetched = Cell::new(false);
    let fetch = async |_| {
        has_fetched.set(true);
        Ok(Vec::new())
    };
    let sigterm = fake.advance(Duration::from_mins(1));
    nightly::run(fake.store(), fetch, sigterm).await.unwrap_err();
    assert!(fake.store().requests_sent() > 0, "the call was waiting");
    assert!(!has_fetched.get());
    other.finish(&()).await.unwrap();
}
