//! Tests the summaries that a call writes at its end, and what `inspect` and `ls` may skip because
//! of a summary or a record's age (hazard H80).

use std::assert_matches;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::TryStreamExt;
use leaselock::each::{Skimmed, skim};
use leaselock::inspect::LockInfo;
use leaselock::{Payload, Store};
use leaselock_test_support::bucket::{Cloud, Verb};
use leaselock_test_support::test_store::TestStore;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::*;

const HOUR: Duration = Duration::from_hours(1);

/// What a call of [`skim`] has found.
#[derive(Debug, Default)]
struct Found {
    records: Vec<LockInfo>,
    done: usize,
    old: usize,
    requests: u64,
}

impl Found {
    fn names(&self) -> Vec<&str> {
        self.records.iter().map(|info| info.name.as_str()).collect()
    }
}

impl Fleet {
    /// Runs `items` in one call with `jobs` jobs. Each succeeds at once.
    async fn finish(&self, prefix: &str, items: &[String], jobs: usize) {
        let each = self.process().await.store.each(prefix);
        let call = each.run_concurrently(items, jobs, async |_, _| Ok::<_, String>(()));
        assert_eq!(self.run(call).await.expect("succeeds").ran_here, items.len());
    }

    /// Returns the requests and round trips of `scene`.
    async fn cost_of(&self, scene: impl Future<Output = ()>) -> (u64, f64) {
        self.take_requests();
        let start = self.world.clock.now();
        scene.await;
        (self.take_requests(), self.world.clock.now().since(start).div_duration_f64(ROUND_TRIP))
    }

    async fn skim(&self, max_age: Option<Duration>) -> Found {
        let process = self.process().await;
        let all: Vec<_> =
            self.run(skim(&process.store, "", max_age).try_collect()).await.expect("lists");
        let mut found = Found { requests: process.connection.counts().total(), ..Found::default() };
        for skimmed in all {
            match skimmed {
                Skimmed::Record(info) => found.records.push(*info),
                Skimmed::Unread { done, old } => {
                    found.done += done;
                    found.old += old;
                }
            }
        }
        found
    }

    /// Replaces the notes of the batch `job`, and returns the old ones.
    async fn edit_notes(&self, edit: impl FnOnce(&mut Value)) -> Value {
        let lock = self.process().await.store.lock("job/=batch");
        let guard = self.run(lock.acquire()).await.expect("is free");
        let stored = lock.inspect().await.expect("reads").payload.expect("has notes");
        let old: Value = stored.deserialize().expect("is JSON");
        let mut notes = old.clone();
        edit(&mut notes);
        guard.set_payload(Payload::from_serialize(&notes).expect("fits")).await.expect("writes");
        guard.release().await.expect("releases");
        old
    }

    /// Asserts that summaries save `inspect` and `skim` many reads, and change neither's result.
    async fn assert_same_as_without_summaries(&self, scene: &str) {
        let is_done = |info: &LockInfo| info.state == LockState::Done && info.waiters.is_empty();
        let look = async || {
            self.take_requests();
            let batch = json!(self.inspect().await);
            let found = self.skim(None).await;
            let (done, others): (Vec<_>, Vec<_>) = found.records.into_iter().partition(is_done);
            let others: Vec<_> = others.into_iter().map(|it| (it.name, it.state)).collect();
            ((batch, found.done + done.len(), others), self.take_requests())
        };
        let (with, few) = look().await;
        let notes = self.edit_notes(|notes| *notes = json!({})).await;
        let (without, many) = look().await;
        self.edit_notes(|empty| *empty = notes).await;

        assert_eq!(with, without, "{scene}");
        assert!(few + 200 < many, "{scene}: {few} and {many} requests");
    }
}

#[tokio::test(start_paused = true)]
async fn first_rerun_reads_no_item_and_the_first_run_is_no_slower() {
    for (count, jobs, most_requests, most_trips) in [(730, 12, 2250, 80.0), (200, 1, 615, 220.0)] {
        let (fleet, items) = (Fleet::new(), files(count));
        let (requests, trips) = fleet.cost_of(fleet.finish("job", &items, jobs)).await;
        let rerun = fleet.requests_of_call(&items, &[]).await;
        println!("{count} items: {requests} requests, {trips:.0} RT, then {rerun} requests");
        assert!(requests <= most_requests && trips <= most_trips && rerun == 3);
    }
}

