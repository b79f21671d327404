//! The guards that one `Lock` object has handed out.
//!
//! Python programmers write `lock.acquire()` without keeping the result, and `lock.release()`
//! later. A dropped guard releases its lock, so the `Lock` has to keep each guard alive, and to
//! find the right one again. There can be several at once, because threads share the object, and a
//! read lock or a semaphore has many holders. A caller only ever finds its own guards. One
//! whose attempt has failed would otherwise end the hold of another, by the usual
//! `finally: lock.release()`.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use pyo3::prelude::*;

use crate::classes::guard::Guard;
use crate::interpreter::caller::{Acquirer, Caller, Place};

/// **Invariant.** Only threads with the GIL lock these, and no Python code runs while one is
/// locked. That code could use this `Lock` again, or pass the GIL to a thread that does, and either
/// would deadlock. Dropping the last reference to a guard can run Python code.
#[derive(Debug, Default)]
pub(super) struct GuardRegistry {
    /// In the order of acquisition.
    entries: Mutex<Vec<Entry>>,
    /// The latest attempt of each caller, unless it has succeeded.
    failed_attempts: Mutex<HashMap<Caller, Acquirer>>,
}

/// What is expected to release a guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReleasedBy {
    /// A call of `release()`, on the lock or on the guard, or the end of `with guard:`.
    Program,
    /// The end of `with lock:`. The entry stays until then, even if the guard is released earlier,
    /// because `__exit__` would otherwise fail or take the guard of another block.
    Block,
}

#[derive(Debug)]
struct Entry {
    acquirer: Py<Acquirer>,
    guard: Py<Guard>,
    released_by: ReleasedBy,
}

/// Somebody who calls `lock.release()`, or asks `lock.is_held`.
struct Claimant {
    place: Place,
    /// Where this caller's latest attempt has failed, if it has. A `release()` after that is
    /// probably in the `finally` of that attempt, and so has nothing to release.
    failed_at: Option<Place>,
    /// The tasks of this thread that have finished and left a hold behind.
    finished_tasks: Vec<Caller>,
}

impl Entry {
    fn acquired_at(&self) -> Place {
        self.acquirer.get().place
    }

    fn is_held(&self) -> bool {
        self.needs_release() && self.guard.get().lease().is_held()
    }

    fn needs_release(&self) -> bool {
        self.guard.get().needs_release()
    }

    fn is_in_block_of_lock(&self) -> bool {
        self.released_by == ReleasedBy::Block
    }

    /// Where the block that uses this hold has begun, be it `with lock:` or `with guard:`.
    fn block(&self) -> Option<Place> {
        if self.is_in_block_of_lock() {
            return Some(self.acquired_at());
        }
        self.guard.get().entered_at()
    }

    /// Whether `claimant` has made this hold, or has begun its block.
    fn belongs_to(&self, claimant: &Claimant) -> bool {
        let place = self.block().unwrap_or_else(|| self.acquired_at());
        // While a generator is suspended, its thread may serve another request.
        let is_same = |other: Place| {
            if place.is_in_generator() {
                place.is_in_generator_of(other)
            } else {
                place.caller == other.caller
            }
        };
        // A block releases its hold by itself, so it is safe to refuse. Without a block we cannot:
        // a program may well acquire permits until that fails, and then release them.
        let is_refused = self.block().is_some() && claimant.failed_at.is_some_and(is_same);
        is_same(claimant.place) && !is_refused
    }

    /// Whether a generator or a finished task may have acquired this hold for `claimant`, as a
    /// fixture does for a test, or one cell of a notebook for the next.
    fn is_left_to(&self, claimant: &Claimant) -> bool {
        let place = self.acquired_at();
        self.block().is_none()
            && claimant.failed_at.is_none()
            && !(place.is_in_generator() && claimant.place.is_in_generator())
            && (place.caller == claimant.place.caller
                || claimant.finished_tasks.contains(&place.caller))
    }
}

/// The entry that `lock.release()` ends, and that `lock.is_held` describes.
fn choose(entries: &[Entry], claimant: &Claimant) -> Option<usize> {
    entries
        .iter()
        .rposition(|entry| entry.needs_release() && entry.belongs_to(claimant))
        .or_else(|| {
            entries.iter().rposition(|entry| entry.needs_release() && entry.is_left_to(claimant))
        })
        // A guard that has ended already tells the caller how, for example by a shutdown.
        .or_else(|| entries.iter().rposition(|entry| entry.belongs_to(claimant)))
}

