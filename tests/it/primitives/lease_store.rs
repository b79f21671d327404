//! Leases as plain data: the same locks as everybody's, with the caller's clock and runtime.

use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::executor::block_on;
use futures::future::{Either, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, TryStreamExt};
use leaselock::clock::Clock;
use leaselock::conditional_store::{ConditionalStore, StoredObject};
use leaselock::inspect::LockState;
use leaselock::internals::protocol::expiry::takeover_delay;
use leaselock::internals::record::Record;
use leaselock::lease_store::{LeaseGrant, LeaseRequest, LeaseStore};
use leaselock::{Break, ErrorKind, LossReason, Payload, ReleaseOutcome, Store, TaskRuntime};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::ManualClock;
use leaselock_test_support::loss::loss_of;
use leaselock_test_support::on_every_store;
use leaselock_test_support::test_store::TestStore;
use object_store::{ObjectStore, ObjectStoreExt};
use proptest::collection::vec;
use proptest::prelude::*;

#[allow(dead_code, reason = "a program")]
#[path = "../../../examples/conditional_store.rs"]
mod example;

const TTL: Duration = Duration::from_secs(30);
const TICK: Duration = Duration::from_millis(1);

on_every_store!(
    leases_and_locks_exclude_each_other,
    crashed_lock_is_replaced_by_a_lease,
    abandoned_lease_is_replaced_by_a_lock,
    fence_refuses_a_late_save,
    readers_share_a_lock_that_a_writer_holds_alone,
);

/// One process, which has its own clock.
fn process(objects: Arc<dyn ObjectStore>, prefix: &str, clock: &ManualClock) -> LeaseStore {
    let clock = clock.clone();
    LeaseStore::with_clock(objects, prefix, move || clock.now())
}

fn on(test_store: &TestStore, clock: &ManualClock) -> LeaseStore {
    process(test_store.object_store(), test_store.path("").as_ref(), clock)
}

fn request() -> LeaseRequest {
    LeaseRequest::lock("x").ttl(TTL).owner("engine")
}

async fn try_acquire(leases: &LeaseStore) -> Option<LeaseGrant> {
    leases.acquire(&request()).await.acquired()
}

async fn leases_and_locks_exclude_each_other(test_store: TestStore) {
    let leases = on(&test_store, &ManualClock::new());
    let store = test_store.open().await;
    let lock = store.lock("x").ttl(TTL);

    let lease = try_acquire(&leases).await.expect("is free");
    let info = lock.try_acquire().await.expect_busy();
    assert_eq!((info.holders[0].token, &*info.holders[0].owner.label), (lease.token(), "engine"));
    leases.renew(&lease).await.expect("renews");
    assert_eq!(lock.inspect().await.expect("reads").holders[0].renewals, 1);
    leases.release(&lease).await.expect("releases");

    let guard = lock.try_acquire().await.expect("is free");
    assert!(guard.token() > lease.token());
    assert!(try_acquire(&leases).await.is_none());
    let info = leases.current("x").await.expect("reads");
    assert_eq!((info.state, info.holders[0].token), (LockState::Held, guard.token()));
    assert_eq!(leases.renew(&lease).await.expect_err("is lost").kind(), ErrorKind::Lost);
    let token = guard.token();
    guard.release().await.expect("releases");
    assert!(try_acquire(&leases).await.expect("is free").token() > token);
}

async fn crashed_lock_is_replaced_by_a_lease(test_store: TestStore) {
    let lock = test_store.open().await.lock("x").ttl(TTL).auto_renew(false);
    let crashed = lock.acquire().await.expect("is free");
    let (clock, token) = (ManualClock::new(), crashed.token());
    std::mem::forget(crashed);
    let leases = on(&test_store, &clock);
    assert!(try_acquire(&leases).await.is_none());
    clock.advance(takeover_delay(TTL) - TICK);
    assert!(try_acquire(&leases).await.is_none());
    clock.advance(TICK);
    assert!(try_acquire(&leases).await.expect("has expired").token() > token);
}

async fn abandoned_lease_is_replaced_by_a_lock(test_store: TestStore) {
    let clock = ManualClock::new();
    let lease = try_acquire(&on(&test_store, &clock)).await.expect("is free");
    let builder = test_store.builder().clock(Arc::new(clock.clone()));
    let store = builder.runtime(TaskRuntime::Current).open().await.expect("opens");
    let lock = store.lock("x").ttl(TTL).store_clock(false);
    assert!(lock.try_acquire().await.is_busy());
    clock.advance(takeover_delay(TTL) - TICK);
    assert!(lease.remaining(clock.now()).is_zero());
    assert!(lock.try_acquire().await.is_busy());
    clock.advance(TICK);
    let guard = lock.try_acquire().await.expect("has expired");
    assert!(guard.token() > lease.token());
}

