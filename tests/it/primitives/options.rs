//! Tests that every primitive takes the same options, and either honours or rejects each one.

use std::assert_matches;
use std::time::Duration;

use futures::TryStreamExt;
use leaselock::election::Leadership;
use leaselock::inspect::{EndReason, LockInfo};
use leaselock::once::{Outcome, Run, Start};
use leaselock::quorum::Quorum;
use leaselock::{
    Break, Error, ErrorKind, LeasePhase, LockGuard, LockOptions, LossReason, MultiLockGuard,
    Payload, PollPolicy, ReleaseOutcome, Result, Store,
};
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use leaselock_test_support::world::World;
use object_store::ObjectStoreExt;
use object_store::path::Path;

use self::Primitive::*;
use crate::crowd::under_ticket;

const SECOND: Duration = Duration::from_secs(1);
const HOUR_IN_MICROS: i64 = 3_600_000_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Primitive {
    Plain,
    Reader,
    Writer,
    Permits,
    LockAll,
    QuorumOfOne,
    Election,
    Once,
    /// A reader that has joined a crowd.
    UnderTicket,
}

/// The primitives that users can create directly.
const LOCKS: [Primitive; 8] =
    [Plain, Reader, Writer, Permits, LockAll, QuorumOfOne, Election, Once];

enum Held {
    One(LockGuard),
    All(MultiLockGuard),
    Leader(Leadership),
    Run(Run),
}

impl Held {
    fn guard(&self) -> &LockGuard {
        match self {
            Self::One(guard) => guard,
            Self::All(all) => &all.guards()[0],
            Self::Leader(leadership) => leadership.guard(),
            Self::Run(run) => run.guard(),
        }
    }
}

impl Primitive {
    /// Acquires `x`, waiting for at most `limit`.
    async fn acquire(self, store: Store, options: LockOptions, limit: Duration) -> Result<Held> {
        let lock = match self {
            Plain => store.lock("x").options(options),
            Reader => store.rwlock("x").options(options).reader(),
            Writer => store.rwlock("x").options(options).writer(),
            Permits => store.semaphore("x", 1).options(options).permits(1),
            UnderTicket => {
                let reader = store.rwlock("x").options(options).reader();
                return Ok(Held::One(under_ticket(reader).await));
            }
            LockAll => {
                let all = store.lock_all(["x"]).options(options);
                return all.acquire_timeout(limit).await.map(Held::All);
            }
            QuorumOfOne => {
                let lock = Quorum::new([store])?.lock("x").options(options);
                return lock.acquire_timeout(limit).await.map(Held::One);
            }
            Election => {
                let election = store.election("x").options(options);
                return election.campaign_timeout(limit).await.map(Held::Leader);
            }
            Once => match store.once("x").options(options).start_timeout(limit).await? {
                Start::Run(run) => return Ok(Held::Run(run)),
                Start::Done(_) => panic!("no test finishes the work"),
            },
        };
        lock.acquire_timeout(limit).await.map(Held::One)
    }

    /// Returns a primitive whose holder would make this one wait.
    fn rival(self) -> Self {
        if matches!(self, Reader | UnderTicket) { Writer } else { self }
    }
}

/// Returns a process with a separate, stopped clock, so that its leases stay held however the
/// world's clock moves.
async fn process_with_own_clock(world: &World<ManualClock>) -> Store {
    world.process_with_clock(&ManualClock::new()).await
}

async fn try_acquire(
    world: &World<ManualClock>,
    primitive: Primitive,
    options: LockOptions,
) -> Result<Held> {
    let store = world.process().await;
    world.clock.passing(primitive.acquire(store, options, Duration::ZERO)).await
}

async fn acquire(world: &World<ManualClock>, primitive: Primitive, options: LockOptions) -> Held {
    let acquired = try_acquire(world, primitive, options).await;
    acquired.unwrap_or_else(|error| panic!("{primitive:?} was not acquired: {error}"))
}

/// Returns the object key of `x`'s record.
async fn record_key(world: &World<ManualClock>) -> Path {
    let listed: Vec<_> = world.bucket.as_store().list(None).try_collect().await.expect("lists");
    let mut keys = listed.into_iter().map(|object| object.location);
    keys.find(|key| key.as_ref().starts_with('x')).expect("has a record")
}

async fn inspect(world: &World<ManualClock>, primitive: Primitive) -> LockInfo {
    let store = world.process().await;
    match primitive {
        Once => store.once("x").inspect().await,
        _ => store.lock("x").inspect().await,
    }
    .expect("reads")
}

