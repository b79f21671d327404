//! Shards that live workers share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leaselock::clock::{BootTime, Clock as _};
use leaselock::{ErrorKind, Payload, Shard, ShardWorker, Store};
use leaselock_test_support::clock::{ManualClock, eventually_async};
use leaselock_test_support::counting::CountingStore;
use leaselock_test_support::on_every_store;
use leaselock_test_support::test_store::TestStore;

const TTL: Duration = Duration::from_secs(30);

on_every_store!(shards_move_to_a_new_worker_and_back);

async fn shards_move_to_a_new_worker_and_back(test_store: TestStore) {
    let join = async |label: &str| {
        let store = test_store.open().await;
        let ttl = Duration::from_secs(2);
        store.shards("ingest", 5).ttl(ttl).owner(label).join().await.expect("joins")
    };
    let mut first = join("first").await;
    let mut own = BTreeMap::new();
    for _ in 0..5 {
        let shard = first.next().await.expect("is a member");
        own.insert(shard.number(), shard);
    }
    let mut second = join("second").await;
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
        let (number, token) = (given.number(), given.token());
        given.release().await.expect("is given up");
        let got = second.next().await.expect("is a member");
        assert_eq!(got.number(), number);
        assert!(got.token() > token);
        got.confirm().await.expect("is on record");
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
    objects: CountingStore,
    /// Who works on each shard, and with which token.
    at_work: Arc<Mutex<BTreeMap<u32, (usize, u64)>>>,
    highest: Arc<Mutex<BTreeMap<u32, u64>>>,
    count: u32,
}

impl Group {
    fn new(count: u32) -> Self {
        let (clock, objects) = (ManualClock::new(), CountingStore::in_memory());
        Self { clock, objects, at_work: Arc::default(), highest: Arc::default(), count }
    }

    /// Starts a worker whose writes `own` can stop.
    async fn start(&self, number: usize) -> CountingStore {
        let own = CountingStore::new(self.objects.as_store());
        let store = self.clock.process(own.as_store()).open().await.expect("opens");
        let worker = self.clock.passing(store.shards("x", self.count).join()).await.expect("joins");
        tokio::spawn(work(
            store,
            worker,
            number,
            Arc::clone(&self.at_work),
            Arc::clone(&self.highest),
        ));
        own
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

async fn work(
    store: Store,
    mut worker: ShardWorker,
    number: usize,
    at_work: Arc<Mutex<BTreeMap<u32, (usize, u64)>>>,
    highest: Arc<Mutex<BTreeMap<u32, u64>>>,
) {
    while let Some(shard) = worker.next().await {
        let token = shard.token().get();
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
        _ = shard.lost() => {}
    }
    at_work.lock().expect("no panic").remove(&shard.number());
}

#[tokio::test]
async fn confirmations_delay_no_update() {
    let group = Group::new(2);
    let store = group.clock.process(group.objects.as_store()).open().await.expect("opens");
    let mut worker = group.clock.passing(store.shards("x", 2).join()).await.expect("joins");
    let shards =
        [worker.next().await, worker.next().await].map(|shard| shard.expect("is a member"));
    let _other = group.start(1).await;
    for _ in 0..TTL.as_secs() * 10 {
        group.clock.advance(Duration::from_millis(100));
        shards[0].confirm().await.expect("is on record");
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
    // The stamps of this store are in the future, so only observations count.
    let group = Group::new(64);
    let mut workers = Vec::new();
    for number in 0..6 {
        workers.push(group.start(number).await);
        group.settles(number + 1).await;
    }
    // Its lease counts from its last renewal. At a random moment, the rest of the lease would be random too.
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
