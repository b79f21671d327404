//! Tests many processes waiting in one lock's queue, in simulated time.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::{join_all, try_join_all};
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
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::timing::EXPIRING_TTL;
use leaselock_test_support::world::World;
use object_store::ObjectStoreExt;
use proto::record::{Record, Ticket};
use tokio::task::JoinHandle;

use crate::process::{Process, release};

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(30);
const ROUND_TRIP: Duration = Duration::from_millis(50);
/// Far more processes than can hold their own leases in one record.
const CROWD: usize = 24;

async fn new_crowd(world: &World) -> Vec<Process> {
    Process::many(world, CROWD).await
}

/// Acquires the free lock in a new process.
async fn new_holder(world: &World) -> (Process, LockGuard) {
    let process = Process::new(world).await;
    let guard = world.clock.within(SECOND, process.store.lock("x").acquire()).await;
    (process, guard.expect("is free"))
}

/// Starts a new process, and waits for it to join the lock's queue.
async fn new_waiter(world: &World) -> (Process, JoinHandle<Result<LockGuard>>) {
    let process = Process::new(world).await;
    let lock = process.store.lock("x").fair();
    let waiting = tokio::spawn(async move { lock.acquire().await });
    let before = world.tickets().len();
    world.clock.pass(SECOND).await;
    assert_eq!(world.tickets().len(), before + 1);
    (process, waiting)
}

/// Requests the read lock from all `readers` at once, and waits until they all hold it.
async fn read_together(world: &World, readers: &[Process], limit: Duration) -> Vec<LockGuard> {
    let read = async |reader: &Process| reader.store.rwlock("x").reader().acquire().await;
    let guards = world.clock.within(limit, try_join_all(readers.iter().map(read))).await;
    guards.expect("no call fails")
}

async fn release_together(world: &World, guards: Vec<LockGuard>, limit: Duration) {
    let releases = try_join_all(guards.into_iter().map(LockGuard::release));
    for outcome in world.clock.within(limit, releases).await.expect("no call fails") {
        assert_eq!(outcome, ReleaseOutcome::Released);
    }
}

#[tokio::test(start_paused = true)]
async fn crowd_of_readers_gets_in_at_once_with_four_writes_each() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let readers = new_crowd(&world).await;
    let guards = read_together(&world, &readers, 2 * SECOND).await;
    let tokens: BTreeSet<_> = guards.iter().map(LockGuard::token).collect();
    assert_eq!(tokens.len(), CROWD, "each reader has its own token");

    world.clock.pass(5 * SECOND).await;
    assert!(guards.iter().all(LockGuard::is_held));
    release_together(&world, guards, SECOND).await;
    let writes: u64 = readers.iter().map(|reader| reader.connection.counts().writes()).sum();
    assert!(writes <= 4 * CROWD as u64, "{writes} writes");
    assert_eq!(world.tickets().len(), 0);

    // Most readers released only by deleting their tickets, so the writer has to discover that.
    let writer = world.process().await.rwlock("x");
    let _writer = world.clock.within(SECOND, writer.writer().try_acquire()).await.expect("is free");
}

#[tokio::test(start_paused = true)]
async fn readers_in_a_crowd_keep_a_writer_out_without_writing_the_record() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let mut guards = read_together(&world, &new_crowd(&world).await, 2 * SECOND).await;
    let writer = world.process().await.rwlock("x");
    let writing = tokio::spawn(async move { writer.writer().acquire().await });

    let under_tickets = |record: Record| {
        let entries = record.holders.into_iter().filter(|entry| entry.ticket.is_some());
        entries.map(|entry| (entry.id, entry.renewals)).collect::<Vec<_>>()
    };
    let before = under_tickets(world.record("x"));
    assert!(before.len() >= CROWD - 4, "{before:?}");
    world.clock.pass(TTL * 3 / 2).await;
    assert_eq!(under_tickets(world.record("x")), before);
    assert!(guards.iter().all(LockGuard::is_held));

    let last = guards.iter().position(|guard| guard.id() == before[0].0).expect("is a reader");
    let last = guards.remove(last);
    release_together(&world, guards, SECOND).await;
    world.clock.pass(10 * SECOND).await;
    assert!(!writing.is_finished(), "one reader is left");
    release(&world, last).await;
    let _writer =
        world.clock.within(10 * SECOND, writing).await.expect("no panic").expect("acquires");
}

