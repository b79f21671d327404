//! Locks of all kinds that Python can acquire.

use std::ffi::CString;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use leaselock::{ErrorKind, HolderId, Leader, LockState};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::{PyRuntimeError, PyRuntimeWarning, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyTuple};

use crate::call::Call;
use crate::convert;
use crate::forks::ForkLocal;
use crate::guard::Guard;
use crate::held::Held;
use crate::items::Items;
use crate::kept::{self, KeptGuards, Owner};
use crate::limit::{self, Blocking, Timeout};
use crate::options::Keywords;
use crate::pickle::Recipe;
use crate::request::{Kind, Primitive, Request, quorum_info};
use crate::{break_lease, errors, lease};

/// How long a thread waits for a lock that it holds itself before it gets a warning.
const OWN_WAIT: Duration = Duration::from_secs(1);

/// A lock of any kind. A `Store`, a `Session` or a `Quorum` makes it.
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
/// Nothing is written before the lock is acquired. `async with` also works.
#[pyclass(frozen, subclass, weakref, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Lock {
    pub(crate) request: Arc<Request>,
    kept: KeptGuards,
    /// Empty in a forked child.
    maker: ForkLocal<()>,
}

impl Lock {
    pub(crate) fn new(request: Request) -> Self {
        Self { request: Arc::new(request), kept: KeptGuards::default(), maker: ForkLocal::new(()) }
    }

    /// An acquisition that waits at most `limit`. `if_busy` makes its result from the error of a busy lock.
    fn acquisition(
        &self,
        py: Python<'_>,
        limit: Option<Duration>,
        if_busy: fn(Python<'_>, leaselock::Error) -> PyResult<Py<PyAny>>,
    ) -> PyResult<Call> {
        if let Some(problem) = self.shared_identity()
            && self.maker.get().is_none()
        {
            let message = format!("a forked child has inherited a lock: {problem}");
            return Err(errors::exception("Forked", &message));
        }

        let request = Arc::clone(&self.request);
        let work = request.primitive(py)?.acquire(limit);
        Ok(Call::raw(work, move |py, acquired| match acquired {
            Ok(held) => Ok(Guard::new(py, &request, held)?.into_any()),
            Err(error) if error.kind() == ErrorKind::Busy => if_busy(py, error),
            Err(error) => Err(errors::raise(error)),
        }))
    }

    /// Why other processes must not get a copy of this lock, if it has an identity. Each would take the holder for
    /// its own dead predecessor, and enter at once.
    fn shared_identity(&self) -> Option<String> {
        let identity = self.request.options.identity.as_ref()?;
        Some(format!(
            "{:?} has the identity {identity:?}, and all processes with a copy of it could hold it at once: leave \
             out the identity, or pass the store and make the lock in each process, with an identity of its own",
            self.request.name
        ))
    }

    /// Waits for an acquisition, and warns if the thread waits for itself. `frame` is the caller's, for the warning.
    fn wait(&self, py: Python<'_>, call: &Call, frame: i32) -> PyResult<Py<PyAny>> {
        if !call.wait_at_most(py, OWN_WAIT)? {
            let warned = Owner::present(py).and_then(|present| {
                self.warn_of_own_wait(py, |owner| owner.thread == present.thread, frame)
            });
            // The thread can be cancelled here, and a program can turn warnings into exceptions. The call would
            // otherwise go on, and acquire the lock for nobody.
            if let Err(error) = warned {
                call.cancel();
                return Err(error);
            }
        }
        call.wait(py)
    }

    /// Warns if one of the `owners` holds the lock.
    fn warn_of_own_wait(
        &self,
        py: Python<'_>,
        owners: impl Fn(Owner) -> bool,
        frame: i32,
    ) -> PyResult<()> {
        if !kept::holds(owners, &self.request) {
            return Ok(());
        }
        let message = format!(
            "this thread waits for {:?}, which it has acquired itself: call release() of the earlier lock or guard, \
             or restart the program (the kernel of a notebook)",
            self.request.name
        );
        let category = py.get_type::<PyRuntimeWarning>();
        PyErr::warn(py, &category, &CString::new(message).unwrap_or_default(), frame)
    }

    fn leave(&self, py: Python<'_>, exception: &Bound<'_, PyTuple>) -> PyResult<Call> {
        let owner = match Owner::present(py) {
            Ok(owner) => owner,
            Err(cancellation) => {
                // The block ends all the same, and nothing else would release its guard. Python raises a
                // cancellation only once, so a second attempt finds the owner.
                if let Some(guard) = self.kept.leave_block(Owner::present(py)?) {
                    guard.get()._abandon();
                }
                return Err(cancellation);
            }
        };
        let guard = self.kept.leave_block(owner);
        let guard =
            guard.ok_or_else(|| PyRuntimeError::new_err("this block has not been entered"))?;
        guard.get()._leave(lease::has_raised(exception))
    }

    /// The record of one lock, of whatever kind.
    fn record(&self, py: Python<'_>, method: &str) -> PyResult<leaselock::Lock> {
        if let Kind::All(_) | Kind::Quorum(_) = self.request.kind {
            let message = format!("{method}() needs one lock on one store: call it for each");
            return Err(PyTypeError::new_err(message));
        }
        Ok(self.request.store.live(py)?.lock(&self.request.name))
    }

    /// The lock, if it is a plain one.
    fn plain(&self, py: Python<'_>, method: &str) -> PyResult<leaselock::Lock> {
        match self.request.primitive(py)? {
            Primitive::Lock(lock) => Ok(lock),
            _ => Err(PyTypeError::new_err(format!("{method}() needs a plain lock of one store"))),
        }
    }
}

#[pymethods]
impl Lock {
    /// The name of the lock. Several names are separated by commas.
    #[getter]
    fn name(&self) -> &str {
        &self.request.name
    }

