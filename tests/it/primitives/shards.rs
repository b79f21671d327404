//! Shards that live workers share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::join_all;
use leaselock::clock::{BootTime, Clock as _};
use leaselock::inspect::EndReason;
use leaselock::internals::record::Record;
use leaselock::shards::{Shard, ShardWorker};
use leaselock::{Break, ErrorKind, LeasePhase, LossReason, Payload, Store};
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::clock::{ManualClock, eventually_async};
use leaselock_test_support::on_every_store;
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::timing::PATIENT_TTL;
use object_store::{ObjectStore, ObjectStoreExt};

const TTL: Duration = Duration::from_secs(30);
const STEP: Duration = Duration::from_millis(250);
/// The guide promises that shards move within this time after the last renewal of their worker.
const PROMISED: Duration = Duration::from_secs(45);

on_every_store!(shards_move_to_a_new_worker_and_back);

async fn shards_move_to_a_new_worker_and_back(test_store: TestStore) {
    let join = async |label: &str| {
        let store = test_store.open().await;
        store.shards("ingest", 5).ttl(PATIENT_TTL).owner(label).join().await.expect("joins")
    };
    let first = join("first").await;
    let mut own = BTreeMap::new();
    for _ in 0..5 {
        let shard = first.next().await.expect("is a member");
        own.insert(shard.number(), shard);
    }
    let second = join("second").await;
    second
        .set_payload(Payload::from_json_str("\"10.0.3.7\"").expect("is small"))
        .await
        .expect("is set");
    let group = test_store.open().await.shards("ingest", 5);
    // The first one finishes what it is asked for, and nothing else.
    eventually_async("two are revoked", async || {
        own.values().filter(|shard| shard.is_revoked()).count() == 2
    })
    .await;
    let (revoked, kept): (Vec<_>, Vec<_>) = own.into_values().partition(|shard| shard.is_revoked());
    for given in revoked {
        let (number, token) = (given.number(), given.guard().token());
        given.release().await.expect("is given up");
        let got = second.next().await.expect("is a member");
        assert_eq!(got.number(), number);
        assert!(got.guard().token() > token);
        got.guard().confirm().await.expect("is in the record");
        std::mem::forget(got);
    }
    let members = group.members().await.expect("reads");
    let shown: Vec<_> =
        members.iter().map(|member| (&*member.owner.label, member.shards.len())).collect();
    assert_eq!(shown, [("first", 3), ("second", 2)]);
    assert_eq!(members[1].payload.as_ref().map(Payload::to_json).as_deref(), Some("\"10.0.3.7\""));
    let other = test_store.open().await.shards("ingest", 6).join().await;
    let error = other.expect_err("has another number");
    assert!(matches!(error.kind(), ErrorKind::LimitMismatch { stored: 5 }), "{error}");
    drop(kept);
    first.leave().await.expect("leaves");
    let mut rest = Vec::new();
    while rest.len() < 3 {
        rest.push(second.next().await.expect("is a member"));
    }
    assert_eq!(group.members().await.expect("reads").len(), 1);
}

/// Workers that work on every shard they get, until it is revoked.
struct Group {
    clock: ManualClock,
    objects: Bucket,
    /// Who works on each shard, and with which token.
    at_work: Arc<Mutex<BTreeMap<u32, (usize, u64)>>>,
    highest: Arc<Mutex<BTreeMap<u32, u64>>>,
    count: u32,
}

impl Group {
    fn new(count: u32) -> Self {
        let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
        Self { clock, objects, at_work: Arc::default(), highest: Arc::default(), count }
    }

    /// Starts a worker whose writes `own` can stop.
    async fn start(&self, number: usize) -> Bucket {
        let own = Bucket::new(self.objects.as_store());
        self.clock.passing(self.join(number, &own)).await;
        own
    }

    /// The way of one process to the store, on which requests take long enough to overlap.
    fn slow_connection(&self) -> Bucket {
        let own = Bucket::new(self.objects.as_store());
        own.answer_after(&self.clock, Duration::from_millis(100));
        own
    }