#[tokio::test]
async fn crashed_holder_under_a_session_is_replaced_by_a_lease() {
    let (store, clock) = (Bucket::in_memory(), ManualClock::new());
    // Nothing renews its session, because its clock stands still.
    let dead = ManualClock::new().process(store.as_store()).open().await.expect("opens");
    let session = dead.session().ttl(TTL).open().await.expect("opens");
    let guard = session.lock("x").acquire().await.expect("is free");
    let leases = process(store.as_store(), "", &clock);
    assert!(leases.current("x").await.expect("reads").holders[0].session.is_some());
    assert!(try_acquire(&leases).await.is_none());
    clock.advance(takeover_delay(TTL));
    assert!(try_acquire(&leases).await.expect("has expired").token() > guard.token());
}

/// A lease store ignores the queue, but has to respect an entry that was made from a ticket.
#[tokio::test]
async fn leases_and_waiters_in_the_queue_follow_each_other() {
    let (store, clock, leases) = world();
    let lease = try_acquire(&leases).await.expect("is free");
    let mut waiters = Vec::new();
    for _ in 0..2 {
        let lock = clock.process(store.as_store()).open().await.expect("opens").lock("x").fair();
        waiters.push(tokio::spawn(async move { lock.acquire().await }));
        clock.pass(TICK).await;
    }

    leases.release(&lease).await.expect("releases");
    let guard = clock.passing(waiters.remove(0)).await.expect("no panic").expect("acquires");
    assert!(guard.token() > lease.token());
    guard.release().await.expect("releases");
    assert!(record_of(&store).holders[0].ticket.is_some());
    assert!(try_acquire(&leases).await.is_none());

    waiters[0].abort();
    clock.pass(TICK).await;
    assert!(try_acquire(&leases).await.is_some(), "the ticket has gone");
}

#[test]
fn each_call_recognises_its_write_without_the_stores_answer() {
    use FailKind::{AfterAlreadyExists, AfterGeneric, AfterPrecondition};
    for kind in [AfterAlreadyExists, AfterGeneric, AfterPrecondition] {
        let store = Bucket::in_memory().ignoring(".leaselock");
        let leases = process(store.as_store(), "", &ManualClock::new());
        store.fail_next_puts(1, kind);
        let lease = block_on(try_acquire(&leases)).expect("is free");
        store.fail_next_puts(1, kind);
        block_on(leases.renew(&lease)).expect("renews");
        store.fail_next_puts(1, kind);
        block_on(leases.release(&lease)).expect("releases");
        assert_eq!(store.counts().writes(), 3, "one write each");
    }
}

#[test]
fn lease_is_measured_from_before_its_write() {
    let (store, clock) = (Bucket::in_memory().ignoring(".leaselock"), ManualClock::new());
    let leases = process(store.as_store(), "", &clock);
    let (late, slow) = (Duration::from_secs(5), clock.clone());
    store.on_put(move |_, _, _| slow.advance(late));
    let lease = block_on(try_acquire(&leases)).expect("is free");
    assert_eq!(lease.remaining(clock.now()), TTL * 9 / 10 - late);
    block_on(leases.renew(&lease)).expect("renews");
    assert_eq!(lease.remaining(clock.now()), TTL * 9 / 10 - late);
}

/// A writer recognises its write by the nonce (hazard H1).
#[test]
fn each_write_has_a_new_nonce() {
    let (store, clock) = (Bucket::in_memory().ignoring(".leaselock"), ManualClock::new());
    let (written, nonces) = std::sync::mpsc::channel();
    store.on_put(move |_, _, body| {
        written.send(Record::decode(body).expect("is a record").nonce).expect("is received");
    });
    let leases = process(store.as_store(), "", &clock);
    let lease = block_on(try_acquire(&leases)).expect("is free");
    block_on(leases.renew(&lease)).expect("renews");
    block_on(leases.release(&lease)).expect("releases");
    assert_eq!(nonces.try_iter().collect::<HashSet<_>>().len(), 3);
}

