//! Tests a bucket whose behaviour changes after the store check, while processes are using it
//! (hazard H52). A *pass* is the cached result of a successful check.

use std::sync::Arc;
use std::time::Duration;

use leaselock::{Error, ErrorKind, LockGuard, Store};
use leaselock_test_support::clock::{ManualClock, eventually, eventually_async};
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::{Fault, FaultProxy};
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::timing::EXPIRING_TTL;

/// A bucket behind two proxies, because a proxy can apply only one fault per request.
struct Bucket {
    test_store: TestStore,
    headers: FaultProxy,
    conditions: FaultProxy,
    url: String,
}

impl Bucket {
    fn new() -> Self {
        let test_store = TestStore::on(Backend::Ministack);
        let (headers, url) = test_store.url().expect("has a URL").proxied();
        let (conditions, url) = FaultProxy::in_front_of(&url);
        Self { test_store, headers, conditions, url }
    }

    /// Returns a process that has already used the lock `x`, and so relies on a pass.
    async fn process(&self) -> Store {
        let store = leaselock::open(&self.url).await.expect("opens");
        use_lock(&store).await;
        store
    }

    fn answer_with(&self, header: &'static str, value: &'static str) {
        self.headers.plan(move |_| Fault::AddResponseHeader(header, value.into()));
    }

    /// Turns versioning on, after which Ceph 16 ignores conditions.
    fn turn_versioning_on_like_ceph(&self) {
        self.answer_with("x-amz-version-id", "1");
        self.conditions.on_all_puts(Fault::StripPreconditions);
    }

    async fn repair(&self) {
        self.answer_with("x-amz-version-id", "null");
        self.conditions.pass();
        let operator = leaselock::open(&self.url).await.expect("opens");
        assert!(operator.diagnose_after_repair().await.expect("is open").is_fit());
    }

    async fn wait_until_the_pass_is_withdrawn(&self) {
        let is_withdrawn =
            async || self.test_store.get(".leaselock/checked-1").await.starts_with(b"unfit ");
        eventually_async("the pass is withdrawn", is_withdrawn).await;
    }

    /// Uses a lock through `store`, and returns whether that triggered a store check.
    async fn is_checked_by(&self, store: &Store) -> bool {
        self.headers.clear_log();
        use_lock(store).await;
        eventually("no check is running", || !store.is_being_checked()).await;
        self.headers.log().iter().any(|request| request.path.contains("/check-"))
    }
}

async fn use_lock(store: &Store) {
    store.lock("x").with(async |_| Ok::<_, Error>(())).await.expect("acquires");
}

#[track_caller]
fn assert_unfit(result: leaselock::Result<LockGuard>) {
    let error = result.expect_err("is refused");
    assert_eq!(error.kind(), ErrorKind::UnfitStore, "{error:?}");
}

/// Hazard H52.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn versioning_that_breaks_conditions_stops_running_processes() {
    let bucket = Bucket::new();
    // The first process runs the check itself, and the second reads the cached pass.
    let processes = [bucket.process().await, bucket.process().await];

    bucket.turn_versioning_on_like_ceph();
    for store in &processes {
        assert_unfit(store.lock("x").try_acquire().await);
        assert_unfit(store.lock("y").try_acquire().await);
        eventually("no check is running", || !store.is_being_checked()).await;
    }

    // Locks work again once the mistake is undone, and repeating the mistake is detected too.
    for _ in 0..2 {
        bucket.repair().await;
        use_lock(&processes[0]).await;

        bucket.turn_versioning_on_like_ceph();
        assert_unfit(processes[0].lock("y").try_acquire().await);
        eventually("no check is running", || !processes[0].is_being_checked()).await;
    }
}

