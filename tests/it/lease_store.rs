//! Leases as plain data: the same locks as everybody's, with the caller's clock and runtime.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::executor::block_on;
use leaselock::clock::Clock;
use leaselock::protocol::expiry::contender_wait;
use leaselock::{
    Attempt, ConditionalStore, ErrorKind, LeaseGrant, LeaseStore, LockState, Store, TaskRuntime,
};
use leaselock_test_support::clock::{ManualClock, eventually_async};
use leaselock_test_support::counting::{CountingStore, FailKind};
use leaselock_test_support::on_every_store;
use leaselock_test_support::test_store::TestStore;
use object_store::ObjectStore;
use proptest::collection::vec;
use proptest::prelude::*;

#[allow(dead_code, reason = "a program")]
#[path = "../../examples/lease_store.rs"]
mod example;

const TTL: Duration = Duration::from_secs(30);
const TICK: Duration = Duration::from_millis(1);

on_every_store!(
    leases_and_locks_exclude_each_other,
    crashed_lock_is_replaced_by_a_lease,
    abandoned_lease_is_replaced_by_a_lock,
);

/// One process, which has its own clock.
fn process(objects: Arc<dyn ObjectStore>, prefix: &str, clock: &ManualClock) -> LeaseStore {
    let clock = clock.clone();
    LeaseStore::new(objects, prefix, move || clock.now()).expect("opens")
}

fn on(test_store: &TestStore, clock: &ManualClock) -> LeaseStore {
    process(test_store.object_store(), test_store.path("").as_ref(), clock)
}

async fn try_acquire(leases: &LeaseStore) -> Option<LeaseGrant> {
    leases.acquire("x", TTL).await.expect("is answered").acquired()
}

async fn leases_and_locks_exclude_each_other(test_store: TestStore) {
    let leases = on(&test_store, &ManualClock::new()).owner("engine");
    let store = test_store.open().await;
    let lock = store.lock("x").ttl(TTL);

    let mut lease = try_acquire(&leases).await.expect("is free");
    let Attempt::Held(info) = lock.try_acquire().await.expect("is answered") else {
        panic!("two holders")
    };
    assert_eq!((info.holders[0].token, &*info.holders[0].owner.label), (lease.token(), "engine"));
    leases.renew(&mut lease).await.expect("renews");
    assert_eq!(lock.inspect().await.expect("reads").holders[0].renewals, 1);
    leases.release(&lease).await.expect("releases");

    let guard = lock.try_acquire().await.expect("is answered").acquired().expect("is free");
    assert!(guard.token() > lease.token());
    assert!(try_acquire(&leases).await.is_none());
    let info = leases.current("x").await.expect("reads");
    assert_eq!((info.state, info.holders[0].token), (LockState::Held, guard.token()));
    assert_eq!(leases.renew(&mut lease).await.expect_err("is lost").kind(), ErrorKind::Lost);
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
    clock.advance(contender_wait(TTL) - TICK);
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
    assert!(lock.try_acquire().await.expect("is answered").acquired().is_none());
    clock.advance(contender_wait(TTL) - TICK);
    assert!(lease.remaining(clock.now()).is_zero());
    assert!(lock.try_acquire().await.expect("is answered").acquired().is_none());
    clock.advance(TICK);
    let guard = lock.try_acquire().await.expect("is answered").acquired().expect("has expired");
    assert!(guard.token() > lease.token());
}

#[tokio::test]
async fn crashed_holder_of_a_fair_lock_is_replaced_by_a_lease() {
    let (store, clock) = (CountingStore::in_memory(), ManualClock::new());
    // Nothing renews its session, because its clock stands still.
    let dead = ManualClock::new().process(store.as_store()).open().await.expect("opens");
    let guard = dead.lock("x").ttl(TTL).fair().acquire().await.expect("is free");
    let leases = process(store.as_store(), "", &clock);
    assert!(leases.current("x").await.expect("reads").holders[0].session.is_some());
    assert!(try_acquire(&leases).await.is_none());
    clock.advance(contender_wait(TTL));
    assert!(try_acquire(&leases).await.expect("has expired").token() > guard.token());
}

#[tokio::test]
async fn release_passes_the_lock_to_the_first_waiter() {
    let store = CountingStore::in_memory();
    let leases = process(store.as_store(), "", &ManualClock::new());
    let lease = try_acquire(&leases).await.expect("is free");
    let fair = Store::from_object_store(store.as_store()).open().await.expect("opens");
    let waiter = tokio::spawn(async move { fair.lock("x").fair().acquire().await });
    let queues = async || !leases.current("x").await.expect("reads").waiters.is_empty();
    eventually_async("a waiter queues", queues).await;
    leases.release(&lease).await.expect("releases");
    assert!(try_acquire(&leases).await.is_none(), "overtaken");
    assert!(waiter.await.expect("no panic").expect("acquires").token() > lease.token());
}

