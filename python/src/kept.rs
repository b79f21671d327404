//! The guards that a `Lock` keeps until they are released, and who has acquired them.

use std::sync::{Mutex, MutexGuard, PoisonError, Weak};

use pyo3::prelude::*;

use crate::greenlets::{Greenlet, loaded};
use crate::guard::Guard;
use crate::lease::Lease;
use crate::origin::SharedStore;
use crate::request::Request;

/// A thread or greenlet, and its asyncio task or 0. Both are numbers that Python's `id` and `get_ident` return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) thread: usize,
    pub(crate) task: usize,
}

impl Owner {
    /// The thread and the task that run now.
    pub(crate) fn present(py: Python<'_>) -> PyResult<Self> {
        let thread = match Greenlet::present(py).and_then(|greenlet| greenlet.id()) {
            Some(greenlet) => greenlet,
            None => py.import("threading")?.call_method0("get_ident")?.extract()?,
        };
        // This raises an exception outside of an event loop.
        let task = loaded(py, "asyncio", "current_task").and_then(|task| task.call0().ok());
        let task = task.filter(|task| !task.is_none()).map_or(0, |task| task.as_ptr() as usize);
        Ok(Self { thread, task })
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
    pub(crate) fn leave_block(&self, owner: Option<Owner>) -> Option<Py<Guard>> {
        let mut kept = self.lock();
        let last = |test: &dyn Fn(&KeptGuard) -> bool| {
            kept.iter().rposition(|kept| kept.in_block && test(kept))
        };
        let place = last(&|kept| Some(kept.owner) == owner)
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
