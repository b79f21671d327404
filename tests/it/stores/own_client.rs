//! Tests the store check with a user-supplied client. Every process runs the check's sequential
//! steps, but only runs the races if no earlier process has saved a passing result, or *pass*
//! (hazard H52).

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use leaselock::prune::PruneOptions;
use leaselock::testing::FakeStore;
use leaselock::{ErrorKind, Store};
use leaselock_test_support::bucket::{Bucket, FailKind, Request, RequestOutcome, Verb};
use leaselock_test_support::clock::{HookedClock, ManualClock, VirtualClock};
use leaselock_test_support::on_every_http_store;
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::world::World;
use object_store::limit::LimitStore;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{
    Attributes, CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult,
};

on_every_http_store!(test_store => test_store;
    default_client_saves_its_pass,
    client_inside_a_prefix_store_saves_its_pass,
);

/// The key prefix of saved check results.
const SAVED: &str = ".leaselock/checked-1-";
/// The number of writes in one check's races.
const RACING_WRITES: u64 = 2 * 20 * 16;
const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_hours(24);

#[tokio::test(start_paused = true)]
async fn later_process_commits_with_few_requests() {
    let world = checked_world().await;

    commit(&process(&world, world.bucket.as_store()).await).await.expect("commits");
    let with_one_call = world.bucket.counts().total();

    world.bucket.reset();
    let store = process(&world, world.bucket.as_store()).await;
    commit_on(&store, world.bucket.as_store()).await.expect("commits");
    let with_both_calls = world.bucket.counts().total();

    println!("requests: {with_one_call}, and {with_both_calls} with objects_on too");
    assert!(with_one_call <= 25 && with_both_calls <= 45);
}

#[tokio::test(start_paused = true)]
async fn crowd_of_later_processes_does_not_race() {
    let world = checked_world().await;

    let job = async |number: u32| {
        let store = process(&world, world.bucket.as_store()).await;
        store.lock(format!("job-{number}")).acquire().await?.release().await
    };
    futures::future::try_join_all((0..32).map(job)).await.expect("all get their locks");

    assert!(world.bucket.counts().total() <= 32 * 25, "{:?}", world.bucket.counts());
}

#[tokio::test(start_paused = true)]
async fn faulty_wrapper_is_refused_despite_a_pass_and_shuts_out_no_good_client() {
    let drops_if_match: fn(&mut PutOptions) = |options| {
        if matches!(options.mode, PutMode::Update(_)) {
            options.mode = PutMode::Overwrite;
        }
    };
    let drops_if_none_match: fn(&mut PutOptions) = |options| {
        if options.mode == PutMode::Create {
            options.mode = PutMode::Overwrite;
        }
    };
    let drops_metadata: fn(&mut PutOptions) = |options| options.attributes = Attributes::new();

    for change in [drops_if_match, drops_if_none_match, drops_metadata] {
        let world = checked_world().await;
        let wrapper = Arc::new(Wrapper { inner: world.bucket.clone(), change });

        assert_unfit(commit(&process(&world, wrapper.clone()).await).await);
        assert_unfit(commit_on(&world.process().await, wrapper).await);

        commit(&process(&world, world.bucket.as_store()).await).await.expect("is a good client");
    }
}

#[tokio::test(start_paused = true)]
async fn wrapper_that_breaks_polls_is_refused_despite_a_pass() {
    let world = checked_world().await;
    let wrapper = Bucket::new(world.bucket.as_store());
    let is_poll = |request: &Request| request.verb == Verb::Get && request.is_conditional;
    wrapper.on_request(move |request| {
        if is_poll(request) { RequestOutcome::DENIED } else { RequestOutcome::Plain }
    });

    assert_unfit(commit(&process(&world, wrapper.as_store()).await).await);

    commit(&process(&world, world.bucket.as_store()).await).await.expect("is a good client");
}

#[tokio::test(start_paused = true)]
async fn wrapper_that_tests_and_writes_in_two_steps_is_refused_without_a_pass() {
    let world = World::new();
    let wrapper = Bucket::new(world.bucket.as_store());
    set_racy(&wrapper, true);

    assert_unfit(commit(&process(&world, wrapper.as_store()).await).await);

    commit(&process(&world, world.bucket.as_store()).await).await.expect("is a good client");
}

#[tokio::test(start_paused = true)]
async fn pass_that_was_copied_does_not_count() {
    let world = checked_world().await;
    let key = saved_key(&*world.raw).await;
    let pass = world.raw.get(&key).await.expect("exists").bytes().await.expect("reads");
    let other = world.with_another_bucket();
    set_racy(&other.bucket, true);

    world.clock.pass(6 * MINUTE).await;
    other.bucket.put(&key, pass.into()).await.expect("copies");

    assert_unfit(commit(&process(&other, other.bucket.as_store()).await).await);
}

