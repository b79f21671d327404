//! Locks over several stores: in directories, in memory and on servers. The stores fail, hang, lose
//! records and return. Tests of durations use a manual clock.

#![allow(clippy::disallowed_methods, reason = "waits in real time, with generous bounds")]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use leaselock::clock::Clock;
use leaselock::inspect::LockState;
use leaselock::quorum::{Quorum, QuorumLock};
use leaselock::{
    Break, ErrorKind, FencingToken, LockGuard, LockOptions, LossReason, Payload, ReleaseOutcome,
    Store,
};
use leaselock_test_support::bucket::{Bucket, FailKind, Line};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::exclusion::ExclusionChecker;
use leaselock_test_support::loss::{is_held_after_pause, loss_of};
use leaselock_test_support::record::record_in;
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::timing::SHORT_TTL;
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use proto::record::Record;

const TTL: Duration = Duration::from_secs(30);
const SECOND: Duration = Duration::from_secs(1);
/// Generous, because hosts are slow and busy.
const LONG: Duration = Duration::from_secs(60);

struct Member {
    /// The same objects, without counts and failures.
    raw: Arc<InMemory>,
    line: Bucket,
    objects: Bucket,
}

impl Member {
    fn new() -> Self {
        let raw = Arc::new(InMemory::new());
        let line = Bucket::new(Arc::clone(&raw) as _);
        let objects = Bucket::new(line.as_store()).ignoring(".leaselock");
        Self { raw, line, objects }
    }

    fn record(&self) -> Option<Record> {
        record_in(&self.raw, "x.lock")
    }

    /// The token of the member's holder.
    fn holder(&self) -> Option<FencingToken> {
        self.record()?.holders.first().map(|lease| lease.token)
    }

    fn delete_record(&self) {
        self.raw.delete(&"x.lock".into()).now_or_never().expect("at once").expect("is deleted");
    }
}

/// The options of every lock in a `World`.
fn options() -> LockOptions {
    LockOptions::new().ttl(TTL).store_clock(false)
}

struct World {
    members: Vec<Member>,
    clock: ManualClock,
    late_renewals: bool,
}

impl World {
    fn of(count: usize) -> Self {
        Self {
            members: (0..count).map(|_| Member::new()).collect(),
            clock: ManualClock::new(),
            late_renewals: false,
        }
    }

    async fn stores(&self) -> Vec<Store> {
        let open = |member: &Member| {
            self.clock.process(member.objects.as_store()).late_renewals(self.late_renewals).open()
        };
        let stores = join_all(self.members.iter().map(open)).await;
        stores.into_iter().map(|store| store.expect("opens")).collect()
    }

    /// The lock as another process opens it.
    async fn lock(&self) -> QuorumLock {
        let quorum = Quorum::new(self.stores().await).expect("an odd number");
        quorum.lock("x").options(options())
    }

    async fn acquire(&self) -> LockGuard {
        let lock = self.lock().await;
        self.passing(lock.acquire()).await.expect("acquires")
    }

    fn set(&self, lines: &[(usize, Line)]) {
        for (member, line) in lines {
            self.members[*member].line.set_line(*line);
        }
    }

    fn holders(&self) -> Vec<Option<FencingToken>> {
        self.members.iter().map(Member::holder).collect()
    }

    async fn pass(&self, time: Duration) {
        self.clock.pass(time).await;
    }

    /// Advances the clock until `work` is done.
    async fn passing<T>(&self, work: impl Future<Output = T>) -> T {
        self.clock.passing(work).await
    }

    /// Advances the clock until `work` is done, and returns its duration as well.
    async fn timed<T>(&self, work: impl Future<Output = T>) -> (T, Duration) {
        let begun = self.clock.now();
        let output = self.passing(work).await;
        (output, self.clock.now().since(begun))
    }

    /// Ends a holder without a release, as a crash does. Its entries stay until they expire.
    async fn crash(&self, guard: LockGuard) {
        std::mem::forget(guard);
    }
}

// -------------------------------------------------------------------------------- with all members

