//! Releases a JavaScript thread's locks when it exits, whether it's a worker or the main thread.
//!
//! The library's thread belongs to the whole process, so it would keep renewing a terminated
//! worker's leases. We can't rely on finalizers to stop that, because Deno doesn't run them for a
//! terminated worker. Instead, a cleanup hook drops all of the thread's [`Owned`] values and shuts
//! down its stores.
//!
//! Node.js doesn't run the hook after `process.exit()`, a fatal signal, or an uncaught exception on
//! the main thread. In those cases the leases expire, as they do after any crash.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::future::{join_all, select};
use leaselock::clock::{Clock, SystemClock};
use napi::Env;
use napi_derive::napi;

use crate::warnings;

/// How long an exiting thread waits for its stores to shut down. A lease that hasn't been released
/// by then may be left to expire.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

thread_local! {
    static HAS_HOOK: Cell<bool> = const { Cell::new(false) };
    /// The slot of each `Owned`, keyed by address.
    static SLOTS: RefCell<BTreeMap<usize, Weak<dyn Slot>>> = const { RefCell::new(BTreeMap::new()) };
    /// The stores to shut down. Only the cleanup hook drops these. The hook doesn't run after
    /// `process.exit()`, and thread-local destructors must not run library code in a process that
    /// is partly torn down.
    static STORES: ManuallyDrop<RefCell<Vec<Rc<leaselock::Store>>>> =
        const { ManuallyDrop::new(RefCell::new(Vec::new())) };
}

/// A value that belongs to a JavaScript object, but must not outlive the thread because it holds or
/// waits for a lock.
pub(crate) struct Owned<T: 'static> {
    slot: Rc<RefCell<Option<T>>>,
}

impl<T> Owned<T> {
    pub(crate) fn new(value: T) -> Self {
        let owned = Self { slot: Rc::new(RefCell::new(Some(value))) };
        let slot = Rc::downgrade(&owned.slot);
        SLOTS.with_borrow_mut(|slots| slots.insert(owned.address(), slot));
        owned
    }

    /// Calls `use_value` on the value. Returns `None` if the value has been taken.
    pub(crate) fn with<R>(&self, use_value: impl FnOnce(&mut T) -> R) -> Option<R> {
        self.slot.borrow_mut().as_mut().map(use_value)
    }

    pub(crate) fn take(&self) -> Option<T> {
        self.slot.take()
    }

    fn address(&self) -> usize {
        Rc::as_ptr(&self.slot).addr()
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // Use `try_with`, because a finalizer may run while thread-locals are being destroyed.
        let _ = SLOTS.try_with(|slots| slots.borrow_mut().remove(&self.address()));
        self.slot.clear();
    }
}

trait Slot {
    /// Drops the value and catches any panic. This runs in finalizers and hooks, where a panic
    /// would abort the process.
    fn clear(&self);
}

impl<T> Slot for RefCell<Option<T>> {
    fn clear(&self) {
        let _ = catch_unwind(AssertUnwindSafe(|| drop(self.take())));
    }
}

/// Registers `store` to be shut down when this thread exits.
///
/// We keep the store alive after its JavaScript object is gone, until the next store is opened. On
/// an orderly exit, Deno may finalize guards and stores before running the hook, and the hook must
/// still be able to wait for their releases.
pub(crate) fn shut_down_at_end(store: &Rc<leaselock::Store>) {
    STORES.with(|stores| {
        let mut stores = stores.borrow_mut();
        stores.retain(|store| Rc::strong_count(store) > 1);
        stores.push(Rc::clone(store));
    });
}

/// Installs the cleanup hook and starts collecting warnings. Does nothing if another copy of the
/// JavaScript half has already called this on the same thread.
#[napi(catch_unwind)]
pub fn clean_up_with_thread(env: &Env) -> napi::Result<()> {
    if !HAS_HOOK.get() {
        env.add_env_cleanup_hook((), |()| drop(catch_unwind(clean_up)))?;
        HAS_HOOK.set(true);
        warnings::open_inbox();
    }
    Ok(())
}

fn clean_up() {
    HAS_HOOK.set(false);
    warnings::close_inbox();
    for slot in SLOTS.take().values().filter_map(Weak::upgrade) {
        slot.clear();
    }

    // Dropping the guards only started their releases. Wait for them, because the process may exit
    // right after this thread.
    let stores = STORES.with(|stores| stores.take());
    if !stores.is_empty() {
        let shutdowns = join_all(stores.iter().map(|store| store.shutdown()));
        leaselock::block_on(with_timeout(SHUTDOWN_TIMEOUT, shutdowns));
    }
}

/// Waits up to `limit` for `work`. The timeout isn't affected by fake timers in tests.
pub(crate) async fn with_timeout(limit: Duration, work: impl Future) {
    let deadline = SystemClock.now().boot.plus(limit);
    select(pin!(work), SystemClock.sleep_until(deadline)).await;
}