    /// The names of the locks, for the decorator.
    fn _names(&self) -> Vec<String> {
        self.request.names().to_vec()
    }

    /// The same kind of lock with the same options, and with these in place of `_names`.
    fn _renamed(&self, names: Vec<String>) -> Self {
        let mut request = Request { name: names.join(", "), ..Request::clone(&self.request) };
        if let Kind::All(all) = &mut request.kind {
            *all = names;
        }
        // A forked child must not become the maker by way of the decorator.
        Self { maker: ForkLocal::new(self.maker.get().copied()), ..Self::new(request) }
    }

    /// Whether a guard of this object is held now, by the clocks of this
    /// process. This sends no request.
    #[getter]
    fn is_held(&self) -> bool {
        self.kept.is_held()
    }

    /// Acquires the lock and returns a `Guard`, which is true. The lock stays
    /// held until `release`, even if the guard is not kept.
    ///
    ///     if lock.acquire(blocking=False): ...  # False if the lock is busy
    ///     with lock.acquire(timeout=5): ...     # or raises Timeout
    ///
    /// `timeout` is in seconds, and -1 waits without a limit. The default is
    /// the timeout of the lock. Unlike `threading.Lock`, a wait that runs out
    /// raises `Timeout` instead of returning False, so that no program goes on
    /// without the lock by mistake.
    ///
    /// Ctrl-C or the cancellation of the thread ends the wait within about
    /// 50 ms, and leaves no lock behind.
    #[pyo3(
        signature = (blocking = Blocking(true), timeout = None),
        text_signature = "($self, blocking=True, timeout=None)",
    )]
    fn acquire(
        &self,
        py: Python<'_>,
        blocking: Blocking,
        timeout: Option<Timeout>,
    ) -> PyResult<Call> {
        let limit = limit::of_call(blocking, timeout, self.request.options.timeout)?;
        if blocking.0 {
            self.acquisition(py, limit, |_, busy| Err(errors::raise(busy)))
        } else {
            self.acquisition(py, limit, |py, _| false.into_py_any(py))
        }
    }

    /// Acquires the lock if it is free, and returns a `Guard`. Returns None
    /// otherwise. The lock stays held until `release`.
    fn try_acquire(&self, py: Python<'_>) -> PyResult<Call> {
        self.acquisition(py, Some(Duration::ZERO), |py, _| Ok(py.None()))
    }

    /// Releases the lock that this thread or asyncio task has acquired last
    /// with this object. If it has acquired none, releases that of another one.
    /// Returns whether the store has confirmed it; otherwise the lease expires.
    /// Raises `Lost` if the lease was lost before, or if a shutdown or the end
    /// of its session has released it. Raises `NotHeld` if there is nothing to
    /// release.
    fn release(&self, py: Python<'_>) -> PyResult<Call> {
        match self.kept.to_release(py, Owner::present(py)?) {
            Some(guard) => guard.get().release(),
            None => {
                let message = format!("this object does not hold {:?}", self.request.name);
                Err(errors::exception("NotHeld", &message))
            }
        }
    }

    /// Whether any process holds the lock. This reads its record.
    fn locked(&self, py: Python<'_>) -> PyResult<Call> {
        let is_held = |state| matches!(state, LockState::Held | LockState::Unreadable);
        if let Primitive::Quorum(lock) = self.request.primitive(py)? {
            let work = async move { lock.inspect().await };
            return Ok(Call::new(work, move |_, info| Ok(info.state.is_none_or(is_held))));
        }
        let lock = self.record(py, "locked")?;
        Ok(Call::new(async move { lock.inspect().await }, move |_, info| Ok(is_held(info.state))))
    }

    /// Reads the record of the lock. Returns a dict with the fields of
    /// `leaselock show --json`. For a quorum: name, state, token, holder, and
    /// the record of each store.
    fn inspect(&self, py: Python<'_>) -> PyResult<Call> {
        if let Primitive::Quorum(lock) = self.request.primitive(py)? {
            return Ok(Call::new(async move { lock.inspect().await }, quorum_info));
        }
        let lock = self.record(py, "inspect")?;
        Ok(Call::new(async move { lock.inspect().await }, convert::value))
    }

    /// Changes the limit of a semaphore. Present holders keep their permits.
    /// All users must pass the new limit from now on.
    fn resize(&self, py: Python<'_>, limit: u32) -> PyResult<Call> {
        let Primitive::Semaphore(semaphore, _) = self.request.primitive(py)? else {
            return Err(PyTypeError::new_err("resize() needs a semaphore"));
        };
        Ok(Call::done(async move { semaphore.resize(limit).await }))
    }

    /// Continues a lease that another process has left with `Guard.detach`.
    /// `holder` is the identity from there.
    fn resume(&self, py: Python<'_>, holder: &str) -> PyResult<Call> {
        let (lock, holder) = (self.plain(py, "resume")?, parse_holder(holder)?);
        let request = Arc::clone(&self.request);
        Ok(Call::new(async move { lock.resume(holder).await }, move |py, guard| {
            Guard::new(py, &request, Held::Lock(guard))
        }))
    }

    /// Releases a lease that another process has left with `Guard.detach`. It
    /// can be repeated.
    fn release_detached(&self, py: Python<'_>, holder: &str) -> PyResult<Call> {
        let (lock, holder) = (self.plain(py, "release_detached")?, parse_holder(holder)?);
        Ok(Call::done(async move { lock.release_detached(holder).await }))
    }

    /// Orders the holder to stop, for operators. `expect` is its token; `force`
    /// accepts any holder. The lock stays busy until the holder releases it, or
    /// its time is over. `now` frees it at once: use that only for a dead
    /// holder. The history keeps `reason` and `by`. Returns a dict: token, the
    /// id and owner of the holder, and `pending`: its TTL in seconds if it has
    /// yet to stop.
    #[pyo3(signature = (**options), text_signature = "($self, *, expect=None, force=False, now=False, reason=None, by=None)")]
    fn break_lease(&self, py: Python<'_>, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let order = break_lease::order(options)?;
        let lock = self.record(py, "break_lease")?;
        Ok(Call::new(async move { lock.break_lease(order).await }, break_lease::outcome))
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Recipe<'py>> {
        if let Some(problem) = self.shared_identity() {
            let message = format!("this lock cannot be pickled or copied: {problem}");
            return Err(PyTypeError::new_err(message));
        }
        self.request.recipe(py)
    }

    fn __enter__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, Guard>> {
        let call = self.acquire(py, Blocking(true), None)?;
        let guard = self.wait(py, &call, 1)?.into_bound(py).cast_into::<Guard>()?;
        self._keep(&guard, true)?;
        Ok(guard)
    }

    #[pyo3(signature = (*exception))]
    fn __exit__(&self, py: Python<'_>, exception: &Bound<'_, PyTuple>) -> PyResult<Py<PyAny>> {
        self.leave(py, exception)?.wait(py)
    }

    /// Waits for an acquisition that was called from Python code of the
    /// package.
    fn _wait(&self, py: Python<'_>, call: &Call) -> PyResult<Py<PyAny>> {
        self.wait(py, call, 2)
    }

    /// Keeps a guard until it is released. `in_block`: at the end of a `with`
    /// block.
    fn _keep(&self, guard: &Bound<'_, Guard>, in_block: bool) -> PyResult<()> {
        let owner = Owner::present(guard.py())?;
        guard.get().deliver(owner);
        self.kept.add(owner, guard.clone().unbind(), in_block);
        Ok(())
    }

    /// Releases in the background a guard that the program has not received.
    fn _abandon(&self, guard: &Bound<'_, Guard>) {
        self.kept.remove(guard);
        guard.get()._abandon();
    }

    /// Warns if the lock is held by an asyncio task of this thread that is not
    /// in `others`, the ids of the other unfinished tasks.
    fn _warn_of_own_wait(&self, py: Python<'_>, others: Vec<usize>) -> PyResult<()> {
        let thread = Owner::present(py)?.thread;
        let is_own = |owner: Owner| owner.thread == thread && !others.contains(&owner.task);
        self.warn_of_own_wait(py, is_own, 1)
    }

    #[pyo3(signature = (*exception))]
    fn __aexit__(&self, py: Python<'_>, exception: &Bound<'_, PyTuple>) -> PyResult<Py<PyAny>> {
        self.leave(py, exception)?.coroutine(py)
    }

    fn __repr__(&self) -> String {
        format!("<leaselock.Lock {:?}>", self.request.name)
    }
}

