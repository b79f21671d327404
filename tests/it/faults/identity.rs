//! Tests that a process recognises its own writes, and that an acquisition's id enters the record
//! at most once.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leaselock::{Break, HolderId, Lock, LockGuard, ReleaseOutcome, Result, Store};
use leaselock_test_support::bucket::{Bucket, FailKind, Verb};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{ManualClock, eventually};
use object_store::ObjectStore;
use object_store::memory::InMemory;
use proto::record::Record;
use tokio::task::JoinHandle;

use crate::manual_time::{acquire, is_held, new_lock, new_world};

const TTL: Duration = Duration::from_secs(10);
const STEP: Duration = Duration::from_millis(500);

/// A process with a manual clock, and a store connection that can inject faults.
struct Process {
    objects: Bucket,
    clock: ManualClock,
    lock: Lock,
}

impl Process {
    async fn on(inner: &Arc<dyn ObjectStore>, clock: &ManualClock) -> Self {
        let objects = Bucket::new(Arc::clone(inner)).ignoring(".leaselock");
        let store = Store::from_object_store(objects.as_store())
            .check_preconditions(false)
            .clock(Arc::new(clock.clone()));
        let store = store.open().await.expect("opens");
        let lock = store.lock("x").ttl(TTL).store_clock(false);
        Self { objects, clock: clock.clone(), lock }
    }

    async fn finds_it_held(&self) -> bool {
        self.lock.try_acquire().await.is_busy()
    }

    fn acquiring(&self) -> JoinHandle<Result<LockGuard>> {
        let lock = self.lock.clone();
        tokio::spawn(async move { lock.acquire().await })
    }

    /// Advances the clock in small steps until `condition` holds.
    async fn pass_until(&self, what: &str, condition: impl Fn() -> bool) {
        for _ in 0..200 {
            if condition() {
                return;
            }
            self.clock.advance(STEP);
            let_threads_run().await;
        }
        panic!("never: {what}");
    }
}

/// Gives the library's thread time to do what is due.
#[allow(clippy::disallowed_methods, reason = "real time, for another thread")]
async fn let_threads_run() {
    tokio::time::sleep(Duration::from_millis(2)).await;
}

/// Starts an acquisition in `one` whose write is applied but never acknowledged. `other` then reads
/// the entry and breaks it. Returns the acquisition's task, and the id that it had in the record.
async fn break_before_its_answer(
    one: &Process,
    other: &Process,
) -> (JoinHandle<Result<LockGuard>>, HolderId) {
    let written = Arc::new(Mutex::new(None));
    let (first_id, objects) = (Arc::clone(&written), one.objects.clone());
    one.objects.on_applied(move |request| {
        if request.verb != Verb::Put {
            return;
        }
        let record = Record::decode(&request.body).expect("is a record");
        first_id.lock().expect("no panic").get_or_insert(record.holders[0].id);
        // Stop `one` from reading back the outcome.
        objects.fail_gets(true);
    });
    one.objects.fail_next_puts(1, FailKind::AfterGeneric);
    let acquiring = one.acquiring();
    eventually("the write has been applied", || written.lock().expect("no panic").is_some()).await;
    assert!(other.finds_it_held().await);
    other.lock.break_lease(Break::force()).await.expect("breaks");
    let id = written.lock().expect("no panic").take().expect("was written");
    one.objects.on_applied(|_| {});
    (acquiring, id)
}

#[tokio::test]
async fn acquisition_broken_before_its_answer_returns_with_a_new_id() {
    let (inner, clock): (Arc<dyn ObjectStore>, _) = (Arc::new(InMemory::new()), ManualClock::new());
    let (one, other) = (Process::on(&inner, &clock).await, Process::on(&inner, &clock).await);
    let (acquiring, id) = break_before_its_answer(&one, &other).await;
    one.objects.fail_gets(false);
    one.pass_until("it acquires", || acquiring.is_finished()).await;
    let guard = acquiring.await.expect("no panic").expect("acquires");
    assert_ne!(guard.id(), id);
}

