//! Tests read-write locks, semaphores and the queue, on every store.

#![allow(clippy::disallowed_methods, reason = "waits in real time, with generous bounds")]

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use leaselock::clock::Clock;
use leaselock::inspect::LockState;
use leaselock::{
    Break, ErrorKind, Lock, LockGuard, LossReason, Payload, ReleaseOutcome, Store, TaskRuntime,
};
use leaselock_test_support::bucket::{Bucket, FailKind};
use leaselock_test_support::busy::BusyResult;
use leaselock_test_support::clock::{ManualClock, eventually_async};
use leaselock_test_support::emulators::Backend;
use leaselock_test_support::on_every_store;
use leaselock_test_support::proxy::Fault;
use leaselock_test_support::test_store::TestStore;
use leaselock_test_support::timing::{BEYOND_STALL, SHORT_TTL};
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use proto::record::Record;
use proto::types::holder::Nonce;

use crate::crowd::{under_one_ticket, under_ticket};
use crate::real_time::{open, wait_for_a_ticket};

on_every_store!(
    readers_share_the_lock_and_a_writer_excludes_them,
    waiting_writer_keeps_new_readers_out,
    downgraded_writer_never_loses_the_lock,
    writers_token_exceeds_those_of_earlier_readers,
    permits_never_exceed_the_limit,
    permits_are_acquired_together_or_not_at_all,
    another_limit_is_refused_until_the_semaphore_is_resized,
    name_belongs_to_one_primitive,
    waiters_acquire_in_the_order_of_the_queue,
    release_grants_the_next_waiter_in_the_same_write,
    cancelled_waiter_leaves_the_queue,
    new_reader_does_not_overtake_the_queue,
    fair_lock_loses_no_increment,
    break_of_a_lock_under_a_ticket_leaves_the_others_held,
    crashed_readers_under_a_ticket_are_taken_over,
    crashed_waiter_does_not_block_the_queue,
    ticket_from_before_the_start_of_the_queue_does_not_wait,
    shutdown_releases_everything,
);

/// Long enough for a slow host.
const LONG: Duration = Duration::from_secs(60);

/// Waits until `name` has exactly `length` waiters.
async fn wait_for_queue(store: &Store, name: &str, length: usize) {
    let lock = store.lock(name);
    eventually_async(&format!("the queue has {length} waiters"), async || {
        lock.inspect().await.expect("reads").waiters.len() == length
    })
    .await;
}

async fn release(guard: LockGuard) {
    assert_eq!(guard.release().await.expect("releases"), ReleaseOutcome::Released);
}

async fn readers_share_the_lock_and_a_writer_excludes_them(test_store: TestStore) {
    let (store, other) = (test_store.open().await, test_store.open().await);
    let (table, elsewhere) = (store.rwlock("table"), other.rwlock("table"));
    let readers = join_all([
        table.reader().acquire(),
        table.reader().acquire(),
        elsewhere.reader().acquire(),
    ])
    .await;
    let readers: Vec<_> = readers.into_iter().map(|guard| guard.expect("reads")).collect();
    let tokens: BTreeSet<_> = readers.iter().map(LockGuard::token).collect();
    assert_eq!(tokens.len(), 3, "each reader has its own token");
    assert!(elsewhere.writer().try_acquire().await.is_busy());
    let info = table.reader().inspect().await.expect("reads");
    assert_eq!((info.holders.len(), info.state), (3, LockState::Held));
    for reader in readers {
        release(reader).await;
    }
    let writer = elsewhere.writer().try_acquire().await.expect("is free");
    assert!(table.reader().try_acquire().await.is_busy());
    assert!(table.writer().try_acquire().await.is_busy());
    assert_eq!(writer.release().await.expect("releases"), ReleaseOutcome::Released);
}

