//! Tests tickets that outlive their owners or their turns, and breaking many holders at once, in
//! simulated time.

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use leaselock::clock::Clock as _;
use leaselock::inspect::EndReason;
use leaselock::{Break, ErrorKind, HolderId, LeasePhase, Lock, LockGuard, LossReason, Result};
use leaselock_test_support::bucket::{FailKind, Request, RequestOutcome, Verb};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::world::World;
use object_store::ObjectStoreExt;
use proto::record::{Kind, PendingBreak, Record};
use tokio::task::JoinHandle;

use crate::crowd::under_one_ticket;
use crate::process::{Process, release};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_hours(1);
const ROUND_TRIP: Duration = Duration::from_millis(60);
/// More processes than can hold their own leases in one record.
const CROWD: usize = 8;

async fn hold(world: &World, lock: Lock) -> LockGuard {
    world.clock.within(5 * SECOND, lock.acquire()).await.expect("acquires")
}

/// Starts acquiring each of `locks`, and waits until they all have tickets.
async fn queue(
    world: &World,
    locks: impl IntoIterator<Item = Lock>,
) -> Vec<JoinHandle<Result<LockGuard>>> {
    let before = world.tickets().len();
    let wait = |lock: Lock| tokio::spawn(async move { lock.acquire().await });
    let waiting: Vec<_> = locks.into_iter().map(wait).collect();
    world.clock.pass(2 * SECOND).await;
    assert_eq!(world.tickets().len(), before + waiting.len());
    waiting
}

/// Returns a writer's guard. Queued behind it are `count` crashed readers with a one-hour TTL.
async fn dead_readers_behind_writer(world: &World, count: usize) -> LockGuard {
    let writer = hold(world, Process::new(world).await.writer().ttl(HOUR)).await;
    let readers = Process::many(world, count).await;
    queue(world, readers.iter().map(|it| it.reader().ttl(HOUR).owner("dead"))).await;
    readers.iter().for_each(Process::crash);
    writer
}

/// Acquires the read lock in each of `readers`. Most of them end up under their tickets.
async fn read_together(world: &World, readers: &[Process], ttl: Duration) -> Vec<LockGuard> {
    let read = async |reader: &Process| reader.reader().ttl(ttl).acquire().await;
    let guards = world.clock.within(5 * SECOND, try_join_all(readers.iter().map(read))).await;
    guards.expect("no call fails")
}

async fn is_free_for_a_writer(world: &World) -> bool {
    let writer = Process::new(world).await.writer();
    world.clock.within(5 * SECOND, writer.try_acquire()).await.acquired().is_some()
}

/// Reads the body of the ticket `name`.
async fn read_ticket(world: &World, name: &str) -> Record {
    let key = format!(".leaselock/queue/x.lock/{name}.ticket");
    let body = world.raw.get(&key.into()).await.expect("is there").bytes().await.expect("reads");
    Record::decode_of(Kind::Ticket, &body).expect("is valid")
}

impl Process {
    fn reader(&self) -> Lock {
        self.store.rwlock("x").reader()
    }

    fn writer(&self) -> Lock {
        self.store.rwlock("x").writer()
    }
}

fn is_for_ticket(request: &Request, verb: Verb) -> bool {
    request.verb == verb && request.key.as_ref().contains("/queue/")
}

fn is_broken(guard: &LockGuard) -> bool {
    matches!(guard.watch().status().phase, LeasePhase::Lost(LossReason::Broken { .. }))
}

