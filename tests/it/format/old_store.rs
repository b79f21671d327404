//! Tests that we can carry on from a store that an earlier version wrote.
//!
//! `format_1.json` has the objects that commit 5d9bb861 left in an S3 bucket, and a handle file.
//! `write_old_store.py` wrote it, and shows how each object came about. **Never regenerate or edit
//! that file.** It stands for data that users already have, so if a test here fails, fix the code.
//! A later version adds a new file, with its own tests, as in [`b2df7ab7`].
//!
//! Each test starts in virtual time, just after the last object was written. No crashed
//! process's lease or ticket has expired by then.

mod b2df7ab7;
mod commit_0141f717;
mod ede1e8c7;
mod shared;

use std::assert_matches;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use futures::TryStreamExt;
use leaselock::clock::{Clock, WallTime};
use leaselock::inspect::{EndReason, Kind, LockInfo, LockState, Mode};
use leaselock::once::{Once, Outcome, Start};
use leaselock::quorum::Quorum;
use leaselock::schedule::Schedule;
use leaselock::status::{Health, PeriodOutcome};
use leaselock::{Error, ErrorKind, FencingToken, HolderId, Lock, LockGuard, Payload, Store};
use leaselock_test_support::clock::VirtualClock;
use leaselock_test_support::world::World;
use object_store::path::Path;
use object_store::{Attribute, ObjectStore, ObjectStoreExt, PutOptions};
use serde::Deserialize;
use serde_json::{Value, json};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

static OLD: LazyLock<OldStore> =
    LazyLock::new(|| serde_json::from_str(include_str!("format_1.json")).expect("is a store"));

#[derive(Deserialize)]
struct OldStore {
    /// The text of the file that `leaselock acquire --handle` wrote.
    #[serde(default)]
    handle: String,
    objects: Vec<OldObject>,
}

#[derive(Deserialize)]
struct OldObject {
    key: String,
    /// The Last-Modified time, in Unix seconds.
    modified: i64,
    /// Not every file has these.
    etag: Option<String>,
    metadata: BTreeMap<String, String>,
    body: String,
}

#[derive(Deserialize)]
struct Handle {
    name: String,
    holder: String,
    token: FencingToken,
}

#[tokio::test(start_paused = true)]
async fn every_record_is_readable() {
    assert_eq!(read_all(&OLD).await, 5, "two markers, two outputs and the batch's record");
}

#[tokio::test(start_paused = true)]
async fn free_lock_keeps_its_counter_payload_and_history() {
    let (_world, store) = open().await;
    let lock = store.lock("café/free");

    let guard = lock.try_acquire().await.expect("is free");

    assert_eq!(guard.token(), old_token("caf%C3%A9/free").next());
    assert_eq!(guard.previous().expect("has one").reason.as_deref(), Some("disk full"));
    guard.release().await.expect("releases");
    let info = lock.inspect().await.expect("reads");
    assert_eq!(value_of(info.payload.as_ref()), json!({ "cursor": 918 }));
    assert_eq!(endings(&info), [EndReason::Released, EndReason::Failed, EndReason::Released]);
    let first = info.history.iter().min_by_key(|hold| hold.token).expect("has one");
    assert_eq!((&*first.owner.label, &*first.owner.host), ("old", "worker-1"));
}

#[tokio::test(start_paused = true)]
async fn crashed_holder_is_taken_over_once_its_lease_has_expired() {
    let (world, store) = open().await;
    let lock = store.lock("crashed");
    let crashed = lock.inspect().await.expect("reads").holders.remove(0);
    assert_eq!(crashed.owner.note.as_deref(), Some("shard 4"));

    let guard = take_over(&world, &lock).await;

    assert_eq!(guard.previous().expect("has one").ended, EndReason::Expired);
    let info = lock.inspect().await.expect("reads");
    assert_eq!(value_of(info.payload.as_ref()), json!({ "cursor": 7 }));
    assert_eq!(endings(&info), [EndReason::Released, EndReason::Expired]);
}

#[tokio::test(start_paused = true)]
async fn pending_break_ends_the_hold_as_broken() {
    let (world, store) = open().await;
    let lock = store.lock("broken");
    assert!(lock.inspect().await.expect("reads").holders[0].broken);

    let previous = take_over(&world, &lock).await.previous().expect("has one");

    assert_eq!(previous.ended, EndReason::Broken);
    assert_eq!(previous.by.as_deref(), Some("operator"));
    assert_eq!(previous.reason.as_deref(), Some("hung"));
}