async fn waiting_writer_keeps_new_readers_out(test_store: TestStore) {
    let store = test_store.open().await;
    let table = store.rwlock("table");
    let reader = table.reader().acquire().await.expect("reads");
    let writing = tokio::spawn({
        let table = test_store.open().await.rwlock("table");
        async move { table.writer().acquire().await.expect("writes") }
    });
    wait_for_queue(&store, "table", 1).await;
    let refused = table.reader().try_acquire().await;
    assert!(refused.is_busy(), "a writer is ahead in the queue");
    let late = tokio::spawn({
        let table = test_store.open().await.rwlock("table");
        async move { table.reader().acquire().await.expect("reads") }
    });
    wait_for_queue(&store, "table", 2).await;
    release(reader).await;
    let writer = writing.await.expect("no panic");
    assert!(!late.is_finished());
    let before = writer.token();
    assert_eq!(writer.release().await.expect("releases"), ReleaseOutcome::Released);
    let late = late.await.expect("no panic");
    assert!(late.token() > before);
    release(late).await;
}

async fn downgraded_writer_never_loses_the_lock(test_store: TestStore) {
    let store = test_store.open().await;
    let table = store.rwlock("table");
    let writer = table.writer().acquire().await.expect("writes");
    let reading = tokio::spawn({
        let table = test_store.open().await.rwlock("table");
        async move { table.reader().acquire().await.expect("reads") }
    });
    wait_for_queue(&store, "table", 1).await;
    let writing = tokio::spawn({
        let table = test_store.open().await.rwlock("table");
        async move { table.writer().acquire().await.expect("writes") }
    });
    wait_for_queue(&store, "table", 2).await;
    let (token, id) = (writer.token(), writer.id());
    writer.downgrade().await.expect("downgrades");
    let reader = writer;
    assert_eq!((reader.token(), reader.id()), (token, id));
    let other = reading.await.expect("no panic");
    assert!(reader.is_held() && other.is_held() && !writing.is_finished());
    release(reader).await;
    release(other).await;
    let last = writing.await.expect("no panic");
    assert_eq!(last.release().await.expect("releases"), ReleaseOutcome::Released);
}

async fn writers_token_exceeds_those_of_earlier_readers(test_store: TestStore) {
    let store = test_store.open().await;
    let table = store.rwlock("table");
    let mut highest = None;
    for _ in 0..3 {
        for _ in 0..3 {
            let reader = table.reader().acquire().await.expect("reads");
            assert!(Some(reader.token()) > highest);
            highest = Some(reader.token());
            release(reader).await;
        }
        let writer = table.writer().acquire().await.expect("writes");
        assert!(Some(writer.token()) > highest);
        highest = Some(writer.token());
        writer.release().await.expect("releases");
    }
}

async fn permits_never_exceed_the_limit(test_store: TestStore) {
    let (held, largest) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
    let stores = [test_store.open().await, test_store.open().await];
    let tasks = (0..8_usize).map(|number| {
        let semaphore = stores[number % 2].semaphore("licences", 3);
        let (held, largest) = (Arc::clone(&held), Arc::clone(&largest));
        tokio::spawn(async move {
            for _ in 0..3 {
                let permits = 1 + number as u32 % 2;
                let guard = semaphore.permits(permits).acquire().await.expect("acquires");
                let now = held.fetch_add(permits, Ordering::SeqCst) + permits;
                largest.fetch_max(now, Ordering::SeqCst);
                tokio::task::yield_now().await;
                held.fetch_sub(permits, Ordering::SeqCst);
                release(guard).await;
            }
        })
    });
    for task in join_all(tasks).await {
        task.expect("no panic");
    }
    assert!(largest.load(Ordering::SeqCst) <= 3, "{largest:?}");
    let info = stores[0].semaphore("licences", 3).permits(1).inspect().await.expect("reads");
    assert_eq!((info.state, info.limit, info.waiters.len()), (LockState::Free, Some(3), 0));
}

