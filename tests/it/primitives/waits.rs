//! Who waits for whom: which deadlocks are named, which waits are none, and what that costs.

use std::time::Duration;

use futures::TryStreamExt;
use leaselock::clock::Clock;
use leaselock::waits::Waits;
use leaselock::{Break, Lock, Store};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::clock::ManualClock;
use object_store::{ObjectStore, ObjectStoreExt};
use tokio::task::JoinHandle;

const SECOND: Duration = Duration::from_secs(1);

struct World {
    clock: ManualClock,
    bucket: Bucket,
}

impl World {
    fn new() -> Self {
        let (clock, bucket) = (ManualClock::new(), Bucket::in_memory());
        bucket.stamp_by(&clock);
        Self { clock, bucket }
    }

    async fn process(&self) -> Store {
        self.clock.process(self.bucket.as_store()).open().await.expect("opens")
    }

    /// Starts a task that holds `outer`, and asks for `inner` two seconds later.
    async fn nest(&self, outer: Lock, inner: Lock) -> JoinHandle<()> {
        let guard = self.clock.passing(outer.acquire()).await.expect("is free");
        let clock = self.clock.clone();
        tokio::spawn(async move {
            let work = async {
                clock.sleep_until(clock.now().boot.plus(2 * SECOND)).await;
                drop(inner.acquire().await);
            };
            let _ = guard.run(work).await;
        })
    }

    /// The waits after `seconds` more.
    async fn waits_after(&self, seconds: u32) -> Waits {
        self.clock.pass(seconds * SECOND).await;
        self.process().await.waits("").await.expect("reads")
    }

    async fn notices(&self) -> usize {
        let listing = self.bucket.list(Some(&".leaselock/waits".into()));
        listing.try_collect::<Vec<_>>().await.expect("lists").len()
    }
}

/// Each deadlock as text, such as `a>b b>a`.
fn deadlocks(waits: &Waits) -> Vec<String> {
    let mut all = Vec::new();
    for deadlock in &waits.deadlocks {
        assert!(deadlock.is_certain);
        let steps = deadlock.waits.iter().map(|it| format!("{}>{}", it.holds, it.waits_for));
        all.push(steps.collect::<Vec<_>>().join(" "));
    }
    all
}

fn waiters(waits: &Waits) -> Vec<(&str, usize)> {
    waits.locks.iter().map(|lock| (lock.name.as_str(), lock.waiters.len())).collect()
}

#[tokio::test]
async fn deadlock_is_named_between_processes_and_between_tasks_until_it_is_broken() {
    for is_one_process in [false, true] {
        let world = World::new();
        let one = world.process().await;
        let other = if is_one_process { one.clone() } else { world.process().await };
        let first = world.nest(one.lock("a").owner("1"), one.lock("b").owner("1")).await;
        let second = world.nest(other.lock("b").owner("2"), other.lock("a").owner("2")).await;
        // This one is stuck too, but ending it would not help.
        let third = world.process().await;
        let behind = world.nest(third.lock("c"), third.lock("a").owner("3")).await;

        // By the second look, the waiters have tickets too, and have outlasted their first notices.
        for seconds in [6, 60] {
            let waits = world.waits_after(seconds).await;
            assert_eq!(deadlocks(&waits), ["a>b b>a"]);
            assert_eq!(waiters(&waits), [("a", 2), ("b", 1)]);
            assert_eq!(waits.deadlocks[0].waits[0].holder.owner.label, "1");
        }
        let below_b = third.waits("b").await.expect("reads");
        assert_eq!((deadlocks(&below_b).len(), waiters(&below_b)), (1, vec![("b", 1)]));
        assert!(third.waits("c").await.expect("reads").deadlocks.is_empty());

        let operator = world.process().await.lock("a");
        world.clock.passing(operator.break_lease(Break::force())).await.expect("breaks");
        assert!(world.waits_after(0).await.deadlocks.is_empty());
        for task in [first, second, behind] {
            world.clock.passing(task).await.expect("ends");
        }
        assert!(world.waits_after(1).await.locks.is_empty());
        assert_eq!(world.notices().await, 0);
    }
}

#[tokio::test]
async fn tasks_of_two_processes_that_only_cross_are_no_deadlock() {
    let world = World::new();
    let (one, other) = (world.process().await, world.process().await);
    // Each process holds one lock and waits for the other, but in tasks that are independent.
    let _a = one.lock("a").acquire().await.expect("is free");
    let _b = other.lock("b").acquire().await.expect("is free");
    world.nest(one.lock("x"), one.lock("b")).await;
    world.nest(other.lock("y"), other.lock("a")).await;

    let waits = world.waits_after(6).await;
    assert_eq!(waiters(&waits), [("a", 1), ("b", 1)]);
    assert_eq!(waits.locks[0].waiters[0].holds[0].name, "y");
    assert!(waits.deadlocks.is_empty());
}

#[tokio::test]
async fn cycle_through_a_semaphore_is_a_deadlock_only_if_no_other_permit_will_return() {
    for has_other_holder in [true, false] {
        let world = World::new();
        let permit = |store: &Store| store.semaphore("pool", 2).permits(1);
        let stores = [world.process().await, world.process().await, world.process().await];
        let [one, two, three] = &stores;
        world.nest(one.lock("a"), permit(one).owner("1")).await;
        world.nest(permit(two), two.lock("a").owner("2")).await;
        let _busy = if has_other_holder {
            Some(permit(three).acquire().await.expect("has room"))
        } else {
            world.nest(permit(three), three.lock("a").owner("3")).await;
            None
        };

        let waits = world.waits_after(6).await;
        assert_eq!(waits.locks.len(), 2);
        let expected: &[&str] = if has_other_holder { &[] } else { &["a>pool pool>a pool>a"] };
        assert_eq!(deadlocks(&waits), expected);
    }
}

