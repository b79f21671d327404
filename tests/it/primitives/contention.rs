//! Tests many processes contending for one lock on a high-latency store, in simulated time.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{LocalBoxFuture, join_all};
use futures::{FutureExt, TryStreamExt};
use leaselock::clock::Clock as _;
use leaselock::{ErrorKind, LockGuard, Store};
use leaselock_test_support::bucket::{Bucket, Line};
use leaselock_test_support::clock::{HookedClock, ManualClock};
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::{Entry, Fault};
use leaselock_test_support::record::{count_writes, record_in, tickets_in};
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::users::{Users, assert_queue_keeps_pace, turns_of_each};
use leaselock_test_support::world::World;
use object_store::memory::InMemory;
use object_store::{ObjectStore, ObjectStoreExt};
use tokio::task::JoinHandle;

const ROUND_TRIP: Duration = Duration::from_millis(50);
const PROCESSES: usize = 8;

fn new_world() -> World {
    World::new().with_round_trip(ROUND_TRIP)
}

/// Starts processes that acquire the lock in a loop.
async fn contend(world: &World, hold: Duration) -> Users {
    let users = Users::new(&world.clock);
    for user in 0..PROCESSES {
        users.start(user, world.process().await.lock("x"), hold);
    }
    users
}

/// Returns how many times each process has held the lock so far.
fn turns_so_far(users: &Users) -> Vec<usize> {
    let turns: Vec<_> = users.turns().iter().map(|turn| turn.user).collect();
    turns_of_each(PROCESSES, &turns)
}

#[tokio::test(start_paused = true)]
async fn turn_on_a_high_latency_store_costs_one_write_and_few_requests() {
    let world = new_world();
    let users = contend(&world, Duration::ZERO).await;
    world.clock.pass(Duration::from_secs(3)).await;
    let writes = count_writes(&world.bucket, "x.lock");
    world.bucket.reset();
    let turns = turns_of_each(PROCESSES, &users.turns_in(Duration::from_secs(10)).await);
    let requests = world.bucket.counts();
    let all = turns.iter().sum::<usize>() as u64;
    assert_queue_keeps_pace(all, writes.load(Ordering::Relaxed), 200);
    assert!(
        turns.iter().min() >= turns.iter().max().map(|most| most * 3 / 4).as_ref(),
        "{turns:?}"
    );
    // A turn costs creating and deleting a ticket, two listings, one record write and a few reads.
    assert!(requests.total() <= all * 12, "{requests:?} for {all}");
    users.stop();
    world.clock.pass(Duration::from_secs(10)).await;
    assert_eq!(world.tickets(), []);
}

#[tokio::test(start_paused = true)]
async fn process_spaces_its_writes_after_refusals() {
    let interval = Duration::from_secs(1);
    let world = new_world();
    world.bucket.limit_writes(&world.clock, interval);
    let store = world.process().await;
    let users = Users::new(&world.clock);
    users.start(0, store.lock("x"), Duration::ZERO);
    world.clock.pass(interval * 10).await;
    world.bucket.reset();
    let turns = users.turns_in(interval * 100).await.len() as u64;
    let requests = world.bucket.counts();
    // Each turn takes two writes.
    assert!(turns >= 45, "{turns:?}");
    assert!(requests.updates <= turns * 5 / 2, "{requests:?} for {turns:?}");
    users.stop();
    world.clock.pass(interval * 10).await;
    // Lift the store's rate limit. The process doesn't know that it's gone yet.
    world.bucket.limit_writes(&world.clock, Duration::ZERO);
    let lock = store.lock("x").ttl(interval);
    let guard = lock.acquire().await.expect("acquires");
    world.clock.pass(interval * 10).await;
    assert!(guard.is_held(), "a renewal was late");
}

/// Each release admits the next ticket, so processes that can only poll have to wait for the queue
/// to drain.
#[tokio::test(start_paused = true)]
async fn processes_without_tickets_follow_those_in_the_queue() {
    let hold = Duration::from_millis(20);
    let world = new_world();
    let restricted = Bucket::new(world.bucket.as_store());
    restricted.deny_deletes();
    restricted.deny_lists();
    let users = Users::new(&world.clock);
    for user in 0..PROCESSES {
        let connection = if user < PROCESSES / 2 { &restricted } else { &world.bucket };
        users.start(user, world.process_on(connection).await.lock("x"), hold);
    }
    world.clock.pass(Duration::from_secs(3)).await;
    users.stop();
    world.clock.pass(Duration::from_secs(20)).await;
    let turns = turns_so_far(&users);
    assert!(turns.iter().all(|turns| *turns > 0), "{turns:?}");
}