#[tokio::test(start_paused = true)]
async fn crowd_gets_its_permits_in_rounds_and_never_exceeds_the_limit() {
    const LIMIT: u32 = 8;
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (held, most) = (AtomicU32::new(0), AtomicU32::new(0));
    let hold = 5 * SECOND;
    let work = async |process: &Process| {
        let guard =
            process.store.semaphore("x", LIMIT).permits(1).acquire().await.expect("acquires");
        most.fetch_max(held.fetch_add(1, SeqCst) + 1, SeqCst);
        world.clock.pass(hold).await;
        held.fetch_sub(1, SeqCst);
        assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    };

    let processes = new_crowd(&world).await;
    let rounds = CROWD as u32 / LIMIT;
    world.clock.within(hold * rounds * 3 / 2, join_all(processes.iter().map(work))).await;
    assert_eq!(most.load(SeqCst), LIMIT);
    let writes: u64 = processes.iter().map(|process| process.connection.counts().writes()).sum();
    assert!(writes <= 5 * CROWD as u64, "{writes} writes");
    assert_eq!(world.tickets().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn crowd_gets_a_plain_lock_in_the_order_of_arrival() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (_holder, first) = new_holder(&world).await;
    let order = Arc::new(Mutex::new(Vec::new()));
    let mut tasks = Vec::new();
    for (number, process) in new_crowd(&world).await.into_iter().enumerate() {
        let order = Arc::clone(&order);
        tasks.push(tokio::spawn(async move {
            let guard = process.store.lock("x").acquire().await.expect("acquires");
            order.lock().expect("no panic").push(number);
            guard.release().await.expect("releases");
        }));
        world.clock.pass(ROUND_TRIP).await;
    }
    // Wait until they have all switched from polling to tickets, which they do in random order.
    world.clock.pass(TTL * 3 / 4).await;
    assert_eq!(world.tickets().len(), CROWD);

    release(&world, first).await;
    world.clock.within(TTL, try_join_all(tasks)).await.expect("no panic");
    assert_eq!(*order.lock().expect("no panic"), Vec::from_iter(0..CROWD));
    assert_eq!(world.tickets().len(), 0);
}

/// The store returns 429 if an object is written more than once a second, and rejected writes count
/// towards that limit.
#[tokio::test(start_paused = true)]
async fn throttled_record_is_no_outage() {
    let throttled_world = || {
        let world = World::new().with_round_trip(ROUND_TRIP);
        world.bucket.limit_writes(&world.clock, SECOND);
        world.bucket.configure(|profile| profile.limits.counted = Counted::Served);
        world
    };

    let world = throttled_world();
    let guards = read_together(&world, &new_crowd(&world).await, 8 * SECOND).await;
    release_together(&world, guards, 8 * SECOND).await;

    let world = throttled_world();
    let take_turn = async |process: &Process| {
        let guard = process.store.lock("x").acquire().await.expect("acquires");
        assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    };
    let processes = new_crowd(&world).await;
    world.clock.within(SECOND * 2 * CROWD as u32, join_all(processes.iter().map(take_turn))).await;
}

#[tokio::test(start_paused = true)]
async fn dead_waiters_cost_one_ttl_together_and_their_tickets_are_deleted() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (_holder, first) = new_holder(&world).await;
    let mut dead = Vec::new();
    for _ in 0..6 {
        dead.push(new_waiter(&world).await.0);
    }
    let (_alive, waiting) = new_waiter(&world).await;
    dead.iter().for_each(Process::crash);

    release(&world, first).await;
    let guard =
        world.clock.within(TTL * 3 / 2, waiting).await.expect("no panic").expect("acquires");
    release(&world, guard).await;
    world.clock.pass(SECOND).await;
    assert_eq!(world.tickets().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn waiter_whose_ticket_has_expired_is_passed_over() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (_holder, first) = new_holder(&world).await;
    let (dead, _) = new_waiter(&world).await;
    let (_alive, waiting) = new_waiter(&world).await;
    dead.crash();
    world.clock.pass(TTL * 3 / 2).await;

    let token = first.token();
    release(&world, first).await;
    let guard = world.clock.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");
    assert_eq!(guard.previous().expect("has one").token, token);
    assert_eq!(guard.token().get(), token.get() + 1, "nobody was admitted in between");
}

#[tokio::test(start_paused = true)]
async fn queue_goes_on_after_a_stale_listing_has_admitted_a_waiter_that_left() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (holder, first) = new_holder(&world).await;
    let (_left, leaving) = new_waiter(&world).await;
    let (_next, waiting) = new_waiter(&world).await;
    let gone = world.tickets()[0].id;
    world.clock.within(SECOND, holder.connection.freeze_listings()).await;
    leaving.abort();
    // If the process retried closing its ticket forever, the paused clock would never auto-advance.
    // Advance it by hand, so that the test would fail rather than hang.
    for _ in 0..200 {
        tokio::time::advance(SECOND / 200).await;
    }
    assert_eq!(world.tickets().len(), 1);

    let token = first.token();
    release(&world, first).await;
    assert_eq!(world.record("x").holders[0].ticket_id(), Some(gone));
    let guard = world.clock.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");
    let history =
        world.clock.within(SECOND, holder.store.lock("x").inspect()).await.expect("reads").history;
    assert!(history.iter().any(|hold| hold.ended == EndReason::Abandoned), "{history:?}");
    let previous = guard.previous().expect("has one");
    assert_eq!((previous.token, previous.ended), (token, EndReason::Released));
}

