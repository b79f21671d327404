//! Tests leases in a faulty environment: panicking user code, a file that hangs, and a slow link.

#![allow(clippy::disallowed_methods, reason = "some tests wait in real time, with generous bounds")]

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

use leaselock::clock::Clock;
use leaselock::{ErrorKind, LockGuard, ReleaseOutcome};
use leaselock_test_support::bucket::FailKind;
use leaselock_test_support::clock::HookedClock;
use leaselock_test_support::world::World;

use crate::crowd::under_ticket;

const TTL: Duration = Duration::from_secs(30);

// ----------------------------------------------------------------------------- panics in a renewal

/// Counts calls, and panics on a chosen one.
#[derive(Debug)]
struct Tripwire(AtomicI64);

const NEVER: i64 = i64::MAX;
const MESSAGE: &str = "the caller's code panicked, as this test wants it to";

impl Tripwire {
    fn new() -> Arc<Self> {
        static QUIET: Once = Once::new();
        QUIET.call_once(|| {
            let hook = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                if panic.payload().downcast_ref::<&str>() != Some(&MESSAGE) {
                    hook(panic);
                }
            }));
        });
        Arc::new(Self(AtomicI64::new(NEVER)))
    }

    /// Arms the tripwire to panic after `calls` more calls.
    fn set(&self, calls: i64) {
        self.0.store(calls, Ordering::SeqCst);
    }

    /// Disarms the tripwire, and returns whether it fired.
    fn clear(&self) -> bool {
        self.0.swap(NEVER, Ordering::SeqCst) < 0
    }

    fn step(&self) {
        if self.0.load(Ordering::SeqCst) != NEVER && self.0.fetch_sub(1, Ordering::SeqCst) == 0 {
            std::panic::panic_any(MESSAGE);
        }
    }
}

/// Returns a guard whose clock and store can panic.
async fn acquire(world: &World, tripwire: &Arc<Tripwire>, is_under_ticket: bool) -> LockGuard {
    let tripping = Arc::clone(tripwire);
    world.bucket.on_put(move |_, _, _| tripping.step());
    let tripping = Arc::clone(tripwire);
    let clock = HookedClock::new(&world.clock, move |reading| {
        tripping.step();
        reading
    });
    let store = world.process_with_clock(&clock).await;
    if is_under_ticket {
        return under_ticket(store.rwlock("x").reader().ttl(TTL)).await;
    }
    store.lock("x").ttl(TTL).acquire().await.expect("acquires")
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn renewal_continues_after_a_panic_at_any_step() {
    for is_under_ticket in [false, true] {
        let mut step = 0;
        loop {
            let (world, tripwire) = (World::new(), Tripwire::new());
            let guard = acquire(&world, &tripwire, is_under_ticket).await;
            tripwire.set(step);
            // Long enough for one renewal to fall due.
            world.clock.pass(TTL * 2 / 5).await;
            let panicked = tripwire.clear();
            world.clock.pass(TTL).await;
            let status = guard.watch().status();
            assert!(guard.is_held(), "after a panic at step {step}: {status:?}");
            assert!(status.renewals >= 2, "after a panic at step {step}: {status:?}");
            assert_eq!(
                guard.release().await.expect("releases"),
                ReleaseOutcome::Released,
                "{step}"
            );
            if !panicked {
                break;
            }
            step += 1;
        }
        assert!(step > 10, "a renewal has more than {step} steps");
    }
}

#[cfg(not(target_os = "macos"))] // rustix has no `mkfifoat` there.
#[tokio::test]
#[cfg(unix)]
async fn open_times_out_on_a_hanging_credentials_file() {
    let directory = tempfile::tempdir().expect("is made");
    let pipe = directory.path().join("key.json");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RUSR).expect("is made");
    let clock = leaselock_test_support::clock::ManualClock::new();
    let opening = leaselock::Store::builder("gs://bucket")
        .option("google_service_account", pipe.to_str().expect("is text"))
        .clock(Arc::new(clock.clone()))
        .open();
    let error = clock.passing(opening).await.expect_err("the file never ends");
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
}

// ------------------------------------------------------------------------------------- a slow link

