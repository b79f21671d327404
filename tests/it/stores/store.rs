//! Tests the store check that precedes the first write, the store's clock, and listings.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use leaselock::clock::{Clock, SystemClock};
use leaselock::inspect::LockState;
use leaselock::{ErrorKind, Lock, ReleaseOutcome, Store, StoreBuilder, TaskRuntime};
use leaselock_check::{Check, Depth};
use leaselock_test_support::bucket::{Bucket, RequestOutcome, Verb};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::ManualClock;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult,
};

use crate::crowd::under_ticket;

const TTL: Duration = Duration::from_secs(30);
const SECOND: Duration = Duration::from_secs(1);

fn on(objects: &Bucket, clock: &ManualClock) -> StoreBuilder {
    Store::from_object_store(objects.as_store())
        .clock(Arc::new(clock.clone()))
        .runtime(TaskRuntime::Current)
}

/// Returns a manual clock that starts at the system time, which an in-memory store uses to
/// timestamp its objects.
fn clock_like_the_stores() -> ManualClock {
    let clock = ManualClock::new();
    clock.move_wall(SystemClock.now().wall.micros() - clock.now().wall.micros());
    clock
}

async fn is_held(lock: &Lock) -> bool {
    lock.try_acquire().await.is_busy()
}

#[tokio::test]
async fn store_is_checked_once_before_its_first_write() {
    let (objects, clock) = (Bucket::in_memory(), ManualClock::new());
    let store = on(&objects, &clock).open().await.expect("opens");
    assert_eq!(objects.counts().total(), 0);
    let guard = store.lock("x").acquire().await.expect("is fit");
    assert!(
        objects.counts().writes() > 10,
        "the check lets several writers race: {:?}",
        objects.counts()
    );
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    objects.reset();
    let _guard = store.lock("x").acquire().await.expect("is fit");
    assert_eq!(objects.counts().total(), 1, "{:?}", objects.counts());
}

#[tokio::test]
async fn unfit_store_gets_no_record() {
    let (objects, clock) = (Bucket::in_memory(), ManualClock::new());
    objects.configure(|profile| profile.has_racy_writes = true);
    let store = on(&objects, &clock).open().await.expect("opens");
    let error = store.lock("x").acquire().await.expect_err("is not atomic");
    assert_eq!(error.kind(), ErrorKind::UnfitStore);
    // A break admits no holder, so its store check skips the races.
    let order = leaselock::Break::force();
    let error = store.lock("x").break_lease(order).await.expect_err("has no record");
    assert_eq!(error.kind(), ErrorKind::NotHeld);
    assert_eq!(store.lock("x").inspect().await.expect("reads").state, LockState::Absent);
}

#[tokio::test]
async fn store_in_memory_shows_the_end_of_a_lease() {
    let clock = clock_like_the_stores();
    let builder = Store::builder("memory:///").clock(Arc::new(clock.clone()));
    let store = builder.runtime(TaskRuntime::Current).open().await.expect("opens");
    let lock = |name: &str| store.lock(name).ttl(TTL).auto_renew(false);
    for name in ["x", "y"] {
        std::mem::forget(lock(name).acquire().await.expect("acquires"));
    }
    clock.advance(TTL - SECOND);
    assert!(is_held(&lock("x")).await);
    let info = lock("x").inspect().await.expect("reads");
    let remaining = info.holders[0].remaining.expect("is known without a request");
    assert!(remaining > SECOND && remaining < SECOND * 3, "{remaining:?}");
    assert_eq!(info.state, LockState::Held);
    clock.advance(SECOND * 2);
    assert_eq!(lock("y").inspect().await.expect("reads").state, LockState::Expired);
    assert!(!is_held(&lock("y")).await);
}

#[tokio::test]
async fn inspect_costs_one_request() {
    let (objects, clock) = (Bucket::in_memory(), clock_like_the_stores());
    let store = on(&objects, &clock).check_preconditions(false).open().await.expect("opens");
    let guard = store.lock("x").ttl(TTL).auto_renew(false).acquire().await.expect("acquires");
    objects.reset();
    let info = store.lock("x").inspect().await.expect("reads");
    assert_eq!(objects.counts().total(), 1, "{:?}", objects.counts());
    assert_eq!((info.state, info.holders[0].remaining), (LockState::Held, None));
    drop(guard);
}

