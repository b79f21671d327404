//! Measures heap usage per held lease. This runs in real time, using the library's own thread.
#![allow(unsafe_code, reason = "an allocator that counts")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::TryStreamExt;
use leaselock::Store;
use object_store::memory::InMemory;
use object_store::{ObjectStore, ObjectStoreExt};

use crate::Result;

/// Large enough to make the process's fixed overhead negligible.
const LEASES: usize = 10_000;
/// Long enough that no renewal starts during the measurement, however slow the host is.
const TTL: Duration = Duration::from_secs(3600);

static LIVE_BYTES: AtomicUsize = AtomicUsize::new(0);

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: every call is forwarded unchanged to the system allocator, and counting doesn't allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        LIVE_BYTES.fetch_add(layout.size(), Ordering::Relaxed);
        // SAFETY: the caller upholds the system allocator's requirements.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        LIVE_BYTES.fetch_sub(layout.size(), Ordering::Relaxed);
        // SAFETY: this memory came from the system allocator, with the same layout.
        unsafe { System.dealloc(pointer, layout) }
    }
}

pub(super) fn bytes_of_each_lease() -> Result<f64> {
    tokio::runtime::Builder::new_current_thread().enable_time().build()?.block_on(hold_leases())
}

async fn hold_leases() -> Result<f64> {
    let objects = Arc::new(InMemory::new());
    let store = Store::from_object_store(objects.clone()).check_preconditions(false).open().await?;
    let mut guards = Vec::with_capacity(LEASES);

    let before = LIVE_BYTES.load(Ordering::Relaxed);
    for number in 0..LEASES {
        guards.push(store.lock(format!("held/{number}")).ttl(TTL).acquire().await?);
    }
    // Delete the records so that they aren't counted. With a real bucket, they wouldn't be on our
    // heap.
    for object in objects.list(None).try_collect::<Vec<_>>().await? {
        objects.delete(&object.location).await?;
    }
    let after = LIVE_BYTES.load(Ordering::Relaxed);

    // The records are gone, so there is nothing to release.
    std::mem::forget(guards);
    Ok((after - before) as f64 / LEASES as f64)
}
