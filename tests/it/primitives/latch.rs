//! Latches and barriers: on every store, with manual clocks, and on a store that fails on command.

#![allow(clippy::disallowed_methods, reason = "waits in real time, with generous bounds")]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{FutureExt, TryStreamExt};
use leaselock::inspect::LockState;
use leaselock::latch::{Latch, LatchInfo};
use leaselock::{Break, Error, ErrorKind, Store};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::clock::{ManualClock, eventually, eventually_async, run_ready_tasks};
use leaselock_test_support::on_every_store;
use leaselock_test_support::test_store::TestStore;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};

const SECOND: Duration = Duration::from_secs(1);
/// Generous, because hosts are slow and busy.
const LONG: Duration = Duration::from_secs(120);
const ARRIVALS: &str = ".leaselock/arrivals";

on_every_store!(
    latch_opens_when_its_last_member_arrives,
    open_latch_stays_open,
    barrier_keeps_members_in_the_same_round,
    numbered_round_can_be_repeated,
    other_kind_or_member_count_is_refused,
    latches_and_barriers_are_listed_and_cannot_be_broken,
    deleted_latch_is_closed,
    any_member_name_works_and_the_opener_cleans_up,
);

async fn latch(test_store: &TestStore, needed: u32) -> Latch {
    test_store.open().await.latch("merge", needed)
}

async fn in_time<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(LONG, work).await.expect("in time")
}

async fn objects_in(objects: &dyn ObjectStore, folder: &Path) -> usize {
    objects.list(Some(folder)).try_collect::<Vec<_>>().await.expect("lists").len()
}

fn members(info: &LatchInfo) -> Vec<&str> {
    info.members.iter().map(|member| member.member.as_str()).collect()
}

#[track_caller]
fn assert_arrival(status: LatchInfo, arrived: u32, needed: u32) {
    let found = (status.arrived, status.needed, status.is_open);
    assert_eq!(found, (arrived, needed, arrived == needed));
}

#[track_caller]
fn assert_kind<T: std::fmt::Debug>(result: Result<T, Error>, kind: ErrorKind) {
    assert_eq!(result.expect_err("is refused").kind(), kind);
}

async fn latch_opens_when_its_last_member_arrives(test_store: TestStore) {
    const SHARDS: u32 = 16;
    let waiting = latch(&test_store, SHARDS).await;
    let waiting = tokio::spawn(async move { waiting.wait().await });
    // A bit for each member that has begun to arrive.
    let begun = Arc::new(AtomicU64::new(0));
    let arrive = |shard: u32, latch: Latch| {
        let begun = Arc::clone(&begun);
        async move {
            begun.fetch_or(1 << shard, Ordering::SeqCst);
            let arrival = latch.arrive(format!("shard-{shard}")).await.expect("arrives");
            let complete = begun.load(Ordering::SeqCst).count_ones() == SHARDS;
            assert!(!arrival.is_open || complete, "{arrival:?} before all have begun to arrive");
            assert!(arrival.arrived <= SHARDS && arrival.needed == SHARDS);
            arrival
        }
    };
    // Each member arrives twice at once, and each later batch repeats a member of the batch before.
    const BATCH: u32 = 4;
    let mut last = None;
    for first in (0..SHARDS - 1).step_by(BATCH as usize) {
        let shards = (first..(first + BATCH).min(SHARDS - 1)).chain(first.checked_sub(1));
        let mut arriving = Vec::new();
        for shard in shards {
            let handle = latch(&test_store, SHARDS).await;
            arriving.push(tokio::spawn(arrive(shard, handle.clone())));
            arriving.push(tokio::spawn(arrive(shard, handle)));
        }
        for arrived in arriving {
            let arrival = in_time(arrived).await.expect("no task fails");
            assert!(!arrival.is_open, "15 are not enough: {arrival:?}");
            last = last.max(Some(arrival.arrived));
        }
    }
    assert_eq!(last, Some(SHARDS - 1));
    assert!(!waiting.is_finished(), "15 are not enough");
    let info = latch(&test_store, SHARDS).await.inspect().await.expect("reads");
    let mut arrived = members(&info);
    arrived.sort_unstable();
    let mut expected: Vec<_> = (0..SHARDS - 1).map(|shard| format!("shard-{shard}")).collect();
    expected.sort_unstable();
    assert_eq!((arrived.len(), info.is_open), (15, false));
    assert_eq!(arrived, expected, "each once");
    let handle = latch(&test_store, SHARDS).await;
    let racing = (arrive(15, handle.clone()), arrive(15, handle.clone()), arrive(3, handle));
    let (one, two, three) = in_time(async { tokio::join!(racing.0, racing.1, racing.2) }).await;
    assert_arrival(one, 16, 16);
    assert_arrival(two, 16, 16);
    assert!(three.arrived >= 15, "{three:?}");
    in_time(waiting).await.expect("no panic").expect("is open");
}

