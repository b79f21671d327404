//! Many processes that want one lock on a high-latency store, in simulated time.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures::TryStreamExt;
use leaselock::clock::Clock as _;
use leaselock::{LockGuard, Store};
use leaselock_test_support::bucket::{Bucket, Counted, Counts};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::ManualClock;
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::{Entry, Fault};
use leaselock_test_support::record::{record_in, tickets_in};
use leaselock_test_support::test_store::TestStore;
use object_store::memory::InMemory;
use object_store::{ObjectStore, ObjectStoreExt};
use proto::record::Ticket;
use tokio::task::JoinHandle;

const ROUND_TRIP: Duration = Duration::from_millis(50);
const PROCESSES: usize = 8;

struct Contention {
    clock: ManualClock,
    /// The store below `objects`, for requests that are neither counted nor slow.
    raw: Arc<InMemory>,
    objects: Bucket,
    stores: Vec<Store>,
    /// How often each process acquired the lock.
    acquired: Arc<Mutex<Vec<u64>>>,
    writes: Arc<AtomicU64>,
    /// The longest call that has ended.
    longest_wait: Arc<Mutex<Duration>>,
    /// How long each process holds the lock.
    hold: Duration,
}

impl Contention {
    async fn new() -> Self {
        Self::of(PROCESSES).await
    }

    async fn of(processes: usize) -> Self {
        Self::at(processes, ROUND_TRIP, None).await
    }

    /// On a store at this distance. It refuses writes of one object in quicker succession than `interval`.
    async fn at(processes: usize, round_trip: Duration, interval: Option<Duration>) -> Self {
        let (clock, raw) = (ManualClock::new(), Arc::new(InMemory::new()));
        let objects = Bucket::new(Arc::clone(&raw) as _);
        // Waiters judge tickets by their stamps, which must not depend on the speed of this host.
        objects.stamp_by(&clock);
        // A new record would start its tokens from the real time, so runs would differ.
        let free = include_str!("../format/golden/free.json");
        objects.put(&"x.lock".into(), free.into()).await.expect("is created");
        objects.answer_after(&clock, round_trip);
        if let Some(interval) = interval {
            objects.limit_writes(&clock, interval);
        }
        let writes = Arc::<AtomicU64>::default();
        let counter = Arc::clone(&writes);
        objects.on_put(move |path, _, _| {
            counter.fetch_add(u64::from(path.as_ref() == "x.lock"), Ordering::Relaxed);
        });
        let mut stores = Vec::new();
        for seed in 0..processes as u64 {
            stores.push(clock.process(objects.as_store()).seed(seed).open().await.expect("opens"));
        }
        let acquired = Arc::new(Mutex::new(vec![0; processes]));
        let (hold, longest_wait) = (Duration::ZERO, Arc::default());
        Self { clock, raw, objects, stores, acquired, writes, longest_wait, hold }
    }

    /// A process with many tasks, and a last one with one task.
    async fn of_two(round_trip: Duration, interval: Option<Duration>) -> Self {
        let mut contention = Self::at(2, round_trip, interval).await;
        for _ in 1..PROCESSES {
            contention.stores.insert(0, contention.stores[0].clone());
        }
        let (hold, acquired) = (Duration::from_millis(5), vec![0; PROCESSES + 1]);
        Self { hold, acquired: Arc::new(Mutex::new(acquired)), ..contention }
    }

    /// Each process acquires and releases the lock until `stop` is set. Every other call gives up after
    /// `patience`.
    fn start(&self, patience: Option<Duration>) -> Arc<AtomicBool> {
        let (stop, held) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        for (number, store) in self.stores.iter().cloned().enumerate() {
            let (stop, held) = (Arc::clone(&stop), Arc::clone(&held));
            let (acquired, clock) = (Arc::clone(&self.acquired), self.clock.clone());
            let hold = self.hold;
            let longest_wait = Arc::clone(&self.longest_wait);
            tokio::spawn(async move {
                for call in number.. {
                    let limit = patience.filter(|_| call % 2 == 0);
                    let lock = store.lock("x");
                    let began = clock.now().boot;
                    let lock = lock.acquire_timeout(limit).await;
                    {
                        let mut longest = longest_wait.lock().expect("no panic");
                        *longest = clock.now().boot.since(began).max(*longest);
                    }
                    if let Some(guard) = lock.acquired() {
                        assert!(!held.swap(true, Ordering::Relaxed), "two holders");
                        acquired.lock().expect("no panic")[number] += 1;
                        clock.sleep_until(clock.now().boot.plus(hold)).await;
                        held.store(false, Ordering::Relaxed);
                        guard.release().await.expect("releases");
                    }
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                }
            });
        }
        stop
    }

