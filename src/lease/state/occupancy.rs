//! [`Occupancy`]: whom a lease keeps waiting.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use proto::record::{Kind, Mode};

use crate::storage::RecordStore;

/// The store in which a lease has its entry, and how it holds the lock there.
#[derive(Debug)]
pub(crate) struct Occupancy {
    /// Weak, because a watch may keep the state of a lease long after its store has been dropped.
    store: Weak<RecordStore>,
    kind: Kind,
    /// A downgrade sets it.
    is_shared: AtomicBool,
}

impl Occupancy {
    pub(crate) fn new(store: &Arc<RecordStore>, kind: Kind, mode: Mode) -> Self {
        let is_shared = AtomicBool::new(mode == Mode::Shared);
        Self { store: Arc::downgrade(store), kind, is_shared }
    }

    pub(crate) fn on_downgrade(&self) {
        self.is_shared.store(true, Ordering::Relaxed);
    }

    /// Whether a request for the same name certainly has to wait until this lease has ended.
    pub(super) fn keeps_waiting(&self, store: &RecordStore, kind: Kind, mode: Mode) -> bool {
        let is_in_the_way = match (self.kind, kind) {
            (Kind::Lock | Kind::Once, Kind::Lock | Kind::Once) => true,
            (Kind::RwLock, Kind::RwLock) => {
                mode == Mode::Exclusive || !self.is_shared.load(Ordering::Relaxed)
            }
            // Others may give back permits of a semaphore, and a request of another kind is refused.
            _ => false,
        };
        is_in_the_way && self.store.upgrade().is_some_and(|own| own.has_same_records(store))
    }
}
