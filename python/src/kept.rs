//! The guards that a `Lock` keeps until they are released, and who has acquired them.

use std::sync::{Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{self, ThreadId};

use pyo3::prelude::*;

use crate::greenlets::{Greenlet, call_loaded};
use crate::guard::Guard;
use crate::lease::Lease;
use crate::origin::SharedStore;
use crate::request::Request;

/// Who has acquired a guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) thread: Thread,
    /// Python's `id` of the asyncio task, or 0 outside of one.
    pub(crate) task: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Thread {
    Native(ThreadId),
    /// Python's `id` of a greenlet.
    Green(usize),
}

impl Owner {
    /// The thread and the task that run now.
    ///
    /// # Errors
    /// This can run Python code, and so raise the exception that cancels the thread.
    pub(crate) fn present(py: Python<'_>) -> PyResult<Self> {
        let greenlet = match Greenlet::present(py)? {
            Some(greenlet) => greenlet.id()?,
            None => None,
        };
        let thread = greenlet.map_or_else(|| Thread::Native(thread::current().id()), Thread::Green);

        // Outside of an event loop, `current_task` raises an exception that we could not tell from a cancellation.
        let task = match call_loaded(py, "asyncio", "_get_running_loop")? {
            Some(_) => call_loaded(py, "asyncio", "current_task")?,
            None => None,
        };
        Ok(Self { thread, task: task.map_or(0, |task| task.as_ptr() as usize) })
    }
}

/// Only threads with the GIL lock the list, and no Python code runs then.
#[derive(Debug, Default)]
pub(crate) struct KeptGuards(Mutex<Vec<KeptGuard>>);

#[derive(Debug)]
struct KeptGuard {
    owner: Owner,
    guard: Py<Guard>,
    /// Whether a `with` block of the lock releases it.
    in_block: bool,
}

impl KeptGuards {
    fn lock(&self) -> MutexGuard<'_, Vec<KeptGuard>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, owner: Owner, guard: Py<Guard>, in_block: bool) {
        let mut kept = self.lock();
        let is_over = |kept: &mut KeptGuard| !kept.in_block && !kept.guard.get().needs_release();
        let over: Vec<_> = kept.extract_if(.., is_over).collect();
        kept.push(KeptGuard { owner, guard, in_block });
        drop(kept);
        // Python code can run when a guard is dropped.
        drop(over);
    }

    /// Stops keeping `guard`. The caller still has it, so no Python code runs while the list is locked.
    pub(crate) fn remove(&self, guard: &Bound<'_, Guard>) {
        self.lock().retain(|kept| !kept.guard.is(guard));
    }

    pub(crate) fn is_held(&self) -> bool {
        self.lock().iter().any(|kept| kept.guard.get().lease.is_held())
    }

    /// The guard that `Lock.release` releases: the last one of `owner`, or else the last one that is held.
    pub(crate) fn to_release(&self, py: Python<'_>, owner: Owner) -> Option<Py<Guard>> {
        let mut kept = self.lock();
        let last = |test: fn(&Guard) -> bool, any_owner: bool| {
            let fits =
                |kept: &KeptGuard| (any_owner || kept.owner == owner) && test(kept.guard.get());
            kept.iter().rposition(fits)
        };
        let place = last(Guard::needs_release, false)
            // A second release must not reach a guard of another thread.
            .or_else(|| last(|_| true, false))
            .or_else(|| last(|guard| guard.lease.is_held(), true))?;
        // A block still has to leave its guard.
        let in_block = kept[place].in_block;
        Some(if in_block { kept[place].guard.clone_ref(py) } else { kept.remove(place).guard })
    }

    /// The guard of the last block that `owner` has entered. Another thread or task can leave a block, as
    /// generators do; it gets the last guard that is held.
    pub(crate) fn leave_block(&self, owner: Owner) -> Option<Py<Guard>> {
        let mut kept = self.lock();
        let last = |test: &dyn Fn(&KeptGuard) -> bool| {
            kept.iter().rposition(|kept| kept.in_block && test(kept))
        };
        let place = last(&|kept| kept.owner == owner)
            .or_else(|| last(&|kept| kept.guard.get().lease.is_held()))
            .or_else(|| last(&|_| true))?;
        Some(kept.remove(place).guard)
    }
}

/// The locks that this process has acquired, of all stores. Only threads with the GIL lock the list.
static ACQUIRED: Mutex<Vec<Acquired>> = Mutex::new(Vec::new());

#[derive(Debug)]
struct Acquired {
    owner: Owner,
    names: Vec<String>,
    store: Weak<SharedStore>,
    lease: Weak<Lease>,
}

impl Acquired {
    fn is_held(&self) -> bool {
        self.lease.upgrade().is_some_and(|lease| lease.is_held())
    }
}

fn acquired() -> MutexGuard<'static, Vec<Acquired>> {
    ACQUIRED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Notes that `owner` has acquired a lock.
pub(crate) fn note(owner: Owner, names: Vec<String>, store: Weak<SharedStore>, lease: Weak<Lease>) {
    let mut acquired = acquired();
    if acquired.len() == acquired.capacity() {
        acquired.retain(Acquired::is_held);
        // So this happens seldom enough to cost nothing.
        let len = acquired.len();
        acquired.reserve(len + 1);
    }
    acquired.push(Acquired { owner, names, store, lease });
}

/// Whether one of the `owners` holds a lock for which `request` waits.
pub(crate) fn holds(owners: impl Fn(Owner) -> bool, request: &Request) -> bool {
    let names = request.names();
    acquired().iter().any(|held| {
        owners(held.owner)
            && held.is_held()
            && held.names.iter().any(|name| names.contains(name))
            && held.store.upgrade().is_some_and(|store| store.is_same_place(&request.store))
    })
}
