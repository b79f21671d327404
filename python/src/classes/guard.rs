//! The class `Guard`: one acquisition of a lock of any kind.
//!
//! Its [`GuardSlot`] holds the library's guard, and its [`LeaseView`] shows what has become of the
//! lease. The program *gives a guard up* by releasing, detaching or abandoning it, which is not the
//! same as the end of the lease:
//!
//! | given up | lease | meaning |
//! | --- | --- | --- |
//! | no | held | the program holds the lock |
//! | no | lost | the program has yet to release the guard, which raises `Lost` |
//! | no | released | *ended early*: a shutdown has released the lock |
//! | yes | any | the program is done with the guard, or this process is a forked child |

use std::collections::BTreeMap;
use std::ffi::CString;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use futures::future::{self, BoxFuture, FutureExt, join_all, try_join_all};
use leaselock::inspect::PastHolder;
use leaselock::{LeasePhase, LockGuard, ReleaseOutcome};
use pyo3::exceptions::{
    PyAttributeError, PyResourceWarning, PyRuntimeError, PyTypeError, PyValueError,
};
use pyo3::prelude::*;
use pyo3::types::PyString;

use crate::calls::call::Call;
use crate::classes::fence::{Destination, Fence};
use crate::classes::leased::{Leased, WorkOutcome, report_release};
use crate::classes::objects::Objects;
use crate::convert::errors;
use crate::convert::marks::Mark;
use crate::convert::values::{self, Json};
use crate::interpreter::caller::Place;
use crate::interpreter::{gil, threads};
use crate::state::any_guard::{AnyGuard, GuardRef, PendingRelease};
use crate::state::guard_slot::{GuardSlot, TakeError};
use crate::state::held_locks;
use crate::state::lease_view::LeaseView;
use crate::state::lock_spec::LockSpec;
use crate::state::shared_store::SharedStore;

/// Your hold on a lock, which `with lock as guard` and `Lock.acquire` give
/// you.
///
/// The lock is held as a lease, which leaselock renews in the background.
/// The lease can still be lost, for example in a long outage of the store.
/// So look at `is_held`, or call `check`, before each step of your work.
#[pyclass(frozen, extends = Leased, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Guard {
    /// The name of the lock. For a guard from `Store.lock_all`, this has all of
    /// the names, separated by commas.
    #[pyo3(get)]
    name: String,
    store: Arc<SharedStore>,
    renewal: Renewal,
    /// A dict from the name of each lock that this guard holds to its fencing
    /// token (see `token`). A guard from `Store.lock_all` holds several.
    #[pyo3(get)]
    tokens: BTreeMap<String, u64>,
    /// A UUID that identifies this acquisition of the lock. It is None for a
    /// guard from `Store.lock_all`, which holds several locks.
    #[pyo3(get)]
    id: Option<String>,
    previous: Option<PastHolder>,
    lease: Arc<LeaseView>,
    slot: GuardSlot,
    /// Whether the guard has reached the program. A cancelled acquisition drops it before that.
    is_delivered: AtomicBool,
    /// Where the program has released or detached the guard. A `with` block that ends anywhere else
    /// did not know of that.
    given_up_at: OnceLock<Place>,
    /// Where `with guard:` has begun. From then on, the hold belongs to that block.
    entered_at: OnceLock<Place>,
}

/// Who renews the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Renewal {
    Automatic,
    /// The program does, because of `auto_renew=False`. Only plain locks have that option.
    Manual,
}

impl Guard {
    /// Wraps the guard from an acquisition of `spec`.
    pub(super) fn for_lock(py: Python<'_>, spec: &LockSpec, guard: AnyGuard) -> PyResult<Py<Self>> {
        let renewal =
            if spec.options().lock.auto_renew { Renewal::Automatic } else { Renewal::Manual };
        let name = spec.name().to_owned();
        let lease = LeaseView::new(format!("the lease of {name}"), guard.watch());
        // We copy what describes the acquisition, because programs also read it after the release.
        let this = Self {
            name,
            store: Arc::clone(spec.store()),
            renewal,
            tokens: guard.tokens(),
            id: guard.as_single().map(|guard| guard.id().to_string()),
            previous: guard.previous(),
            lease: Arc::clone(&lease),
            slot: GuardSlot::new(guard),
            is_delivered: AtomicBool::new(false),
            given_up_at: OnceLock::new(),
            entered_at: OnceLock::new(),
        };
        Py::new(py, Leased::with_subclass(lease, this))
    }

