//! The class `Lock`, which stands for every kind of lock that Python can acquire.
//!
//! An acquisition has three steps. A method such as `acquire` makes a [`Call`]. Waiting for that
//! call gives a [`Guard`]. Then `_keep` puts the guard into the lock's [`GuardRegistry`], so that
//! it stays held even if the program does not keep it, and `release()` can find it. `__enter__`
//! takes these steps here. For the other methods, `leaselock/_methods.py` and `_asyncio.py` do.
//!
//! Wherever Python code runs, it can raise a *cancellation*: `KeyboardInterrupt`, or the exception
//! with which another thread cancels this one. The program then gets no guard and will release
//! nothing, so every path has to give the lock up itself.

use std::ffi::CString;
use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt;
use futures::future::join_all;
use leaselock::inspect::LockState;
use leaselock::{ErrorKind, HolderId};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::{PyRuntimeError, PyRuntimeWarning, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::calls::call::Call;
use crate::classes::declarations::{quorum_method, store_method};
use crate::classes::guard::Guard;
use crate::classes::guard_registry::{GuardRegistry, ReleasedBy};
use crate::classes::leased::{WorkOutcome, exception_of, holding_at};
use crate::convert::pickle::{self, Recipe};
use crate::convert::timeout::{Blocking, Timeout, effective_timeout};
use crate::convert::{breaks, errors, values};
use crate::interpreter::caller::{Acquirer, Caller, Place};
use crate::state::any_guard::{AnyGuard, Undelivered};
use crate::state::held_locks;
use crate::state::lock_spec::{AnyLock, LockKind, LockSpec};

/// How long a thread waits for a lock that it holds itself before it gets a warning. It is not an
/// error, because another thread may still release the lock. Within a `with` block, the library
/// refuses a wait without a limit at once.
const SELF_WAIT_WARNING_DELAY: Duration = Duration::from_secs(1);

/// What to do about a wait for a lock that the same thread holds.
const SELF_WAIT_ADVICE: &str =
    "call release() of the earlier guard, or restart the program (the kernel of a notebook)";
/// The same, if another task of the thread holds it. That may also be an earlier cell of a notebook.
const BLOCKED_LOOP_ADVICE: &str = "in a coroutine, write `async with` or `await acquire_async()`, because this \
     call blocks the event loop and with it the task that has the lock; if that task has ended, \
     call release() of its guard";

/// The `stacklevel` of a warning that names the line which has called native code.
const DIRECT_CALLER: i32 = 1;
/// The `stacklevel` of a warning that skips our wrapper in `_methods.py` to name the program's
/// line.
const CALLER_OF_WRAPPER: i32 = 2;

/// `Store.lock`, `Store.semaphore` and similar methods return an object of
/// this class. You can use such a lock in a `with` block, with
/// `acquire` and `release`, or as a decorator:
///
///     with store.lock("etl/nightly") as guard:
///         print(guard.token)
///
///     lock = store.lock("etl/nightly")
///     lock.acquire()
///     lock.release()
///
///     @store.lock("etl/nightly")
///     def nightly(day): ...
///
/// In asyncio, use `async with`.
#[pyclass(frozen, subclass, weakref, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Lock {
    spec: Arc<LockSpec>,
    guards: GuardRegistry,
}

/// What an acquisition does if the lock is still busy at its timeout.
#[derive(Clone, Copy, Debug)]
enum IfBusy {
    RaiseTimeout,
    ReturnFalse,
    ReturnNone,
}

impl Lock {
    pub(super) fn new(spec: LockSpec) -> Self {
        Self { spec: Arc::new(spec), guards: GuardRegistry::default() }
    }

    pub(super) fn spec(&self) -> &LockSpec {
        &self.spec
    }

    /// A call that acquires the lock and returns a guard, which is not kept yet. Without a
    /// `timeout`, it waits forever.
    fn acquisition(
        &self,
        py: Python<'_>,
        timeout: Option<Duration>,
        if_busy: IfBusy,
    ) -> PyResult<Call> {
        let place = self.guards.note_attempt(py)?;
        let spec = Arc::clone(&self.spec);
        let holding = holding_at(py, place, |name| spec.names().iter().any(|own| own == name))?;
        let work = spec.build(py)?.acquire(timeout).map_ok(Undelivered::new);
        let call = Call::map_output(work, move |py, acquired| match acquired {
            Ok(guard) => Ok(Guard::for_lock(py, &spec, guard.deliver())?.into_any()),
            Err(error) if error.kind() == ErrorKind::Busy => match if_busy {
                IfBusy::RaiseTimeout => Err(errors::from_library(error)),
                IfBusy::ReturnFalse => false.into_py_any(py),
                IfBusy::ReturnNone => Ok(py.None()),
            },
            Err(error) => Err(errors::from_library(error)),
        });
        Ok(call.made_by(place.caller, holding))
    }

