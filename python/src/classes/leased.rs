//! The base class of guards and runs, and the rules for their `with` blocks.
//!
//! The base class observes the lease. How a lease is given up differs, so each subclass has a
//! method `_exit_block(raised)`, which returns the `Call` that does it. `__exit__` waits for that
//! call, and `__aexit__`, which is written in Python, awaits it. Before that, both pass the
//! block's exception to its `_note_exception`, so that the history says how the work has ended. Its
//! `_enter_block` notes that a block begins.

use std::sync::Arc;

use leaselock::{Holding, ReleaseOutcome};
use pyo3::PyClass;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::calls::call::Call;
use crate::convert::errors;
use crate::interpreter::caller::{Caller, Place};
use crate::interpreter::imports::import;
use crate::interpreter::{callbacks, gil, threads};
use crate::state::held_locks;
use crate::state::lease_view::LeaseView;

/// The base of everything that has a lease: guards and runs.
#[pyclass(frozen, subclass, weakref, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Leased {
    lease: Arc<LeaseView>,
}

impl Leased {
    /// Prepares a Python object of a subclass, whose base observes `lease`.
    pub(super) fn with_subclass<T: PyClass<BaseType = Self>>(
        lease: Arc<LeaseView>,
        subclass: T,
    ) -> PyClassInitializer<T> {
        PyClassInitializer::from(Self { lease }).add_subclass(subclass)
    }
}

/// The locks and keys that the caller at `place` cannot release while it waits, because the wait is
/// inside their `with` block or their work. If the caller asks for one of these names again, it would
/// wait forever, so the library raises `Deadlock` instead. Locks whose names fail `is_wanted` cannot
/// be in the way, and are left out.
///
/// # Errors
/// As [`Caller::current`].
pub(super) fn holding_at(
    py: Python<'_>,
    place: Place,
    is_wanted: impl Fn(&str) -> bool,
) -> PyResult<Holding> {
    let generators = place.generators_around(py)?;
    let mut holding = held_locks::holding_of(place.caller, &generators, is_wanted);

    let Some(runs) = callbacks::enclosing_runs(py)? else {
        return Ok(holding);
    };
    for enclosing in runs.call_method0("get")?.try_iter()? {
        let enclosing = enclosing?;
        let run = enclosing.get_item(1)?.cast_into::<Leased>()?;
        let worker = *enclosing.get_item(2)?.cast_into::<Caller>()?.get();
        // A task that the work has started inherits the variable, but the work may not wait for it.
        if worker.encloses(place.caller) {
            holding = run.get().lease.add_to(holding);
        }
    }
    Ok(holding)
}

#[pymethods]
impl Leased {
    /// Whether the lease is still held. The answer is computed from this host's
    /// clocks, without a request to the store. Once it is False, it never
    /// becomes True again.
    #[getter]
    fn is_held(&self) -> bool {
        self.lease.is_held()
    }

    /// A text that says why the lease was lost. It is None while the lease is
    /// held, and also if you have released it. As for `on_lost`, a shutdown
    /// counts as a loss.
    #[getter]
    fn loss(&self) -> Option<String> {
        self.lease.unwanted_end()
    }

    /// Raises `Lost` unless the lease is still held. It sends no request, so
    /// you can call it before each step of your work.
    fn check(&self) -> PyResult<()> {
        self.lease.check()
    }

    /// Calls `callback(reason)` in a new thread if the lease is lost, for
    /// example to tell your work to stop. It is also called if
    /// `Store.shutdown` releases the lock under you, but not after your own
    /// release, or when the interpreter exits. Raises `Lost` if the lease has
    /// ended already.
    ///
    /// The callback, and everything that it refers to, stays in memory until
    /// the lease ends.
    fn on_lost(&self, callback: &Bound<'_, PyAny>) -> PyResult<()> {
        self.lease.check()?;
        ensure_plain_function(callback)?;

        let ended = self.lease.ended()?;
        let callback = callback.clone().unbind();
        // Waiting costs only a task. A thread is started only if the lease is lost.
        threads::spawn_on_result_thread(async move {
            let Some(reason) = ended.await else { return };
            threads::spawn_callback(move || {
                gil::attach(|py| {
                    if let Err(error) = callback.call1(py, (reason,)) {
                        error.write_unraisable(py, Some(callback.bind(py)));
                    }
                });
            });
        });
        Ok(())
    }