    pub(super) fn lease(&self) -> &LeaseView {
        &self.lease
    }

    pub(super) fn entered_at(&self) -> Option<Place> {
        self.entered_at.get().copied()
    }

    /// Records that the caller at `place` receives the guard. From now on, dropping it gives a warning,
    /// and that caller is also warned if it waits for the same lock.
    pub(super) fn deliver_to(&self, place: Place, spec: &LockSpec, is_in_block: bool) {
        self.is_delivered.store(true, Ordering::Relaxed);
        held_locks::register(place, spec, is_in_block, &self.lease, self.slot.marker());
    }

    /// Releases in the background a guard that a cancellation has kept from the program.
    pub(super) fn release_unused(&self) {
        self.lease.give_up();
        if let Some(guard) = self.slot.share() {
            guard.release_unused();
        }
    }

    /// Whether neither the program nor a shutdown has released the guard. This is also true for a
    /// lost lease, because its release is what tells the program of the loss.
    pub(super) fn needs_release(&self) -> bool {
        !self._is_given_up() && !matches!(self.lease.phase(), Some(LeasePhase::Released) | None)
    }

    /// Releases the lock at the end of a `with` block.
    pub(super) fn release_after(&self, py: Python<'_>, work: WorkOutcome) -> PyResult<Call> {
        // A child that was forked inside the block leaves it too, usually by `sys.exit()`. The lock
        // is not the child's to release, and `Forked` would replace its exit code.
        if work == WorkOutcome::Raised && self.lease.belongs_to_parent() {
            return Ok(Call::returning_none(async { Ok(()) }));
        }
        if work == WorkOutcome::Returned && self.has_ended_early() {
            return Ok(Call::raising(self.lease.ended_early_error()));
        }
        if work == WorkOutcome::Returned && self.is_given_up_elsewhere(py)? {
            let message = format!(
                "another thread or task has released {:?} while this block was using it: let the \
                 block end first",
                self.name
            );
            return Ok(Call::raising(errors::named("Lost", &message)));
        }

        Ok(Call::map_output(self.begin_release()?, move |py, release| {
            report_release(release, work)?;
            Ok(py.None())
        }))
    }

    /// Gives the guard up now, and returns the future that releases the lock.
    ///
    /// # Errors
    /// `Forked` in a forked child.
    fn begin_release(&self) -> PyResult<BoxFuture<'static, leaselock::Result<ReleaseOutcome>>> {
        if self.lease.belongs_to_parent() {
            return Err(self.lease.not_held_error());
        }
        self.lease.give_up();
        Ok(match self.slot.share() {
            Some(guard) => PendingRelease(guard).outcome().boxed(),
            // It was detached, or its release goes on in the background.
            None => future::ok(ReleaseOutcome::Unconfirmed).boxed(),
        })
    }

    /// Whether code other than the `with` block that is ending has released the guard.
    fn is_given_up_elsewhere(&self, py: Python<'_>) -> PyResult<bool> {
        let Some(&there) = self.given_up_at.get() else { return Ok(false) };
        // A lease that was lost before that has a better reason to report.
        if !self.lease.is_held() && !self.lease.is_released() {
            return Ok(false);
        }
        let here = Place::current(py)?;
        Ok(here.caller != there.caller && !here.is_in_generator_of(there))
    }

    /// Whether the lock was released under the program, so that part of its work was unprotected.
    fn has_ended_early(&self) -> bool {
        self.lease.is_released() && !self._is_given_up()
    }

    /// The library's guard.
    ///
    /// # Errors
    /// The lease is not held, the program has given the guard up, or this is a forked child.
    fn held_guard(&self) -> PyResult<Arc<AnyGuard>> {
        self.lease.check()?;
        // The lease can still be held while a release is about to be sent.
        match self.slot.share() {
            Some(guard) if !self.lease.is_given_up() => Ok(guard),
            _ => Err(self.lease.not_held_error()),
        }
    }

    /// The library's guard, for a `method` that the guard of several locks does not have.
    fn held_single_guard(&self, method: &str) -> PyResult<Arc<AnyGuard>> {
        let guard = self.held_guard()?;
        if guard.as_single().is_none() {
            let message = format!("{method}() needs the guard of one lock, not of several");
            return Err(PyTypeError::new_err(message));
        }
        Ok(guard)
    }

    /// A call that runs `operation` on the guard of each lock, and then returns `output`.
    fn operation_call(
        &self,
        guard: &Arc<AnyGuard>,
        operation: impl Fn(&LockGuard) -> BoxFuture<'_, leaselock::Result<()>> + Send + 'static,
        output: Py<PyAny>,
    ) -> Call {
        // A program can make a coroutine and never await it. That must not keep the lock held.
        let guard = Arc::downgrade(guard);
        let work = async move {
            let guard = guard.upgrade().filter(|guard| guard.watch().is_held())?;
            let operations: Vec<_> = guard.guards().iter().map(operation).collect();
            Some(try_join_all(operations).await)
        };

        let lease = Arc::clone(&self.lease);
        Call::map_output(work, move |_, result| match result {
            Some(Ok(_)) => Ok(output),
            Some(Err(error)) => Err(errors::from_library(error)),
            None => Err(lease.not_held_error()),
        })
    }
}