    /// Blocks until `acquisition` ends, and warns if this thread seems to wait for itself.
    fn wait_for(
        &self,
        py: Python<'_>,
        acquisition: &Call,
        stack_level: i32,
    ) -> PyResult<Py<PyAny>> {
        let has_finished = acquisition.run_for(py, SELF_WAIT_WARNING_DELAY)?;
        if !has_finished {
            // We block the whole thread, so none of its asyncio tasks could release the lock
            // either.
            let warned = Caller::current(py).and_then(|current| {
                let is_other_task = |holder: Caller| holder.is_other_task_beside(current);
                let advice = if held_locks::is_held_by(is_other_task, &self.spec) {
                    BLOCKED_LOOP_ADVICE
                } else {
                    SELF_WAIT_ADVICE
                };
                let is_waiter = |holder: Caller| holder.is_on_thread_of(current);
                self.warn_if_held_by(py, is_waiter, advice, stack_level)
            });
            // The error is a cancellation, or the warning if the program turns those into
            // exceptions. A traceback can keep the call alive, which would then go on and acquire
            // the lock for nobody.
            if let Err(error) = warned {
                acquisition.cancel();
                return Err(error);
            }
        }
        acquisition.wait(py)
    }

    /// Gives a `RuntimeWarning` if a caller that `is_waiter` accepts holds the lock.
    fn warn_if_held_by(
        &self,
        py: Python<'_>,
        is_waiter: impl Fn(Caller) -> bool,
        advice: &str,
        stack_level: i32,
    ) -> PyResult<()> {
        if !held_locks::is_held_by(is_waiter, &self.spec) {
            return Ok(());
        }

        let message = format!(
            "this thread waits for {:?}, which it has acquired itself: {advice}",
            self.spec.name()
        );
        let category = py.get_type::<PyRuntimeWarning>();
        PyErr::warn(py, &category, &CString::new(message).unwrap_or_default(), stack_level)
    }

    /// Keeps `guard` alive until it is released.
    fn keep(&self, guard: &Bound<'_, Guard>, acquirer: Py<Acquirer>, released_by: ReleasedBy) {
        let place = acquirer.get().place;
        guard.get().deliver_to(place, &self.spec, released_by == ReleasedBy::Block);
        self.guards.insert(acquirer, guard.clone().unbind(), released_by);
    }

    /// The error for a `release()` that has found no hold of its caller.
    fn nothing_to_release(&self) -> PyErr {
        let advice = if self.guards.is_held_by_anybody() {
            "the object is held by another thread, task or generator, or by a with block in which \
             an attempt has failed. Let that holder release it, or call release() of the guard \
             that acquire() returned. If both are gone, store.shutdown() releases all locks"
        } else {
            "release only after acquire() has succeeded, and through the same object"
        };
        let name = self.spec.name();
        let message = format!("this thread or task has no acquire() of {name:?} to undo: {advice}");
        errors::named("NotHeld", &message)
    }

    /// The call that releases the guard of the `with` block that is ending. `exception` holds the
    /// arguments of `__exit__`.
    fn exit_block(&self, py: Python<'_>, exception: &Bound<'_, PyTuple>) -> PyResult<Call> {
        let exception = exception_of(exception);
        let place = match Place::current(py) {
            Ok(place) => place,
            Err(cancellation) => {
                // The block ends all the same, and nothing else would release its guard. Python
                // raises a cancellation only once, so a second attempt finds the place.
                if let Some(guard) = self.guards.take_for_block_exit(Place::current(py)?) {
                    guard.get()._note_exception(&exception);
                    guard.get()._abandon();
                }
                return Err(cancellation);
            }
        };

        let Some(guard) = self.guards.take_for_block_exit(place) else {
            return Err(PyRuntimeError::new_err("this block has not been entered"));
        };
        guard.get()._note_exception(&exception);
        guard.get().release_after(py, WorkOutcome::from_raised(!exception.is_none()))
    }
}

#[pymethods]
impl Lock {
    /// The name of the lock. For a lock from `Store.lock_all`, this has all of
    /// its names, separated by commas.
    #[getter]
    fn name(&self) -> &str {
        self.spec.name()
    }

