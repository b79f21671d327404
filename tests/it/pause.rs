//! Guards that may continue after a sleep or an outage.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use leaselock::clock::Clock;
use leaselock::{ErrorKind, LockGuard, Session, Store};
use leaselock_test_support::clock::ManualClock;
use leaselock_test_support::counting::{CountingStore, FailKind};

const MINUTE: Duration = Duration::from_secs(60);

struct World {
    clock: ManualClock,
    /// The requests of the holder alone.
    own: CountingStore,
    holder: Store,
    other: Store,
    session: Session,
}

async fn holding(under_session: bool) -> (World, LockGuard) {
    let (clock, objects) = (ManualClock::new(), CountingStore::in_memory());
    let own = CountingStore::new(objects.as_store());
    let holder = clock.process(own.as_store()).open().await.expect("opens");
    let other = clock.process(objects.as_store()).open().await.expect("opens");
    let session = renewed_session(&holder, &clock).await;
    let lock = if under_session { session.lock("x") } else { holder.lock("x") };
    let guard = lock.acquire().await.expect("acquires");
    guard.allow_pause(MINUTE);
    (World { clock, own, holder, other, session }, guard)
}

/// A session that has just had its first renewal. It could not continue after a pause before that.
async fn renewed_session(store: &Store, clock: &ManualClock) -> Session {
    let session = store.session().open().await.expect("opens");
    let mut watch = session.watch();
    clock.passing(watch.changed()).await;
    session
}

impl World {
    fn cut_off(&self, is_cut: bool) {
        self.own.fail_next_puts(if is_cut { u64::MAX } else { 0 }, FailKind::BeforeDenied);
    }
}

#[tokio::test]
async fn guard_continues_with_its_token_after_each_sleep() {
    for under_session in [false, true] {
        let (world, guard) = holding(under_session).await;
        for _ in 0..2 {
            world.clock.advance(MINUTE * 600);
            assert!(!guard.is_held());
            world.clock.passing(guard.recover()).await.expect("no other holder came");
            assert!(guard.is_held());
        }
        let info = world.other.lock("x").inspect().await.expect("reads");
        assert_eq!(info.holders[0].token, guard.token());
    }
}

#[tokio::test]
async fn guard_is_lost_after_another_holder_or_at_its_limit() {
    for (under_session, has_successor) in
        [(false, true), (true, true), (false, false), (true, false)]
    {
        let (world, guard) = holding(under_session).await;
        let began = world.clock.now().boot;
        world.cut_off(true);
        if has_successor {
            let next =
                world.clock.passing(world.other.lock("x").acquire()).await.expect("acquires");
            assert!(!guard.is_held());
            next.release().await.expect("releases");
            world.cut_off(false);
        }
        let error = world.clock.passing(guard.run(std::future::pending::<()>())).await;
        assert_eq!(error.expect_err("is lost").kind(), ErrorKind::Lost);
        let took = world.clock.now().boot.since(began).as_secs();
        assert!(if has_successor { took < 60 } else { (87..90).contains(&took) }, "{took} s");
    }
}

#[tokio::test]
async fn work_rests_during_a_pause_and_other_guards_of_the_session_end() {
    let (world, guard) = holding(true).await;
    let other = world.session.lock("y").acquire().await.expect("acquires");
    let other_lost = tokio::spawn(other.lost());
    let steps = Arc::new(AtomicU32::new(0));
    let (counter, clock) = (Arc::clone(&steps), world.clock.clone());
    let work = async move {
        while counter.fetch_add(1, SeqCst) < 40 {
            clock.sleep_until(clock.now().boot.plus(Duration::from_secs(1))).await;
        }
    };
    let running = tokio::spawn(async move { guard.run(work).await });
    world.cut_off(true);
    world.clock.pass(MINUTE / 2).await;
    assert!(other_lost.is_finished());
    world.clock.pass(MINUTE / 2).await;
    assert!((20..=27).contains(&steps.load(SeqCst)), "{steps:?}");
    world.cut_off(false);
    world.clock.passing(running).await.expect("no panic").expect("completes");
    assert!(!other.is_held());

    let _next = world.other.lock("y").try_acquire().await.expect("the lost guard blocks nobody");
}

