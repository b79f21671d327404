//! The common part of guards, sessions, runs and workers.

use std::sync::Arc;

use leaselock::{LeasePhase, LeaseWatch, ReleaseOutcome};
use pyo3::PyClass;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

use crate::call::Call;
use crate::forks::ForkLocal;
use crate::{callbacks, errors, gil};

/// The base of everything that has a lease: guards, sessions, runs and workers.
#[pyclass(frozen, subclass, weakref, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Leased(Arc<Lease>);

#[pymethods]
impl Leased {
    /// Whether the lease is held now, by the clocks of this process. This sends
    /// no request. False is final.
    #[getter]
    fn is_held(&self) -> bool {
        self.0.is_held()
    }

    /// Why the lease was lost. None while it is held, and after a release.
    #[getter]
    fn loss(&self) -> Option<String> {
        self.0.loss()
    }

    /// Raises `Lost` unless the lease is held. Call it in loops.
    fn check(&self) -> PyResult<()> {
        self.0.check()
    }

    /// Calls `callback` with the reason if the lease is lost, on its own
    /// thread. A release cancels that. The callback keeps alive what it refers
    /// to, for example this object. Raises `Lost` if the lease has ended.
    fn on_lost(&self, callback: &Bound<'_, PyAny>) -> PyResult<()> {
        self.0.check()?;
        if !callback.is_callable() {
            return Err(PyTypeError::new_err("expected a function"));
        }
        let inspect = callback.py().import("inspect")?;
        if inspect.call_method1("iscoroutinefunction", (callback,))?.extract()? {
            let message =
                "expected a function, not a coroutine function: await lost_async() in a task";
            return Err(PyTypeError::new_err(message));
        }
        let (watch, callback) = (self.0.watch()?, callback.clone().unbind());
        callbacks::spawn(async move {
            let Some(reason) = end(watch).await else { return };
            callbacks::call_back(move || {
                gil::attach(|py| {
                    if let Err(error) = callback.call1(py, (reason,)) {
                        error.write_unraisable(py, Some(callback.bind(py)));
                    }
                });
            });
        });
        Ok(())
    }

    /// Waits until the lease is lost, and returns the reason. Returns None
    /// after a release.
    fn lost_async(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        Call::raw(end(self.0.watch()?), |_, reason| Ok(reason)).coroutine(py)
    }

    fn __reduce__(&self) -> PyResult<()> {
        let advice = "pass guard.token to others, or get a lease in each process";
        Err(PyTypeError::new_err(format!("{} belongs to its process: {advice}", self.0.what)))
    }

    fn __enter__(slf: Bound<'_, Self>) -> PyResult<Bound<'_, Self>> {
        slf.call_method0("check").map(|_| slf)
    }

    /// Each subclass has a method `_leave`, which returns a `Call`.
    #[pyo3(signature = (*exception))]
    fn __exit__(slf: &Bound<'_, Self>, exception: &Bound<'_, PyTuple>) -> PyResult<()> {
        slf.call_method1("_leave", (has_raised(exception),))?.call_method0("wait").map(drop)
    }
}

/// The state of a lease.
#[derive(Debug)]
pub(crate) struct Lease {
    /// Its name in errors, such as "the session".
    what: String,
    watch: ForkLocal<LeaseWatch>,
}

impl Lease {
    pub(crate) fn new(what: String, watch: LeaseWatch) -> Arc<Self> {
        Arc::new(Self { what, watch: ForkLocal::new(watch) })
    }

    /// An object of a subclass of [`Leased`].
    pub(crate) fn base_of<T: PyClass<BaseType = Leased>>(
        self: Arc<Self>,
        object: T,
    ) -> PyClassInitializer<T> {
        PyClassInitializer::from(Leased(self)).add_subclass(object)
    }

    /// `None` in a forked child.
    pub(crate) fn phase(&self) -> Option<LeasePhase> {
        self.watch.get().map(|watch| watch.status().phase)
    }

