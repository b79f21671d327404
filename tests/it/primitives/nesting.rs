//! Tests code that tries to acquire a name it already holds.

#![allow(clippy::disallowed_methods, reason = "waits in real time, with generous bounds")]

use std::assert_matches;
use std::time::Duration;

use futures::future::{FutureExt, LocalBoxFuture};
use leaselock::once::{Outcome, Start};
use leaselock::quorum::Quorum;
use leaselock::{Error, ErrorKind, Result, Store, block_on};
use leaselock_test_support::busy::BusyResult;

/// Generous, because test hosts can be slow and busy.
const LONG: Duration = Duration::from_secs(60);
const NAME: &str = "job/x";

async fn open() -> Store {
    leaselock::open("memory:///").await.expect("opens")
}

async fn assert_deadlock<T>(call: impl Future<Output = Result<T>>) {
    let outcome = tokio::time::timeout(LONG, call).await.expect("does not wait");
    let error = outcome.map(drop).expect_err("would wait for itself");
    assert_eq!(error.kind(), ErrorKind::Deadlock, "{error}");
    let hint = error.hint().expect("says what to do");
    assert!(hint.contains("remove one of the two") || hint.contains("another prefix"), "{hint}");
}

/// Requests `NAME` through every API that waits without a timeout, and asserts that each reports a
/// deadlock.
fn assert_every_wait_is_refused(store: &Store) -> LocalBoxFuture<'_, ()> {
    async move {
        assert_deadlock(store.lock(NAME).acquire()).await;
        assert_deadlock(store.lock(NAME).fair().with(async |_| Ok::<_, Error>(()))).await;
        assert_deadlock(store.lock_all(["a", NAME]).acquire()).await;
        assert_deadlock(store.election(NAME).lead(async |_| Ok::<_, Error>(()))).await;
        assert_deadlock(store.once(NAME).start()).await;
        assert_deadlock(store.each("job").run(["x"], async |_, _| Ok::<_, Error>(()))).await;
    }
    .boxed_local()
}

#[tokio::test]
async fn every_kind_of_work_is_refused_the_name_that_it_holds() {
    let store = open().await;
    let inner = async || {
        assert_every_wait_is_refused(&store).await;
        Ok::<_, Error>(())
    };

    store.lock(NAME).with(async |_| inner().await).await.expect("is held");
    store.election(NAME).lead(async |_| inner().await).await.expect("is held");

    // `NAME` comes last in a long list of names.
    let names = (0..100).map(|number| format!("b/{number}")).chain([NAME.to_owned()]);
    let all = store.lock_all(names).acquire().await.expect("is free");
    all.run(assert_every_wait_is_refused(&store)).await.expect("is held");
    all.release().await.expect("releases");

    let work = async |_: &_| store.lock("between").with(async |_| inner().await).await;
    assert_matches!(store.once(NAME).run(work).await, Ok(Outcome::Ran(())));
}

#[test]
#[cfg(unix)]
fn blocking_call_is_refused_also_through_a_store_that_was_opened_again() {
    let directory = tempfile::tempdir().expect("is made");
    let url = format!("file://{}", directory.path().display());
    let open = |prefix| block_on(Store::builder(&url).prefix(prefix).open()).expect("opens");
    let (store, reopened, elsewhere) = (open("one"), open("one"), open("other"));

    let work = async |_: &_| {
        let refused = reopened.lock(NAME).acquire().now_or_never().expect("does not wait");
        assert_eq!(refused.expect_err("is held").kind(), ErrorKind::Deadlock);
        let refused = block_on(reopened.once(NAME).start());
        assert_eq!(refused.expect_err("is held").kind(), ErrorKind::Deadlock);
        block_on(elsewhere.lock(NAME).with(async |_| Ok::<_, Error>(()))).expect("is another lock");
        Ok::<_, Error>(())
    };
    block_on(store.lock(NAME).with(work)).expect("is held");
}

