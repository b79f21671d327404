//! Tests `dead_if`, the callback through which a waiter asks whether the holder is dead.

use std::any::Any;
use std::assert_matches;
use std::future::{Ready, pending, ready};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leaselock::inspect::{HolderInfo, LockInfo};
use leaselock::once::Start;
use leaselock::{Lock, LockOptions, LossReason};
use leaselock_test_support::bucket::FailKind;
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use leaselock_test_support::world::World;

use crate::crowd::under_one_ticket;

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_hours(24);

/// A callback that reports a holder as dead if its label starts with `dead`.
fn by_label(holder: HolderInfo) -> Ready<bool> {
    ready(holder.owner.label.starts_with("dead"))
}

/// Returns the lock in a new process, with [`by_label`] as its callback, and a count of the
/// callback's calls.
async fn asking_lock(world: &World<ManualClock>) -> (Lock, Arc<AtomicUsize>) {
    let questions = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&questions);
    let lock = world.process().await.lock("x").dead_if(move |holder| {
        counter.fetch_add(1, SeqCst);
        by_label(holder)
    });
    (lock, questions)
}

async fn inspect(world: &World<ManualClock>) -> LockInfo {
    world.process().await.lock("x").inspect().await.expect("reads")
}

async fn gets_the_lock(world: &World<ManualClock>) -> bool {
    let lock = world.process().await.lock("x").dead_if(by_label);
    lock.try_acquire().await.acquired().is_some()
}

/// Tries to acquire with a callback that awaits `meanwhile` and then reports the holder as dead.
/// Asserts that the lock stays busy.
async fn answers_after(
    world: &World<ManualClock>,
    meanwhile: impl Future<Output = ()> + Send + 'static,
) {
    let meanwhile = Mutex::new(Some(meanwhile));
    let lock = world.process().await.lock("x").dead_if(move |_| {
        let meanwhile = meanwhile.lock().expect("locks").take().expect("is asked once");
        async {
            meanwhile.await;
            true
        }
    });
    assert!(lock.try_acquire().await.is_busy());
    assert!(!inspect(world).await.holders[0].broken);
}

async fn hold(
    world: &World<ManualClock>,
    kind: &str,
    owner: &str,
    limit: Duration,
) -> Option<Box<dyn Any>> {
    let store = world.process().await;
    macro_rules! call {
        ($lock:expr, $method:ident) => {{
            let options = LockOptions::new().ttl(DAY).owner(owner).dead_if(by_label);
            let lock = $lock.options(if kind == "fair" { options.fair() } else { options });
            world.clock.passing(lock.$method(limit)).await
        }};
    }
    Some(match kind {
        "plain" | "fair" => Box::new(call!(store.lock("x"), acquire_timeout).acquired()?),
        "writer" => Box::new(call!(store.rwlock("x").writer(), acquire_timeout).acquired()?),
        "permit" => {
            Box::new(call!(store.semaphore("x", 1).permits(1), acquire_timeout).acquired()?)
        }
        "several" => Box::new(call!(store.lock_all(["w", "x"]), acquire_timeout).acquired()?),
        "leader" => Box::new(call!(store.election("x"), campaign_timeout).acquired()?),
        _ => match call!(store.once("x"), start_timeout).acquired()? {
            Start::Run(run) => Box::new(run),
            Start::Done(_) => return None,
        },
    })
}

#[tokio::test]
async fn only_a_dead_holder_loses_its_lock_and_the_history_names_the_waiter() {
    for kind in ["plain", "fair", "writer", "permit", "several", "leader", "once"] {
        for limit in [Duration::ZERO, SECOND / 5, SECOND * 3] {
            let world = World::manual();
            let _dead = hold(&world, kind, "dead", limit).await.expect(kind);
            let _next = hold(&world, kind, "next", limit).await.expect(kind);
            assert!(hold(&world, kind, "third", limit).await.is_none(), "{kind}");
            let info = match kind {
                "once" => world.process().await.once("x").inspect().await.unwrap(),
                _ => inspect(&world).await,
            };
            let past = &info.history[0];
            assert_eq!(
                (past.ended.as_str(), past.reason.as_deref()),
                ("broken", Some("found dead"))
            );
            assert!(past.by.as_ref().unwrap().starts_with("next on "), "{kind}");
            assert!(info.holders[0].token > past.token, "{kind}");
        }
    }
}

#[tokio::test]
async fn free_lock_costs_no_question_and_no_further_request() {
    let (plain, asking) = (World::manual(), World::manual());
    let _plain = plain.process().await.lock("x").acquire().await.unwrap();
    let (lock, questions) = asking_lock(&asking).await;
    let _asking = lock.acquire().await.unwrap();
    assert_eq!(asking.bucket.counts().total(), plain.bucket.counts().total());
    asking.clock.pass(SECOND).await;
    assert_eq!(questions.load(SeqCst), 0);
}

#[tokio::test]
async fn questions_slow_down_to_two_a_minute() {
    let world = World::manual();
    let _holder = hold(&world, "plain", "alive", Duration::ZERO).await;
    let (lock, questions) = asking_lock(&world).await;
    assert!(lock.try_acquire().await.is_busy());
    assert_eq!(questions.load(SeqCst), 1);
    let (lock, questions) = asking_lock(&world).await;
    assert!(world.clock.passing(lock.ttl(DAY).acquire_timeout(SECOND * 170)).await.is_busy());
    assert_eq!(questions.load(SeqCst), 7 + 4);
}

