//! The wake-up pipe: a write wakes the waiters on the same host that it lets in.
//!
//! The waiters here poll twice an hour and leases last for an hour. So a waiter acquires in time
//! only if it is woken.
#![cfg(target_os = "linux")]
#![allow(clippy::disallowed_methods, reason = "the wake-up pipe only works with the real clock")]

use std::any::Any;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use leaselock::{Break, Lock, LockOptions, PollPolicy, Store};
use leaselock_test_support::clock::{eventually, eventually_async};
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::proxy::{Fault, FaultProxy};

const HOUR: Duration = Duration::from_secs(3600);
const RARELY: PollPolicy = PollPolicy::new().shortest(Duration::from_secs(1800)).longest(HOUR);

struct World {
    proxy: FaultProxy,
    url: String,
}

impl World {
    fn new() -> Self {
        let (proxy, url) = Backend::Minio.fresh_url().proxied();
        Self { proxy, url }
    }

    /// A store that shares nothing with the others but the host.
    async fn process(&self) -> Store {
        Store::builder(&self.url).check_preconditions(false).open().await.expect("opens")
    }

    async fn lock(&self) -> Lock {
        self.process().await.lock("x").ttl(HOUR).polling(RARELY)
    }

    /// Lets the next request for the record with this method take effect, but holds its response back.
    fn hold_next_response(&self, method: &'static str) {
        let is_armed = AtomicBool::new(true);
        self.proxy.plan(move |request| {
            let is_meant = request.method == method && request.path.ends_with("/x.lock");
            if is_meant && is_armed.swap(false, SeqCst) {
                Fault::CommitThenHold
            } else {
                Fault::Pass
            }
        });
    }

    async fn until_tickets(&self, count: usize) {
        let lock = self.lock().await;
        let are_there = async || lock.inspect().await.expect("reads").waiters.len() == count;
        eventually_async("the tickets are in the queue", are_there).await;
    }

    /// Waits until some waiters have sent their last request, so that only a ring can wake them. A waiter without a
    /// ticket reads once to find the lock busy, and once more with its wake-up pipe open.
    async fn until_asleep(&self, waiters: usize) {
        let requests = || {
            let log = self.proxy.log();
            log.iter().filter(|entry| entry.path.contains("/x.")).count()
        };
        eventually("the waiters sleep", || requests() >= 2 * waiters).await;
    }
}

