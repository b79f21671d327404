//! Tests a create that is applied only after another record of the same name has been used and
//! deleted (hazard H65). In each test, the slow process finds no record, and its create then hangs
//! in transit.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use leaselock::clock::Clock as _;
use leaselock::inspect::EndReason;
use leaselock::quorum::Quorum;
use leaselock::{FencingToken, Store};
use leaselock_test_support::bucket::Bucket;
use leaselock_test_support::clock::ManualClock;
use leaselock_test_support::world::World;
use object_store::ObjectStoreExt;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_hours(1);
/// Long enough that the slow process still trusts its entry, and doesn't renew it before returning
/// the guard.
const LONG_TTL: Duration = Duration::from_hours(24);

/// The host of the slow process.
struct SlowHost {
    clock: ManualClock,
    /// Holds back writes to records.
    connection: Bucket,
}

impl SlowHost {
    fn new(world: &World<ManualClock>) -> Self {
        let connection = world.bucket.connect().ignoring(".leaselock");
        connection.hold_puts();
        Self { clock: ManualClock::new(), connection }
    }

    async fn process(&self) -> Store {
        self.clock.process(self.connection.as_store()).open().await.expect("opens")
    }
}

/// Acquires and releases the lock in a new process, and returns the token.
async fn hold_once(world: &World<ManualClock>) -> FencingToken {
    let guard = world.process().await.lock("x").try_acquire().await.expect("is free");
    let token = guard.token();
    guard.release().await.expect("releases");
    token
}

/// While the create hangs, uses the lock from another process, and deletes the record an hour
/// later. Returns that holder's token.
async fn use_and_delete(world: &World<ManualClock>, slow: &SlowHost) -> FencingToken {
    slow.connection.wait_for_held(1).await;
    world.clock.advance(MINUTE);
    let token = hold_once(world).await;
    world.clock.advance(HOUR);
    world.raw.delete(&"x.lock".into()).await.expect("deletes");
    token
}

/// Lets the create arrive. The slow process was in a frozen VM, so only its wall clock shows the
/// pause, and none of its requests have timed out.
fn thaw(world: &World<ManualClock>, slow: &SlowHost) {
    let pause = world.clock.now().wall.since(slow.clock.now().wall);
    slow.clock.move_wall(pause.as_micros() as i64);
    slow.connection.release_puts();
}

/// Hazard H65.
#[tokio::test]
async fn paused_creator_starts_again_with_a_larger_token() {
    let world = World::manual();
    let slow = SlowHost::new(&world);
    let lock = slow.process().await.lock("x").ttl(LONG_TTL);
    let acquiring = tokio::spawn(async move { lock.try_acquire().await });
    let earlier = use_and_delete(&world, &slow).await;

    thaw(&world, &slow);

    let guard = acquiring.await.expect("no panic").expect("acquires");
    assert!(guard.token() > earlier, "{} after {earlier}", guard.token());
    assert!(guard.previous().is_none());
    let late = &world.record("x").history[0];
    assert!(late.token < earlier && late.ended == EndReason::Abandoned, "{late:?}");
}

/// Hazard H65.
#[tokio::test]
async fn all_entries_of_a_late_creation_are_abandoned() {
    let world = World::manual();
    let slow = SlowHost::new(&world);
    let table = slow.process().await.rwlock("x").reader().ttl(LONG_TTL);
    let reading = tokio::spawn(async move { try_join_all((0..3).map(|_| table.acquire())).await });
    let earlier = use_and_delete(&world, &slow).await;

    thaw(&world, &slow);

    let readers = slow.clock.passing(reading).await.expect("no panic").expect("acquires");
    assert!(readers.iter().all(|reader| reader.token() > earlier));
    assert!(world.record("x").history.iter().any(|late| late.token < earlier));
}

/// Hazard H65.
#[tokio::test]
async fn late_creation_of_a_dead_process_does_not_lower_the_counter() {
    // A live process would clean up after itself. So capture its write in another bucket, and
    // replay only that.
    let elsewhere = World::manual();
    let dead = elsewhere.builder().seed(99).open().await.expect("opens");
    let _guard = dead.lock("x").acquire().await.expect("is free");
    let creation = elsewhere.record("x").encode().expect("is small");
    let world = World::manual();
    let slow = SlowHost::new(&world);
    let connection = slow.connection.clone();
    let creating =
        tokio::spawn(async move { connection.put(&"x.lock".into(), creation.into()).await });
    let earlier = use_and_delete(&world, &slow).await;

    slow.connection.release_puts();
    creating.await.expect("no panic").expect("is applied");
    assert!(world.record("x").token < earlier);
    world.clock.advance(MINUTE);

    let next = hold_once(&world).await;
    assert!(next > earlier, "{next} after {earlier}");
}

/// Hazard H65.
#[tokio::test]
async fn late_votes_do_not_win_a_quorum() {
    let members = [World::manual(), World::manual(), World::manual()];
    let clock = ManualClock::new();
    let hosts =
        members.each_ref().map(|member| SlowHost { clock: clock.clone(), ..SlowHost::new(member) });
    let stores = join_all(hosts.iter().map(SlowHost::process)).await;
    let lock = Quorum::new(stores).expect("has three stores").lock("x").ttl(LONG_TTL);
    let acquiring = tokio::spawn(async move { lock.acquire().await });
    let mut earlier = Vec::new();
    for (member, slow) in members.iter().zip(&hosts) {
        earlier.push(use_and_delete(member, slow).await);
    }

    for (member, slow) in members.iter().zip(&hosts) {
        thaw(member, slow);
    }

    let acquired = clock.passing(acquiring).await;
    let guard = acquired.expect("no panic").expect("acquires");
    assert!(earlier.iter().all(|token| guard.token() > *token), "{earlier:?}");
}