#[tokio::test(start_paused = true)]
async fn listing_at_the_end_adds_no_round_trip() {
    let mut tails = Vec::new();
    // The shorter list isn't summarised.
    for count in [10, 40] {
        let (fleet, items) = (Fleet::new(), files(count));
        let (clock, ended) = (&fleet.world.clock, Cell::new(None));
        let each = fleet.process().await.store.each("job");
        let call = each.run_concurrently(&items, 4, async |item, _| {
            if item == "f0009" {
                clock.pass(27 * SECOND).await;
                ended.set(Some(clock.now()));
            }
            Ok::<_, String>(())
        });
        fleet.run(call).await.expect("succeeds");
        tails.push(clock.now().since(ended.get().expect("has run")).div_duration_f64(ROUND_TRIP));
        assert_eq!(fleet.skim(None).await.done, if count == 10 { 0 } else { count });
    }
    println!("{tails:?} RT");
    assert!(tails[1] <= 8.0 && tails[1].round() <= tails[0].round(), "{tails:?}");
}

#[tokio::test(start_paused = true)]
async fn call_summarises_whatever_form_a_cloud_lists_its_versions_in() {
    for cloud in Cloud::ALL {
        let (fleet, items) = (Fleet::new(), files(60));
        fleet.world.bucket.imitate(cloud);
        fleet.finish("job", &items, 4).await;
        assert_eq!(fleet.skim(None).await.done, 60, "{cloud:?}");
    }
}

/// Runs `items`, and calls `before_end` between the last success and the final listing.
async fn run_until_the_end(store: &Store, items: &[String], before_end: impl Future<Output = ()>) {
    let mut batch = store.each("job").start(items).expect("is valid");
    for _ in items {
        let claim = batch.next().await.expect("claims").expect("is left");
        claim.run.finish(&()).await.expect("records");
    }
    before_end.await;
    assert!(batch.next().await.expect("ends").is_none());
}

leaselock_test_support::on_every_store!(item_that_is_forgotten_before_the_last_listing_runs_again);

async fn item_that_is_forgotten_before_the_last_listing_runs_again(test_store: TestStore) {
    // A segment has about 17 records, so some segment all but certainly lacks the forgotten one.
    let items = files(120);
    let forget = async {
        let once = test_store.open().await.once("job/f0007");
        once.forget(Forget::force()).await.expect("has a result");
    };
    run_until_the_end(&test_store.open().await, &items, forget).await;

    let store = test_store.open().await;
    let all: Vec<_> = skim(&store, "job/", None).try_collect().await.expect("lists");
    assert_matches!(all[0], Skimmed::Unread { done: 1..120, .. });

    let ran = RefCell::new(Vec::new());
    let each = store.each("job");
    let rerun = each.run(&items, async |item, _| {
        ran.borrow_mut().push(item.to_owned());
        Ok::<_, String>(())
    });
    rerun.await.expect("succeeds");
    assert_eq!(ran.take(), ["f0007"]);
}

#[tokio::test(start_paused = true)]
async fn change_before_the_last_listing_is_not_hidden() {
    for scene in ["same handle forgets", "listing lags", "deleted", "held"] {
        let (fleet, items) = (Fleet::new(), files(100));
        let (store, bucket) = (fleet.process().await.store, &fleet.world.bucket);
        let guard = RefCell::new(None);
        // The call looks at the last item's record only after the change.
        let change = async {
            match scene {
                "same handle forgets" => {
                    store.once("job/f0099").forget(Forget::force()).await.expect("has a result");
                }
                "listing lags" => {
                    bucket.freeze_listings().await;
                    fleet.forget("f0099").await;
                }
                "deleted" => bucket.delete(&"job/f0099.lock".into()).await.expect("deletes"),
                _ => drop(guard.replace(Some(store.lock("job/f0099").acquire().await.unwrap()))),
            }
        };
        let mut batch = store.each("job").wait(false).start(&items).expect("is valid");
        fleet
            .run(async {
                for _ in &items {
                    let claim = batch.next().await.expect("claims").expect("is left");
                    claim.run.finish(&()).await.expect("records");
                }
                change.await;
                // A call that sees the `forget` runs the item again. Leave that to the next one.
                if let Some(claim) = batch.next().await.expect("works") {
                    claim.run.abandon().await.expect("releases");
                    assert!(batch.next().await.expect("ends").is_none());
                }
            })
            .await;
        fleet.thaw_listings();

        let found = fleet.skim(None).await;
        assert!(found.done > 0, "{scene}");
        assert_eq!(found.names().contains(&"job/f0099"), scene != "deleted", "{scene}");
        let expected = if scene == "held" { &[] } else { &items[99..] };
        assert_eq!(fleet.complete(1, &items).await, expected, "{scene}");
    }
}