async fn permits_are_acquired_together_or_not_at_all(test_store: TestStore) {
    let store = test_store.open().await;
    let licences = store.semaphore("licences", 4);
    let one = licences.permits(1).acquire().await.expect("acquires");
    assert!(licences.permits(4).try_acquire().await.is_busy());
    let three = licences.permits(3).try_acquire().await.acquired();
    let three = three.expect("are free");
    // A later request for fewer permits can't overtake a request for many.
    let many = tokio::spawn({
        let licences = test_store.open().await.semaphore("licences", 4);
        async move { licences.permits(4).acquire().await.expect("acquires") }
    });
    wait_for_queue(&store, "licences", 1).await;
    release(three).await;
    assert!(licences.permits(1).try_acquire().await.is_busy());
    assert!(!many.is_finished());
    release(one).await;
    release(many.await.expect("no panic")).await;
    for (limit, permits) in [(4, 5), (4, 0), (0, 1), (65_537, 1)] {
        let error = store.semaphore("bad", limit).permits(permits).acquire().await;
        assert_eq!(error.expect_err("is refused").kind(), ErrorKind::InvalidOptions);
    }
}

async fn another_limit_is_refused_until_the_semaphore_is_resized(test_store: TestStore) {
    let store = test_store.open().await;
    let (two, three) = (store.semaphore("licences", 2), store.semaphore("licences", 3));
    let missing = two.resize(3).await.expect_err("does not exist yet");
    assert_eq!(missing.kind(), ErrorKind::NotHeld);
    let guards = [
        two.permits(1).acquire().await.expect("acquires"),
        two.permits(1).acquire().await.expect("acquires"),
    ];
    let error = three.permits(1).acquire().await.expect_err("has two permits");
    assert_eq!((error.kind(), error.detail()), (ErrorKind::LimitMismatch, Some(&2_u32)));
    let error = three.resize(5).await.expect_err("has two permits");
    assert_eq!((error.kind(), error.detail()), (ErrorKind::LimitMismatch, Some(&2_u32)));
    // Shrink the limit below the number of held permits. The holders keep their permits, but no
    // more are granted.
    let one = two.resize(1).await.expect("resizes");
    assert!(guards.iter().all(LockGuard::is_held));
    assert!(one.permits(1).try_acquire().await.is_busy());
    let [first, second] = guards;
    release(first).await;
    assert!(one.permits(1).try_acquire().await.is_busy());
    release(second).await;
    release(one.permits(1).try_acquire().await.expect("is free")).await;
    // A handle created with the old limit still works, but is subject to the new one.
    let only = two.permits(1).try_acquire().await.expect("is free");
    assert!(two.permits(1).try_acquire().await.is_busy());
    release(only).await;
    for refused in [two.permits(2), three.permits(1)] {
        let error = refused.acquire().await.expect_err("has one permit");
        assert_eq!((error.kind(), error.detail()), (ErrorKind::LimitMismatch, Some(&1_u32)));
    }
    // Raising the limit grants permits to waiters.
    let held = one.permits(1).acquire().await.expect("acquires");
    let waiting = tokio::spawn({
        let one = test_store.open().await.semaphore("licences", 1);
        async move { one.permits(1).acquire().await }
    });
    wait_for_queue(&store, "licences", 1).await;
    one.resize(2).await.expect("resizes");
    release(waiting.await.expect("no panic").expect("acquires")).await;
    release(held).await;
}