    /// A process that does not work by itself.
    async fn process(&self) -> Store {
        self.clock.process(self.objects.as_store()).open().await.expect("opens")
    }

    /// Joins through `own`, and works in the background.
    async fn join(&self, number: usize, own: &Bucket) {
        let process = self.clock.process(own.as_store()).seed(number as u64);
        let store = process.open().await.expect("opens");
        let group = store.shards("x", self.count).owner(number.to_string());
        let worker = group.join().await.expect("joins");
        tokio::spawn(work(
            store,
            worker,
            number,
            Arc::clone(&self.at_work),
            Arc::clone(&self.highest),
        ));
    }

    /// Lets one worker join through each of the `connections`, all at the same moment.
    async fn join_together(&self, connections: &[Bucket]) {
        let joins = connections.iter().enumerate().map(|(number, own)| self.join(number, own));
        self.clock.passing(join_all(joins)).await;
    }

    /// The number of sessions in the store, all of which have to be tickets.
    async fn tickets(&self) -> usize {
        let objects: Vec<_> = self.objects.list(None).try_collect().await.expect("lists");
        let keys = objects.iter().map(|object| object.location.as_ref());
        let sessions: Vec<_> = keys.filter(|key| key.ends_with(".session")).collect();
        assert!(sessions.iter().all(|key| key.starts_with(".leaselock/queue/")), "{sessions:?}");
        sessions.len()
    }

    async fn record(&self) -> Record {
        let object = self.objects.get(&"x.lock".into()).await.expect("is there");
        Record::decode(&object.bytes().await.expect("is read")).expect("is a record")
    }

    /// Starts this number of workers, and waits until they have their shares and poll at their usual pace.
    async fn start_all(&self, count: usize) -> Vec<Bucket> {
        let mut workers = Vec::new();
        for number in 0..count {
            workers.push(self.start(number).await);
        }
        self.settles(count).await;
        self.clock.pass(TTL * 2).await;
        workers
    }

    /// Kills a worker right after its next renewal, and returns that time.
    async fn kill_after_renewal(&self, worker: &Bucket) -> BootTime {
        worker.reset();
        while worker.counts().updates == 0 {
            self.clock.pass(STEP).await;
        }
        kill(worker);
        self.clock.now().boot
    }

    fn shards_of(&self, worker: usize) -> Vec<u32> {
        let at_work = self.at_work.lock().expect("no panic");
        at_work.iter().filter(|(_, (of, _))| *of == worker).map(|(shard, _)| *shard).collect()
    }

    /// Whether other workers than `former` work on all of these shards.
    fn have_moved(&self, shards: &[u32], former: usize) -> bool {
        let at_work = self.at_work.lock().expect("no panic");
        shards.iter().all(|shard| at_work.get(shard).is_some_and(|(worker, _)| *worker != former))
    }

    async fn is_in_record(&self, worker: usize) -> bool {
        self.record().await.holders.iter().any(|member| member.owner.label == worker.to_string())
    }

    /// Lets time pass until the others have removed a dead worker, and returns the time since its `death`.
    async fn time_to_remove(&self, worker: usize, death: BootTime) -> Duration {
        while self.is_in_record(worker).await {
            assert!(self.clock.now().boot.since(death) < TTL * 10, "{worker} is still a member");
            self.clock.pass(STEP).await;
        }
        self.clock.now().boot.since(death)
    }

    fn sizes(&self) -> BTreeMap<usize, usize> {
        let mut sizes = BTreeMap::new();
        for (worker, _) in self.at_work.lock().expect("no panic").values() {
            *sizes.entry(*worker).or_default() += 1;
        }
        sizes
    }

    /// Lets time pass until `workers` have a fair share each. Returns how long that took.
    async fn settles(&self, workers: usize) -> Duration {
        let begun: BootTime = self.clock.now().boot;
        loop {
            let sizes = self.sizes();
            let (least, most) = (sizes.values().min(), sizes.values().max());
            let all = sizes.values().sum::<usize>() == self.count as usize;
            if all && sizes.len() == workers && most <= least.map(|least| least + 1).as_ref() {
                return self.clock.now().boot.since(begun);
            }
            assert!(self.clock.now().boot.since(begun) < TTL * 4, "{sizes:?}");
            self.clock.pass(Duration::from_millis(250)).await;
        }
    }
}

