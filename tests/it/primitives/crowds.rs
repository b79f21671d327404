//! Many processes that wait for one lock in its queue, in simulated time.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::{join_all, try_join_all};
use leaselock::clock::Clock as _;
use leaselock::inspect::{EndReason, LockState};
use leaselock::{
    Break, ErrorKind, HolderId, LeasePhase, LockGuard, LossReason, ReleaseOutcome, Result,
    TaskRuntime,
};
use leaselock_test_support::bucket::{Bucket, Counted, FailKind};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::ManualClock;
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::loss::is_held_after_pause;
use leaselock_test_support::record::tickets_in;
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::timing::EXPIRING_TTL;
use object_store::ObjectStoreExt;
use proto::record::{Record, Ticket};
use tokio::task::JoinHandle;

use crate::queue_world::{Process, SECOND, World};

const TTL: Duration = Duration::from_secs(30);
const ROUND_TRIP: Duration = Duration::from_millis(50);
/// Far more processes than may have leases of their own in one record.
const CROWD: usize = 24;

impl World {
    async fn crowd(&self) -> Vec<Process> {
        self.processes(CROWD).await
    }

    /// A new process acquires the free lock.
    async fn holder(&self) -> (Process, LockGuard) {
        let process = self.process().await;
        let guard = self.within(SECOND, process.store.lock("x").acquire()).await;
        (process, guard.expect("is free"))
    }

    /// A new process joins the queue of the lock.
    async fn waiter(&self) -> (Process, JoinHandle<Result<LockGuard>>) {
        let process = self.process().await;
        let lock = process.store.lock("x").fair();
        let waiting = tokio::spawn(async move { lock.acquire().await });
        let before = self.tickets();
        self.pass(SECOND).await;
        assert_eq!(self.tickets(), before + 1);
        (process, waiting)
    }
}

/// Lets all processes ask for the read lock at the same moment, and waits until they all hold it.
async fn read_together(world: &World, readers: &[Process], limit: Duration) -> Vec<LockGuard> {
    let read = async |reader: &Process| reader.store.rwlock("x").reader().acquire().await;
    let guards = world.within(limit, try_join_all(readers.iter().map(read))).await;
    guards.expect("no call fails")
}

async fn release_together(world: &World, guards: Vec<LockGuard>, limit: Duration) {
    let releases = try_join_all(guards.into_iter().map(LockGuard::release));
    for outcome in world.within(limit, releases).await.expect("no call fails") {
        assert_eq!(outcome, ReleaseOutcome::Released);
    }
}

#[tokio::test]
async fn crowd_of_readers_gets_in_at_once_with_four_writes_each() {
    let world = World::new(ROUND_TRIP);
    let readers = world.crowd().await;
    let guards = read_together(&world, &readers, 2 * SECOND).await;
    let tokens: BTreeSet<_> = guards.iter().map(LockGuard::token).collect();
    assert_eq!(tokens.len(), CROWD, "each reader has its own token");

    world.pass(5 * SECOND).await;
    assert!(guards.iter().all(LockGuard::is_held));
    release_together(&world, guards, SECOND).await;
    let writes: u64 = readers.iter().map(|reader| reader.objects.counts().writes()).sum();
    assert!(writes <= 4 * CROWD as u64, "{writes} writes");
    assert_eq!(world.tickets(), 0);

    // Most readers have only deleted their tickets, which a writer has to find out.
    let writer = world.process().await.store.rwlock("x");
    let _writer = world.within(SECOND, writer.writer().try_acquire()).await.expect("is free");
}

#[tokio::test]
async fn readers_in_a_crowd_keep_a_writer_out_without_writing_the_record() {
    let world = World::new(ROUND_TRIP);
    let mut guards = read_together(&world, &world.crowd().await, 2 * SECOND).await;
    let writer = world.process().await.store.rwlock("x");
    let writing = tokio::spawn(async move { writer.writer().acquire().await });

    let under_tickets = |record: Record| {
        let entries = record.holders.into_iter().filter(|entry| entry.ticket.is_some());
        entries.map(|entry| (entry.id, entry.renewals)).collect::<Vec<_>>()
    };
    let before = under_tickets(world.record());
    assert!(before.len() >= CROWD - 4, "{before:?}");
    world.pass(TTL * 3 / 2).await;
    assert_eq!(under_tickets(world.record()), before);
    assert!(guards.iter().all(LockGuard::is_held));

    let last = guards.iter().position(|guard| guard.id() == before[0].0).expect("is a reader");
    let last = guards.remove(last);
    release_together(&world, guards, SECOND).await;
    world.pass(10 * SECOND).await;
    assert!(!writing.is_finished(), "one reader is left");
    world.release(last).await;
    let _writer = world.within(10 * SECOND, writing).await.expect("no panic").expect("acquires");
}

