//! Tickets that outlive their owners or their turns, and breaks of many holders, in simulated time.

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use leaselock::clock::Clock as _;
use leaselock::inspect::EndReason;
use leaselock::{Break, ErrorKind, HolderId, LeasePhase, Lock, LockGuard, LossReason, Result};
use leaselock_test_support::bucket::{FailKind, Fate, Request, Verb};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::record::tickets_in;
use object_store::ObjectStoreExt;
use proto::record::{Kind, PendingBreak, Record};
use tokio::task::JoinHandle;

use crate::crowd::under_one_ticket;
use crate::queue_world::{Process, SECOND, World};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const ROUND_TRIP: Duration = Duration::from_millis(60);
/// More processes than may have leases of their own in one record.
const CROWD: usize = 8;

impl World {
    async fn hold(&self, lock: Lock) -> LockGuard {
        self.within(5 * SECOND, lock.acquire()).await.expect("acquires")
    }

    /// Lets each of `locks` take a ticket.
    async fn queue(
        &self,
        locks: impl IntoIterator<Item = Lock>,
    ) -> Vec<JoinHandle<Result<LockGuard>>> {
        let before = self.tickets();
        let wait = |lock: Lock| tokio::spawn(async move { lock.acquire().await });
        let waiting: Vec<_> = locks.into_iter().map(wait).collect();
        self.pass(2 * SECOND).await;
        assert_eq!(self.tickets(), before + waiting.len());
        waiting
    }

    /// A writer holds the lock, and `count` readers with a TTL of an hour have died in its queue.
    async fn dead_readers_behind_writer(&self, count: usize) -> LockGuard {
        let writer = self.hold(self.process().await.writer().ttl(HOUR)).await;
        let readers = self.processes(count).await;
        self.queue(readers.iter().map(|it| it.reader().ttl(HOUR).owner("dead"))).await;
        readers.iter().for_each(Process::crash);
        writer
    }

    /// Each of `readers` holds the lock, and most of them are under their tickets.
    async fn read_together(&self, readers: &[Process], ttl: Duration) -> Vec<LockGuard> {
        let read = async |reader: &Process| reader.reader().ttl(ttl).acquire().await;
        let guards = self.within(5 * SECOND, try_join_all(readers.iter().map(read))).await;
        guards.expect("no call fails")
    }

    async fn is_free_for_a_writer(&self) -> bool {
        let writer = self.process().await.writer();
        self.within(5 * SECOND, writer.try_acquire()).await.acquired().is_some()
    }

    /// The body of the ticket with this `name`.
    async fn ticket(&self, name: &str) -> Record {
        let key = format!(".leaselock/queue/x.lock/{name}.ticket");
        let body = self.raw.get(&key.into()).await.expect("is there").bytes().await.expect("reads");
        Record::decode_of(Kind::Ticket, &body).expect("is valid")
    }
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

#[tokio::test]
async fn dead_readers_delay_a_writer_for_a_minute_even_after_their_admission() {
    for (count, are_admitted) in [(1, false), (1, true), (CROWD, false), (CROWD, true)] {
        let world = World::new(ROUND_TRIP);
        let writer = world.dead_readers_behind_writer(count).await;
        let next = world.process().await;
        if are_admitted {
            world.release(writer).await;
            assert_eq!(world.record().holders.len(), count);
        } else {
            let (lock, holders) = (next.writer(), writer.watch().holders());
            world.within(SECOND, lock.expire(&holders)).await.expect("frees the lock");
        }

        drop(world.within(MINUTE + 15 * SECOND, next.writer().acquire()).await.expect("acquires"));
    }
}

#[tokio::test]
async fn crowd_has_its_whole_ttl_without_writing_the_record() {
    let world = World::new(ROUND_TRIP);
    let writer = world.hold(world.process().await.writer()).await;
    let readers = world.processes(CROWD).await;
    let waiting = world.queue(readers.iter().map(|it| it.reader().ttl(HOUR))).await;
    world.release(writer).await;
    let admitted = world.record();
    let guards = world.within(6 * SECOND, try_join_all(waiting)).await.expect("joins");
    let guards: Vec<_> = guards.into_iter().map(|guard| guard.expect("acquires")).collect();
    assert_eq!(world.record(), admitted);

    // The readers are cut off for much longer than a waiting ticket lasts.
    readers.iter().for_each(Process::crash);
    let next = world.process().await;
    let reads = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&reads);
    next.objects.on_request(move |request| {
        counter.fetch_add(is_for_ticket(request, Verb::Get).into(), SeqCst);
        Fate::Plain
    });
    let wait = next.writer().ttl(HOUR);
    assert!(world.within(6 * MINUTE, wait.acquire_timeout(5 * MINUTE)).await.is_busy());
    assert!(guards.iter().all(LockGuard::is_held));
    assert!(guards.iter().all(|guard| guard.remaining() > HOUR / 2));

