//! Tests what `Store::prune` deletes and keeps, and that it never takes a lock away from its
//! holder.

mod in_memory;
mod servers;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use leaselock::prune::{KeptReason, PruneOptions, PruneProgress, PruneReport, PrunedKind};
use leaselock::testing::FakeStore;
use leaselock::{Error, ErrorKind, FencingToken, LockGuard, Payload, Store};
use leaselock_test_support::bucket::{RequestOutcome, Verb};
use leaselock_test_support::clock::{ManualClock, run_ready_tasks};
use leaselock_test_support::world::World;
use object_store::memory::InMemory;
use object_store::{ObjectStore, PutMode};

use crate::crowd::under_ticket;
use crate::primitives::prune::in_memory::{
    crash_and_wait, create, keys, new_process, new_world, objects,
};

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

fn options() -> PruneOptions {
    PruneOptions::new().older_than(HOUR)
}

fn everything() -> PruneOptions {
    options().payloads(true).crashes(true)
}

fn counts<K: Ord, const N: usize>(pairs: [(K, u64); N]) -> BTreeMap<K, u64> {
    BTreeMap::from(pairs)
}

/// Acquires and releases the lock `name`.
async fn use_lock(store: &Store, name: &str) -> FencingToken {
    store.lock(name).with(async |guard| Ok::<_, Error>(guard.token())).await.expect("acquires")
}

async fn run_once(store: &Store, key: &str, retention: Option<Duration>) {
    let once = store.once(key);
    let once = if let Some(retention) = retention { once.retention(retention) } else { once };
    let _ = once.run(async |_| Ok::<_, Error>(1)).await.expect("runs");
}

async fn prune(world: &World<ManualClock>, options: PruneOptions) -> PruneReport {
    new_process(world).await.prune("", &options).await.expect("prunes")
}

/// Runs other tasks until `condition` holds, without advancing the clock.
async fn until(condition: impl Fn() -> bool) {
    for _ in 0..1000 {
        if condition() {
            return;
        }
        run_ready_tasks().await;
    }
    panic!("the condition never held");
}

/// Returns a bucket with one of every kind of object, two hours after all its processes crashed.
async fn world_with_everything() -> World<ManualClock> {
    let world = new_world();
    let store = new_process(&world).await;

    use_lock(&store, "free").await;
    let _crashed = store.lock("crashed").acquire().await.expect("acquires");
    let _long = store.lock("long-lease").ttl(DAY).acquire().await.expect("acquires");
    let cursor = store.lock("cursor").payload(Payload::from_json_str("7").expect("is JSON"));
    cursor.with(async |_| Ok::<_, Error>(())).await.expect("acquires");

    run_once(&store, "past", Some(HOUR)).await;
    run_once(&store, "retained", Some(DAY)).await;
    run_once(&store, "forever", None).await;

    for key in ["Cargo.lock", "table.csv", ".leaselock/checked-1", ".leaselock/check-1"] {
        create(&world, key, "no record").await;
    }
    run_ready_tasks().await;
    crash_and_wait(&world, HOUR * 2)
}

#[tokio::test]
async fn wait_record_is_pruned_despite_its_payload_and_a_crash() {
    let world = new_world();
    let store = new_process(&world).await;
    let mut guards = Vec::new();
    for name in ["=jobs/nightly/=waiting/0", "=jobs/own/=waiting/room", "own/=waiting/0"] {
        let lock = store.lock(name).payload(Payload::from_json_str("7").expect("is JSON"));
        guards.push(lock.acquire().await.expect("acquires"));
    }
    let world = crash_and_wait(&world, DAY);

    let report = prune(&world, options()).await;
    assert_eq!(report.deleted, counts([(PrunedKind::Lock, 1)]));
    assert_eq!(keys(&world), ["=jobs/own/=waiting/room.lock", "own/=waiting/0.lock"]);
}

#[tokio::test]
async fn resized_semaphore_keeps_its_limit() {
    let world = new_world();
    let store = new_process(&world).await;
    for name in ["resized", "unchanged"] {
        let permit = store.semaphore(name, 8).permits(1).acquire().await.expect("acquires");
        permit.release().await.expect("releases");
    }
    store.semaphore("resized", 8).resize(2).await.expect("resizes");
    run_ready_tasks().await;
    let world = crash_and_wait(&world, HOUR * 2);

    let report = prune(&world, everything()).await;

    assert_eq!(report.deleted, counts([(PrunedKind::Lock, 1)]));
    assert_eq!(report.kept, counts([(KeptReason::Resized, 1)]));
    let outdated = new_process(&world).await.semaphore("resized", 8).permits(1);
    let _permit = outdated.acquire().await.expect("acquires");
    assert_eq!(outdated.inspect().await.expect("reads").limit, Some(2));
}