    async fn pass(&self, time: Duration) {
        let end = self.clock.now().boot.plus(time);
        let mut is_idle = false;
        while self.clock.now().boot < end {
            if !is_idle {
                // A task that is not ready by then runs after the next one that wakes.
                for _ in 0..self.stores.len() + 8 {
                    tokio::task::yield_now().await;
                }
            }
            is_idle = !self.clock.advance_and_wake(Duration::from_millis(5));
        }
    }

    /// How often each process gets the lock in this time, and the requests of all.
    async fn measure(&self, time: Duration) -> (Vec<u64>, Counts) {
        let begun = self.acquired.lock().expect("no panic").clone();
        self.objects.reset();
        *self.longest_wait.lock().expect("no panic") = Duration::ZERO;
        self.writes.store(0, Ordering::Relaxed);
        self.pass(time).await;
        let requests = self.objects.counts();
        let now = self.acquired.lock().expect("no panic").clone();
        (now.iter().zip(&begun).map(|(now, begun)| now - begun).collect(), requests)
    }

    /// The store of a new process that may neither list nor delete, and so can only poll.
    async fn process_without_queue(&self) -> Store {
        let objects = Bucket::new(self.objects.as_store());
        objects.deny_deletes();
        objects.deny_lists();
        self.clock.process(objects.as_store()).open().await.expect("opens")
    }

    fn tickets(&self) -> Vec<Ticket> {
        tickets_in(&self.raw)
    }
}

#[tokio::test]
async fn turn_on_a_high_latency_store_costs_one_write_and_few_requests() {
    let contention = Contention::new().await;
    let stop = contention.start(None);
    contention.pass(Duration::from_secs(3)).await;
    let (turns, requests) = contention.measure(Duration::from_secs(10)).await;
    let all: u64 = turns.iter().sum();
    // No turn can be shorter than a round trip: 200 in this time.
    assert!(all >= 100, "{turns:?}");
    assert!(
        turns.iter().min() >= turns.iter().max().map(|most| most * 3 / 4).as_ref(),
        "{turns:?}"
    );
    // A ticket with its deletion, two listings, one write of the record, and a few reads.
    assert!(requests.total() <= all * 12, "{requests:?} for {all}");
    let writes = contention.writes.load(Ordering::Relaxed);
    assert!(writes <= all * 5 / 4, "{writes} writes for {all}");
    stop.store(true, Ordering::Relaxed);
    contention.pass(Duration::from_secs(10)).await;
    assert_eq!(contention.tickets(), []);
}

#[tokio::test]
async fn turns_follow_each_other_as_fast_as_the_store_takes_writes() {
    let interval = Duration::from_secs(1);
    let contention = Contention::at(PROCESSES, interval / 2, Some(interval)).await;
    let stop = contention.start(None);
    contention.pass(interval * 30).await;
    let (turns, requests) = contention.measure(interval * 100).await;
    let all: u64 = turns.iter().sum();
    println!("{all} turns: {requests:?}");
    assert!(all >= 85, "{turns:?}");
    assert!(
        turns.iter().min() >= turns.iter().max().map(|most| most * 3 / 4).as_ref(),
        "{turns:?}"
    );
    assert!(requests.total() <= all * 16, "{requests:?} for {all}");
    stop.store(true, Ordering::Relaxed);
}

#[tokio::test]
async fn turns_keep_their_rate_if_refused_writes_count_against_the_limit() {
    let (round_trip, time) = (Duration::from_millis(60), Duration::from_secs(20));
    let mut contention =
        Contention::at(PROCESSES, round_trip, Some(Duration::from_secs(1) / 15)).await;
    // Without jitter, the first polls decide the rate of a whole run.
    for (seed, store) in (1..).zip(&mut contention.stores) {
        let process = contention.clock.process(contention.objects.as_store());
        *store = process.seed(seed).open().await.expect("opens");
    }
    contention.objects.configure(|profile| profile.limits.counted = Counted::Served);
    let stop = contention.start(None);
    contention.pass(Duration::from_secs(5)).await;
    let (turns, requests) = contention.measure(time).await;
    // Calls that still wait count too.
    stop.store(true, Ordering::Relaxed);
    contention.pass(time).await;
    let all: u64 = turns.iter().sum();
    // The baton of `benches/run.sh` needs half a round trip each: for its write, until the next read, and for the answer.
    let of_baton = all as f64 / time.div_duration_f64(round_trip * 3 / 2);
    let each = requests.total() as f64 / all as f64;
    let longest = *contention.longest_wait.lock().expect("no panic");
    println!("{of_baton:.2} of the baton's rate, {each:.1} requests, longest wait {longest:?}");
    assert!(of_baton >= 0.9, "{turns:?}");
    assert!(each <= 12.0, "{requests:?}");
    assert!(longest <= Duration::from_secs(2) && !turns.contains(&0), "{turns:?}");
}