#[pymethods]
impl Guard {
    /// The fencing token: a number that is larger than that of every earlier
    /// holder of this lock. Send it with your writes, so that a database can
    /// refuse the writes of a former holder. For a guard from `lock_all`, use
    /// `tokens`.
    #[getter]
    fn token(&self) -> PyResult<u64> {
        // A guard from `lock_all` has no id. It has no `token` even if it holds only one lock.
        match (&self.id, self.tokens.values().next()) {
            (Some(_), Some(&token)) => Ok(token),
            _ => Err(PyAttributeError::new_err(
                "the guard of several locks has no token, but tokens",
            )),
        }
    }

    /// Whether renewals are failing, and half of the lease's time to live has
    /// passed since the last successful renewal. You still hold the lock, but
    /// may lose it soon, so do not begin work that you could not stop.
    #[getter]
    fn is_at_risk(&self) -> bool {
        self.lease.phase() == Some(LeasePhase::AtRisk)
    }

    /// The seconds until the lease expires if nothing renews it. 0 if the lock
    /// is not held.
    #[getter]
    fn remaining(&self) -> f64 {
        self.held_guard().map_or(0.0, |guard| guard.remaining().as_secs_f64())
    }

    /// Raises `Lost` unless the lock is still held. It sends no request, so you
    /// can call it before each step of your work.
    ///
    /// Some writers, such as those of s3fs, publish half a file if an exception
    /// leaves their block. So write under a new name, check, and then publish.
    fn check(&self) -> PyResult<()> {
        self.held_guard()?;
        Ok(())
    }

    /// Renews the lease now, with one write to the store. You need this only
    /// with `auto_renew=False`, because leaselock otherwise renews in the
    /// background.
    fn renew(&self, py: Python<'_>) -> PyResult<Call> {
        let guard = self.held_single_guard("renew")?;
        Ok(self.operation_call(&guard, |guard| guard.renew().boxed(), py.None()))
    }

    /// Asks the store whether this guard still holds the lock, with one read.
    /// Unlike `check`, it does not rely on any clock. If the call raises no
    /// exception, everything that you wrote before the call was written under
    /// the lock. So call `confirm` before you tell somebody that a write has
    /// succeeded.
    ///
    /// Raises `Lost` if the guard no longer holds the lock. After any other
    /// exception, you do not know whether it does.
    fn confirm(&self, py: Python<'_>) -> PyResult<Call> {
        let guard = self.held_guard()?;
        Ok(self.operation_call(&guard, |guard| guard.confirm().boxed(), py.None()))
    }

