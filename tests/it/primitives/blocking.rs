//! Tests the library from synchronous code. None of these tests has an async runtime.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leaselock::once::Outcome;
use leaselock::{Break, Error, ErrorKind, LossReason, ReleaseOutcome, Store, block_on};
use leaselock_test_support::loss::loss_of;
use leaselock_test_support::timing::FAST_RENEWAL;

use crate::crowd::under_ticket;

struct Directory {
    _files: tempfile::TempDir,
    url: String,
}

impl Directory {
    fn new() -> Self {
        let files = tempfile::tempdir().expect("is made");
        let url = url::Url::from_directory_path(files.path()).expect("is absolute").to_string();
        Self { _files: files, url }
    }

    fn open(&self) -> Store {
        block_on(leaselock::open(&self.url)).expect("opens")
    }
}

#[test]
fn blocking_threads_lose_no_increment() {
    let directory = Directory::new();
    let counter = Arc::new(AtomicU64::new(0));
    let threads: Vec<_> = (0..4)
        .map(|_| {
            let (store, counter) = (directory.open(), Arc::clone(&counter));
            std::thread::spawn(move || {
                for _ in 0..5 {
                    let guard = block_on(store.lock("counter").acquire()).expect("acquires");
                    guard.check().expect("is held");
                    let seen = counter.load(Ordering::SeqCst);
                    std::thread::yield_now();
                    counter.store(seen + 1, Ordering::SeqCst);
                    block_on(guard.release()).expect("releases");
                }
            })
        })
        .collect();
    for thread in threads {
        thread.join().expect("no panic");
    }
    assert_eq!(counter.load(Ordering::SeqCst), 20);
}

#[test]
fn check_returns_the_reason_of_the_loss() {
    let directory = Directory::new();
    let (store, operator) = (directory.open(), directory.open());
    let lock = store.lock("x").renew_every(FAST_RENEWAL);
    let guard = block_on(lock.acquire()).expect("acquires");
    guard.check().expect("is held");
    block_on(operator.lock("x").break_lease(Break::force())).expect("breaks");
    let reason = block_on(guard.lost());
    let error = guard.check().expect_err("is broken");
    assert_eq!(error.kind(), ErrorKind::Lost);
    assert!(error.message().contains(&reason.to_string()), "{error}");
    assert_eq!(loss_of(block_on(guard.release())), reason);
}

/// With no runtime to provide a timer, the library has to track the deadline itself.
#[test]
fn max_hold_ends_a_lease_without_a_runtime() {
    let directory = Directory::new();
    let lock = directory.open().rwlock("x").reader().max_hold(Duration::from_millis(100));
    let guard = block_on(under_ticket(lock));
    assert_eq!(block_on(guard.lost()), LossReason::MaxHold);
}

#[test]
fn once_accepts_blocking_work() {
    let directory = Directory::new();
    let store = directory.open();
    let work = async |_: &leaselock::LockGuard| {
        let guard = block_on(store.lock("inner").acquire()).expect("acquires within the work");
        Ok::<_, Error>(block_on(guard.release()).expect("releases") == ReleaseOutcome::Released)
    };
    let ran = block_on(store.once("x").run(work)).expect("runs");
    assert_matches!(ran, Outcome::Ran(true));
}

/// Dropping a guard immediately is a mistake, so the compiler must warn about it. If it doesn't,
/// the `#[expect]` attributes below fail the build.
#[test]
#[deny(unfulfilled_lint_expectations)]
fn unused_guards_cause_a_warning() {
    let directory = Directory::new();
    let store = directory.open();
    #[expect(unused_must_use)]
    {
        Store::builder(&directory.url);
    }
    #[expect(unused_must_use)]
    {
        block_on(store.lock("lock").acquire()).expect("acquires");
    }
    #[expect(unused_must_use)]
    {
        block_on(store.rwlock("table").writer().acquire()).expect("acquires");
    }
    #[expect(unused_must_use)]
    {
        block_on(store.lock_all(["a", "b"]).acquire()).expect("acquires");
    }
    #[expect(unused_must_use)]
    {
        block_on(store.election("leader").campaign()).expect("is elected");
    }
    #[expect(unused_must_use)]
    {
        block_on(store.once("key").start()).expect("starts");
    }
}