#[tokio::test]
async fn acquire_writes_one_token_to_all_members_and_release_frees_them() {
    let world = World::of(3);
    let lock = world
        .lock()
        .await
        .options(options().payload(Payload::from_json_str("7").expect("is JSON")))
        .owner("us")
        .note("together");
    let guard = lock.acquire().await.expect("acquires");
    run_ready_tasks().await;
    assert_eq!((guard.name(), guard.is_held()), ("x", true));
    assert_eq!(guard.remaining(), TTL / 10 * 9);
    for member in &world.members {
        let record = member.record().expect("is there");
        assert_eq!((record.token, record.holders[0].token), (guard.token(), guard.token()));
        assert_eq!(record.holders[0].owner.label, "us");
        assert_eq!(record.payload.expect("was set").to_json(), "7");
    }
    let mut ids: Vec<_> =
        world.members.iter().map(|m| m.record().expect("is").holders[0].id).collect();
    ids.dedup();
    assert_eq!(ids.len(), 3, "each entry has its own id");

    let info = lock.inspect().await.expect("reads");
    assert_eq!((info.state, info.token), (Some(LockState::Held), Some(guard.token())));
    assert_eq!(info.holder.expect("is held").token, guard.token());
    assert_eq!(info.members.len(), 3);

    let first = guard.token();
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    run_ready_tasks().await;
    assert_eq!(world.holders(), [None; 3]);
    let info = lock.inspect().await.expect("reads");
    assert_eq!((info.state, info.holder.is_none()), (Some(LockState::Free), true));
    assert!(world.acquire().await.token() > first);
}

#[tokio::test]
async fn uncontended_cycle_costs_each_member_as_much_as_a_lock() {
    let world = World::of(3);
    let lock = world.lock().await;
    lock.acquire().await.expect("acquires").release().await.expect("releases");
    run_ready_tasks().await;
    for member in &world.members {
        let counts = member.objects.counts();
        assert_eq!((counts.reads(), counts.creates, counts.updates), (1, 1, 1));
        member.objects.reset();
    }
    // The second cycle needs no read, because the library has cached its own last write.
    lock.with(async |guard| assert!(guard.is_held())).await.expect("runs");
    run_ready_tasks().await;
    for member in &world.members {
        let counts = member.objects.counts();
        assert_eq!((counts.reads(), counts.writes()), (0, 2));
    }
}

#[tokio::test]
async fn waiter_learns_the_holder_and_acquires_after_it() {
    let world = World::of(3);
    let guard = world.acquire().await;
    run_ready_tasks().await;
    let other = world.lock().await;
    let info = other.try_acquire().await.expect_busy();
    assert_eq!((info.name.as_str(), info.holders[0].token), ("x", guard.token()));
    let (waited, took) = world.timed(other.acquire_timeout(5 * SECOND)).await;
    assert!(waited.is_busy());
    assert!((5 * SECOND..6 * SECOND).contains(&took), "{took:?}");
    let waiting = tokio::spawn(async move { other.acquire().await });
    world.pass(40 * SECOND).await;
    assert!(guard.is_held() && !waiting.is_finished());
    let token = guard.token();
    guard.release().await.expect("releases");
    let next = world.passing(waiting).await.expect("no panic").expect("acquires");
    assert!(next.token() > token && next.is_held());
}

#[tokio::test]
async fn expired_holder_is_taken_over() {
    let world = World::of(3);
    let guard = world.acquire().await;
    run_ready_tasks().await;
    let token = guard.token();
    // From now on all writes fail, and reads still work.
    let lock = world.lock().await;
    for member in &world.members {
        member.objects.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
    }
    let waiting = tokio::spawn(async move { lock.acquire().await });
    world.pass(26 * SECOND).await;
    assert!(!waiting.is_finished() && guard.is_held());
    world.pass(2 * SECOND).await;
    assert!(!guard.is_held());
    let lost = guard.lost().await;
    assert!(matches!(lost, LossReason::Unreachable { .. }), "{lost}");
    for member in &world.members {
        member.objects.fail_next_puts(0, FailKind::BeforeGeneric);
    }
    let next = world.passing(waiting).await.expect("no panic").expect("takes over");
    assert!(next.token() > token);
    world.crash(guard).await;
}