#[tokio::test]
async fn reader_that_reads_again_behind_a_writer_waits_for_itself() {
    let world = World::new();
    let reader = world.process().await.rwlock("table").reader().owner("reader");
    world.nest(reader.clone(), reader).await;
    let writer = world.process().await.rwlock("table").writer().owner("writer");
    tokio::spawn(async move { writer.acquire().await });

    assert_eq!(deadlocks(&world.waits_after(8).await), ["table>table"]);
}

#[tokio::test]
async fn several_locks_and_work_that_runs_once_take_part() {
    let world = World::new();
    let (one, other) = (world.process().await, world.process().await);
    let held = one.lock("b").acquire().await.expect("is free");

    // One holds `b` and waits for the key, whose work holds `a` and waits for `b`.
    let (once, both) = (other.once("key"), other.lock_all(["a", "b"]));
    let running = once.run(async |_| both.acquire().await.map(drop));
    let waiting = async {
        world.clock.pass(SECOND).await;
        held.run(one.once("key").start()).await
    };
    let also_behind = world.nest(one.lock("c"), one.lock("a")).await;

    tokio::select! {
        biased;
        _ = running => panic!("b is held"),
        _ = waiting => panic!("the key is held"),
        waits = world.waits_after(8) => {
            assert_eq!(deadlocks(&waits), ["b>key key>b"]);
            let holds = &waits.locks[1].waiters[0].holds;
            assert_eq!(holds.iter().map(|it| &it.name).collect::<Vec<_>>(), ["a", "key"]);
        }
    }
    also_behind.abort();
}

#[tokio::test]
async fn lease_from_a_hand_off_takes_part() {
    let world = World::new();
    let store = world.process().await;
    let first = store.lock("a").acquire().await.expect("is free");
    // The first hand-off writes the record, in order to reserve tokens for the next ones.
    let lock = store.lock("a");
    tokio::spawn(async move { lock.acquire().await.map(drop) });
    world.clock.pass(SECOND / 100).await;
    let lock = store.lock("a");
    let next = tokio::spawn(async move {
        let guard = lock.acquire().await.expect("is handed off");
        let entry = lock.inspect().await.expect("reads").holders[0].token;
        assert_ne!(guard.token(), entry, "the record does not know this token");
        let other = store.lock("b").acquire().await.expect("is free");
        let crossing = lock.clone();
        tokio::spawn(async move { other.run(crossing.acquire()).await });
        let _ = guard.run(store.lock("b").acquire()).await;
    });
    world.clock.pass(SECOND / 100).await;
    drop(first);

    assert_eq!(deadlocks(&world.waits_after(6).await), ["a>b b>a"]);
    assert!(!next.is_finished());
}

#[tokio::test]
async fn callers_of_once_appear_after_a_while_as_one_for_each_process() {
    let world = World::new();
    let _run = world.process().await.once("key").start().await.expect("starts");
    let store = world.process().await;
    let call = |_| {
        let once = store.once("key").owner("waiter");
        tokio::spawn(async move { once.start().await.map(drop) })
    };
    let calls: Vec<_> = (0..20).map(call).collect();

    assert!(world.waits_after(14).await.locks.is_empty());
    let waits = world.waits_after(2).await;
    assert_eq!(waiters(&waits), [("key", 1)]);
    assert_eq!(waits.locks[0].waiters[0].owner.label, "waiter");

    // Whichever of them has written the notice, the last one takes over.
    calls[..19].iter().for_each(JoinHandle::abort);
    assert_eq!(waiters(&world.waits_after(31).await), [("key", 1)]);
    assert_eq!(world.notices().await, 1);

    world.clock.passing(store.shutdown()).await;
    assert_eq!(world.notices().await, 0);
}

#[tokio::test]
async fn waiter_that_holds_nothing_writes_no_notice_and_is_seen_by_its_ticket() {
    let world = World::new();
    let _held = world.process().await.lock("a").acquire().await.expect("is free");
    let lock = world.process().await.lock("a");
    tokio::spawn(async move { lock.acquire().await });

    assert_eq!(waiters(&world.waits_after(25).await), [("a", 1)]);
    assert_eq!(world.notices().await, 0);
}

#[tokio::test]
async fn notice_recovers_from_an_unclear_write_and_expires_after_a_crash() {
    let world = World::new();
    let _held = world.process().await.once("key").start().await.expect("starts");
    let connection = world.bucket.connect();
    let store = world.clock.process(connection.as_store()).open().await.expect("opens");
    tokio::spawn(async move { store.once("key").start().await.map(drop) });

    connection.fail_next_puts(1, FailKind::AfterGeneric);
    assert!(world.waits_after(16).await.locks.is_empty());
    assert_eq!(waiters(&world.waits_after(30).await), [("key", 1)]);

    // To others, a process that can no longer write or delete looks as if it had crashed.
    connection.authorize(|_, _| false);
    world.bucket.put(&".leaselock/waits/garbage".into(), "{".into()).await.expect("writes");
    assert_eq!(waiters(&world.waits_after(80).await), [("key", 1)]);
    assert!(world.waits_after(15).await.locks.is_empty());
    assert_eq!(world.notices().await, 2);
}