impl GuardRegistry {
    pub(super) fn insert(&self, acquirer: Py<Acquirer>, guard: Py<Guard>, released_by: ReleasedBy) {
        self.lock_attempts().remove(&acquirer.get().place.caller);

        let mut entries = self.lock();
        // `guard.release()` does not tell us, so its entry is left over. Without this sweep, the
        // list would grow with every acquisition.
        let finished: Vec<_> = entries
            .extract_if(.., |entry| !entry.is_in_block_of_lock() && !entry.needs_release())
            .collect();
        entries.push(Entry { acquirer, guard, released_by });

        // We unlock first, because dropping a guard can run Python code.
        drop(entries);
        drop(finished);
    }

    /// Notes that the caller begins an acquisition. It counts as failed until its guard is inserted.
    /// Returns the place of the caller.
    pub(super) fn note_attempt(&self, py: Python<'_>) -> PyResult<Place> {
        let acquirer = Acquirer::current(py)?;
        let place = acquirer.place;
        let mut attempts = self.lock_attempts();
        // Sweeping only a full map keeps the average cost constant.
        if attempts.len() == attempts.capacity() {
            attempts.retain(|_, earlier| !earlier.is_gone(py));
            let remaining = attempts.len();
            attempts.reserve(remaining);
        }
        attempts.insert(place.caller, acquirer);
        Ok(place)
    }

    /// Forgets `guard`. The caller still has a reference, so it is not dropped under the mutex.
    pub(super) fn remove(&self, guard: &Bound<'_, Guard>) {
        self.lock().retain(|entry| !entry.guard.is(guard));
    }

    /// Whether `lock.release()` by the caller would end a lease that is still held.
    pub(super) fn is_held_by_caller(&self, py: Python<'_>) -> PyResult<bool> {
        let claimant = self.claimant(py)?;
        let entries = self.lock();
        Ok(choose(&entries, &claimant).is_some_and(|index| entries[index].is_held()))
    }

    pub(super) fn is_held_by_anybody(&self) -> bool {
        self.lock().iter().any(Entry::is_held)
    }

    /// Chooses the guard for `lock.release()`, and forgets it unless a block still needs it.
    pub(super) fn take_for_release(&self, py: Python<'_>) -> PyResult<Option<Py<Guard>>> {
        let claimant = self.claimant(py)?;
        let mut entries = self.lock();
        Ok(choose(&entries, &claimant).map(|index| match entries[index].released_by {
            ReleasedBy::Block => entries[index].guard.clone_ref(py),
            ReleasedBy::Program => entries.remove(index).guard,
        }))
    }

    fn claimant(&self, py: Python<'_>) -> PyResult<Claimant> {
        let place = Place::current(py)?;
        let failed_at = self.lock_attempts().get(&place.caller).map(|attempt| attempt.place);

        // We copy these, because asking a task whether it has finished can run Python code.
        let neighbours: Vec<_> = self
            .lock()
            .iter()
            .filter(|entry| entry.acquired_at().caller.is_on_thread_of(place.caller))
            .map(|entry| entry.acquirer.clone_ref(py))
            .collect();
        let mut finished_tasks = Vec::new();
        for neighbour in neighbours {
            if neighbour.get().is_finished_task(py)? {
                finished_tasks.push(neighbour.get().place.caller);
            }
        }
        Ok(Claimant { place, failed_at, finished_tasks })
    }

    /// Removes the guard of the `with lock:` block that ends at `place`.
    pub(super) fn take_for_block_exit(&self, place: Place) -> Option<Py<Guard>> {
        let mut entries = self.lock();
        let latest_block = |is_match: &dyn Fn(&Entry) -> bool| {
            entries.iter().rposition(|entry| entry.is_in_block_of_lock() && is_match(entry))
        };
        let index = latest_block(&|entry| entry.acquired_at().is_in_generator_of(place))
            .or_else(|| latest_block(&|entry| entry.acquired_at() == place))
            // The program has passed the block on, for example in an `ExitStack`, so we have to
            // guess. A hold that has ended comes first. If that is wrong, a lock stays held for too
            // long, whereas the opposite mistake would free it under a block that is still running.
            .or_else(|| latest_block(&|entry| entry.acquired_at().caller == place.caller))
            .or_else(|| latest_block(&|entry| !entry.is_held()))
            .or_else(|| latest_block(&|_| true))?;
        Some(entries.remove(index).guard)
    }

    fn lock_attempts(&self) -> MutexGuard<'_, HashMap<Caller, Acquirer>> {
        self.failed_attempts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
