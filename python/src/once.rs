//! Work that runs once.

use std::sync::Arc;

use leaselock::once::Start;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::call::Call;
use crate::forks::ForkLocalSlot;
use crate::lease::{Lease, Leased};
use crate::options::{Keywords, Options, with};
use crate::origin::SharedStore;
use crate::store::Store;
use crate::{break_lease, convert, errors};

/// The native part of `leaselock.Once`.
#[pyclass(frozen, subclass, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct NativeOnce {
    store: Arc<SharedStore>,
    /// The key of the work.
    #[pyo3(get)]
    key: String,
    options: Options,
}

impl NativeOnce {
    fn once(&self, py: Python<'_>) -> PyResult<leaselock::Once> {
        let once = self.store.live(py)?.once(&self.key);
        Ok(with!(once, self.options; ttl max_hold retention; owner note; dead_if(py)))
    }
}

#[pymethods]
impl NativeOnce {
    #[new]
    #[pyo3(signature = (store, key, **options))]
    fn new(store: &Store, key: String, options: Option<&Keywords<'_>>) -> PyResult<Self> {
        let options = Options::parse(options, "ttl timeout retention owner note max_hold dead_if")?;
        Ok(Self { store: Arc::clone(&store.0), key, options })
    }

    /// Starts the work and returns a `Run`. If it has run before, returns a
    /// dict: result, token, at. Raises `Timeout` if another process runs it for
    /// more than `timeout` seconds.
    fn start(&self, py: Python<'_>) -> PyResult<Call> {
        let (once, limit) = (self.once(py)?, self.options.timeout.map(|time| time.0));
        let key = self.key.clone();
        let work = async move { once.start_timeout(limit).await };
        Ok(Call::new(work, move |py, start| match start {
            Start::Run(run) => {
                let lease = Lease::new(format!("the run of {key}"), run.guard().watch());
                let (token, run) = (run.guard().token().get(), ForkLocalSlot::new(run));
                Py::new(py, Arc::clone(&lease).base_of(Run { token, lease, run }))?.into_py_any(py)
            }
            Start::Done(done) => {
                let dict = PyDict::new(py);
                dict.set_item("result", convert::from_json(py, &done.result.to_json())?)?;
                dict.set_item("token", done.token.get())?;
                dict.set_item("at", done.at)?;
                dict.into_py_any(py)
            }
            Start::Running(info) => {
                let owner = info.holders.first().map(|holder| holder.owner.to_string());
                let owner = owner.unwrap_or_else(|| "another process".to_owned());
                Err(errors::timeout(&key, &format!("{owner} runs it")))
            }
        }))
    }

    /// Reads the record. Returns a dict with the fields of `leaselock show
    /// --once --json`.
    fn inspect(&self, py: Python<'_>) -> PyResult<Call> {
        let once = self.once(py)?;
        Ok(Call::new(async move { once.inspect().await }, convert::value))
    }

    /// Ends a run, or forgets a result, for operators. The next caller runs the
    /// work again. The parameters are those of `Lock.break_lease`.
    #[pyo3(signature = (**options), text_signature = "($self, *, expect=None, force=False, now=False, reason=None, by=None)")]
    fn forget(&self, py: Python<'_>, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let (once, order) = (self.once(py)?, break_lease::order(options)?);
        Ok(Call::new(async move { once.forget(order).await }, break_lease::outcome))
    }

    fn __repr__(&self) -> String {
        format!("<leaselock.Once {:?}>", self.key)
    }
}

/// Work in progress. If the run is dropped, the work can run again.
#[pyclass(frozen, extends = Leased, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Run {
    /// The fencing token of the run.
    #[pyo3(get)]
    token: u64,
    lease: Arc<Lease>,
    run: ForkLocalSlot<leaselock::once::Run>,
}

#[pymethods]
impl Run {
    /// Records the result, a JSON value. The work does not run again. Raises
    /// `Lost` if the lease was lost before, and `Unconfirmed` if the store has
    /// not confirmed the record.
    fn finish(&self, result: &Bound<'_, PyAny>) -> PyResult<Call> {
        let result = convert::result(result)?;
        let run = self.run.lock().take().ok_or_else(|| self.lease.over())?;
        Ok(Call::done(async move { run.finish(&result).await }))
    }

    /// Ends the run without a result, as after a failure. The work can run
    /// again at once. After the end of the run, this does nothing.
    fn abandon(&self) -> Call {
        self._leave(false)
    }

    /// Abandons the run. An exception of its block matters more than an error here.
    fn _leave(&self, raised: bool) -> Call {
        let run = self.run.lock().take();
        Call::done(async move {
            let Some(run) = run else { return Ok(()) };
            let abandoned = run.abandon().await;
            if raised { Ok(()) } else { abandoned.map(drop) }
        })
    }
}