/// From now on, no request of this worker reaches the store.
fn kill(worker: &Bucket) {
    worker.hold_puts();
    worker.fail_gets(true);
}

async fn work(
    store: Store,
    worker: ShardWorker,
    number: usize,
    at_work: Arc<Mutex<BTreeMap<u32, (usize, u64)>>>,
    highest: Arc<Mutex<BTreeMap<u32, u64>>>,
) {
    while let Some(shard) = worker.next().await {
        let token = shard.guard().token().get();
        let before = highest.lock().expect("no panic").insert(shard.number(), token);
        assert!(before < Some(token), "the token of {} did not rise", shard.number());
        let busy = at_work.lock().expect("no panic").insert(shard.number(), (number, token));
        assert_eq!(busy, None, "two workers have shard {}", shard.number());
        tokio::spawn(until_revoked(shard, Arc::clone(&at_work)));
    }
    drop(store);
}

async fn until_revoked(shard: Shard, at_work: Arc<Mutex<BTreeMap<u32, (usize, u64)>>>) {
    tokio::select! {
        () = shard.revoked() => {}
        _ = shard.guard().lost() => {}
    }
    at_work.lock().expect("no panic").remove(&shard.number());
}

#[tokio::test]
async fn workers_that_start_together_get_their_shards_by_one_write() {
    const WORKERS: usize = 32;
    let group = Group::new(256);
    let connections: Vec<_> = (0..WORKERS).map(|_| group.slow_connection()).collect();
    let assignments = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&assignments);
    group.objects.on_put(move |_, _, body| {
        if String::from_utf8_lossy(body).contains(r#""grants""#) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
    });

    group.join_together(&connections).await;
    group.settles(WORKERS).await;

    assert_eq!(assignments.load(Ordering::Relaxed), 1);
    let counts = group.objects.counts();
    assert!(counts.writes() + counts.lists <= 6 * WORKERS as u64, "{counts:?}");
}

#[tokio::test]
async fn crowd_that_joins_a_worker_notifies_it_once() {
    const NEWCOMERS: usize = 16;
    let group = Group::new(256);
    group.start(NEWCOMERS).await;
    let connections: Vec<_> = (0..NEWCOMERS).map(|_| group.slow_connection()).collect();
    let nudges = Arc::new(AtomicUsize::new(0));
    for own in &connections {
        let counter = Arc::clone(&nudges);
        own.on_put(move |key, _, body| {
            let is_session = key.as_ref().ends_with(".session");
            if is_session && String::from_utf8_lossy(body).contains(r#""wanted_since""#) {
                counter.fetch_add(1, Ordering::Relaxed);
            }
        });
    }

    group.join_together(&connections).await;
    let took = group.settles(NEWCOMERS + 1).await;

    assert_eq!(nudges.load(Ordering::Relaxed), 1);
    assert!(took < TTL / 2, "it has not read the record after its first renewal: {took:?}");
}

#[tokio::test]
async fn crowd_gets_its_shards_although_its_newest_member_is_dead() {
    const LIVING: usize = 7;
    let group = Group::new(64);
    let connections: Vec<_> = (0..LIVING).map(|_| group.slow_connection()).collect();

    // It comes last, and never learns that its ticket was created.
    let doomed = Bucket::new(group.objects.as_store());
    doomed.hold_put_answers();
    let comes_last = async {
        group.clock.advance(Duration::from_millis(1));
        group.join(LIVING, &doomed).await;
    };
    let joins = connections.iter().enumerate().map(|(number, own)| group.join(number, own));
    let until_the_living_are_in = async {
        tokio::select! {
            biased;
            _ = join_all(joins) => {}
            () = comes_last => panic!("it has joined without an answer"),
        }
    };
    group.clock.passing(until_the_living_are_in).await;

    let record = group.record().await;
    assert_eq!(record.holders.last().expect("has members").owner.label, LIVING.to_string());
    assert!(record.payload.is_some(), "no shards were assigned");
    group.settles(LIVING).await;
}