#[tokio::test]
async fn process_spaces_its_writes_after_refusals() {
    let interval = Duration::from_secs(1);
    let contention = Contention::at(1, ROUND_TRIP, Some(interval)).await;
    let stop = contention.start(None);
    contention.pass(interval * 10).await;
    let (turns, requests) = contention.measure(interval * 100).await;
    // A turn has two writes.
    assert!(turns[0] >= 45, "{turns:?}");
    assert!(requests.updates <= turns[0] * 5 / 2, "{requests:?} for {turns:?}");
    stop.store(true, Ordering::Relaxed);
    contention.pass(interval * 10).await;
    // The store takes more now, but the process does not know that yet.
    contention.objects.limit_writes(&contention.clock, Duration::ZERO);
    let lock = contention.stores[0].lock("x").ttl(interval);
    let guard = contention.clock.passing(lock.acquire()).await.expect("acquires");
    contention.pass(interval * 10).await;
    assert!(guard.is_held(), "a renewal was late");
}

/// Each release admits the next ticket, so those who can only poll have to wait for an empty queue.
#[tokio::test]
async fn processes_without_tickets_follow_those_in_the_queue() {
    let hold = Duration::from_millis(20);
    let mut contention = Contention { hold, ..Contention::new().await };
    for number in 0..PROCESSES / 2 {
        contention.stores[number] = contention.process_without_queue().await;
    }
    let stop = contention.start(None);
    contention.pass(Duration::from_secs(3)).await;
    stop.store(true, Ordering::Relaxed);
    contention.pass(Duration::from_secs(20)).await;
    let turns = contention.acquired.lock().expect("no panic").clone();
    assert!(turns.iter().all(|turns| *turns > 0), "{turns:?}");
}

/// Batches of hand-offs last longer where a request takes long.
#[tokio::test]
async fn process_with_many_tasks_lets_others_in_on_a_high_latency_store() {
    let interval = Duration::from_secs(1);
    let contention = Contention::of_two(interval / 2, Some(interval)).await;
    let stop = contention.start(None);
    contention.pass(interval * 20).await;
    let (turns, _) = contention.measure(interval * 100).await;
    let (others, alone) = (&turns[..PROCESSES], turns[PROCESSES]);
    assert!(alone >= 10, "{turns:?}");
    assert!(others.iter().all(|turns| *turns >= 500), "{turns:?}");
    stop.store(true, Ordering::Relaxed);
}