    /// Waits until the lease is lost, and returns the reason, in the cases in
    /// which `on_lost` would call back. If you release it instead, this returns
    /// None.
    fn lost_async(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        Call::map_output(self.lease.ended()?, |_, reason| Ok(reason)).into_coroutine(py)
    }

    // A copy in another process would be a second holder, which nothing renews or tells of a loss.
    fn __reduce__(&self) -> PyResult<()> {
        Err(PyTypeError::new_err(format!(
            "{} belongs to its process: pass guard.token to others, or get a lease in each process",
            self.lease.description()
        )))
    }

    fn __enter__(slf: Bound<'_, Self>) -> PyResult<Bound<'_, Self>> {
        // A block must not begin without its lease. We call through Python because a guard has a
        // stricter check.
        slf.call_method0("check")?;
        slf.call_method0("_enter_block")?;
        Ok(slf)
    }

    /// Gives the lease up, and waits for that.
    #[pyo3(signature = (*exception))]
    fn __exit__(slf: &Bound<'_, Self>, exception: &Bound<'_, PyTuple>) -> PyResult<()> {
        let exception = exception_of(exception);
        slf.call_method1("_note_exception", (&exception,))?;
        let call = slf.call_method1("_exit_block", (!exception.is_none(),))?;
        call.call_method0("wait")?;
        Ok(())
    }
}

/// Refuses a callback that could not work. At the loss it would be too late to find out.
fn ensure_plain_function(callback: &Bound<'_, PyAny>) -> PyResult<()> {
    if !callback.is_callable() {
        return Err(PyTypeError::new_err("expected a function"));
    }

    // Calling it would only make a coroutine, which nobody awaits.
    let inspect = import(callback.py(), "inspect")?;
    if inspect.call_method1("iscoroutinefunction", (callback,))?.extract()? {
        let message = "expected a function, not a coroutine function: await lost_async() in a task";
        return Err(PyTypeError::new_err(message));
    }
    Ok(())
}

/// How the work under a lease has ended, which decides whether giving the lease up may raise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WorkOutcome {
    /// The block has reached its end, or the program has called a method such as `release()`. It
    /// believes that its work was protected, so it has to be told of a loss.
    Returned,
    /// An exception is on its way out. An exception of ours would replace it, and hide from the
    /// program what went wrong first.
    Raised,
}

impl WorkOutcome {
    pub(super) fn from_raised(raised: bool) -> Self {
        if raised { Self::Raised } else { Self::Returned }
    }
}

/// The exception that has ended a `with` block, or Python's `None`. `arguments` are those of
/// `__exit__`. Code that calls that method itself may pass the class without an instance.
pub(super) fn exception_of<'py>(arguments: &Bound<'py, PyTuple>) -> Bound<'py, PyAny> {
    let given = arguments.iter().take(2).rfind(|argument| !argument.is_none());
    given.unwrap_or_else(|| arguments.py().None().into_bound(arguments.py()))
}

/// Turns the result of a release into whether the store has confirmed it.
///
/// # Errors
/// The lease had been lost, unless the work has raised.
pub(super) fn report_release(
    release: leaselock::Result<ReleaseOutcome>,
    work: WorkOutcome,
) -> PyResult<bool> {
    match release {
        Ok(ReleaseOutcome::Released) => Ok(true),
        // The work was protected until its end. Others merely have to wait for the lease to expire.
        Ok(ReleaseOutcome::Unconfirmed) => Ok(false),
        _ if work == WorkOutcome::Raised => Ok(false),
        Err(error) => Err(errors::from_library(error)),
    }
}