async fn name_belongs_to_one_primitive(test_store: TestStore) {
    let store = test_store.open().await;
    release(store.lock("lock").acquire().await.expect("acquires")).await;
    release(store.rwlock("rwlock").reader().acquire().await.expect("reads")).await;
    release(store.semaphore("semaphore", 2).permits(1).acquire().await.expect("acquires")).await;
    let kinds = ["lock", "rwlock", "semaphore"];
    for name in kinds {
        let before = serde_json::json!(store.lock(name).inspect().await.expect("reads"));
        let errors = [
            store.lock(name).acquire().await.map(drop),
            store.lock(name).fair().try_acquire().await.map(drop),
            store.rwlock(name).writer().acquire().await.map(drop),
            store.semaphore(name, 2).permits(1).acquire().await.map(drop),
            store.semaphore(name, 2).resize(3).await.map(drop),
        ];
        let of_kind = [0, 0, 1, 2, 2];
        for (error, kind) in errors.into_iter().zip(of_kind) {
            if kinds[kind] == name {
                continue;
            }
            let error = error.expect_err("is something else");
            assert_eq!(error.kind(), ErrorKind::WrongKind, "{error:?}");
            assert!(error.message().contains(name), "{error}");
        }
        let after = store.lock(name).inspect().await.expect("reads");
        assert_eq!(after.kind.map(|kind| kind.as_str()), Some(name));
        if name == "lock" {
            continue;
        }
        assert_eq!(after.token, store.lock(name).inspect().await.expect("reads").token);
        assert_eq!(before["kind"], name);
    }
}

async fn waiters_acquire_in_the_order_of_the_queue(test_store: TestStore) {
    let store = test_store.open().await;
    let holder = store.lock("x").fair().acquire().await.expect("acquires");
    let order = Arc::new(std::sync::Mutex::new(Vec::new()));
    let mut tasks = Vec::new();
    for number in 0..4 {
        let lock = test_store.open().await.lock("x").fair().owner(number.to_string());
        let order = Arc::clone(&order);
        tasks.push(tokio::spawn(async move {
            let guard = lock.acquire().await.expect("acquires");
            order.lock().expect("no panic").push((number, guard.token()));
            release(guard).await;
        }));
        wait_for_queue(&store, "x", number + 1).await;
    }
    let info = store.lock("x").inspect().await.expect("reads");
    let labels: Vec<_> = info.waiters.iter().map(|waiter| waiter.owner.label.as_str()).collect();
    assert_eq!(labels, ["0", "1", "2", "3"]);
    let token = holder.token();
    release(holder).await;
    for task in tasks {
        task.await.expect("no panic");
    }
    let order = order.lock().expect("no panic");
    let numbers: Vec<_> = order.iter().map(|(number, _)| *number).collect();
    assert_eq!(numbers, [0, 1, 2, 3]);
    assert!(order[0].1 > token && order.windows(2).all(|pair| pair[0].1 < pair[1].1));
}

async fn release_grants_the_next_waiter_in_the_same_write(test_store: TestStore) {
    let store = test_store.open().await;
    // The holder doesn't use the queue, but its release still grants the lock to the waiter. It
    // runs without timers so that it can't give up on a slow listing.
    let holder =
        test_store.open_without_timers().await.lock("x").acquire().await.expect("acquires");
    let waiting = tokio::spawn({
        let lock = test_store.open().await.lock("x").fair();
        async move { lock.acquire().await.expect("acquires") }
    });
    wait_for_queue(&store, "x", 1).await;
    release(holder).await;
    let info = store.lock("x").inspect().await.expect("reads");
    assert_eq!((info.holders.len(), info.waiters.len()), (1, 0), "the lock was never free");
    let next = waiting.await.expect("no panic");
    assert_eq!(info.holders[0].id, next.id());
    assert_eq!(info.holders[0].token, next.token());
    release(next).await;
}

async fn cancelled_waiter_leaves_the_queue(test_store: TestStore) {
    let store = test_store.open().await;
    let holder = store.lock("x").acquire().await.expect("acquires");
    let lock = test_store.open().await.lock("x").fair();
    let attempt = lock.acquire_timeout(Duration::from_millis(300)).await;
    assert!(attempt.is_busy());
    wait_for_queue(&store, "x", 0).await;
    let waiting = tokio::spawn(async move { lock.acquire().await.map(drop) });
    wait_for_queue(&store, "x", 1).await;
    waiting.abort();
    wait_for_queue(&store, "x", 0).await;
    release(holder).await;
    assert_eq!(store.lock("x").inspect().await.expect("reads").state, LockState::Free);
}