#[test]
fn next_call_resolves_an_unconfirmed_write() {
    for kind in [FailKind::BeforeGeneric, FailKind::AfterGeneric] {
        let store = Bucket::in_memory().ignoring(".leaselock");
        let (clock, silent) = (ManualClock::new(), store.clone());
        let leases = process(store.as_store(), "", &clock);
        // The store is gone from the write on.
        store.on_put(move |_, _, _| silent.fail_gets(true));
        let fail = || store.fail_next_puts(1, kind);
        let unconfirmed = |result: leaselock::Result<()>| {
            assert_eq!(result.unwrap_err().kind(), ErrorKind::Unconfirmed, "{kind:?}");
            store.fail_gets(false);
        };

        fail();
        unconfirmed(block_on(leases.acquire(&request())).map(drop));
        clock.advance(TTL);
        let lease = block_on(try_acquire(&leases)).expect("its own");
        store.fail_gets(false);
        assert_eq!(lease.remaining(clock.now()), TTL * 9 / 10);

        clock.advance(TTL / 3);
        for _ in 0..2 {
            fail();
            unconfirmed(block_on(leases.renew(&lease)));
            assert_eq!(lease.remaining(clock.now()), TTL * 9 / 10 - TTL / 3);
        }
        // The lease survives a restart of the process.
        let json = serde_json::to_string(&lease).expect("is data");
        let lease: LeaseGrant = serde_json::from_str(&json).expect("is data");
        block_on(leases.renew(&lease)).expect("is no clone");
        store.fail_gets(false);

        fail();
        unconfirmed(block_on(leases.release(&lease)).map(drop));
        block_on(leases.release(&lease)).expect("releases");
    }
}

#[tokio::test]
async fn late_write_of_a_dropped_call_belongs_to_the_next_call() {
    let store = Bucket::in_memory().ignoring(".leaselock");
    let leases = process(store.as_store(), "", &ManualClock::new());
    store.hold_puts();
    assert!(leases.acquire(&request()).now_or_never().is_none(), "the write is held");
    store.release_puts();
    assert!(store.apply_abandoned().await.remove(0).is_ok());
    let lease = try_acquire(&leases).await.expect("its own");
    // The next call has another identity.
    assert!(try_acquire(&leases).await.is_none());
    leases.release(&lease).await.expect("releases");
}

#[test]
fn copy_of_a_lease_is_lost_at_its_next_renewal() {
    let leases = process(Bucket::in_memory().as_store(), "", &ManualClock::new());
    let lease = block_on(try_acquire(&leases)).expect("is free");
    let copy = serde_json::to_value(&lease).and_then(serde_json::from_value).expect("is data");
    block_on(leases.renew(&lease)).expect("renews");
    assert_eq!(block_on(leases.renew(&copy)).unwrap_err().kind(), ErrorKind::Lost);
    block_on(leases.renew(&lease)).expect("renews");
}

#[tokio::test]
async fn whole_library_works_on_a_conditional_store() {
    example::main().expect("takes turns");
    let objects = example::Table::default().into_object_store();
    let store = Store::from_object_store(objects).prefix("locks").open().await.expect("opens");
    let guard = store.lock("a/b").fair().acquire().await.expect("is free");
    let names: Vec<_> = store
        .listing("a/")
        .names()
        .map_ok(|listed| listed.name)
        .try_collect()
        .await
        .expect("lists");
    assert_eq!(names, ["a/b"]);
    guard.release().await.expect("releases");
    assert!(store.diagnose().await.expect("answers").is_fit());
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Acquire,
    Renew,
    Release,
}

proptest! {
    /// Any process may do anything at any time, and the store may lose any answer.
    #[test]
    fn at_most_one_process_trusts_its_lease(
        steps in vec(
            (
                0..3_usize,
                prop_oneof![Just(Step::Acquire), Just(Step::Renew), Just(Step::Release)],
                prop_oneof![Just(0), 1..40_000_u64],
                proptest::option::of(prop_oneof![
                    Just(FailKind::BeforeGeneric),
                    Just(FailKind::AfterGeneric),
                    Just(FailKind::AfterPrecondition),
                ]),
                any::<bool>(),
            ),
            1..40,
        )
    ) {
        let (store, clock) = (Bucket::in_memory().ignoring(".leaselock"), ManualClock::new());
        let processes = [(); 3].map(|()| process(store.as_store(), "", &clock));
        let mut leases: [Option<LeaseGrant>; 3] = [const { None }; 3];
        let mut highest = None;
        for (index, step, pause, failure, silent) in steps {
            clock.advance(Duration::from_millis(pause));
            let (process, held) = (&processes[index], &mut leases[index]);
            store.fail_next_puts(failure.is_some().into(), failure.unwrap_or(FailKind::AfterGeneric));
            let (gets, slow) = (store.clone(), clock.clone());
            store.on_put(move |_, _, _| {
                slow.advance(Duration::from_millis(pause / 4));
                gets.fail_gets(silent);
            });
            match (step, held.as_ref()) {
                (Step::Acquire, None) => {
                    if let Ok(lease) = block_on(process.acquire(&request())) {
                        prop_assert!(Some(lease.token()) > highest, "tokens rise");
                        highest = Some(lease.token());
                        *held = Some(lease);
                    }
                }
                (Step::Renew, Some(lease)) => {
                    let lost = block_on(process.renew(lease)).is_err_and(|error| error.kind() == ErrorKind::Lost);
                    if lost {
                        *held = None;
                    }
                }
                (Step::Release, Some(lease)) => {
                    let _ = block_on(process.release(lease));
                    *held = None;
                }
                _ => {}
            }
            store.fail_gets(false);
            let trusting = leases.iter().flatten().filter(|lease| !lease.remaining(clock.now()).is_zero());
            prop_assert!(trusting.count() <= 1, "{leases:?}");
        }
    }
}