/// When the store's clock and the contender's disagree, the store-clock rule is disabled. But a new
/// lock still needs a first token.
#[tokio::test]
async fn first_token_comes_from_the_store_if_clocks_disagree() {
    let (objects, clock) = (Bucket::in_memory(), clock_like_the_stores());
    let store = on(&objects, &clock).check_preconditions(false).open().await.expect("opens");
    let first = store.lock("x").acquire().await.expect("acquires");
    clock.advance(TTL * 40);
    let second = store.lock("y").acquire().await.expect("acquires");
    let now = SystemClock.now().wall.micros();
    for token in [first.token(), second.token()] {
        let ahead = i64::try_from(token.get()).expect("is small") - now;
        assert!((-60_000_000..60_000_000).contains(&ahead), "{token} is not near the store's time");
    }
}

#[tokio::test]
async fn listing_returns_the_locks_below_a_prefix() {
    let (objects, clock) = (Bucket::in_memory(), ManualClock::new());
    let store = on(&objects, &clock).prefix("p%20q").open().await.expect("opens");
    let names = ["a", "etl/größe", "etl/nightly"];
    for name in names {
        let guard = store.lock(name).acquire().await.expect("acquires");
        assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    }
    let listed = |prefix: &str| {
        store.listing(prefix).records().map_ok(|info| info.name).try_collect::<Vec<_>>()
    };
    let mut all = listed("").await.expect("lists");
    all.sort();
    assert_eq!(all, names);
    let mut some = listed("etl/").await.expect("lists");
    some.sort();
    assert_eq!(some, names[1..]);
    // `names` reads no records.
    let before = objects.counts().reads();
    let mut alone: Vec<_> = store
        .listing("etl/")
        .names()
        .map_ok(|listed| listed.name)
        .try_collect()
        .await
        .expect("lists");
    alone.sort();
    assert_eq!(alone, names[1..]);
    assert_eq!(objects.counts().reads(), before);
}

/// Ways in which some servers deviate from their protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quirk {
    /// Returns the full object for a conditional read, ignoring the condition.
    IgnoresIfNoneMatch,
    /// Reports "not modified" as a failed precondition, as `object_store_opendal` 0.60.5 does.
    PollFailsPrecondition,
    /// Denies every conditional read, as happens behind a proxy that drops a signed header.
    DeniesPolls,
    /// Fails every conditional read with a server error.
    FailsPolls,
    /// Answers every read with "not modified".
    NeverModified,
    /// Acknowledges writes of records without an ETag or a version.
    NoETag,
    /// Lists one object, and then sends nothing.
    HangsWhileListing,
    /// Lists one object, and then panics.
    PanicsWhileListing,
}

#[derive(Debug)]
struct Quirky(InMemory, Quirk);

impl std::fmt::Display for Quirky {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.1)
    }
}

#[async_trait]
impl ObjectStore for Quirky {
    async fn get_opts(
        &self,
        at: &Path,
        mut options: GetOptions,
    ) -> object_store::Result<GetResult> {
        let (path, is_poll) = (at.to_string(), options.if_none_match.is_some());
        match self.1 {
            Quirk::IgnoresIfNoneMatch => options.if_none_match = None,
            Quirk::PollFailsPrecondition => {
                return self.0.get_opts(at, options).await.map_err(|error| match error {
                    object_store::Error::NotModified { path, source } => {
                        object_store::Error::Precondition { path, source }
                    }
                    other => other,
                });
            }
            Quirk::DeniesPolls if is_poll => {
                return Err(object_store::Error::PermissionDenied { path, source: "403".into() });
            }
            Quirk::FailsPolls if is_poll => {
                let source = "503 Service Unavailable".into();
                return Err(object_store::Error::Generic { store: "Quirky", source });
            }
            Quirk::NeverModified => {
                return Err(object_store::Error::NotModified { path, source: "as always".into() });
            }
            _ => {}
        }
        self.0.get_opts(at, options).await
    }

    async fn put_opts(
        &self,
        at: &Path,
        body: PutPayload,
        options: PutOptions,
    ) -> object_store::Result<PutResult> {
        let mut result = self.0.put_opts(at, body, options).await?;
        if self.1 == Quirk::NoETag && at.as_ref().ends_with(".lock") {
            (result.e_tag, result.version) = (None, None);
        }
        Ok(result)
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        options: PutMultipartOptions,
    ) -> object_store::Result<Box<dyn MultipartUpload>> {
        self.0.put_multipart_opts(at, options).await
    }