#[tokio::test(start_paused = true)]
async fn pass_counts_for_30_days() {
    let world = checked_world().await;
    world.clock.pass(29 * DAY).await;
    assert!(!has_to_race(&world).await);

    world.clock.pass(2 * DAY).await;
    set_racy(&world.bucket, true);

    assert_unfit(commit(&process(&world, world.bucket.as_store()).await).await);
}

#[tokio::test(start_paused = true)]
async fn old_pass_is_replaced() {
    let world = checked_world().await;
    world.clock.pass(31 * DAY).await;

    assert!(has_to_race(&world).await);
    assert!(!has_to_race(&world).await);
}

#[tokio::test(start_paused = true)]
async fn pass_from_before_versioning_does_not_count() {
    let world = checked_world().await;
    world.bucket.configure(|profile| profile.has_generations = true);
    set_racy(&world.bucket, true);

    let error = use_new_lock(&process(&world, world.bucket.as_store()).await).await;

    assert!(error.expect_err("is refused").message().contains("races"));
}

#[tokio::test(start_paused = true)]
async fn process_that_has_relied_on_a_pass_races_when_versioning_is_turned_on() {
    let world = checked_world().await;
    let store = process(&world, world.bucket.as_store()).await;
    use_new_lock(&store).await.expect("has a pass");
    world.bucket.configure(|profile| profile.has_generations = true);
    set_racy(&world.bucket, true);

    assert_unfit(use_new_lock(&store).await);
}

#[tokio::test(start_paused = true)]
async fn pass_of_a_client_that_sends_one_request_at_a_time_does_not_count_for_others() {
    let world = World::new();
    set_racy(&world.bucket, true);
    let limited = Arc::new(LimitStore::new(world.bucket.clone(), 1));
    commit(&process(&world, limited).await).await.expect("never lets writers race");

    assert_unfit(commit(&process(&world, world.bucket.as_store()).await).await);
}

#[tokio::test(start_paused = true)]
async fn luck_after_a_failure_saves_no_pass_until_the_proof_is_deleted() {
    let world = World::new();
    set_racy(&world.bucket, true);
    assert_unfit(commit(&process(&world, world.bucket.as_store()).await).await);

    set_racy(&world.bucket, false);
    let lucky = process(&world, world.bucket.as_store()).await;
    assert!(lucky.diagnose_after_repair().await.expect("is open").is_fit());
    assert!(has_to_race(&world).await);
    assert!(has_to_race(&world).await);

    world.bucket.delete(&saved_key(&*world.raw).await).await.expect("deletes");
    assert!(has_to_race(&world).await);
    assert!(!has_to_race(&world).await);
}

#[tokio::test(start_paused = true)]
async fn lucky_check_that_was_under_way_does_not_overwrite_a_proof() {
    let world = World::new();
    let slow = Bucket::new(world.bucket.as_store());
    let (sender, mut writes_of_the_pass) = tokio::sync::mpsc::unbounded_channel();
    slow.on_request(move |request| {
        if request.verb != Verb::Put || !is_for_saved_result(request) {
            return RequestOutcome::Plain;
        }
        sender.send(()).expect("the test listens");
        RequestOutcome::Late(Duration::from_secs(1))
    });
    let racy = Bucket::new(world.bucket.as_store());
    set_racy(&racy, true);

    let lucky = async { use_new_lock(&process(&world, slow.as_store()).await).await };
    let unlucky = async {
        world.clock.within(MINUTE, writes_of_the_pass.recv()).await;
        use_new_lock(&process(&world, racy.as_store()).await).await
    };
    let (lucky, unlucky) = tokio::join!(lucky, unlucky);

    lucky.expect("has passed");
    assert_unfit(unlucky);
    assert!(has_to_race(&world).await);
}

#[tokio::test(start_paused = true)]
async fn only_a_diagnosis_on_the_same_client_withdraws_the_pass() {
    let world = checked_world().await;
    set_racy(&world.bucket, true);

    // `leaselock doctor` opens the bucket by URL, and results for that are saved in a different
    // object.
    let by_url = world.builder().check_preconditions(true).simulate_bucket().open().await;
    assert!(!by_url.expect("opens").diagnose().await.expect("is open").is_fit());
    assert!(!has_to_race(&world).await);

    let store = process(&world, world.bucket.as_store()).await;
    assert!(!store.diagnose().await.expect("is open").is_fit());
    assert_unfit(commit(&process(&world, world.bucket.as_store()).await).await);
    assert_unfit(commit_on(&world.process().await, world.bucket.as_store()).await);
}

