//! The guards that one `Lock` object has handed out.
//!
//! Python programmers write `lock.acquire()` without keeping the result, and `lock.release()`
//! later. A dropped guard releases its lock, so the `Lock` has to keep each guard alive, and to
//! find the right one again. There can be several at once, because threads share the object, and a
//! read lock or a semaphore has many holders. A caller only ever finds its own guards. One
//! whose attempt has failed would otherwise end the hold of another, by the usual
//! `finally: lock.release()`.

use std::sync::{Mutex, MutexGuard, PoisonError};

use pyo3::prelude::*;

use crate::classes::guard::Guard;
use crate::interpreter::caller::{Caller, Place};

/// **Invariant.** Only threads with the GIL lock the list, and no Python code runs while it is
/// locked. That code could use this `Lock` again, or pass the GIL to a thread that does, and either
/// would deadlock. Dropping the last reference to a guard can run Python code.
#[derive(Debug, Default)]
pub(super) struct GuardRegistry {
    /// In the order of acquisition.
    entries: Mutex<Vec<Entry>>,
}

/// What is expected to release a guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReleasedBy {
    /// A call of `release()`, on the lock or on the guard.
    Program,
    /// The end of `with lock:`. The entry stays until then, even if the guard is released earlier,
    /// because `__exit__` would otherwise fail or take the guard of another block.
    Block,
}

#[derive(Debug)]
struct Entry {
    acquired_at: Place,
    guard: Py<Guard>,
    released_by: ReleasedBy,
    /// Whether the same caller has tried to acquire the lock again since then.
    has_later_attempt: bool,
}

impl Entry {
    fn is_held(&self) -> bool {
        self.guard.get().lease().is_held()
    }

    fn needs_release(&self) -> bool {
        self.guard.get().needs_release()
    }

    fn is_in_block(&self) -> bool {
        self.released_by == ReleasedBy::Block
    }

    /// Whether `lock.release()` at `place` may end this hold.
    fn may_be_released_at(&self, place: Place) -> bool {
        // The release is meant for that attempt, which may have failed: our locks are not
        // re-entrant. The block would otherwise go on without its lock.
        if self.is_in_block() && self.has_later_attempt {
            return false;
        }
        // While a generator is suspended in a block, the thread that began the block may serve
        // another request. So only the generator itself can end that hold early.
        if self.is_in_block() && self.acquired_at.is_in_generator() {
            return self.acquired_at.is_in_generator_of(place);
        }
        self.acquired_at.caller == place.caller
    }
}

impl GuardRegistry {
    pub(super) fn insert(&self, acquired_at: Place, guard: Py<Guard>, released_by: ReleasedBy) {
        let mut entries = self.lock();
        // `guard.release()` does not tell us, so its entry is left over. Without this sweep, the
        // list would grow with every acquisition.
        let finished: Vec<_> = entries
            .extract_if(.., |entry| !entry.is_in_block() && !entry.needs_release())
            .collect();
        entries.push(Entry { acquired_at, guard, released_by, has_later_attempt: false });

        // We unlock first, because dropping a guard can run Python code.
        drop(entries);
        drop(finished);
    }

    /// Notes that `caller` begins an acquisition.
    pub(super) fn note_attempt(&self, caller: Caller) {
        for entry in self.lock().iter_mut().filter(|entry| entry.acquired_at.caller == caller) {
            entry.has_later_attempt = true;
        }
    }

    /// Forgets `guard`. The caller still has a reference, so it is not dropped under the mutex.
    pub(super) fn remove(&self, guard: &Bound<'_, Guard>) {
        self.lock().retain(|entry| !entry.guard.is(guard));
    }

    pub(super) fn is_held_by(&self, caller: Caller) -> bool {
        self.lock().iter().any(|entry| entry.acquired_at.caller == caller && entry.is_held())
    }

    /// Chooses the guard for `lock.release()`, and forgets it unless a block still needs it.
    pub(super) fn take_for_release(&self, py: Python<'_>, place: Place) -> Option<Py<Guard>> {
        let mut entries = self.lock();
        let index = entries
            .iter()
            .rposition(|entry| entry.may_be_released_at(place) && entry.needs_release())
            // A guard that has ended already tells the caller how, for example by a shutdown.
            .or_else(|| entries.iter().rposition(|entry| entry.may_be_released_at(place)))?;

        Some(match entries[index].released_by {
            ReleasedBy::Block => entries[index].guard.clone_ref(py),
            ReleasedBy::Program => entries.remove(index).guard,
        })
    }

    /// Removes the guard of the `with lock:` block that ends at `place`.
    pub(super) fn take_for_block_exit(&self, place: Place) -> Option<Py<Guard>> {
        let mut entries = self.lock();
        let latest_block = |is_match: &dyn Fn(&Entry) -> bool| {
            entries.iter().rposition(|entry| entry.is_in_block() && is_match(entry))
        };
        let index = latest_block(&|entry| entry.acquired_at.is_in_generator_of(place))
            .or_else(|| latest_block(&|entry| entry.acquired_at == place))
            // The program has passed the block on, for example in an `ExitStack`, so we have to
            // guess. A hold that has ended comes first. If that is wrong, a lock stays held for too
            // long, whereas the opposite mistake would free it under a block that is still running.
            .or_else(|| latest_block(&|entry| entry.acquired_at.caller == place.caller))
            .or_else(|| latest_block(&|entry| !entry.is_held()))
            .or_else(|| latest_block(&|_| true))?;
        Some(entries.remove(index).guard)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