    fn delete_stream(
        &self,
        keys: BoxStream<'static, object_store::Result<Path>>,
    ) -> BoxStream<'static, object_store::Result<Path>> {
        self.0.delete_stream(keys)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, object_store::Result<ObjectMeta>> {
        let listed = self.0.list(prefix);
        match self.1 {
            Quirk::HangsWhileListing => listed.take(1).chain(stream::pending()).boxed(),
            Quirk::PanicsWhileListing => {
                listed.take(1).chain(stream::poll_fn(|_| panic!("a fault while listing"))).boxed()
            }
            _ => listed,
        }
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> object_store::Result<ListResult> {
        self.0.list_with_delimiter(prefix).await
    }

    async fn copy_opts(
        &self,
        from: &Path,
        to: &Path,
        options: CopyOptions,
    ) -> object_store::Result<()> {
        self.0.copy_opts(from, to, options).await
    }
}

async fn quirky(quirk: Quirk, clock: &ManualClock) -> Store {
    let objects = Arc::new(Quirky(InMemory::new(), quirk));
    clock.process(objects).open().await.expect("opens")
}

async fn checked_and_quirky(quirk: Quirk, clock: &ManualClock) -> Store {
    let objects = Arc::new(Quirky(InMemory::new(), quirk));
    clock.process(objects).check_preconditions(true).open().await.expect("opens")
}

#[tokio::test]
async fn store_that_refuses_the_read_of_waiters_is_refused_at_the_first_lock() {
    for quirk in [Quirk::PollFailsPrecondition, Quirk::DeniesPolls] {
        let store = checked_and_quirky(quirk, &ManualClock::new()).await;

        let error = store.lock("x").try_acquire().await.expect_err("is refused");

        assert_eq!(error.kind(), ErrorKind::UnfitStore, "{error:?}");
        assert!(error.message().contains("conditional read"), "{error:?}");
        let diagnosis = store.diagnose().await.expect("is open");
        let against: Vec<_> = diagnosis.findings.iter().filter(|it| it.speaks_against()).collect();
        let [finding] = against[..] else { panic!("{against:?}") };
        assert_eq!((finding.check, finding.is_proof), ("read it if it has changed", false));
    }
}

#[tokio::test]
async fn one_denied_read_of_waiters_does_not_fail_the_store() {
    let (clock, bucket) = (ManualClock::new(), Bucket::in_memory());
    let has_denied = Arc::new(AtomicBool::new(false));
    let denied = Arc::clone(&has_denied);
    bucket.on_request(move |request| {
        let is_poll = request.verb == Verb::Get && request.is_conditional;
        if is_poll && !denied.swap(true, Ordering::SeqCst) {
            RequestOutcome::DENIED
        } else {
            RequestOutcome::Plain
        }
    });
    let store = clock.process(bucket.as_store()).check_preconditions(true);
    let store = store.open().await.expect("opens");

    let _guard = store.lock("x").try_acquire().await.expect("acquires");

    assert!(has_denied.load(Ordering::SeqCst));
}

#[tokio::test]
async fn check_on_its_own_also_refuses_a_failed_precondition_of_a_read() {
    let objects = Quirky(InMemory::new(), Quirk::PollFailsPrecondition);
    let diagnosis = Check::new(&objects, "scratch".into()).run(Depth::Full).await;
    assert!(!diagnosis.is_fit(), "{diagnosis:?}");
}

#[tokio::test]
async fn store_that_ignores_the_condition_of_a_read_passes_the_check() {
    let store = checked_and_quirky(Quirk::IgnoresIfNoneMatch, &ManualClock::new()).await;
    let guard = store.lock("x").try_acquire().await.expect("passes");
    guard.release().await.expect("releases");
}

#[tokio::test]
async fn server_error_for_the_read_of_waiters_is_an_outage() {
    let clock = ManualClock::new();
    let store = checked_and_quirky(Quirk::FailsPolls, &clock).await;
    let error = clock.passing(store.lock("x").try_acquire()).await.expect_err("is not checked");
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}");
}

#[tokio::test]
async fn full_answer_with_the_same_version_is_no_change() {
    let clock = ManualClock::new();
    let store = quirky(Quirk::IgnoresIfNoneMatch, &clock).await;
    let guard = store.lock("x").ttl(TTL).auto_renew(false).acquire().await.expect("acquires");
    std::mem::forget(guard);
    let began = clock.now().boot;
    let waiter = store.lock("x").ttl(TTL).store_clock(false);
    let waiting = tokio::spawn(async move { waiter.acquire().await });
    while !waiting.is_finished() {
        clock.advance(SECOND / 10);
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
    }
    assert!(waiting.await.expect("no panic").is_ok());
    let waited = clock.now().boot.since(began);
    assert!(waited >= Duration::from_millis(30_650) && waited < TTL + SECOND, "{waited:?}");
}

#[tokio::test]
async fn not_modified_without_a_condition_is_an_error() {
    let store = quirky(Quirk::NeverModified, &ManualClock::new()).await;
    let error = store.lock("x").try_acquire().await.expect_err("makes no sense");
    assert_eq!(error.kind(), ErrorKind::UnfitStore, "{error:?}");
}