#[tokio::test]
async fn crowd_gets_its_permits_in_rounds_and_never_exceeds_the_limit() {
    const LIMIT: u32 = 8;
    let world = World::new(ROUND_TRIP);
    let (held, most) = (AtomicU32::new(0), AtomicU32::new(0));
    let hold = 5 * SECOND;
    let work = async |process: &Process| {
        let guard =
            process.store.semaphore("x", LIMIT).permits(1).acquire().await.expect("acquires");
        most.fetch_max(held.fetch_add(1, SeqCst) + 1, SeqCst);
        world.clock.sleep_until(world.clock.now().boot.plus(hold)).await;
        held.fetch_sub(1, SeqCst);
        assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    };

    let processes = world.crowd().await;
    let rounds = CROWD as u32 / LIMIT;
    world.within(hold * rounds * 3 / 2, join_all(processes.iter().map(work))).await;
    assert_eq!(most.load(SeqCst), LIMIT);
    let writes: u64 = processes.iter().map(|process| process.objects.counts().writes()).sum();
    assert!(writes <= 5 * CROWD as u64, "{writes} writes");
    assert_eq!(world.tickets(), 0);
}

#[tokio::test]
async fn crowd_gets_a_plain_lock_in_the_order_of_arrival() {
    let world = World::new(ROUND_TRIP);
    let (_holder, first) = world.holder().await;
    let order = Arc::new(Mutex::new(Vec::new()));
    let mut tasks = Vec::new();
    for (number, process) in world.crowd().await.into_iter().enumerate() {
        let order = Arc::clone(&order);
        tasks.push(tokio::spawn(async move {
            let guard = process.store.lock("x").acquire().await.expect("acquires");
            order.lock().expect("no panic").push(number);
            guard.release().await.expect("releases");
        }));
        world.pass(ROUND_TRIP).await;
    }
    // By then they have all given up polling, in some random order.
    world.pass(TTL * 3 / 4).await;
    assert_eq!(world.tickets(), CROWD);

    world.release(first).await;
    world.within(TTL, try_join_all(tasks)).await.expect("no panic");
    assert_eq!(*order.lock().expect("no panic"), Vec::from_iter(0..CROWD));
    assert_eq!(world.tickets(), 0);
}

/// Holders in a crowd release by deleting their tickets, which only a listing shows. On S3 Standard,
/// a thousand reads cost $0.0004, and as many writes or listings $0.005.
#[tokio::test]
async fn first_waiter_behind_16_permits_costs_under_10_dollars_for_1000_hours() {
    const PERMITS: u32 = 16;
    let world = World::new(ROUND_TRIP);
    let ask = |process: &Process| {
        let permit = process.store.semaphore("x", PERMITS).permits(1);
        tokio::spawn(async move { permit.acquire().await.expect("acquires") })
    };
    let holders = world.processes(PERMITS as usize).await;
    let acquiring = try_join_all(holders.iter().map(ask));
    let mut guards = world.within(5 * SECOND, acquiring).await.expect("no panic");

    // Its pauses are shorter at first.
    let waiter = world.process().await;
    let mut waiting = ask(&waiter);
    world.pass(120 * SECOND).await;
    waiter.objects.reset();
    let measured = 600 * SECOND;
    world.pass(measured).await;

    let counts = waiter.objects.counts();
    let expensive = counts.writes() + counts.lists;
    let dollars = (counts.reads() as f64 * 0.0004 + expensive as f64 * 0.005) / 1000.0;
    let price = dollars * (1000 * 3600 * SECOND).div_duration_f64(measured);
    println!("${price:.2} for 1,000 hours: {counts:?}");
    assert!(price <= 10.0, "${price:.2}: {counts:?}");
    assert!(counts.lists >= 150 && counts.updates >= 50, "it lists and renews: {counts:?}");

    // Each release comes after a long standstill, and at another moment between two polls.
    let mut gaps = Vec::new();
    for round in 0..12 {
        let leaving = guards.iter().position(|guard| guard.watch().is_under_ticket());
        let leaving = guards.remove(leaving.expect("is a crowd"));
        assert!(!waiting.is_finished());
        let began = world.clock.now();
        world.release(leaving).await;
        guards.push(world.within(TTL, waiting).await.expect("no panic"));
        gaps.push(world.clock.now().since(began));

        waiting = ask(&world.process().await);
        world.pass(60 * SECOND + SECOND * round / 4).await;
    }
    println!("a mean hand-off of {:?}", gaps.iter().sum::<Duration>() / gaps.len() as u32);
    assert!(gaps.iter().all(|gap| *gap <= SECOND * 7 / 2), "{gaps:?}");
}