#[tokio::test(start_paused = true)]
async fn crashed_waiter_is_listed_and_then_skipped() {
    let (world, store) = open().await;
    let lock = store.lock("queued").fair();
    let waiters = lock.inspect().await.expect("reads").waiters;
    assert_eq!(waiters.len(), 1);
    assert_eq!((waiters[0].mode, &*waiters[0].owner.label), (Mode::Exclusive, "old"));

    let _guard = take_over(&world, &lock).await;

    assert!(lock.inspect().await.expect("reads").waiters.is_empty());
}

#[tokio::test(start_paused = true)]
async fn admitted_waiter_holds_the_lock_until_its_ticket_expires() {
    let (world, store) = open().await;
    let lock = store.lock("admitted");
    assert!(lock.inspect().await.expect("reads").holders[0].ticket.is_some());
    assert_eq!(lock.try_acquire().await.expect_err("is held").kind(), ErrorKind::Busy);

    let guard = world.clock.within(2 * MINUTE, lock.acquire()).await.expect("takes over");

    assert!(guard.token() > old_token("admitted"));
    assert_eq!(guard.previous().expect("has one").ended, EndReason::Expired);
}

#[tokio::test(start_paused = true)]
async fn crashed_reader_admits_readers_and_blocks_a_writer() {
    let (world, store) = open().await;
    let table = store.rwlock("table");
    assert_eq!(table.reader().inspect().await.expect("reads").kind, Some(Kind::RwLock));

    let reader = table.reader().try_acquire().await.expect("shares");
    assert_eq!(reader.token(), old_token("table").next());
    reader.release().await.expect("releases");

    let _writer = take_over(&world, &table.writer()).await;
}

#[tokio::test(start_paused = true)]
async fn semaphore_keeps_its_limits_and_its_permits() {
    let (world, store) = open().await;

    // The semaphore was resized from 2 to 3, and a crashed holder has two permits.
    let third = store.semaphore("pool", 2).permits(1).try_acquire().await.expect("has room");
    assert_eq!((third.limit(), third.token()), (3, old_token("pool").next()));
    third.release().await.expect("releases");

    let _two = take_over(&world, &store.semaphore("pool", 3).permits(2)).await;
}

#[tokio::test(start_paused = true)]
async fn election_continues_with_the_next_term() {
    let (world, store) = open().await;
    let election = store.election("leader");
    let leader = election.leader().await.expect("reads").expect("has a leader");
    assert_eq!(leader.term, old_token("leader"));
    assert_eq!(value_of(leader.payload.as_ref()), json!({ "port": 80 }));

    world.clock.pass(2 * HOUR).await;
    let leadership = world.clock.within(MINUTE, election.campaign()).await.expect("wins");

    assert_eq!(leadership.term(), leader.term.next());
}

#[tokio::test(start_paused = true)]
async fn quorum_continues_from_its_members() {
    let (world, store) = open().await;
    let mut members = vec![store];
    for _ in 0..2 {
        let member = world.with_another_bucket();
        load(&member, &OLD).await;
        members.push(member.process().await);
    }
    let quorum = Quorum::new(members).expect("is a quorum");

    let guard = quorum.lock("spread").try_acquire().await.expect("is free");

    assert_eq!(guard.token(), old_token("spread").next());
}

#[tokio::test(start_paused = true)]
async fn done_key_returns_its_result_to_the_same_request_only() {
    let (world, store) = open().await;
    let request = |cents: u32| {
        let key = store.once("pay/done");
        key.fingerprint_json(&json!({ "to": "A", "cents": cents })).expect("is JSON")
    };
    world.clock.pass(365 * DAY).await;

    assert_eq!(stored_result(&request(1299)).await, json!({ "receipt": "A-17" }));
    assert_eq!(
        request(1).start().await.expect_err("differs").kind(),
        ErrorKind::FingerprintMismatch
    );
}

#[tokio::test(start_paused = true)]
async fn result_expires_after_its_retention() {
    let (world, store) = open().await;
    let key = store.once("pay/retained");

    world.clock.pass(6 * DAY).await;
    assert_eq!(stored_result(&key).await, "sent");

    world.clock.pass(2 * DAY).await;
    assert_eq!(run(&key).await, (1, old_token("pay/retained").next()));
}

