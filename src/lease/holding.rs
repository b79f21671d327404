//! [`Holding`]: which locks the code holds that is running right now.
//!
//! A deadlock can only be named if a waiter says what it holds. The process cannot tell that, since
//! its tasks are independent of each other, and neither can the task that has acquired a guard,
//! since guards move. But work that is awaited inside [`LockGuard::run`](crate::LockGuard::run)
//! certainly keeps that lock until it ends. So each poll of such work puts its leases on a stack of
//! the thread, where an acquisition within the work finds them.
//!
//! The stack also shows an acquisition that would wait for the work around it, which in turn waits
//! for the acquisition. The lease is renewed in the background, so not even a TTL would end that
//! deadlock. A task that the work spawns is not polled under the stack, and may wait.

use std::cell::RefCell;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use crate::lease::state::{LeaseState, LeaseWatch};
use crate::record::{HeldLock, Kind, Mode};
use crate::storage::RecordStore;
use crate::types::error::{Error, ErrorKind};

thread_local! {
    /// The scopes that are being polled on this thread, outermost first.
    static SCOPES: RefCell<Vec<Arc<Holding>>> = const { RefCell::new(Vec::new()) };
}

/// The locks that a caller holds while it waits for another, so that
/// [`Store::waits`](crate::Store::waits) can name a deadlock, and a wait for one of these locks
/// fails with [`Deadlock`](ErrorKind::Deadlock) if it could never end.
///
/// You rarely need this, because [`Lock::with`](crate::Lock::with),
/// [`LockGuard::run`](crate::LockGuard::run) and [`Once::run`](crate::once::Once::run) do it for
/// their work. It is for a binding to another language, which knows its own threads and tasks.
#[derive(Default)]
#[must_use = "`scope` applies it to some work"]
pub struct Holding {
    leases: Vec<HeldLease>,
    /// Locks that another process holds on the caller's behalf.
    inherited: Vec<HeldLock>,
    is_work_of_once: bool,
}

/// Where the code runs that asks for a lock which it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Nesting {
    /// Under a guard of that lock.
    UnderGuard,
    /// In the work that [`Once::run`](crate::once::Once::run) has called for that key.
    InWorkOfOnce,
}

struct HeldLease {
    state: Arc<LeaseState>,
    is_certain: bool,
}

impl fmt::Debug for Holding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.still_held()).finish()
    }
}

impl Holding {
    /// Holds nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the locks of `lease`. They count for as long as they are held, and this does not keep them
    /// held. `is_certain` is explained at [`HeldLock::is_certain`].
    pub fn lease(mut self, lease: &LeaseWatch, is_certain: bool) -> Self {
        let held = |state: &Arc<LeaseState>| HeldLease { state: Arc::clone(state), is_certain };
        self.leases.extend(lease.shared_states().map(held));
        self
    }

    /// Adds locks that another process holds until this one has ended. The library adds those in the
    /// variable `LEASELOCK_HELD` by itself.
    pub fn inherited(mut self, locks: impl IntoIterator<Item = HeldLock>) -> Self {
        self.inherited.extend(locks);
        self
    }

    /// Makes all leases uncertain, for work that another task awaits than the one that has them.
    pub fn uncertain(mut self) -> Self {
        for lease in &mut self.leases {
            lease.is_certain = false;
        }
        self
    }

    /// Runs `work`. The acquisitions that it awaits count as made while holding these locks, and those
    /// of any scope around this one. The tasks that it spawns do not.
    ///
    /// # Cancel safety
    /// Dropping the future drops the work.
    pub async fn scope<T>(self, work: impl Future<Output = T>) -> T {
        if self.leases.is_empty() && self.inherited.is_empty() {
            return work.await;
        }
        let holding = Arc::new(self);
        let mut work = pin!(work);
        poll_fn(|cx| {
            let _entered = EnteredScope::new(&holding);
            work.as_mut().poll(cx)
        })
        .await
    }

    /// The leases of guards that the caller keeps until its work has ended.
    pub(crate) fn of_states<'a>(states: impl Iterator<Item = &'a Arc<LeaseState>>) -> Self {
        let held =
            |state: &Arc<LeaseState>| HeldLease { state: Arc::clone(state), is_certain: true };
        Self { leases: states.map(held).collect(), ..Self::default() }
    }

    /// The lease of a run, for the work that [`Once::run`](crate::once::Once::run) calls under it.
    pub(crate) fn of_work_of_once(state: &Arc<LeaseState>) -> Self {
        Self { is_work_of_once: true, ..Self::of_states(std::iter::once(state)) }
    }

    /// Looks for a scope around the caller that certainly keeps this request waiting.
    pub(crate) fn nesting(
        store: &RecordStore,
        name: &str,
        kind: Kind,
        mode: Mode,
    ) -> Option<Nesting> {
        let is_in_the_way = |HeldLease { state, is_certain }: &HeldLease| {
            *is_certain
                && *state.name == *name
                && state.is_held()
                && state.keeps_waiting(store, kind, mode)
        };
        let nesting_in = |scope: &Arc<Self>| {
            if scope.is_work_of_once { Nesting::InWorkOfOnce } else { Nesting::UnderGuard }
        };
        let scopes = Self::enclosing();
        scopes.iter().filter(|scope| scope.leases.iter().any(is_in_the_way)).map(nesting_in).max()
    }

    /// The scopes around the caller, outermost first.
    pub(crate) fn enclosing() -> Vec<Arc<Self>> {
        // The stack is gone if a destructor acquires a lock while its thread ends.
        SCOPES.try_with(|scopes| scopes.borrow().clone()).unwrap_or_default()
    }

    /// The locks, without the leases that have ended by now.
    pub(crate) fn still_held(&self) -> impl Iterator<Item = HeldLock> {
        let leases = self.leases.iter().filter(|lease| lease.state.is_held());
        let leases = leases.map(|HeldLease { state, is_certain }| HeldLock {
            name: state.name.to_string(),
            token: state.token,
            is_certain: *is_certain,
        });
        self.inherited.iter().cloned().chain(leases)
    }
}

/// The error for a request that the code around it keeps waiting.
pub(crate) fn waits_for_itself(name: &str) -> Error {
    let message =
        format!("{name:?} is held by the code around this call, which would wait for itself");
    Error::new(ErrorKind::Deadlock, message).with_hint(
        "remove one of the two, or give the inner one another name; a lock and a key with the same \
         name are one",
    )
}

/// Keeps a scope on the stack until it is dropped, which also happens if the work panics.
struct EnteredScope(());

impl EnteredScope {
    fn new(holding: &Arc<Holding>) -> Self {
        let _ = SCOPES.try_with(|scopes| scopes.borrow_mut().push(Arc::clone(holding)));
        Self(())
    }
}

impl Drop for EnteredScope {
    fn drop(&mut self) {
        let _ = SCOPES.try_with(|scopes| scopes.borrow_mut().pop());
    }
}