#[tokio::test]
async fn write_without_an_etag_is_read_back() {
    let clock = ManualClock::new();
    let store = quirky(Quirk::NoETag, &clock).await;
    let guard = store.lock("x").acquire().await.expect("acquires");
    guard.renew().await.expect("renews");
    assert!(is_held(&store.lock("x")).await);
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
    assert!(!is_held(&store.lock("x")).await);
}

#[tokio::test]
async fn listing_that_hangs_or_panics_ends_with_an_error() {
    for (quirk, kind) in [
        (Quirk::HangsWhileListing, ErrorKind::Unavailable),
        (Quirk::PanicsWhileListing, ErrorKind::Internal),
    ] {
        let clock = ManualClock::new();
        let store = quirky(quirk, &clock).await;
        for name in ["a", "b"] {
            let guard = store.lock(name).acquire().await.expect("acquires");
            guard.release().await.expect("releases");
        }
        let names =
            clock.passing(store.listing("").names().map(error_kind).collect::<Vec<_>>()).await;
        let infos =
            clock.passing(store.listing("").records().map(error_kind).collect::<Vec<_>>()).await;
        assert_eq!(names.last(), Some(&Some(kind)), "{quirk:?}: {names:?}");
        assert_eq!(infos.last(), Some(&Some(kind)), "{quirk:?}: {infos:?}");
    }
}

#[tokio::test]
async fn shutdown_ends_a_listing_with_an_error() {
    let clock = ManualClock::new();
    let store = quirky(Quirk::HangsWhileListing, &clock).await;
    let guard = store.lock("a").acquire().await.expect("acquires");
    guard.release().await.expect("releases");
    let mut names = store.listing("").names();
    assert_eq!(names.next().await.expect("an item").expect("a name").name, "a");
    store.shutdown().await;
    let mut later = store.listing("").records();
    for error in [names.next().await.map(error_kind), later.next().await.map(error_kind)] {
        assert_eq!(error, Some(Some(ErrorKind::ShutDown)));
    }
    assert!(names.next().await.is_none() && later.next().await.is_none());
}

#[tokio::test]
async fn work_is_dropped_when_a_shutdown_releases_the_lock() {
    let store = leaselock::open("memory:///").await.expect("opens");
    let under = under_ticket(store.rwlock("a").reader()).await;
    let alone = store.lock("b").acquire().await.expect("acquires");
    let several = store.lock_all(["c", "d"]).acquire().await.expect("acquires");
    let work = std::future::pending::<()>;
    let mut runs =
        [under.run(work()).boxed(), alone.run(work()).boxed(), several.run(work()).boxed()];
    let mut ends = || runs.each_mut().map(|run| run.now_or_never().map(error_kind));
    assert_eq!(ends(), [None; 3]);
    store.shutdown().await;
    assert_eq!(ends(), [Some(Some(ErrorKind::ShutDown)); 3]);
    let answers = [under.check(), alone.check(), alone.run(async {}).await];
    assert_eq!(answers.map(error_kind), [Some(ErrorKind::ShutDown); 3]);
    let claim = alone.fence(&store.objects()).claim("x").await.map(drop);
    for answer in [alone.renew().await, alone.confirm().await, claim] {
        let error = answer.expect_err("is released");
        assert_eq!(error.kind(), ErrorKind::Lost);
        assert!(error.message().contains("it was released"), "{error}");
    }
}

#[tokio::test]
async fn shutdown_finds_the_guards_among_many_that_have_ended() {
    let (store, mut kept) = (leaselock::open("memory:///").await.expect("opens"), Vec::new());
    for number in 0..300 {
        let guard = store.lock(number.to_string()).acquire().await.expect("acquires");
        if number % 100 == 0 {
            kept.push(guard);
        } else {
            guard.release().await.expect("releases");
        }
    }
    let report = store.shutdown().await;
    assert_eq!((report.released, report.unconfirmed), (3, 0));
    assert!(kept.iter().all(|guard| !guard.is_held()));
}

fn error_kind<T>(item: leaselock::Result<T>) -> Option<ErrorKind> {
    item.err().map(|error| error.kind())
}

/// The consumer pauses for longer than any request timeout.
#[tokio::test]
async fn listing_continues_after_a_pause_of_its_reader() {
    let (objects, clock) = (Bucket::in_memory(), ManualClock::new());
    let store = on(&objects, &clock).open().await.expect("opens");
    for number in 0..60 {
        let guard = store.lock(format!("n/{number}")).acquire().await.expect("acquires");
        guard.release().await.expect("releases");
    }
    let mut listing = store.listing("").records();
    assert!(listing.next().await.expect("an item").is_ok());
    clock.advance(60 * SECOND);
    assert_eq!(listing.try_collect::<Vec<_>>().await.expect("lists").len(), 59);
}