/// The other readers release by deleting their tickets, and only enter the history when the writer
/// arrives.
#[tokio::test(start_paused = true)]
async fn failure_of_one_reader_outlasts_the_crowd_that_leaves_with_it() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let crowd = new_crowd(&world).await;
    let reads =
        crowd.iter().map(async |process| process.store.rwlock("x").reader().acquire().await);
    let mut readers = world.clock.within(TTL, try_join_all(reads)).await.expect("acquire");
    let failing = readers.pop().expect("is a crowd");
    assert!(failing.watch().is_under_ticket(), "it could release by deleting its ticket");

    failing.mark_failed("exit 3");
    release(&world, failing).await;
    // The first few readers have their own leases, so they release by writing the record.
    let (ticketed, own): (Vec<_>, Vec<_>) =
        readers.into_iter().partition(|reader| reader.watch().is_under_ticket());
    assert!(ticketed.len() > 16, "they would fill the history");
    for reader in ticketed.into_iter().chain(own) {
        release(&world, reader).await;
    }

    let writer = world.process().await.rwlock("x");
    let _guard = world.clock.within(TTL, writer.writer().acquire()).await.expect("acquires");
    let history = world.record("x").history;
    let count = |ended| history.iter().filter(|hold| hold.ended == ended).count();
    assert_eq!((count(EndReason::Failed), count(EndReason::Released)), (1, 15), "{history:?}");
}