#[tokio::test]
async fn only_what_nobody_wants_goes_unless_the_user_asks_for_more() {
    let world = world_with_everything().await;
    use_lock(&new_process(&world).await, "recent").await;

    let report = prune(&world, options()).await;

    let deleted = [(PrunedKind::Lock, 1), (PrunedKind::Once, 1), (PrunedKind::Scratch, 1)];
    assert_eq!(report.deleted, counts(deleted));
    let kept = [
        KeptReason::Recent,
        KeptReason::Held,
        KeptReason::ResultRetained,
        KeptReason::ResultForever,
        KeptReason::Payload,
        KeptReason::Crashed,
        KeptReason::Unreadable,
    ];
    assert_eq!(report.kept, counts(kept.map(|reason| (reason, 1))));
    for reason in kept {
        assert_eq!(serde_json::json!(report)["kept"][reason.as_str()], 1);
    }

    let report = prune(&world, everything()).await;

    assert_eq!(report.deleted, counts([(PrunedKind::Lock, 2)]));
    let left = [
        ".leaselock/checked-1",
        "Cargo.lock",
        "forever.lock",
        "long-lease.lock",
        "recent.lock",
        "retained.lock",
        "table.csv",
    ];
    assert_eq!(keys(&world), left);
}

#[tokio::test]
async fn dry_run_changes_nothing_and_counts_what_a_real_run_does() {
    let (with_tickets, _holds) = world_with_tickets().await;
    for world in [world_with_everything().await, crash_and_wait(&with_tickets, HOUR * 2)] {
        let before = objects(&world);

        let dry = prune(&world, everything().dry_run(true)).await;

        assert_eq!(objects(&world), before);
        let real = prune(&world, everything()).await;
        assert!(dry.is_dry_run && !real.is_dry_run && real.total_deleted() > 0);
        assert_eq!((dry.deleted, dry.kept), (real.deleted, real.kept));
    }
}

#[tokio::test]
async fn prefix_limits_the_run_to_its_names() {
    let world = new_world();
    let store = new_process(&world).await;
    for name in ["pay/19", "pay/1999", "pay/19/x", "pay/2", "payday"] {
        use_lock(&store, name).await;
    }
    run_once(&store, "pay/190", Some(HOUR)).await;
    create(&world, ".leaselock/time-1", "").await;
    let world = crash_and_wait(&world, DAY);

    new_process(&world).await.prune("pay/19", &options()).await.expect("prunes");

    assert_eq!(keys(&world), [".leaselock/time-1", "pay/2.lock", "payday.lock"]);
}

#[tokio::test]
async fn age_below_an_hour_is_refused() {
    let store = new_process(&new_world()).await;
    let too_short = options().older_than(HOUR - Duration::from_secs(1));
    let error = store.prune("", &too_short).await.expect_err("is refused");
    assert_eq!(error.kind(), ErrorKind::InvalidOptions);
}

/// Returns a bucket with `count` free locks that were last used a day ago.
async fn world_with_old_locks(count: usize) -> World<ManualClock> {
    let world = new_world();
    let store = new_process(&world).await;
    for number in 0..count {
        use_lock(&store, &format!("pay/{number}")).await;
    }
    crash_and_wait(&world, DAY)
}

/// Hazard H59.
#[tokio::test]
async fn lock_that_is_acquired_between_the_read_and_the_delete_stays() {
    let world = world_with_old_locks(1).await;
    world.bucket.hold_deletes(true);

    let acquire = async {
        until(|| world.bucket.counts().deletes == 1).await;
        let guard = new_process(&world).await.lock("pay/0").acquire().await.expect("acquires");
        world.bucket.hold_deletes(false);
        guard
    };
    let (report, guard) = tokio::join!(prune(&world, options()), acquire);

    assert_eq!(report.kept, counts([(KeptReason::Recent, 1)]));
    guard.renew().await.expect("is still held");
}