async fn open_latch_stays_open(test_store: TestStore) {
    let here = latch(&test_store, 2).await;
    let info = here.inspect().await.expect("reads");
    assert_arrival(info, 0, 2);
    assert_arrival(here.arrive("a").await.expect("arrives"), 1, 2);
    assert_arrival(here.arrive("a").await.expect("arrives again"), 1, 2);
    let late = here.wait_timeout(Duration::from_millis(200)).await.expect_err("one is not enough");
    assert_eq!(late.kind(), ErrorKind::Busy);
    assert_arrival(late.latch_info().expect("says who has arrived").clone(), 1, 2);
    in_time(here.arrive_and_wait("b")).await.expect("opens it");
    for handle in [here.clone(), latch(&test_store, 2).await] {
        handle.wait().await.expect("is open");
        let waited = handle.wait_timeout(Duration::ZERO).await.expect("is open");
        assert!(waited.is_open);
        for member in ["a", "another"] {
            assert_arrival(handle.arrive(member).await.expect("is open"), 2, 2);
        }
    }
    let open = here.inspect().await.expect("reads");
    assert_eq!((members(&open), open.is_open), (vec!["a", "b"], true));
}

async fn barrier_keeps_members_in_the_same_round(test_store: TestStore) {
    const PARTIES: usize = 3;
    const ROUNDS: u64 = 3;
    // How many rounds each member has ended.
    let ended: Arc<[AtomicU64; PARTIES]> = Arc::default();
    let mut tasks = Vec::new();
    for member in 0..PARTIES {
        let store = test_store.open().await;
        let barrier = store.barrier("rounds", PARTIES as u32);
        let ended = Arc::clone(&ended);
        tasks.push(tokio::spawn(async move {
            let name = format!("member-{member}");
            for round in 0..ROUNDS {
                ended[member].store(round + 1, Ordering::SeqCst);
                if member == 0 {
                    barrier.round(round).arrive(&name).await.expect("arrives twice");
                }
                barrier.wait(round, &name).await.expect("passes");
                for other in ended.iter() {
                    assert!(other.load(Ordering::SeqCst) > round, "all have ended round {round}");
                }
            }
        }));
    }
    for task in tasks {
        in_time(task).await.expect("no task fails");
    }
}

async fn numbered_round_can_be_repeated(test_store: TestStore) {
    let store = test_store.open().await;
    let barrier = store.barrier("rounds", 2);
    assert_arrival(store.latch("rounds/7", 2).arrive("a").await.expect("arrives"), 1, 2);
    for member in ["b", "a", "b"] {
        in_time(barrier.wait(7, member)).await.expect("has passed");
    }
    assert_arrival(barrier.round(8).inspect().await.expect("reads"), 0, 2);
}