/// Deleting the ticket would be enough to release, but would hide that the work was interrupted.
#[tokio::test(start_paused = true)]
async fn reader_that_is_shut_down_in_a_crowd_counts_as_interrupted() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let _others = read_together(&world, &new_crowd(&world).await, 2 * SECOND).await;
    let store = world.process().await;
    let guard =
        world.clock.within(TTL, store.rwlock("x").reader().acquire()).await.expect("has room");
    assert!(guard.watch().is_under_ticket());

    world.clock.within(TTL, store.shutdown()).await;

    let ended = world.record("x").history_entry(guard.id()).expect("has ended").ended.clone();
    assert_eq!(ended, EndReason::Interrupted);
}

#[tokio::test(start_paused = true)]
async fn holder_from_the_queue_mends_a_label_that_was_too_long_for_its_ticket() {
    let label = "/".repeat(128);
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (_holder, first) = new_holder(&world).await;
    let lock = world.process().await.lock("x").fair().owner(&label);
    let waiting = tokio::spawn(async move { lock.acquire().await });
    world.clock.pass(SECOND).await;

    release(&world, first).await;
    let _guard =
        world.clock.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");

    let entry = world.record("x").holders.remove(0);
    assert_eq!(entry.owner.label, label);
    assert!(entry.renewals > 0, "it did not have to mend its entry");
}

/// The next holder may have to repair work that the crashed holder left unfinished.
#[tokio::test(start_paused = true)]
async fn waiter_that_left_does_not_hide_an_earlier_crash() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (holder, crashed) = new_holder(&world).await;
    let (left, leaving) = new_waiter(&world).await;
    let (_next, waiting) = new_waiter(&world).await;
    holder.crash();

    // The first waiter takes over, but its call is cancelled before the response arrives.
    let taken_over = async {
        while world.record("x").holders[0].id == crashed.id() {
            world.clock.pass(ROUND_TRIP / 10).await;
        }
    };
    world.clock.within(TTL * 3 / 2, taken_over).await;
    assert!(!leaving.is_finished());
    leaving.abort();

    let guard = world.clock.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");
    let history =
        world.clock.within(SECOND, left.store.lock("x").inspect()).await.expect("reads").history;
    assert!(history.iter().any(|hold| hold.ended == EndReason::Abandoned), "{history:?}");
    let previous = guard.previous().expect("has one");
    assert_eq!((previous.token, previous.ended), (crashed.token(), EndReason::Expired));
}

/// Without its ticket, the entry would look as if it had never been used for any work.
#[tokio::test(start_paused = true)]
async fn shutdown_leaves_the_ticket_of_a_holder_that_could_not_release() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (_holder, first) = new_holder(&world).await;
    let records = Bucket::new(world.bucket.as_store()).ignoring(".leaselock/");
    let store = world.process_on(&records).await;
    let lock = store.lock("x").fair();
    let waiting = tokio::spawn(async move { lock.acquire().await });
    world.clock.pass(SECOND).await;
    release(&world, first).await;
    let guard = world.clock.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");
    assert!(world.record("x").holders[0].ticket.is_some());

    records.fail_next_puts(u64::MAX, FailKind::BeforeDenied);
    let report = world.clock.within(2 * TTL, store.shutdown()).await;
    assert_eq!(report.unconfirmed, 1);

    let lock = world.process().await.lock("x");
    let next = world.clock.within(2 * TTL, lock.acquire()).await.expect("takes over");
    let previous = next.previous().expect("has one");
    assert_eq!((previous.token, previous.ended), (guard.token(), EndReason::Expired));
}

#[tokio::test(start_paused = true)]
async fn shutdown_stops_the_ticket_of_readers_that_are_overdue() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let process = Process::with(&world, |builder| builder.late_renewals(true)).await;
    let table = process.store.rwlock("x").reader();
    let reading = try_join_all((0..6).map(|_| table.acquire()));
    let readers = world.clock.within(5 * SECOND, reading).await.expect("is free");
    let under_ticket = readers.iter().find(|reader| reader.watch().is_under_ticket());
    let under_ticket = under_ticket.expect("six readers are a crowd");
    world.clock.pass(TTL / 2).await;
    process.crash();
    world.clock.pass(TTL).await;
    assert!(!under_ticket.is_held());
    assert_eq!(under_ticket.watch().status().phase, LeasePhase::Overdue);

    world.clock.within(2 * TTL, process.store.shutdown()).await;
    // Attempts to remove the entries may continue for a while after the shutdown.
    world.clock.pass(2 * TTL).await;

    process.connection.reset();
    world.clock.pass(2 * TTL).await;
    assert_eq!(process.connection.counts().writes(), 0);
}

