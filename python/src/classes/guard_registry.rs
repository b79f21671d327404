//! The guards that one `Lock` object has handed out.
//!
//! Python programmers write `lock.acquire()` without keeping the result, and `lock.release()`
//! later. A dropped guard releases its lock, so the `Lock` has to keep each guard alive, and to
//! find the right one again. There can be several at once, because threads share the object, and a
//! read lock or a semaphore has many holders. We prefer the latest guard of the calling thread or
//! task.

use std::sync::{Mutex, MutexGuard, PoisonError};

use pyo3::prelude::*;

use crate::classes::guard::Guard;
use crate::interpreter::caller::Caller;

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
    caller: Caller,
    guard: Py<Guard>,
    released_by: ReleasedBy,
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
}

impl GuardRegistry {
    pub(super) fn insert(&self, caller: Caller, guard: Py<Guard>, released_by: ReleasedBy) {
        let mut entries = self.lock();
        // `guard.release()` does not tell us, so its entry is left over. Without this sweep, the
        // list would grow with every acquisition.
        let finished: Vec<_> = entries
            .extract_if(.., |entry| !entry.is_in_block() && !entry.needs_release())
            .collect();
        entries.push(Entry { caller, guard, released_by });

        // We unlock first, because dropping a guard can run Python code.
        drop(entries);
        drop(finished);
    }

    /// Forgets `guard`. The caller still has a reference, so it is not dropped under the mutex.
    pub(super) fn remove(&self, guard: &Bound<'_, Guard>) {
        self.lock().retain(|entry| !entry.guard.is(guard));
    }

    pub(super) fn is_any_held(&self) -> bool {
        self.lock().iter().any(Entry::is_held)
    }

    /// Chooses the guard for `lock.release()`, and forgets it unless a block still needs it.
    pub(super) fn take_for_release(&self, py: Python<'_>, caller: Caller) -> Option<Py<Guard>> {
        let mut entries = self.lock();
        let index = entries
            .iter()
            .rposition(|entry| entry.caller == caller && entry.needs_release())
            // A caller that has already released its guard gets that one again. Its second release
            // would otherwise end the hold of another thread.
            .or_else(|| entries.iter().rposition(|entry| entry.caller == caller))
            // As with `threading.Lock`, one thread may release what another has acquired.
            .or_else(|| entries.iter().rposition(Entry::is_held))?;

        Some(match entries[index].released_by {
            ReleasedBy::Block => entries[index].guard.clone_ref(py),
            ReleasedBy::Program => entries.remove(index).guard,
        })
    }

    /// Removes the guard for the end of a `with lock:` block: that of the caller's innermost block.
    pub(super) fn take_for_block_exit(&self, caller: Caller) -> Option<Py<Guard>> {
        let mut entries = self.lock();
        let index = entries
            .iter()
            .rposition(|entry| entry.is_in_block() && entry.caller == caller)
            // A block in a generator can begin on one thread or task and end on another. We cannot
            // know which block it is then, and prefer one whose lock still has to be released.
            .or_else(|| entries.iter().rposition(|entry| entry.is_in_block() && entry.is_held()))
            .or_else(|| entries.iter().rposition(Entry::is_in_block))?;
        Some(entries.remove(index).guard)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
