//! Tests how `status` reports the locks that block a job, long holds and missing leaders.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use leaselock::once::{Run, Start};
use leaselock::status::{Health, JobStatus, LockHealth, LockStatus, StatusQuery, announce_wait};
use leaselock::{ErrorKind, FencingToken, HeldLock, LockGuard};
use leaselock_test_support::bucket::{Bucket, Line, RequestOutcome, Verb};
use leaselock_test_support::world::World;
use object_store::ObjectStoreExt;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::hosts::{new_job, new_process, time, world_at};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_hours(1);
const START: &str = "2026-10-01T00:00:05Z";

async fn start_job(world: &World) -> Run {
    match new_job(world, "@hourly").await.start().await.expect("starts") {
        Start::Run(run) => run,
        Start::Done(_) => panic!("the period has had its success"),
    }
}

/// Acquires `name` for an hour as the process that also announces waits in these tests.
async fn hold_here(world: &World, name: &str) -> LockGuard {
    let lock = new_process(world).await.store.lock(name).owner("hang.py").ttl(HOUR);
    lock.auto_renew(false).acquire().await.expect("is free")
}

/// Makes a process on another host the holder of `name`, for an hour.
async fn hold_elsewhere(world: &World, name: &str) {
    hold_here(world, name).await.detach().await.expect("detaches");
    let (bucket, key) = (&world.bucket, format!("{name}.lock").into());
    let body = bucket.get(&key).await.expect("exists").bytes().await.expect("reads");
    let mut record: Value = serde_json::from_slice(&body).expect("is JSON");
    record["holders"][0]["owner"]["host"] = json!("elsewhere");
    bucket.put(&key, record.to_string().into()).await.expect("writes");
}

/// Announces a wait from a new process, until the task is aborted.
async fn announce(
    world: &World,
    job: &str,
    token: FencingToken,
    locks: &[&str],
) -> (JoinHandle<()>, Bucket) {
    let process = new_process(world).await;
    let job = HeldLock::from_lines(&format!("{job}={token}")).remove(0);
    let locks = locks.iter().map(|&lock| lock.to_owned()).collect();
    let store = process.store;
    let task = tokio::spawn(async move { announce_wait(&store, job, locks).await });
    world.clock.pass(5 * SECOND).await;
    (task, process.connection)
}

async fn query(world: &World) -> StatusQuery {
    new_process(world).await.store.status()
}

async fn only_job(query: StatusQuery) -> JobStatus {
    let [job] = query.read().await.expect("reads").jobs.try_into().expect("there is one job");
    job
}

async fn only_lock(query: StatusQuery) -> LockStatus {
    let overview = query.read().await.expect("reads");
    let [lock] = overview.locks.try_into().expect("there is one lock");
    assert_eq!(overview.is_ok, lock.is_ok);
    lock
}

async fn awaited_locks(world: &World) -> Vec<String> {
    only_job(query(world).await).await.waiting_for.into_iter().map(|wait| wait.name).collect()
}

/// Returns the sorted requests for records that a query sends.
async fn requests(world: &World, ask: impl FnOnce(StatusQuery) -> StatusQuery) -> Vec<String> {
    let (observer, sent) = (new_process(world).await, Arc::new(Mutex::new(Vec::new())));
    let log = Arc::clone(&sent);
    observer.connection.on_request(move |request| {
        let verb = if request.verb == Verb::List { "list" } else { "read" };
        assert_matches!(request.verb, Verb::Get | Verb::List, "status only reads");
        log.lock().expect("no panic").push(format!("{verb} {}", request.key));
        RequestOutcome::Plain
    });
    let _ = ask(observer.store.status()).read().await.expect("reads");
    let mut sent = sent.lock().expect("no panic").clone();
    sent.sort();
    sent
}

#[tokio::test(start_paused = true)]
async fn waiting_job_names_the_lock_and_its_holder_and_keeps_its_health() {
    let world = world_at(START);
    hold_elsewhere(&world, "orders").await;
    let run = start_job(&world).await;
    let _wait = announce(&world, "job", run.guard().token(), &["free", "orders"]).await;
    world.clock.pass(10 * MINUTE).await;

    for names in [&[][..], &["job"]] {
        let job = only_job(query(&world).await.of(names.to_vec())).await;

        assert_eq!((job.health, job.is_ok), (Health::Running, true));
        let [wait] = job.waiting_for.try_into().expect("only one lock is busy");
        assert_eq!((&*wait.name, &*wait.holders[0].owner.label), ("orders", "hang.py"));
        assert_eq!(wait.held_for.as_secs() / 60, 10);
    }
    let unhealthy = only_job(query(&world).await.of(["job"]).succeeded_within(HOUR)).await;
    assert_eq!((unhealthy.is_ok, unhealthy.waiting_for.len()), (false, 1));
}