#[tokio::test(start_paused = true)]
async fn unfinished_keys_keep_their_attempts() {
    let (world, store) = open().await;

    assert_eq!(run(&store.once("pay/failed")).await, (2, old_token("pay/failed").next()));

    let refused = store.once("pay/given-up").max_attempts(2).start().await;
    assert_eq!(refused.expect_err("has no attempts left").kind(), ErrorKind::GaveUp);
    assert_eq!(run(&store.once("pay/given-up")).await, (3, old_token("pay/given-up").next()));

    let crashed = store.once("pay/crashed");
    assert_eq!(crashed.try_start().await.expect_err("is running").kind(), ErrorKind::Busy);
    world.clock.pass(2 * HOUR).await;
    assert_eq!(run(&crashed).await, (2, old_token("pay/crashed").next()));
}

#[tokio::test(start_paused = true)]
async fn job_continues_with_its_next_period() {
    let (world, store) = open().await;
    let job = store.once_per("nightly", Schedule::parse("@daily", Some("UTC")).expect("is valid"));
    let before = job.inspect().await.expect("reads");
    let failure = before.last_failure().expect("failed at first").token;
    let output = store.output("nightly").read(failure).await.expect("reads");
    assert_eq!(output.as_deref(), Some("disk full"));
    assert_eq!(stored_result(&job).await, json!({ "exit_code": 0 }));

    world.clock.pass(DAY).await;
    assert_eq!(run(&job).await, (1, old_token("nightly").next()));

    let period = job.inspect().await.expect("reads").period.expect("has one");
    assert_eq!((period.start, period.missed), (before.period.expect("has one").end, 0));
}

#[tokio::test(start_paused = true)]
async fn job_has_no_cursor_until_a_success_sets_one() {
    let (world, store) = open().await;
    let job = store.once_per("nightly", Schedule::parse("@daily", Some("UTC")).expect("is valid"));

    for expected in [None, Some("100")] {
        world.clock.pass(DAY).await;
        let ran = job.run(async |guard| {
            assert_eq!(guard.cursor(), expected);
            guard.set_cursor("100")
        });
        assert_matches!(ran.await, Ok(Outcome::Ran(())));
    }
}

#[tokio::test(start_paused = true)]
async fn status_finds_the_jobs_by_their_markers() {
    let (_world, store) = open().await;

    let jobs = store.status().read().await.expect("reads").jobs;

    let job = |name: &str| jobs.iter().find(|job| job.name == name).expect("is listed");
    assert_eq!(jobs.len(), 2);
    assert_eq!(job("nightly").health, Health::Ok);
    // This job succeeded in one period, and failed in the next.
    let minutely = job("minutely");
    assert_eq!(minutely.state, LockState::Failed);
    let outcomes: Vec<_> = minutely.periods.iter().map(|period| period.outcome).collect();
    assert_eq!(outcomes, [PeriodOutcome::Succeeded, PeriodOutcome::Failed]);
    assert_eq!(
        minutely.last_success.as_ref().expect("has one").token.next(),
        old_token("minutely")
    );
}

#[tokio::test(start_paused = true)]
async fn batch_runs_only_its_failed_item() {
    let (_world, store) = open().await;
    let batch = store.each("import");
    let info = batch.inspect().await.expect("reads").expect("is a batch");
    assert_eq!((info.first_list_length, info.succeeded, info.failures.len()), (20, 19, 1));
    let mut failures = info.failures;
    batch.read_last_lines(&mut failures).await;
    assert_eq!(failures[0].last_line.as_deref(), Some("bad row"));

    let mut items = vec!["in/b c.csv".to_owned(), "é".to_owned()];
    items.extend((0..18).map(|number| number.to_string()));
    let ran = RefCell::new(Vec::new());
    let work = async |item: &str, guard: &LockGuard| {
        ran.borrow_mut().push((item.to_owned(), guard.attempt()));
        Ok::<_, Error>(())
    };
    let report = batch.run(&items, work).await.expect("runs");

    assert_eq!(ran.take(), [("in/b c.csv".to_owned(), 3)]);
    assert_eq!((report.done, report.ran_here), (20, 1));
}