#[tokio::test(start_paused = true)]
async fn next_waiter_follows_one_ttl_after_a_holder_from_the_queue_died() {
    let world = new_world();
    let users = contend(&world, Duration::ZERO).await;
    world.clock.pass(Duration::from_secs(2)).await;
    let ttl = Duration::from_secs(6);
    let objects = Bucket::new(world.bucket.as_store());
    let dying = world.process_on(&objects).await;
    let last = tokio::spawn(async move {
        let guard = dying.lock("x").ttl(ttl).acquire().await.expect("acquires");
        // From here on, none of this process's writes reach the store.
        objects.hold_puts();
        guard
    });
    while !last.is_finished() {
        world.clock.pass(Duration::from_millis(50)).await;
    }
    let guard = last.await.expect("no panic");
    let died = world.clock.now().boot;

    let turns = || users.turns().len();
    let before = turns();
    while turns() == before {
        world.clock.pass(Duration::from_millis(50)).await;
        let pause = world.clock.now().boot.since(died);
        assert!(pause <= ttl * 3 / 2, "nobody had the lock for {pause:?}");
    }
    assert!(!guard.is_held(), "two holders");
}

/// Returns a guard with a long lease, and another process's `acquire` call queued behind it.
async fn holder_and_waiter(
    clock: &ManualClock,
    raw: &Arc<InMemory>,
) -> (LockGuard, JoinHandle<LockGuard>) {
    let lock =
        async || clock.process(Arc::clone(raw) as _).open().await.expect("opens").lock("x").fair();
    let (first, second) = (lock().await.ttl(Duration::from_mins(10)), lock().await);
    let held = first.acquire().await.expect("acquires");
    let waiting = tokio::spawn(async move { second.acquire().await.expect("acquires") });
    clock.pass(Duration::from_millis(100)).await;
    (held, waiting)
}

#[tokio::test]
async fn lease_from_the_queue_is_measured_from_its_ticket_and_leaves_it_with_a_renewal() {
    let (clock, raw) = (ManualClock::new(), Arc::new(InMemory::new()));
    let holder = || record_in(&raw, "x.lock").expect("is there").holders.remove(0);
    let queued = clock.now();
    let (held, waiting) = holder_and_waiter(&clock, &raw).await;
    held.release().await.expect("releases");
    let guard = clock.passing(waiting).await.expect("no panic");
    let ttl = holder().ttl;
    assert!(holder().ticket.is_some());
    assert_eq!(clock.now().boot.since(queued.boot) + guard.remaining(), ttl / 10 * 9);

    clock.pass(ttl / 2).await;
    assert!(guard.is_held());
    assert_eq!(holder().ticket, None);
    assert_eq!(tickets_in(&raw), []);
}

#[tokio::test]
async fn waiter_that_lost_its_ticket_takes_a_new_one_for_the_same_place() {
    let (clock, raw) = (ManualClock::new(), Arc::new(InMemory::new()));
    let only_ticket = || {
        let tickets = tickets_in(&raw);
        assert_eq!(tickets.len(), 1, "{tickets:?}");
        tickets[0].clone()
    };
    let _both = holder_and_waiter(&clock, &raw).await;
    let before = only_ticket();
    // The ticket expires during this pause, but the holder's lease doesn't.
    clock.advance(before.ttl);
    clock.pass(Duration::from_secs(10)).await;
    let after = only_ticket();
    assert_ne!(after.id, before.id);
    assert_eq!(after.since, before.since);
}