/// The store answers 429 to more than one write a second of an object, and counts refused ones too.
#[tokio::test]
async fn throttled_record_is_no_outage() {
    let throttled_world = || {
        let world = World::new(ROUND_TRIP);
        world.objects.limit_writes(&world.clock, SECOND);
        world.objects.configure(|profile| profile.limits.counted = Counted::Served);
        world
    };

    let world = throttled_world();
    let guards = read_together(&world, &world.crowd().await, 8 * SECOND).await;
    release_together(&world, guards, 8 * SECOND).await;

    let world = throttled_world();
    let take_turn = async |process: &Process| {
        let guard = process.store.lock("x").acquire().await.expect("acquires");
        assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    };
    let processes = world.crowd().await;
    world.within(SECOND * 2 * CROWD as u32, join_all(processes.iter().map(take_turn))).await;
}

#[tokio::test]
async fn dead_waiters_cost_one_ttl_together_and_their_tickets_are_deleted() {
    let world = World::new(ROUND_TRIP);
    let (_holder, first) = world.holder().await;
    let mut dead = Vec::new();
    for _ in 0..6 {
        dead.push(world.waiter().await.0);
    }
    let (_alive, waiting) = world.waiter().await;
    dead.iter().for_each(Process::crash);

    world.release(first).await;
    let guard = world.within(TTL * 3 / 2, waiting).await.expect("no panic").expect("acquires");
    world.release(guard).await;
    world.pass(SECOND).await;
    assert_eq!(world.tickets(), 0);
}

#[tokio::test]
async fn waiter_whose_ticket_has_expired_is_passed_over() {
    let world = World::new(ROUND_TRIP);
    let (_holder, first) = world.holder().await;
    let (dead, _) = world.waiter().await;
    let (_alive, waiting) = world.waiter().await;
    dead.crash();
    world.pass(TTL * 3 / 2).await;

    let token = first.token();
    world.release(first).await;
    let guard = world.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");
    assert_eq!(guard.previous().expect("has one").token, token);
    assert_eq!(guard.token().get(), token.get() + 1, "nobody was admitted in between");
}

#[tokio::test]
async fn queue_goes_on_after_a_stale_listing_has_admitted_a_waiter_that_left() {
    let world = World::new(ROUND_TRIP);
    let (holder, first) = world.holder().await;
    let (_left, leaving) = world.waiter().await;
    let (_next, waiting) = world.waiter().await;
    let gone = tickets_in(&world.raw)[0].id;
    world.within(SECOND, holder.objects.freeze_listings()).await;
    leaving.abort();
    world.pass(SECOND).await;
    assert_eq!(world.tickets(), 1);

    let token = first.token();
    world.release(first).await;
    assert_eq!(world.record().holders[0].ticket_id(), Some(gone));
    let guard = world.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");
    let history =
        world.within(SECOND, holder.store.lock("x").inspect()).await.expect("reads").history;
    assert!(history.iter().any(|hold| hold.ended == EndReason::Abandoned), "{history:?}");
    let previous = guard.previous().expect("has one");
    assert_eq!((previous.token, previous.ended), (token, EndReason::Released));
}