#[tokio::test]
async fn renewals_and_payloads_need_a_majority() {
    let world = World::of(3);
    let guard = world.acquire().await;
    world.pass(5 * SECOND).await;
    let before = guard.remaining();
    guard.renew().await.expect("renews");
    assert!(guard.remaining() > before);
    world.set(&[(2, Line::Down)]);
    let payload = Payload::from_json_str("{\"at\":3}").expect("is JSON");
    guard.set_payload(payload.clone()).await.expect("a majority is enough");
    for member in &world.members[..2] {
        assert_eq!(member.record().expect("is there").payload, Some(payload.clone()));
    }
    world.set(&[(1, Line::Down)]);
    let failed = world.passing(guard.renew()).await.expect_err("has no majority");
    assert_eq!(failed.kind(), ErrorKind::Unavailable);
    assert!(guard.is_held(), "until its deadline");
}

// ------------------------------------------------------------------------------- members that fail

#[tokio::test]
async fn lock_works_without_one_of_three_members() {
    for line in [Line::Down, Line::Hanging] {
        for missing in 0..3 {
            let world = World::of(3);
            world.set(&[(missing, line)]);
            let lock = world.lock().await;
            let (guard, took) = world.timed(lock.acquire()).await;
            let guard = guard.expect("two of three are enough");
            assert!(took < SECOND / 2, "{line:?}: acquire waited for member {missing}: {took:?}");
            world.pass(100 * SECOND).await;
            assert!(guard.is_held());
            let info = world.passing(lock.inspect()).await.expect("a majority answers");
            assert_eq!(info.state, Some(LockState::Held));
            assert!(info.members[missing].answer.is_err());
            let (released, took) = world.timed(guard.release()).await;
            assert_eq!(released.expect("releases"), ReleaseOutcome::Released);
            assert!(took < SECOND / 2, "{line:?}: release waited for member {missing}: {took:?}");
        }
    }
}

#[tokio::test]
async fn acquire_without_two_of_three_members_fails_with_the_reason() {
    let world = World::of(3);
    world.set(&[(0, Line::Down), (2, Line::Down)]);
    let lock = world.lock().await;
    let error = world.passing(lock.try_acquire()).await.expect_err("no majority");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(
        error.to_string().contains("1 of 3 stores answered, 2 failed, and 2 are needed"),
        "{error}"
    );
    let source = std::error::Error::source(&error).expect("has a cause").to_string();
    assert!(source.contains("cut off"), "{source}");
    assert_eq!(world.members[1].objects.counts().writes(), 0);
    let error = world.passing(lock.inspect()).await.expect_err("no majority");
    assert_eq!(error.kind(), ErrorKind::Unavailable);

    let (error, took) = world.timed(lock.acquire_timeout(10 * SECOND)).await;
    assert_eq!(error.expect_err("no majority").kind(), ErrorKind::Unavailable);
    assert!((10 * SECOND..15 * SECOND).contains(&took), "{took:?}");
    let (error, took) = world.timed(lock.acquire()).await;
    assert_eq!(error.expect_err("no majority").kind(), ErrorKind::Unavailable);
    assert!((30 * SECOND..40 * SECOND).contains(&took), "{took:?}");

    let waiting = tokio::spawn(async move { lock.acquire().await });
    world.pass(10 * SECOND).await;
    world.set(&[(0, Line::Up)]);
    let guard = world.passing(waiting).await.expect("no panic").expect("acquires");
    assert!(guard.is_held());
}