/// Another process may have ended such a ticket before the last attempt to create it, and relies on
/// it staying ended.
#[tokio::test]
async fn ticket_whose_creation_was_slow_is_replaced() {
    let (clock, raw) = (ManualClock::new(), Arc::new(InMemory::new()));
    let holder = clock.process(Arc::clone(&raw) as _).open().await.expect("opens");
    let _held = holder.lock("x").fair().acquire().await.expect("acquires");
    let objects = Bucket::new(Arc::clone(&raw) as _);
    let slow_key = Arc::new(OnceLock::new());
    let (first_key, frozen) = (Arc::clone(&slow_key), clock.clone());
    objects.on_put(move |path, _, _| {
        // Simulate a frozen VM: only the wall clock shows that more than half a TTL has passed.
        if path.as_ref().ends_with(".ticket") && first_key.set(path.to_string()).is_ok() {
            frozen.move_wall(16_000_000);
        }
    });
    let waiter = clock.process(objects.as_store()).seed(1).open().await.expect("opens");

    let _waiting = tokio::spawn(async move { waiter.lock("x").fair().acquire().await });
    clock.pass(Duration::from_secs(3)).await;

    let tickets = tickets_in(&raw);
    assert_eq!(tickets.len(), 1, "{tickets:?}");
    let slow_key = slow_key.get().expect("a ticket was created");
    assert!(!slow_key.contains(&tickets[0].id.to_string()), "{slow_key}");
}

/// The first renewal moves the entry out from under its ticket, so contenders have to time the
/// entry itself.
#[tokio::test]
async fn lock_is_free_again_after_its_first_renewal_was_never_confirmed() {
    let (clock, raw) = (ManualClock::new(), Arc::new(InMemory::new()));
    let cut_off = Bucket::new(Arc::clone(&raw) as _);
    let waiter = clock.process(cut_off.as_store()).open().await.expect("opens");
    let other = clock.process(Arc::clone(&raw) as _).open().await.expect("opens").lock("x").fair();
    let held = other.acquire().await.expect("acquires");
    let waiting = tokio::spawn(async move { waiter.lock("x").fair().acquire().await });
    clock.pass(Duration::from_millis(100)).await;
    held.release().await.expect("releases");
    let guard = clock.passing(waiting).await.expect("no panic").expect("acquires");

    cut_off.hold_put_answers();
    cut_off.fail_gets(true);
    clock.pass(guard.remaining()).await;
    assert!(!guard.is_held());
    let entry = record_in(&raw, "x.lock").expect("is there").holders.remove(0);
    assert_eq!((entry.id, entry.ticket_id()), (guard.id(), None), "the renewal has been applied");
    let _next = clock.passing(other.acquire_timeout(entry.ttl * 3 / 2)).await.expect("has expired");
}

#[tokio::test(start_paused = true)]
async fn waiters_that_give_up_do_not_stop_the_queue() {
    let world = new_world();
    let users = Users::new(&world.clock);
    let stores = join_all((0..PROCESSES).map(|_| world.process())).await;
    for (user, store) in stores.iter().enumerate() {
        // Every second call times out early.
        let timeouts = [Some(ROUND_TRIP * 7), None].into_iter().cycle().skip(user);
        users.start_calls(user, store.lock("x"), Duration::ZERO, timeouts);
    }
    world.clock.pass(Duration::from_secs(30)).await;
    let turns = turns_so_far(&users);
    assert!(turns.iter().sum::<usize>() >= 60, "{turns:?}");
    users.stop();
    world.clock.pass(Duration::from_secs(30)).await;
    assert_eq!(world.tickets(), []);
    let lock = stores[0].lock("x");
    // The record may still contain an entry whose ticket has ended.
    let soon = Duration::from_secs(20);
    let next = lock.acquire_timeout(soon).await;
    let guard = next.expect("nobody uses the lock");
    guard.release().await.expect("releases");
    let last = lock.inspect().await.expect("reads");
    assert!(last.waiters.is_empty() && last.holders.is_empty(), "{last:?}");
}

#[tokio::test(start_paused = true)]
async fn processes_that_may_not_delete_create_no_tickets() {
    let world = new_world();
    world.bucket.deny_deletes();
    let users = contend(&world, Duration::ZERO).await;
    world.clock.pass(Duration::from_secs(6)).await;
    // Without tickets the processes can only poll, so they get fewer turns.
    let turns = turns_so_far(&users);
    assert!(turns.iter().sum::<usize>() >= 20, "{turns:?}");
    assert_eq!(world.tickets(), []);
    users.stop();
    world.clock.pass(Duration::from_secs(3)).await;
}

#[tokio::test(start_paused = true)]
async fn processes_that_may_not_list_take_turns_and_leave_no_tickets() {
    let hold = Duration::from_millis(20);
    let world = new_world();
    world.bucket.deny_lists();
    let users = contend(&world, hold).await;
    world.clock.pass(Duration::from_secs(20)).await;
    let turns = turns_so_far(&users);
    assert!(turns.iter().sum::<usize>() >= 60, "{turns:?}");

    users.stop();
    world.clock.pass(Duration::from_secs(60)).await;
    let turns = turns_so_far(&users);
    assert!(turns.iter().all(|turns| *turns > 0), "{turns:?}");
    assert_eq!(world.tickets(), []);
}

