//! Checks the library's allocations and memory use:
//!
//! - Reading a guard's state must not allocate, because programs do it in their innermost loops.
//! - A held lease must be small, because a process may have hundreds of thousands.
//! - A store must retain little memory for names that it no longer uses.
#![allow(unsafe_code, reason = "an allocator that counts")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use leaselock::{LockGuard, Store, TaskRuntime};
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
    static LIVE_BYTES: Cell<isize> = const { Cell::new(0) };
}

struct CountingAllocator;

// SAFETY: every call is forwarded unchanged to the system allocator. The only other effect is to
// update thread-local cells. Accessing those doesn't allocate, and fails only during thread exit.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let _ = ALLOCATIONS.try_with(|count| count.set(count.get() + 1));
        let _ = LIVE_BYTES.try_with(|bytes| bytes.set(bytes.get() + layout.size() as isize));
        // SAFETY: the caller upholds the system allocator's requirements.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        let _ = LIVE_BYTES.try_with(|bytes| bytes.set(bytes.get() - layout.size() as isize));
        // SAFETY: this memory came from the system allocator, with the same layout.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn allocations(work: impl Fn()) -> u64 {
    let before = ALLOCATIONS.get();
    work();
    ALLOCATIONS.get() - before
}

#[tokio::test]
async fn reading_a_guards_state_allocates_nothing() {
    assert!(allocations(|| drop(std::hint::black_box(Box::new(7)))) > 0, "a box is counted");
    let store = leaselock::open("memory:///").await.expect("opens");
    let plain = store.lock("plain").acquire().await.expect("acquires");
    let unshared = store.lock("own").local_handoff(false).acquire().await.expect("acquires");
    let reader = store.rwlock("crowd").reader();
    let crowd = try_join_all((0..5).map(|_| reader.acquire())).await.expect("acquire");
    let under_ticket = crowd.iter().find(|it| it.watch().is_under_ticket()).expect("is a crowd");
    let read_state = |guard: &LockGuard| {
        assert!(guard.is_held());
        assert!(!guard.remaining().is_zero());
    };
    for guard in [&plain, &unshared, under_ticket] {
        let count = allocations(|| (0..1000).for_each(|_| read_state(guard)));
        assert_eq!(count, 0, "{}", guard.name());
    }
}

#[tokio::test]
async fn held_lease_takes_at_most_3300_bytes() {
    const LEASES: usize = 1250;
    let objects = Arc::new(InMemory::new());
    // Run all tasks on this thread, because allocations are counted per thread.
    let builder = Store::from_object_store(objects.clone()).runtime(TaskRuntime::Current);
    let store = builder.check_preconditions(false).open().await.expect("opens");
    let before = LIVE_BYTES.get();

    let mut guards = Vec::with_capacity(LEASES);
    for number in 0..LEASES {
        let lock = store.lock(format!("payments/{number}")).ttl(Duration::from_hours(1));
        guards.push(lock.acquire().await.expect("acquires"));
        // Don't count the record. With a real bucket, it wouldn't be in this process's memory.
        objects.delete(&format!("payments/{number}.lock").into()).await.expect("deletes");
    }

    let each = (LIVE_BYTES.get() - before) / LEASES as isize;
    println!("{each} bytes for each lease");
    assert!((1000..=3300).contains(&each), "{each} bytes");
}

/// Returns how many bytes a store retains after using each of 1,000 names once.
async fn bytes_kept_after(use_name: impl AsyncFn(&Store, &str)) -> isize {
    let objects = Arc::new(InMemory::new());
    let builder = Store::from_object_store(objects.clone()).runtime(TaskRuntime::Current);
    let store = builder.check_preconditions(false).open().await.expect("opens");
    let before = LIVE_BYTES.get();

    for number in 0..1000 {
        use_name(&store, &number.to_string()).await;
        objects.delete(&format!("{number}.lock").into()).await.expect("deletes");
    }
    LIVE_BYTES.get() - before
}

#[tokio::test]
async fn store_keeps_few_of_the_names_that_it_no_longer_uses() {
    let after_payments = bytes_kept_after(async |store, key| {
        let pay = async |_: &_| Ok::<_, leaselock::Error>("x".repeat(10_000));
        store.once(key).run(pay).await.expect("pays");
    });
    let bytes = after_payments.await;
    assert!((100_000..1_500_000).contains(&bytes), "{bytes} bytes after payments");

    let after_locks = bytes_kept_after(async |store, name| {
        store.lock(name).acquire().await.expect("is free").release().await.expect("releases");
    });
    let bytes = after_locks.await;
    assert!((100_000..1_500_000).contains(&bytes), "{bytes} bytes after locks");
}