/// The others release by deleting their tickets, and enter the history only when the writer comes.
#[tokio::test]
async fn failure_of_one_reader_outlasts_the_crowd_that_leaves_with_it() {
    let world = World::new(ROUND_TRIP);
    let crowd = world.crowd().await;
    let reads =
        crowd.iter().map(async |process| process.store.rwlock("x").reader().acquire().await);
    let mut readers = world.within(TTL, try_join_all(reads)).await.expect("acquire");
    let failing = readers.pop().expect("is a crowd");
    assert!(failing.watch().is_under_ticket(), "it could release by deleting its ticket");

    failing.mark_failed("exit 3");
    world.release(failing).await;
    // The first few readers have leases of their own, and would write their releases.
    let (ticketed, own): (Vec<_>, Vec<_>) =
        readers.into_iter().partition(|reader| reader.watch().is_under_ticket());
    assert!(ticketed.len() > 16, "they would fill the history");
    for reader in ticketed.into_iter().chain(own) {
        world.release(reader).await;
    }

    let writer = world.process().await.store.rwlock("x");
    let _guard = world.within(TTL, writer.writer().acquire()).await.expect("acquires");
    let history = world.record().history;
    let count = |ended| history.iter().filter(|hold| hold.ended == ended).count();
    assert_eq!((count(EndReason::Failed), count(EndReason::Released)), (1, 15), "{history:?}");
}

/// Deleting the ticket would do for a release, but would hide that work was cut short.
#[tokio::test]
async fn reader_that_is_shut_down_in_a_crowd_counts_as_interrupted() {
    let world = World::new(ROUND_TRIP);
    let _others = read_together(&world, &world.crowd().await, 2 * SECOND).await;
    let store = world.process().await.store;
    let guard = world.within(TTL, store.rwlock("x").reader().acquire()).await.expect("has room");
    assert!(guard.watch().is_under_ticket());

    world.within(TTL, store.shutdown()).await;

    let ended = world.record().history_entry(guard.id()).expect("has ended").ended.clone();
    assert_eq!(ended, EndReason::Interrupted);
}

#[tokio::test]
async fn holder_from_the_queue_mends_a_label_that_was_too_long_for_its_ticket() {
    let label = "/".repeat(128);
    let world = World::new(ROUND_TRIP);
    let (_holder, first) = world.holder().await;
    let lock = world.process().await.store.lock("x").fair().owner(&label);
    let waiting = tokio::spawn(async move { lock.acquire().await });
    world.pass(SECOND).await;

    world.release(first).await;
    let _guard = world.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");

    let entry = world.record().holders.remove(0);
    assert_eq!(entry.owner.label, label);
    assert!(entry.renewals > 0, "it did not have to mend its entry");
}

/// The next holder may have to repair what the crashed one has left half done.
#[tokio::test]
async fn waiter_that_left_does_not_hide_an_earlier_crash() {
    let world = World::new(ROUND_TRIP);
    let (holder, crashed) = world.holder().await;
    let (left, leaving) = world.waiter().await;
    let (_next, waiting) = world.waiter().await;
    holder.crash();

    // The first waiter takes over, but its caller has gone when the response arrives.
    let taken_over = async {
        while world.record().holders[0].id == crashed.id() {
            tokio::task::yield_now().await;
        }
    };
    world.within(TTL * 3 / 2, taken_over).await;
    assert!(!leaving.is_finished());
    leaving.abort();

    let guard = world.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");
    let history =
        world.within(SECOND, left.store.lock("x").inspect()).await.expect("reads").history;
    assert!(history.iter().any(|hold| hold.ended == EndReason::Abandoned), "{history:?}");
    let previous = guard.previous().expect("has one");
    assert_eq!((previous.token, previous.ended), (crashed.token(), EndReason::Expired));
}

/// Without its ticket, the entry would count as one that no work had ever used.
#[tokio::test]
async fn shutdown_leaves_the_ticket_of_a_holder_that_could_not_release() {
    let world = World::new(ROUND_TRIP);
    let (_holder, first) = world.holder().await;
    let records = Bucket::new(world.objects.as_store()).ignoring(".leaselock/");
    let store = world.clock.process(records.as_store()).seed(99).open().await.expect("opens");
    let lock = store.lock("x").fair();
    let waiting = tokio::spawn(async move { lock.acquire().await });
    world.pass(SECOND).await;
    world.release(first).await;
    let guard = world.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");
    assert!(world.record().holders[0].ticket.is_some());

    records.fail_next_puts(u64::MAX, FailKind::BeforeDenied);
    let report = world.within(2 * TTL, store.shutdown()).await;
    assert_eq!(report.unconfirmed, 1);

    let lock = world.process().await.store.lock("x");
    let next = world.within(2 * TTL, lock.acquire()).await.expect("takes over");
    let previous = next.previous().expect("has one");
    assert_eq!((previous.token, previous.ended), (guard.token(), EndReason::Expired));
}