#[tokio::test(start_paused = true)]
async fn waiter_outside_the_queue_removes_a_dead_holder_for_a_newcomer_ahead_of_it() {
    let world = World::new().with_stopped_store_clock();
    let (holder, connection) = world.process_with_connection().await;
    let _guard = holder.lock("x").acquire().await.expect("is free");
    connection.set_line(Line::Down);
    let watcher = world.process().await.lock("x").queue(false);
    let _watching = tokio::spawn(async move { watcher.acquire().await.map(drop) });
    world.clock.pass(Duration::from_secs(25)).await;

    // The newcomer's clock puts it first, but it would need until 55 s to see the lease expire.
    let behind = HookedClock::skewed(&world.clock, -3600);
    let newcomer = world.process_with_clock(&behind).await.lock("x").fair();
    let _guard = newcomer.acquire().await.expect("acquires");

    let elapsed = world.clock.elapsed();
    assert!(elapsed < Duration::from_secs(45), "{elapsed:?}");
}

/// Each kind of call on the name `x`, with the given timeout.
type Call = for<'s> fn(&'s Store, Duration) -> LocalBoxFuture<'s, leaselock::Result<()>>;
const CALLS: [Call; 6] = [
    |store, limit| {
        async move { store.lock("x").acquire_timeout(limit).await.map(drop) }.boxed_local()
    },
    |store, limit| {
        async move { store.rwlock("x").reader().acquire_timeout(limit).await.map(drop) }
            .boxed_local()
    },
    |store, limit| {
        let permit = store.semaphore("x", 9).permits(1);
        async move { permit.acquire_timeout(limit).await.map(drop) }.boxed_local()
    },
    |store, limit| {
        async move { store.lock_all(["w", "x"]).acquire_timeout(limit).await.map(drop) }
            .boxed_local()
    },
    |store, limit| {
        async move { store.once("x").start_timeout(limit).await.map(drop) }.boxed_local()
    },
    |store, limit| {
        async move { store.election("x").campaign_timeout(limit).await.map(drop) }.boxed_local()
    },
];

/// Makes `call` on a free lock, and lets it lose every race for `lasting`. Returns its error, if
/// any, and how long it took.
async fn lose_races(
    call: Call,
    limit: Duration,
    lasting: Duration,
) -> (Option<ErrorKind>, Duration) {
    let world = new_world();
    let store = world.process().await;
    call(&store, limit).await.expect("is free");
    world.clock.pass(Duration::from_secs(60)).await;

    let (rival, until) = (world.clone(), world.clock.elapsed() + lasting);
    let body = world.record("x").encode().expect("encodes");
    world.bucket.on_put(move |key, _, _| {
        // Rewriting the same bytes changes the record's version.
        if key.as_ref() == "x.lock" && rival.clock.elapsed() < until {
            let put = rival.raw.put(key, body.clone().into());
            put.now_or_never().expect("is in memory").expect("writes");
        }
    });

    let (result, took) = world.clock.timed(call(&store, limit)).await;
    (result.err().map(|error| error.kind()), took)
}