#[tokio::test(start_paused = true)]
async fn slow_link_holds_locks_with_a_long_ttl() {
    for needs in [6, 12, 25].map(Duration::from_secs) {
        let world = World::new();
        world.bucket.answer_after(&world.clock, needs);
        let store = world.builder().check_preconditions(true);
        let store = store.open().await.expect("opens");
        let ttl = Duration::from_mins(10);
        let acquiring = store.lock("x").ttl(ttl).acquire().await;
        let guard = acquiring.unwrap_or_else(|error| panic!("{needs:?}: {error:?}"));
        world.clock.pass(ttl).await;
        assert!(guard.is_held(), "{needs:?}: {:?}", guard.watch().status());
        let released = guard.release().await.expect("releases");
        assert_eq!(released, ReleaseOutcome::Released, "{needs:?}");
    }
}

/// `leaselock run` stops the child 5.5 s before the lease ends, so more than that must always
/// remain.
#[tokio::test(start_paused = true)]
async fn lease_survives_a_link_that_becomes_slow() {
    for case in [(36, 5_500), (60, 6_000), (60, 9_500), (66, 10_500), (120, 19_000), (600, 95_000)]
    {
        let (ttl, needs) = (Duration::from_secs(case.0), Duration::from_millis(case.1));
        let world = World::new();
        let store = world.process().await;
        let guard = store.lock("x").ttl(ttl).acquire().await.expect("acquires");
        world.bucket.answer_after(&world.clock, needs);
        for _ in 0..ttl.as_secs() * 2 {
            world.clock.pass(Duration::from_secs(1)).await;
            assert!(guard.remaining() > Duration::from_millis(5_500), "{case:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn inspect_over_a_slow_link_succeeds() {
    let world = World::new();
    world.bucket.answer_after(&world.clock, Duration::from_secs(6));
    let store = world.process().await;
    store.lock("x").inspect().await.expect("the answer is waited for");
}

#[tokio::test(start_paused = true)]
async fn unanswered_writes_do_not_extend_the_limit_of_an_inspection() {
    let world = World::new();
    let store = world.process().await;
    world.bucket.hold_puts();
    let lock = store.lock("x").ttl(Duration::from_mins(10));
    let error = lock.try_acquire().await.expect_err("nothing is written");
    assert_ne!(error.kind(), leaselock::ErrorKind::Busy);
    world.bucket.answer_after(&world.clock, Duration::from_hours(1));
    let asked = world.clock.now().boot;
    store.lock("x").inspect().await.expect_err("nothing is read");
    let patience = world.clock.now().boot.since(asked);
    assert!(patience < Duration::from_secs(60), "{patience:?}");
}

#[tokio::test(start_paused = true)]
async fn acquire_timeout_holds_while_the_store_hangs() {
    for limit in [3, 60].map(Duration::from_secs) {
        let world = World::new();
        let store = world.process().await;
        world.bucket.answer_after(&world.clock, Duration::from_hours(1));
        let lock = store.lock("x").ttl(Duration::from_mins(10));
        let asked = world.clock.now().boot;
        let error = lock.acquire_timeout(limit).await.expect_err("gets no answer");
        assert_ne!(error.kind(), leaselock::ErrorKind::Busy);
        let waited = world.clock.now().boot.since(asked);
        assert!(waited <= limit + Duration::from_secs(5), "{waited:?} of {limit:?}");
    }
}

// ---------------------------------------------------------------------------- a renewal that fails

#[tokio::test(start_paused = true)]
async fn failed_renewal_reports_its_reason() {
    let world = World::new();
    let store = world.process().await;
    let guard = store.lock("x").ttl(TTL).acquire().await.expect("acquires");
    world.bucket.fail_next_puts(1000, FailKind::BeforeGeneric);
    world.clock.pass(TTL * 2 / 3).await;
    let trouble = guard.watch().status().last_error.expect("no renewal has succeeded");
    assert!(trouble.contains("a failure before the write"), "{trouble}");
    let reason = world.clock.within(TTL, guard.lost()).await.to_string();
    assert!(reason.contains("a failure before the write"), "{reason}");
}

// --------------------------------------------------------------------------------------- a full disk

#[tokio::test(start_paused = true)]
async fn full_disk_ends_an_acquisition_at_once() {
    let world = World::new();
    let store = world.process().await;
    let lock = store.lock("x");
    lock.acquire().await.expect("acquires").release().await.expect("releases");
    world.bucket.fail_next_puts(u64::MAX, FailKind::BeforeFull);
    let began = world.clock.now().boot;
    let error = lock.acquire().await.expect_err("the disk is full");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.hint().is_some_and(|hint| hint.contains("df -h")), "{error:?}");
    let waited = world.clock.now().boot.since(began);
    assert!(waited < Duration::from_secs(5), "{waited:?}");
}