#[tokio::test(start_paused = true)]
async fn fence_refuses_an_older_token_and_accepts_the_next() {
    let (_world, store) = open().await;
    let objects = store.objects().allow_padding(true);
    // The detached lease was acquired before the one that claimed the objects.
    let older = store.lock("deploy").resume(old_handle().1).await.expect("resumes");
    let next = store.lock("writer").try_acquire().await.expect("is free");
    assert_eq!(next.token(), old_token("writer").next());

    for (path, content) in [
        ("data/state.json", Some("{\"rows\": 1}\n")),
        ("data/rows.csv", Some("a,b\n")),
        ("data/empty.json", None),
    ] {
        let content = content.map(str::as_bytes);
        let object = objects.read(path).await.expect("reads");
        assert_eq!(object.as_ref().map(|object| &object.bytes()[..]), content, "{path}");
        assert!(object.is_none_or(|object| object.token() == Some(old_token("writer"))), "{path}");

        let refused = older.fence(&objects).claim(path).await.expect_err("is older");
        assert_eq!(refused.kind(), ErrorKind::Fenced, "{path}");

        let mut claimed = next.fence(&objects).claim(path).await.expect("claims");
        assert_eq!(claimed.bytes().map(|bytes| &bytes[..]), content, "{path}");
        claimed.put("[]").await.expect("writes");
        let object = objects.read(path).await.expect("reads").expect("exists");
        assert_eq!((&object.bytes()[..], object.token()), (&b"[]"[..], Some(next.token())));
    }
}