async fn other_kind_or_member_count_is_refused(test_store: TestStore) {
    let store = test_store.open().await;
    let guard = store.lock("lock").acquire().await.expect("acquires");
    let lock = test_store.get("lock.lock").await;
    assert_kind(store.latch("lock", 2).arrive("a").await, ErrorKind::WrongKind);
    assert_kind(store.latch("lock", 2).wait().await, ErrorKind::WrongKind);
    assert_kind(store.latch("lock", 2).inspect().await, ErrorKind::WrongKind);
    assert_eq!(test_store.get("lock.lock").await, lock, "untouched");
    assert!(guard.is_held());
    store.latch("latch", 2).arrive("a").await.expect("arrives");
    assert_kind(store.latch("latch", 3).arrive("b").await, LIMIT_OF_TWO);
    assert_kind(store.latch("latch", 3).wait().await, LIMIT_OF_TWO);
    let info = store.latch("latch", 3).inspect().await.expect("reads any count");
    assert_eq!((info.needed, members(&info)), (2, vec!["a"]));
    test_store.put("odd.lock", b"nonsense").await;
    assert_kind(store.latch("odd", 2).arrive("a").await, ErrorKind::UnreadableRecord);
    assert_kind(store.latch("odd", 2).inspect().await, ErrorKind::UnreadableRecord);
}

const LIMIT_OF_TWO: ErrorKind = ErrorKind::LimitMismatch { stored: 2 };

async fn latches_and_barriers_are_listed_and_cannot_be_broken(test_store: TestStore) {
    let store = test_store.open().await;
    store.latch("a/latch", 2).arrive("x").await.expect("arrives");
    store.barrier("a/b", 2).round(0).arrive("x").await.expect("arrives");
    let mut infos: Vec<_> = store.listing("a/").records().try_collect().await.expect("lists");
    infos.sort_by(|one, other| one.name.cmp(&other.name));
    let listed: Vec<_> = infos.iter().map(|info| (info.name.as_str(), info.state)).collect();
    assert_eq!(listed, [("a/b/0", LockState::Free), ("a/latch", LockState::Free)]);
    for name in ["a/latch", "a/b/0"] {
        let error = store.lock(name).break_lease(Break::force()).await.expect_err("has no holder");
        assert_eq!(error.kind(), ErrorKind::NotHeld);
        assert!(error.to_string().contains(", which nobody holds"), "{error}");
    }
    let info = store.latch("a/latch", 2).inspect().await.expect("reads");
    let json = serde_json::json!(info);
    assert_eq!(
        (&json["arrived"], &json["needed"], &json["open"]),
        (&1.into(), &2.into(), &false.into())
    );
    assert_eq!(json["members"][0]["member"], "x");
}

async fn deleted_latch_is_closed(test_store: TestStore) {
    let latch = latch(&test_store, 2).await;
    latch.arrive("a").await.expect("arrives");
    assert!(latch.arrive("b").await.expect("arrives").is_open);
    test_store.delete("merge.lock").await;
    assert_arrival(latch.arrive("b").await.expect("arrives"), 1, 2);
}

async fn any_member_name_works_and_the_opener_cleans_up(test_store: TestStore) {
    let longest = "é".repeat(64);
    let mut names = ["a", "A", "..", "a/b.lock", "100% #1?", &longest];
    let store = test_store.open().await;
    let latch = store.latch("merge", names.len() as u32);
    for (arrived, name) in (1..).zip(names) {
        assert_arrival(latch.arrive(name).await.expect(name), arrived, names.len() as u32);
    }
    let info = latch.inspect().await.expect("reads");
    let mut arrived = members(&info);
    arrived.sort_unstable();
    names.sort_unstable();
    assert_eq!(arrived, names);

    let folder = test_store.path(ARRIVALS);
    eventually_async("the clean-up", async || {
        objects_in(&*test_store.object_store(), &folder).await == 0
    })
    .await;
}

// ------------------------------------------------------------- with manual clocks, and with faults

/// A store in memory that fails on command. Each process has its own clock.
struct World(Bucket);

impl World {
    fn new() -> Self {
        Self(Bucket::in_memory().ignoring(".leaselock/time"))
    }