#[tokio::test]
async fn shutdown_stops_the_ticket_of_readers_that_are_overdue() {
    let world = World::new(ROUND_TRIP);
    let process = world.process_with(|builder| builder.late_renewals(true)).await;
    let table = process.store.rwlock("x").reader();
    let reading = try_join_all((0..6).map(|_| table.acquire()));
    let readers = world.within(5 * SECOND, reading).await.expect("is free");
    let under_ticket = readers.iter().find(|reader| reader.watch().is_under_ticket());
    let under_ticket = under_ticket.expect("six readers are a crowd");
    world.pass(TTL / 2).await;
    process.crash();
    world.pass(TTL).await;
    assert!(!under_ticket.is_held());
    assert_eq!(under_ticket.watch().status().phase, LeasePhase::Overdue);

    world.within(2 * TTL, process.store.shutdown()).await;
    // Attempts to remove the entries may outlast the shutdown for a while.
    world.pass(2 * TTL).await;

    process.objects.reset();
    world.pass(2 * TTL).await;
    assert_eq!(process.objects.counts().writes(), 0);
}

#[tokio::test]
async fn user_who_may_not_list_or_delete_gets_a_plain_lock_and_a_clear_error_for_the_queue() {
    for deny in [Bucket::deny_lists, Bucket::deny_deletes] {
        let world = World::new(ROUND_TRIP);
        let (other, user) = (world.process().await, world.process().await);
        deny(&user.objects);
        let hold_all = async {
            (
                other.store.lock("x").acquire().await.expect("is free"),
                other.store.rwlock("table").writer().acquire().await.expect("is free"),
                other.store.semaphore("licences", 1).permits(1).acquire().await.expect("is free"),
            )
        };
        let (held, _writer, _permit) = world.within(2 * SECOND, hold_all).await;

        let need_the_queue = async {
            [
                user.store.lock("x").fair().acquire().await,
                user.store.rwlock("table").reader().acquire().await,
                user.store.semaphore("licences", 1).permits(1).acquire().await,
            ]
        };
        for result in world.within(5 * SECOND, need_the_queue).await {
            let error = result.expect_err("cannot queue");
            assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
            assert!(error.hint().expect("has one").contains(".leaselock/queue/"), "{error:?}");
        }

        // It waits for long enough to try the queue more than once.
        let lock = user.store.lock("x");
        let waiting = tokio::spawn(async move { lock.acquire().await });
        world.pass(3 * TTL).await;
        world.release(held).await;
        let guard = world.within(10 * SECOND, waiting).await.expect("no panic").expect("acquires");
        world.release(guard).await;
        assert_eq!(world.tickets(), 0);
    }
}

#[tokio::test]
async fn tasks_of_one_process_wait_in_their_order_behind_one_ticket() {
    let world = World::new(ROUND_TRIP);
    let other = world.process().await.store.semaphore("x", 3);
    let mut held = world.within(SECOND, other.permits(2).acquire()).await.expect("is free");
    let licences = world.process().await.store.semaphore("x", 3);
    let mut waiting = Vec::new();
    for permits in [3, 1] {
        let licences = licences.clone();
        waiting.push(tokio::spawn(async move { licences.permits(permits).acquire().await }));
        world.pass(SECOND).await;
    }
    assert_eq!(world.tickets(), 1);
    assert!(world.within(SECOND, licences.permits(1).try_acquire()).await.is_busy());

    for next in waiting {
        assert!(!next.is_finished());
        world.release(held).await;
        held = world.within(5 * SECOND, next).await.expect("no panic").expect("acquires");
    }
}

/// The holder is still under its ticket, so the break has to reach it there.
#[tokio::test]
async fn next_waiter_follows_a_broken_holder_from_the_queue_only_after_it_has_stopped() {
    let world = World::new(ROUND_TRIP);
    let (operator, first) = world.holder().await;
    let (_broken, admitted) = world.waiter().await;
    let (_next, waiting) = world.waiter().await;
    world.release(first).await;
    let guard = world.within(5 * SECOND, admitted).await.expect("no panic").expect("acquires");
    assert!(world.record().holders[0].ticket.is_some());

    let lock = operator.store.lock("x");
    world.within(SECOND, lock.break_lease(Break::force())).await.expect("breaks");
    let reason = world.within(TTL / 2, guard.lost()).await;
    assert!(matches!(reason, LossReason::Broken { .. }), "{reason:?}");
    world.pass(5 * SECOND).await;
    assert!(!waiting.is_finished(), "the broken holder may still be working");

    world.within(SECOND, guard.release()).await.expect_err("is broken");
    let next = world.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");
    assert_eq!(next.previous().expect("has one").ended, EndReason::Broken);
}