/// Checks the table in the `LockOptions` docs.
#[tokio::test]
async fn option_is_refused_before_any_request_exactly_where_it_cannot_work() {
    let new = LockOptions::new;
    let payload = Payload::from_json_str("1").expect("is JSON");
    let far_future = std::time::UNIX_EPOCH + Duration::from_hours(2_000_000);
    let table: [(LockOptions, &[Primitive]); 10] = [
        (new().ttl(30 * SECOND).owner("o").note("n").store_clock(false).local_handoff(false), &[]),
        (new().max_hold(60 * SECOND), &[]),
        (new().deadline(far_future).work_time(SECOND), &[LockAll, QuorumOfOne, Election]),
        (new().dead_if(async |_| false), &[QuorumOfOne]),
        (new().polling(PollPolicy::fast()), &[QuorumOfOne]),
        (new().fair(), &[QuorumOfOne, Election, Once]),
        (new().queue(false), &[Reader, Writer, Permits]),
        (new().renew_every(SECOND), &[Reader, Permits]),
        (new().payload(payload), &[Reader, Permits, LockAll, Once]),
        (new().auto_renew(false), &[Reader, Writer, Permits, LockAll, QuorumOfOne, Election, Once]),
    ];

    for (options, refusing) in table {
        for primitive in LOCKS {
            let world = World::manual();
            let store = world.process().await;
            world.bucket.reset();
            let acquiring = primitive.acquire(store, options.clone(), Duration::ZERO);
            let error = world.clock.passing(acquiring).await.err();

            let expected = refusing.contains(&primitive).then_some(ErrorKind::InvalidOptions);
            assert_eq!(error.map(|error| error.kind()), expected, "{primitive:?}: {options:?}");
            if expected.is_some() {
                assert_eq!(world.bucket.counts().total(), 0, "{primitive:?}: {options:?}");
            }
        }
    }
}

#[tokio::test]
async fn without_the_stores_clock_two_wrong_clocks_end_no_lease() {
    for primitive in LOCKS {
        let world = World::manual();
        let holder = process_with_own_clock(&world).await;
        let held = primitive.rival().acquire(holder, LockOptions::new(), Duration::ZERO).await;
        let _held = held.expect("is free");
        world.clock.move_wall(HOUR_IN_MICROS);

        let careful = try_acquire(&world, primitive, LockOptions::new().store_clock(false)).await;
        assert_eq!(careful.err().map(|error| error.kind()), Some(ErrorKind::Busy), "{primitive:?}");
        // With the default options, these clocks do mislead a waiter.
        acquire(&world, primitive, LockOptions::new()).await;
    }
}

#[tokio::test]
async fn without_the_stores_clock_two_wrong_clocks_end_no_holder_under_a_ticket() {
    let world = World::manual();
    let _held = under_ticket(process_with_own_clock(&world).await.rwlock("x").reader()).await;
    world.clock.move_wall(HOUR_IN_MICROS);

    let careful = try_acquire(&world, Writer, LockOptions::new().store_clock(false)).await;
    assert_eq!(careful.err().map(|error| error.kind()), Some(ErrorKind::Busy));
    acquire(&world, Writer, LockOptions::new()).await;
}

/// The waiter can be admitted at any moment, and would then hold the lock under that ticket.
#[tokio::test]
async fn without_the_stores_clock_two_wrong_clocks_end_no_ticket() {
    for (store_clock, stays) in [(false, true), (true, false)] {
        let world = World::manual();
        let holder = process_with_own_clock(&world).await.lock("x");
        let held = holder.acquire().await.expect("is free");
        let waiter = process_with_own_clock(&world).await.lock("x").fair().owner("patient");
        let _waiting = tokio::spawn(async move { waiter.acquire().await });
        run_ready_tasks().await;
        holder.expire(&held.watch().holders()).await.expect("frees the lock");
        world.clock.move_wall(HOUR_IN_MICROS);

        let lock = world.process().await.lock("x").fair().store_clock(store_clock);
        let _guard = world.clock.passing(lock.acquire()).await.expect("passes the waiter");
        run_ready_tasks().await;

        let objects: Vec<_> =
            world.bucket.as_store().list(None).try_collect().await.expect("lists");
        let has_ticket = objects.iter().any(|object| object.location.as_ref().contains("patient"));
        assert_eq!(has_ticket, stays, "with store_clock({store_clock})");
    }
}

#[tokio::test]
async fn retention_is_refused_without_the_stores_clock() {
    let once = World::manual().process().await.once("x").retention(SECOND).store_clock(false);
    assert_eq!(once.start().await.unwrap_err().kind(), ErrorKind::InvalidOptions);
}