#[tokio::test]
async fn read_write_lock_is_refused_within_itself_in_every_mode() {
    let store = open().await;
    let (reader, writer) = (store.rwlock(NAME).reader(), store.rwlock(NAME).writer());

    let reading = async || {
        assert_deadlock(writer.acquire()).await;
        assert_deadlock(reader.acquire()).await;
        reader.acquire_timeout(LONG).await.expect("readers share").release().await?;
        Ok::<_, Error>(())
    };
    reader.with(async |_| reading().await).await.expect("is held");

    let writing = async |guard: &leaselock::LockGuard| {
        assert_deadlock(writer.acquire()).await;
        assert_deadlock(reader.acquire()).await;
        let other_kind = store.lock(NAME).acquire().await.expect_err("is no plain lock");
        assert_eq!(other_kind.kind(), ErrorKind::WrongKind);

        guard.downgrade().await.expect("is a writer");
        reading().await
    };
    writer.with(writing).await.expect("is held");
}

#[tokio::test]
async fn permits_are_refused_if_they_exceed_the_limit_with_those_of_the_caller() {
    let store = open().await;
    let semaphore = store.semaphore(NAME, 3);
    let (one, two) = (semaphore.permits(1), semaphore.permits(2));

    let holding_two = async |guard: &leaselock::LockGuard| {
        assert_deadlock(two.acquire()).await;
        // `guard.run` wraps the call in a permit that already encloses it. That permit must count
        // only once.
        guard.run(one.with(async |_| Ok::<_, Error>(()))).await?
    };
    one.with(async |_| one.with(holding_two).await).await.expect("has three");
}

#[tokio::test]
async fn nested_permits_go_by_the_limit_after_a_resize() {
    let store = open().await;
    let semaphore = store.semaphore(NAME, 2);
    let (one, two) = (semaphore.permits(1), semaphore.permits(2));
    one.with(async |_| Ok::<_, Error>(())).await.expect("is free");

    semaphore.resize(4).await.expect("resizes");
    two.with(async |_| two.with(async |_| Ok::<_, Error>(())).await).await.expect("has four");

    store.semaphore(NAME, 4).resize(1).await.expect("resizes");
    let refused = async |_: &_| {
        assert_deadlock(one.acquire()).await;
        Ok::<_, Error>(())
    };
    one.with(refused).await.expect("has one");
}

#[tokio::test]
async fn quorum_is_refused_if_the_caller_leaves_it_no_majority() {
    let stores = [open().await, open().await, open().await];
    let lock = Quorum::new(stores.clone()).expect("is odd").lock(NAME);

    let refused = async |_: &_| {
        assert_deadlock(lock.acquire()).await;
        Ok::<_, Error>(())
    };
    lock.with(refused).await.expect("is held");

    let with_one_member = async |_: &_| {
        lock.with(async |_| Ok::<_, Error>(())).await.expect("two stores are left");
        stores[1].lock(NAME).with(refused).await
    };
    stores[0].lock(NAME).with(with_one_member).await.expect("both are held");
}

/// The quorum keeps trying to acquire its missing member, and could get it before the work does.
#[tokio::test]
async fn work_of_a_quorum_is_refused_a_member_that_the_quorum_does_not_hold_yet() {
    let stores = [open().await, open().await, open().await];
    let lock = Quorum::new(stores.clone()).expect("is odd").lock(NAME);
    let _rival = stores[2].lock(NAME).acquire().await.expect("is free");

    let work = async |_: &_| {
        assert_deadlock(stores[2].lock(NAME).acquire()).await;
        Ok::<_, Error>(())
    };
    lock.with(work).await.expect("two stores are free");
}

#[tokio::test]
async fn waits_that_can_end_are_allowed() {
    let store = open().await;
    let lock = store.lock(NAME);

    let guard = lock.acquire().await.expect("is free");
    assert!(lock.acquire().now_or_never().is_none(), "another task may get the guard");

    let mut spawned = None;
    let work = async {
        assert!(lock.try_acquire().await.is_busy());
        assert!(lock.acquire_timeout(Duration::from_millis(10)).await.is_busy());

        let lock = lock.clone();
        spawned = Some(tokio::spawn(async move { lock.acquire().await }));
        tokio::task::yield_now().await;
    };
    guard.run(work).await.expect("is held");
    guard.release().await.expect("releases");
    drop(spawned.expect("was spawned").await.expect("does not panic").expect("has waited"));

    let permit = store.semaphore("permits", 2).permits(1);
    permit.with(async |_| permit.with(async |_| Ok::<_, Error>(())).await).await.expect("has two");

    let once = store.once("key");
    let Ok(Start::Run(run)) = once.start().await else { panic!("has not run") };
    assert!(run.guard().run(once.try_start()).await.expect("is held").is_busy());
    assert_deadlock(async { run.guard().run(once.start()).await? }).await;
}