#[tokio::test]
async fn process_that_remembers_a_pruned_record_gets_a_larger_token() {
    let world = new_world();
    let store = new_process(&world).await;
    let before = use_lock(&store, "x").await;
    world.clock.advance(DAY);

    assert_eq!(prune(&world, options()).await.total_deleted(), 1);

    assert!(use_lock(&store, "x").await > before);
}

#[tokio::test]
async fn dropped_run_stops_and_the_next_one_deletes_the_rest() {
    let world = world_with_old_locks(120).await;
    let store = new_process(&world).await;
    world.bucket.hold_deletes(true);
    let progress = PruneProgress::new();
    let options = options().progress(&progress);

    tokio::select! {
        _ = store.prune("", &options) => panic!("its deletes are held"),
        () = until(|| world.bucket.counts().deletes >= 96) => {}
    }
    run_ready_tasks().await;
    world.bucket.hold_deletes(false);
    run_ready_tasks().await;

    assert_eq!(world.bucket.counts().deletes, 96, "no more are in flight together");
    assert_eq!(keys(&world).len(), 120);
    store.prune("", &options).await.expect("prunes");
    assert_eq!(progress.report().deleted, counts([(PrunedKind::Lock, 120)]));
    assert_eq!(keys(&world), [""; 0]);
}

/// Hazard H63.
#[tokio::test]
async fn store_that_lets_an_update_and_a_delete_both_succeed_loses_no_record() {
    let world = world_with_everything().await;
    world.bucket.configure(|profile| profile.has_racy_deletes = true);

    let report = prune(&world, everything()).await;

    let unfit = report.unfit.expect("fails the race");
    assert!(unfit.without_hint().contains("both succeeded"), "{unfit:#}");
    assert_eq!(world.bucket.counts().deletes, 0);
    assert_eq!(report.deleted, counts([(PrunedKind::Scratch, 1)]));
}

#[tokio::test]
async fn late_copies_of_creations_do_not_make_a_sound_store_unfit() {
    let mut world = new_world();
    // With digests as versions, a duplicate create restores the object's original version.
    world.bucket.configure(|profile| profile.versions_are_digests = true);
    world.bucket = world.bucket.connect();
    // Delay puts, so that in a race the delete arrives before the update.
    world.bucket.on_request(|request| match request.verb {
        Verb::Put => RequestOutcome::Late(Duration::ZERO),
        _ => RequestOutcome::Plain,
    });
    // Deliver a duplicate of each create right after its object's conditional delete.
    let (copies, creations) = (world.bucket.connect(), Mutex::new(BTreeMap::new()));
    let network = copies.clone();
    world.bucket.on_applied(move |request| {
        let mut creations = creations.lock().expect("no panic");
        if request.verb == Verb::Put && request.options.mode == PutMode::Create {
            creations.insert(request.key.clone(), request.body.clone());
        } else if request.verb == Verb::Delete
            && request.is_conditional
            && let Some(body) = creations.remove(&request.key)
        {
            let copy = network.put_opts(&request.key, body.into(), PutMode::Create.into());
            copy.now_or_never().expect("never waits").expect("is applied");
        }
    });

    let report = prune(&world, everything()).await;

    assert!(report.unfit.is_none(), "{report:?}");
    assert!(copies.counts().creates > 0, "no copy has arrived");
}

#[tokio::test]
async fn store_of_the_callers_own_keeps_its_records() {
    let store = Store::from_object_store(Arc::new(InMemory::new())).check_preconditions(false);
    let report = store.open().await.expect("opens").prune("", &options()).await.expect("reports");
    assert!(report.unfit.expect("is unfit").without_hint().contains("no conditional delete"));
}

/// Keeping these alive stops the processes of [`world_with_tickets`] from releasing anything.
type Holds = ([LockGuard; 2], tokio::task::JoinHandle<()>);

/// Returns a bucket with two locks, `short` and `long`, that each have a reader under a ticket.
/// `long` also has a waiter. The reader's ticket has the default TTL for `short`, and a one-day TTL
/// for `long`.
async fn world_with_tickets() -> (World<ManualClock>, Holds) {
    let world = new_world();
    let store = new_process(&world).await;
    let guards = [
        under_ticket(store.rwlock("short").reader()).await,
        under_ticket(store.rwlock("long").reader().ttl(DAY)).await,
    ];

    let lock = new_process(&world).await.rwlock("long").writer();
    let waiter = tokio::spawn(async move { drop(lock.acquire().await) });
    until(|| keys(&world).iter().filter(|key| key.ends_with(".ticket")).count() == 3).await;
    (world, (guards, waiter))
}

