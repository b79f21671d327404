//! [`Holding`] tracks which locks the currently running code holds, in order to detect
//! self-deadlock.
//!
//! If work that runs under a lock tries to acquire the same lock, the acquisition could wait for
//! the work, which in turn waits for the acquisition. The lease is renewed in the background, so
//! even its TTL wouldn't break the deadlock.
//!
//! We can't track held locks per process, because its tasks are independent, or per acquiring task,
//! because guards can move. But work awaited inside [`LockGuard::run`](crate::LockGuard::run)
//! definitely keeps that lock until it ends. So each poll of such work pushes its leases onto a
//! thread-local stack, which any acquisition inside the work checks. A task spawned by the work is
//! polled outside that scope, and is allowed to wait.
//!
//! The same stack tells whether it was the work of a `once` run, rather than some other task or
//! thread, that learned from a guard that it has to stop.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::mem::DropGuard;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};

use proto::record::Kind;
use proto::types::error::{Error, ErrorKind};
use proto::types::token::FencingToken;

use crate::lease::state::{LeaseState, LeaseWatch, not_held_error};
use crate::storage::RecordStore;

thread_local! {
    /// The scopes currently being polled on this thread, outermost first.
    static SCOPES: RefCell<Vec<Arc<Holding>>> = const { RefCell::new(Vec::new()) };
}

/// The locks that a caller holds until its work ends. Within that work, a wait for one of these
/// locks fails with [`Deadlock`](ErrorKind::Deadlock) if it could never finish.
///
/// You rarely need this type, because [`Lock::with`](crate::Lock::with),
/// [`LockGuard::run`](crate::LockGuard::run) and [`Once::run`](crate::once::Once::run) apply it to
/// their work automatically. It's meant for language bindings, which track their own threads and
/// tasks.
#[derive(Default)]
#[must_use = "`scope` applies it to some work"]
#[doc(hidden)]
pub struct Holding {
    leases: Vec<Arc<LeaseState>>,
    /// Locks that another process holds on the caller's behalf.
    inherited: Vec<HeldLock>,
    is_work_of_once: bool,
    /// For the work of `once`: the first lease whose guard has told that work to stop.
    stopped_by: OnceLock<Arc<LeaseState>>,
}

/// A lock or `once` key that another process holds on behalf of this one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
pub struct HeldLock {
    /// The lock's name, or the work's key.
    pub name: String,
    /// The fencing token of the hold.
    pub token: FencingToken,
}

impl HeldLock {
    /// Parses the `NAME=TOKEN` lines of the `LEASELOCK_HELD` environment variable, in which
    /// `leaselock run` tells its child which locks it's running under. Skips lines in any other
    /// format.
    pub fn from_lines(text: &str) -> Vec<Self> {
        let parse = |line: &str| {
            // Split at the last `=`, because a name may contain one but a token can't.
            let (name, token) = line.rsplit_once('=')?;
            let token = FencingToken::new(token.parse().ok()?)?;
            Some(Self { name: name.to_owned(), token })
        };
        text.lines().filter_map(parse).collect()
    }
}

/// How the calling code already holds a lock that it's trying to acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Nesting {
    /// The code is running under a guard for that lock.
    UnderGuard,
    /// The code is part of the work that [`Once::run`](crate::once::Once::run) called for that key.
    InWorkOfOnce,
}

impl fmt::Debug for Holding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.still_held()).finish()
    }
}

impl Holding {
    /// Creates an empty set of locks.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the locks of `lease`. They count only while they're held, and adding them doesn't keep
    /// them held.
    pub fn lease(mut self, lease: &LeaseWatch) -> Self {
        self.leases.extend(lease.shared_states().cloned());
        self
    }

    /// Runs `work` in a scope that holds these locks.
    ///
    /// Acquisitions that `work` awaits are treated as made while holding these locks and those of
    /// any enclosing scope. Acquisitions in tasks that it spawns are not.
    ///
    /// # Cancel safety
    /// Dropping the future drops the work.
    pub async fn scope<T>(self, work: impl Future<Output = T>) -> T {
        if self.leases.is_empty() && self.inherited.is_empty() {
            return work.await;
        }
        let holding = Arc::new(self);
        holding.shared_scope(pin!(work)).await
    }

    /// Like [`scope`](Self::scope), for a caller that needs this value afterwards.
    pub(crate) fn shared_scope<T>(
        self: &Arc<Self>,
        mut work: Pin<&mut impl Future<Output = T>>,
    ) -> impl Future<Output = T> {
        poll_fn(move |cx| {
            let _ = SCOPES.try_with(|scopes| scopes.borrow_mut().push(Arc::clone(self)));
            // Pop the scope even if the work panics.
            let _entered = DropGuard::new((), |()| {
                let _ = SCOPES.try_with(|scopes| scopes.borrow_mut().pop());
            });
            work.as_mut().poll(cx)
        })
    }