#[tokio::test]
async fn holder_from_the_queue_can_detach_its_lease() {
    let world = World::new(ROUND_TRIP);
    let (_holder, first) = world.holder().await;
    let process = world.process().await;
    let lock = process.store.lock("x").auto_renew(false);
    let waiting = tokio::spawn(async move { lock.acquire().await });
    world.pass(TTL * 3 / 4).await;
    let (_later, later) = world.waiter().await;
    assert_eq!(world.tickets(), 2);

    world.release(first).await;
    let guard = world.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");
    let detached = world.within(SECOND, guard.detach()).await.expect("is held");
    world.within(SECOND, process.store.shutdown()).await;
    assert_eq!(world.tickets(), 1);

    // The entry outlasts the ticket from which it was made.
    world.pass(TTL / 2).await;
    assert!(!later.is_finished());
    let lock = world.process().await.store.lock("x");
    let guard = world.within(SECOND, lock.resume(detached.holder)).await.expect("is in the record");
    assert_eq!(guard.token(), detached.token);
    world.release(guard).await;
    let _next = world.within(5 * SECOND, later).await.expect("no panic").expect("acquires");
}

/// A reader in a crowd continues by renewing its ticket. If the writer had deleted that ticket on a
/// store where an update creates a missing object, the renewal would succeed.
async fn check_paused_readers_after_a_takeover(backend: Backend) {
    let test_store = TestStore::on(backend);
    // The readers' clock stands still, so they renew nothing and no request of theirs times out.
    let paused = ManualClock::new();
    let builder = test_store.builder().clock(Arc::new(paused.clone())).late_renewals(true);
    let store = builder.runtime(TaskRuntime::Current).open().await.expect("opens");
    let table = store.rwlock("x").ttl(EXPIRING_TTL).reader();
    let readers = try_join_all((0..6).map(|_| table.acquire())).await.expect("is free");
    assert!(readers.iter().any(|reader| reader.watch().is_under_ticket()));

    let other = test_store.open().await;
    let writer = other.rwlock("x").writer().acquire_timeout(60 * SECOND).await.acquired();
    let writer = writer.expect("the readers have expired");
    writer.release().await.expect("releases");
    // This waits until the writer has dealt with the ticket of the readers.
    other.shutdown().await;
    let folder = test_store.path(".leaselock/queue");
    let left = test_store.object_store().list(Some(&folder)).try_collect::<Vec<_>>().await;
    assert_eq!(left.expect("lists").len(), usize::from(test_store.recreates().await));

    paused.advance(EXPIRING_TTL * 10);
    for reader in &readers {
        assert!(!is_held_after_pause(reader).await, "a writer came");
    }
}