#[tokio::test(start_paused = true)]
async fn dead_readers_delay_a_writer_for_a_minute_even_after_their_admission() {
    write_after_dead_readers(1, false).await;
    write_after_dead_readers(1, true).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn crowd_of_dead_readers_delays_a_writer_no_longer_than_one() {
    write_after_dead_readers(CROWD, false).await;
    write_after_dead_readers(CROWD, true).await;
}

async fn write_after_dead_readers(count: usize, are_admitted: bool) {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let writer = dead_readers_behind_writer(&world, count).await;
    let next = Process::new(&world).await;
    if are_admitted {
        release(&world, writer).await;
        assert_eq!(world.record("x").holders.len(), count);
    } else {
        let (lock, holders) = (next.writer(), writer.watch().holders());
        world.clock.within(SECOND, lock.expire(&holders)).await.expect("frees the lock");
    }

    drop(
        world.clock.within(MINUTE + 15 * SECOND, next.writer().acquire()).await.expect("acquires"),
    );
}

#[tokio::test(start_paused = true)]
async fn crowd_has_its_whole_ttl_without_writing_the_record() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let writer = hold(&world, Process::new(&world).await.writer()).await;
    let readers = Process::many(&world, CROWD).await;
    let waiting = queue(&world, readers.iter().map(|it| it.reader().ttl(HOUR))).await;
    release(&world, writer).await;
    let admitted = world.record("x");
    let guards = world.clock.within(6 * SECOND, try_join_all(waiting)).await.expect("joins");
    let guards: Vec<_> = guards.into_iter().map(|guard| guard.expect("acquires")).collect();
    assert_eq!(world.record("x"), admitted);

    // Cut the readers off for much longer than a waiting ticket lasts.
    readers.iter().for_each(Process::crash);
    let next = Process::new(&world).await;
    let reads = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&reads);
    next.connection.on_request(move |request| {
        counter.fetch_add(is_for_ticket(request, Verb::Get).into(), SeqCst);
        RequestOutcome::Plain
    });
    let wait = next.writer().ttl(HOUR);
    assert!(world.clock.within(6 * MINUTE, wait.acquire_timeout(5 * MINUTE)).await.is_busy());
    assert!(guards.iter().all(LockGuard::is_held));
    assert!(guards.iter().all(|guard| guard.remaining() > HOUR / 2));

    // The writer needed only a read or two per ticket to tell the readers from dead waiters, rather
    // than one per poll.
    let reads = reads.load(SeqCst) as usize;
    assert!((1..=CROWD * 3).contains(&reads), "{reads} reads");
}

#[tokio::test(start_paused = true)]
async fn lone_reader_from_the_queue_does_not_rely_on_its_short_ticket() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let writer = hold(&world, Process::new(&world).await.writer()).await;
    let reader = Process::new(&world).await;
    let waiting = queue(&world, [reader.reader().ttl(HOUR)]).await.remove(0);
    release(&world, writer).await;
    let guard = world.clock.within(6 * SECOND, waiting).await.expect("joins").expect("acquires");

    reader.crash();
    world.clock.pass(3 * MINUTE).await;

    assert!(guard.is_held());
    assert!(!is_free_for_a_writer(&world).await);
}

#[tokio::test(start_paused = true)]
async fn no_guard_is_made_before_the_extension_is_acknowledged() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let writer = hold(&world, Process::new(&world).await.writer()).await;
    let readers = Process::many(&world, CROWD).await;
    let waiting = queue(&world, readers.iter().map(|it| it.reader().ttl(HOUR))).await;
    readers[0].connection.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
    release(&world, writer).await;

    world.clock.pass(10 * SECOND).await;
    assert!(!waiting[0].is_finished() && waiting[1].is_finished());

    readers[0].connection.fail_next_puts(0, FailKind::BeforeGeneric);
    let guards = world.clock.within(10 * SECOND, try_join_all(waiting)).await.expect("joins");
    assert!(guards[0].as_ref().expect("acquires").remaining() > HOUR / 2);
}