    /// Whether the calling thread, task or greenlet holds the lock through this
    /// object, so that `release` would end its hold. This sends no request. To
    /// watch one hold from anywhere, use `Guard.is_held`. To ask whether
    /// anybody holds the lock, use `locked`.
    #[getter]
    fn is_held(&self, py: Python<'_>) -> PyResult<bool> {
        self.guards.is_held_by_caller(py)
    }

    /// Acquires the lock and returns a `Guard`, which counts as true in an
    /// `if`. The lock stays held until `release`, even if you do not keep the
    /// guard. If the lock is busy, the call waits, unless you pass
    /// `blocking=False`.
    ///
    ///     if lock.acquire(blocking=False): ...  # False if the lock is busy
    ///     with lock.acquire(timeout=5): ...     # or raises Timeout
    ///
    /// `timeout` is in seconds, and -1 waits without a limit. The default is
    /// the `timeout` with which you created the lock. A wait that runs out
    /// raises `Timeout`, where `threading.Lock` would return False, so that no
    /// program goes on without the lock by mistake. A wait without a limit
    /// raises `Deadlock` inside a block or a function that holds this name.
    ///
    /// Ctrl-C ends the wait within about 50 ms, and does not leave the lock
    /// held. The same is true if a framework such as Temporal cancels your
    /// thread by raising an exception in it.
    #[pyo3(
        signature = (blocking = Blocking::Yes, timeout = None),
        text_signature = "($self, blocking=True, timeout=None)",
    )]
    fn acquire(
        &self,
        py: Python<'_>,
        blocking: Blocking,
        timeout: Option<Timeout>,
    ) -> PyResult<Call> {
        let timeout = effective_timeout(blocking, timeout, self.spec.options().timeout)?;
        let if_busy = match blocking {
            Blocking::Yes => IfBusy::RaiseTimeout,
            Blocking::No => IfBusy::ReturnFalse,
        };
        self.acquisition(py, timeout, if_busy)
    }

    /// Acquires the lock if it is free, and returns a `Guard`. Returns None
    /// otherwise. The lock stays held until `release`.
    fn try_acquire(&self, py: Python<'_>) -> PyResult<Call> {
        self.acquisition(py, Some(Duration::ZERO), IfBusy::ReturnNone)
    }

    /// Undoes the latest `acquire` of this object by the calling thread, task
    /// or greenlet, or by a task of this thread that has finished. A generator
    /// can undo its own on any thread. To release a lock anywhere else, pass
    /// the `Guard` there, and release that.
    ///
    /// Returns True if the store has confirmed the release. If it returns
    /// False, others may have to wait until the lease expires. Raises `NotHeld`
    /// if the caller has nothing to release, and `Lost` if the lock was no
    /// longer yours, as `Guard.release` does.
    fn release(&self, py: Python<'_>) -> PyResult<Call> {
        let guard = self.guards.take_for_release(py)?.ok_or_else(|| self.nothing_to_release())?;
        guard.get().release(py)
    }

    /// Whether any process holds the lock right now. This sends a request to
    /// the store. To ask whether you hold it, use `is_held`.
    fn locked(&self, py: Python<'_>) -> PyResult<Call> {
        // We say "free" only if we know it. A corrupt record may hide a holder, and so may a quorum
        // whose state is unknown.
        let may_be_held = |state| matches!(state, LockState::Held | LockState::Unreadable);

        if let AnyLock::Quorum(lock) = self.spec.build(py)? {
            let work = async move { lock.inspect().await };
            return Ok(Call::new(work, move |_, info| Ok(info.state.is_none_or(may_be_held))));
        }
        let lock = single_record(py, &self.spec, "locked")?;
        let work = async move { lock.inspect().await };
        Ok(Call::new(work, move |_, info| Ok(may_be_held(info.state))))
    }

    /// Reads the lock from the store. Returns a dict with keys such as `state`,
    /// `holders`, `waiters` and `history`, the same that the command
    /// `leaselock show --json` prints.
    ///
    /// A lock from a `Quorum` is kept in several stores, so its dict differs.
    /// It has `name`, `state`, `token` and `holder` for the lock as a whole,
    /// and the answer of each store in `members`.
    fn inspect(&self, py: Python<'_>) -> PyResult<Call> {
        if let AnyLock::Quorum(lock) = self.spec.build(py)? {
            return Ok(Call::new(async move { lock.inspect().await }, values::to_python));
        }
        let lock = single_record(py, &self.spec, "inspect")?;
        Ok(Call::new(async move { lock.inspect().await }, values::to_python))
    }

    /// Changes the limit of a semaphore. Current holders keep their permits.
    /// Processes that still pass one of the last eight limits to
    /// `Store.semaphore` work under the new one, with a warning.
    fn resize(&self, py: Python<'_>, limit: u32) -> PyResult<Call> {
        let &LockKind::Semaphore { limit: old_limit } = self.spec.kind() else {
            return Err(PyTypeError::new_err("resize() needs a semaphore"));
        };
        let semaphore = self.spec.store().get_or_reopen(py)?.semaphore(self.spec.name(), old_limit);
        Ok(Call::returning_none(async move { semaphore.resize(limit).await }))
    }

    /// Takes over a held lock from another process, and returns a `Guard` for
    /// it. Pass the entry "holder" of the dict that `Guard.detach` returned
    /// there.
    fn resume(&self, py: Python<'_>, holder: &str) -> PyResult<Call> {
        let lock = single_record(py, &self.spec, "resume")?;
        let holder = parse_holder(holder)?;
        self.guards.note_attempt(py)?;
        let spec = Arc::clone(&self.spec);
        Ok(Call::new(async move { lock.resume(holder).await }, move |py, guard| {
            Guard::for_lock(py, &spec, AnyGuard::Lock(guard))
        }))
    }

    /// Releases a lock that another process has left held with `Guard.detach`.
    /// Pass the entry "holder" of the dict which that returned. You need not
    /// call `resume` first, and it is safe to repeat the call.
    fn release_detached(&self, py: Python<'_>, holder: &str) -> PyResult<Call> {
        let lock = single_record(py, &self.spec, "release_detached")?;
        let holder = parse_holder(holder)?;
        Ok(Call::returning_none(async move { lock.release_detached(holder).await }))
    }

    /// Takes the lock away from its holder, for example because the job hangs.
    /// This is called breaking the lease. The holder learns of it at its next
    /// renewal. So that two holders never overlap, the lock stays busy until
    /// that holder has released it or the lease has expired.
    ///
    /// - expect: the fencing token (`Guard.token`) of the holder that you mean.
    ///   If a different holder has the lock by now, nothing is changed.
    /// - force: take the lock from whoever holds it. You must pass either this
    ///   or `expect`.
    /// - now: free the lock at once. Use it only if the holder is dead.
    /// - reason, by: why you do this and who you are, for the lock's history.
    ///
    /// Returns a dict. `token` is the lock's fencing token, and `holder`
    /// describes the former holder as `inspect` does. `pending_ms` tells you
    /// whether that holder still blocks the lock. If so, it is the time to live
    /// of its lease, in milliseconds. Otherwise it is None.
    #[pyo3(signature = (*, expect = None, force = false, now = false, reason = None, by = None))]
    fn break_lease(
        &self,
        py: Python<'_>,
        expect: Option<u64>,
        force: bool,
        now: bool,
        reason: Option<String>,
        by: Option<String>,
    ) -> PyResult<Call> {
        let request = breaks::to_break(expect, force, now, reason, by)?;
        let lock = single_record(py, &self.spec, "break_lease")?;
        Ok(Call::new(async move { lock.break_lease(request).await }, values::to_python))
    }

    // The pickle is the call of a `Store` or a `Quorum` that makes this lock again.
    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        let keywords = self.spec.options().keywords(py)?;
        let of_store = |method| store_method(py, self.spec.store(), method);
        let name = self.spec.name();
        let only_name = (name,).into_pyobject(py)?;

        let (method, arguments) = match self.spec.kind() {
            LockKind::Plain => (of_store("lock")?, only_name),
            LockKind::Read => (of_store("read_lock")?, only_name),
            LockKind::Write => (of_store("write_lock")?, only_name),
            LockKind::Election => (of_store("election")?, only_name),
            LockKind::Semaphore { limit } => {
                (of_store("semaphore")?, (name, limit).into_pyobject(py)?)
            }
            LockKind::Multi { names } => (of_store("lock_all")?, (names,).into_pyobject(py)?),
            LockKind::Quorum { stores } => (quorum_method(py, stores, "lock")?, only_name),
        };
        pickle::recipe(method, arguments, Some(&keywords))
    }

    // This is native so that no Python code, and thus no cancellation, comes between keeping the
    // guard and entering the block. An earlier error drops the guard, which releases the lock.
    fn __enter__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, Guard>> {
        let acquirer = Py::new(py, Acquirer::current(py)?)?;
        let acquisition = self.acquire(py, Blocking::Yes, None)?;
        let guard = self.wait_for(py, &acquisition, DIRECT_CALLER)?;
        let guard = guard.into_bound(py).cast_into::<Guard>()?;
        self.keep(&guard, acquirer, ReleasedBy::Block);
        Ok(guard)
    }

    #[pyo3(signature = (*exception))]
    fn __exit__(&self, py: Python<'_>, exception: &Bound<'_, PyTuple>) -> PyResult<Py<PyAny>> {
        self.exit_block(py, exception)?.wait(py)
    }

    #[pyo3(signature = (*exception))]
    fn __aexit__(&self, py: Python<'_>, exception: &Bound<'_, PyTuple>) -> PyResult<Py<PyAny>> {
        self.exit_block(py, exception)?.into_coroutine(py)
    }

    fn __repr__(&self) -> String {
        format!("<leaselock.Lock {:?}>", self.spec.name())
    }

    /// The name of each lock, in which the decorator fills in arguments.
    fn _names(&self) -> Vec<String> {
        self.spec.names().to_vec()
    }

    /// The same kind of lock with the same options, and with `names` in place of `_names`.
    fn _renamed(&self, names: Vec<String>) -> Self {
        Self::new(self.spec.renamed(names))
    }

    /// Blocks until an acquisition ends, for the wrappers in `_methods.py`.
    fn _wait(&self, py: Python<'_>, call: &Call) -> PyResult<Py<PyAny>> {
        self.wait_for(py, call, CALLER_OF_WRAPPER)
    }

    /// Keeps a guard until `owner` releases it. Without one, the guard belongs to the `async with`
    /// block that is beginning.
    fn _keep(&self, guard: &Bound<'_, Guard>, owner: Option<Py<Acquirer>>) -> PyResult<()> {
        let py = guard.py();
        match owner {
            Some(owner) => self.keep(guard, owner, ReleasedBy::Program),
            None => self.keep(guard, Py::new(py, Acquirer::current(py)?)?, ReleasedBy::Block),
        }
        Ok(())
    }

    /// Releases in the background a guard that a cancellation has kept from the program.
    fn _abandon(&self, guard: &Bound<'_, Guard>) {
        self.guards.remove(guard);
        guard.get().release_unused();
    }

    /// Waits until cancelled acquisitions of this lock have undone their writes.
    fn _flush(&self, py: Python<'_>) -> PyResult<Call> {
        // All kinds of locks with one name have the same record, so a plain lock serves for each.
        let mut locks = Vec::new();
        for store in self.spec.stores() {
            let store = store.get_or_reopen(py)?;
            locks.extend(self.spec.names().iter().map(|name| store.lock(name)));
        }
        Ok(Call::returning_none(async move {
            join_all(locks.iter().map(leaselock::Lock::flush)).await;
            Ok(())
        }))
    }

    /// Warns if the asyncio task `waiter` seems to wait for itself. `tasks` are the unfinished tasks
    /// of its event loop.
    fn _warn_of_self_wait(
        &self,
        py: Python<'_>,
        waiter: &Caller,
        tasks: Vec<Bound<'_, PyAny>>,
    ) -> PyResult<()> {
        // Another task that is still running can release the lock. What remains on this thread is
        // the waiting task, tasks that have finished, and code outside of the event loop.
        let running =
            tasks.into_iter().map(|task| waiter.in_task(task)).collect::<PyResult<Vec<_>>>()?;
        let cannot_release = |holder: Caller| {
            holder == *waiter || (holder.is_on_thread_of(*waiter) && !running.contains(&holder))
        };
        self.warn_if_held_by(py, cannot_release, SELF_WAIT_ADVICE, DIRECT_CALLER)
    }
}

/// The library's lock, for a `method` that concerns one record.
///
/// # Errors
/// This lock has several records, so `method` would cover only a part of it.
fn single_record(py: Python<'_>, spec: &LockSpec, method: &str) -> PyResult<leaselock::Lock> {
    match spec.build(py)? {
        AnyLock::Single(lock) => Ok(lock),
        AnyLock::Election(election) => Ok(election.to_lock()),
        AnyLock::Multi(_) | AnyLock::Quorum(_) => {
            let message = format!("{method}() needs one lock on one store: call it for each");
            Err(PyTypeError::new_err(message))
        }
    }
}

fn parse_holder(text: &str) -> PyResult<HolderId> {
    text.parse::<HolderId>().map_err(|error| PyValueError::new_err(error.to_string()))
}