/// Hazard H61.
#[tokio::test]
async fn old_record_stays_while_its_ticket_lives() {
    let (world, _holds) = world_with_tickets().await;
    let world = crash_and_wait(&world, HOUR * 2);

    let report = prune(&world, options()).await;

    assert_eq!(report.deleted, counts([(PrunedKind::Ticket, 1)]), "that of the waiter");
    assert_eq!(report.kept, counts([(KeptReason::Held, 2), (KeptReason::Crashed, 2)]));

    let report = prune(&world, everything()).await;

    assert_eq!(report.deleted, counts([(PrunedKind::Lock, 1), (PrunedKind::Ticket, 1)]));
    let busy =
        new_process(&world).await.rwlock("long").writer().try_acquire().await.expect_err("is held");
    assert_eq!(busy.kind(), ErrorKind::Busy);
}

#[tokio::test]
async fn live_tickets_stay() {
    let (world, _holds) = world_with_tickets().await;
    let report = prune(&world, everything()).await;
    assert_eq!(report.deleted, counts([]));
    assert_eq!(report.kept, counts([(KeptReason::Recent, 5)]));
}

/// Hazard H64.
#[tokio::test]
async fn shared_tickets_stay_where_a_late_renewal_would_create_them_again() {
    let (world, _holds) = world_with_tickets().await;
    let world = crash_and_wait(&world, DAY * 2);
    world.bucket.configure(|profile| profile.updates_create = true);

    let report = prune(&world, everything()).await;

    assert!(report.unfit.expect("is unfit").without_hint().contains("creates it again"));
    assert_eq!(report.deleted, counts([(PrunedKind::Ticket, 1)]), "that of an exclusive waiter");
    assert_eq!(report.kept, counts([(KeptReason::UnfitStore, 4)]));
}

/// Without its ticket, the reader's entry would look released.
#[tokio::test]
async fn ticket_that_shows_a_crash_stays_with_its_record() {
    let world = new_world();
    let table = new_process(&world).await.rwlock("table");
    let writer = table.writer().payload(Payload::from_json_str("7").expect("is JSON"));
    writer.with(async |_| Ok::<_, Error>(())).await.expect("acquires");
    let _reader = under_ticket(table.reader()).await;
    let world = crash_and_wait(&world, DAY);

    for _ in 0..2 {
        let report = prune(&world, options().payloads(true)).await;
        assert_eq!(report.kept, counts([(KeptReason::Crashed, 2)]));
    }
    // Even if crashes may be pruned, the record is kept because it has a payload.
    let before = keys(&world);
    let report = prune(&world, options().crashes(true)).await;
    assert_eq!(report.kept, counts([(KeptReason::Payload, 1)]));
    assert_eq!(keys(&world), before);

    for options in [everything().dry_run(true), everything()] {
        let report = prune(&world, options).await;
        assert_eq!(report.deleted, counts([(PrunedKind::Lock, 1), (PrunedKind::Ticket, 1)]));
    }
    assert_eq!(keys(&world), [""; 0]);
}

#[tokio::test]
async fn fake_store_can_be_pruned() {
    let fake = FakeStore::new();
    use_lock(fake.store(), "x").await;
    fake.advance(HOUR * 2).await;

    let report = fake.store().prune("", &options()).await.expect("prunes");

    assert_eq!(report.deleted, counts([(PrunedKind::Lock, 1)]));
}

#[tokio::test]
async fn run_goes_on_after_records_that_it_may_not_delete() {
    let world = new_world();
    let store = new_process(&world).await;
    // The undeletable `held/` records come first, and there are more of them than `prune` reads at
    // once.
    for number in 0..200 {
        use_lock(&store, &format!("held/{number}")).await;
    }
    use_lock(&store, "old").await;
    let world = crash_and_wait(&world, DAY);
    world.bucket.on_request(|request| match request.verb {
        Verb::Delete if request.key.as_ref().starts_with("held/") => RequestOutcome::DENIED,
        _ => RequestOutcome::Plain,
    });

    let error = new_process(&world).await.prune("", &options()).await.expect_err("is denied");

    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error:?}");
    assert!(error.message().contains("skipped 200 of"), "{error:?}");
    assert!(!keys(&world).contains(&"old.lock".to_owned()));
}