    // It has told them from dead waiters by a read or two, and not by one at each poll.
    let reads = reads.load(SeqCst) as usize;
    assert!((1..=CROWD * 3).contains(&reads), "{reads} reads");
}

#[tokio::test]
async fn lone_reader_from_the_queue_does_not_rely_on_its_short_ticket() {
    let world = World::new(ROUND_TRIP);
    let writer = world.hold(world.process().await.writer()).await;
    let reader = world.process().await;
    let waiting = world.queue([reader.reader().ttl(HOUR)]).await.remove(0);
    world.release(writer).await;
    let guard = world.within(6 * SECOND, waiting).await.expect("joins").expect("acquires");

    reader.crash();
    world.pass(3 * MINUTE).await;

    assert!(guard.is_held());
    assert!(!world.is_free_for_a_writer().await);
}

#[tokio::test]
async fn no_guard_is_made_before_the_extension_is_acknowledged() {
    let world = World::new(ROUND_TRIP);
    let writer = world.hold(world.process().await.writer()).await;
    let readers = world.processes(CROWD).await;
    let waiting = world.queue(readers.iter().map(|it| it.reader().ttl(HOUR))).await;
    readers[0].objects.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
    world.release(writer).await;

    world.pass(10 * SECOND).await;
    assert!(!waiting[0].is_finished() && waiting[1].is_finished());

    readers[0].objects.fail_next_puts(0, FailKind::BeforeGeneric);
    let guards = world.within(10 * SECOND, try_join_all(waiting)).await.expect("joins");
    assert!(guards[0].as_ref().expect("acquires").remaining() > HOUR / 2);
}

#[tokio::test]
async fn dead_if_removes_dead_waiters_and_stops_at_a_living_one() {
    for limit in [Duration::ZERO, 10 * SECOND] {
        let world = World::new(ROUND_TRIP);
        let _writer = world.dead_readers_behind_writer(2).await;
        let writer = world.process().await.writer();

        // The holder has the default label, and is taken for dead too.
        let cautious = writer.clone().dead_if(|it| async move { it.owner.label != "dead" });
        assert!(world.within(20 * SECOND, cautious.acquire_timeout(limit)).await.is_busy());
        world.pass(SECOND).await;
        assert_eq!((world.record().holders.len(), world.tickets()), (0, 2));

        let knowing = writer.dead_if(|it| async move { it.owner.label == "dead" });
        let guard = world.within(20 * SECOND, knowing.acquire_timeout(limit)).await;
        world.release(guard.expect("acquires")).await;
        assert_eq!(world.tickets(), 0);
    }
}

#[tokio::test]
async fn dead_if_does_not_show_a_long_wait_as_an_expired_lease() {
    let world = World::new(ROUND_TRIP);
    let _reader = world.hold(world.process().await.reader()).await;
    let waiting = world.process().await;
    let _waiter = world.queue([waiting.writer()]).await;
    world.pass(MINUTE).await;
    let now = std::time::SystemTime::from(world.clock.now().wall);
    let asked = Arc::new(AtomicBool::new(false));

    let was_asked = Arc::clone(&asked);
    let lock = world.process().await.reader().dead_if(move |it| {
        was_asked.fetch_or(it.token.get() == 0, SeqCst);
        async move { it.expires_at < now }
    });

    assert!(world.within(5 * SECOND, lock.try_acquire()).await.is_busy());
    assert!(asked.load(SeqCst));
    assert_eq!(world.tickets(), 1);
}