#[tokio::test(start_paused = true)]
async fn update_continues_from_the_old_content() {
    let (_world, store) = open().await;
    let objects = store.objects();

    let update = objects.update("data/count.json", |old| {
        assert_eq!(old.expect("exists"), r#"{"n": 2}"#);
        Ok::<_, Error>(Some(r#"{"n": 3}"#))
    });
    update.await.expect("updates");

    let object = objects.read("data/count.json").await.expect("reads").expect("exists");
    assert_eq!(object.bytes(), r#"{"n": 3}"#);
}

#[tokio::test(start_paused = true)]
async fn handle_resumes_and_releases_its_lease() {
    let (world, store) = open().await;
    let (handle, holder) = old_handle();

    let guard = store.lock(&handle.name).resume(holder).await.expect("resumes");
    assert_eq!(guard.token(), handle.token);
    guard.detach().await.expect("detaches");

    let lock = world.process().await.lock(&handle.name);
    lock.release_detached(holder).await.expect("releases");
    assert_eq!(lock.try_acquire().await.expect("is free").token(), handle.token.next());
}

#[tokio::test(start_paused = true)]
async fn cached_pass_skips_the_store_check() {
    let (world, _) = open().await;
    // A pass counts only for its origin, and a simulated bucket's origin is empty.
    let cache = old_object(".leaselock/checked-1");
    let (pass, origin) = cache.body.split_once('\t').expect("has an origin");
    assert_eq!(origin, "http://127.0.0.1:9000/locks/. \"MinIO\"\n");
    world.bucket.put(&cache.key.as_str().into(), format!("{pass}\t\n").into()).await.expect("puts");
    world.bucket.authorize(|request, _| !request.key.as_ref().starts_with(".leaselock/check-"));
    let builder = world.builder().check_preconditions(true).simulate_bucket();
    let store = builder.open().await.expect("opens");

    let _guard = store.lock("writer").try_acquire().await.expect("needs no check");
}

/// Asserts that every record is readable, and returns how many have internal names.
async fn read_all(old: &OldStore) -> usize {
    let (_world, store) = open_with(old).await;

    let records: Vec<_> =
        store.listing("").with_internal_names().records().try_collect().await.expect("lists");

    let stored = old.objects.iter().filter(|object| object.key.ends_with(".lock"));
    assert_eq!(records.len(), stored.count());
    for record in &records {
        assert_eq!(record.problem, None, "{}", record.name);
    }
    records.iter().filter(|record| leaselock::is_internal_name(&record.name)).count()
}

/// Returns a world that has the old objects, and a process in it.
async fn open() -> (World, Store) {
    open_with(&OLD).await
}

async fn open_with(old: &OldStore) -> (World, Store) {
    let last_write = old.objects.iter().map(|object| object.modified).max().expect("has objects");
    let world = World::with_clock(clock_at(last_write + 1));
    load(&world, old).await;
    let store = world.process().await;
    (world, store)
}

/// Puts the old objects into the world's bucket, with their metadata, ETags and Last-Modified times.
async fn load(world: &World, old: &OldStore) {
    world.bucket.configure(|profile| profile.versions_are_digests = true);
    for object in &old.objects {
        let mut options = PutOptions::default();
        for (name, value) in &object.metadata {
            options
                .attributes
                .insert(Attribute::Metadata(name.clone().into()), value.clone().into());
        }
        let key = Path::parse(&object.key).expect("is a key");
        world.bucket.stamp_by(&clock_at(object.modified));
        world.bucket.put_opts(&key, object.body.clone().into(), options).await.expect("puts");
        if let Some(etag) = &object.etag {
            world.bucket.set_etag(&key, etag);
        }
    }
    world.bucket.stamp_by(&world.clock);
}

fn clock_at(unix_seconds: i64) -> VirtualClock {
    VirtualClock::starting_at(WallTime::from_micros(unix_seconds * 1_000_000))
}

fn old_object(key: &str) -> &'static OldObject {
    OLD.objects.iter().find(|object| object.key == key).expect("is in the old store")
}

/// Returns the counter of the old record at `KEY.lock`, without using the library's decoder.
fn old_token(key: &str) -> FencingToken {
    let record: Value =
        serde_json::from_str(&old_object(&format!("{key}.lock")).body).expect("is JSON");
    record["token"].as_u64().and_then(FencingToken::new).expect("has a counter")
}

fn old_handle() -> (Handle, HolderId) {
    let handle: Handle = serde_json::from_str(&OLD.handle).expect("is a handle");
    let holder = handle.holder.parse().expect("is an id");
    (handle, holder)
}

/// Asserts that a crashed holder blocks `lock` until its lease has expired, and then acquires it.
async fn take_over(world: &World, lock: &Lock) -> LockGuard {
    let info = lock.inspect().await.expect("reads");
    let crashed = &info.holders[0];
    assert_eq!(crashed.ttl, HOUR);
    let now = SystemTime::from(world.clock.now().wall);
    let left = crashed.expires_at.duration_since(now).expect("hasn't expired");

    world.clock.pass(left - MINUTE).await;
    assert_eq!(lock.try_acquire().await.expect_err("is held").kind(), ErrorKind::Busy);

    let guard = world.clock.within(5 * MINUTE, lock.acquire()).await.expect("takes over");
    assert!(guard.token() > old_token(lock.name()));
    guard
}

/// Asserts that the key's work runs, and returns the run's attempt and token.
async fn run(key: &Once) -> (u32, FencingToken) {
    match key.run(async |guard| Ok::<_, Error>((guard.attempt(), guard.token()))).await {
        Ok(Outcome::Ran(run)) => run,
        other => panic!("{} did not run: {other:?}", key.key()),
    }
}

/// Asserts that the key's work doesn't run, and returns the stored result.
async fn stored_result(key: &Once) -> Value {
    match key.run(async |_| Ok::<_, Error>(Value::Null)).await {
        Ok(Outcome::AlreadyDone(result)) => result,
        other => panic!("{} was not done: {other:?}", key.key()),
    }
}

/// Asserts that the key's work starts, and lets it fail.
async fn fail(key: &Once) {
    let Ok(Start::Run(run)) = key.start().await else { panic!("{} did not start", key.key()) };
    run.fail("declined").await.expect("releases");
}

/// Runs `job`, and returns the cursor that it received.
async fn received(store: &Store, job: &str) -> Option<String> {
    let job = store.once_per(job, Schedule::parse("10s", None).expect("is valid"));
    match job.run(async |guard| Ok::<_, Error>(guard.cursor().map(str::to_owned))).await {
        Ok(Outcome::Ran(cursor)) => cursor,
        other => panic!("{} did not run: {other:?}", job.key()),
    }
}

/// Repairs `name`, and returns the keys that were forgotten.
async fn forget(store: &Store, name: &str) -> Vec<String> {
    let plan = store.forget([name]).plan().await.expect("plans");
    plan.forget().await.expect("forgets");
    plan.keys().map(|key| key.name.clone()).collect()
}

/// Returns the kind of error with which a repair of `name` is refused.
async fn refusal(store: &Store, name: &str) -> ErrorKind {
    store.forget([name]).plan().await.expect_err("is refused").kind()
}

fn value_of(payload: Option<&Payload>) -> Value {
    payload.expect("has a payload").deserialize().expect("is JSON")
}

/// Returns how the lock's past holds ended, oldest first.
fn endings(info: &LockInfo) -> Vec<EndReason> {
    let mut holds: Vec<_> = info.history.iter().collect();
    holds.sort_by_key(|hold| hold.token);
    holds.iter().map(|hold| hold.ended.clone()).collect()
}
