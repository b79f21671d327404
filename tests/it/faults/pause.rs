//! Tests guards after a suspend or an outage.

use std::cell::Cell;
use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join, select};
use leaselock::clock::Clock;
use leaselock::election::Leadership;
use leaselock::{Error, ErrorKind, LeasePhase, Lock, LockGuard, Store};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use leaselock_test_support::loss::is_held_after_pause;
use leaselock_test_support::world::World;

use crate::crowd::{under_one_ticket, under_ticket};

const MINUTE: Duration = Duration::from_secs(60);

struct Holder {
    store: Store,
    connection: Bucket,
    /// The same lock in another process, in exclusive mode.
    rival: Lock,
}

async fn holding(is_under_ticket: bool) -> (World<ManualClock>, Holder, LockGuard) {
    let world = World::manual().with_stopped_store_clock();
    let connection = world.bucket.connect();
    let store = world.builder_on(&connection).late_renewals(true).open().await.expect("opens");
    let other = world.process().await;
    let (guard, rival) = if is_under_ticket {
        (under_ticket(store.rwlock("x").reader()).await, other.rwlock("x").writer())
    } else {
        (store.lock("x").acquire().await.expect("acquires"), other.lock("x"))
    };
    // Wait for the first renewal, because a ticket can't survive a pause before that.
    world.clock.pass(MINUTE / 5).await;
    (world, Holder { store, connection, rival }, guard)
}

impl Holder {
    fn cut_off(&self, is_cut: bool) {
        self.connection.fail_next_puts(if is_cut { u64::MAX } else { 0 }, FailKind::BeforeDenied);
    }
}

#[tokio::test]
async fn guard_continues_with_its_token_after_each_sleep() {
    for is_under_ticket in [false, true] {
        let (world, holder, guard) = holding(is_under_ticket).await;
        for _ in 0..2 {
            world.clock.advance(MINUTE * 600);
            assert!(!guard.is_held());
            assert!(world.clock.passing(is_held_after_pause(&guard)).await);
        }
        let info = holder.rival.inspect().await.expect("reads");
        assert_eq!(info.holders[0].token, guard.token());
    }
}

#[tokio::test]
async fn guard_is_overdue_beside_its_successor_and_lost_once_the_store_answers() {
    for is_under_ticket in [false, true] {
        let (world, holder, guard) = holding(is_under_ticket).await;
        holder.cut_off(true);
        let next = world.clock.passing(holder.rival.acquire()).await.expect("acquires");
        assert!(!guard.is_held());
        next.release().await.expect("releases");
        holder.cut_off(false);
        assert!(!world.clock.passing(is_held_after_pause(&guard)).await);
    }
}

#[tokio::test]
async fn run_fails_as_soon_as_the_lease_is_overdue() {
    let (world, holder, guard) = holding(true).await;
    let several = holder.store.lock_all(["a", "b"]).acquire().await.expect("acquires");
    let began = world.clock.now().boot;
    holder.cut_off(true);

    let runs = join(guard.run(pending::<()>()), several.run(pending::<()>()));
    let (one, both) = world.clock.passing(runs).await;

    assert_eq!([one, both].map(|run| run.expect_err("is overdue").kind()), [ErrorKind::Lost; 2]);
    assert!(world.clock.now().boot.since(began) <= MINUTE / 2);
    assert_eq!(guard.watch().status().phase, LeasePhase::Overdue);
    assert_eq!(several.watch().status().phase, LeasePhase::Overdue);
}

/// The ticket survives the outage, so it would otherwise keep the entries alive forever.
#[tokio::test]
async fn guards_that_end_while_overdue_free_their_locks_when_the_ticket_is_held_again() {
    let (world, holder, _guard) = holding(false).await;
    let reader = holder.store.rwlock("table").reader();
    let [patient, dropped, released] = under_one_ticket([(); 3].map(|()| reader.clone())).await;
    world.clock.pass(MINUTE / 2).await;

    holder.cut_off(true);
    world.clock.pass(MINUTE / 2).await;
    assert_eq!(dropped.watch().status().phase, LeasePhase::Overdue);
    drop(dropped);
    assert_eq!(released.release().await.expect_err("is overdue").kind(), ErrorKind::Lost);

    holder.cut_off(false);
    assert!(world.clock.passing(is_held_after_pause(&patient)).await);
    world.clock.pass(MINUTE / 2).await;
    let info = reader.inspect().await.expect("reads");
    assert_eq!(info.holders.len(), 1, "{info:?}");
    patient.confirm().await.expect("is still in the record");
}

/// Another process may have ended and deleted the ticket, and a delayed duplicate of its create may
/// have brought it back. A late renewal couldn't detect that.
#[tokio::test]
async fn reader_is_lost_in_a_sleep_before_the_first_renewal_of_its_ticket() {
    let (world, holder, _guard) = holding(false).await;
    let reader = under_ticket(holder.store.rwlock("table").reader()).await;
    world.clock.advance(MINUTE * 600);
    assert!(!world.clock.passing(is_held_after_pause(&reader)).await);
}

/// Returns work that never finishes, and counts its polls in `steps`.
fn counted(steps: &AtomicU32) -> impl Future<Output = ()> {
    std::future::poll_fn(|_| {
        steps.fetch_add(1, SeqCst);
        Poll::Pending
    })
}

/// After a suspend, the work may wake up as much as a second before the library's timer fires.
#[tokio::test]
async fn work_gets_no_step_after_a_suspend_that_no_timer_has_noticed() {
    let clock = ManualClock::new();
    let store = clock.process(Bucket::in_memory().as_store()).open().await.expect("opens");
    let alone = store.lock("alone").acquire().await.expect("acquires");
    let selected = store.lock("selected").acquire().await.expect("acquires");
    let under = under_ticket(store.rwlock("under").reader()).await;
    let several = store.lock_all(["a", "b"]).acquire().await.expect("acquires");
    let (lock, election) = (store.lock("with"), store.election("leader"));
    let steps: [AtomicU32; 6] = Default::default();
    // Count only the first term: the candidate is re-elected after its loss, and is allowed to work
    // in the new term.
    let work = Cell::new(Some(counted(&steps[4])));
    let first_term = async |_: &Leadership| {
        match work.take() {
            Some(work) => work.await,
            None => pending().await,
        }
        Ok::<_, Error>(())
    };
    let under_lock = async |_: &_| {
        counted(&steps[3]).await;
        Ok::<_, Error>(())
    };
    let mut runs = [
        alone.run(counted(&steps[0])).map(drop).boxed_local(),
        under.run(counted(&steps[1])).map(drop).boxed_local(),
        several.run(counted(&steps[2])).map(drop).boxed_local(),
        lock.with(under_lock).map(drop).boxed_local(),
        election.lead(first_term).map(drop).boxed_local(),
        select(selected.lost().boxed(), counted(&steps[5])).map(drop).boxed_local(),
    ];
    let counts = || steps.each_ref().map(|steps| steps.load(SeqCst));
    while counts().contains(&0) {
        assert_eq!(runs.each_mut().map(|run| run.now_or_never()), [None; 6]);
        run_ready_tasks().await;
    }
    let before = counts();

    // None of the library's tasks run from here on.
    clock.advance(MINUTE);
    let have_ended = runs.each_mut().map(|run| run.now_or_never().is_some());

    assert_eq!(counts(), before);
    assert_eq!(have_ended, [true, true, true, true, false, true], "only the candidate goes on");
}