#[tokio::test]
async fn waiter_gets_the_lock_between_two_batches_where_nobody_may_list() {
    for round_trip in [60, 500].map(Duration::from_millis) {
        let contention = Contention::of_two(round_trip, None).await;
        contention.objects.deny_lists();
        let stop = contention.start(None);
        let (turns, _) = contention.measure(Duration::from_secs(100)).await;
        assert!(turns[PROCESSES] >= 3, "{round_trip:?}: {turns:?}");
        stop.store(true, Ordering::Relaxed);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn many_contenders_take_turns_as_fast_as_few() {
    let contention = Contention::of(128).await;
    let stop = contention.start(None);
    contention.pass(Duration::from_secs(40)).await;
    let (turns, requests) = contention.measure(Duration::from_secs(20)).await;
    let all: u64 = turns.iter().sum();
    let each = requests.total() as f64 / all as f64;
    println!("{} turns in 20 s with {each:.1} requests each", all);
    assert!(all >= 200, "{all} turns: {turns:?}");
    // Each wait lasts longer than with few contenders, so it has more polls and renews its ticket.
    assert!(requests.total() <= all * 25, "{each} requests: {requests:?}");
    // If the queue ran dry, the waiters would race to write the record themselves.
    let writes = contention.writes.load(Ordering::Relaxed);
    assert!(writes <= all * 5 / 4, "{writes} writes for {all} turns");
    assert!(turns.iter().all(|turns| *turns > 0), "{turns:?}");
    stop.store(true, Ordering::Relaxed);
}

#[tokio::test]
async fn next_waiter_follows_one_ttl_after_a_holder_from_the_queue_died() {
    let contention = Contention::new().await;
    let stop = contention.start(None);
    contention.pass(Duration::from_secs(2)).await;
    let ttl = Duration::from_secs(6);
    let objects = Bucket::new(contention.objects.as_store());
    let dying = contention.clock.process(objects.as_store()).open().await.expect("opens");
    let last = tokio::spawn(async move {
        let guard = dying.lock("x").ttl(ttl).acquire().await.expect("acquires");
        // From now on, nothing that this process writes arrives.
        objects.hold_puts();
        guard
    });
    while !last.is_finished() {
        contention.pass(Duration::from_millis(50)).await;
    }
    let guard = last.await.expect("no panic");
    let died = contention.clock.now().boot;

    let turns = || contention.acquired.lock().expect("no panic").iter().sum::<u64>();
    let before = turns();
    while turns() == before {
        contention.pass(Duration::from_millis(50)).await;
        let pause = contention.clock.now().boot.since(died);
        assert!(pause <= ttl * 3 / 2, "nobody had the lock for {pause:?}");
    }
    assert!(!guard.is_held(), "two holders");
    stop.store(true, Ordering::Relaxed);
}

/// A holder with a long lease, and the call of another process that has queued behind it.
async fn holder_and_waiter(
    clock: &ManualClock,
    raw: &Arc<InMemory>,
) -> (LockGuard, JoinHandle<LockGuard>) {
    let lock =
        async || clock.process(Arc::clone(raw) as _).open().await.expect("opens").lock("x").fair();
    let (first, second) = (lock().await.ttl(Duration::from_secs(600)), lock().await);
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
    // Only the lease of the holder outlasts this pause.
    clock.advance(before.ttl);
    clock.pass(Duration::from_secs(10)).await;
    let after = only_ticket();
    assert_ne!(after.id, before.id);
    assert_eq!(after.since, before.since);
}

/// Others may have ended such a ticket before the last attempt to create it, and rely on that end.
#[tokio::test]
async fn ticket_whose_creation_was_slow_is_replaced() {
    let (clock, raw) = (ManualClock::new(), Arc::new(InMemory::new()));
    let holder = clock.process(Arc::clone(&raw) as _).open().await.expect("opens");
    let _held = holder.lock("x").fair().acquire().await.expect("acquires");
    let objects = Bucket::new(Arc::clone(&raw) as _);
    let slow_key = Arc::new(OnceLock::new());
    let (first_key, frozen) = (Arc::clone(&slow_key), clock.clone());
    objects.on_put(move |path, _, _| {
        // As in a frozen virtual machine, only the wall clock shows that over half a TTL has passed.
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

/// That renewal moves the entry out of its ticket, so contenders have to time the entry itself.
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

#[tokio::test]
async fn waiters_that_give_up_do_not_stop_the_queue() {
    let contention = Contention::new().await;
    let stop = contention.start(Some(ROUND_TRIP * 7));
    contention.pass(Duration::from_secs(30)).await;
    let turns = contention.acquired.lock().expect("no panic").clone();
    assert!(turns.iter().sum::<u64>() >= 60, "{turns:?}");
    stop.store(true, Ordering::Relaxed);
    contention.pass(Duration::from_secs(30)).await;
    assert_eq!(contention.tickets(), []);
    let lock = contention.stores[0].lock("x");
    // An entry may stay whose ticket has ended.
    let soon = Duration::from_secs(20);
    let next = contention.clock.passing(lock.acquire_timeout(soon)).await;
    let guard = next.expect("nobody uses the lock");
    contention.clock.passing(guard.release()).await.expect("releases");
    let last = contention.clock.passing(lock.inspect()).await.expect("reads");
    assert!(last.waiters.is_empty() && last.holders.is_empty(), "{last:?}");
}

#[tokio::test]
async fn processes_that_may_not_delete_create_no_tickets() {
    let contention = Contention::new().await;
    contention.objects.deny_deletes();
    let stop = contention.start(None);
    contention.pass(Duration::from_secs(6)).await;
    // They can only poll, which costs turns.
    let turns = contention.acquired.lock().expect("no panic").clone();
    assert!(turns.iter().sum::<u64>() >= 20, "{turns:?}");
    assert_eq!(contention.tickets(), []);
    stop.store(true, Ordering::Relaxed);
    contention.pass(Duration::from_secs(3)).await;
}

#[tokio::test]
async fn processes_that_may_not_list_take_turns_and_leave_no_tickets() {
    let hold = Duration::from_millis(20);
    let contention = Contention { hold, ..Contention::new().await };
    contention.objects.deny_lists();
    let stop = contention.start(None);
    contention.pass(Duration::from_secs(20)).await;
    let turns = contention.acquired.lock().expect("no panic").clone();
    assert!(turns.iter().sum::<u64>() >= 60, "{turns:?}");

    stop.store(true, Ordering::Relaxed);
    contention.pass(Duration::from_secs(60)).await;
    let turns = contention.acquired.lock().expect("no panic").clone();
    assert!(turns.iter().all(|turns| *turns > 0), "{turns:?}");
    assert_eq!(contention.tickets(), []);
}

/// Checks that waiters on a store over HTTP create tickets, and delete them.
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