#[tokio::test]
async fn maximum_hold_ends_every_lock() {
    for primitive in LOCKS.into_iter().chain([UnderTicket]) {
        let world = World::manual();
        let held = acquire(&world, primitive, LockOptions::new().max_hold(40 * SECOND)).await;

        world.clock.pass(39 * SECOND).await;
        assert!(held.guard().is_held(), "{primitive:?}");
        world.clock.pass(2 * SECOND).await;
        assert!(!held.guard().is_held(), "{primitive:?}");
    }
}

#[tokio::test]
async fn lock_with_its_own_lease_renews_at_the_given_interval() {
    for primitive in [Plain, Writer, LockAll, QuorumOfOne, Election, Once] {
        let world = World::manual();
        let _held = acquire(&world, primitive, LockOptions::new().renew_every(SECOND)).await;
        world.clock.pass(8 * SECOND).await;

        let renewals = inspect(&world, primitive).await.holders[0].renewals;
        assert!((6..=9).contains(&renewals), "{primitive:?} renewed {renewals} times");
    }
}

#[tokio::test]
async fn waiter_polls_as_it_is_told() {
    let rarely = PollPolicy::new().min_interval(60 * SECOND).max_interval(60 * SECOND);
    for primitive in [LockAll, Election, Once] {
        let mut reads = Vec::new();
        for polling in [rarely, PollPolicy::fast()] {
            let world = World::manual();
            let _held = acquire(&world, primitive, LockOptions::new()).await;
            let (waiter, options) = (world.process().await, LockOptions::new().polling(polling));
            world.bucket.reset();

            let waited = world.clock.passing(primitive.acquire(waiter, options, 5 * SECOND)).await;
            assert!(waited.is_err());
            reads.push(world.bucket.counts().reads());
        }
        assert!(reads[0] < 8 && reads[1] > 30, "{primitive:?} read {reads:?} times");
    }
}

#[tokio::test]
async fn fair_waiter_for_several_locks_queues_at_once() {
    for (options, waiters) in [(LockOptions::new(), 0), (LockOptions::new().fair(), 1)] {
        let world = World::manual();
        let _held = acquire(&world, Plain, LockOptions::new()).await;
        let waiter = world.process().await.lock_all(["x", "y"]).options(options);
        let _waiting = tokio::spawn(async move { waiter.acquire().await });
        world.clock.pass(SECOND).await;

        assert_eq!(inspect(&world, Plain).await.waiters.len(), waiters);
    }
}

#[tokio::test]
async fn writer_sets_a_payload() {
    let world = World::manual();
    let payload = Payload::from_json_str("7").expect("is JSON");
    let _writer = acquire(&world, Writer, LockOptions::new().payload(payload.clone())).await;
    assert_eq!(inspect(&world, Writer).await.payload, Some(payload));
}

/// `options` replaces all of the handle's options, but that must not turn a candidate into an
/// ordinary waiter.
#[tokio::test]
async fn candidate_with_any_options_hides_the_payload_of_the_former_leader() {
    let world = World::manual();
    let election = world.process().await.election("x");
    let address = Payload::from_json_str("8080").expect("is JSON");
    let first = election.clone().payload(address).campaign().await.expect("leads");
    first.resign().await.expect("resigns");

    let lock = election.options(LockOptions::new()).to_lock();
    let _second = lock.acquire().await.expect("leads");
    assert_eq!(lock.inspect().await.expect("reads").payload, None);
}

#[tokio::test]
async fn only_a_writer_can_be_downgraded() {
    for primitive in LOCKS {
        let world = World::manual();
        let held = acquire(&world, primitive, LockOptions::new()).await;

        for _ in 0..2 {
            let refusal = held.guard().downgrade().await.err().map(|error| error.kind());
            let expected = (primitive != Writer).then_some(ErrorKind::InvalidOptions);
            assert_eq!(refusal, expected, "{primitive:?}");
        }
        assert!(held.guard().is_held());
    }
}

/// Anyone can read the id of a reader or a permit, and the original guard would carry on working.
#[tokio::test]
async fn only_a_plain_lock_can_be_detached_or_resumed() {
    let store = World::manual().process().await;
    let table = store.rwlock("table");
    for lock in [table.reader(), table.writer(), store.semaphore("licences", 2).permits(1)] {
        let lock = lock.local_handoff(false);
        let guard = lock.acquire().await.expect("is free");

        let refusals = [
            lock.resume(guard.id()).await.unwrap_err(),
            lock.release_detached(guard.id()).await.unwrap_err(),
            guard.detach().await.unwrap_err(),
        ];
        assert_eq!(refusals.map(|error| error.kind()), [ErrorKind::InvalidOptions; 3]);
    }
}