#[tokio::test]
async fn lease_without_a_majority_is_lost_before_the_takeover() {
    let world = World::of(3);
    let guard = world.acquire().await;
    world.pass(SECOND).await;
    world.set(&[(0, Line::Down)]);
    world.pass(100 * SECOND).await;
    assert!(guard.is_held());
    let token = guard.token();
    world.set(&[(1, Line::Down)]);
    // Other processes still reach the two members. Only the holder is cut off.
    let others = World {
        late_renewals: false,
        members: world
            .members
            .iter()
            .map(|member| Member {
                raw: Arc::clone(&member.raw),
                line: member.line.clone(),
                objects: Bucket::new(Arc::clone(&member.raw) as _),
            })
            .collect(),
        clock: world.clock.clone(),
    };
    let lock = others.lock().await;
    let waiting = tokio::spawn(async move { lock.acquire().await });
    let mut lost_at = None;
    let mut taken_at = None;
    for step in 0..400 {
        if !guard.is_held() {
            lost_at.get_or_insert(step);
        }
        if waiting.is_finished() {
            taken_at.get_or_insert(step);
        }
        world.clock.advance(SECOND / 10);
        run_ready_tasks().await;
    }
    let next = waiting.await.expect("no panic").expect("takes over");
    assert!(next.token() > token);
    assert!(lost_at.expect("was lost") < taken_at.expect("was taken"));
    let lost = guard.lost().await;
    assert!(matches!(lost, LossReason::Unreachable { .. }), "{lost}");
}

#[tokio::test]
async fn lease_survives_the_loss_of_one_entry_but_not_of_two() {
    let world = World::of(3);
    let guard = world.acquire().await;
    run_ready_tasks().await;
    let stores = world.stores().await;
    stores[0].lock("x").break_lease(Break::force()).await.expect("breaks");
    guard.renew().await.expect("a majority is enough");
    assert!(guard.is_held());
    world.members[1].delete_record();
    world.members[2].delete_record();
    assert!(guard.renew().await.is_err());
    assert!(!guard.is_held());
    assert_eq!(guard.lost().await, LossReason::RecordDeleted);
    assert_eq!(loss_of(guard.release().await), LossReason::RecordDeleted);
}

#[tokio::test]
async fn returning_member_gets_an_entry_with_the_same_token() {
    let world = World::of(3);
    world.set(&[(2, Line::Down)]);
    let guard = world.acquire().await;
    world.pass(60 * SECOND).await;
    assert_eq!(world.members[2].holder(), None);
    world.set(&[(2, Line::Up)]);
    world.pass(45 * SECOND).await;
    assert_eq!(world.members[2].holder(), Some(guard.token()));
    // The new entry counts, so that another member may fail now.
    world.set(&[(0, Line::Hanging)]);
    world.pass(100 * SECOND).await;
    assert!(guard.is_held());
    assert!(world.members[2].record().expect("is there").holders[0].renewals > 5);
    // That member also returns, after its entry has expired.
    let before = world.members[0].record().expect("is there");
    world.set(&[(0, Line::Up)]);
    world.pass(45 * SECOND).await;
    world.set(&[(1, Line::Hanging)]);
    world.pass(100 * SECOND).await;
    let after = world.members[0].record().expect("is there");
    assert_eq!(after.holders[0].token, guard.token());
    assert_ne!(
        after.holders[0].id, before.holders[0].id,
        "an expired entry's id is not used again"
    );
    assert!(guard.is_held());
    world.set(&[(1, Line::Up)]);
    let released = world.passing(guard.release()).await.expect("releases");
    assert_eq!(released, ReleaseOutcome::Released);
    world.pass(5 * SECOND).await;
    assert_eq!(world.holders()[0], None);
    assert_eq!(world.holders()[2], None);
}

#[tokio::test]
async fn slow_break_at_a_majority_ends_the_lease() {
    let world = World::of(3);
    let guard = world.acquire().await;
    run_ready_tasks().await;
    let stores = world.stores().await;
    stores[1].lock("x").break_lease(Break::force().now()).await.expect("breaks");
    world.pass(60 * SECOND).await;
    assert!(guard.is_held(), "a minority");
    assert_eq!(world.members[1].holder(), None, "a broken entry is not repaired");
    stores[0].lock("x").break_lease(Break::force()).await.expect("breaks");
    world.pass(25 * SECOND).await;
    assert!(matches!(guard.lost().await, LossReason::Broken { .. }));
}

