//! Remembers which thread or task of this process holds which lock, in order to notice a caller that
//! waits for itself, and to tell the history about the locks that the exit of the interpreter
//! releases.
//!
//! Locks are not re-entrant. A notebook cell that acquires a lock and is then run again waits for
//! itself forever, and usually through a new `Lock` object. That is why the list covers the whole
//! process. It has only weak references, so it never keeps a lock held or a store open.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use leaselock::Holding;

use crate::convert::marks::Mark;
use crate::interpreter::caller::{Caller, Place};
use crate::state::guard_slot::Marker;
use crate::state::lease_view::LeaseView;
use crate::state::lock_spec::LockSpec;
use crate::state::shared_store::SharedStore;

/// Also contains acquisitions that have ended. Only threads with the GIL lock the list, so it is
/// never locked when Python forks.
static ACQUISITIONS: Mutex<Vec<Acquisition>> = Mutex::new(Vec::new());

#[derive(Debug)]
struct Acquisition {
    place: Place,
    names: Vec<String>,
    store: Weak<SharedStore>,
    /// Whether a `with` block is using the lock.
    is_in_block: bool,
    lease: Weak<LeaseView>,
    /// `None` for a run, whose lease the exit does not release.
    marker: Option<Arc<Marker>>,
}

impl Acquisition {
    fn is_held(&self) -> bool {
        self.lease.upgrade().is_some_and(|lease| lease.is_held())
    }

    /// Whether the lock stays held for as long as `waiter` waits, which runs these `generators`.
    ///
    /// A guard from `acquire` may have been passed to another thread. And a generator that is
    /// suspended in its block can be resumed by another caller.
    fn certainly_outlasts(&self, waiter: Caller, generators: &[Place]) -> bool {
        if !self.is_in_block {
            return false;
        }
        if self.place.is_in_generator() {
            generators.iter().any(|running| self.place.is_in_generator_of(*running))
        } else {
            self.place.caller.encloses(waiter)
        }
    }

    /// Whether `wanted` needs one of the locks of this acquisition.
    fn overlaps(&self, wanted: &LockSpec) -> bool {
        self.names.iter().any(|name| wanted.names().contains(name))
            && self.store.upgrade().is_some_and(|store| store.has_same_records(wanted.store()))
    }
}

/// Records that the caller at `place` holds the lock `spec` for as long as `lease` is held.
pub(crate) fn register(
    place: Place,
    spec: &LockSpec,
    is_in_block: bool,
    lease: &Arc<LeaseView>,
    marker: &Arc<Marker>,
) {
    insert(Acquisition {
        place,
        names: spec.names().to_vec(),
        store: Arc::downgrade(spec.store()),
        is_in_block,
        lease: Arc::downgrade(lease),
        marker: Some(Arc::clone(marker)),
    });
}

/// Records that a `with` block with a run of `key` begins at `place`.
pub(crate) fn register_run(
    place: Place,
    key: &str,
    store: &Arc<SharedStore>,
    lease: &Arc<LeaseView>,
) {
    insert(Acquisition {
        place,
        names: vec![key.to_owned()],
        store: Arc::downgrade(store),
        is_in_block: true,
        lease: Arc::downgrade(lease),
        marker: None,
    });
}

fn insert(acquisition: Acquisition) {
    let mut acquisitions = lock_acquisitions();

    // A release does not remove its entry. We sweep when the list is full, and then leave room for
    // as many entries again. An acquisition thus costs constant time on average, even in a process
    // that holds thousands of locks.
    if acquisitions.len() == acquisitions.capacity() {
        acquisitions.retain(Acquisition::is_held);
        let still_held = acquisitions.len();
        acquisitions.reserve(still_held + 1);
    }

    acquisitions.push(acquisition);
}

/// Records that a `with` block with the guard of `lease` begins at `place`.
pub(crate) fn note_block(place: Place, lease: &Arc<LeaseView>) {
    let lease = Arc::downgrade(lease);
    if let Some(acquisition) = lock_acquisitions().iter_mut().rfind(|one| one.lease.ptr_eq(&lease))
    {
        acquisition.place = place;
        acquisition.is_in_block = true;
    }
}

/// Whether a caller that `is_match` accepts holds one of the locks that `wanted` needs.
pub(crate) fn is_held_by(is_match: impl Fn(Caller) -> bool, wanted: &LockSpec) -> bool {
    lock_acquisitions().iter().any(|acquisition| {
        is_match(acquisition.place.caller) && acquisition.overlaps(wanted) && acquisition.is_held()
    })
}

/// The locks that `waiter`, which runs these `generators`, certainly keeps while it waits, as far as
/// it may want their names.
pub(crate) fn holding_of(
    waiter: Caller,
    generators: &[Place],
    is_wanted: impl Fn(&str) -> bool,
) -> Holding {
    let mut holding = Holding::new();
    for acquisition in lock_acquisitions().iter() {
        // A thread may hold thousands of locks. Asking a lease reads the clocks, so we ask only those
        // that could be in the way.
        if acquisition.certainly_outlasts(waiter, generators)
            && acquisition.names.iter().any(|name| is_wanted(name))
            && let Some(lease) = acquisition.lease.upgrade()
            && lease.is_held()
        {
            holding = lease.add_to(holding);
        }
    }
    holding
}

/// Marks the locks that the exit of the interpreter is about to release. `uncaught` is the
/// exception that has ended the thread `main`, and says nothing about the work of other threads.
///
/// Without an exception we still cannot call the work a success, because Python does not tell exit
/// handlers the exit code.
pub(crate) fn mark_at_exit(main: Caller, uncaught: Option<&Mark>) {
    let exited = Mark::Interrupted("the process exited while it held the lock".to_owned());
    for acquisition in lock_acquisitions().iter() {
        let Some(marker) = &acquisition.marker else { continue };
        let mark = match uncaught {
            Some(exception) if acquisition.place.caller.is_on_thread_of(main) => exception,
            _ => &exited,
        };
        marker.mark_by_default(mark);
    }
}

fn lock_acquisitions() -> MutexGuard<'static, Vec<Acquisition>> {
    ACQUISITIONS.lock().unwrap_or_else(PoisonError::into_inner)
}