#[tokio::test(start_paused = true)]
async fn user_who_may_not_list_or_delete_gets_a_plain_lock_and_a_clear_error_for_the_queue() {
    for deny in [Bucket::deny_lists, Bucket::deny_deletes] {
        let world = World::new().with_round_trip(ROUND_TRIP);
        let (other, user) = (Process::new(&world).await, Process::new(&world).await);
        deny(&user.connection);
        let hold_all = async {
            (
                other.store.lock("x").acquire().await.expect("is free"),
                other.store.rwlock("table").writer().acquire().await.expect("is free"),
                other.store.semaphore("licences", 1).permits(1).acquire().await.expect("is free"),
            )
        };
        let (held, _writer, _permit) = world.clock.within(2 * SECOND, hold_all).await;

        let need_the_queue = async {
            [
                user.store.lock("x").fair().acquire().await,
                user.store.rwlock("table").reader().acquire().await,
                user.store.semaphore("licences", 1).permits(1).acquire().await,
            ]
        };
        for result in world.clock.within(5 * SECOND, need_the_queue).await {
            let error = result.expect_err("cannot queue");
            assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
            assert!(error.hint().expect("has one").contains(".leaselock/queue/"), "{error:?}");
        }

        // Wait long enough for the process to try the queue more than once.
        let lock = user.store.lock("x");
        let waiting = tokio::spawn(async move { lock.acquire().await });
        world.clock.pass(3 * TTL).await;
        release(&world, held).await;
        let guard =
            world.clock.within(10 * SECOND, waiting).await.expect("no panic").expect("acquires");
        release(&world, guard).await;
        assert_eq!(world.tickets().len(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn tasks_of_one_process_wait_in_their_order_behind_one_ticket() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let other = world.process().await.semaphore("x", 3);
    let mut held = world.clock.within(SECOND, other.permits(2).acquire()).await.expect("is free");
    let licences = world.process().await.semaphore("x", 3);
    let mut waiting = Vec::new();
    for permits in [3, 1] {
        let licences = licences.clone();
        waiting.push(tokio::spawn(async move { licences.permits(permits).acquire().await }));
        world.clock.pass(SECOND).await;
    }
    assert_eq!(world.tickets().len(), 1);
    assert!(world.clock.within(SECOND, licences.permits(1).try_acquire()).await.is_busy());

    for next in waiting {
        assert!(!next.is_finished());
        release(&world, held).await;
        held = world.clock.within(5 * SECOND, next).await.expect("no panic").expect("acquires");
    }
}

/// The holder is still under its ticket, so the break has to be written to the ticket.
#[tokio::test(start_paused = true)]
async fn next_waiter_follows_a_broken_holder_from_the_queue_only_after_it_has_stopped() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (operator, first) = new_holder(&world).await;
    let (_broken, admitted) = new_waiter(&world).await;
    let (_next, waiting) = new_waiter(&world).await;
    release(&world, first).await;
    let guard =
        world.clock.within(5 * SECOND, admitted).await.expect("no panic").expect("acquires");
    assert!(world.record("x").holders[0].ticket.is_some());

    let lock = operator.store.lock("x");
    world.clock.within(SECOND, lock.break_lease(Break::force())).await.expect("breaks");
    let reason = world.clock.within(TTL / 2, guard.lost()).await;
    assert_matches!(reason, LossReason::Broken { .. });
    world.clock.pass(5 * SECOND).await;
    assert!(!waiting.is_finished(), "the broken holder may still be working");

    world.clock.within(SECOND, guard.release()).await.expect_err("is broken");
    let next = world.clock.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");
    assert_eq!(next.previous().expect("has one").ended, EndReason::Broken);
}

#[tokio::test(start_paused = true)]
async fn holder_from_the_queue_can_detach_its_lease() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (_holder, first) = new_holder(&world).await;
    let process = Process::new(&world).await;
    let lock = process.store.lock("x").auto_renew(false);
    let waiting = tokio::spawn(async move { lock.acquire().await });
    world.clock.pass(TTL * 3 / 4).await;
    let (_later, later) = new_waiter(&world).await;
    assert_eq!(world.tickets().len(), 2);

    release(&world, first).await;
    let guard = world.clock.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");
    let detached = world.clock.within(SECOND, guard.detach()).await.expect("is held");
    world.clock.within(SECOND, process.store.shutdown()).await;
    assert_eq!(world.tickets().len(), 1);

    // The entry outlives the ticket that it was created from.
    world.clock.pass(TTL / 2).await;
    assert!(!later.is_finished());
    let lock = world.process().await.lock("x");
    let guard =
        world.clock.within(SECOND, lock.resume(detached.holder)).await.expect("is in the record");
    assert_eq!(guard.token(), detached.token);
    release(&world, guard).await;
    let _next = world.clock.within(5 * SECOND, later).await.expect("no panic").expect("acquires");
}

/// A reader in a crowd keeps its lease by renewing its ticket. On a store where an update recreates
/// a missing object, that renewal would succeed if the writer had simply deleted the ticket.
async fn check_paused_readers_after_a_takeover(backend: Backend) {
    let test_store = TestStore::on(backend);
    // The readers' clock is stopped, so they never renew and their requests never time out.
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
    // Shutting down waits until the writer has dealt with the readers' ticket.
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

#[tokio::test(start_paused = true)]
async fn waiter_that_may_not_list_does_not_leave_wanted_since_behind() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (holder, first) = new_holder(&world).await;
    let user = Process::new(&world).await;
    holder.connection.deny_lists();
    user.connection.deny_lists();
    let lock = user.store.lock("x");
    let waiting = tokio::spawn(async move { lock.acquire().await });
    world.clock.pass(TTL).await;
    assert!(world.record("x").wanted_since.is_some());

    release(&world, first).await;
    let _guard =
        world.clock.within(10 * SECOND, waiting).await.expect("no panic").expect("acquires");
    assert_eq!(world.record("x").wanted_since, None);
}

#[tokio::test(start_paused = true)]
async fn inspection_hides_only_holders_whose_tickets_are_really_gone() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let observer = Process::new(&world).await;
    let stale = Process::new(&world).await;
    world.clock.within(SECOND, stale.connection.freeze_listings()).await;
    let holders_seen_by = async |process: &Process| {
        let info =
            world.clock.within(5 * SECOND, process.store.rwlock("x").writer().inspect()).await;
        info.expect("reads").holders.len()
    };

    let guards = read_together(&world, &new_crowd(&world).await, 2 * SECOND).await;
    assert_eq!(holders_seen_by(&stale).await, CROWD);

    release_together(&world, guards, SECOND).await;
    assert!(!world.record("x").holders.is_empty());
    assert_eq!(holders_seen_by(&observer).await, 0);
}