#[tokio::test(start_paused = true)]
async fn failure_of_the_last_listing_only_costs_the_next_call_its_reads() {
    let (fleet, items) = (Fleet::new(), files(60));
    let process = fleet.process().await;
    let deny = async {
        process.connection.on_request(|request| match request.verb {
            Verb::List => RequestOutcome::DENIED,
            _ => RequestOutcome::Plain,
        });
    };
    fleet.run(run_until_the_end(&process.store, &items, deny)).await;
    assert!(fleet.requests_of_call(&items, &[]).await > 60);
}

#[tokio::test(start_paused = true)]
async fn own_successes_expire_with_their_retention() {
    let (fleet, items) = (Fleet::new(), files(40));
    fleet.workers(1, |each| each.retention(HOUR), &items, |_| End::Succeeds).await;
    assert_eq!(fleet.requests_of_call(&items, &[]).await, 3);
    fleet.world.clock.pass(2 * HOUR).await;
    assert_eq!(fleet.complete(1, &items).await, items);
}

#[tokio::test(start_paused = true)]
async fn call_does_not_list_a_large_batch_for_a_few_successes() {
    let items = files(2020);
    let fleet = Fleet::with_history(&items[..2000]).await;
    let process = fleet.process().await;
    fleet.run(fleet.worker(&process, process.store.each("job"), &items, |_| End::Succeeds)).await;
    assert_eq!(process.connection.counts().lists, 3, "the pages of one listing");
}

#[tokio::test(start_paused = true)]
async fn inspect_and_skim_find_what_reading_every_record_does() {
    let (fleet, items) = (Fleet::new(), files(330));
    let (store, clock) = (fleet.process().await.store, &fleet.world.clock);
    // A listing's times are more precise than a read's.
    fleet.world.bucket.imitate(Cloud::S3);
    let one_attempt = |each: Each| each.max_attempts(1);
    let end = |item: &str| if item.ends_with("13") { End::Fails } else { End::Succeeds };
    let check = async |scene| {
        fleet.assert_same_as_without_summaries(scene).await;
        // A rerun summarises the segments that have changed.
        fleet.workers(1, one_attempt, &items, end).await;
        fleet.assert_same_as_without_summaries(scene).await;
    };

    fleet.workers(1, |each| each.retention(HOUR), &items[..5], |_| End::Succeeds).await;
    fleet.workers(1, one_attempt, &items, end).await;
    check("failed items").await;
    assert_eq!(fleet.inspect().await.failures.len(), 4);

    let _held = store.lock("job/f0150").acquire().await.expect("is free");
    fleet.edit_notes(|notes| *notes = json!({})).await;
    fleet.workers(1, one_attempt, &items, end).await;
    check("a plain hold").await;
    assert!(fleet.skim(None).await.names().contains(&"job/f0150"));

    fleet.forget("f0250").await;
    check("a forgotten item").await;

    clock.pass(2 * HOUR).await;
    assert_eq!(fleet.inspect().await.expired, 5);
    check("expired successes").await;
}

#[tokio::test(start_paused = true)]
async fn survey_does_not_hide_a_holder_that_never_writes_again() {
    let items = files(60);
    let fleet = Fleet::with_unsurveyed_history(&items).await;
    let holder = fleet.process().await;
    let _held = holder.store.lock("job/f0031").acquire().await.expect("is free");
    holder.connection.set_line(Line::Down);

    for _ in 0..2 {
        assert_eq!(fleet.complete(1, &items).await, [""; 0]);
        let found = fleet.skim(None).await;
        assert_eq!((found.names(), found.done), (vec!["job/f0031"], 59));
    }
}