/// A waiter with a ticket would poll by itself after 20 s.
async fn woken<T>(waiter: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(15), waiter).await.expect("the waiter was not woken")
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn admission_before_the_response_to_the_sign_wakes_the_waiter() {
    let world = World::new();
    let holder = world.lock().await.acquire().await.expect("is free");

    world.hold_next_response("PUT");
    let lock = world.lock().await.fair();
    let waiter = tokio::spawn(async move { lock.acquire().await });
    eventually("the record shows the waiter", || world.proxy.held_responses() == 1).await;
    holder.release().await.expect("releases");
    world.proxy.release_responses();

    assert!(woken(waiter).await.expect("no panic").expect("acquires").is_held());
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn release_before_the_response_to_the_first_read_wakes_the_waiter() {
    let world = World::new();
    let holder = world.lock().await.acquire().await.expect("is free");

    world.hold_next_response("GET");
    let lock = world.lock().await;
    let waiter = tokio::spawn(async move { lock.acquire().await });
    eventually("the store has shown the holder", || world.proxy.held_responses() == 1).await;
    holder.release().await.expect("releases");
    world.proxy.release_responses();

    assert!(woken(waiter).await.expect("no panic").expect("acquires").is_held());
}

/// Waits for a lock of this kind, and returns its guard.
async fn acquire(store: Store, kind: &str) -> Box<dyn Any + Send> {
    let options = LockOptions::new().ttl(HOUR).polling(RARELY);
    let lock = match kind {
        "plain" => store.lock("x").options(options),
        "with a note" => store.lock("x").options(options).note("why"),
        "fair" => store.lock("x").options(options).fair(),
        "writer" => store.rwlock("x").options(options).writer(),
        "permit" => store.semaphore("x", 1).options(options).permits(1),
        "several" => {
            let locks = store.lock_all(["x"]).options(options);
            return Box::new(locks.acquire().await.expect("acquires"));
        }
        _ => unreachable!("{kind}"),
    };
    Box::new(lock.acquire().await.expect("acquires"))
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn release_wakes_the_waiter_of_each_kind_of_lock() {
    for kind in ["plain", "with a note", "fair", "writer", "permit", "several"] {
        let world = World::new();
        let holder = acquire(world.process().await, kind).await;

        world.proxy.clear_log();
        let waiter = tokio::spawn(acquire(world.process().await, kind));
        world.until_asleep(1).await;
        assert!(!waiter.is_finished(), "{kind}");

        drop(holder);
        woken(waiter).await.expect(kind);
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn downgrade_wakes_the_readers() {
    let world = World::new();
    let writer =
        world.process().await.rwlock("x").ttl(HOUR).writer().acquire().await.expect("is free");
    let mut readers = Vec::new();
    for _ in 0..3 {
        let table = world.process().await.rwlock("x").reader().ttl(HOUR).polling(RARELY);
        readers.push(tokio::spawn(async move { table.acquire().await }));
    }
    world.until_tickets(3).await;

    writer.downgrade().await.expect("is held");
    for reader in readers {
        assert!(woken(reader).await.expect("no panic").expect("acquires").is_held());
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn withdrawal_wakes_the_waiter_behind_it() {
    let world = World::new();
    let own = world.process().await.semaphore("x", 3).permits(1).ttl(HOUR).polling(RARELY);
    let _held = own.acquire().await.expect("is free");
    let other = world.process().await.semaphore("x", 3).permits(3).ttl(HOUR).polling(RARELY);
    let large = tokio::spawn(async move { other.acquire().await });
    world.until_tickets(1).await;
    // The only holder is in this waiter's own process. It waits for the other process's ticket alone.
    let small = tokio::spawn(async move { own.acquire().await });
    world.until_tickets(2).await;

    large.abort();
    assert!(woken(small).await.expect("no panic").expect("acquires").is_held());
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn break_wakes_the_waiter() {
    for kind in ["plain", "fair"] {
        let world = World::new();
        let _dead = acquire(world.process().await, kind).await;
        world.proxy.clear_log();
        let waiter = tokio::spawn(acquire(world.process().await, kind));
        world.until_asleep(1).await;

        world.lock().await.break_lease(Break::force().now()).await.expect("breaks");
        woken(waiter).await.expect(kind);
    }
}

/// The waiters race after the first release, and those who lose join the queue.
#[tokio::test]
#[ignore = "needs an emulator"]
async fn each_of_many_waiters_is_woken_in_its_turn() {
    let world = World::new();
    let mut holder = world.lock().await.acquire().await.expect("is free");
    world.proxy.clear_log();
    let mut waiters = FuturesUnordered::new();
    for _ in 0..12 {
        let lock = world.lock().await;
        waiters.push(tokio::spawn(async move { lock.acquire().await }));
    }
    world.until_asleep(12).await;

    while !waiters.is_empty() {
        holder.release().await.expect("releases");
        let next = woken(waiters.next()).await.expect("one is left");
        holder = next.expect("no panic").expect("acquires");
    }
}

#[tokio::test]
#[ignore = "needs an emulator"]
async fn waiter_is_woken_by_a_process_with_another_spelling_of_the_store() {
    let world = World::new();
    let holder = world.lock().await.acquire().await.expect("is free");
    let url = world.url.replacen("s3:", "s3a:", 1);
    let store = Store::builder(url).option("user_agent", "another").check_preconditions(false);

    world.proxy.clear_log();
    let waiter = tokio::spawn(acquire(store.open().await.expect("opens"), "fair"));
    world.until_asleep(1).await;

    holder.release().await.expect("releases");
    woken(waiter).await.expect("no panic");
}