    /// Has leaselock call `confirm` in the background after each renewal, where
    /// that is needed to notice that somebody has deleted the lock from the
    /// store. That is so for one of many readers or holders of permits. Other
    /// guards notice it anyway.
    fn confirm_at_each_renewal(&self) -> PyResult<()> {
        let guard = self.held_guard()?;
        let confirmations = join_all(guard.guards().iter().map(LockGuard::confirm_at_each_renewal));
        threads::spawn_on_result_thread(confirmations.map(drop));
        Ok(())
    }

    /// Who held the lock before you and how that ended, as a dict like those in
    /// `Lock.inspect()["history"]`. None if you are the first holder.
    ///
    /// That holder may have left its work half done if the dict's `ended` is
    /// "failed" or "interrupted" (see `mark_failed`), "expired" (it stopped
    /// renewing) or "broken" (somebody took the lock away). `reason` says more,
    /// such as the class of an exception.
    #[getter]
    fn previous(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        values::to_python(py, &self.previous)
    }

    /// Notes that your work has failed. This sends no request, and the lock
    /// stays held. Its release then leaves "failed" and `reason` in the lock's
    /// history, and in the next holder's `previous`.
    ///
    /// A `with` block or a decorated function that raises an exception does
    /// this by itself, with the exception's class as the reason, unless you
    /// have marked the guard. Of your own marks, the last one counts. After the
    /// release or the loss of the lease, a mark has no effect.
    ///
    /// Everybody who can read the store can read the reason. It is cut after
    /// 1,024 bytes.
    fn mark_failed(&self, reason: &Bound<'_, PyString>) {
        self.slot.marker().mark(&Mark::Failed(reason.to_string_lossy().into_owned()));
    }

    /// As `mark_failed`, for work that was stopped before its end. The history
    /// says "interrupted". A `with` block does this by itself after an
    /// exception such as `KeyboardInterrupt` or `asyncio.CancelledError`.
    fn mark_interrupted(&self, reason: &Bound<'_, PyString>) {
        self.slot.marker().mark(&Mark::Interrupted(reason.to_string_lossy().into_owned()));
    }

    /// When another process began to wait for the lock, as a `datetime` in UTC,
    /// or None if no waiter is known. Use it to decide whether to release the
    /// lock early. Reading it sends no request. leaselock learns of waiters
    /// when it renews the lease, so a new waiter shows up only after the next
    /// renewal.
    #[getter]
    fn wanted_since(&self) -> Option<SystemTime> {
        let status = self.slot.read(|guard| guard.watch().status())?;
        if self._is_given_up() { None } else { status.wanted_since }
    }

    /// Waits until another process waits for the lock, and returns
    /// `wanted_since`. Returns None if the lease has ended.
    fn wanted_async(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        // If the guard has been given up, only the end of the lease is left to wait for.
        let wanted = self.slot.read(AnyGuard::wanted).unwrap_or_else(|| future::pending().boxed());
        Call::map_output(self.lease.while_held(wanted)?, |_, since| Ok(since)).into_coroutine(py)
    }

    /// Attaches a JSON value to the lock, such as your progress or your
    /// address, which others can read with `Lock.inspect`. It takes one write,
    /// which also renews the lease.
    fn set_payload(&self, py: Python<'_>, payload: Json) -> PyResult<Call> {
        let guard = self.held_single_guard("set_payload")?;
        let payload = leaselock::Payload::from(payload);
        Ok(self.operation_call(
            &guard,
            move |guard| guard.set_payload(payload.clone()).boxed(),
            py.None(),
        ))
    }

    /// Releases the lock, with one write to the store. Returns True if the
    /// store has confirmed that. If it returns False, others may have to wait
    /// until the lease expires. It is safe to release twice, and the second
    /// call gives the same answer.
    ///
    /// Raises `Lost` if the lock was no longer yours, which means that part of
    /// your work may have run without it. That happens if the lease was lost,
    /// or if `Store.shutdown` was called.
    ///
    /// Any thread or task may call this. If the guard is in use by a `with`
    /// block of another one, that block raises `Lost` at its end.
    pub(super) fn release(&self, py: Python<'_>) -> PyResult<Call> {
        let place = Place::current(py)?;
        if self.has_ended_early() {
            return Ok(Call::raising(self.lease.ended_early_error()));
        }
        if !self._is_given_up() {
            let _ = self.given_up_at.set(place);
        }
        Ok(Call::map_output(self.begin_release()?, |_, release| {
            report_release(release, WorkOutcome::Returned)
        }))
    }