#[tokio::test(start_paused = true)]
async fn wait_ends_when_it_is_given_up_or_its_process_dies() {
    let world = world_at(START);
    hold_elsewhere(&world, "a").await;
    hold_elsewhere(&world, "b").await;
    let run = start_job(&world).await;
    let (giving_up, _) = announce(&world, "job", run.guard().token(), &["a"]).await;
    let (_dying, connection) = announce(&world, "job", run.guard().token(), &["b"]).await;
    assert_eq!(awaited_locks(&world).await, ["a", "b"]);

    giving_up.abort();
    world.clock.pass(SECOND).await;
    assert_eq!(awaited_locks(&world).await, ["b"]);

    connection.set_line(Line::Down);
    world.clock.pass(30 * SECOND).await;
    assert_eq!(awaited_locks(&world).await, [""; 0]);

    // The process was only cut off, and is still waiting.
    connection.set_line(Line::Up);
    world.clock.pass(2 * MINUTE).await;
    assert_eq!(awaited_locks(&world).await, ["b"]);
}

#[tokio::test(start_paused = true)]
async fn waiter_that_has_its_lock_is_not_waiting_although_its_record_says_so() {
    let world = world_at(START);
    let run = start_job(&world).await;
    let _wait = announce(&world, "job", run.guard().token(), &["mine", "theirs"]).await;

    let _guard = hold_here(&world, "mine").await;
    hold_elsewhere(&world, "theirs").await;

    assert_eq!(awaited_locks(&world).await, ["theirs"]);
}