#[tokio::test]
async fn callback_that_hangs_frees_nothing_and_delays_no_waiter() {
    let world = World::manual();
    let holder = world.process().await.lock("x").acquire().await.unwrap();
    let lock = world.process().await.lock("x").dead_if(|_| pending());
    assert!(world.clock.passing(lock.try_acquire()).await.is_busy());
    let waiter = tokio::spawn(async move { lock.acquire().await });
    world.clock.pass(SECOND).await;
    assert!(!waiter.is_finished());
    holder.release().await.unwrap();
    world.clock.pass(SECOND * 7).await;
    assert!(waiter.is_finished());
}

#[tokio::test]
async fn waiter_asks_again_if_the_store_refuses_the_release() {
    let world = World::manual();
    let _dead = hold(&world, "plain", "dead", Duration::ZERO).await;
    let (lock, questions) = asking_lock(&world).await;
    world.bucket.fail_next_puts(1, FailKind::BeforeDenied);
    drop(world.clock.passing(lock.store_clock(false).acquire()).await.unwrap());
    assert_eq!(questions.load(SeqCst), 2);
}

/// Hazard H48.
#[tokio::test]
async fn wrong_answer_ends_one_guard_of_a_ticket() {
    let world = World::manual();
    let reader = world.process().await.rwlock("x").reader();
    let [wronged, other] =
        under_one_ticket(["dead", "alive"].map(|it| reader.clone().owner(it))).await;
    assert!(hold(&world, "writer", "next", Duration::ZERO).await.is_none());
    assert_eq!(inspect(&world).await.holders.len(), 1);
    world.clock.pass(SECOND * 12).await;
    assert!(!wronged.is_held() && other.is_held());
    assert_matches!(wronged.lost().await, LossReason::Broken { .. });
}

/// Hazard H54.
#[tokio::test]
async fn late_answer_spares_the_successor() {
    let world = World::manual();
    let lock = world.process().await.lock("x").auto_renew(false);
    let first = lock.acquire().await.unwrap();
    let meanwhile = async move {
        first.release().await.unwrap();
        lock.acquire().await.unwrap().detach().await.unwrap();
    };
    answers_after(&world, meanwhile).await;
    assert_eq!(inspect(&world).await.history.len(), 1);
}

/// Hazard H54.
#[tokio::test]
async fn late_answer_spares_a_resumed_lease() {
    let world = World::manual();
    let lock = world.process().await.lock("x").auto_renew(false);
    let holder = lock.acquire().await.unwrap().detach().await.unwrap().holder;
    let meanwhile = async move {
        lock.resume(holder).await.unwrap().detach().await.unwrap();
    };
    answers_after(&world, meanwhile).await;
    assert_eq!(inspect(&world).await.holders[0].renewals, 1);
}

/// Hazard H54.
#[tokio::test]
async fn resumed_lease_outlives_the_job_that_detached_it() {
    for label in [Some("alive"), None] {
        let world = World::manual();
        let first = world.process().await.lock("x").owner("dead").note("step 1").auto_renew(false);
        let lease = first.acquire().await.unwrap().detach().await.unwrap();

        let mut second = world.process().await.lock("x");
        if let Some(label) = label {
            second = second.owner(label);
        }
        let guard = second.resume(lease.holder).await.unwrap();

        assert!(!gets_the_lock(&world).await, "{label:?}");
        guard.confirm().await.unwrap();
        let owner = inspect(&world).await.holders.remove(0).owner;
        assert_eq!((&*owner.label, owner.note), (label.unwrap_or_default(), None));
    }
}

#[tokio::test]
async fn lease_that_tasks_handed_off_ends_with_their_process() {
    for has_option in [false, true] {
        let world = World::manual();
        let lock = world.process().await.lock("x").owner("dead");
        let lock = if has_option { lock.dead_if(|_| ready(false)) } else { lock };
        let first = lock.acquire().await.unwrap();
        let second = tokio::spawn(async move { lock.acquire().await });
        run_ready_tasks().await;
        first.release().await.unwrap();
        let second = world.clock.passing(second).await.unwrap().unwrap();
        assert!(inspect(&world).await.holders[0].token < second.token(), "it was handed off");
        assert!(gets_the_lock(&world).await);
    }
}

/// An entry created from a ticket has its label truncated to what fits in the ticket's name.
///
/// Hazard H54.
#[tokio::test]
async fn cut_label_names_no_holder() {
    for (label, is_cut) in [("dead".to_owned(), false), ("dead / ".repeat(18), true)] {
        let world = World::manual();
        let holder = world.process().await.lock("x").acquire().await.expect("is free");
        let waiter = world.process().await.lock("x").fair().owner(label);
        let _waiting = tokio::spawn(async move { waiter.acquire().await });
        run_ready_tasks().await;
        // This release admits the waiter, which doesn't notice because the clock is stopped.
        holder.release().await.expect("releases");

        assert_eq!(inspect(&world).await.holders[0].owner.label.ends_with('…'), is_cut);
        assert_eq!(gets_the_lock(&world).await, !is_cut);
    }
}