/// The session survives the outage, so it would keep the entries of lost guards alive for ever.
#[tokio::test]
async fn locks_of_lost_guards_are_free_as_soon_as_their_session_is_held_again() {
    let (world, _unrelated) = holding(false).await;
    let session = renewed_session(&world.holder, &world.clock).await;
    let patient = session.lock("patient").acquire().await.expect("acquires");
    patient.allow_pause(MINUTE);

    let hasty = session.lock("hasty").acquire().await.expect("acquires");
    hasty.allow_pause(Duration::from_secs(1));
    let writer = session.rwlock("writer").write().await.expect("acquires");
    let permit = session.semaphore("permit", 1).acquire().await.expect("acquires");
    // Beyond 64 records, a session keeps them in a packed form that has no timer.
    let mut many = Vec::new();
    for number in 0..80 {
        many.push(session.lock(format!("many/{number}")).acquire().await.expect("acquires"));
    }
    let losers: Vec<&LockGuard> = many.iter().chain([&hasty, &writer, &permit]).collect();

    world.cut_off(true);
    world.clock.pass(MINUTE / 2).await;
    assert!(!session.is_held() && !hasty.is_held());
    world.clock.pass(MINUTE / 6).await;
    assert!(losers.iter().all(|guard| !guard.is_held()));

    world.cut_off(false);
    world.clock.passing(patient.recover()).await.expect("no other holder came");
    world.clock.pass(Duration::from_secs(1)).await;
    assert!(session.is_held());
    for guard in losers {
        let info = world.other.lock(guard.name()).inspect().await.expect("reads");
        assert!(!guard.is_held() && info.holders.is_empty(), "{info:?}");
    }
    patient.confirm().await.expect("is still in the record");
}

#[tokio::test]
async fn each_pause_has_the_whole_limit_of_its_own_guard() {
    let (world, guard) = holding(true).await;
    let hasty = world.session.lock("y").acquire().await.expect("acquires");
    hasty.allow_pause(Duration::from_secs(1));
    for _ in 0..2 {
        world.cut_off(true);
        world.clock.pass(MINUTE).await;
        assert!(!guard.is_held());
        world.cut_off(false);
        // Nothing checks the guard between the two pauses.
        world.clock.pass(MINUTE / 6).await;
    }
    assert!(guard.is_held());
}

/// The worker polls its group before the session is renewed.
#[tokio::test]
async fn shard_continues_after_a_sleep() {
    let (world, _guard) = holding(false).await;
    let mut worker = world.holder.shards("group", 1).join().await.expect("joins");
    let shard = worker.next().await.expect("gets the shard");
    shard.allow_pause(MINUTE);
    let pass = |time| world.clock.sleep_until(world.clock.now().boot.plus(time));
    // The worker's ticket has to be renewed once in time.
    world.clock.passing(pass(MINUTE)).await;
    world.cut_off(true);
    world.clock.advance(MINUTE * 600);
    world.clock.passing(pass(MINUTE / 6)).await;
    assert!(!shard.is_held());
    world.cut_off(false);
    world.clock.passing(pass(MINUTE)).await;
    world.clock.passing(shard.confirm()).await.expect("is still a member");
}

/// Others may have ended and deleted the ticket, and a delayed copy of its creation may have brought
/// it back. A late renewal could not tell.
#[tokio::test]
async fn shard_is_lost_in_a_sleep_before_the_first_renewal_of_its_ticket() {
    let (world, _guard) = holding(false).await;
    let mut worker = world.holder.shards("group", 1).join().await.expect("joins");
    let shard = worker.next().await.expect("gets the shard");
    shard.allow_pause(MINUTE);
    world.clock.advance(MINUTE * 600);
    world.clock.passing(shard.recover()).await.expect_err("is lost");
}
