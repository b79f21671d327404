//! The creation of a record is applied after another record of that name has been used and deleted
//! (hazard H65). In each test, the slow process finds no record, and its write then hangs on the way.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use leaselock::clock::Clock as _;
use leaselock::inspect::EndReason;
use leaselock::quorum::Quorum;
use leaselock::{FencingToken, Store};
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::clock::ManualClock;
use leaselock_test_support::record::record_in;
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use proto::record::Record;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
/// With this TTL the slow process still trusts its entry, and does not renew it before the guard.
const LONG_TTL: Duration = Duration::from_secs(24 * 3600);

struct World {
    /// The clock of the store, and of all processes but the slow one.
    clock: ManualClock,
    raw: Arc<InMemory>,
    objects: Bucket,
    slow_clock: ManualClock,
    /// The way of the slow process to the store. It holds back the writes of records.
    slow: Bucket,
}

impl World {
    fn new() -> Self {
        let clock = ManualClock::new();
        let raw = Arc::new(InMemory::new());
        let objects = Bucket::new(Arc::clone(&raw) as _);
        objects.stamp_by(&clock);
        let slow = Bucket::new(objects.as_store()).ignoring(".leaselock");
        slow.hold_puts();
        Self { clock, raw, objects, slow_clock: ManualClock::new(), slow }
    }

    async fn process(&self) -> Store {
        self.clock.process(self.objects.as_store()).open().await.expect("opens")
    }

    async fn slow_process(&self) -> Store {
        self.slow_clock.process(self.slow.as_store()).open().await.expect("opens")
    }

    /// A new process acquires and releases the lock, and returns its token.
    async fn hold_once(&self) -> FencingToken {
        let guard = self.process().await.lock("x").try_acquire().await.expect("is free");
        let token = guard.token();
        guard.release().await.expect("releases");
        token
    }

    /// While the creation hangs, another process uses the lock, and its record is deleted an hour
    /// later. Returns that holder's token.
    async fn use_and_delete(&self) -> FencingToken {
        self.slow.wait_for_held(1).await;
        self.clock.advance(MINUTE);
        let token = self.hold_once().await;
        self.clock.advance(HOUR);
        self.raw.delete(&"x.lock".into()).await.expect("deletes");
        token
    }

    /// The creation arrives. The slow process was in a frozen virtual machine, so only its wall
    /// clock shows the pause, and none of its requests has timed out.
    fn thaw(&self) {
        let pause = self.clock.now().wall.since(self.slow_clock.now().wall);
        self.slow_clock.move_wall(pause.as_micros() as i64);
        self.slow.release_puts();
    }

    fn record(&self) -> Record {
        record_in(&self.raw, "x.lock").expect("is there")
    }
}

#[tokio::test]
async fn h65_paused_creator_starts_again_with_a_larger_token() {
    let world = World::new();
    let lock = world.slow_process().await.lock("x").ttl(LONG_TTL);
    let acquiring = tokio::spawn(async move { lock.try_acquire().await });
    let earlier = world.use_and_delete().await;

    world.thaw();

    let guard = acquiring.await.expect("no panic").expect("acquires");
    assert!(guard.token() > earlier, "{} after {earlier}", guard.token());
    assert!(guard.previous().is_none());
    let late = &world.record().history[0];
    assert!(late.token < earlier && late.ended == EndReason::Abandoned, "{late:?}");
}

#[tokio::test]
async fn h65_all_entries_of_a_late_creation_are_abandoned() {
    let world = World::new();
    let table = world.slow_process().await.rwlock("x").reader().ttl(LONG_TTL);
    let reading = tokio::spawn(async move { try_join_all((0..3).map(|_| table.acquire())).await });
    let earlier = world.use_and_delete().await;

    world.thaw();

    let readers = world.slow_clock.passing(reading).await.expect("no panic").expect("acquires");
    assert!(readers.iter().all(|reader| reader.token() > earlier));
    assert!(world.record().history.iter().any(|late| late.token < earlier));
}

#[tokio::test]
async fn h65_late_creation_of_a_dead_process_does_not_lower_the_counter() {
    // A living process would clean up, so we only send the write that it has made in another bucket.
    let elsewhere = World::new();
    let _guard = elsewhere.process().await.lock("x").acquire().await.expect("is free");
    let creation = elsewhere.record().encode().expect("is small");
    let world = World::new();
    let slow = world.slow.clone();
    let creating = tokio::spawn(async move { slow.put(&"x.lock".into(), creation.into()).await });
    let earlier = world.use_and_delete().await;

    world.slow.release_puts();
    creating.await.expect("no panic").expect("is applied");
    assert!(world.record().token < earlier);
    world.clock.advance(MINUTE);

    let next = world.hold_once().await;
    assert!(next > earlier, "{next} after {earlier}");
}

#[tokio::test]
async fn h65_late_votes_do_not_win_a_quorum() {
    let members = [World::new(), World::new(), World::new()];
    let mut stores = Vec::new();
    for member in &members {
        let builder = members[0].slow_clock.process(member.slow.as_store());
        stores.push(builder.open().await.expect("opens"));
    }
    let lock = Quorum::new(stores).expect("has three stores").lock("x").ttl(LONG_TTL);
    let acquiring = tokio::spawn(async move { lock.acquire().await });
    let mut earlier = Vec::new();
    for member in &members {
        earlier.push(member.use_and_delete().await);
    }

    members.iter().for_each(World::thaw);

    let acquired = members[0].slow_clock.passing(acquiring).await;
    let guard = acquired.expect("no panic").expect("acquires");
    assert!(earlier.iter().all(|token| guard.token() > *token), "{earlier:?}");
}