    pub(crate) fn is_held(&self) -> bool {
        matches!(self.phase(), Some(LeasePhase::Held | LeasePhase::AtRisk))
    }

    /// Why the lease was lost, if it was.
    pub(crate) fn loss(&self) -> Option<String> {
        loss(self.phase()?)
    }

    /// # Errors
    /// The lease is lost or released, or belongs to another process.
    pub(crate) fn check(&self) -> PyResult<()> {
        if self.is_held() { Ok(()) } else { Err(self.over()) }
    }

    /// Why this process cannot use the lease any more.
    pub(crate) fn over(&self) -> PyErr {
        match self.phase() {
            Some(LeasePhase::Lost(reason)) => errors::lost(&reason),
            Some(_) => errors::exception("Lost", &format!("{} has ended", self.what)),
            None => errors::forked(&self.what),
        }
    }

    /// Whether the lease has ended without being lost. If the program has not given it up, a shutdown or the end of
    /// its session has done that.
    pub(crate) fn is_released(&self) -> bool {
        self.phase() == Some(LeasePhase::Released)
    }

    /// The error for a program that gives up a lease which [was released](Self::is_released) under it. Others may
    /// have held the lock during its work, so it has to learn of that as of a loss.
    pub(crate) fn ended_early(&self) -> PyErr {
        errors::exception(
            "Lost",
            &format!(
                "{} has ended while it was in use, by a shutdown of the store or the end of its session: finish the \
             work first",
                self.what
            ),
        )
    }

    /// A call that raises [`ended_early`](Self::ended_early).
    pub(crate) fn report_early_end(&self) -> Call {
        let error = self.ended_early();
        Call::raw(std::future::ready(()), |_, ()| Err::<(), _>(error))
    }

    pub(crate) fn watch(&self) -> PyResult<LeaseWatch> {
        self.watch.get().cloned().ok_or_else(|| self.over())
    }

    /// The output of `work`, or `None` if the lease ends before.
    pub(crate) fn unless_over<W: Future + Send + 'static>(
        &self,
        work: W,
    ) -> PyResult<impl Future<Output = Option<W::Output>> + Send + use<W>> {
        let end = end(self.watch()?);
        Ok(async move {
            tokio::select! {
                biased;
                _ = end => None,
                output = work => Some(output),
            }
        })
    }
}

fn loss(phase: LeasePhase) -> Option<String> {
    match phase {
        LeasePhase::Lost(reason) => Some(reason.to_string()),
        _ => None,
    }
}

/// Waits for the end of the lease. Returns the reason if it was lost.
async fn end(watch: LeaseWatch) -> Option<String> {
    loss(phase_after(watch, &[LeasePhase::Held, LeasePhase::AtRisk]).await)
}

/// Waits for the first phase that is none of these.
pub(crate) async fn phase_after(mut watch: LeaseWatch, phases: &[LeasePhase]) -> LeasePhase {
    let mut phase = watch.status().phase;
    while phases.contains(&phase) {
        phase = watch.changed().await.phase;
    }
    phase
}

/// Whether the store has confirmed a release. `raised`: the block of a `with` statement raised an exception,
/// which matters more than an error here.
pub(crate) fn released(release: leaselock::Result<ReleaseOutcome>, raised: bool) -> PyResult<bool> {
    match release {
        Ok(ReleaseOutcome::Released) => Ok(true),
        Ok(ReleaseOutcome::Unconfirmed) => Ok(false),
        _ if raised => Ok(false),
        Ok(ReleaseOutcome::AlreadyLost(reason)) => Err(errors::lost(&reason)),
        Err(error) => Err(errors::raise(error)),
    }
}

/// Whether the block of a `with` statement has raised. `exception` has the arguments of `__exit__`.
pub(crate) fn has_raised(exception: &Bound<'_, PyTuple>) -> bool {
    exception.get_item(0).is_ok_and(|kind| !kind.is_none())
}
