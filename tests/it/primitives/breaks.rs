//! Tests that a broken lock stays busy until its holder has stopped or its lease has expired.

use std::any::Any;
use std::assert_matches;
use std::time::Duration;

use leaselock::clock::Clock as _;
use leaselock::inspect::LockInfo;
use leaselock::quorum::Quorum;
use leaselock::{Break, BreakOutcome, ErrorKind, LeasePhase, LeaseWatch, LossReason, Store};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use leaselock_test_support::loss::loss_of;
use leaselock_test_support::world::World;
use tokio::task::JoinHandle;

use crate::crowd::{PASSER_BY, under_one_ticket, under_ticket};

const TTL: Duration = Duration::from_secs(30);
/// Upper bound on the renewal interval.
const RENEWAL: Duration = Duration::from_secs(12);
/// Upper bound on the poll interval.
const POLL: Duration = Duration::from_secs(7);

#[derive(Clone, Copy, Debug)]
enum Kind {
    Plain,
    Unshared,
    Fair,
    UnderTicket,
    Writer,
    Permit,
    Several,
    Leader,
}

const KINDS: [Kind; 8] = {
    use Kind::{Fair, Leader, Permit, Plain, Several, UnderTicket, Unshared, Writer};
    [Plain, Unshared, Fair, UnderTicket, Writer, Permit, Several, Leader]
};

impl Kind {
    /// Returns a kind that conflicts with this one.
    fn rival(self) -> Self {
        if matches!(self, Self::UnderTicket) { Self::Writer } else { self }
    }
}

/// Acquires `x`, and holds it until the returned box is dropped.
async fn hold(store: Store, kind: Kind) -> (LeaseWatch, Box<dyn Any + Send>) {
    macro_rules! held {
        ($call:expr) => {{
            let guard = $call.await.expect("acquires");
            (guard.watch(), Box::new(guard))
        }};
    }
    match kind {
        Kind::Plain => held!(store.lock("x").acquire()),
        Kind::Unshared => held!(store.lock("x").local_handoff(false).acquire()),
        Kind::Fair => held!(store.lock("x").fair().acquire()),
        Kind::UnderTicket => {
            let guard = under_ticket(store.rwlock("x").reader()).await;
            (guard.watch(), Box::new(guard))
        }
        Kind::Writer => held!(store.rwlock("x").writer().acquire()),
        Kind::Permit => held!(store.semaphore("x", 1).permits(1).acquire()),
        Kind::Several => held!(store.lock_all(["x"]).acquire()),
        Kind::Leader => {
            let leader = store.election("x").campaign().await.expect("leads");
            (leader.guard().watch(), Box::new(leader))
        }
    }
}

fn new_world() -> World<ManualClock> {
    World::manual().with_stopped_store_clock()
}

async fn inspect(world: &World<ManualClock>) -> LockInfo {
    world.process().await.lock("x").inspect().await.expect("reads")
}

async fn break_first(world: &World<ManualClock>) -> BreakOutcome {
    let order = Break::expecting(inspect(world).await.holders[0].token).by("ops");
    world.process().await.lock("x").break_lease(order).await.expect("breaks")
}

/// Starts a break whose writes to the lock's record are held back until the test releases them.
/// Writes to tickets go through.
async fn start_slow_break<F>(
    world: &World<ManualClock>,
    order: impl FnOnce(Store) -> F,
) -> (Bucket, JoinHandle<leaselock::Result<BreakOutcome>>)
where
    F: Future<Output = leaselock::Result<BreakOutcome>> + Send + 'static,
{
    let line = Bucket::new(world.bucket.as_store()).ignoring(".leaselock");
    let operator = world.process_on(&line).await;
    line.hold_puts();
    let breaking = tokio::spawn(order(operator));
    line.wait_for_held(1).await;
    (line, breaking)
}

async fn assert_ended_as_broken(world: &World<ManualClock>) {
    let history = inspect(world).await.history;
    let past = history.iter().find(|past| past.owner.label != PASSER_BY).expect("has ended");
    assert_eq!((past.ended.as_str(), past.by.as_deref()), ("broken", Some("ops")));
}