    /// Waits until `is_at_risk` is true, and returns True. Returns False if the
    /// lease has ended.
    fn at_risk_async(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        Call::map_output(self.lease.at_risk()?, |_, is_at_risk| Ok(is_at_risk)).into_coroutine(py)
    }

    /// Returns a `Fence`, through which you write objects so that a former
    /// holder of the lock cannot overwrite them.
    ///
    /// - objects: by default, the fence writes to the lock's own store. To
    ///   write to another store, pass `other_store.objects()`.
    /// - name: the lock whose fencing token (`Guard.token`) the fence should
    ///   use. You need this only for a guard from `Store.lock_all`, which holds
    ///   several locks, each with its own token.
    /// - headers, metadata: the HTTP headers and the metadata for objects that
    ///   the fence creates, such as `headers={"Content-Type": "text/csv"}`.
    ///   Objects that exist already keep theirs.
    #[pyo3(signature = (objects = None, *, name = None, headers = None, metadata = None))]
    fn fence(
        &self,
        py: Python<'_>,
        objects: Option<PyRef<'_, Objects>>,
        name: Option<&str>,
        headers: Option<BTreeMap<String, String>>,
        metadata: Option<BTreeMap<String, String>>,
    ) -> PyResult<Fence> {
        let guard = self.held_guard()?;
        let Destination { objects, attributes } =
            Destination::parse(py, &self.store, objects.as_deref(), headers, metadata)?;

        // Tokens of different locks cannot be compared, so we never guess which lock is meant.
        let fence = match (guard.as_guard_ref(), name) {
            (GuardRef::Single(guard), Some(name)) if name != guard.name() => None,
            (GuardRef::Single(guard), _) => Some(guard.fence(&objects)),
            (GuardRef::Multi(guard), Some(name)) => guard.fence(name, &objects),
            (GuardRef::Multi(_), None) => None,
        };
        let Some(fence) = fence else {
            let names: Vec<_> = self.tokens.keys().map(String::as_str).collect();
            let message = format!("pass the name of a held lock: {}", names.join(", "));
            return Err(PyValueError::new_err(message));
        };
        Ok(Fence::new(fence.attributes(attributes)))
    }

    /// Turns this write lock into a read lock, without letting another writer
    /// in between. It returns the same guard, whose `with` block still releases
    /// the lock.
    ///
    /// Raises `InvalidOptions` if this guard was never a writer's, and `Lost`
    /// if the lease has ended. If the call raises any other
    /// exception or is cancelled, you must stop writing too. The downgrade may
    /// have happened despite the error, so other readers may already hold the
    /// lock.
    fn downgrade(slf: &Bound<'_, Self>) -> PyResult<Call> {
        let this = slf.get();
        let guard = this.held_single_guard("downgrade")?;
        Ok(this.operation_call(
            &guard,
            |guard| guard.downgrade().boxed(),
            slf.clone().into_any().unbind(),
        ))
    }

    /// Gives up this guard without releasing the lock, so that another process
    /// can continue the lease with `Lock.resume`. The other process must call
    /// `resume` before the lease expires, because nothing renews the lease in
    /// the meantime.
    ///
    /// Returns a dict. `holder` is the id that you pass to `resume`. `name` is
    /// the lock's name, `token` its fencing token, and `ttl_ms` the lease's
    /// time to live in milliseconds. `expires_at` is when the lease ends by
    /// this host's clock, as text in RFC 3339.
    fn detach(&self, py: Python<'_>) -> PyResult<Call> {
        let place = Place::current(py)?;
        // All checks come before we take the guard. A refusal after that would drop it, and so
        // release a lock that the program believes it still holds.
        self.held_single_guard("detach")?;
        if self.renewal != Renewal::Manual {
            return Err(PyTypeError::new_err(
                "only a plain lock from store.lock(name, auto_renew=False) can be detached, and no \
                 read lock, write lock, semaphore, election or quorum",
            ));
        }

        match self.slot.try_take() {
            Ok(AnyGuard::Lock(guard)) => {
                self.lease.give_up();
                let _ = self.given_up_at.set(place);
                Ok(Call::new(guard.detach(), values::to_python))
            }
            Err(TakeError::InUse) => {
                Err(PyRuntimeError::new_err(format!("{} is being renewed: try again", self.name)))
            }
            // Only plain locks are renewed manually, so no other kind of guard gets here.
            Ok(_) | Err(TakeError::Empty) => Err(self.lease.not_held_error()),
        }
    }