#[tokio::test]
async fn reader_and_permits_run_work_and_can_be_broken() {
    let world = World::manual();
    let store = world.process().await;
    for lock in [store.rwlock("table").reader(), store.semaphore("licences", 3).permits(2)] {
        let broken = lock.with(async |guard| {
            lock.break_lease(Break::expecting(guard.token())).await.expect("breaks");
            std::future::pending::<Result<(), Error>>().await
        });
        let error = world.clock.passing(broken).await.unwrap_err();
        assert_matches!(error.loss_reason(), Some(LossReason::Broken { .. }), "{error}");
    }
}

#[tokio::test]
async fn shared_release_frees_every_lock_while_its_guard_lives_on() {
    for primitive in LOCKS.into_iter().filter(|primitive| *primitive != Once).chain([UnderTicket]) {
        let world = World::manual();
        let held = acquire(&world, primitive, LockOptions::new()).await;
        let watch = held.guard().watch();

        for _ in 0..2 {
            let outcome = held.guard().release_shared().await.expect("releases");
            assert_eq!(outcome, ReleaseOutcome::Released, "{primitive:?}");
        }
        assert_eq!(watch.ended().await, LeasePhase::Released);

        // Neither using nor dropping the old guard can affect the next holder.
        let next = acquire(&world, primitive.rival(), LockOptions::new()).await;
        assert!(held.guard().renew().await.is_err(), "{primitive:?}");
        drop(held);
        run_ready_tasks().await;
        next.guard().confirm().await.expect("is still held");
    }
}

/// Releasing the key would let the next caller repeat the work before its success was recorded.
#[tokio::test]
async fn work_that_runs_once_cannot_release_its_own_key() {
    let once = World::manual().process().await.once("x");
    let work = async |guard: &LockGuard| {
        let refusals = [guard.release_shared().await, guard.release_unused().await];
        assert_eq!(refusals.map(|it| it.unwrap_err().kind()), [ErrorKind::InvalidOptions; 2]);
        guard.check()
    };
    assert_matches!(once.run(work).await, Ok(Outcome::Ran(())));
}

#[tokio::test]
async fn hold_that_may_have_had_work_is_never_released_as_unused() {
    let lock = World::manual().process().await.lock("x").auto_renew(false);
    for work in ["none", "run", "marked", "resumed"] {
        let mut guard = lock.acquire().await.expect("is free");
        match work {
            "run" => guard.run(async {}).await.expect("is held"),
            "marked" => guard.mark_failed("exit 3"),
            "resumed" => {
                let holder = guard.detach().await.expect("detaches").holder;
                guard = lock.resume(holder).await.expect("resumes");
            }
            _ => {}
        }
        guard.release_unused().await.expect("releases");

        let history = lock.inspect().await.expect("reads").history;
        let is_skipped = history.last().expect("has the hold").ended == EndReason::Abandoned;
        assert_eq!(is_skipped, work == "none", "{work}");
    }
}

#[tokio::test]
async fn forced_break_of_a_corrupt_semaphore_keeps_its_limit() {
    let world = World::manual();
    let permit = world.process().await.semaphore("x", 4).permits(1);
    permit.with(async |_| Ok::<_, Error>(())).await.expect("is free");
    let objects = world.bucket.as_store();
    objects.put(&record_key(&world).await, "damaged".into()).await.expect("writes");

    world.clock.passing(permit.break_lease(Break::force())).await.expect("replaces the record");

    assert_eq!(permit.inspect().await.expect("reads").limit, Some(4));
}

/// A lost quorum keeps its members until the work has stopped, and the release is what signals that
/// it has.
#[tokio::test]
async fn shared_release_of_a_lost_quorum_frees_its_members_at_once() {
    let world = World::manual();
    let held = acquire(&world, QuorumOfOne, LockOptions::new().max_hold(SECOND)).await;
    world.clock.pass(2 * SECOND).await;
    assert_eq!(inspect(&world, Plain).await.holders.len(), 1);

    assert_eq!(held.guard().release_shared().await.unwrap_err().kind(), ErrorKind::Lost);
    run_ready_tasks().await;

    assert_eq!(inspect(&world, Plain).await.holders.len(), 0);
}

#[tokio::test]
async fn confirmations_show_a_lock_under_a_ticket_that_its_record_is_gone() {
    for (confirms, is_held) in [(false, true), (true, false)] {
        let world = World::manual();
        let held = acquire(&world, UnderTicket, LockOptions::new()).await;
        let confirming = confirms.then(|| tokio::spawn(held.guard().confirm_at_each_renewal()));

        world.bucket.as_store().delete(&record_key(&world).await).await.expect("deletes");
        world.clock.pass(12 * SECOND).await;

        assert_eq!(held.guard().is_held(), is_held);
        assert!(confirming.is_none_or(|task| task.is_finished()));
    }
}
