//! Tests that the process which ends a dead holder's ticket also deletes it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::TryStreamExt;
use leaselock::inspect::EndReason;
use leaselock::{Break, LockGuard, LossReason, Store, TaskRuntime};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::ManualClock;
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::loss::is_held_after_pause;
use leaselock_test_support::proxy::Fault;
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::timing::EXPIRING_TTL;
use leaselock_test_support::world::World;
use object_store::{ObjectStore, ObjectStoreExt};

use crate::crowd::under_ticket;

const TTL: Duration = Duration::from_secs(30);
const MINUTE: Duration = Duration::from_secs(60);

async fn tickets_in(objects: &dyn ObjectStore, folder: &object_store::path::Path) -> usize {
    objects.list(Some(folder)).try_collect::<Vec<_>>().await.expect("lists").len()
}

/// A process that acquired "x" under a ticket, and has since been silent for a minute.
struct SilentHolder {
    /// The holder's clock. It is stopped, so the holder never renews.
    clock: ManualClock,
    guard: LockGuard,
    /// The key and body of the write that created the ticket.
    creation: (object_store::path::Path, Vec<u8>),
}

/// The holder runs for `lifetime` before it goes silent.
async fn world_with_silent_holder(lifetime: Duration) -> (World<ManualClock>, SilentHolder) {
    let world = World::manual();
    let first_write = Arc::new(OnceLock::new());
    let seen = Arc::clone(&first_write);
    world.bucket.on_put(move |key, _, body| {
        if key.as_ref().ends_with(".ticket") {
            seen.get_or_init(|| (key.clone(), body.to_vec()));
        }
    });

    let silent_clock = ManualClock::new();
    let store = world
        .builder()
        .clock(Arc::new(silent_clock.clone()))
        .late_renewals(true)
        .open()
        .await
        .expect("opens");
    let guard = under_ticket(store.rwlock("x").reader().ttl(TTL)).await;
    let creation = first_write.get().expect("has created the ticket").clone();
    silent_clock.pass(lifetime).await;
    world.clock.advance(lifetime + MINUTE);

    assert_eq!(world.tickets().len(), 1);
    (world, SilentHolder { clock: silent_clock, guard, creation })
}

/// Takes the lock over in a new process, which then releases it and exits. Returns how the previous
/// hold ended.
async fn take_over(world: &World<ManualClock>) -> EndReason {
    let store = world.process().await;
    let guard = store.rwlock("x").writer().try_acquire().await.expect("has expired");
    let ended = world.record("x").previous().expect("was held").ended.clone();
    guard.release().await.expect("releases");
    store.shutdown().await;
    ended
}

#[tokio::test]
async fn takeover_deletes_the_ticket_and_still_shows_the_crash() {
    let (world, _holder) = world_with_silent_holder(Duration::ZERO).await;

    assert_eq!(take_over(&world).await, EndReason::Expired);

    assert_eq!(world.tickets().len(), 0);
}

#[tokio::test]
async fn break_deletes_an_expired_ticket() {
    let (world, _holder) = world_with_silent_holder(Duration::ZERO).await;
    world.process().await.rwlock("x").writer().break_lease(Break::force()).await.expect("breaks");
    assert_eq!(world.tickets().len(), 0);
}

#[tokio::test]
async fn takeover_needs_no_right_to_delete() {
    let (world, _holder) = world_with_silent_holder(Duration::ZERO).await;
    world.bucket.deny_deletes();
    assert_eq!(take_over(&world).await, EndReason::Expired);
    assert_eq!(world.tickets().len(), 1);
}

#[tokio::test]
async fn paused_owner_of_a_deleted_ticket_learns_of_a_takeover() {
    let (world, holder) = world_with_silent_holder(TTL / 2).await;
    take_over(&world).await;

    holder.clock.advance(MINUTE);

    let reason = holder.clock.passing(holder.guard.lost()).await;
    assert_eq!(reason, LossReason::TakenOver { by: None });
}

/// Hazard H66.
#[tokio::test]
async fn copy_of_its_creation_does_not_continue_a_deleted_ticket() {
    for lifetime in [Duration::ZERO, TTL / 2] {
        let (world, holder) = world_with_silent_holder(lifetime).await;
        take_over(&world).await;
        let (key, body) = holder.creation.clone();
        world.bucket.put(&key, body.into()).await.expect("writes");

        holder.clock.advance(MINUTE);

        assert!(!holder.clock.passing(is_held_after_pause(&holder.guard)).await);
    }
}

/// Hazard H66.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn ended_ticket_stays_on_minio_where_a_late_renewal_would_create_it() {
    let test_store = TestStore::on(Backend::Minio);
    let left = take_over_from_paused_owner(&test_store, test_store.open().await).await;
    assert_eq!(left, usize::from(test_store.recreates().await));
}

/// Hazard H66.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn ended_ticket_stays_if_the_update_that_tests_the_store_is_lost() {
    let test_store = TestStore::on(Backend::Minio);
    let (proxy, url) = test_store.url().expect("has a URL").proxied();
    // The contender first writes the ticket that it is ending. Its test of the store then uses a
    // similar name with a different id.
    let ended = OnceLock::new();
    proxy.plan(move |request| {
        let writes_ticket = request.is_put() && request.path.ends_with(".ticket");
        let is_test = writes_ticket
            && request.path.contains("paused")
            && *ended.get_or_init(|| request.path.clone()) != request.path;
        if is_test { Fault::Status(500) } else { Fault::Pass }
    });
    let other = Store::builder(url).check_preconditions(false).open().await.expect("opens");

    assert_eq!(take_over_from_paused_owner(&test_store, other).await, 1);
}

/// Lets `other` take a lock over from a reader, which then tries a late renewal of its ticket.
/// Returns how many tickets the takeover left behind.
async fn take_over_from_paused_owner(test_store: &TestStore, other: Store) -> usize {
    // The owner's clock is stopped, so it never renews and its requests never time out.
    let paused = ManualClock::new();
    let builder = test_store.builder().clock(Arc::new(paused.clone())).late_renewals(true);
    let store = builder.runtime(TaskRuntime::Current).open().await.expect("opens");
    let guard = under_ticket(store.rwlock("x").reader().ttl(EXPIRING_TTL).owner("paused")).await;
    let mut watch = guard.watch();
    paused.advance(EXPIRING_TTL * 9 / 20);
    watch.changed().await;

    let next = other.rwlock("x").writer().acquire_timeout(MINUTE).await.acquired();
    next.expect("the ticket has expired").release().await.expect("releases");
    other.shutdown().await;

    let folder = test_store.path(".leaselock/queue");
    let left = tickets_in(&*test_store.object_store(), &folder).await;
    paused.advance(EXPIRING_TTL * 10);
    assert!(!is_held_after_pause(&guard).await, "another holder came");
    left
}