#[tokio::test]
async fn member_with_a_deleted_record_gets_a_new_entry() {
    let world = World::of(3);
    let guard = world.acquire().await;
    run_ready_tasks().await;
    world.members[1].delete_record();
    world.pass(25 * SECOND).await;
    assert_eq!(world.holders(), [Some(guard.token()); 3]);
    // The next holder gets a larger token than any member has issued, also the one without its record.
    let (token, issued) = (guard.token(), world.members[1].record().expect("is there").token);
    assert!(issued > token, "its counter starts from its own time");
    guard.release().await.expect("releases");
    assert!(world.acquire().await.token() > issued);
}

/// The member may have issued larger tokens than the others know. Its new counter starts from its
/// store's time, which is above them.
#[tokio::test]
async fn member_with_a_deleted_record_does_not_vote_late() {
    let world = World::of(3);
    let guard = world.acquire().await;
    run_ready_tasks().await;
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    // The first two members get records that are an hour older.
    for member in &world.members[..2] {
        let mut record = member.record().expect("is there");
        record.token = FencingToken::new(record.token.get() - 3_600_000_000).expect("is positive");
        let body = record.encode().expect("is small").into();
        member.raw.put(&"x.lock".into(), body).now_or_never().expect("at once").expect("writes");
    }
    world.members[2].delete_record();
    world.set(&[(2, Line::Hanging)]);
    let guard = world.acquire().await;
    world.set(&[(2, Line::Up)]);
    run_ready_tasks().await;
    let issued = || world.members[2].record().map(|record| record.token);
    assert!(issued().is_none_or(|issued| issued > guard.token()), "{:?}", issued());
    world.pass(25 * SECOND).await;
    assert_eq!(world.members[2].holder(), Some(guard.token()), "it has joined the lease");
    assert!(issued() > Some(guard.token()));
}

#[tokio::test]
async fn slow_member_does_not_delay_acquire_and_joins_later() {
    let world = World::of(3);
    world.members[2].objects.hold_puts();
    let lock = world.lock().await;
    let (guard, took) = world.timed(lock.acquire()).await;
    let guard = guard.expect("acquires");
    assert!(took < SECOND / 2, "{took:?}");
    assert_eq!(world.members[2].holder(), None);
    world.members[2].objects.release_puts();
    run_ready_tasks().await;
    assert_eq!(world.members[2].holder(), Some(guard.token()), "the first write is enough");
    world.set(&[(0, Line::Down)]);
    world.pass(60 * SECOND).await;
    assert!(guard.is_held());
}

#[tokio::test]
async fn write_that_is_applied_after_the_release_is_undone() {
    let world = World::of(3);
    world.members[2].objects.hold_puts();
    let guard = world.acquire().await;
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    world.members[2].objects.release_puts();
    world.pass(5 * SECOND).await;
    assert_eq!(world.holders(), [None; 3]);
}

// ---------------------------------------------------------------------- tokens, and undone entries

#[tokio::test]
async fn tokens_rise_with_every_majority() {
    let world = World::of(3);
    let mut last = None;
    for missing in [0, 1, 2, 2, 1, 0, 1, 0, 2] {
        world.set(&[(missing, Line::Down)]);
        let guard = world.acquire().await;
        assert!(Some(guard.token()) > last, "without {missing}");
        last = Some(guard.token());
        world.passing(guard.release()).await.expect("releases");
        world.set(&[(missing, Line::Up)]);
    }
}

#[tokio::test]
async fn tokens_rise_after_a_minority_lost_its_records() {
    let world = World::of(3);
    let mut last = None;
    for deleted in [0, 1, 2, 0, 1] {
        let guard = world.acquire().await;
        run_ready_tasks().await;
        assert!(Some(guard.token()) > last);
        last = Some(guard.token());
        guard.release().await.expect("releases");
        run_ready_tasks().await;
        world.members[deleted].delete_record();
    }
    // Two members decide: one has no record, and the other has missed some acquisitions.
    world.members[0].delete_record();
    world.set(&[(2, Line::Down)]);
    assert!(Some(world.acquire().await.token()) > last);
}

