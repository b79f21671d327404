//! Remembers which thread or task of this process holds which lock, in order to warn, to name
//! deadlocks, and to tell the history about locks that are released all at once, as when the interpreter exits.
//!
//! Locks are not re-entrant. A notebook cell that acquires a lock and is then run again waits for
//! itself forever, and usually through a new `Lock` object. That is why the list covers the whole
//! process. It has only weak references, so it never keeps a lock held or a store open.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use leaselock::waits::Holding;

use crate::convert::marks::Mark;
use crate::interpreter::caller::{Caller, Place};
use crate::state::guard_slot::Marker;
use crate::state::lease_view::LeaseView;
use crate::state::lock_spec::LockSpec;
use crate::state::shared_session::SharedSession;
use crate::state::shared_store::SharedStore;

/// Also contains acquisitions that have ended. Only threads with the GIL lock the list, so it is
/// never locked when Python forks.
static ACQUISITIONS: Mutex<Vec<Acquisition>> = Mutex::new(Vec::new());

/// The most locks that a waiter names as held, beside those that it asks for again. A thread may hold
/// thousands, and each of its acquisitions would otherwise have to check all their leases.
const MAX_NAMED: usize = 32;

#[derive(Debug)]
struct Acquisition {
    place: Place,
    names: Vec<String>,
    store: Weak<SharedStore>,
    session: Option<Weak<SharedSession>>,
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
        let is_around = if self.place.is_in_generator() {
            generators.iter().any(|running| self.place.is_in_generator_of(*running))
        } else {
            self.place.caller.encloses(waiter)
        };
        self.is_in_block && is_around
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
        session: spec.session().map(Arc::downgrade),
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
        session: None,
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
        is_match(acquisition.place.caller) && acquisition.is_held() && acquisition.overlaps(wanted)
    })
}

/// The locks that `waiter` holds while it runs `generators` and waits for the `wanted` names. A
/// batch passes no names, because it may come to want any.
pub(crate) fn holding_of(waiter: Caller, generators: &[Place], wanted: &[String]) -> Holding {
    let mut holding = Holding::new();
    let mut named = 0;
    for acquisition in lock_acquisitions().iter().rev() {
        let is_certain = acquisition.certainly_outlasts(waiter, generators);
        let is_named = if is_certain {
            named < MAX_NAMED
                || wanted.is_empty()
                || acquisition.names.iter().any(|name| wanted.contains(name))
        } else {
            // A thread that gives permits to workers and waits for the next is in no trouble at all.
            named < MAX_NAMED
                && acquisition.place.caller.encloses(waiter)
                && acquisition.names != wanted
        };
        if is_named
            && let Some(lease) = acquisition.lease.upgrade()
            && lease.is_held()
        {
            holding = lease.add_to(holding, is_certain);
            named += 1;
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

/// Marks the locks that the end of `session` is about to release. `raised` is the exception that
/// has ended the session's block.
///
/// Closing a session is a proper way to release its locks, except for those whose own blocks are
/// still running.
pub(crate) fn mark_at_close(session: &Arc<SharedSession>, raised: Option<&Mark>) {
    let closed = Mark::Interrupted("the session was closed".to_owned());
    let session = Arc::downgrade(session);
    for acquisition in lock_acquisitions().iter() {
        if !acquisition.session.as_ref().is_some_and(|own| own.ptr_eq(&session)) {
            continue;
        }
        let Some(marker) = &acquisition.marker else { continue };
        if acquisition.is_in_block {
            marker.mark_by_default(&closed);
        } else if let Some(mark) = raised {
            marker.mark_by_default(mark);
        }
    }
}

fn lock_acquisitions() -> MutexGuard<'static, Vec<Acquisition>> {
    ACQUISITIONS.lock().unwrap_or_else(PoisonError::into_inner)
}