async fn new_reader_does_not_overtake_the_queue(test_store: TestStore) {
    let store = test_store.open().await;
    let table = store.rwlock("table");
    let writer = table.writer().acquire().await.expect("writes");
    let waiting = tokio::spawn({
        let table = test_store.open().await.rwlock("table");
        async move { table.writer().acquire().await.expect("writes") }
    });
    wait_for_queue(&store, "table", 1).await;
    writer.downgrade().await.expect("downgrades");
    let reader = writer;
    assert!(table.reader().try_acquire().await.is_busy());
    release(reader).await;
    waiting.await.expect("no panic").release().await.expect("releases");
}

async fn fair_lock_loses_no_increment(test_store: TestStore) {
    let counter = Arc::new(AtomicU64::new(0));
    let mut tasks = Vec::new();
    for _ in 0..4 {
        let (lock, counter) = (test_store.open().await.lock("x").fair(), Arc::clone(&counter));
        tasks.push(tokio::spawn(async move {
            for _ in 0..5 {
                let guard = lock.acquire().await.expect("acquires");
                let seen = counter.load(Ordering::SeqCst);
                tokio::task::yield_now().await;
                counter.store(seen + 1, Ordering::SeqCst);
                release(guard).await;
            }
        }));
    }
    for task in tasks {
        task.await.expect("no panic");
    }
    assert_eq!(counter.load(Ordering::SeqCst), 20);
}

async fn break_of_a_lock_under_a_ticket_leaves_the_others_held(test_store: TestStore) {
    let permit = test_store.open().await.semaphore("x", 6).permits(1).ttl(SHORT_TTL);
    let [other, broken] = under_one_ticket([permit.clone(), permit]).await;
    let rest = test_store.open().await.semaphore("x", 6).permits(5);
    rest.break_lease(Break::expecting(broken.token())).await.expect("breaks");
    let reason = tokio::time::timeout(LONG, broken.lost()).await.expect("is lost");
    assert_matches!(reason, LossReason::Broken { .. });
    broken.release().await.expect_err("is broken");
    release(rest.try_acquire().await.expect("are free")).await;
    other.confirm().await.expect("is held");
}

/// A simulated process that can crash, which stops all its tasks at once.
struct CrashingProcess(tokio::runtime::Runtime);

impl CrashingProcess {
    fn new() -> Self {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        Self(builder.worker_threads(1).enable_all().build().expect("starts"))
    }

    /// Runs `work` in this process, with its own store.
    async fn run<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        test_store: &TestStore,
        work: impl FnOnce(Store) -> F + Send + 'static,
    ) -> T {
        let builder = test_store.builder().runtime(TaskRuntime::Current);
        let work = async move { work(builder.open().await.expect("opens")).await };
        self.0.spawn(work).await.expect("no panic")
    }

    fn crash(self) {
        self.0.shutdown_background();
    }
}

async fn crashed_readers_under_a_ticket_are_taken_over(test_store: TestStore) {
    let process = CrashingProcess::new();
    process
        .run(&test_store, async |store| {
            let reader = store.rwlock("x").reader().ttl(SHORT_TTL);
            std::mem::forget(under_one_ticket([reader.clone(), reader]).await);
        })
        .await;
    process.crash();
    let writer = test_store.open().await.rwlock("x").writer();
    let guard = tokio::time::timeout(LONG, writer.acquire()).await.expect("in time");
    release(guard.expect("acquires")).await;
}

