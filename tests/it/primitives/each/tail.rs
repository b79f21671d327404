//! Tests when a worker lists the batch again after waiting for another worker's survey, and what
//! that second listing may hide (hazard H80).

use leaselock::{LockGuard, Payload};
use leaselock_test_support::bucket::Verb;

use super::*;

impl Fleet {
    /// Rolls listings back to the last `freeze_listings`, as a lagging replica would.
    fn refreeze_listings(&self) {
        self.world.bucket.configure(|profile| profile.listing_age = SECOND * u32::MAX);
    }

    /// Returns a new process, and a log of its batch listings and item requests. The batch must fit
    /// on one listing page.
    async fn logged_process(&self) -> (Process, Arc<Mutex<Vec<Verb>>>) {
        let process = self.process().await;
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&requests);
        process.connection.on_request(move |request| {
            if request.key.as_ref() == "job" || request.key.as_ref().starts_with("job/f") {
                log.lock().expect("is not poisoned").push(request.verb);
            }
            RequestOutcome::Plain
        });
        (process, requests)
    }

    /// Reruns `list`, whose items are all done, and returns how many listings the worker made.
    async fn listings_of_rerun(&self, list: &[String]) -> usize {
        let (process, requests) = self.logged_process().await;
        let each = process.store.each("job");
        each.run(list, async |_, _| Err("ran again")).await.expect("all are done");
        requests.lock().expect("is not poisoned").iter().filter(|&&verb| verb == Verb::List).count()
    }

    /// Acquires the batch's record in a new process, and cuts that process off from the store.
    async fn kill_a_surveyor(&self) -> LockGuard {
        let surveyor = self.process().await;
        let guard = self.run(surveyor.store.lock("job/=batch").acquire()).await.expect("is free");
        surveyor.connection.set_line(Line::Down);
        guard
    }

    /// Runs one worker on each of the `lists`, and returns how often each has listed. The workers
    /// first run an item of their own that has no record yet.
    async fn listings_with_new_items(&self, lists: &[&[String]]) -> Vec<usize> {
        let call = async |(number, list): (usize, &&[String])| {
            let list = [&[format!("f-new-{number}")], *list].concat();
            let (process, requests) = self.logged_process().await;
            let each = process.store.each("job");
            let report = self.worker(&process, each, &list, |_| End::Succeeds).await;
            assert_eq!(report.expect("survives").ran_here, 1);
            let requests = requests.lock().expect("is not poisoned");
            requests.iter().filter(|&&verb| verb == Verb::List).count()
        };
        self.run(join_all(lists.iter().enumerate().map(call))).await
    }

    /// Runs a worker on `items` that has to wait for a survey, and returns its report.
    ///
    /// The batch's record starts out held and without summaries, as during a first survey. Once the
    /// worker has listed and is waiting, this awaits `meanwhile`, and then ends the survey by
    /// restoring the record's previous summaries. It asserts that the worker lists again at that
    /// point.
    async fn wait_out_a_survey(
        &self,
        items: &[String],
        meanwhile: impl Future<Output = ()>,
    ) -> Report {
        let record = self.process().await.store.lock("job/=batch");
        let notes = self.run(record.inspect()).await.expect("reads").payload.expect("has notes");
        let guard = self.run(record.acquire()).await.expect("is free");
        let no_notes = Payload::from_json_str("{}").expect("is JSON");
        self.run(guard.set_payload(no_notes)).await.expect("writes");
        let (process, requests) = self.logged_process().await;

        let survey = async {
            self.world.clock.pass(2 * SECOND).await;
            assert_eq!(*requests.lock().expect("is not poisoned"), [Verb::List]);
            meanwhile.await;
            guard.set_payload(notes).await.expect("writes");
            guard.release().await.expect("releases");
        };
        let worker = self.worker(&process, process.store.each("job"), items, |_| End::Succeeds);
        let (report, ()) = self.run(futures::future::join(worker, survey)).await;
        assert_eq!(requests.lock().expect("is not poisoned")[..2], [Verb::List, Verb::List]);
        report.expect("survives")
    }
}