#[tokio::test(start_paused = true)]
async fn failure_without_a_proof_withdraws_the_pass_but_an_outage_does_not() {
    for (fault, withdraws) in
        [(FailKind::BeforeNotSupported, true), (FailKind::BeforeThrottled, false)]
    {
        let world = checked_world().await;
        let wrapper = Bucket::new(world.bucket.as_store());
        wrapper.on_request(move |request| match request.options.mode {
            PutMode::Update(_) if !is_for_saved_result(request) => RequestOutcome::Fails(fault),
            _ => RequestOutcome::Plain,
        });

        let diagnosis = process(&world, wrapper.as_store()).await.diagnose().await;

        assert!(!diagnosis.expect("is open").is_fit());
        assert_eq!(has_to_race(&world).await, withdraws, "{fault:?}");
        assert!(!has_to_race(&world).await);
    }
}

#[tokio::test(start_paused = true)]
async fn client_whose_pass_cannot_be_read_or_saved_runs_the_whole_check() {
    let faults = [
        RequestOutcome::DENIED,
        RequestOutcome::THROTTLED,
        RequestOutcome::Fails(FailKind::BeforeGeneric),
        RequestOutcome::Lost,
    ];
    for (verb, fault) in [Verb::Get, Verb::Put].into_iter().flat_map(|it| faults.map(|f| (it, f))) {
        let world = World::new();
        world.bucket.on_request(move |request| {
            if request.verb == verb && is_for_saved_result(request) {
                fault
            } else {
                RequestOutcome::Plain
            }
        });

        for _ in 0..2 {
            let (has_raced, took) = world.clock.timed(has_to_race(&world)).await;
            assert!(has_raced, "{verb:?} {fault:?}");
            let limit = if fault == RequestOutcome::Lost { MINUTE / 4 } else { Duration::ZERO };
            assert!(took <= limit, "{verb:?} {fault:?}: {took:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_result_is_replaced() {
    for damage in [Vec::new(), vec![0xff; 10], vec![b'1'; 100_000]] {
        let world = checked_world().await;
        world.bucket.put(&saved_key(&*world.raw).await, damage.into()).await.expect("writes");

        assert!(has_to_race(&world).await);
        assert!(!has_to_race(&world).await);
    }
}

#[tokio::test(start_paused = true)]
async fn host_with_a_wrong_clock_works_but_saves_no_valid_pass() {
    for seconds in [-400, 400] {
        let world = World::new();
        let clock = Arc::new(HookedClock::skewed(&world.clock, seconds));
        let store = world.builder().clock(clock).check_preconditions(true).open().await;
        commit(&store.expect("opens")).await.expect("commits");

        assert!(has_to_race(&world).await);
    }
}

#[tokio::test(start_paused = true)]
async fn removal_of_leftovers_and_pruning_spare_the_pass() {
    let world = checked_world().await;
    let leftover = Path::from(".leaselock/check-1");
    world.bucket.put(&leftover, "".into()).await.expect("writes");
    world.clock.pass(20 * DAY).await;

    let deleter = Arc::new(world.bucket.clone());
    let by_url = world.builder().check_preconditions(true).simulate_bucket();
    let by_url = by_url.conditional_delete(deleter).open().await.expect("opens");
    assert!(by_url.diagnose().await.expect("is open").is_fit());
    by_url.prune("", &PruneOptions::new()).await.expect("prunes");

    assert!(world.raw.head(&leftover).await.is_err());
    assert!(!has_to_race(&world).await);
}

/// Nothing advances the manual clock, so any delay in the library would last forever.
#[tokio::test(start_paused = true)]
async fn test_of_a_user_on_a_manual_clock_does_not_wait() {
    for fault in [
        RequestOutcome::Plain,
        RequestOutcome::THROTTLED,
        RequestOutcome::Fails(FailKind::BeforeGeneric),
    ] {
        for is_racy in [false, true] {
            let client = Bucket::in_memory();
            set_racy(&client, is_racy);
            client.on_request(
                move |it| if is_for_saved_result(it) { fault } else { RequestOutcome::Plain },
            );
            let builder = ManualClock::new().process(client.as_store()).check_preconditions(true);
            let store = builder.open().await.expect("opens");

            let result = VirtualClock::new().within(DAY, commit(&store)).await;

            assert_eq!(result.is_err(), is_racy, "{fault:?}: {result:?}");
        }
    }
}

#[tokio::test]
async fn fake_store_commits_on_a_new_client_in_memory() {
    let fake = FakeStore::new();
    commit_on(fake.store(), Arc::new(InMemory::new())).await.expect("commits");
}

#[tokio::test(start_paused = true)]
async fn name_of_the_client_is_not_written_to_the_store() {
    let world = World::new();
    let client = Arc::new(PrefixStore::new(world.bucket.clone(), "secret"));
    commit(&process(&world, client.clone()).await).await.expect("commits");

    let key = saved_key(&*client).await;
    let pass = client.get(&key).await.expect("exists").bytes().await.expect("reads");

    assert!(client.to_string().contains("secret"));
    assert!(!format!("{key} {pass:?}").contains("secret"));
}

async fn default_client_saves_its_pass(test_store: TestStore) {
    assert_saves_its_pass(test_store.object_store(), test_store.path("").as_ref()).await;
}

async fn client_inside_a_prefix_store_saves_its_pass(test_store: TestStore) {
    let client = PrefixStore::new(test_store.object_store(), test_store.path(""));
    assert_saves_its_pass(Arc::new(client), "").await;
}

async fn assert_saves_its_pass(client: Arc<dyn ObjectStore>, prefix: &str) {
    let counted = Bucket::new(client);
    for _ in 0..2 {
        counted.reset();
        let builder = Store::from_object_store(counted.as_store()).prefix(prefix);
        let store = builder.without_hedging().open().await.expect("opens");
        commit(&store).await.expect("commits");
    }

    println!("requests: {}", counted.counts().total());
    // Allow for some retries on a busy host.
    assert!(counted.counts().total() < 50, "{:?}", counted.counts());
}

/// Returns a world in which an earlier process has checked the bucket through its own client.
async fn checked_world() -> World {
    let world = World::new();
    assert!(has_to_race(&world).await);
    world.bucket.reset();
    world
}

async fn process(world: &World, client: Arc<dyn ObjectStore>) -> Store {
    let builder = Store::from_object_store(client).clock(Arc::new(world.clock.clone()));
    builder.runtime(leaselock::TaskRuntime::Current).open().await.expect("opens")
}

/// Commits from a new process, and returns whether that process ran the races.
async fn has_to_race(world: &World) -> bool {
    world.bucket.reset();
    commit(&process(world, world.bucket.as_store()).await).await.expect("commits");
    world.bucket.counts().writes() >= RACING_WRITES
}

async fn commit(store: &Store) -> leaselock::Result<()> {
    commit_to(store, store.objects()).await
}

async fn commit_on(store: &Store, client: Arc<dyn ObjectStore>) -> leaselock::Result<()> {
    commit_to(store, store.objects_on(client)).await
}

async fn commit_to(store: &Store, objects: leaselock::fencing::Objects) -> leaselock::Result<()> {
    let commit = async |guard: &leaselock::LockGuard| {
        guard.fence(&objects).claim("manifest.json").await?.put("[]").await
    };
    store.lock("table").with(commit).await
}

async fn use_new_lock(store: &Store) -> leaselock::Result<()> {
    store.lock(format!("{}", store.random())).acquire().await?.release().await.map(drop)
}

fn set_racy(server: &Bucket, is_racy: bool) {
    server.configure(|profile| profile.has_racy_writes = is_racy);
}

fn is_for_saved_result(request: &Request) -> bool {
    request.key.as_ref().starts_with(SAVED)
}

async fn saved_key(objects: &dyn ObjectStore) -> Path {
    let mut keys: Vec<Path> =
        objects.list(None).map_ok(|object| object.location).try_collect().await.expect("lists");
    keys.retain(|key| key.as_ref().starts_with(SAVED));
    let [key] = keys.try_into().expect("there is one saved result");
    key
}

#[track_caller]
fn assert_unfit(result: leaselock::Result<()>) {
    let error = result.expect_err("is refused");
    assert_eq!(error.kind(), ErrorKind::UnfitStore, "{error:?}");
}

/// A client that modifies each write's options, but displays the same name as the client it wraps.
#[derive(Debug)]
struct Wrapper {
    inner: Bucket,
    change: fn(&mut PutOptions),
}

impl fmt::Display for Wrapper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

#[async_trait]
impl ObjectStore for Wrapper {
    async fn put_opts(
        &self,
        key: &Path,
        body: PutPayload,
        mut options: PutOptions,
    ) -> object_store::Result<PutResult> {
        (self.change)(&mut options);
        self.inner.put_opts(key, body, options).await
    }

    async fn get_opts(&self, key: &Path, options: GetOptions) -> object_store::Result<GetResult> {
        self.inner.get_opts(key, options).await
    }

    fn delete_stream(
        &self,
        keys: BoxStream<'static, object_store::Result<Path>>,
    ) -> BoxStream<'static, object_store::Result<Path>> {
        self.inner.delete_stream(keys)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, object_store::Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> object_store::Result<ListResult> {
        unreachable!("the library lists without a delimiter")
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> object_store::Result<Box<dyn MultipartUpload>> {
        unreachable!("the library sends no multipart uploads")
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> object_store::Result<()> {
        unreachable!("the library copies no objects")
    }
}