async fn crashed_waiter_does_not_block_the_queue(test_store: TestStore) {
    let store = test_store.open().await;
    let holder = store.lock("x").acquire().await.expect("acquires");
    let process = CrashingProcess::new();
    process
        .run(&test_store, async |store| {
            drop(tokio::spawn(
                async move { store.lock("x").fair().ttl(SHORT_TTL).acquire().await },
            ));
        })
        .await;
    wait_for_queue(&store, "x", 1).await;
    let next = tokio::spawn({
        let lock = test_store.open().await.lock("x").fair();
        async move { lock.acquire().await.expect("acquires") }
    });
    wait_for_queue(&store, "x", 2).await;
    process.crash();
    release(holder).await;
    let guard = tokio::time::timeout(LONG, next).await.expect("in time").expect("no panic");
    release(guard).await;
}

async fn ticket_from_before_the_start_of_the_queue_does_not_wait(test_store: TestStore) {
    let store = test_store.open().await;
    let _holder = store.lock("x").acquire().await.expect("acquires");
    let lock = test_store.open().await.lock("x").fair();
    let waiter = tokio::spawn(async move { lock.acquire().await.map(drop) });
    wait_for_queue(&store, "x", 1).await;

    let name = "0000000005000000=0b6f2f5e-6c0f-4a53-9d0e-3b0b6a1f7c21=60000=x1===";
    test_store.put(&format!(".leaselock/queue/x.lock/{name}.ticket"), b"{}").await;

    assert_eq!(store.lock("x").inspect().await.expect("reads").waiters.len(), 1);

    // On S3, the listing must skip that part of the queue, which is where a versioned bucket's
    // delete markers are.
    if matches!(test_store.backend(), Backend::Ministack | Backend::Minio) {
        let (proxy, url) = test_store.url().expect("has one").proxied();
        let offsets = Arc::new(AtomicU32::new(0));
        let counter = Arc::clone(&offsets);
        proxy.plan(move |request| {
            counter.fetch_add(request.query.contains("start-after=").into(), Ordering::SeqCst);
            Fault::Pass
        });
        let store = Store::builder(url).open().await.expect("opens");
        assert_eq!(store.lock("x").inspect().await.expect("reads").waiters.len(), 1);
        assert_eq!(offsets.load(Ordering::SeqCst), 1);
    }
    waiter.abort();
}

async fn shutdown_releases_everything(test_store: TestStore) {
    let (store, other) = (test_store.open().await, test_store.open().await);
    let guards = [
        under_ticket(store.rwlock("a").reader()).await,
        store.lock("b").fair().acquire().await.expect("acquires"),
        store.semaphore("c", 1).permits(1).acquire().await.expect("acquires"),
        store.rwlock("d").reader().acquire().await.expect("reads"),
    ];
    let report = store.shutdown().await;
    assert_eq!((report.released, report.unconfirmed), (4, 0));
    assert!(guards.iter().all(|guard| !guard.is_held()));
    let free = other.semaphore("c", 1).permits(1).try_acquire().await.acquired();
    release(free.expect("is free")).await;
    for name in ["a", "b", "d"] {
        assert_eq!(other.lock(name).inspect().await.expect("reads").state, LockState::Free);
    }
}

/// While a permit's ticket is live, only a release can free the permit. So the release must not
/// give up when other processes keep changing the record (hazard H26).
#[tokio::test]
async fn release_outlasts_repeated_conflicts() {
    let raw = Arc::new(InMemory::new());
    let objects = Bucket::new(Arc::clone(&raw) as _);
    let store = Store::from_object_store(objects.as_store()).check_preconditions(false);
    let store = store.open().await.expect("opens");
    let permit = store.semaphore("licences", 6).permits(1);
    let [other, guard] = under_one_ticket([permit.clone(), permit.clone()]).await;
    // Change the record just before each of the next few writes, so that they conflict.
    let conflicts = AtomicU32::new(12);
    objects.on_put(move |key, _, _| {
        let count_down = |left: u32| left.checked_sub(1);
        let again = conflicts.try_update(Ordering::SeqCst, Ordering::SeqCst, count_down).is_ok();
        if key.as_ref() != "licences.lock" || !again {
            return;
        }
        let object = raw.get(key).now_or_never().expect("at once").expect("is there");
        let body = object.bytes().now_or_never().expect("at once").expect("is there");
        let mut record = Record::decode(&body).expect("is a record");
        let nonce = conflicts.load(Ordering::SeqCst).into();
        record.nonce = Nonce::from_random(nonce);
        let body = record.encode().expect("is small").into();
        raw.put(key, body).now_or_never().expect("at once").expect("is written");
    });
    assert_eq!(guard.release().await.expect("is answered"), ReleaseOutcome::Released);
    assert_eq!(permit.inspect().await.expect("reads").holders.len(), 1);
    assert!(other.is_held());
}