    async fn process(&self, clock: &ManualClock) -> Store {
        clock.process(self.0.as_store()).open().await.expect("opens")
    }

    async fn arrival_objects(&self) -> usize {
        objects_in(&self.0, &ARRIVALS.into()).await
    }
}

#[tokio::test]
async fn arrival_with_a_lost_answer_counts_exactly_once() {
    for kind in [
        FailKind::AfterGeneric,
        FailKind::AfterPrecondition,
        FailKind::AfterAlreadyExists,
        FailKind::BeforeGeneric,
        FailKind::BeforeConflict409,
    ] {
        let world = World::new();
        let clock = ManualClock::new();
        let latch = world.process(&clock).await.latch("x", 3);
        for (number, member) in (1..).zip(["a", "b", "a", "c"]) {
            world.0.fail_next_puts(1, kind);
            let arrival = clock.passing(latch.arrive(member)).await;
            let arrived = [1, 2, 2, 3][number - 1];
            assert_arrival(arrival.unwrap_or_else(|e| panic!("{kind:?}: {e:?}")), arrived, 3);
        }
    }
}

#[tokio::test]
async fn arrival_without_an_answer_fails_and_can_be_repeated() {
    let world = World::new();
    let clock = ManualClock::new();
    let latch = world.process(&clock).await.latch("x", 2);
    assert_arrival(latch.arrive("a").await.expect("arrives"), 1, 2);
    world.0.hold_put_answers();
    let arriving = latch.clone();
    let arriving = tokio::spawn(async move { arriving.arrive("b").await });
    world.0.wait_for_held(1).await;
    world.0.fail_gets(true);
    let error = clock.passing(arriving).await.expect("no panic").expect_err("is ambiguous");
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
    world.0.fail_gets(false);
    world.0.release_puts();
    assert_arrival(latch.arrive("b").await.expect("again"), 2, 2);
    // An outage without an ambiguous write is reported as an outage.
    world.0.fail_gets(true);
    let error = clock.passing(latch.arrive("c")).await.expect_err("no answer");
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
}

#[tokio::test]
async fn arrival_that_is_written_late_counts_once() {
    let world = World::new();
    let clock = ManualClock::new();
    let barrier = world.process(&clock).await.barrier("x", 2).round(0);
    assert_arrival(barrier.arrive("a").await.expect("arrives"), 1, 2);
    world.0.hold_puts();
    let arriving = barrier.clone();
    let arriving = tokio::spawn(async move { arriving.arrive("b").await });
    world.0.wait_for_held(1).await;
    // The client gives the request up and sends it again. The first one is still on its way.
    while world.0.abandoned() == 0 {
        clock.advance(SECOND);
        run_ready_tasks().await;
    }
    world.0.release_puts();
    let arrival = clock.passing(arriving).await.expect("no panic").expect("arrives");
    assert_arrival(arrival, 2, 2);
    run_ready_tasks().await;
    assert_eq!(world.arrival_objects().await, 0);
    world.0.apply_abandoned().await;
    assert_eq!(world.arrival_objects().await, 1, "it was created after the clean-up");
    let info = barrier.inspect().await.expect("reads");
    assert_eq!((members(&info), info.is_open), (vec!["a", "b"], true));
}

#[tokio::test]
async fn member_that_arrives_after_the_clean_up_finds_the_latch_open_and_leaves_nothing() {
    let (world, clock) = (World::new(), ManualClock::new());
    let latch = world.process(&clock).await.latch("x", 2);
    latch.arrive("a").await.expect("arrives");
    let slow = World(Bucket::new(world.0.as_store()));
    let late = slow.process(&clock).await.latch("x", 2);
    slow.0.hold_puts();
    let late = tokio::spawn(async move { late.arrive("late").await });
    slow.0.wait_for_held(1).await;

    assert_arrival(latch.arrive("b").await.expect("arrives"), 2, 2);
    run_ready_tasks().await;
    assert_eq!(world.arrival_objects().await, 0);

    slow.0.release_puts();
    let info = late.await.expect("no panic").expect("arrives");
    assert_eq!((members(&info), info.is_open), (vec!["a", "b"], true));
    run_ready_tasks().await;
    assert_eq!(world.arrival_objects().await, 0);
}