#[tokio::test(start_paused = true)]
async fn wait_of_an_earlier_run_is_not_shown() {
    let world = world_at(START);
    hold_elsewhere(&world, "orders").await;
    let first = start_job(&world).await;
    let _orphan = announce(&world, "job", first.guard().token(), &["orders"]).await;
    assert_eq!(awaited_locks(&world).await, ["orders"]);

    first.fail("exit 1").await.expect("releases");
    assert_eq!(awaited_locks(&world).await, [""; 0]);
    let _second = start_job(&world).await;
    world.clock.pass(MINUTE).await;
    assert_eq!(awaited_locks(&world).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn job_that_is_not_waiting_costs_no_extra_request() {
    let world = world_at(START);
    hold_elsewhere(&world, "orders").await;
    let run = start_job(&world).await;
    let usual = ["list =jobs", "read =jobs/job.lock", "read job.lock"];
    assert_eq!(requests(&world, |all| all).await, usual);
    assert_eq!(requests(&world, |it| it.of(["job"])).await, ["list =jobs/job", "read job.lock"]);

    let (wait, _) = announce(&world, "job", run.guard().token(), &["orders"]).await;
    assert_eq!(requests(&world, |all| all).await.len(), usual.len() + 2);
    wait.abort();
    world.clock.pass(2 * MINUTE).await;
    assert_eq!(requests(&world, |all| all).await, usual);

    run.finish(&()).await.expect("records");
    assert_eq!(requests(&world, |all| all).await, usual);
    world.clock.pass(HOUR).await;
    let _next = start_job(&world).await;
    let by_age = |query: StatusQuery| query.of(["job"]).succeeded_within(2 * HOUR);
    assert_eq!(requests(&world, by_age).await, ["read job.lock"]);
}

#[tokio::test(start_paused = true)]
async fn wait_under_a_lock_that_is_no_scheduled_job_writes_nothing() {
    let world = world_at(START);
    let outer = hold_here(&world, "payments/42").await;

    let (task, _) = announce(&world, "payments/42", outer.token(), &["orders"]).await;

    assert!(task.is_finished());
    assert_eq!(requests(&world, |all| all).await, ["list =jobs"]);
    let record = new_process(&world).await.store.lock("=jobs/payments/42/=waiting/0");
    assert_eq!(record.inspect().await.expect("reads").kind, None);
}

#[tokio::test(start_paused = true)]
async fn next_due_time_skips_a_run_in_progress_but_not_a_failed_one() {
    let world = world_at(START);
    let due = async || only_job(query(&world).await).await.next_due_at;
    let at = |text| Some(UNIX_EPOCH + time(text).as_duration().unsigned_abs());

    let run = start_job(&world).await;
    assert_eq!(due().await, at("2026-10-01T01:00:00Z"));
    run.fail("exit 1").await.expect("releases");
    assert_eq!(due().await, at("2026-10-01T00:00:00Z"));
    start_job(&world).await.finish(&()).await.expect("records");
    world.clock.pass(3 * HOUR).await;
    assert_eq!(due().await, at("2026-10-01T01:00:00Z"));
}

#[tokio::test(start_paused = true)]
async fn hold_is_overdue_from_its_limit_until_its_release() {
    let world = world_at(START);
    let health =
        async || only_lock(query(&world).await.held_at_most("orders", 5 * MINUTE)).await.health;
    assert_eq!(health().await, LockHealth::Absent);

    let lock = new_process(&world).await.store.lock("orders");
    let guard = lock.acquire().await.expect("is free");
    world.clock.pass(4 * MINUTE).await;
    assert_eq!(health().await, LockHealth::Held);
    world.clock.pass(2 * MINUTE).await;
    assert_eq!(health().await, LockHealth::Overdue);
    guard.release().await.expect("releases");
    assert_eq!(health().await, LockHealth::Free);
}

#[tokio::test(start_paused = true)]
async fn dead_holder_of_a_permit_is_no_long_hold() {
    let world = world_at(START);
    let (dead, live) = (new_process(&world).await, new_process(&world).await);
    let _dead = dead.store.semaphore("api", 3).permits(1).acquire().await.expect("has room");
    world.clock.pass(10 * MINUTE).await;
    let _live = live.store.semaphore("api", 3).permits(1).acquire().await.expect("has room");
    let check = async || only_lock(query(&world).await.held_at_most("api", 5 * MINUTE)).await;
    assert_eq!(check().await.health, LockHealth::Overdue);

    dead.connection.set_line(Line::Down);
    world.clock.pass(MINUTE).await;

    let lock = check().await;
    assert_eq!((lock.health, lock.holders.len()), (LockHealth::Held, 1));
}

#[tokio::test(start_paused = true)]
async fn election_has_no_leader_after_a_crash_or_a_resignation() {
    let world = world_at(START);
    let health = async || only_lock(query(&world).await.has_leader("svc")).await.health;
    let leader = new_process(&world).await;
    let _term = leader.store.election("svc").to_lock().acquire().await.expect("wins");
    world.clock.pass(HOUR).await;
    assert_eq!(health().await, LockHealth::Held);

    leader.connection.set_line(Line::Down);
    world.clock.pass(MINUTE).await;
    assert_eq!(health().await, LockHealth::Leaderless);

    let successor = new_process(&world).await.store.election("svc").to_lock();
    let term = successor.acquire().await.expect("wins");
    assert_eq!(health().await, LockHealth::Held);
    term.release().await.expect("resigns");
    assert_eq!(health().await, LockHealth::Leaderless);
}

#[tokio::test(start_paused = true)]
async fn named_locks_are_read_without_a_listing_and_one_bad_record_hides_none() {
    let world = world_at(START);
    start_job(&world).await.fail("exit 1").await.expect("releases");
    hold_elsewhere(&world, "good").await;
    world.bucket.put(&"spoilt.lock".into(), "{".into()).await.expect("writes");
    let ask = |query: StatusQuery| query.held_at_most("good", HOUR).has_leader("spoilt");

    assert_eq!(requests(&world, ask).await, ["read good.lock", "read spoilt.lock"]);
    let overview = ask(query(&world).await.of([""])).read().await.expect("reads");
    let healths: Vec<_> = overview.locks.iter().map(|lock| lock.health).collect();
    assert_eq!((overview.jobs.len(), healths), (1, vec![LockHealth::Unreadable, LockHealth::Held]));

    let zero = query(&world).await.held_at_most("good", Duration::ZERO).read().await;
    assert_eq!(zero.expect_err("is refused").kind(), ErrorKind::InvalidOptions);
}