/// Acquires `lock` after waiting in its queue for longer than [`BEYOND_STALL`].
async fn acquired_after_a_wait(objects: &Bucket, lock: Lock) -> LockGuard {
    let plain = open(objects).await.lock(lock.name());
    let first = plain.acquire().await.expect("acquires");
    let waiting = tokio::spawn(async move { lock.acquire().await.expect("acquires") });
    wait_for_a_ticket(&plain).await;
    tokio::time::sleep(BEYOND_STALL).await;
    assert_eq!(first.release().await.expect("releases"), ReleaseOutcome::Released);
    tokio::time::timeout(LONG, waiting).await.expect("in time").expect("no panic")
}

#[tokio::test]
async fn maximum_hold_does_not_start_in_the_queue() {
    let objects = Bucket::in_memory();
    let store = open(&objects).await;
    let lock = store.lock("x").fair().max_hold(BEYOND_STALL);
    let guard = acquired_after_a_wait(&objects, lock).await;
    assert!(guard.is_held(), "{:?}", guard.watch().status());
    assert_eq!(guard.lost().await, LossReason::MaxHold);
}

#[tokio::test]
async fn waiter_from_the_queue_sets_its_payload() {
    let objects = Bucket::in_memory();
    let store = open(&objects).await;
    let payload = Payload::from_serialize(&7).expect("is small");
    let lock = store.lock("x").fair().payload(payload.clone());
    let guard = acquired_after_a_wait(&objects, lock).await;
    assert!(guard.is_held());
    assert_eq!(store.lock("x").inspect().await.expect("reads").payload, Some(payload));
}

#[tokio::test]
async fn semaphore_can_be_acquired_after_a_resize() {
    let store = open(&Bucket::in_memory()).await;
    let four = store.semaphore("x", 4);
    four.permits(1).acquire().await.expect("acquires").release().await.expect("releases");
    let eight = four.resize(8).await.expect("resizes");
    let tried = eight.permits(1).try_acquire().await;
    assert!(tried.acquired().is_some_and(|guard| guard.is_held()));
}

#[tokio::test]
async fn timeout_includes_the_creation_of_a_ticket() {
    let (clock, objects) = (ManualClock::new(), Bucket::in_memory());
    let semaphore = async || {
        clock.process(objects.as_store()).open().await.expect("opens").semaphore("x", 1).permits(1)
    };
    let _held = semaphore().await.acquire().await.expect("acquires");
    objects.reset();
    objects.fail_next_puts(u64::MAX, FailKind::BeforeGeneric);

    let (semaphore, limit, began) = (semaphore().await, Duration::from_secs(1), clock.now().boot);
    let both =
        futures::future::join(semaphore.acquire_timeout(limit), semaphore.acquire_timeout(limit));
    let (one, other) = clock.passing(both).await;
    assert!(one.is_err() && other.is_err());
    assert!(objects.counts().creates > 0, "it was tried");
    // The ticket may have been created, so the waiters also spend time trying to leave the queue.
    let withdrawal = Duration::from_secs(2);
    assert!(clock.now().boot.since(began) < limit * 2 + withdrawal);
}