#[tokio::test]
async fn each_worker_has_one_ticket_until_its_guards_have_ended() {
    let group = Group::new(1);
    let shards = group.process().await.shards("x", 1);
    let first = group.clock.passing(shards.join()).await.expect("joins");
    let shard = first.next().await.expect("is a member");
    let second = group.clock.passing(shards.join()).await.expect("joins");
    group.clock.pass(TTL * 2).await;
    assert_eq!(group.tickets().await, 2);

    second.leave().await.expect("leaves");
    assert_eq!(group.tickets().await, 1);

    let leaving = tokio::spawn(async move { first.leave().await });
    group.clock.pass(TTL * 2).await;
    assert!(shard.is_revoked() && shard.guard().is_held());
    assert_eq!(group.tickets().await, 1);

    drop(shard);
    leaving.await.expect("no panic").expect("leaves");
    assert_eq!(group.tickets().await, 0);
}

#[tokio::test]
async fn one_task_waits_for_shards_while_others_make_the_worker_leave() {
    let group = Group::new(1);
    let shards = group.process().await.shards("x", 1);
    let worker = Arc::new(group.clock.passing(shards.join()).await.expect("joins"));
    let shard = worker.next().await.expect("is a member");
    let shared = Arc::clone(&worker);
    let waiting = tokio::spawn(async move { shared.next().await.is_none() });
    group.clock.pass(STEP).await;
    assert!(!waiting.is_finished() && !worker.is_leaving());

    let leaving = [Arc::clone(&worker), Arc::clone(&worker)]
        .map(|worker| tokio::spawn(async move { worker.leave().await }));
    group.clock.pass(TTL).await;
    assert!(waiting.await.expect("no panic") && worker.is_leaving());
    assert!(!leaving.iter().any(|task| task.is_finished()), "both wait for the shard");

    drop(shard);
    for task in leaving {
        task.await.expect("no panic").expect("leaves");
    }
    assert_eq!(group.tickets().await, 0);
    worker.leave().await.expect("has left");
}

#[tokio::test]
async fn every_call_of_leave_reports_that_the_worker_was_lost() {
    let group = Group::new(1);
    let shards = group.process().await.shards("x", 1);
    let worker = group.clock.passing(shards.join()).await.expect("joins");
    group.clock.advance(TTL * 2);
    group.clock.pass(TTL).await;

    for _ in 0..2 {
        let error = group.clock.passing(worker.leave()).await.expect_err("was lost");
        assert_eq!(error.kind(), ErrorKind::Lost, "{error}");
    }
}

#[tokio::test]
async fn shard_that_is_revoked_before_it_is_taken_goes_straight_to_the_next_worker() {
    let group = Group::new(2);
    let shards = group.process().await.shards("x", 2);
    let first = group.clock.passing(shards.join()).await.expect("joins");
    let second = group.clock.passing(shards.join()).await.expect("joins");
    group.clock.pass(TTL).await;

    let taken: Vec<_> = std::iter::from_fn(|| first.try_next()).collect();

    assert_eq!(taken.len(), 1);
    let moved = group.clock.passing(second.next()).await.expect("is a member");
    assert_ne!(moved.number(), taken[0].number());
}

/// The worker learns of the break from the group's record here, and not from its ticket.
#[tokio::test]
async fn h47_broken_worker_keeps_its_entry_and_ticket_until_its_guards_have_ended() {
    let group = Group::new(1);
    let shards = group.process().await.shards("x", 1);
    let worker = group.clock.passing(shards.join()).await.expect("joins");
    let shard = worker.next().await.expect("is a member");
    let order = Break::expecting(group.record().await.holders[0].token);
    group.process().await.lock("x").break_lease(order).await.expect("breaks");

    shard.guard().confirm().await.expect_err("is broken");
    group.clock.pass(TTL / 2).await;
    let phase = shard.guard().watch().status().phase;
    assert!(matches!(phase, LeasePhase::Lost(LossReason::Broken { .. })), "{phase:?}");
    assert_eq!(group.record().await.holders.len(), 1);
    assert_eq!(group.tickets().await, 1);

    drop(shard);
    drop(worker);
    group.clock.pass(STEP).await;
    assert!(group.record().await.holders.is_empty());
}

