//! What happens to locks when a JavaScript thread ends: a worker, or the program's main thread.
//!
//! The library's thread belongs to the whole process, and would go on renewing the leases of a
//! terminated worker. Finalizers cannot prevent that, because Deno runs none there. So a cleanup hook
//! drops all that the thread has [`Owned`], and shuts its stores down.
//!
//! Node.js runs no hook after `process.exit()`, a fatal signal or an uncaught exception of the main
//! thread. The leases then expire, as after any crash.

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

/// How long the end of a thread waits for its stores. What is not released by then may expire.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

thread_local! {
    static HAS_HOOK: Cell<bool> = const { Cell::new(false) };
    /// The slot of each `Owned`, by its address.
    static SLOTS: RefCell<BTreeMap<usize, Weak<dyn Slot>>> = const { RefCell::new(BTreeMap::new()) };
    /// Only the cleanup hook drops these. After `process.exit()` no hook runs, and the thread's own
    /// destructors must not run the library's code in a process that is half gone.
    static STORES: ManuallyDrop<RefCell<Vec<Rc<leaselock::Store>>>> =
        const { ManuallyDrop::new(RefCell::new(Vec::new())) };
}

/// A value of a JavaScript object that must not outlive the thread, because it holds or awaits a lock.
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

    /// Returns `None` if the value has been taken.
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
        // A finalizer may run while the thread's variables are being destroyed.
        let _ = SLOTS.try_with(|slots| slots.borrow_mut().remove(&self.address()));
        self.slot.clear();
    }
}

trait Slot {
    /// Drops the value. Finalizers and hooks call this, where a panic would abort the process.
    fn clear(&self);
}

impl<T> Slot for RefCell<Option<T>> {
    fn clear(&self) {
        let _ = catch_unwind(AssertUnwindSafe(|| drop(self.take())));
    }
}

/// Has `store` shut down at the end of the thread.
///
/// We keep it beyond its JavaScript object, until the next store is opened. An orderly exit of Deno
/// may finalize guards and stores before the hook runs, which must still wait for their releases.
pub(crate) fn shut_down_at_end(store: &Rc<leaselock::Store>) {
    STORES.with(|stores| {
        let mut stores = stores.borrow_mut();
        stores.retain(|store| Rc::strong_count(store) > 1);
        stores.push(Rc::clone(store));
    });
}

/// Installs the cleanup hook and begins to collect warnings, unless another copy of the JavaScript
/// half has done so.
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

    // The drops have only begun their releases, and the process may end right after this thread.
    let stores = STORES.with(|stores| stores.take());
    if !stores.is_empty() {
        let shutdowns = join_all(stores.iter().map(|store| store.shutdown()));
        leaselock::block_on(at_most(SHUTDOWN_TIMEOUT, shutdowns));
    }
}

/// Waits for `work`, but for no longer than `limit`. The fake timers of tests do not affect that.
pub(crate) async fn at_most(limit: Duration, work: impl Future) {
    let deadline = SystemClock.now().boot.plus(limit);
    select(pin!(work), SystemClock.sleep_until(deadline)).await;
}