fn broken() -> LossReason {
    LossReason::Broken { by: Some("ops".to_owned()), reason: None }
}

/// Hazard H47.
#[tokio::test]
async fn waiter_acquires_only_when_the_broken_holder_has_stopped() {
    for (kind, same_process) in KINDS.into_iter().flat_map(|kind| [(kind, false), (kind, true)]) {
        let world = new_world();
        let store = world.process().await;
        let (watch, guard) = hold(store.clone(), kind).await;
        let other = if same_process { store } else { world.process().await };
        let next = tokio::spawn(hold(other, kind.rival()));
        run_ready_tasks().await;
        let deadline = watch.status().boot_deadline;
        assert_eq!(break_first(&world).await.pending, Some(TTL), "{kind:?}");
        world.clock.pass(RENEWAL + POLL).await;
        assert_eq!(watch.status().phase, LeasePhase::Lost(broken()), "{kind:?}");
        assert_eq!(watch.status().boot_deadline, deadline, "{kind:?}");
        assert!(!next.is_finished(), "{kind:?}");
        assert!(inspect(&world).await.holders[0].broken, "{kind:?}");
        drop(guard);
        run_ready_tasks().await;
        assert_ended_as_broken(&world).await;
        drop(world.clock.passing(next).await.expect("acquires"));
    }
}

/// Hazard H47.
#[tokio::test]
async fn holder_that_never_stops_keeps_the_lock_until_its_time_is_over() {
    for kind in KINDS {
        let world = new_world();
        let (_, _hangs) = hold(world.process().await, kind).await;
        let next = tokio::spawn(hold(world.process().await, kind.rival()));
        // Let the waiter see an entry under a ticket stay unchanged for longer than its TTL.
        world.clock.pass(TTL + POLL).await;
        break_first(&world).await;
        world.clock.pass(TTL - RENEWAL).await;
        assert!(!next.is_finished(), "{kind:?}");
        world.clock.pass(TTL).await;
        assert!(next.is_finished(), "{kind:?}");
        assert_ended_as_broken(&world).await;
    }
}

/// Hazard H47.
#[tokio::test]
async fn lease_that_nothing_renews_keeps_the_lock_until_its_time_is_over() {
    for is_detached in [false, true] {
        let world = new_world();
        let lock = world.process().await.lock("x").auto_renew(false);
        let mut guard = Some(lock.acquire().await.expect("is free"));
        if is_detached {
            guard.take().expect("is held").detach().await.expect("detaches");
        }
        let next = tokio::spawn(hold(world.process().await, Kind::Plain));
        run_ready_tasks().await;

        assert_eq!(break_first(&world).await.pending, Some(TTL));

        world.clock.pass(TTL).await;
        assert!(!next.is_finished());
        world.clock.pass(TTL).await;
        assert!(next.is_finished());
        assert_ended_as_broken(&world).await;
    }
}

#[tokio::test]
async fn shutdown_releases_a_broken_lock() {
    for kind in KINDS {
        let world = new_world();
        let store = world.process().await;
        let _held = hold(store.clone(), kind).await;
        break_first(&world).await;
        world.clock.pass(RENEWAL).await;
        store.shutdown().await;
        assert_ended_as_broken(&world).await;
    }
}

/// Hazard H48.
#[tokio::test]
async fn other_holders_under_the_ticket_stay_held() {
    for (is_now, stay) in [(false, 2), (true, 1)] {
        let world = new_world();
        let reader = world.process().await.rwlock("x").reader();
        let [other, guard] = under_one_ticket([reader.clone(), reader.clone()]).await;
        let order = Break::expecting(guard.token()).by("ops");
        let order = if is_now { order.now() } else { order };
        world.process().await.lock("x").break_lease(order).await.expect("breaks");
        world.clock.pass(RENEWAL).await;
        assert!(!guard.is_held());
        assert_eq!(inspect(&world).await.holders.len(), stay);
        assert_eq!(loss_of(guard.release().await), broken());
        let again = under_ticket(reader).await;
        world.clock.pass(TTL).await;
        other.confirm().await.expect("is held");
        again.confirm().await.expect("is held");
    }
}