#[tokio::test]
async fn ticket_of_a_dead_worker_is_deleted_with_its_entry() {
    let group = Group::new(4);
    let workers = group.start_all(2).await;

    let death = group.kill_after_renewal(&workers[1]).await;
    group.time_to_remove(1, death).await;
    group.clock.pass(STEP).await;

    assert_eq!(group.record().await.history[0].ended, EndReason::Expired);
    assert_eq!(group.tickets().await, 1);
}

/// Among so many holders, deleting the ticket would do for a release, but would hide that work was cut short.
#[tokio::test]
async fn worker_that_is_shut_down_in_a_crowd_does_not_count_as_crashed() {
    let group = Group::new(6);
    group.start_all(5).await;
    let store = group.process().await;
    let shards = store.shards("x", 6).owner("5");
    let worker = group.clock.passing(shards.join()).await.expect("joins");
    let _shard = group.clock.passing(worker.next()).await.expect("is a member");

    group.clock.passing(store.shutdown()).await;

    assert!(!group.is_in_record(5).await);
    assert_eq!(group.record().await.history[0].ended, EndReason::Interrupted);
}

/// Other members may take the shards as soon as the store has applied that write.
#[tokio::test]
async fn shutdown_ends_the_shards_before_it_gives_up_the_membership() {
    let group = Group::new(1);
    let store = group.process().await;
    let worker = group.clock.passing(store.shards("x", 1).join()).await.expect("joins");
    let shard = group.clock.passing(worker.next()).await.expect("is a member");

    let held_at_writes = Arc::new(Mutex::new(Vec::new()));
    let observed = Arc::clone(&held_at_writes);
    group
        .objects
        .on_put(move |_, _, _| observed.lock().expect("no panic").push(shard.guard().is_held()));
    group.clock.passing(store.shutdown()).await;

    assert_eq!(*held_at_writes.lock().expect("no panic"), [false]);
}

#[tokio::test]
async fn label_that_is_too_long_for_a_ticket_is_not_cut() {
    let label = "/".repeat(128);
    let group = Group::new(2);
    let mut handles = Vec::new();
    for _ in 0..2 {
        let store = group.clock.process(group.slow_connection().as_store()).open().await;
        handles.push(store.expect("opens").shards("x", 2).owner(&label));
    }

    // They start together, so one of them admits the other from its ticket.
    let workers = group.clock.passing(join_all(handles.iter().map(|shards| shards.join()))).await;

    assert!(workers.iter().all(Result::is_ok));
    let record = group.record().await;
    let labels: Vec<_> = record.holders.iter().map(|member| &member.owner.label).collect();
    assert_eq!(labels, [&label, &label]);
    assert!(record.holders.iter().any(|member| member.renewals > 0), "none had to mend its entry");
}

#[tokio::test]
async fn worker_that_may_not_list_or_delete_is_refused() {
    for deny in [Bucket::deny_lists, Bucket::deny_deletes] {
        let group = Group::new(1);
        group.start(0).await;
        deny(&group.objects);
        let shards = group.process().await.shards("x", 1);

        let error = group.clock.passing(shards.join()).await.expect_err("has no queue");
        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
    }
}

#[tokio::test]
async fn confirmations_delay_no_update() {
    let group = Group::new(2);
    let store = group.clock.process(group.objects.as_store()).open().await.expect("opens");
    let worker = group.clock.passing(store.shards("x", 2).join()).await.expect("joins");
    let shards =
        [worker.next().await, worker.next().await].map(|shard| shard.expect("is a member"));
    let _other = group.start(1).await;
    for _ in 0..TTL.as_secs() * 10 {
        group.clock.advance(Duration::from_millis(100));
        shards[0].guard().confirm().await.expect("is in the record");
    }
    let revoked = shards.iter().filter(|shard| shard.is_revoked());
    assert_eq!(revoked.count(), 1, "another worker has joined");
}

