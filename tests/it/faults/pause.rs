//! Guards after a sleep or an outage.

use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join, select};
use leaselock::clock::Clock;
use leaselock::election::Leadership;
use leaselock::{ErrorKind, LeasePhase, LockGuard, Session, Store};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use leaselock_test_support::loss::is_held_after_pause;

const MINUTE: Duration = Duration::from_secs(60);

struct World {
    clock: ManualClock,
    /// The requests of the holder alone.
    own: Bucket,
    holder: Store,
    other: Store,
    session: Session,
}

async fn holding(under_session: bool) -> (World, LockGuard) {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    let own = Bucket::new(objects.as_store());
    let holder = clock.process(own.as_store()).late_renewals(true).open().await.expect("opens");
    let other = clock.process(objects.as_store()).open().await.expect("opens");
    let session = renewed_session(&holder, &clock).await;
    let lock = if under_session { session.lock("x") } else { holder.lock("x") };
    let guard = lock.acquire().await.expect("acquires");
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
            assert!(world.clock.passing(is_held_after_pause(&guard)).await);
        }
        let info = world.other.lock("x").inspect().await.expect("reads");
        assert_eq!(info.holders[0].token, guard.token());
    }
}

#[tokio::test]
async fn guard_is_overdue_beside_its_successor_and_lost_once_the_store_answers() {
    for under_session in [false, true] {
        let (world, guard) = holding(under_session).await;
        world.cut_off(true);
        let next = world.clock.passing(world.other.lock("x").acquire()).await.expect("acquires");
        assert!(!guard.is_held());
        next.release().await.expect("releases");
        world.cut_off(false);
        assert!(!world.clock.passing(is_held_after_pause(&guard)).await);
    }
}

#[tokio::test]
async fn run_fails_as_soon_as_the_lease_is_overdue() {
    let (world, guard) = holding(true).await;
    let several = world.holder.lock_all(["a", "b"]).acquire().await.expect("acquires");
    let began = world.clock.now().boot;
    world.cut_off(true);

    let runs = join(guard.run(pending::<()>()), several.run(pending::<()>()));
    let (one, both) = world.clock.passing(runs).await;

    assert_eq!([one, both].map(|run| run.expect_err("is overdue").kind()), [ErrorKind::Lost; 2]);
    assert!(world.clock.now().boot.since(began) <= MINUTE / 2);
    assert_eq!(guard.watch().status().phase, LeasePhase::Overdue);
    assert_eq!(several.watch().status().phase, LeasePhase::Overdue);
}

/// The session survives the outage, so it would keep the entries and the shards for ever.
#[tokio::test]
async fn guards_that_end_while_overdue_free_their_locks_when_the_session_is_held_again() {
    let (world, patient) = holding(true).await;
    let dropped = world.session.lock("dropped").acquire().await.expect("acquires");
    let released = world.session.lock("released").acquire().await.expect("acquires");
    let worker = world.holder.shards("group", 1).join().await.expect("joins");
    let shard = worker.next().await.expect("gets the shard");
    let token = shard.guard().token();
    world.clock.pass(MINUTE / 2).await;

    world.cut_off(true);
    world.clock.pass(MINUTE / 2).await;
    assert_eq!(shard.guard().watch().status().phase, LeasePhase::Overdue);
    drop((dropped, shard));
    assert_eq!(released.release().await.expect_err("is overdue").kind(), ErrorKind::Lost);

    world.cut_off(false);
    assert!(world.clock.passing(is_held_after_pause(&patient)).await);
    world.clock.pass(MINUTE / 2).await;
    for name in ["dropped", "released"] {
        let info = world.other.lock(name).inspect().await.expect("reads");
        assert!(info.holders.is_empty(), "{info:?}");
    }
    assert!(worker.try_next().expect("gets the shard anew").guard().token() > token);
    patient.confirm().await.expect("is still in the record");
}

/// The worker polls its group before the session is renewed.
#[tokio::test]
async fn shard_continues_after_a_sleep() {
    let (world, _guard) = holding(false).await;
    let worker = world.holder.shards("group", 1).join().await.expect("joins");
    let shard = worker.next().await.expect("gets the shard");
    let pass = |time| world.clock.sleep_until(world.clock.now().boot.plus(time));
    // The worker's ticket has to be renewed once in time.
    world.clock.passing(pass(MINUTE)).await;
    world.cut_off(true);
    world.clock.advance(MINUTE * 600);
    world.clock.passing(pass(MINUTE / 6)).await;
    assert!(!shard.guard().is_held());
    world.cut_off(false);
    world.clock.passing(pass(MINUTE)).await;
    world.clock.passing(shard.guard().confirm()).await.expect("is still a member");
}

/// Others may have ended and deleted the ticket, and a delayed copy of its creation may have brought
/// it back. A late renewal could not tell.
#[tokio::test]
async fn shard_is_lost_in_a_sleep_before_the_first_renewal_of_its_ticket() {
    let (world, _guard) = holding(false).await;
    let worker = world.holder.shards("group", 1).join().await.expect("joins");
    let shard = worker.next().await.expect("gets the shard");
    world.clock.advance(MINUTE * 600);
    assert!(!world.clock.passing(is_held_after_pause(shard.guard())).await);
}

/// Work that never ends, and counts how often it is polled.
fn counted(steps: &AtomicU32) -> impl Future<Output = ()> {
    std::future::poll_fn(|_| {
        steps.fetch_add(1, SeqCst);
        Poll::Pending
    })
}

/// After a suspend, the work may wake up to a second before the library's timer.
#[tokio::test]
async fn work_gets_no_step_after_a_suspend_that_no_timer_has_noticed() {
    let clock = ManualClock::new();
    let store = clock.process(Bucket::in_memory().as_store()).open().await.expect("opens");
    let session = store.session().open().await.expect("opens");
    let alone = store.lock("alone").acquire().await.expect("acquires");
    let selected = store.lock("selected").acquire().await.expect("acquires");
    let under = session.lock("under").acquire().await.expect("acquires");
    let several = store.lock_all(["a", "b"]).acquire().await.expect("acquires");
    let (lock, election) = (store.lock("with"), store.election("leader"));
    let steps: [AtomicU32; 6] = Default::default();
    // The candidate is elected again after its loss, and may work in that term.
    let mut work = Some(counted(&steps[4]));
    let first_term = async |_: &Leadership| match work.take() {
        Some(work) => work.await,
        None => pending().await,
    };
    let mut runs = [
        alone.run(counted(&steps[0])).map(drop).boxed_local(),
        under.run(counted(&steps[1])).map(drop).boxed_local(),
        several.run(counted(&steps[2])).map(drop).boxed_local(),
        lock.with(async |_| counted(&steps[3]).await).map(drop).boxed_local(),
        election.lead(first_term).map(drop).boxed_local(),
        select(selected.lost().boxed(), counted(&steps[5])).map(drop).boxed_local(),
    ];
    let counts = || steps.each_ref().map(|steps| steps.load(SeqCst));
    while counts().contains(&0) {
        assert_eq!(runs.each_mut().map(|run| run.now_or_never()), [None; 6]);
        run_ready_tasks().await;
    }
    let before = counts();

    // No task of the library runs from here on.
    clock.advance(MINUTE);
    let have_ended = runs.each_mut().map(|run| run.now_or_never().is_some());

    assert_eq!(counts(), before);
    assert_eq!(have_ended, [true, true, true, true, false, true], "only the candidate goes on");
}