#[tokio::test]
async fn release_before_the_next_renewal_reports_the_break() {
    let world = new_world();
    let guard = world.process().await.lock("x").acquire().await.expect("is free");
    break_first(&world).await;
    assert_eq!(loss_of(guard.release().await), broken());
    assert_ended_as_broken(&world).await;
}

/// Hazard H47.
#[tokio::test]
async fn broken_run_keeps_its_key_until_it_ends() {
    for noticed_after in [Duration::ZERO, RENEWAL] {
        let world = new_world();
        let once = world.process().await.once("x");
        let leaselock::once::Start::Run(run) = once.start().await.expect("starts") else {
            panic!("is new")
        };
        once.break_lease(Break::force()).await.expect("breaks");
        world.clock.pass(noticed_after).await;
        assert!(once.inspect().await.expect("reads").holders[0].broken);
        assert!(once.try_start().await.is_busy());
        assert_matches!(loss_of(run.fail("stopped").await), LossReason::Broken { .. });
        let info = once.inspect().await.expect("reads");
        assert!(info.holders.is_empty() && info.done.is_none(), "{info:?}");
        assert_eq!(info.history[0].ended.as_str(), "broken");
    }
}

/// Hazard H47.
#[tokio::test]
async fn quorum_keeps_its_broken_members_until_the_holder_has_stopped() {
    let first = World::manual();
    let worlds = [(); 3].map(|()| first.with_another_bucket());
    let stores = futures::future::join_all(worlds.iter().map(World::process)).await;
    let guard = Quorum::new(stores).expect("are three").lock("x").acquire().await.expect("is free");
    run_ready_tasks().await;
    for world in &worlds {
        break_first(world).await;
    }
    first.clock.pass(RENEWAL + POLL).await;
    assert!(!guard.is_held());
    for world in &worlds {
        assert!(inspect(world).await.holders[0].broken);
    }
    assert_eq!(loss_of(guard.release().await), broken());
    for world in &worlds {
        assert_ended_as_broken(world).await;
    }
}

#[tokio::test]
async fn broken_detached_lease_stays_until_it_is_released() {
    for has_renewed in [false, true] {
        let world = new_world();
        let lock = world.process().await.lock("x").auto_renew(false);
        let guard = lock.acquire().await.expect("is free");
        if has_renewed {
            guard.renew().await.expect("renews");
        }
        let holder = guard.detach().await.expect("detaches").holder;
        assert_eq!(break_first(&world).await.pending, Some(TTL));
        assert_eq!(lock.resume(holder).await.expect_err("is broken").kind(), ErrorKind::Lost);
        assert_eq!(inspect(&world).await.holders.len(), 1);
        assert_eq!(
            lock.release_detached(holder).await.expect_err("is broken").kind(),
            ErrorKind::Lost
        );
        assert_ended_as_broken(&world).await;
    }
}

#[tokio::test]
async fn break_does_not_prolong_an_expired_lease() {
    for kind in [Kind::Plain, Kind::Fair] {
        let world = World::manual();
        let cut = Bucket::new(world.bucket.as_store());
        let _dead = hold(world.process_on(&cut).await, kind).await;
        cut.hold_puts();
        world.clock.pass(TTL + POLL).await;
        assert_eq!(break_first(&world).await.pending, None, "{kind:?}");
    }
}

async fn force_lock(operator: Store) -> leaselock::Result<BreakOutcome> {
    operator.lock("x").break_lease(Break::force().by("ops")).await
}

#[tokio::test]
async fn retried_break_spares_the_successor_of_the_holder_that_it_meant() {
    let world = new_world();
    let lock = world.process().await.lock("x");
    let meant = lock.acquire().await.expect("is free");
    let (line, slow) = start_slow_break(&world, force_lock).await;

    // Another operator breaks the lease first, and the holder releases it.
    break_first(&world).await;
    let token = meant.token();
    assert_matches!(loss_of(meant.release().await), LossReason::Broken { .. });
    let successor = lock.acquire().await.expect("is free");

    line.release_puts();
    let outcome = slow.await.expect("no panic").expect("breaks");
    assert_eq!(outcome.holder.map(|holder| holder.token), Some(token));
    successor.confirm().await.expect("was not meant");
}