#[tokio::test]
async fn next_token_is_above_every_members_counter() {
    let world = World::of(3);
    drop(world.acquire().await);
    world.pass(SECOND).await;
    // Locks of this store alone advance its counter.
    let store = world.stores().await.remove(1);
    for _ in 0..5 {
        store.lock("x").acquire().await.expect("acquires").release().await.expect("releases");
    }
    let ahead = world.members[1].record().expect("is there").token;
    // The others do not know that counter while the member is down. When it returns it does not vote, but it
    // joins the lease.
    world.set(&[(1, Line::Down)]);
    let guard = world.acquire().await;
    assert!(guard.token() < ahead);
    world.set(&[(1, Line::Up)]);
    world.pass(45 * SECOND).await;
    assert_eq!(world.members[1].holder(), Some(guard.token()));
    assert_eq!(world.members[1].record().expect("is there").token, ahead, "never decreases");
    guard.release().await.expect("releases");
    run_ready_tasks().await;
    let guard = world.acquire().await;
    assert_eq!(guard.token().get(), ahead.get() + 1);
}

#[tokio::test]
async fn entry_at_a_minority_is_undone() {
    let world = World::of(3);
    drop(world.acquire().await);
    world.pass(SECOND).await;
    let lock = world.lock().await;
    // These members can be read but not written.
    for member in &world.members[1..] {
        member.objects.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);
    }
    let error = world.passing(lock.try_acquire()).await.expect_err("no majority");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(world.members[0].objects.counts().writes() > 2, "the entry was written and removed");
    world.pass(SECOND).await;
    assert_eq!(world.members[0].holder(), None);
}

#[tokio::test]
async fn writes_that_are_applied_after_a_cancelled_attempt_are_undone() {
    let world = World::of(3);
    drop(world.acquire().await);
    world.pass(SECOND).await;
    for member in &world.members[1..] {
        member.objects.hold_puts();
    }
    let lock = world.lock().await;
    let waiting = tokio::spawn(async move { lock.acquire().await.map(drop) });
    run_ready_tasks().await;
    assert!(world.members[0].holder().is_some());
    waiting.abort();
    run_ready_tasks().await;
    for member in &world.members[1..] {
        member.objects.release_puts();
    }
    world.pass(10 * SECOND).await;
    for member in &world.members[1..] {
        member.objects.apply_abandoned().await;
    }
    assert_eq!(world.holders(), [None; 3]);
    assert!(world.acquire().await.is_held());
}

/// A wins one member and B another. Each needs the third, and one of them wins it.
#[tokio::test]
async fn loser_of_a_race_for_one_token_gets_a_larger_one() {
    for winner in 0..2 {
        let world = World::of(3);
        drop(world.acquire().await);
        world.pass(SECOND).await;
        let (a, b) = (world.stores().await, world.stores().await);
        let lock = |stores: Vec<Store>| {
            Quorum::new(stores).expect("odd").lock("x").ttl(TTL).store_clock(false)
        };
        let (a, b) = (lock(a), lock(b));
        // Both contenders read before either writes.
        for member in &world.members {
            member.objects.hold_puts();
        }
        let mut tasks = vec![
            tokio::spawn(async move { a.acquire().await.expect("acquires") }),
            tokio::spawn(async move { b.acquire().await.expect("acquires") }),
        ];
        for member in &world.members {
            member.objects.wait_for_held(2).await;
        }
        for member in &world.members {
            member.objects.release_puts();
        }
        let first = loop {
            world.clock.advance(Duration::from_millis(20));
            run_ready_tasks().await;
            if let Some(done) = tasks.iter().position(tokio::task::JoinHandle::is_finished) {
                break tasks.remove(done).await.expect("no panic");
            }
        };
        world.pass(SECOND * (1 + winner)).await;
        assert!(first.is_held() && !tasks[0].is_finished());
        // The loser's entry is undone, and the winner has joined that member.
        world.pass(15 * SECOND).await;
        assert_eq!(world.holders(), [Some(first.token()); 3]);
        let token = first.token();
        first.release().await.expect("releases");
        let second = world.passing(tasks.remove(0)).await.expect("no panic");
        assert!(second.token() > token);
    }
}

// --------------------------------------------------------------------- refused members, and limits