fn parse_holder(text: &str) -> PyResult<HolderId> {
    text.parse::<HolderId>().map_err(|error| PyValueError::new_err(error.to_string()))
}

/// An election. Its holder is the leader, and the token of the guard is the
/// term.
#[pyclass(frozen, extends = Lock, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Election;

fn election(slf: &Bound<'_, Election>) -> PyResult<leaselock::Election> {
    match slf.as_super().get().request.primitive(slf.py())? {
        Primitive::Election(election) => Ok(election),
        _ => Err(PyTypeError::new_err("this is not an election")),
    }
}

#[pymethods]
impl Election {
    /// Reads who leads. Returns None, or a dict: term, id, owner, payload, and
    /// since in seconds since 1970 by the wall clock of the leader.
    fn leader(slf: &Bound<'_, Self>) -> PyResult<Call> {
        let election = election(slf)?;
        Ok(Call::new(async move { election.leader().await }, leader))
    }

    /// Follows who leads, for `for` and `async for`: first the present leader
    /// as from `leader`, then each change. Raises `Unavailable` if the store
    /// does not respond for 30 s; the next step tries again.
    fn observe(slf: &Bound<'_, Self>) -> PyResult<Items> {
        Ok(Items::new(election(slf)?.observe().boxed(), leader))
    }
}

fn leader(py: Python<'_>, leader: Option<Leader>) -> PyResult<Py<PyAny>> {
    let Some(leader) = leader else { return Ok(py.None()) };
    let dict = PyDict::new(py);
    dict.set_item("term", leader.term.get())?;
    dict.set_item("id", leader.id.to_string())?;
    dict.set_item("owner", leader.owner.to_string())?;
    dict.set_item("payload", convert::value(py, leader.payload)?)?;
    dict.set_item("since", convert::timestamp(leader.since))?;
    dict.into_py_any(py)
}