    /// Called when a guard has told the calling code that the lease `state` isn't held.
    pub(crate) fn on_told_to_stop(state: &Arc<LeaseState>) {
        // Don't call `enclosing`, because `LockGuard::is_held` promises not to allocate.
        let _ = SCOPES.try_with(|scopes| {
            for scope in scopes.borrow().iter().filter(|scope| scope.is_work_of_once) {
                // The run's own lease counts, and so does an older one, such as an election's. The
                // work may have recovered from the loss of a lock that it acquired itself.
                if scope.leases.iter().any(|own| state.serial <= own.serial) {
                    scope.stopped_by.get_or_init(|| Arc::clone(state));
                }
            }
        });
    }

    /// If a guard has told the work in this scope to stop, returns the error that says why.
    pub(crate) fn reason_to_stop(&self) -> Option<Error> {
        let state = self.stopped_by.get()?;
        Some(not_held_error(&state.name, state.status().phase))
    }

    /// Creates a `Holding` from the leases of guards that the caller keeps until its work ends.
    pub(crate) fn of_states<'a>(states: impl Iterator<Item = &'a Arc<LeaseState>>) -> Self {
        Self { leases: states.cloned().collect(), ..Self::default() }
    }

    /// Creates a `Holding` for the work that [`Once::run`](crate::once::Once::run) calls under the
    /// lease `state`.
    pub(crate) fn of_work_of_once(state: &Arc<LeaseState>) -> Self {
        Self { is_work_of_once: true, ..Self::of_states(std::iter::once(state)) }
    }

    /// Checks whether the caller's enclosing scopes could block this request forever. Returns
    /// `None` if they can't.
    pub(crate) fn nesting(
        store: &RecordStore,
        name: &str,
        kind: Kind,
        permits: u32,
    ) -> Option<Nesting> {
        let mut nesting = None;
        // Keyed by token to avoid counting a lease twice: it's in several scopes if `run` is called
        // inside `with`.
        let mut rivals = BTreeMap::new();
        for scope in Self::enclosing() {
            let here =
                if scope.is_work_of_once { Nesting::InWorkOfOnce } else { Nesting::UnderGuard };
            for state in scope.leases.iter().filter(|it| *it.name == *name && it.is_held()) {
                if let Some(occupancy) = state.occupancy_against(store, kind) {
                    rivals.insert(state.token, occupancy);
                    nesting = nesting.max(Some(here));
                }
            }
        }

        let (_, latest) = rivals.last_key_value()?;
        let own_permits: u64 = rivals.values().map(|rival| u64::from(rival.permits)).sum();
        if kind == Kind::Semaphore && own_permits + u64::from(permits) <= u64::from(latest.limit) {
            return None;
        }
        nesting
    }

    /// Returns the caller's enclosing scopes, outermost first.
    pub(crate) fn enclosing() -> Vec<Arc<Self>> {
        // The thread-local may already be destroyed if a destructor acquires a lock during thread
        // exit.
        SCOPES.try_with(|scopes| scopes.borrow().clone()).unwrap_or_default()
    }

    /// Returns the inherited locks, and the leases that are still held.
    pub(crate) fn still_held(&self) -> impl Iterator<Item = HeldLock> {
        let leases = self.leases.iter().filter(|state| state.is_held());
        let leases =
            leases.map(|state| HeldLock { name: state.name.to_string(), token: state.token });
        self.inherited.iter().cloned().chain(leases)
    }
}

/// For use by the CLI and the language bindings.
#[doc(hidden)]
impl Holding {
    /// Adds locks that another process holds until this one exits.
    ///
    /// These only affect [`Store::is_held_by_caller`](crate::Store::is_held_by_caller), and
    /// therefore batches, which call it. That method already knows about the locks in
    /// `LEASELOCK_HELD`.
    pub fn inherited(mut self, locks: impl IntoIterator<Item = HeldLock>) -> Self {
        self.inherited.extend(locks);
        self
    }
}

/// Builds the error for an acquisition that is blocked by a lock that its own caller holds.
pub(crate) fn waits_for_itself(name: &str) -> Error {
    let message = format!("the calling code already holds {name:?}, and would wait for itself");
    Error::new(ErrorKind::Deadlock, message).with_hint(
        "remove one of the two calls and pass the guard on, or give the inner call a timeout; \
         keys and locks share a namespace",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_of_a_held_lock_may_contain_the_separator() {
        let held = HeldLock::from_lines("day=7=42\nno token\nx=y");
        assert_eq!(held, [HeldLock { name: "day=7".into(), token: FencingToken::ZERO.plus(42) }]);
    }
}