#[tokio::test]
async fn even_numbers_and_repeated_stores_are_refused() {
    let world = World::of(4);
    let error = Quorum::new(world.stores().await).expect_err("four");
    assert_eq!(error.kind(), ErrorKind::InvalidOptions);
    assert!(error.to_string().contains("odd number"), "{error}");
    assert!(Quorum::new([]).is_err());
    let store = world.stores().await.remove(0);
    assert!(Quorum::new([store.clone()]).is_ok());
    let clones = Quorum::new([store.clone(), store.clone(), store]).expect_err("is one store");
    assert_eq!(clones.kind(), ErrorKind::InvalidOptions);
}

#[tokio::test]
#[cfg(unix)]
async fn directory_that_was_opened_twice_is_no_quorum() {
    let test_stores: Vec<_> = (0..2).map(|_| TestStore::on(Backend::File)).collect();
    let (one, other) = (test_stores[0].open().await, test_stores[1].open().await);
    let again = test_stores[0].open().await;
    assert!(Quorum::new([one.clone(), other, again]).is_err());
    let memory = || async { leaselock::open("memory:///").await.expect("opens") };
    let quorum = Quorum::new([one, memory().await, memory().await]).expect("are three stores");
    assert_eq!(quorum.majority(), 2);
    assert_eq!(quorum.urls().count(), 3);
}

#[tokio::test]
async fn maximum_hold_ends_the_lock_at_all_members() {
    let world = World::of(3);
    let lock = world.lock().await.options(options().max_hold(40 * SECOND));
    let guard = world.passing(lock.acquire()).await.expect("acquires");
    world.pass(39 * SECOND).await;
    assert!(guard.is_held());
    world.pass(SECOND).await;
    assert!(!guard.is_held());
    assert_eq!(guard.lost().await, LossReason::MaxHold);
    drop(guard);
    world.pass(SECOND).await;
    assert_eq!(world.holders(), [None; 3]);
}

#[tokio::test]
async fn lease_survives_the_shutdown_of_a_minority_only() {
    let world = World::of(3);
    let stores = world.stores().await;
    let quorum = Quorum::new(stores.clone()).expect("odd");
    let lock = quorum.lock("x").ttl(TTL).store_clock(false);
    let guard = lock.acquire().await.expect("acquires");
    run_ready_tasks().await;
    let report = stores[0].shutdown().await;
    assert_eq!((report.released, report.unconfirmed), (1, 0));
    assert!(guard.is_held());
    world.pass(60 * SECOND).await;
    assert!(guard.is_held());
    assert_eq!(world.holders(), [None, Some(guard.token()), Some(guard.token())]);
    stores[1].shutdown().await;
    assert!(!guard.is_held());
    assert!(guard.lost().now_or_never().is_none(), "it was released, not lost");
    world.pass(5 * SECOND).await;
    let error = world.passing(lock.try_acquire()).await.expect_err("is shut down");
    assert_eq!(error.kind(), ErrorKind::ShutDown);
}

// --------------------------------------------------------------------------- with real concurrency

/// Contends from several tasks for one lock, which protects a counter. No increment may be lost.
async fn assert_mutual_exclusion(stores: Vec<Vec<Store>>, rounds: u64) {
    let (exclusion, counter) = (ExclusionChecker::new(), Arc::new(AtomicU64::new(0)));
    let racers = stores.len() as u64;
    let tasks = stores.into_iter().map(|stores| {
        let (exclusion, counter) = (exclusion.clone(), Arc::clone(&counter));
        tokio::spawn(async move {
            let quorum = Quorum::new(stores).expect("odd");
            for _ in 0..rounds {
                let guard = quorum.lock("contended").acquire().await.expect("acquires");
                let inside = exclusion.enter(guard.token().get());
                let seen = counter.load(Ordering::Relaxed);
                tokio::task::yield_now().await;
                counter.store(seen + 1, Ordering::Relaxed);
                assert!(guard.is_held());
                drop(inside);
                assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
            }
        })
    });
    for task in join_all(tasks.collect::<Vec<_>>()).await {
        task.expect("no task fails");
    }
    assert_eq!(exclusion.assert_clean().entries, racers * rounds);
    assert_eq!(counter.load(Ordering::Relaxed), racers * rounds);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(unix)]