#[tokio::test]
async fn leftover_arrivals_do_not_count_when_the_name_is_used_again() {
    let operator = Bucket::in_memory();
    let world = World(Bucket::new(operator.as_store()));
    let latch = world.process(&ManualClock::new()).await.latch("x", 2);
    world.0.deny_deletes();
    latch.arrive("a").await.expect("arrives");
    assert_arrival(latch.arrive("b").await.expect("arrives"), 2, 2);
    run_ready_tasks().await;
    assert_eq!(world.arrival_objects().await, 2);

    operator.delete(&"x.lock".into()).await.expect("deletes");
    assert_arrival(latch.inspect().await.expect("reads"), 0, 2);
    assert_arrival(latch.arrive("b").await.expect("arrives"), 1, 2);
}

/// Lets the last member of the latch `x` for two create its object, but not count.
async fn arrive_without_counting(world: &World, clock: &ManualClock) -> Error {
    let blind = World(Bucket::new(world.0.as_store()));
    blind.0.deny_lists();
    let latch = blind.process(clock).await.latch("x", 2);
    latch.arrive("last").await.expect_err("may not list")
}

#[tokio::test]
async fn waiter_opens_the_latch_if_the_last_member_could_not() {
    let (world, clock) = (World::new(), ManualClock::new());
    let latch = world.process(&clock).await.latch("x", 2);
    latch.arrive("a").await.expect("arrives");
    let waiting = latch.clone();
    let waiting = tokio::spawn(async move { waiting.wait().await });
    clock.pass(LONG).await;

    let error = arrive_without_counting(&world, &clock).await;
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
    assert!(error.to_string().contains("counts its members by listing"), "{error}");
    let info = latch.inspect().await.expect("reads");
    assert_eq!((info.arrived, info.is_open), (2, false));

    // A count is due within a minute, and is made at the next poll.
    clock.pass(SECOND * 64).await;
    waiting.now_or_never().expect("has ended").expect("no panic").expect("is open");
    assert_eq!(world.arrival_objects().await, 0);
}

#[tokio::test]
async fn waiter_that_may_not_write_leaves_the_opening_to_others() {
    let (world, clock) = (World::new(), ManualClock::new());
    let latch = world.process(&clock).await.latch("x", 2);
    latch.arrive("a").await.expect("arrives");
    arrive_without_counting(&world, &clock).await;

    let observer = Bucket::new(world.0.as_store());
    observer.fail_next_puts(u64::MAX, FailKind::BeforeDenied);
    let observer = clock.process(observer.as_store()).check_preconditions(true);
    let observed = observer.open().await.expect("opens").latch("x", 2);
    let error = clock.passing(observed.wait_timeout(SECOND)).await.expect_err("stays closed");
    assert!(matches!(error.latch_info(), Some(LatchInfo { arrived: 2, .. })), "{error:?}");
    assert_arrival(latch.wait_timeout(Duration::ZERO).await.expect("opens it"), 2, 2);
}

#[tokio::test]
async fn closed_latch_is_refused_below_another_prefix() {
    let (world, clock) = (World::new(), ManualClock::new());
    world.process(&clock).await.latch("a/x", 2).arrive("a").await.expect("arrives");
    // Its object would be in another folder, where the first member never looks.
    let nested = clock.process(world.0.as_store()).prefix("a").open().await.expect("opens");
    assert_kind(nested.latch("x", 2).arrive("b").await, ErrorKind::UnreadableRecord);
}

