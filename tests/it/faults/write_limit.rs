//! Tests that every call succeeds on a store that strictly allows one write per second per object,
//! the limit that R2 and Google document. A few quick retries would all fall within the same
//! second.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::TryStreamExt;
use leaselock::clock::{BootTime, Clock};
use leaselock::prune::PruneOptions;
use leaselock::{Error, ErrorKind, Store};
use leaselock_test_support::bucket::{RequestOutcome, Verb};
use leaselock_test_support::world::World;
use object_store::ObjectStore;
use object_store::path::Path;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);
/// Backoff is jittered, so a call may get through by luck, but not this many times in a row.
const ROUNDS: usize = 20;

struct StrictStore {
    world: World,
    throttled: Arc<Mutex<usize>>,
}

impl StrictStore {
    fn new() -> Self {
        let world = World::new();
        let World { clock, bucket, .. } = &world;

        let changed_at = Arc::new(Mutex::new(HashMap::<Path, BootTime>::new()));
        bucket.on_applied({
            let (clock, changed_at) = (clock.clone(), Arc::clone(&changed_at));
            move |request| {
                if matches!(request.verb, Verb::Put | Verb::Delete) {
                    let mut changed_at = changed_at.lock().expect("no panic");
                    changed_at.insert(request.key.clone(), clock.now().boot);
                }
            }
        });

        let throttled = Arc::new(Mutex::new(0));
        bucket.on_request({
            let (clock, throttled) = (clock.clone(), Arc::clone(&throttled));
            move |request| {
                let last = changed_at.lock().expect("no panic").get(&request.key).copied();
                let is_early = last.is_some_and(|last| clock.now().boot.since(last) < SECOND);
                if is_early && matches!(request.verb, Verb::Put | Verb::Delete) {
                    *throttled.lock().expect("no panic") += 1;
                    return RequestOutcome::THROTTLED;
                }
                RequestOutcome::Plain
            }
        });
        Self { world, throttled }
    }

    async fn process(&self) -> Store {
        let builder = self.world.builder();
        builder.conditional_delete(Arc::new(self.world.bucket.clone())).open().await.expect("opens")
    }

    /// Awaits `work`, and asserts that it was throttled at least once.
    async fn run(&self, work: impl Future<Output = ()>) {
        *self.throttled.lock().expect("no panic") = 0;
        work.await;
        assert!(*self.throttled.lock().expect("no panic") > 0, "no write was throttled");
    }

    async fn keys(&self) -> Vec<String> {
        let keys = self.world.bucket.list(None).map_ok(|object| object.location.to_string());
        keys.try_collect().await.expect("lists")
    }
}

#[tokio::test(start_paused = true)]
async fn lock_that_was_just_released_is_acquired_without_waiting() {
    let strict = StrictStore::new();
    let work = async {
        for _ in 0..ROUNDS {
            let store = strict.process().await;
            let guard = store.lock("x").try_acquire().await.expect("is free");
            guard.release().await.expect("releases");
        }
    };
    strict.run(work).await;
}

#[tokio::test(start_paused = true)]
async fn new_guard_renews() {
    let strict = StrictStore::new();
    let store = strict.process().await;
    let work = async {
        for round in 0..ROUNDS {
            let guard = store.lock(format!("x{round}")).acquire().await.expect("acquires");
            guard.renew().await.expect("renews");
        }
    };
    strict.run(work).await;
}

#[tokio::test(start_paused = true)]
async fn record_that_was_just_written_is_updated_by_anybody() {
    let strict = StrictStore::new();
    let (holder, other) = (strict.process().await, strict.process().await);
    let work = async {
        for round in 0..ROUNDS {
            let name = format!("x{round}");
            let semaphore = holder.semaphore(&name, 2);
            let _permit = semaphore.permits(1).acquire().await.expect("acquires");
            semaphore.resize(3).await.expect("the holder's process resizes");
            other.semaphore(&name, 3).resize(4).await.expect("another process resizes");
        }
    };
    strict.run(work).await;
}

#[tokio::test(start_paused = true)]
async fn waiter_that_gives_up_at_once_leaves_no_ticket() {
    let strict = StrictStore::new();
    let holder = strict.process().await.lock("x");
    let _held = holder.acquire().await.expect("is free");
    let lock = strict.process().await.lock("x").fair();
    let tickets =
        async || strict.keys().await.iter().filter(|key| key.ends_with(".ticket")).count();

    let waiting = tokio::spawn(async move { lock.acquire().await });
    strict.world.clock.pass(SECOND / 4).await;
    assert_eq!(tickets().await, 1);
    waiting.abort();
    strict.run(strict.world.clock.pass(5 * SECOND)).await;

    assert_eq!(tickets().await, 0);
}

#[tokio::test(start_paused = true)]
async fn prune_deletes_old_records_and_its_own_scratch_objects() {
    let strict = StrictStore::new();
    let store = strict.process().await;
    strict
        .run(async { store.lock("x").with(async |_| Ok::<_, Error>(())).await.expect("acquires") })
        .await;
    strict.world.clock.pass(2 * HOUR).await;

    let work = async {
        let options = PruneOptions::new().older_than(HOUR);
        let report = store.prune("", &options).await.expect("prunes");
        assert!(report.unfit.is_none(), "{report:?}");
    };
    strict.run(work).await;

    assert_eq!(strict.keys().await, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn races_whose_deletes_never_get_through_pass_no_store_for_pruning() {
    let strict = StrictStore::new();
    let store = strict.process().await;
    // Let the first two deletes through, because the check sends those sequentially.
    let deletes = AtomicUsize::new(0);
    strict.world.bucket.on_request(move |request| {
        let is_conditional_delete = request.verb == Verb::Delete && request.is_conditional;
        let is_in_a_race = is_conditional_delete && deletes.fetch_add(1, Ordering::Relaxed) >= 2;
        if is_in_a_race { RequestOutcome::THROTTLED } else { RequestOutcome::Plain }
    });

    let error = store.prune("", &PruneOptions::new()).await.expect_err("fails");

    assert!(error.without_hint().contains("had a clear outcome"), "{error:#}");
}

#[tokio::test(start_paused = true)]
async fn store_passes_its_check_and_keeps_no_scratch_objects() {
    let strict = StrictStore::new();
    let builder = strict.world.builder().check_preconditions(true);
    let store = builder.open().await.expect("opens");

    strict
        .run(async { store.lock("x").with(async |_| Ok::<_, Error>(())).await.expect("acquires") })
        .await;

    let keys = strict.keys().await;
    let [result, record] = &keys[..] else { panic!("{keys:?}") };
    assert!(result.starts_with(".leaselock/checked-1-") && record == "x.lock", "{keys:?}");
}

#[tokio::test(start_paused = true)]
async fn call_that_must_not_wait_gives_up_on_lasting_throttling() {
    let strict = StrictStore::new();
    let store = strict.process().await;
    store.lock("x").inspect().await.expect("reads");
    strict.world.bucket.on_request(|_| RequestOutcome::THROTTLED);
    let began = strict.world.clock.now().boot;

    let error = store.lock("x").try_acquire().await.expect_err("fails");

    let took = strict.world.clock.now().boot.since(began);
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
    assert!((2 * SECOND..5 * SECOND).contains(&took), "{took:?}");
}