#[test]
fn throttled_store_makes_no_call_wait_for_a_timer() {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    let leases = process(objects.as_store(), "", &clock);
    let lease = block_on(try_acquire(&leases)).expect("is free");
    objects.limit_writes(&clock, Duration::from_secs(1));
    let renewals = (0..200).map(|_| {
        clock.advance(TICK * 50);
        leases.renew(&lease).now_or_never().expect("does not wait")
    });
    assert!((5..20).contains(&renewals.flatten().count()));
}

/// A store in memory, and one process on it.
fn world() -> (Bucket, ManualClock, LeaseStore) {
    let (store, clock) = (Bucket::in_memory().ignoring(".leaselock"), ManualClock::new());
    let leases = process(store.as_store(), "", &clock);
    (store, clock, leases)
}

/// The result of a call that needs no runtime, thread or timer.
#[track_caller]
fn at_once<T>(call: impl Future<Output = T> + Send) -> T {
    call.now_or_never().expect("does not wait")
}

#[track_caller]
fn error_of<T: std::fmt::Debug>(
    call: impl Future<Output = leaselock::Result<T>> + Send,
) -> ErrorKind {
    at_once(call).expect_err("fails").kind()
}

async fn fence_refuses_a_late_save(test_store: TestStore) {
    late_save(test_store.object_store(), test_store.path("").as_ref()).await;
}

#[test]
fn fence_works_on_a_conditional_store_without_a_runtime() {
    at_once(late_save(example::Table::default().into_object_store(), "locks"));
}

async fn late_save(objects: Arc<dyn ObjectStore>, prefix: &str) {
    let clock = ManualClock::new();
    let [first, second] = [(); 2].map(|()| process(objects.clone(), prefix, &clock));
    let frozen = try_acquire(&first).await.expect("is free");
    let fence = frozen.fence(&first.objects());
    let mut late = fence.claim("state").await.expect("claims");
    late.put("first").await.expect("saves");
    first.confirm(&frozen).await.expect("is in the record");

    assert!(try_acquire(&second).await.is_none());
    clock.advance(takeover_delay(TTL));
    let next = try_acquire(&second).await.expect("has expired");
    let mut state = next.fence(&second.objects()).claim("state").await.expect("claims");
    assert_eq!(state.bytes().expect("exists"), "first");
    let fenced = ErrorKind::Fenced { by_token: next.token() };
    assert_eq!(late.put("late").await.expect_err("is late").kind(), fenced);
    assert_eq!(fence.claim("state").await.expect_err("is late").kind(), fenced);
    state.put("second").await.expect("saves");

    assert_eq!(first.confirm(&frozen).await.expect_err("is lost").kind(), ErrorKind::Lost);
    let lost = LossReason::TakenOver { by: Some(next.token()) };
    assert_eq!(loss_of(first.release(&frozen).await), lost);
    assert_eq!(second.release(&next).await.expect("releases"), ReleaseOutcome::Released);
}

#[test]
fn fence_waits_for_no_timer_after_failures_throttling_or_its_own_write() {
    let (store, clock, leases) = world();
    let fence = at_once(try_acquire(&leases)).expect("is free").fence(&leases.objects());
    let mut state = at_once(fence.claim("state")).expect("claims");
    store.fail_gets(true);
    store.fail_next_puts(1, FailKind::AfterGeneric);
    assert_eq!(error_of(state.put("one")), ErrorKind::Unconfirmed);
    store.fail_gets(false);
    at_once(state.put("two")).expect("replaces its own write");
    store.limit_writes(&clock, Duration::from_secs(1));
    let saves = (0..200).map(|_| {
        clock.advance(TICK * 50);
        at_once(state.put("three"))
    });
    assert!((5..20).contains(&saves.flatten().count()));
}