/// Hazard H52.
#[tokio::test]
#[ignore = "slow, and needs an emulator"]
async fn each_change_of_a_sound_bucket_costs_one_check() {
    let bucket = Bucket::new();
    let (first, second) = (bucket.process().await, bucket.process().await);

    for (header, value) in
        [("x-amz-version-id", "1"), ("x-amz-version-id", "null"), ("server", "another")]
    {
        bucket.answer_with(header, value);
        assert!(bucket.is_checked_by(&first).await, "{header}: {value}");
        assert!(!bucket.is_checked_by(&first).await, "{header}: {value}");
        assert!(!bucket.is_checked_by(&second).await, "the new pass is in the cache");
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn versioning_of_only_some_keys_does_not_cause_checks_for_ever() {
    let bucket = Bucket::new();
    let store = bucket.process().await;
    bucket.headers.plan(|request| {
        let version = if request.path.ends_with(".lock") { "1" } else { "null" };
        Fault::AddResponseHeader("x-amz-version-id", version.into())
    });

    assert!(bucket.is_checked_by(&store).await);
    use_lock(&store).await;
    assert!(!bucket.is_checked_by(&store).await);
}

/// Hazard H52.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn holder_keeps_its_lease_but_withdraws_the_pass_and_hands_nothing_off() {
    let bucket = Bucket::new();
    let store = bucket.process().await;
    let lock = store.lock("x");
    let next = || {
        let lock = lock.clone();
        tokio::spawn(async move { lock.acquire().await })
    };
    // Start both together, so that the first reserves tokens for a hand-off to the second.
    let (guard, waiter) = match futures::future::select(next(), next()).await {
        futures::future::Either::Left(first) | futures::future::Either::Right(first) => first,
    };
    let guard = guard.expect("does not panic").expect("acquires");

    bucket.turn_versioning_on_like_ceph();
    guard.renew().await.expect("is still renewed");
    bucket.wait_until_the_pass_is_withdrawn().await;

    assert!(guard.is_held());
    guard.release().await.expect("releases");
    assert_unfit(waiter.await.expect("does not panic"));
}

/// Hazard H52.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn waiter_that_is_admitted_without_a_write_of_its_own_notices_too() {
    let bucket = Bucket::new();
    let (holder, waiter) = (bucket.process().await, bucket.process().await);
    // This TTL is long enough that no renewal falls due during the test.
    let lock = |store: &Store| store.lock("x").fair().ttl(Duration::from_secs(60));
    let guard = lock(&holder).acquire().await.expect("acquires");
    let waiting = lock(&waiter);
    let waiting = tokio::spawn(async move { waiting.acquire().await });
    let is_wanted = async || {
        String::from_utf8_lossy(&bucket.test_store.get("x.lock").await).contains("wanted_since")
    };
    eventually_async("the waiter has set wanted_since", is_wanted).await;
    guard.renew().await.expect("shows it to the holder");

    bucket.turn_versioning_on_like_ceph();
    guard.release().await.expect("releases");

    assert_unfit(waiting.await.expect("does not panic"));
}

/// Hazard H52.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn late_renewal_that_shows_the_change_does_not_continue_an_overdue_lease() {
    let bucket = Bucket::new();
    let other = bucket.process().await;
    let clock = ManualClock::new();
    let builder = Store::builder(&bucket.url).clock(Arc::new(clock.clone())).late_renewals(true);
    let store = builder.open().await.expect("opens");
    use_lock(&store).await;
    let lock = store.lock("x").ttl(EXPIRING_TTL).auto_renew(false);
    let paused = lock.acquire().await.expect("acquires");
    // With a manual clock no request times out, even though the lease is short.
    clock.advance(EXPIRING_TTL);
    let successor = other.lock("x").acquire().await.expect("takes over");

    bucket.turn_versioning_on_like_ceph();
    paused.renew().await.expect("overwrites the takeover");

    assert!(successor.is_held() && !paused.is_held());
}

/// Hazard H52.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn fenced_write_that_shows_the_change_is_not_confirmed() {
    let bucket = Bucket::new();
    let objects = bucket.process().await.objects();
    objects.put_new("first", "1").await.expect("writes");

    bucket.turn_versioning_on_like_ceph();

    let error = objects.put_new("first", "2").await.expect_err("may have replaced an object");
    assert_eq!(error.kind(), ErrorKind::Unconfirmed, "{error:?}");
    let error = objects.put_new("second", "1").await.expect_err("is refused");
    assert_eq!(error.kind(), ErrorKind::UnfitStore, "{error:?}");
}

/// Hazard H52.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn no_lease_is_resumed_after_the_change() {
    let bucket = Bucket::new();
    let store = bucket.process().await;
    let lock = store.lock("x").ttl(Duration::from_mins(10)).auto_renew(false);
    let guard = lock.acquire().await.expect("acquires");
    let holder = guard.detach().await.expect("detaches").holder;

    bucket.turn_versioning_on_like_ceph();

    assert_unfit(store.lock("x").resume(holder).await);
}