#[test]
fn each_call_recognises_its_write_without_the_stores_answer() {
    use FailKind::{AfterAlreadyExists, AfterGeneric, AfterPrecondition};
    for kind in [AfterAlreadyExists, AfterGeneric, AfterPrecondition] {
        let store = CountingStore::in_memory().ignoring(".leaselock");
        let leases = process(store.as_store(), "", &ManualClock::new());
        store.fail_next_puts(1, kind);
        let mut lease = block_on(try_acquire(&leases)).expect("is free");
        store.fail_next_puts(1, kind);
        block_on(leases.renew(&mut lease)).expect("renews");
        store.fail_next_puts(1, kind);
        block_on(leases.release(&lease)).expect("releases");
        assert_eq!(store.counts().writes(), 3, "one write each");
    }
}

#[test]
fn lease_counts_from_before_its_write() {
    let (store, clock) = (CountingStore::in_memory().ignoring(".leaselock"), ManualClock::new());
    let leases = process(store.as_store(), "", &clock);
    let (late, slow) = (Duration::from_secs(5), clock.clone());
    store.on_put(move |_, _, _| slow.advance(late));
    let mut lease = block_on(try_acquire(&leases)).expect("is free");
    assert_eq!(lease.remaining(clock.now()), TTL * 9 / 10 - late);
    block_on(leases.renew(&mut lease)).expect("renews");
    assert_eq!(lease.remaining(clock.now()), TTL * 9 / 10 - late);
}

#[test]
fn next_call_resolves_an_unconfirmed_write() {
    for kind in [FailKind::BeforeGeneric, FailKind::AfterGeneric] {
        let store = CountingStore::in_memory().ignoring(".leaselock");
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
        unconfirmed(block_on(leases.acquire("x", TTL)).map(drop));
        clock.advance(TTL);
        let mut lease = block_on(try_acquire(&leases)).expect("its own");
        store.fail_gets(false);
        assert_eq!(lease.remaining(clock.now()), TTL * 9 / 10);

        clock.advance(TTL / 3);
        for _ in 0..2 {
            fail();
            unconfirmed(block_on(leases.renew(&mut lease)));
            assert_eq!(lease.remaining(clock.now()), TTL * 9 / 10 - TTL / 3);
        }
        // The lease survives a restart of the process.
        let json = serde_json::to_string(&lease).expect("is data");
        let mut lease: LeaseGrant = serde_json::from_str(&json).expect("is data");
        block_on(leases.renew(&mut lease)).expect("is no clone");
        store.fail_gets(false);

        fail();
        unconfirmed(block_on(leases.release(&lease)));
        block_on(leases.release(&lease)).expect("releases");
    }
}

#[tokio::test]
async fn late_write_of_a_dropped_call_belongs_to_the_next_call() {
    let store = CountingStore::in_memory().ignoring(".leaselock");
    let leases = process(store.as_store(), "", &ManualClock::new());
    store.hold_puts();
    assert!(leases.acquire("x", TTL).now_or_never().is_none(), "the write is held");
    store.release_puts();
    assert!(store.land_abandoned().await.remove(0).is_ok());
    let lease = try_acquire(&leases).await.expect("its own");
    // The next call has another identity.
    assert!(try_acquire(&leases).await.is_none());
    leases.release(&lease).await.expect("releases");
}

#[test]
fn copy_of_a_lease_is_lost_at_its_next_renewal() {
    let leases = process(CountingStore::in_memory().as_store(), "", &ManualClock::new());
    let mut lease = block_on(try_acquire(&leases)).expect("is free");
    let mut copy = lease.clone();
    block_on(leases.renew(&mut lease)).expect("renews");
    assert_eq!(block_on(leases.renew(&mut copy)).unwrap_err().kind(), ErrorKind::Lost);
    block_on(leases.renew(&mut lease)).expect("renews");
}

#[tokio::test]
async fn whole_library_works_on_a_conditional_store() {
    example::main().expect("takes turns");
    let objects = example::Table::default().into_object_store();
    let store = Store::from_object_store(objects).prefix("locks").open().await.expect("opens");
    let guard = store.lock("a/b").fair().acquire().await.expect("is free");
    let names: Vec<_> =
        futures::TryStreamExt::try_collect(store.list_names("a/")).await.expect("lists");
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
        let (store, clock) = (CountingStore::in_memory().ignoring(".leaselock"), ManualClock::new());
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
            match (step, held.as_mut()) {
                (Step::Acquire, None) => {
                    if let Ok(Attempt::Acquired(lease)) = block_on(process.acquire("x", TTL)) {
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
    let (clock, objects) = (ManualClock::new(), CountingStore::in_memory());
    let leases = process(objects.as_store(), "", &clock);
    let mut lease = block_on(try_acquire(&leases)).expect("is free");
    objects.limit_writes(&clock, Duration::from_secs(1));
    let renewals = (0..200).map(|_| {
        clock.advance(TICK * 50);
        leases.renew(&mut lease).now_or_never().expect("does not wait")
    });
    assert!((5..20).contains(&renewals.flatten().count()));
}