/// Returns the time from the end of the last item until the last worker exits. The workers start
/// `interval` apart.
async fn tail(fleet: &Fleet, items: &[String], workers: u32, interval: Duration) -> Duration {
    let clock = &fleet.world.clock;
    let last_end = Cell::new(clock.now());
    // Items take 0.5 to 1.5 s, so that the workers list at different times.
    let work = async |item: &str, _: &_| {
        let number: u32 = item[1..].parse().expect("is a number");
        clock.pass(SECOND / 2 + SECOND / 100 * (number * 37 % 100)).await;
        last_end.set(clock.now());
        Ok::<_, String>(())
    };
    let call = async |number| {
        clock.pass(interval * number).await;
        let each = fleet.process().await.store.each("job");
        each.run(items, work).await.expect("the store works")
    };
    fleet.run(join_all((0..workers).map(call))).await;

    let tail = clock.now().since(last_end.get());
    println!("the last worker exited {tail:?} after the last item");
    tail
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn many_workers_exit_soon_after_the_last_item() {
    for interval in [Duration::ZERO, SECOND / 16] {
        let tail = tail(&Fleet::new(), &files(200), 64, interval).await;
        assert!(tail <= 3 * SECOND / 2, "{interval:?}: {tail:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn workers_exit_as_soon_beside_the_records_of_a_shorter_list() {
    let items = files(300);
    let fleet = Fleet::with_unsurveyed_history(&items[..100]).await;
    let tail = tail(&fleet, &items[100..], 64, Duration::ZERO).await;
    assert!(tail <= 3 * SECOND / 2, "{tail:?}");
}

#[tokio::test(start_paused = true)]
async fn first_rerun_lists_once_per_worker_however_the_list_is_sharded() {
    let items = files(400);
    let whole = vec![&items[..]; 8];
    let equal_shards = items.chunks(50).collect();
    // The larger shard covers most of the prefix, and has to wait for the smaller shard's survey.
    let unequal_shards = vec![&items[..150], &items[150..]];

    for lists in [whole, equal_shards, unequal_shards] {
        let fleet = Fleet::with_unsurveyed_history(&items).await;
        let rerun = async |(number, list): (u32, &&[String])| {
            fleet.world.clock.pass(ROUND_TRIP * number).await;
            fleet.listings_of_rerun(list).await
        };
        let listings = fleet.run(join_all((0..).zip(&lists).map(rerun))).await;
        assert_eq!(listings, vec![1; lists.len()]);
    }
}

#[tokio::test(start_paused = true)]
async fn rerun_lists_once_per_worker_although_the_surveyor_is_killed() {
    let items = files(200);
    let fleet = Fleet::with_unsurveyed_history(&items).await;
    let _guard = fleet.kill_a_surveyor().await;

    let start = fleet.world.clock.now();
    let listings = fleet.run(join_all((0..8).map(|_| fleet.listings_of_rerun(&items)))).await;

    assert!(fleet.world.clock.now().since(start) >= 30 * SECOND, "nobody waited for the survey");
    assert_eq!(listings, [1; 8]);
}

#[tokio::test(start_paused = true)]
async fn rerun_lists_once_per_worker_although_the_survey_is_interrupted() {
    let items = files(200);
    let fleet = Fleet::with_unsurveyed_history(&items).await;
    let surveyor = fleet.process().await;
    let guard = fleet.run(surveyor.store.lock("job/=batch").acquire()).await.expect("is free");

    // A surveyor that is cancelled, or whose reads fail, releases the record without leaving a
    // summary.
    let interrupt = async {
        fleet.world.clock.pass(2 * SECOND).await;
        guard.release().await.expect("releases");
    };
    let reruns = join_all((0..8).map(|_| fleet.listings_of_rerun(&items)));
    let (listings, ()) = fleet.run(futures::future::join(reruns, interrupt)).await;

    assert_eq!(listings, [1; 8]);
}

#[tokio::test(start_paused = true)]
async fn worker_with_a_new_item_does_not_list_while_it_waits_for_a_killed_surveyor() {
    let items = files(200);
    let fleet = Fleet::with_unsurveyed_history(&items).await;
    let _guard = fleet.kill_a_surveyor().await;

    let start = fleet.world.clock.now();
    let listings = fleet.listings_with_new_items(&[&items]).await;

    assert!(fleet.world.clock.now().since(start) >= 30 * SECOND, "nobody waited for the survey");
    assert_eq!(listings, [1]);
}

#[tokio::test(start_paused = true)]
async fn shards_with_new_items_do_not_list_again_after_each_other_survey() {
    let items = files(400);
    let fleet = Fleet::with_unsurveyed_history(&items).await;
    let shards: Vec<_> = items.chunks(50).collect();
    assert_eq!(fleet.listings_with_new_items(&shards).await, [1; 8]);
}

#[tokio::test(start_paused = true)]
async fn staler_second_listing_hides_no_item_that_has_never_succeeded() {
    let items = files(120);
    let fleet = Fleet::with_history(&items[..60]).await;
    fleet.world.bucket.freeze_listings().await;
    fleet.thaw_listings();
    fleet.workers(1, |each| each.max_attempts(1), &items[60..], |_| End::Fails).await;
    fleet.take_attempts();

    // The first listing shows the failed items. The second predates their records.
    let go_back = async { fleet.refreeze_listings() };
    let report = fleet.wait_out_a_survey(&items, go_back).await;

    assert_eq!((report.done, report.ran_here), (120, 60));
    assert_eq!(fleet.take_attempts(), items[60..]);
}

#[tokio::test(start_paused = true)]
async fn staler_second_listing_hides_a_forget_only_while_it_lasts() {
    let items = files(60);
    let fleet = Fleet::with_history(&items).await;
    fleet.world.bucket.freeze_listings().await;
    fleet.thaw_listings();
    for item in &items[..30] {
        fleet.forget(item).await;
    }
    fleet.take_attempts();

    // The first listing shows that the items were forgotten. The second predates that, and so
    // matches the summaries.
    let go_back = async { fleet.refreeze_listings() };
    let report = fleet.wait_out_a_survey(&items, go_back).await;
    assert_eq!(report.done, 60);
    assert_eq!(fleet.take_attempts(), [""; 0]);

    fleet.thaw_listings();
    assert_eq!(fleet.complete(1, &items).await, items[..30]);
}
