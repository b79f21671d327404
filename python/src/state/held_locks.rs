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

/// The most locks that a waiter names as held. A thread may hold thousands, and each of its
/// acquisitions would otherwise go through all of them.
const MAX_NAMED: usize = 32;

#[derive(Debug)]
struct Acquisition {
    caller: Caller,
    /// A generator can be suspended while it holds the lock, and be resumed by another caller.
    is_in_generator: bool,
    names: Vec<String>,
    store: Weak<SharedStore>,
    session: Option<Weak<SharedSession>>,
    /// Whether a `with` block is using the lock.
    is_in_block: bool,
    lease: Weak<LeaseView>,
    marker: Arc<Marker>,
}

impl Acquisition {
    fn is_held(&self) -> bool {
        self.lease.upgrade().is_some_and(|lease| lease.is_held())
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
    let mut acquisitions = lock_acquisitions();

    // A release does not remove its entry. We sweep when the list is full, and then leave room for
    // as many entries again. An acquisition thus costs constant time on average, even in a process
    // that holds thousands of locks.
    if acquisitions.len() == acquisitions.capacity() {
        acquisitions.retain(Acquisition::is_held);
        let still_held = acquisitions.len();
        acquisitions.reserve(still_held + 1);
    }

    acquisitions.push(Acquisition {
        caller: place.caller,
        is_in_generator: place.is_in_generator(),
        names: spec.names().to_vec(),
        store: Arc::downgrade(spec.store()),
        session: spec.session().map(Arc::downgrade),
        is_in_block,
        lease: Arc::downgrade(lease),
        marker: Arc::clone(marker),
    });
}

/// Records that a `with` block with the guard of `lease` begins at `place`.
pub(crate) fn note_block(place: Place, lease: &Arc<LeaseView>) {
    let lease = Arc::downgrade(lease);
    if let Some(acquisition) = lock_acquisitions().iter_mut().rfind(|one| one.lease.ptr_eq(&lease))
    {
        acquisition.caller = place.caller;
        acquisition.is_in_generator = place.is_in_generator();
        acquisition.is_in_block = true;
    }
}

/// Whether a caller that `is_match` accepts holds one of the locks that `wanted` needs.
pub(crate) fn is_held_by(is_match: impl Fn(Caller) -> bool, wanted: &LockSpec) -> bool {
    lock_acquisitions().iter().any(|acquisition| {
        is_match(acquisition.caller) && acquisition.is_held() && acquisition.overlaps(wanted)
    })
}

/// The locks that `waiter` holds while it waits for the `wanted` names, as operators should see them.
///
/// Only a `with` block certainly keeps its lock until the wait is over. A guard from `acquire` may have
/// been passed to another thread.
pub(crate) fn holding_of(waiter: Caller, wanted: &[String]) -> Holding {
    let mut holding = Holding::new();
    let mut named = 0;
    for acquisition in lock_acquisitions().iter().rev() {
        if !acquisition.caller.encloses(waiter) {
            continue;
        }
        let is_certain = acquisition.is_in_block && !acquisition.is_in_generator;
        // A thread that gives permits to workers and waits for the next is in no trouble at all.
        if !is_certain && acquisition.names == wanted {
            continue;
        }
        if let Some(lease) = acquisition.lease.upgrade()
            && lease.is_held()
        {
            holding = lease.add_to(holding, is_certain);
            named += 1;
        }
        if named == MAX_NAMED {
            break;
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
        let mark = match uncaught {
            Some(exception) if acquisition.caller.is_on_thread_of(main) => exception,
            _ => &exited,
        };
        acquisition.marker.mark_by_default(mark);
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
        if acquisition.is_in_block {
            acquisition.marker.mark_by_default(&closed);
        } else if let Some(mark) = raised {
            acquisition.marker.mark_by_default(mark);
        }
    }
}

fn lock_acquisitions() -> MutexGuard<'static, Vec<Acquisition>> {
    ACQUISITIONS.lock().unwrap_or_else(PoisonError::into_inner)
}