#[tokio::test]
async fn crowd_passes_at_once_with_few_writes_of_the_record() {
    const CROWD: u32 = 128;
    let (world, clock) = (World::new(), ManualClock::new());
    world.0.answer_after(&clock, Duration::from_millis(40));
    world.0.limit_writes(&clock, SECOND);
    let mut tasks = Vec::new();
    for number in 0..CROWD {
        let process = clock.process(world.0.as_store()).seed(number.into());
        let latch = process.open().await.expect("opens").latch("x", CROWD);
        tasks.push(tokio::spawn(async move { latch.arrive_and_wait(format!("m{number}")).await }));
    }

    for _ in 0..100 {
        run_ready_tasks().await;
        clock.advance(Duration::from_millis(20));
    }
    for task in tasks {
        task.now_or_never().expect("has passed within 2 s").expect("no panic").expect("passes");
    }
    let counts = world.0.counts();
    let crowd = u64::from(CROWD);
    assert!(counts.writes() <= crowd + crowd / 2, "{counts:?}");
    assert_eq!((counts.lists, counts.deletes), (crowd, crowd));
}

#[tokio::test]
async fn wait_ends_at_its_timeout_and_costs_conditional_reads() {
    let world = World::new();
    let clock = ManualClock::new();
    let latch = world.process(&clock).await.latch("x", 2);
    assert_arrival(latch.arrive("a").await.expect("arrives"), 1, 2);
    world.0.reset();
    let waiting = latch.clone();
    let waiting = tokio::spawn(async move { waiting.wait_timeout(SECOND * 10).await });
    run_ready_tasks().await;
    for step in 0..100 {
        assert!(!waiting.is_finished(), "after {step} tenths of a second");
        clock.advance(Duration::from_millis(100));
        run_ready_tasks().await;
    }
    let waited = waiting.await.expect("no panic").expect_err("times out");
    assert!(matches!(waited.latch_info(), Some(LatchInfo { arrived: 1, .. })), "{waited:?}");
    let counts = world.0.counts();
    assert!(counts.gets <= 1 + counts.lists && counts.writes() == 0, "{counts:?}");
    assert!((1..=2).contains(&counts.lists), "it counts at the end, and once before: {counts:?}");
    assert!(counts.conditional_gets >= 3 && counts.not_modified == counts.conditional_gets);
    // A waiter notices the opening at its next poll.
    let waiting = latch.clone();
    let waiting = tokio::spawn(async move { waiting.wait().await });
    run_ready_tasks().await;
    latch.arrive("b").await.expect("arrives");
    for _ in 0..31 {
        clock.advance(Duration::from_millis(100));
        run_ready_tasks().await;
    }
    assert!(waiting.is_finished(), "polls come at most 3 s apart");
    waiting.await.expect("no panic").expect("is open");
}

#[tokio::test]
async fn waiter_survives_short_outages_and_fails_in_a_long_one() {
    let world = World::new();
    let clock = ManualClock::new();
    let latch = world.process(&clock).await.latch("x", 2);
    assert_arrival(latch.arrive("a").await.expect("arrives"), 1, 2);
    let waiting = latch.clone();
    let mut waiting = tokio::spawn(async move { waiting.wait().await });
    run_ready_tasks().await;
    for _ in 0..2 {
        world.0.fail_gets(true);
        for _ in 0..20 {
            clock.advance(SECOND);
            run_ready_tasks().await;
        }
        assert!(!waiting.is_finished(), "it retries for 20 s");
        world.0.fail_gets(false);
        for _ in 0..10 {
            clock.advance(SECOND);
            run_ready_tasks().await;
        }
    }
    world.0.fail_gets(true);
    let error = clock.passing(&mut waiting).await.expect("no panic").expect_err("gives up");
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
}