#[tokio::test]
async fn dead_holder_is_replaced_although_its_ticket_cannot_be_deleted() {
    let world = World::new(ROUND_TRIP);
    let writer = world.dead_readers_behind_writer(1).await;
    world.release(writer).await;
    let next = world.process().await;
    next.objects.deny_deletes();

    let lock = next.writer().dead_if(|it| async move { it.owner.label == "dead" });

    assert!(world.within(5 * SECOND, lock.try_acquire()).await.expect("acquires").is_held());
}

#[tokio::test]
async fn forced_break_of_a_free_lock_removes_dead_waiters_and_keeps_living_ones() {
    let world = World::new(ROUND_TRIP);
    let writer = world.dead_readers_behind_writer(30).await;
    let living = world.queue([world.process().await.writer()]).await.remove(0);
    let lock = world.process().await.writer();
    world.within(SECOND, lock.expire(&writer.watch().holders())).await.expect("frees the lock");

    let outcome = world.within(SECOND, lock.break_lease(Break::force())).await.expect("breaks");

    assert_eq!((outcome.waiters, outcome.holder.is_none()), (31, true));
    let guard = world.within(10 * SECOND, living).await.expect("joins").expect("acquires");
    assert!(!world.is_free_for_a_writer().await && guard.is_held());
}

#[tokio::test]
async fn forced_break_of_waiters_outlasts_failed_writes_and_spares_a_holder_that_comes_meanwhile() {
    for is_taken_meanwhile in [false, true] {
        let world = World::new(ROUND_TRIP);
        let writer = world.dead_readers_behind_writer(2).await;
        let operator = world.process().await;
        let lock = operator.writer();
        world.within(SECOND, lock.expire(&writer.watch().holders())).await.expect("frees the lock");

        if is_taken_meanwhile {
            operator.objects.hold_puts();
        } else {
            // These are more than the attempts of one write.
            operator.objects.fail_next_puts(7, FailKind::BeforeGeneric);
        }
        let breaking = tokio::spawn(async move { lock.break_lease(Break::force().now()).await });
        let mut newcomer = None;
        if is_taken_meanwhile {
            world.within(SECOND, operator.objects.wait_for_held(1)).await;
            let lock = world.process().await.writer();
            world.within(SECOND, lock.break_lease(Break::force())).await.expect("breaks");
            newcomer = Some(world.hold(lock).await);
            operator.objects.release_puts();
        }

        let outcome = world.within(MINUTE, breaking).await.expect("joins").expect("breaks");
        assert_eq!((outcome.waiters, outcome.holder.is_none()), (2, true));
        match newcomer {
            Some(guard) => assert!(world.record().entry(guard.id()).is_some()),
            None => assert!(world.is_free_for_a_writer().await),
        }
    }
}

#[tokio::test]
async fn distant_operator_breaks_a_crowd_that_keeps_changing() {
    let world = World::new(ROUND_TRIP);
    let _guards = world.read_together(&world.processes(3).await, MINUTE).await;
    let reader = world.process().await.reader();
    let busy = tokio::spawn(async move {
        loop {
            // The break may end one of these holds.
            let _ = reader.acquire().await.expect("acquires").release().await;
        }
    });
    let operator = world.process().await;
    operator.objects.answer_after(&world.clock, SECOND / 3);

    let lock = operator.writer();
    world.within(40 * SECOND, lock.break_lease(Break::force())).await.expect("breaks");

    assert!(world.record().breaks.len() >= 3 && !busy.is_finished());
    busy.abort();
}

#[tokio::test]
async fn supervisor_removes_the_ticket_of_its_dead_waiter_and_no_other() {
    let world = World::new(ROUND_TRIP);
    let _writer = world.hold(world.process().await.writer()).await;
    let waiters = world.processes(2).await;
    world.queue(waiters.iter().map(Process::reader)).await;
    let dead = waiters[0].store.tickets();
    waiters[0].crash();

    let lock = world.process().await.writer();
    world.within(2 * SECOND, lock.expire(&dead)).await.expect("removes");

    let left: Vec<_> = tickets_in(&world.raw).iter().map(|ticket| ticket.id).collect();
    assert_eq!(left, waiters[1].store.tickets());
}