async fn concurrent_holders_are_excluded_in_directories() {
    for members in [1, 3, 5] {
        let test_stores: Vec<_> = (0..members).map(|_| TestStore::on(Backend::File)).collect();
        let open = || join_all(test_stores.iter().map(TestStore::open));
        let stores = join_all((0..4).map(|_| open())).await;
        assert_mutual_exclusion(stores, 5).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_holders_are_excluded_while_members_fail() {
    let lines: Vec<_> = (0..3).map(|_| Bucket::in_memory()).collect();
    let open = || async {
        let stores = lines.iter().map(|line| {
            Store::from_object_store(line.as_store()).check_preconditions(false).open()
        });
        let stores = join_all(stores).await;
        stores.into_iter().map(|store| store.expect("opens")).collect::<Vec<_>>()
    };
    let stores = join_all((0..4).map(|_| open())).await;
    let contending = assert_mutual_exclusion(stores, 8);
    let faults = async {
        for turn in 0.. {
            let line = &lines[turn % 3];
            line.set_line(if turn % 2 == 0 { Line::Down } else { Line::Hanging });
            tokio::time::sleep(Duration::from_millis(60)).await;
            line.set_line(Line::Up);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        () = contending => {}
        () = faults => unreachable!("never ends"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an emulator"]
async fn lock_works_over_different_servers() {
    let kinds = [Backend::Ministack, Backend::Minio, Backend::Azurite];
    let test_stores = kinds.map(TestStore::on);
    let open = || join_all(test_stores.iter().map(TestStore::open));
    assert_mutual_exclusion(join_all((0..3).map(|_| open())).await, 2).await;

    let quorum = Quorum::new(open().await).expect("odd");
    let lock = quorum.lock("x").ttl(SHORT_TTL);
    let guard = lock.acquire().await.expect("acquires");
    tokio::time::sleep(SHORT_TTL).await;
    assert!(guard.is_held());
    let info = lock.inspect().await.expect("reads");
    // A member that has joined late starts its counter later, so the highest token may be above the holder's.
    let token = info.holder.map(|holder| holder.token);
    assert_eq!((info.state, token), (Some(LockState::Held), Some(guard.token())));
    // The loss of a minority does not end the lease, and the member gets a new entry.
    test_stores[1].delete("x.lock").await;
    let entered = async {
        loop {
            let info = lock.inspect().await.expect("reads");
            // MinIO's answer is unclear if the record appears between a read and its listing (hazard H40).
            let holder = info.members[1].answer.as_ref().ok().and_then(|it| it.holders.first());
            if holder.is_some_and(|holder| holder.token == guard.token()) {
                return;
            }
            tokio::time::sleep(SECOND / 10).await;
        }
    };
    tokio::time::timeout(LONG, entered).await.expect("gets a new entry");
    assert!(guard.is_held());
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
}

/// Another holder may have had the second and the third member meanwhile.
#[tokio::test]
async fn h43_new_member_does_not_make_an_overdue_lease_held() {
    let world = World { late_renewals: true, ..World::of(3) };
    world.set(&[(2, Line::Down)]);
    let guard = world.acquire().await;
    world.set(&[(1, Line::Down)]);
    world.pass(2 * TTL).await;
    world.set(&[(2, Line::Up)]);
    world.pass(2 * TTL).await;
    assert!(world.members[2].record().is_some(), "the repair has reached it");
    assert!(!guard.is_held());
    world.set(&[(1, Line::Up)]);
    world.pass(TTL).await;
    assert!(guard.is_held());
}

#[tokio::test]
async fn member_that_joins_later_continues_after_a_pause_too() {
    let world = World { late_renewals: true, ..World::of(3) };
    world.set(&[(2, Line::Down)]);
    let guard = world.acquire().await;
    world.set(&[(2, Line::Up)]);
    world.pass(45 * SECOND).await;
    assert_eq!(world.members[2].holder(), Some(guard.token()));

    // The majority now needs the member that has joined.
    world.set(&[(0, Line::Down)]);
    world.clock.advance(100 * TTL);
    assert!(!guard.is_held());
    assert!(world.passing(is_held_after_pause(&guard)).await);
}