#[tokio::test]
async fn dropped_future_keeps_its_arrival_and_stops_polling() {
    let world = World::new();
    let clock = ManualClock::new();
    let store = world.process(&clock).await;
    let latch = store.latch("x", 2);
    world.0.hold_puts();
    let mut arriving = Box::pin(latch.arrive_and_wait("a"));
    assert!((&mut arriving).now_or_never().is_none());
    world.0.wait_for_held(1).await;
    drop(arriving);
    world.0.release_puts();
    eventually("the task ends", || clock.sleepers() == 0).await;
    run_ready_tasks().await;
    world.0.reset();
    clock.advance(LONG);
    run_ready_tasks().await;
    assert_eq!(world.0.counts().total(), 0, "the waiter polls no more");
    let info = latch.inspect().await.expect("reads");
    assert_eq!(members(&info), ["a"]);
    // A shutdown ends all waits.
    let waiting = latch.clone();
    let waiting = tokio::spawn(async move { waiting.wait().await });
    run_ready_tasks().await;
    clock.passing(store.shutdown()).await;
    assert_kind(waiting.await.expect("no panic"), ErrorKind::ShutDown);
    assert_kind(latch.arrive("b").await, ErrorKind::ShutDown);
}

#[tokio::test]
async fn arrival_costs_one_write_and_one_listing() {
    let world = World::new();
    let latch = world.process(&ManualClock::new()).await.latch("x", 3);
    // Reads, writes, listings and deletions.
    let cost = async |member| {
        world.0.reset();
        latch.arrive(member).await.expect("arrives");
        run_ready_tasks().await;
        let counts = world.0.counts();
        (counts.reads(), counts.writes(), counts.lists, counts.deletes)
    };
    assert_eq!(cost("a").await, (2, 2, 1, 0), "also creates the record");
    assert_eq!(cost("b").await, (2, 1, 1, 0));
    assert_eq!(cost("b").await, (3, 1, 1, 0), "its write is refused, and it reads its object");
    assert_eq!(cost("c").await, (2, 2, 1, 3), "also opens the latch and cleans up");
    assert_eq!(cost("d").await, (1, 0, 0, 0), "is open");
}

#[tokio::test]
async fn invalid_members_and_counts_are_refused_without_a_request() {
    let world = World::new();
    let store = world.process(&ManualClock::new()).await;
    let long = "m".repeat(129);
    for (member, fault) in
        [("", "an empty text"), (long.as_str(), "more than 128 bytes"), ("a\n", "a control")]
    {
        let error = store.latch("x", 2).arrive(member).await.expect_err(fault);
        assert_eq!(error.kind(), ErrorKind::InvalidOptions);
        assert!(error.to_string().contains(fault), "{error}");
        assert_kind(store.barrier("x", 2).wait(0, member).await, ErrorKind::InvalidOptions);
    }
    for number in [0, 1025, u32::MAX] {
        let error = store.latch("x", number).wait().await.expect_err("out of bounds");
        assert_eq!(error.kind(), ErrorKind::InvalidOptions);
        assert!(error.to_string().contains("1 to 1024 members"), "{error}");
        assert_kind(store.barrier("x", number).wait(0, "a").await, ErrorKind::InvalidOptions);
    }
    let error = store.latch("/x", 2).arrive("a").await.expect_err("no name");
    assert_eq!(error.kind(), ErrorKind::InvalidName);
    assert!(error.to_string().contains("the name of a latch"), "{error}");
    assert_eq!(world.0.counts().total(), 0);
    let longest = "m".repeat(128);
    store.latch("x", 1024).arrive(longest.as_str()).await.expect("just fits");
}

#[tokio::test]
async fn poll_that_hangs_delays_no_arrival_and_no_shutdown() {
    let (world, clock) = (World::new(), ManualClock::new());
    let store = world.process(&clock).await;
    let latch = store.latch("x", 3);
    latch.arrive("a").await.expect("arrives");
    world.0.answer_after(&clock, LONG);
    let waiting = latch.clone();
    tokio::spawn(async move { waiting.wait().await });
    run_ready_tasks().await;
    world.0.answer_after(&clock, Duration::ZERO);
    let rest = tokio::spawn(async move {
        latch.arrive("b").await.expect("arrives");
        store.shutdown().await;
    });
    clock.pass(SECOND / 4).await;
    rest.now_or_never().expect("has ended").expect("no panic");
}