#[tokio::test]
async fn paused_readers_in_a_crowd_cannot_continue_after_a_takeover() {
    check_paused_readers_after_a_takeover(Backend::Memory).await;
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn paused_readers_in_a_crowd_on_minio_cannot_continue_after_a_takeover() {
    check_paused_readers_after_a_takeover(Backend::Minio).await;
}

#[tokio::test]
async fn waiter_that_may_not_list_does_not_leave_its_sign_behind() {
    let world = World::new(ROUND_TRIP);
    let (holder, first) = world.holder().await;
    let user = world.process().await;
    holder.objects.deny_lists();
    user.objects.deny_lists();
    let lock = user.store.lock("x");
    let waiting = tokio::spawn(async move { lock.acquire().await });
    world.pass(TTL).await;
    assert!(world.record().wanted_since.is_some());

    world.release(first).await;
    let _guard = world.within(10 * SECOND, waiting).await.expect("no panic").expect("acquires");
    assert_eq!(world.record().wanted_since, None);
}

#[tokio::test]
async fn inspection_hides_only_holders_whose_tickets_are_really_gone() {
    let world = World::new(ROUND_TRIP);
    let observer = world.process().await;
    let stale = world.process().await;
    world.within(SECOND, stale.objects.freeze_listings()).await;
    let holders_seen_by = async |process: &Process| {
        let info = world.within(5 * SECOND, process.store.rwlock("x").writer().inspect()).await;
        info.expect("reads").holders.len()
    };

    let guards = read_together(&world, &world.crowd().await, 2 * SECOND).await;
    assert_eq!(holders_seen_by(&stale).await, CROWD);

    release_together(&world, guards, SECOND).await;
    assert!(!world.record().holders.is_empty());
    assert_eq!(holders_seen_by(&observer).await, 0);
}

#[tokio::test]
async fn dead_holder_under_a_ticket_is_shown_as_expired() {
    let world = World::new(ROUND_TRIP);
    let (holder, first) = world.holder().await;
    let (dead, waiting) = world.waiter().await;
    world.release(first).await;
    let _guard = world.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");
    dead.crash();
    let state =
        async || world.within(SECOND, holder.store.lock("x").inspect()).await.expect("reads").state;
    assert_eq!(state().await, LockState::Held);

    // This store tells its time only by what was written last, here the ticket of a new waiter.
    world.pass(TTL * 3 / 2).await;
    let old = tickets_in(&world.raw).remove(0);
    let new = Ticket::new(old.since, HolderId::from_random(1), TTL, old.mode, 1, &old.owner());
    let key = format!(".leaselock/queue/x.lock/{}.ticket", new.name());
    world.within(SECOND, world.objects.put(&key.into(), "".into())).await.expect("writes");
    assert_eq!(state().await, LockState::Expired);
}

/// Once the history has forgotten its turn, that ticket would look like the oldest waiter.
#[tokio::test]
async fn broken_holder_deletes_its_ticket_after_its_release() {
    let world = World::new(ROUND_TRIP);
    let (holder, first) = world.holder().await;
    let (_next, waiting) = world.waiter().await;
    world.release(first).await;
    let guard = world.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");
    let lock = holder.store.lock("x");
    world
        .within(2 * SECOND, lock.break_lease(Break::expecting(guard.token())))
        .await
        .expect("breaks");
    world.within(TTL, guard.lost()).await;
    world.pass(SECOND).await;
    assert_eq!(world.tickets(), 1, "its work may still be running");

    drop(guard);
    world.pass(SECOND).await;
    assert!(world.record().holders.is_empty());
    assert_eq!(world.tickets(), 0);
}

#[tokio::test]
async fn waiter_that_is_admitted_after_a_resize_gets_its_permit() {
    let world = World::new(ROUND_TRIP);
    let (holder, waiter) = (world.process().await, world.process().await);
    let semaphore = holder.store.semaphore("x", 1);
    let first = world.within(SECOND, semaphore.permits(1).acquire()).await.expect("is free");
    let old = waiter.store.semaphore("x", 1);
    let waiting = tokio::spawn(async move { old.permits(1).acquire().await });
    world.pass(TTL).await;

    // The waiter polls every few seconds by now, and we want both writes between two of its polls.
    waiter.objects.fail_gets(true);
    world.within(SECOND, semaphore.resize(2)).await.expect("resizes");
    world.release(first).await;
    assert_eq!(world.record().holders.len(), 1, "the release has admitted it");
    waiter.objects.fail_gets(false);

    let guard = world.within(TTL, waiting).await.expect("no panic").expect("is admitted");
    assert!(guard.is_held());
}

#[tokio::test]
async fn waiter_for_more_permits_than_a_resize_has_left_makes_way() {
    let world = World::new(ROUND_TRIP);
    let (holder, waiter) = (world.process().await, world.process().await);
    let semaphore = holder.store.semaphore("x", 3);
    let _first = world.within(SECOND, semaphore.permits(1).acquire()).await.expect("is free");
    let old = waiter.store.semaphore("x", 3);
    let waiting = tokio::spawn(async move { old.permits(3).acquire().await });
    world.pass(TTL).await;

    world.within(SECOND, semaphore.resize(2)).await.expect("resizes");

    let error = world.within(TTL, waiting).await.expect("no panic").expect_err("can never fit");
    assert_eq!(error.kind(), ErrorKind::LimitMismatch { stored: 2 });
    let second = world.within(TTL, semaphore.permits(1).acquire()).await.expect("has room");
    assert!(second.is_held());
}

#[tokio::test]
async fn waiter_that_loses_its_ticket_in_an_outage_gives_up_in_the_usual_time() {
    let world = World::new(ROUND_TRIP);
    let (_holder, _first) = world.holder().await;
    let (cut_off, waiting) = world.waiter().await;
    cut_off.crash();
    cut_off.objects.fail_gets(true);
    let error = world.within(TTL * 3 / 2, waiting).await.expect("no panic").expect_err("gives up");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
}
