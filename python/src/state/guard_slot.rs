//! Lets several Python threads share one guard of the library.
//!
//! Operations such as a renewal borrow the guard, while a release consumes it. In Rust the compiler
//! keeps the two apart. In Python, one thread can call `release()` while another is in `renew()`,
//! and `release()` can be called twice. [`GuardSlot`] puts these in order at run time: a release
//! empties the slot at once, so that no new operation finds the guard, and then waits for the
//! operations in flight.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use leaselock::{LeasePhase, Payload, ReleaseOutcome};
use tokio::sync::RwLock;

use crate::convert::marks::Mark;
use crate::interpreter::forks::{ForkLocalSlot, ProcessIdentity};
use crate::state::any_guard::{AnyGuard, GuardRef};

/// What a guard can ask of the store while it stays held.
pub(crate) enum GuardOp {
    /// Only for the guard of one lock.
    Renew,
    /// Only for the guard of one lock.
    SetPayload(Payload),
    Confirm,
    /// Only for the guard of a write lock.
    Downgrade,
}

/// Why the guard cannot be moved out of its slot.
pub(crate) enum TakeError {
    Empty,
    /// Another thread or task is using the guard, which stays in the slot.
    InUse,
}

/// Tells a guard how its work has gone wrong, without keeping the guard alive. After the release,
/// and in a forked child, it does nothing.
#[derive(Debug)]
pub(crate) struct Marker {
    guard: Weak<AnyGuard>,
    created_in: ProcessIdentity,
    is_marked: AtomicBool,
}

impl Marker {
    pub(crate) fn mark(&self, mark: &Mark) {
        if self.created_in.is_current()
            && let Some(guard) = self.guard.upgrade()
        {
            self.is_marked.store(true, Ordering::Relaxed);
            guard.mark(mark);
        }
    }

    /// Keeps an earlier mark, because the program's own reason says more than ours.
    pub(crate) fn mark_by_default(&self, mark: &Mark) {
        if !self.is_marked.load(Ordering::Relaxed) {
            self.mark(mark);
        }
    }
}

#[derive(Debug)]
pub(crate) struct GuardSlot {
    /// Empty once the program has released, detached or abandoned the guard, and in a forked child.
    /// A lease that is lost, or released by a shutdown, leaves the guard here.
    guard: ForkLocalSlot<Arc<AnyGuard>>,
    /// Whether the store has confirmed the release, for a second call of `release()`.
    ///
    /// The lock also orders the requests. An operation holds it for reading and a release for
    /// writing, so a release waits for operations, and a second release for the first.
    is_release_confirmed: Arc<RwLock<bool>>,
    marker: Arc<Marker>,
}

impl GuardSlot {
    pub(crate) fn new(guard: AnyGuard) -> Self {
        let guard = Arc::new(guard);
        let marker = Arc::new(Marker {
            guard: Arc::downgrade(&guard),
            created_in: ProcessIdentity::current(),
            is_marked: AtomicBool::new(false),
        });
        Self { guard: ForkLocalSlot::new(guard), is_release_confirmed: Arc::default(), marker }
    }

    pub(crate) fn marker(&self) -> &Arc<Marker> {
        &self.marker
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.guard.is_empty()
    }

    /// Applies `read` to the guard, if there is one. `read` must not run Python code.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&AnyGuard) -> T) -> Option<T> {
        self.guard.read(|guard| read(guard))
    }

    /// A reference to the guard. Keep it only briefly, because a release waits until it is dropped.
    pub(crate) fn share(&self) -> Option<Arc<AnyGuard>> {
        self.guard.cloned()
    }

    /// Moves the guard out without waiting, for a method of the library that consumes it.
    pub(crate) fn try_take(&self) -> Result<AnyGuard, TakeError> {
        let shared = self.guard.take().ok_or(TakeError::Empty)?;
        match Arc::try_unwrap(shared) {
            Ok(guard) => Ok(guard),
            Err(shared) => {
                // We have kept the GIL, so no other thread has seen the slot empty.
                self.guard.fill(shared);
                Err(TakeError::InUse)
            }
        }
    }

    /// Drops the guard, so that the library releases the lock in the background.
    pub(crate) fn abandon(&self) {
        drop(self.guard.take());
    }

    /// Runs `operation` on `guard`, which comes from [`share`](Self::share). The output is `None`
    /// if the guard was given up before the operation could begin.
    pub(crate) fn execute(
        &self,
        guard: &Arc<AnyGuard>,
        operation: GuardOp,
    ) -> impl Future<Output = Option<leaselock::Result<()>>> + use<> {
        // A program can make a coroutine and never await it. If that kept the guard alive, a
        // release would wait forever.
        let guard = Arc::downgrade(guard);
        let is_release_confirmed = Arc::clone(&self.is_release_confirmed);

        async move {
            let _blocks_release = is_release_confirmed.read().await;
            let guard = guard.upgrade()?;
            Some(run_operation(&guard, operation).await)
        }
    }

    /// Empties the slot now, and returns the future that releases the lock. `phase` is the current
    /// phase of the lease. If the slot is already empty, the future reports how the lease ended.
    ///
    /// # Cancel safety
    /// Dropping the future drops the guard, and the library releases the lock in the background.
    pub(crate) fn release(
        &self,
        phase: LeasePhase,
    ) -> impl Future<Output = leaselock::Result<ReleaseOutcome>> + use<> {
        // If the guard is still here although its lease is released, a shutdown or the end of its
        // session has done that. We leave it here, because an empty slot would say that the program
        // gave the lock up itself, and work that still relies on it would not be told `Lost`.
        let guard = if phase == LeasePhase::Released { None } else { self.guard.take() };
        let is_release_confirmed = Arc::clone(&self.is_release_confirmed);

        async move {
            let mut is_confirmed = is_release_confirmed.write().await;
            let Some(guard) = guard else {
                return match phase {
                    LeasePhase::Lost(reason) => Err(reason.into()),
                    _ if *is_confirmed => Ok(ReleaseOutcome::Released),
                    _ => Ok(ReleaseOutcome::Unconfirmed),
                };
            };

            let outcome = unwrap_when_unique(guard).await.release().await;
            *is_confirmed = matches!(outcome, Ok(ReleaseOutcome::Released));
            outcome
        }
    }
}

async fn run_operation(guard: &AnyGuard, operation: GuardOp) -> leaselock::Result<()> {
    match (guard.as_guard_ref(), operation) {
        (_, GuardOp::Downgrade) => match guard {
            AnyGuard::Write(writer) => writer.downgrade_in_place().await,
            _ => unreachable!("only writers are downgraded"),
        },
        (GuardRef::Single(guard), GuardOp::Renew) => guard.renew().await,
        (GuardRef::Single(guard), GuardOp::SetPayload(payload)) => guard.set_payload(payload).await,
        (GuardRef::Single(guard), GuardOp::Confirm) => guard.confirm().await,
        (GuardRef::Multi(guard), operation) => {
            debug_assert!(matches!(operation, GuardOp::Confirm), "the others need a single lock");
            guard.confirm().await
        }
    }
}

/// Waits until no other thread has a reference from [`GuardSlot::share`].
///
/// No operation is in flight any more, so such a thread is inside a method like `check()` or
/// `fence()`, which sends no request and returns soon.
async fn unwrap_when_unique(mut shared: Arc<AnyGuard>) -> AnyGuard {
    loop {
        match Arc::try_unwrap(shared) {
            Ok(guard) => return guard,
            Err(still_shared) => shared = still_shared,
        }
        tokio::task::yield_now().await;
    }
}