#[tokio::test(start_paused = true)]
async fn dead_holder_under_a_ticket_is_shown_as_expired() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (holder, first) = new_holder(&world).await;
    let (dead, waiting) = new_waiter(&world).await;
    release(&world, first).await;
    let _guard =
        world.clock.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");
    dead.crash();
    let state = async || {
        world.clock.within(SECOND, holder.store.lock("x").inspect()).await.expect("reads").state
    };
    assert_eq!(state().await, LockState::Held);

    // This store's time is known only from its latest write, so create a ticket for a new waiter.
    world.clock.pass(TTL * 3 / 2).await;
    let old = world.tickets().remove(0);
    let new = Ticket::new(old.since, HolderId::from_random(1), TTL, old.mode, 1, &old.owner());
    let key = format!(".leaselock/queue/x.lock/{}.ticket", new.name());
    world.clock.within(SECOND, world.bucket.put(&key.into(), "".into())).await.expect("writes");
    assert_eq!(state().await, LockState::Expired);
}

/// Once the holder's turn had dropped out of the history, a leftover ticket would look like the
/// oldest waiter.
#[tokio::test(start_paused = true)]
async fn broken_holder_deletes_its_ticket_after_its_release() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (holder, first) = new_holder(&world).await;
    let (_next, waiting) = new_waiter(&world).await;
    release(&world, first).await;
    let guard = world.clock.within(5 * SECOND, waiting).await.expect("no panic").expect("acquires");
    let lock = holder.store.lock("x");
    world
        .clock
        .within(2 * SECOND, lock.break_lease(Break::expecting(guard.token())))
        .await
        .expect("breaks");
    world.clock.within(TTL, guard.lost()).await;
    world.clock.pass(SECOND).await;
    assert_eq!(world.tickets().len(), 1, "its work may still be running");

    drop(guard);
    world.clock.pass(SECOND).await;
    assert!(world.record("x").holders.is_empty());
    assert_eq!(world.tickets().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn waiter_that_is_admitted_after_a_resize_gets_its_permit() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (holder, waiter) = (Process::new(&world).await, Process::new(&world).await);
    let semaphore = holder.store.semaphore("x", 1);
    let first = world.clock.within(SECOND, semaphore.permits(1).acquire()).await.expect("is free");
    let old = waiter.store.semaphore("x", 1);
    let waiting = tokio::spawn(async move { old.permits(1).acquire().await });
    world.clock.pass(TTL).await;

    // By now the waiter polls every few seconds. Fail its reads so that it sees both writes in the
    // same poll.
    waiter.connection.fail_gets(true);
    world.clock.within(SECOND, semaphore.resize(2)).await.expect("resizes");
    release(&world, first).await;
    assert_eq!(world.record("x").holders.len(), 1, "the release has admitted it");
    waiter.connection.fail_gets(false);

    let guard = world.clock.within(TTL, waiting).await.expect("no panic").expect("is admitted");
    assert!(guard.is_held());
}

