//! [`Occupancy`] determines which requests may have to wait for a lease.

use std::sync::{Arc, Weak};

use proto::record::Kind;

use crate::storage::RecordStore;

/// The store that has a lease's entry, and how much of the lock the lease takes there.
#[derive(Clone, Debug)]
pub(crate) struct Occupancy {
    /// Weak, because a watch may keep the lease's state alive long after the store is dropped.
    store: Weak<RecordStore>,
    kind: Kind,
    /// The number of permits held, for a semaphore. Otherwise 1.
    pub(crate) permits: u32,
    /// The record's limit when the lease was granted. After a resize, this may differ from the
    /// limit that the program passes.
    pub(crate) limit: u32,
}

impl Occupancy {
    pub(crate) fn new(store: &Arc<RecordStore>, kind: Kind, permits: u32, limit: u32) -> Self {
        Self { store: Arc::downgrade(store), kind, permits, limit }
    }

    /// Whether a request of `kind` for the same name in `store` may have to wait for this lease to
    /// end.
    ///
    /// This is true even if both are readers. The second reader queues behind any writer that
    /// arrived in between, and that writer waits for the first reader.
    pub(super) fn competes_with(&self, store: &RecordStore, kind: Kind) -> bool {
        // A request of a different kind is refused, so it never waits.
        self.kind.accepts(kind)
            && self.store.upgrade().is_some_and(|own| own.has_same_records(store))
    }
}