/// A store that keeps no metadata. With a text, its writes fail.
#[derive(Default)]
struct Faulty(example::Table, Option<&'static str>);

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("{0}")]
struct ClientError(&'static str);

type Reply<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

impl ConditionalStore for Faulty {
    async fn read(&self, key: &str) -> Reply<Option<StoredObject>> {
        self.0.read(key).await
    }

    async fn write(
        &self,
        key: &str,
        expected: Option<&str>,
        body: bytes::Bytes,
        _: HashMap<String, String>,
    ) -> Reply<Option<String>> {
        match self.1 {
            Some(text) => Err(ClientError(text).into()),
            None => self.0.write(key, expected, body, HashMap::new()).await,
        }
    }

    async fn delete(&self, key: &str) -> Reply<()> {
        self.0.delete(key).await
    }

    async fn list(&self, prefix: &str) -> Reply<Vec<String>> {
        self.0.list(prefix).await
    }
}

#[test]
fn fence_refuses_a_store_without_metadata() {
    let leases = LeaseStore::new(Faulty::default().into_object_store(), "");
    let lease = at_once(try_acquire(&leases)).expect("locks need none");
    assert_eq!(error_of(lease.fence(&leases.objects()).claim("state")), ErrorKind::UnfitStore);
}

#[test]
fn error_of_the_stores_client_is_found_by_its_type() {
    for text in ["no route", "<Code>ExpiredToken</Code><Message>It has expired.</Message>"] {
        let leases =
            LeaseStore::new(Faulty(Default::default(), Some(text)).into_object_store(), "");
        let of_check = at_once(leases.objects().put_new("state", "")).expect_err("fails");
        for error in [at_once(leases.acquire(&request())).expect_err("fails"), of_check] {
            assert_eq!(error.find(), Some(&ClientError(text)), "{error:?}");
            assert!(error.find::<std::fmt::Error>().is_none());
            assert!(!format!("{error:#}").contains("<Code>"), "{error:?}");
        }
    }
}

async fn readers_share_a_lock_that_a_writer_holds_alone(test_store: TestStore) {
    let clock = ManualClock::new();
    let leases = on(&test_store, &clock);
    let (backup, prune) = (LeaseRequest::read("x"), LeaseRequest::write("x"));
    let acquire = async |request| leases.acquire(request).await.acquired();
    let crashed = acquire(&backup).await.expect("is free");
    let live = acquire(&backup).await.expect("is shared");
    let rwlock = test_store.open().await.rwlock("x");
    rwlock.reader().acquire().await.expect("is shared").release().await.expect("releases");
    assert!(rwlock.writer().try_acquire().await.is_busy());
    for _ in 0..4 {
        clock.advance(TTL / 3);
        leases.renew(&live).await.expect("renews");
        assert!(acquire(&prune).await.is_none());
    }
    leases.release(&live).await.expect("releases");
    assert!(acquire(&prune).await.expect("the other has expired").token() > live.token());
    assert_eq!(leases.renew(&crashed).await.expect_err("is lost").kind(), ErrorKind::Lost);
    assert!(acquire(&backup).await.is_none());
    assert!(rwlock.reader().try_acquire().await.is_busy());
    assert_eq!(
        leases.acquire(&request()).await.expect_err("is no lock").kind(),
        ErrorKind::WrongKind
    );
}

#[test]
fn only_a_request_with_an_equal_config_continues_a_dropped_acquisition() {
    let (store, _, leases) = world();
    let read = LeaseRequest::read("x");
    store.hold_put_answers();
    assert!(leases.acquire(&read).now_or_never().is_none(), "the answer is held");
    store.release_puts();
    let acquire = |request| at_once(leases.acquire(&request)).acquired();
    assert!(acquire(LeaseRequest::write("x")).is_none(), "the entry is a reader's");
    let longer = acquire(read.clone().ttl(TTL * 2)).expect("is shared");
    assert!(acquire(read).expect("its own").token() < longer.token());
}

#[test]
fn lease_has_its_own_label_note_and_payload() {
    let (_, clock, leases) = world();
    let payload = Payload::from_serialize(&[1, 2]).expect("is small");
    let request = request().owner("ada").note("apply").payload(payload.clone());
    let lease = at_once(leases.acquire(&request)).expect("is free");
    let info = at_once(leases.current("x")).expect("reads");
    let holder = &info.holders[0];
    assert_eq!((&*holder.owner.label, holder.owner.note.as_deref()), ("ada", Some("apply")));
    assert_eq!((holder.id, info.payload.clone()), (lease.holder(), Some(payload)));
    assert_eq!(lease.deadline(), std::time::SystemTime::from(clock.now().wall) + TTL * 9 / 10);
}

#[test]
fn new_process_takes_over_at_its_first_call() {
    let (store, clock) = (Bucket::in_memory(), ManualClock::new());
    store.stamp_by(&clock);
    let run = || at_once(try_acquire(&process(store.as_store(), "", &clock)));
    assert!(run().is_some() && run().is_none());
    clock.advance(TTL * 2);
    assert!(run().is_some());
}

#[test]
fn broken_lease_blocks_others_until_its_holder_has_stopped() {
    let (store, clock, leases) = world();
    let operator = process(store.as_store(), "", &clock);
    let lease = at_once(try_acquire(&leases)).expect("is free");
    let order = Break::expecting(lease.token());
    at_once(operator.break_lease("x", order.clone())).expect("breaks");
    assert!(at_once(try_acquire(&operator)).is_none());
    assert_eq!(error_of(leases.confirm(&lease)), ErrorKind::Lost);
    assert!(lease.remaining(clock.now()).is_zero());
    assert!(matches!(loss_of(at_once(leases.release(&lease))), LossReason::Broken { .. }));

    let found = at_once(try_acquire(&leases)).expect("is free").token();
    assert_eq!(error_of(operator.break_lease("x", order)), ErrorKind::TokenMismatch { found });
    at_once(operator.break_lease("x", Break::expecting(found).now())).expect("breaks");
    assert!(at_once(try_acquire(&operator)).is_some());
}

#[test]
fn repair_replaces_a_foreign_record_but_never_a_valid_one() {
    let (store, _, leases) = world();
    let plant = |text: String| at_once(store.put(&"x.lock".into(), text.into())).expect("writes");
    let repair = || leases.break_lease("x", Break::unreadable());
    let mut newer: serde_json::Value =
        serde_json::from_str(include_str!("../format/golden/held.json")).expect("is JSON");
    newer["format"] = 99.into();
    plant(newer.to_string());
    assert_eq!(error_of(repair()), ErrorKind::UnreadableRecord);

    plant(r#"{"id": "7", "operation": "apply"}"#.to_owned());
    assert_eq!(error_of(leases.acquire(&request())), ErrorKind::UnreadableRecord);
    store.hold_puts();
    let mut slow = pin!(repair());
    assert!((&mut slow).now_or_never().is_none(), "its write is held");
    store.release_puts();
    assert!(at_once(repair()).expect("repairs").repaired);
    let lease = at_once(try_acquire(&leases)).expect("is free");
    assert!(!at_once(slow).expect("is answered").repaired);
    at_once(leases.confirm(&lease)).expect("is untouched");
}

#[test]
fn calls_on_a_shared_lease_overtake_a_slow_renewal() {
    for hold in [Bucket::hold_puts, Bucket::hold_put_answers] {
        let (store, clock, leases) = world();
        let lease = at_once(try_acquire(&leases)).expect("is free");
        let slow_renewal = || {
            hold(&store);
            let mut renewal = leases.renew(&lease).boxed();
            assert!((&mut renewal).now_or_never().is_none());
            store.release_puts();
            renewal
        };
        let slow = slow_renewal();
        clock.advance(TTL / 3);
        at_once(leases.confirm(&lease)).expect("is no clone");
        at_once(leases.renew(&lease)).expect("is no clone");
        at_once(slow).expect("is no clone");
        assert_eq!(lease.remaining(clock.now()), TTL * 9 / 10);

        let slow = slow_renewal();
        assert_eq!(at_once(leases.release(&lease)).expect("releases"), ReleaseOutcome::Released);
        assert_eq!(error_of(slow), ErrorKind::Lost);
        assert!(lease.remaining(clock.now()).is_zero());
        assert!(at_once(try_acquire(&leases)).is_some());
    }
}

/// Keeps a lease for up to 100 s, and calls `at` each second. Returns the second of the end, and the result.
fn kept(
    at: impl Fn(u32, &Bucket, &LeaseStore, &LeaseGrant),
) -> Option<(u32, leaselock::Result<()>)> {
    let (store, clock, leases) = world();
    let lease = at_once(try_acquire(&leases)).expect("is free");
    let mut keep =
        leases.keep(&lease, |time| clock.sleep_until(clock.now().boot.plus(time))).boxed();
    (0..100).find_map(|second| {
        at(second, &store, &leases, &lease);
        let end = (&mut keep).now_or_never();
        clock.advance(Duration::from_secs(1));
        Some(second).zip(end)
    })
}

#[test]
fn keep_renews_through_failures_and_requests_that_hang() {
    let end = kept(|second, store, _, _| match second {
        35 => assert_eq!(store.counts().writes(), 4, "one renewal in 10 s"),
        36 | 55 => store.fail_gets(second == 36),
        60 => store.hold_puts(),
        80 => {
            assert_eq!(store.abandoned(), 2, "each times out after 5 s");
            store.release_puts();
        }
        _ => {}
    });
    assert!(end.is_none(), "{end:?}");
}

#[test]
fn keep_ends_at_the_deadline_a_break_or_the_release() {
    let (second, end) = kept(|_, store, _, _| store.hold_puts()).expect("ends");
    assert_eq!((second, end.expect_err("is lost").kind()), (27, ErrorKind::Lost));

    let (second, end) = kept(|_, store, _, _| store.fail_gets(true)).expect("ends");
    assert!(second == 27 && end.expect_err("is lost").find::<object_store::Error>().is_some());

    let order = || Break::force().reason("stuck");
    let (second, end) =
        kept(|_, _, leases, _| drop(at_once(leases.break_lease("x", order())))).expect("ends");
    assert!(second == 10 && end.expect_err("is lost").to_string().contains("stuck"));

    let end = kept(|second, _, leases, lease| {
        if second == 3 {
            at_once(leases.release(lease)).expect("releases");
        }
    });
    assert!(matches!(end, Some((3, Ok(())))), "{end:?}");
}

#[tokio::test]
async fn keep_gives_the_read_and_the_write_of_a_renewal_their_own_time() {
    for (ttl, round_trip) in [(TTL, 3400 * TICK), (TTL / 6, 600 * TICK)] {
        let (store, clock, leases) = world();
        let lease = leases.acquire(&request().ttl(ttl)).await.expect("is free");
        store.answer_after(&clock, round_trip);
        let sleep = |time| clock.sleep_until(clock.now().boot.plus(time));

        let keeping = select(leases.keep(&lease, sleep).boxed(), sleep(3 * ttl));
        let end = clock.passing(keeping).await;

        assert!(matches!(end, Either::Right(_)), "the lease of {ttl:?} has ended");
    }
}

#[test]
fn keep_reports_a_suspend_before_its_timer_fires() {
    let (_store, clock, leases) = world();
    let lease = at_once(try_acquire(&leases)).expect("is free");
    let mut keep = leases.keep(&lease, |_| std::future::pending::<()>()).boxed();
    assert!((&mut keep).now_or_never().is_none());

    clock.advance(TTL);

    assert_eq!(loss_of(keep.now_or_never().expect("has ended")), LossReason::Expired);
}

#[test]
fn only_a_renewal_revives_an_expired_lease() {
    let (_store, clock, leases) = world();
    let lease = at_once(try_acquire(&leases)).expect("is free");
    clock.move_wall(40_000_000);
    assert!(lease.remaining(clock.now()).is_zero());

    clock.move_wall(-20_000_000);
    assert!(lease.remaining(clock.now()).is_zero());

    clock.advance(TICK);
    at_once(leases.renew(&lease)).expect("nobody came in between");
    assert_eq!(lease.remaining(clock.now()), TTL / 10 * 9);
}

#[test]
fn acquisition_whose_answer_comes_after_the_ttl_grants_nothing() {
    let (store, clock, leases) = world();
    let first = at_once(try_acquire(&leases)).expect("is free");
    at_once(leases.release(&first)).expect("releases");
    store.hold_put_answers();
    let request = request();
    let mut slow = leases.acquire(&request).boxed();
    assert!((&mut slow).now_or_never().is_none(), "the answer is held");

    clock.advance(TTL);
    store.release_puts();

    assert_eq!(error_of(slow), ErrorKind::Unconfirmed);
    let lease = at_once(try_acquire(&leases)).expect("continues with its own entry");
    assert_eq!(lease.token().get(), first.token().get() + 1);
    assert_eq!(lease.remaining(clock.now()), TTL * 9 / 10);
}

fn record_of(store: &Bucket) -> Record {
    let object = at_once(store.get(&"x.lock".into())).expect("is there");
    Record::decode(&at_once(object.bytes()).expect("is read")).expect("is a record")
}

/// Drops an acquisition during its write, which is then applied. The next call would continue it.
fn apply_dropped_acquisition(store: &Bucket, leases: &LeaseStore) {
    store.hold_puts();
    assert!(leases.acquire(&request()).now_or_never().is_none(), "the write is held");
    store.release_puts();
    assert!(at_once(store.apply_abandoned()).remove(0).is_ok());
}

#[test]
fn dropped_call_is_not_continued_after_a_break_of_its_entry() {
    let (store, clock, leases) = world();
    apply_dropped_acquisition(&store, &leases);
    let operator = process(store.as_store(), "", &clock);
    let outcome = at_once(operator.break_lease("x", Break::force())).expect("breaks");
    assert_eq!(outcome.pending, Some(TTL));

    assert!(at_once(try_acquire(&leases)).is_none(), "the broken entry was claimed");
}

#[test]
fn dropped_call_is_not_continued_after_the_end_of_its_entry() {
    // Sixteen later holds push the entry out of the history.
    for later_holds in [0, 16] {
        let (store, clock, leases) = world();
        apply_dropped_acquisition(&store, &leases);
        let ended = record_of(&store).holders[0].id;
        let other = process(store.as_store(), "", &clock);
        at_once(other.break_lease("x", Break::force().now())).expect("breaks");
        for _ in 0..later_holds {
            let lease = at_once(try_acquire(&other)).expect("is free");
            at_once(other.release(&lease)).expect("releases");
        }

        let lease = at_once(try_acquire(&leases)).expect("is free");
        assert_ne!(lease.holder(), ended, "an entry that has left the record came back");
    }
}

fn start_reading(leases: &LeaseStore) -> LeaseGrant {
    at_once(leases.acquire(&LeaseRequest::read("x"))).expect("shares")
}

/// Runs `call` while the renewal of another reader overtakes its first write. Returns its numbers of reads and writes.
fn requests_when_overtaken<T>(
    own: &Bucket,
    overtake: impl FnOnce(),
    call: impl Future<Output = leaselock::Result<T>> + Send,
) -> (u64, u64) {
    own.reset();
    own.hold_puts();
    let mut call = pin!(call);
    assert!((&mut call).now_or_never().is_none(), "the write is held");
    overtake();
    own.release_puts();
    at_once(call).expect("succeeds at the second attempt");
    (own.counts().reads(), own.counts().writes())
}

#[test]
fn call_that_is_overtaken_decides_again_without_another_read() {
    let (store, clock, others) = world();
    let other = start_reading(&others);
    let own = Bucket::new(store.as_store()).ignoring(".leaselock");
    let leases = process(own.as_store(), "", &clock);
    let lease = start_reading(&leases);
    let overtake = || at_once(others.renew(&other)).expect("renews");

    // The second read is the one that finds out what became of the refused write.
    assert_eq!(requests_when_overtaken(&own, overtake, leases.renew(&lease)), (2, 2));
    assert_eq!(requests_when_overtaken(&own, overtake, leases.release(&lease)), (2, 2));
    let request = LeaseRequest::read("x");
    assert_eq!(requests_when_overtaken(&own, overtake, leases.acquire(&request)), (2, 2));
}

/// The documented limit: one round trip for each reader fits into a quarter of the TTL.
#[test]
#[ignore = "slow"]
fn readers_at_the_limit_keep_their_leases_with_few_requests() {
    const TIME: Duration = Duration::from_secs(90);
    const READERS: u64 = 37;
    let (store, clock, _) = world();
    let mut processes = Vec::new();
    for number in 0..READERS {
        let own = Bucket::new(store.as_store()).ignoring(".leaselock");
        let leases = process(own.as_store(), "", &clock);
        let lease = start_reading(&leases);
        own.answer_after(&clock, Duration::from_millis(180 + number % 3 * 20));
        processes.push((leases, lease));
    }

    // All of them have acquired at the same moment, so their first renewals collide.
    store.reset();
    let sleep = |time| clock.sleep_until(clock.now().boot.plus(time));
    let mut keeping: FuturesUnordered<_> =
        processes.iter().map(|(leases, lease)| leases.keep(lease, sleep)).collect();
    let end = clock.now().boot.plus(TIME);
    let mut lost = 0;
    while clock.now().boot < end {
        while let Some(Some(_)) = keeping.next().now_or_never() {
            lost += 1;
        }
        clock.advance(TICK * 10);
    }

    let without_conflicts = READERS * 2 * TIME.as_secs() / (TTL / 3).as_secs();
    let requests = store.counts().total();
    println!("{lost} leases lost, {requests} requests, {without_conflicts} without conflicts");
    assert_eq!(lost, 0);
    assert!(requests <= without_conflicts * 3, "{requests} requests");
}