#[tokio::test(start_paused = true)]
async fn waiter_for_more_permits_than_a_resize_has_left_makes_way() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (holder, waiter) = (Process::new(&world).await, Process::new(&world).await);
    let semaphore = holder.store.semaphore("x", 3);
    let _first = world.clock.within(SECOND, semaphore.permits(1).acquire()).await.expect("is free");
    let old = waiter.store.semaphore("x", 3);
    let waiting = tokio::spawn(async move { old.permits(3).acquire().await });
    world.clock.pass(TTL).await;

    world.clock.within(SECOND, semaphore.resize(2)).await.expect("resizes");

    let error =
        world.clock.within(TTL, waiting).await.expect("no panic").expect_err("can never fit");
    assert_eq!((error.kind(), error.detail()), (ErrorKind::LimitMismatch, Some(&2_u32)));
    let second = world.clock.within(TTL, semaphore.permits(1).acquire()).await.expect("has room");
    assert!(second.is_held());
}

#[tokio::test(start_paused = true)]
async fn waiter_that_loses_its_ticket_in_an_outage_gives_up_in_the_usual_time() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (_holder, _first) = new_holder(&world).await;
    let (cut_off, waiting) = new_waiter(&world).await;
    cut_off.crash();
    cut_off.connection.fail_gets(true);
    let error =
        world.clock.within(TTL * 3 / 2, waiting).await.expect("no panic").expect_err("gives up");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
}