#[tokio::test(start_paused = true)]
async fn dead_if_removes_dead_waiters_and_stops_at_a_living_one() {
    for limit in [Duration::ZERO, 10 * SECOND] {
        let world = World::new().with_round_trip(ROUND_TRIP);
        let _writer = dead_readers_behind_writer(&world, 2).await;
        let writer = Process::new(&world).await.writer();

        // This callback spares the waiters, but declares the holder dead because it has the default
        // label.
        let cautious = writer.clone().dead_if(|it| async move { it.owner.label != "dead" });
        assert!(world.clock.within(20 * SECOND, cautious.acquire_timeout(limit)).await.is_busy());
        world.clock.pass(SECOND).await;
        assert_eq!((world.record("x").holders.len(), world.tickets().len()), (0, 2));

        let knowing = writer.dead_if(|it| async move { it.owner.label == "dead" });
        let guard = world.clock.within(20 * SECOND, knowing.acquire_timeout(limit)).await;
        release(&world, guard.expect("acquires")).await;
        assert_eq!(world.tickets().len(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn dead_if_does_not_show_a_long_wait_as_an_expired_lease() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let _reader = hold(&world, Process::new(&world).await.reader()).await;
    let waiting = Process::new(&world).await;
    let _waiter = queue(&world, [waiting.writer()]).await;
    world.clock.pass(MINUTE).await;
    let now = std::time::SystemTime::from(world.clock.now().wall);
    let asked = Arc::new(AtomicBool::new(false));

    let was_asked = Arc::clone(&asked);
    let lock = Process::new(&world).await.reader().dead_if(move |it| {
        was_asked.fetch_or(it.token.get() == 0, SeqCst);
        async move { it.expires_at < now }
    });

    assert!(world.clock.within(5 * SECOND, lock.try_acquire()).await.is_busy());
    assert!(asked.load(SeqCst));
    assert_eq!(world.tickets().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn dead_holder_is_replaced_although_its_ticket_cannot_be_deleted() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let writer = dead_readers_behind_writer(&world, 1).await;
    release(&world, writer).await;
    let next = Process::new(&world).await;
    next.connection.deny_deletes();

    let lock = next.writer().dead_if(|it| async move { it.owner.label == "dead" });

    assert!(world.clock.within(5 * SECOND, lock.try_acquire()).await.expect("acquires").is_held());
}

#[tokio::test(start_paused = true)]
async fn forced_break_of_a_free_lock_removes_dead_waiters_and_keeps_living_ones() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let writer = dead_readers_behind_writer(&world, 30).await;
    let living = queue(&world, [Process::new(&world).await.writer()]).await.remove(0);
    let lock = Process::new(&world).await.writer();
    world
        .clock
        .within(SECOND, lock.expire(&writer.watch().holders()))
        .await
        .expect("frees the lock");

    let outcome =
        world.clock.within(SECOND, lock.break_lease(Break::force())).await.expect("breaks");

    assert_eq!((outcome.waiters, outcome.holder.is_none()), (31, true));
    let guard = world.clock.within(10 * SECOND, living).await.expect("joins").expect("acquires");
    assert!(!is_free_for_a_writer(&world).await && guard.is_held());
}

#[tokio::test(start_paused = true)]
async fn forced_break_of_waiters_outlasts_failed_writes_and_spares_a_holder_that_comes_meanwhile() {
    for is_taken_meanwhile in [false, true] {
        let world = World::new().with_round_trip(ROUND_TRIP);
        let writer = dead_readers_behind_writer(&world, 2).await;
        let operator = Process::new(&world).await;
        let lock = operator.writer();
        world
            .clock
            .within(SECOND, lock.expire(&writer.watch().holders()))
            .await
            .expect("frees the lock");

        if is_taken_meanwhile {
            operator.connection.hold_puts();
        } else {
            // Fail more puts than a single write will retry.
            operator.connection.fail_next_puts(7, FailKind::BeforeGeneric);
        }
        let breaking = tokio::spawn(async move { lock.break_lease(Break::force().now()).await });
        let mut newcomer = None;
        if is_taken_meanwhile {
            world.clock.within(SECOND, operator.connection.wait_for_held(1)).await;
            let lock = Process::new(&world).await.writer();
            world.clock.within(SECOND, lock.break_lease(Break::force())).await.expect("breaks");
            newcomer = Some(hold(&world, lock).await);
            operator.connection.release_puts();
        }

        let outcome = world.clock.within(MINUTE, breaking).await.expect("joins").expect("breaks");
        assert_eq!((outcome.waiters, outcome.holder.is_none()), (2, true));
        match newcomer {
            Some(guard) => assert!(world.record("x").entry(guard.id()).is_some()),
            None => assert!(is_free_for_a_writer(&world).await),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn distant_operator_breaks_a_crowd_that_keeps_changing() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let _guards = read_together(&world, &Process::many(&world, 3).await, MINUTE).await;
    let reader = Process::new(&world).await.reader();
    let busy = tokio::spawn(async move {
        loop {
            // Ignore the result, because the break may end one of these holds.
            let _ = reader.acquire().await.expect("acquires").release().await;
        }
    });
    let operator = Process::new(&world).await;
    operator.connection.answer_after(&world.clock, SECOND / 3);

    let lock = operator.writer();
    world.clock.within(40 * SECOND, lock.break_lease(Break::force())).await.expect("breaks");

    assert!(world.record("x").breaks.len() >= 3 && !busy.is_finished());
    busy.abort();
}

#[tokio::test(start_paused = true)]
async fn supervisor_removes_the_ticket_of_its_dead_waiter_and_no_other() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let _writer = hold(&world, Process::new(&world).await.writer()).await;
    let waiters = Process::many(&world, 2).await;
    queue(&world, waiters.iter().map(Process::reader)).await;
    let dead = waiters[0].store.tickets();
    waiters[0].crash();

    let lock = Process::new(&world).await.writer();
    world.clock.within(2 * SECOND, lock.expire(&dead)).await.expect("removes");

    let left: Vec<_> = world.tickets().iter().map(|ticket| ticket.id).collect();
    assert_eq!(left, waiters[1].store.tickets());
}

#[tokio::test(start_paused = true)]
async fn dead_holders_do_not_return_when_the_history_has_forgotten_them() {
    remove_thirty_dead_holders("break").await;
}

#[tokio::test(start_paused = true)]
async fn holders_that_were_found_dead_do_not_return_either() {
    remove_thirty_dead_holders("dead_if").await;
}

async fn remove_thirty_dead_holders(way: &str) {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let writer = dead_readers_behind_writer(&world, 30).await;
    release(&world, writer).await;
    assert_eq!(world.record("x").holders.len(), 30);

    let lock = Process::new(&world).await.writer();
    if way == "break" {
        world
            .clock
            .within(2 * SECOND, lock.break_lease(Break::force().now()))
            .await
            .expect("breaks");
    } else {
        let knowing = lock.dead_if(|_| async { true });
        let guard = world.clock.within(40 * SECOND, knowing.try_acquire()).await;
        drop(guard.expect("acquires"));
        world.clock.pass(SECOND).await;
    }

    assert_eq!(world.tickets().len(), 0, "{way}");
    // `history[0]` is the writer's release, which is kept as the last success.
    assert_eq!(world.record("x").history[1].ended, EndReason::Broken);
    assert!(is_free_for_a_writer(&world).await, "{way}");
}

#[tokio::test(start_paused = true)]
async fn ticket_stays_while_another_task_holds_the_lock_under_it() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let process = Process::new(&world).await;
    let reader = process.reader();
    let reads = try_join_all((0..CROWD).map(|_| reader.acquire()));
    let guards = world.clock.within(5 * SECOND, reads).await.expect("acquires");
    assert_eq!(world.tickets().len(), 1);

    let (broken, others) = guards.split_last().expect("has some");
    let lock = Process::new(&world).await.writer();
    let order = Break::expecting(broken.token()).now();
    world.clock.within(SECOND, lock.break_lease(order)).await.expect("breaks");

    world.clock.pass(MINUTE).await;
    assert!(is_broken(broken) && others.iter().all(LockGuard::is_held));
}

#[tokio::test(start_paused = true)]
async fn break_outlasts_failed_requests_of_every_kind() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let readers = Process::many(&world, 12).await;
    let guards = read_together(&world, &readers, 6 * SECOND).await;
    let operator = Process::new(&world).await;
    let requests = AtomicU32::new(0);
    operator.connection.on_request(move |_| match requests.fetch_add(1, SeqCst) % 5 {
        0 => RequestOutcome::Fails(FailKind::BeforeGeneric),
        _ => RequestOutcome::Plain,
    });

    let lock = operator.writer();
    world.clock.within(20 * SECOND, lock.break_lease(Break::force())).await.expect("breaks");

    let record = world.record("x");
    assert_eq!(record.breaks.len(), record.holders.len());
    let next = Process::new(&world).await.writer();
    let _writer = world.clock.within(20 * SECOND, next.acquire()).await.expect("acquires");
    assert!(guards.iter().all(is_broken));
}

#[tokio::test(start_paused = true)]
async fn holder_ends_its_own_entry_if_the_break_has_only_reached_its_ticket() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let permit = world.process().await.semaphore("x", 6).permits(1).ttl(6 * SECOND);
    let [other, hung] =
        world.clock.within(5 * SECOND, under_one_ticket([permit.clone(), permit])).await;

    let operator = Process::new(&world).await;
    operator.connection.on_request(|request| {
        let is_for_lock = request.verb == Verb::Put && request.key.as_ref() == "x.lock";
        if is_for_lock { RequestOutcome::DENIED } else { RequestOutcome::Plain }
    });
    let (lock, order) = (operator.store.lock("x"), Break::expecting(hung.token()));
    let error = world.clock.within(MINUTE, lock.break_lease(order)).await.expect_err("fails");
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);

    let next = world.process().await.semaphore("x", 6).permits(5);
    let guard = world.clock.within(15 * SECOND, next.acquire()).await.expect("acquires");
    assert_eq!(guard.previous().expect("was held").ended, EndReason::Broken);
    assert!(is_broken(&hung) && other.is_held());
    assert!(error.message().contains("holders may have been stopped"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn crowd_of_one_process_is_broken_with_the_longest_reason() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let reader = Process::new(&world).await.reader();
    let reads = try_join_all((0..100).map(|_| reader.acquire()));
    let guards = world.clock.within(5 * SECOND, reads).await.expect("acquires");
    let reason = "r".repeat(1024);

    let lock = Process::new(&world).await.writer();
    world
        .clock
        .within(SECOND, lock.break_lease(Break::force().reason(&reason)))
        .await
        .expect("breaks");

    world.clock.pass(15 * SECOND).await;
    for guard in &guards {
        let phase = guard.watch().status().phase;
        let LeasePhase::Lost(LossReason::Broken { reason: told, .. }) = &phase else {
            panic!("{phase:?}")
        };
        assert_eq!(told.as_ref(), Some(&reason));
    }
}

#[tokio::test(start_paused = true)]
async fn break_of_the_largest_crowd_fits_into_one_ticket() {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let _writer = dead_readers_behind_writer(&world, 1).await;
    let mut ticket = read_ticket(&world, world.tickets()[0].name()).await;
    let text = Some("t".repeat(1024));

    for number in 0..1024 {
        let id = HolderId::from_random(number);
        ticket.breaks.push(PendingBreak { id, by: text.clone(), reason: text.clone() });
    }

    let stored = ticket.encode().expect("fits");
    assert_eq!(Record::decode_of(Kind::Ticket, &stored).expect("is valid"), ticket);
}

#[tokio::test(start_paused = true)]
async fn break_waits_for_a_lease_from_the_queue_whether_or_not_it_is_renewing() {
    for has_renewed in [false, true] {
        let world = World::new().with_round_trip(ROUND_TRIP);
        let first = hold(&world, world.process().await.lock("x")).await;
        let lock = world.process().await.lock("x").ttl(HOUR).auto_renew(false).fair();
        let waiting = queue(&world, [lock]).await.remove(0);
        release(&world, first).await;
        let guard =
            world.clock.within(6 * SECOND, waiting).await.expect("joins").expect("acquires");
        if has_renewed {
            world.clock.within(SECOND, guard.renew()).await.expect("renews");
        }

        let lock = world.process().await.lock("x");
        let outcome =
            world.clock.within(SECOND, lock.break_lease(Break::force())).await.expect("breaks");

        assert_eq!(outcome.pending, Some(HOUR));
        assert_eq!(outcome.holder.expect("was held").renewing, has_renewed);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn limit_on_deletions_costs_nobody_their_turn() {
    for deletions_a_second in [5, 1] {
        take_turns_with_limited_deletions(deletions_a_second).await;
    }
}

async fn take_turns_with_limited_deletions(deletions_a_second: usize) {
    let world = World::new().with_round_trip(ROUND_TRIP);
    let (clock, recent) = (world.clock.clone(), Mutex::new(Vec::new()));
    let refused = Arc::new(AtomicBool::new(false));
    let has_refused = Arc::clone(&refused);
    world.bucket.on_request(move |request| {
        // Throttle only ticket deletions. A real bucket reports its time in responses, so it has no
        // time object that also needs deleting.
        if !is_for_ticket(request, Verb::Delete) {
            return RequestOutcome::Plain;
        }
        let (now, mut recent) = (clock.now().boot, recent.lock().expect("locks"));
        recent.retain(|at| now.since(*at) < SECOND);
        if recent.len() >= deletions_a_second {
            refused.store(true, SeqCst);
            return RequestOutcome::THROTTLED;
        }
        recent.push(now);
        RequestOutcome::Plain
    });

    let end = world.clock.now().boot.plus(15 * SECOND);
    let longest_turn = async |process: &Process| {
        let (lock, mut longest) = (process.store.lock("x"), Duration::ZERO);
        while world.clock.now().boot < end {
            let began = world.clock.now();
            lock.acquire().await.expect("acquires").release().await.expect("releases");
            longest = longest.max(world.clock.now().since(began));
        }
        longest
    };
    let processes = Process::many(&world, 8).await;
    let turns = world.clock.within(MINUTE, join_all(processes.iter().map(longest_turn))).await;

    assert!(has_refused.load(SeqCst));
    assert!(turns.iter().all(|turn| *turn < 4 * SECOND), "{turns:?}");

    // At one deletion per second, the owners give up before they finish, and leave the rest to
    // `prune`.
    world.clock.pass(20 * SECOND).await;
    assert_eq!(world.tickets().is_empty(), deletions_a_second > 1);
}

#[tokio::test(start_paused = true)]
async fn ticket_that_cannot_be_deleted_is_closed_and_delays_nobody() {
    for refusal in [RequestOutcome::DENIED, RequestOutcome::THROTTLED] {
        let world = World::new().with_round_trip(ROUND_TRIP);
        let holder = hold(&world, Process::new(&world).await.writer()).await;
        let leaving = Process::new(&world).await;
        let waiting = queue(&world, [leaving.writer()]).await.remove(0);
        leaving.connection.on_request(move |request| {
            if is_for_ticket(request, Verb::Delete) { refusal } else { RequestOutcome::Plain }
        });
        let next = queue(&world, [Process::new(&world).await.writer()]).await.remove(0);

        waiting.abort();
        world.clock.pass(SECOND).await;
        release(&world, holder).await;

        let guard = world.clock.within(2 * SECOND, next).await.expect("joins").expect("acquires");
        release(&world, guard).await;

        let left = world.tickets();
        assert_eq!(left.len(), 1);
        assert!(read_ticket(&world, left[0].name()).await.holders.is_empty());
    }
}