    fn __repr__(&self) -> String {
        let token = match self.token() {
            Ok(token) => token.to_string(),
            Err(_) => format!("{:?}", self.tokens),
        };
        let phase = match self.lease.phase() {
            None => "of the parent process".to_owned(),
            Some(LeasePhase::Held) => "held".to_owned(),
            Some(LeasePhase::AtRisk) => "held, at risk".to_owned(),
            Some(LeasePhase::Released) => "released".to_owned(),
            Some(LeasePhase::Lost(reason)) => format!("lost: {reason}"),
            Some(_) => "ended".to_owned(),
        };
        format!("<leaselock.Guard {:?} token {token}, {phase}>", self.name)
    }

    /// Notes for the history that the work has ended with `exception`, which may be `None`.
    pub(super) fn _note_exception(&self, exception: &Bound<'_, PyAny>) {
        if let Some(mark) = Mark::of_exception(exception) {
            self.slot.marker().mark_by_default(&mark);
        }
    }

    /// Gives the hold to the `with` block that is beginning.
    fn _enter_block(&self, py: Python<'_>) -> PyResult<()> {
        // After a cancellation the block does not begin, so nothing else would release the lock.
        let place = Place::current(py).inspect_err(|_| self._abandon())?;
        let _ = self.entered_at.set(place);
        held_locks::note_block(place, &self.lease);
        Ok(())
    }

    /// Releases the lock at the end of a `with` block, which may have `raised`.
    fn _exit_block(&self, py: Python<'_>, raised: bool) -> PyResult<Call> {
        self.release_after(py, WorkOutcome::from_raised(raised))
    }

    /// Whether the program has ended the guard itself. A shutdown does not count.
    #[getter]
    fn _is_given_up(&self) -> bool {
        self.lease.is_given_up() || self.slot.is_empty()
    }

    /// Releases the lock in the background, without a warning. It neither waits nor raises.
    pub(super) fn _abandon(&self) {
        self.lease.give_up();
        self.slot.abandon();
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // Dropping the slot releases the lock. A program that wrote `store.lock(name).acquire()`
        // believes that it holds it, so we warn. A guard that never reached the program, or whose
        // lease has ended anyway, is no mistake of the program's.
        if *self.is_delivered.get_mut() && self.lease.is_held() && self.needs_release() {
            let dropped =
                Mark::Interrupted("the program dropped the lock while it held it".to_owned());
            self.slot.marker().mark_by_default(&dropped);
            gil::attach(|py| warn_of_drop(py, &self.name));
        }
        if !*self.is_delivered.get_mut() {
            self.release_unused();
        }
        self.lease.give_up();
    }
}

/// Warns that a held lock has lost its last reference.
fn warn_of_drop(py: Python<'_>, name: &str) {
    let message = format!(
        "{name:?} is released, because the program has dropped it while it was held: keep the \
         lock or the guard, or use a with block"
    );
    // Python ignores a `ResourceWarning` by default, but shows this line.
    tracing::warn!(target: "leaselock", "{message}");

    // A guard can be dropped while an exception unwinds the stack. Python code must not run while
    // one is set, and could replace it, so we put it aside.
    let unwinding = PyErr::take(py);

    let text = CString::new(message).unwrap_or_default();
    let category = py.get_type::<PyResourceWarning>();
    // A program can turn warnings into exceptions, but a destructor cannot raise.
    if let Err(error) = PyErr::warn(py, &category, &text, 1) {
        error.write_unraisable(py, None);
    }

    if let Some(exception) = unwinding {
        exception.restore(py);
    }
}