#[tokio::test(start_paused = true)]
async fn summaries_without_a_count_cost_one_reread() {
    let (fleet, items) = (Fleet::new(), files(60));
    fleet.finish("job", &items, 4).await;
    // An older client decodes whole summaries of 24 bytes, and encodes only those.
    let rewrite = |notes: &mut Value| {
        let mut bytes = STANDARD.decode(notes["summaries"].as_str().unwrap()).unwrap();
        bytes.truncate((bytes.len() - 32) / 24 * 24);
        bytes.extend(Sha256::digest(&bytes));
        notes["summaries"] = STANDARD.encode(bytes).into();
    };
    fleet.edit_notes(rewrite).await;

    assert_eq!(fleet.skim(None).await.records.len(), 60);
    assert!(fleet.requests_of_call(&items, &[]).await > 60);

    assert_eq!(fleet.requests_of_call(&items, &[]).await, 3);
    assert_eq!(fleet.skim(None).await.done, 60);
}

/// Returns the requests of `inspect` for the first batch, and of `skim` for all.
async fn requests_to_look_at(counts: &[usize]) -> (u64, u64) {
    let fleet = Fleet::new();
    for (number, &count) in counts.iter().enumerate() {
        // Digits are listed before the batch's own record, and letters after it.
        let letter = if number % 2 == 0 { "" } else { "f" };
        let items: Vec<_> = (0..count).map(|item| format!("{letter}{item}")).collect();
        let prefix = if number == 0 { "job".to_owned() } else { format!("night/{number}") };
        fleet.finish(&prefix, &items, 64).await;
    }
    let _held = fleet.process().await.store.lock("lock").acquire().await.expect("is free");

    let found = fleet.skim(Some(25 * HOUR)).await;
    assert_eq!((found.names(), found.done), (vec!["lock"], counts.iter().sum()));
    let viewer = fleet.process().await;
    let batch = viewer.store.each("job").inspect().await.expect("reads").expect("has begun");
    assert_eq!(batch.succeeded, counts[0]);
    (viewer.connection.counts().total(), found.requests)
}

#[tokio::test(start_paused = true)]
async fn finished_batch_costs_its_listing_and_a_few_reads() {
    // Both send two listing requests and read the batch's record. `inspect` also reads the newest
    // item. `skim` reads the lock and the other batch's record, and asks if `job` is a batch.
    assert_eq!(requests_to_look_at(&[1100, 30]).await, (2 + 2, 2 + 4));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn twenty_five_thousand_finished_items_cost_fifty_requests() {
    let (inspect, skim) = requests_to_look_at(&[3286, 730, 10_000, 8000, 3416]).await;
    println!("inspect: {inspect} requests, skim: {skim}");
    assert!(inspect <= 8 && skim <= 48);
}

#[tokio::test(start_paused = true)]
async fn skim_skips_only_the_old_records_of_batches() {
    let fleet = Fleet::new();
    let store = fleet.process().await.store;
    for night in 0..20 {
        fleet.finish(&format!("night/{night}"), &files(3), 3).await;
    }
    fleet.workers(1, |each| each, &files(2), ends_if("f0001", End::Crashes)).await;
    let others = ["job-2/a", "job/inner/a", "night/publish"];
    for key in others {
        let _ = store.once(key).run(async |_| Ok::<_, Error>(())).await.expect("runs");
    }
    fleet.world.clock.pass(2 * HOUR).await;
    assert_eq!(fleet.skim(Some(3 * HOUR)).await.records.len(), 62 + 3);

    // A late item doesn't write the batch's record until its call ends.
    let mut late = store.each("job").start(["late"]).expect("is valid");
    let _running = fleet.run(late.next()).await.expect("claims");
    let found = fleet.skim(Some(HOUR)).await;
    assert_eq!(found.names(), ["job-2/a", "job/inner/a", "job/late", "night/publish"]);
    assert_eq!((found.old, found.requests), (62 + 21, 1 + 1 + 4));
}