#[tokio::test(start_paused = true)]
async fn call_that_only_loses_races_keeps_trying() {
    for call in CALLS {
        for limit in [Duration::ZERO, Duration::from_secs(10)] {
            let (error, took) = lose_races(call, limit, Duration::from_millis(3500)).await;
            assert_eq!(error, None);
            assert!(took >= Duration::from_millis(3500), "{took:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn try_that_loses_races_for_five_seconds_is_unavailable() {
    for call in CALLS {
        let (error, took) = lose_races(call, Duration::ZERO, Duration::from_hours(1)).await;
        assert_eq!((error, took.as_secs()), (Some(ErrorKind::Unavailable), 5));
    }
}

#[tokio::test(start_paused = true)]
async fn call_that_loses_races_until_its_timeout_is_unavailable() {
    for (index, call) in CALLS.into_iter().enumerate() {
        for limit in [1, 200, 500, 2000, 8000].map(Duration::from_millis) {
            let (error, took) = lose_races(call, limit, Duration::from_hours(1)).await;
            assert_eq!(error, Some(ErrorKind::Unavailable), "call {index}, {limit:?}");
            // A write in flight and its read-back finish, and the call leaves the queue.
            assert!((limit..=limit + ROUND_TRIP * 7).contains(&took), "call {index}: {took:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn shortest_timeout_gets_a_free_lock_after_a_wrong_guess() {
    for call in CALLS {
        let (world, limit) = (new_world(), Duration::from_millis(1));
        let (store, other) = (world.process().await, world.process().await);
        for store in [&store, &other, &store] {
            // The last call assumes that the record is as this process left it.
            call(store, limit).await.expect("is free");
            world.clock.pass(ROUND_TRIP * 4).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn timeouts_hold_on_a_semaphore_that_many_processes_race_for() {
    let (world, limit) = (new_world(), Duration::from_millis(500));
    let mut calls = Vec::new();
    for store in join_all((0..PROCESSES).map(|_| world.process())).await {
        let permit = store.semaphore("x", 50).permits(1);
        // Get the store check out of the way.
        permit.acquire().await.expect("is free").release().await.expect("releases");
        for number in 0..50 {
            let (permit, clock) = (permit.clone(), &world.clock);
            calls.push(async move {
                clock.pass(Duration::from_millis(200) * number).await;
                let (result, took) = clock.timed(permit.acquire_timeout(limit)).await;
                (result.err().map(|error| error.kind()), took)
            });
        }
    }

    let (errors, times): (Vec<_>, Vec<_>) = join_all(calls).await.into_iter().unzip();

    assert!(errors.contains(&None) && errors.contains(&Some(ErrorKind::Unavailable)));
    let longest = times.into_iter().max().expect("has calls");
    assert!(longest <= limit + ROUND_TRIP * 10, "{longest:?}");
}

#[tokio::test(start_paused = true)]
async fn true_refusal_takes_only_the_requests_that_prove_it() {
    let world = new_world();
    let (holder, caller) = (world.process().await, world.process().await);
    let _permit = holder.semaphore("full", 1).permits(1).acquire().await.expect("is free");
    let _reader = holder.rwlock("wanted").reader().acquire().await.expect("is free");
    let writer = world.process().await.rwlock("wanted").writer();
    let _waiting = tokio::spawn(async move { writer.acquire().await.map(drop) });
    world.clock.pass(Duration::from_secs(2)).await;

    // The reader also has to list the queue, and read the writer's ticket.
    let refusals =
        [(caller.semaphore("full", 1).permits(1), 1), (caller.rwlock("wanted").reader(), 3)];
    for (lock, round_trips) in refusals {
        let (result, took) = world.clock.timed(lock.try_acquire()).await;
        assert_eq!(result.expect_err("is busy").kind(), ErrorKind::Busy);
        assert!(took < ROUND_TRIP * (round_trips + 1), "{took:?}");
    }
}

/// Checks that waiters create and delete tickets on an HTTP store.
async fn check_tickets(backend: Backend) {
    let test_store = TestStore::on(backend);
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    proxy.plan(|_| Fault::CommitThenDelay(ROUND_TRIP));
    let mut tasks = Vec::new();
    for _ in 0..4 {
        let store = Store::builder(&url).check_preconditions(false).open().await.expect("opens");
        tasks.push(tokio::spawn(async move {
            for _ in 0..8 {
                let guard = store.lock("x").fair().acquire().await.expect("acquires");
                guard.release().await.expect("releases");
            }
            store.shutdown().await;
        }));
    }
    for task in tasks {
        task.await.expect("no panic");
    }
    // Some clients percent-encode the dots.
    let is_creation = |entry: &Entry| {
        entry.method == "PUT" && entry.path.contains("queue") && entry.path.contains("30000")
    };
    assert!(proxy.log().iter().any(is_creation), "no ticket was created");
    let folder = test_store.path(".leaselock/queue");
    let left = test_store.object_store().list(Some(&folder)).try_collect::<Vec<_>>().await;
    assert_eq!(left.expect("lists"), []);
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn waiters_on_ministack_delete_their_tickets() {
    check_tickets(Backend::Ministack).await;
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn waiters_on_azurite_delete_their_tickets() {
    check_tickets(Backend::Azurite).await;
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn waiters_on_gcs_delete_their_tickets() {
    check_tickets(Backend::Gcs).await;
}
