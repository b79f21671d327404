//! This process's state for one record, and what it costs to evict that state from the cache.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leaselock_io::runtime::mutex::Mutex;
use object_store::path::Path;
use proto::machine::RecordMachine;

use crate::driver::attachments::Attachments;
use crate::driver::slot_cache::{Evictable, EvictionCost, SlotId};

/// How this process is using one record. The fake store uses this to decide whether to skip time.
#[derive(Debug, Default)]
pub(crate) struct RecordUse {
    pub(crate) key: Path,
    pub(crate) is_held: bool,
    /// A caller is waiting for an acquisition, a release or another guard operation.
    pub(crate) has_waiting_call: bool,
    /// An acquisition with a deadline is waiting for the lock.
    pub(crate) has_wait_with_deadline: bool,
}

/// This process's state for one record.
pub(super) struct Slot {
    pub(super) id: SlotId,
    pub(super) name: Arc<str>,
    pub(super) key: Path,
    pub(super) state: Mutex<SlotState>,
    /// Whether this is one of our own tickets and we've deleted it. Deletions bypass the machine,
    /// so its snapshot still shows a holder.
    pub(super) is_deleted: AtomicBool,
}

impl Slot {
    pub(super) fn new(id: SlotId, name: Arc<str>, key: Path) -> Self {
        let machine = RecordMachine::new(Arc::clone(&name));
        let active = ActiveRecord { machine, attachments: Attachments::default() };
        let state = Mutex::new(SlotState::Active(Box::new(active)));
        Self { id, name, key, state, is_deleted: AtomicBool::new(false) }
    }

    pub(super) fn current_use(&self) -> RecordUse {
        let key = self.key.clone();
        match &*self.state.lock() {
            SlotState::Active(active) => RecordUse {
                key,
                is_held: active.attachments.guards().any(|guard| guard.is_live()),
                has_waiting_call: active.attachments.has_waiting_call(),
                has_wait_with_deadline: active.machine.has_wait_with_deadline(),
            },
            SlotState::Stopped => RecordUse { key, ..RecordUse::default() },
        }
    }
}

impl Evictable for Slot {
    fn eviction_cost(&self) -> EvictionCost {
        let SlotState::Active(active) = &*self.state.lock() else { return EvictionCost::SavedRead };
        let snapshot = active.machine.snapshot();

        // A corrupt record counts as held. A corrupt ticket also expires only after we've observed
        // it for long enough, so that observation is worth keeping.
        let shows_holder = snapshot.holder().is_some() || snapshot.corruption().is_some();
        if shows_holder && !self.is_deleted.load(Ordering::Relaxed) {
            EvictionCost::ObservedHolder
        } else if snapshot.record().is_some_and(|record| record.done.is_some()) {
            EvictionCost::StoredResult
        } else {
            EvictionCost::SavedRead
        }
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Slot").field("key", &self.key).finish_non_exhaustive()
    }
}

pub(super) enum SlotState {
    Active(Box<ActiveRecord>),
    /// No more tasks can run for the record, and it ignores all inputs. This state is final.
    Stopped,
}

pub(super) struct ActiveRecord {
    pub(super) machine: RecordMachine,
    pub(super) attachments: Attachments,
}