#[tokio::test]
async fn reacquired_lease_is_observed_for_its_full_time() {
    let (inner, clock): (Arc<dyn ObjectStore>, _) = (Arc::new(InMemory::new()), ManualClock::new());
    let (one, other) = (Process::on(&inner, &clock).await, Process::on(&inner, &clock).await);
    // `other` reads the entry now, and reads it again at the time when that lease would have
    // expired.
    let (acquiring, _) = break_before_its_answer(&one, &other).await;
    for _ in 0..22 {
        clock.advance(STEP);
        let_threads_run().await;
    }
    one.objects.fail_gets(false);
    one.pass_until("it acquires", || acquiring.is_finished()).await;
    let guard = acquiring.await.expect("no panic").expect("acquires");
    assert!(other.finds_it_held().await, "a lease that has just begun is not over");
    assert!(guard.is_held());
}

#[tokio::test]
async fn own_earlier_write_that_refuses_a_later_one_is_adopted() {
    let (inner, clock): (Arc<dyn ObjectStore>, _) = (Arc::new(InMemory::new()), ManualClock::new());
    let one = Process::on(&inner, &clock).await;
    one.objects.hold_puts();
    let acquiring = one.acquiring();
    // Every attempt at the first write hangs, leaving its outcome unknown. The contender then
    // decides afresh, and writes a different body.
    one.pass_until("a second write", || one.objects.abandoned() >= 3 && one.objects.held() == 1)
        .await;
    let results = one.objects.apply_abandoned().await;
    assert!(results[0].is_ok(), "{results:?}");
    one.objects.release_puts();
    one.pass_until("it acquires", || acquiring.is_finished()).await;
    let guard = acquiring.await.expect("no panic").expect("acquires");
    assert!(guard.is_held());
}

async fn assert_cycle_survives(kind: FailKind) {
    let world = new_world();
    world.bucket.fail_next_puts(1, kind);
    let lock = new_lock(&world).await;
    let acquiring = tokio::spawn(async move { lock.acquire().await });
    let guard = world.clock.passing(acquiring).await.expect("no panic").expect("acquires");
    assert!(guard.is_held());
    world.bucket.fail_next_puts(1, kind);
    let renewing = async { guard.renew().await };
    let renewed = world.clock.passing(renewing).await;
    renewed.expect("renews");
    assert!(guard.is_held());
    world.bucket.fail_next_puts(1, kind);
    let released = tokio::spawn(guard.release());
    assert_eq!(
        world.clock.passing(released).await.expect("no panic").expect("releases"),
        ReleaseOutcome::Released
    );
    assert!(!is_held(&new_lock(&world).await).await);
}

/// Hazard H1.
#[tokio::test]
async fn error_after_the_commit_counts_as_success() {
    assert_cycle_survives(FailKind::AfterGeneric).await;
}

/// Hazard H1.
#[tokio::test]
async fn conflict_of_a_duplicate_with_its_original_counts_as_success() {
    assert_cycle_survives(FailKind::AfterPrecondition).await;
    assert_cycle_survives(FailKind::AfterAlreadyExists).await;
}

/// Hazard H4.
#[tokio::test]
async fn conflict_409_does_not_count_as_a_holder() {
    assert_cycle_survives(FailKind::BeforeConflict409).await;
}

/// Hazard H6.
#[tokio::test]
async fn write_that_fails_before_the_commit_is_sent_again() {
    assert_cycle_survives(FailKind::BeforeGeneric).await;
}

/// Hazard H3.
#[tokio::test]
async fn every_write_has_a_unique_body() {
    let world = new_world();
    let bodies = Arc::new(std::sync::Mutex::new(Vec::new()));
    let seen = Arc::clone(&bodies);
    world.bucket.on_put(move |_, _, body| seen.lock().expect("no panic").push(body.to_vec()));
    // The clock is stopped, so only the nonce can distinguish these writes.
    let guard = acquire(&world).await;
    for _ in 0..5 {
        guard.renew().await.expect("renews");
    }
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    let bodies = bodies.lock().expect("no panic");
    let nonces: std::collections::HashSet<_> = bodies.iter().map(|body| nonce(body)).collect();
    assert_eq!(nonces.len(), 7);
}

fn nonce(body: &[u8]) -> String {
    let text = std::str::from_utf8(body).expect("is text");
    let (_, rest) = text.split_once("\"nonce\":\"").expect("has a nonce");
    rest[..32].to_owned()
}