#[tokio::test]
async fn outage_of_reads_costs_few_requests() {
    let group = Group::new(2);
    let own = group.start(0).await;
    let _other = group.start(1).await;
    group.settles(2).await;
    own.fail_gets(true);
    own.reset();
    group.clock.pass(TTL * 3).await;
    assert!(own.counts().reads() <= 50, "{:?}", own.counts());
}

#[tokio::test]
async fn shards_of_a_dead_worker_move_without_the_time_of_the_store() {
    // The Last-Modified times of this store are in the future, so only observations count.
    let group = Group::new(64);
    let mut workers = Vec::new();
    for number in 0..6 {
        workers.push(group.start(number).await);
        group.settles(number + 1).await;
    }
    // Its lease is measured from its last renewal. At a random moment, the rest of the lease would
    // be random too.
    workers[2].reset();
    while workers[2].counts().updates == 0 {
        group.clock.pass(Duration::from_millis(250)).await;
    }
    group.clock.pass(Duration::from_millis(8500)).await;
    // From now on, nothing that it writes arrives.
    workers[2].hold_puts();
    group.clock.pass(Duration::from_secs(5)).await;
    let settled = Duration::from_secs(5) + group.settles(5).await;
    assert!(settled <= TTL + TTL / 2, "{settled:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn group_settles_soon_after_a_death_and_costs_two_requests_each() {
    const WORKERS: usize = 50;
    let interval = TTL.as_secs_f64() / 3.0;
    let group = Group::new(1000);
    group.objects.stamp_by(&group.clock);
    let mut workers = Vec::new();
    for number in 0..WORKERS {
        workers.push(group.start(number).await);
    }
    group.settles(WORKERS).await;
    group.clock.pass(TTL * 2).await;
    group.objects.reset();
    group.clock.pass(TTL * 5).await;
    let requests = group.objects.counts();
    let each = requests.total() as f64 / (WORKERS as f64 * 15.0);
    println!("{each:.2} requests for each worker and interval: {requests:?}");
    assert!(each <= 2.0, "{requests:?}");
    // A worker dies this long after its last renewal, as a part of the interval.
    for (dead, part) in [0.05, 0.75].into_iter().enumerate() {
        let own = &workers[dead * 7];
        own.reset();
        while own.counts().updates == 0 {
            group.clock.pass(Duration::from_millis(250)).await;
        }
        group.clock.pass(Duration::from_secs_f64(interval * part)).await;
        own.hold_puts();
        group.objects.reset();
        // The dead worker does not know it at once.
        let begun = group.clock.now().boot;
        while group.sizes().contains_key(&(dead * 7)) {
            group.clock.pass(Duration::from_millis(250)).await;
        }
        group.settles(WORKERS - 1 - dead).await;
        let settled = group.clock.now().boot.since(begun).as_secs_f64() / interval;
        let requests = group.objects.counts().total();
        println!("died {part} after a renewal: settled {settled:.2} later, {requests} requests");
        // The lease of 3.4 intervals has to end first. The renewals have jitter, and few runs need 4.4 intervals.
        assert!(settled + part <= 5.5, "{settled} intervals");
    }
}

#[tokio::test]
async fn worker_with_many_shards_polls_conditionally() {
    let group = Group::new(1000);
    let own = group.start(0).await;
    group.settles(1).await;
    group.clock.pass(TTL * 2).await;
    own.reset();
    group.clock.pass(TTL * 3).await;
    let counts = own.counts();
    assert!(counts.gets == 0 && counts.not_modified > 0, "{counts:?}");
}

/// As in a rolling restart, each worker is killed and replaced at once.
#[tokio::test]
async fn shards_of_the_first_of_several_dead_workers_move_in_the_promised_time() {
    let (newest_first, oldest_first) = ([7, 6, 5, 4, 3, 2, 1], [0, 1, 2, 3, 4, 5, 6]);
    for (order, seconds) in [(newest_first, 20), (newest_first, 10), (oldest_first, 20)] {
        let group = Group::new(16);
        group.objects.stamp_by(&group.clock);
        let workers = group.start_all(8).await;
        let (first, apart) = (order[0], Duration::from_secs(seconds));
        let shards = group.shards_of(first);
        assert_eq!(shards.len(), 2);

        let death = group.kill_after_renewal(&workers[first]).await;
        group.start(8).await;
        let since_death = || group.clock.now().boot.since(death);
        let mut deaths = 1;
        while !group.have_moved(&shards, first) && since_death() < TTL * 10 {
            if deaths < order.len() && since_death() >= apart * deaths as u32 {
                kill(&workers[order[deaths]]);
                group.start(8 + deaths).await;
                deaths += 1;
            }
            group.clock.pass(STEP).await;
        }

        assert!(deaths > 1);
        assert!(since_death() <= PROMISED, "{order:?}, {apart:?} apart: {:?}", since_death());
    }
}

#[tokio::test]
async fn dead_worker_is_removed_in_time_although_its_watcher_dies_too() {
    let group = Group::new(16);
    group.objects.stamp_by(&group.clock);
    let workers = group.start_all(8).await;
    let has_reported: Vec<Arc<AtomicBool>> = workers.iter().map(|_| Arc::default()).collect();
    for (worker, has_reported) in workers.iter().zip(has_reported.clone()) {
        worker.on_put(move |_, _, body| {
            let reports = String::from_utf8_lossy(body).contains(r#""silent""#);
            has_reported.fetch_or(reports, Ordering::Relaxed);
        });
    }

    let death = group.kill_after_renewal(&workers[3]).await;
    group.clock.pass(TTL).await;
    let watcher = has_reported.iter().position(|flag| flag.load(Ordering::Relaxed));
    kill(&workers[watcher.expect("the missing renewal was noticed")]);

    let took = group.time_to_remove(3, death).await;
    assert!(took <= PROMISED, "{took:?}");
}

/// The others die before any of them can have noticed the first death.
#[tokio::test]
async fn worker_looks_past_silent_members_for_one_that_has_died_earlier() {
    let group = Group::new(16);
    group.objects.stamp_by(&group.clock);
    let workers = group.start_all(8).await;

    let death = group.kill_after_renewal(&workers[7]).await;
    group.clock.pass(TTL / 3).await;
    workers[1..7].iter().for_each(kill);

    // The sessions of the others expire up to 10 s later.
    let took = group.time_to_remove(7, death).await;
    assert!(took <= Duration::from_secs(38), "{took:?}");
}

/// Without the store's time, a session ends only after it was observed for a whole lease. The survivor has to observe
/// all of them at once, and not one after the other.
#[tokio::test]
async fn last_worker_gets_the_shards_of_all_others_within_two_leases() {
    let group = Group::new(16);
    let workers = group.start_all(8).await;
    workers[1..].iter().for_each(kill);

    let took = group.settles(1).await;
    assert!(took <= TTL * 2, "{took:?}");
}

/// A worker that joins writes into the sessions of those that should give up shards, which changes
/// their Last-Modified times.
#[tokio::test]
async fn h39_notifications_for_a_dead_worker_do_not_delay_its_removal() {
    // The watcher reads every second renewal, so it matters which one is the last.
    for further_renewals in 0..2 {
        let group = Group::new(16);
        group.objects.stamp_by(&group.clock);
        let workers = group.start_all(2).await;
        group.clock.pass(TTL / 3 * further_renewals).await;

        let death = group.kill_after_renewal(&workers[1]).await;
        group.clock.pass(TTL / 3).await;
        group.start(2).await;

        // The lease of 30.65 s, the margin of 3 s for the store's Last-Modified times, and a pause
        // if the newcomer watches it now.
        let took = group.time_to_remove(1, death).await;
        assert!(took <= Duration::from_secs(38), "{took:?}");
    }
}