#[tokio::test]
async fn dead_holders_do_not_return_when_the_history_has_forgotten_them() {
    for way in ["break", "dead_if"] {
        let world = World::new(ROUND_TRIP);
        let writer = world.dead_readers_behind_writer(30).await;
        world.release(writer).await;
        assert_eq!(world.record().holders.len(), 30);

        let lock = world.process().await.writer();
        if way == "break" {
            world.within(2 * SECOND, lock.break_lease(Break::force().now())).await.expect("breaks");
        } else {
            let knowing = lock.dead_if(|_| async { true });
            let guard = world.within(40 * SECOND, knowing.try_acquire()).await;
            drop(guard.expect("acquires"));
            world.pass(SECOND).await;
        }

        assert_eq!(world.tickets(), 0, "{way}");
        // Before it stands the release of the writer, which stays as the last success.
        assert_eq!(world.record().history[1].ended, EndReason::Broken);
        assert!(world.is_free_for_a_writer().await, "{way}");
    }
}

#[tokio::test]
async fn ticket_stays_while_another_task_holds_the_lock_under_it() {
    let world = World::new(ROUND_TRIP);
    let process = world.process().await;
    let reader = process.reader();
    let reads = try_join_all((0..CROWD).map(|_| reader.acquire()));
    let guards = world.within(5 * SECOND, reads).await.expect("acquires");
    assert_eq!(world.tickets(), 1);

    let (broken, others) = guards.split_last().expect("has some");
    let lock = world.process().await.writer();
    let order = Break::expecting(broken.token()).now();
    world.within(SECOND, lock.break_lease(order)).await.expect("breaks");

    world.pass(MINUTE).await;
    assert!(is_broken(broken) && others.iter().all(LockGuard::is_held));
}

#[tokio::test]
async fn break_outlasts_failed_requests_of_every_kind() {
    let world = World::new(ROUND_TRIP);
    let readers = world.processes(12).await;
    let guards = world.read_together(&readers, 6 * SECOND).await;
    let operator = world.process().await;
    let requests = AtomicU32::new(0);
    operator.objects.on_request(move |_| match requests.fetch_add(1, SeqCst) % 5 {
        0 => Fate::Fails(FailKind::BeforeGeneric),
        _ => Fate::Plain,
    });

    let lock = operator.writer();
    world.within(20 * SECOND, lock.break_lease(Break::force())).await.expect("breaks");

    let record = world.record();
    assert_eq!(record.breaks.len(), record.holders.len());
    let next = world.process().await.writer();
    let _writer = world.within(20 * SECOND, next.acquire()).await.expect("acquires");
    assert!(guards.iter().all(is_broken));
}

#[tokio::test]
async fn holder_ends_its_own_entry_if_the_break_has_only_reached_its_ticket() {
    let world = World::new(ROUND_TRIP);
    let permit = world.process().await.store.semaphore("x", 6).permits(1).ttl(6 * SECOND);
    let [other, hung] = world.within(5 * SECOND, under_one_ticket([permit.clone(), permit])).await;

    let operator = world.process().await;
    operator.objects.on_request(|request| {
        let is_for_lock = request.verb == Verb::Put && request.key.as_ref() == "x.lock";
        if is_for_lock { Fate::DENIED } else { Fate::Plain }
    });
    let (lock, order) = (operator.store.lock("x"), Break::expecting(hung.token()));
    let error = world.within(MINUTE, lock.break_lease(order)).await.expect_err("fails");
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);

    let next = world.process().await.store.semaphore("x", 6).permits(5);
    let guard = world.within(15 * SECOND, next.acquire()).await.expect("acquires");
    assert_eq!(guard.previous().expect("was held").ended, EndReason::Broken);
    assert!(is_broken(&hung) && other.is_held());
    assert!(error.to_string().contains("holders may have been stopped"), "{error}");
}

#[tokio::test]
async fn crowd_of_one_process_is_broken_with_the_longest_reason() {
    let world = World::new(ROUND_TRIP);
    let reader = world.process().await.reader();
    let reads = try_join_all((0..100).map(|_| reader.acquire()));
    let guards = world.within(5 * SECOND, reads).await.expect("acquires");
    let reason = "r".repeat(1024);

    let lock = world.process().await.writer();
    world.within(SECOND, lock.break_lease(Break::force().reason(&reason))).await.expect("breaks");

    world.pass(15 * SECOND).await;
    for guard in &guards {
        let phase = guard.watch().status().phase;
        let LeasePhase::Lost(LossReason::Broken { reason: told, .. }) = &phase else {
            panic!("{phase:?}")
        };
        assert_eq!(told.as_ref(), Some(&reason));
    }
}