#[tokio::test]
async fn retried_break_keeps_the_result_of_the_next_run() {
    let world = new_world();
    let once = world.process().await.once("x");
    let start = async || match once.start().await.expect("starts") {
        leaselock::once::Start::Run(run) => run,
        leaselock::once::Start::Done(done) => panic!("{done:?}"),
    };
    let force =
        |operator: Store| async move { operator.once("x").break_lease(Break::force()).await };
    let meant = start().await;
    let (line, slow) = start_slow_break(&world, force).await;

    // Another operator breaks the lease first. The run stops, and the next run does the work.
    force(world.process().await).await.expect("breaks");
    assert_matches!(loss_of(meant.fail("stopped").await), LossReason::Broken { .. });
    start().await.finish(&2).await.expect("is recorded");

    line.release_puts();
    slow.await.expect("no panic").expect("breaks");
    assert!(once.inspect().await.expect("reads").done.is_some(), "the work would be done again");
}

#[tokio::test]
async fn repeated_breaks_do_not_prolong_the_wait_for_a_holder_that_hangs() {
    let world = new_world();
    let (_, _hangs) = hold(world.process().await, Kind::Fair).await;
    let next = tokio::spawn(hold(world.process().await, Kind::Fair));
    for _ in 0..3 {
        assert_eq!(break_first(&world).await.pending, Some(TTL));
        world.clock.pass(TTL / 3).await;
    }
    assert!(!next.is_finished());

    world.clock.pass(POLL).await;
    assert!(next.is_finished(), "the wait is measured from the first break");
}

/// Hazard H48.
#[tokio::test]
async fn history_shows_a_break_that_has_reached_only_the_ticket() {
    let world = new_world();
    let line = Bucket::new(world.bucket.as_store()).ignoring(".leaselock");
    let store = world.process_on(&line).await;
    let guard = under_ticket(store.rwlock("x").reader()).await;
    let _never_applied = start_slow_break(&world, force_lock).await;
    // Fail the holder's writes, or it would copy the break into the lock's record itself.
    line.fail_next_puts(u64::MAX, FailKind::BeforeDenied);
    world.clock.pass(RENEWAL).await;
    assert!(!guard.is_held());
    assert!(!inspect(&world).await.holders[0].broken);

    line.fail_next_puts(0, FailKind::BeforeDenied);
    assert_eq!(loss_of(guard.release().await), broken());
    assert_ended_as_broken(&world).await;
}

/// Without the release, a newly arrived waiter would have to watch the entry for a full TTL.
#[tokio::test]
async fn broken_holder_that_stops_after_its_deadline_still_releases() {
    for kind in [Kind::Plain, Kind::Unshared] {
        let world = new_world();
        let (watch, guard) = hold(world.process().await, kind).await;
        break_first(&world).await;
        world.clock.pass(TTL).await;
        assert!(watch.status().boot_deadline < world.clock.now().boot.since_origin());

        drop(guard);
        run_ready_tasks().await;
        assert!(inspect(&world).await.holders.is_empty(), "{kind:?}");
    }
}

/// Ending the reader's ticket would let a writer in immediately, without waiting out the lease.
///
/// Hazard H47.
#[tokio::test]
async fn broken_reader_leaves_its_ticket_open_while_its_work_goes_on() {
    let world = new_world();
    let guard = under_ticket(world.process().await.rwlock("x").reader()).await;
    break_first(&world).await;
    world.clock.pass(RENEWAL).await;
    assert_eq!(guard.watch().status().phase, LeasePhase::Lost(broken()));

    // Advance past the guard's deadline.
    world.clock.pass(TTL - RENEWAL).await;
    let writer = world.process().await.rwlock("x").writer();
    assert!(writer.try_acquire().await.is_busy(), "its ticket was closed");

    let next = world.clock.passing(writer.acquire()).await.expect("takes over");
    assert!(next.token() > guard.token());
}
