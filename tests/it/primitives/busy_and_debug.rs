//! Tests API ergonomics: using `?` on a busy lock, and logging our types with `{:?}`.

use std::fmt::Debug;
use std::time::Duration;

use leaselock::once::Start;
use leaselock::quorum::Quorum;
use leaselock::{Error, ErrorKind, Store};

async fn memory() -> Store {
    leaselock::open("memory:///").await.expect("opens")
}

#[track_caller]
fn assert_names_the_holder<G: Debug>(attempt: Result<G, Error>) {
    let error = attempt.expect_err("`?` must not go on without the lock");
    assert_eq!(error.kind(), ErrorKind::Busy);
    assert_eq!(error.holder().expect("has one").owner.label, "first");
    assert!(error.message().contains("by first on "), "{error}");
}

#[tokio::test]
async fn busy_lock_of_every_kind_is_an_error_that_carries_the_holder() {
    let (store, soon) = (memory().await, Duration::from_millis(200));
    let quorum = Quorum::new([memory().await, memory().await, memory().await]).expect("are three");
    let _held = (
        store.lock("x").owner("first").acquire().await.expect("is free"),
        store.rwlock("rw").owner("first").writer().acquire().await.expect("is free"),
        store.semaphore("s", 1).permits(1).owner("first").acquire().await.expect("is free"),
        store.once("o").owner("first").start().await.expect("is new"),
        quorum.lock("q").owner("first").acquire().await.expect("is free"),
    );

    assert_names_the_holder(store.lock("x").try_acquire().await);
    assert_names_the_holder(store.lock("x").acquire_timeout(soon).await);
    assert_names_the_holder(store.election("x").try_campaign().await);
    assert_names_the_holder(store.lock_all(["w", "x"]).try_acquire().await);
    assert_names_the_holder(store.rwlock("rw").reader().try_acquire().await);
    assert_names_the_holder(store.rwlock("rw").writer().try_acquire().await);
    assert_names_the_holder(store.semaphore("s", 1).permits(1).try_acquire().await);
    assert_names_the_holder(store.once("o").try_start().await);
    assert_names_the_holder(quorum.lock("q").try_acquire().await);
}

#[tokio::test]
async fn debug_of_a_handle_is_one_short_line_without_secrets() {
    let store = memory().await;
    let guard = store.lock("held").acquire().await.expect("is free");
    let fence = guard.fence(&store.objects());
    let mut claimed = fence.claim("manifest").await.expect("claims");
    claimed.put("content ".repeat(100)).await.expect("writes");
    let Start::Run(run) = store.once("key").start().await.expect("starts") else {
        panic!("is new")
    };
    let quorum = Quorum::new([memory().await, memory().await, memory().await]).expect("are three");
    #[cfg(unix)]
    let directory = tempfile::tempdir().expect("is made");

    let handles: &[&dyn Debug] = &[
        &store,
        &Store::builder("s3://bucket/locks?aws_secret_access_key=hunter2")
            .option("aws_token", "hunter2"),
        &store.lock("x"),
        &store.rwlock("x"),
        &store.semaphore("x", 2),
        &store.lock_all(["a", "b"]),
        &store.election("x"),
        &store.once("x"),
        &store.objects().read("manifest").await.expect("reads"),
        &store.rwlock("rw").writer().acquire().await.expect("is free"),
        &store.lock_all(["a", "b"]).acquire().await.expect("are free"),
        &store.election("leader").campaign().await.expect("is free"),
        &guard,
        &guard.watch(),
        &fence,
        &claimed,
        &run,
        &quorum,
        &quorum.lock("x"),
        #[cfg(unix)]
        &leaselock_directory::DirectoryStore::open(directory.path()).expect("opens"),
    ];
    for handle in handles {
        let line = format!("{handle:?}");
        assert!(line.len() <= 200 && !line.contains('\n') && !line.contains("hunter2"), "{line}");
    }
    let expected =
        format!("LockGuard {{ name: \"held\", token: {}, held: true, .. }}", guard.token());
    assert_eq!(format!("{guard:?}"), expected);
}