#[tokio::test]
async fn break_of_the_largest_crowd_fits_into_one_ticket() {
    let world = World::new(ROUND_TRIP);
    let _writer = world.dead_readers_behind_writer(1).await;
    let mut ticket = world.ticket(tickets_in(&world.raw)[0].name()).await;
    let text = Some("t".repeat(1024));

    for number in 0..1024 {
        let id = HolderId::from_random(number);
        ticket.breaks.push(PendingBreak { id, by: text.clone(), reason: text.clone() });
    }

    let stored = ticket.encode().expect("fits");
    assert_eq!(Record::decode_of(Kind::Ticket, &stored).expect("is valid"), ticket);
}

#[tokio::test]
async fn lease_that_nobody_renews_is_broken_at_once_although_it_has_waited() {
    for has_renewed in [false, true] {
        let world = World::new(ROUND_TRIP);
        let first = world.hold(world.process().await.store.lock("x")).await;
        let lock = world.process().await.store.lock("x").ttl(HOUR).auto_renew(false).fair();
        let waiting = world.queue([lock]).await.remove(0);
        world.release(first).await;
        let guard = world.within(6 * SECOND, waiting).await.expect("joins").expect("acquires");
        if has_renewed {
            world.within(SECOND, guard.renew()).await.expect("renews");
        }

        let lock = world.process().await.store.lock("x");
        let outcome = world.within(SECOND, lock.break_lease(Break::force())).await.expect("breaks");

        assert_eq!(outcome.pending.is_some(), has_renewed);
    }
}

#[tokio::test]
async fn limit_on_deletions_costs_nobody_their_turn() {
    for deletions_a_second in [5, 1] {
        take_turns_with_limited_deletions(deletions_a_second).await;
    }
}

async fn take_turns_with_limited_deletions(deletions_a_second: usize) {
    let world = World::new(ROUND_TRIP);
    let (clock, recent) = (world.clock.clone(), Mutex::new(Vec::new()));
    let refused = Arc::new(AtomicBool::new(false));
    let has_refused = Arc::clone(&refused);
    world.objects.on_request(move |request| {
        // A real bucket tells its time, and needs no object for that which has to be deleted too.
        if !is_for_ticket(request, Verb::Delete) {
            return Fate::Plain;
        }
        let (now, mut recent) = (clock.now().boot, recent.lock().expect("locks"));
        recent.retain(|at| now.since(*at) < SECOND);
        if recent.len() >= deletions_a_second {
            refused.store(true, SeqCst);
            return Fate::THROTTLED;
        }
        recent.push(now);
        Fate::Plain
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
    let processes = world.processes(8).await;
    let turns = world.within(MINUTE, join_all(processes.iter().map(longest_turn))).await;

    assert!(has_refused.load(SeqCst));
    assert!(turns.iter().all(|turn| *turn < 4 * SECOND), "{turns:?}");

    // At one a second, the owners give up before they are through, and leave the rest to a pruner.
    world.pass(20 * SECOND).await;
    assert_eq!(world.tickets() == 0, deletions_a_second > 1);
}

#[tokio::test]
async fn ticket_that_cannot_be_deleted_is_closed_and_delays_nobody() {
    for refusal in [Fate::DENIED, Fate::THROTTLED] {
        let world = World::new(ROUND_TRIP);
        let holder = world.hold(world.process().await.writer()).await;
        let leaving = world.process().await;
        let waiting = world.queue([leaving.writer()]).await.remove(0);
        leaving.objects.on_request(move |request| {
            if is_for_ticket(request, Verb::Delete) { refusal } else { Fate::Plain }
        });
        let next = world.queue([world.process().await.writer()]).await.remove(0);

        waiting.abort();
        world.pass(SECOND).await;
        world.release(holder).await;

        let guard = world.within(2 * SECOND, next).await.expect("joins").expect("acquires");
        world.release(guard).await;

        let left = tickets_in(&world.raw);
        assert_eq!(left.len(), 1);
        assert!(world.ticket(left[0].name()).await.holders.is_empty());
    }
}
