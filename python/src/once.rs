//! Work that runs once.

use std::sync::Arc;

use leaselock::once::Start;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::call::Call;
use crate::forks::ForkLocalSlot;
use crate::lease::Lease;
use crate::options::{Options, with};
use crate::origin::SharedStore;
use crate::store::Store;
use crate::{break_lease, convert, errors};

/// The native part of `leaselock.Once`.
#[pyclass(frozen, subclass, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct NativeOnce {
    store: Arc<SharedStore>,
    key: String,
    options: Options,
}

impl NativeOnce {
    fn once(&self, py: Python<'_>) -> PyResult<leaselock::Once> {
        let once = self.store.live(py)?.once(&self.key);
        Ok(with!(once, self.options; ttl max_hold retention; owner note))
    }
}

#[pymethods]
impl NativeOnce {
    #[new]
    #[pyo3(signature = (store, key, **options))]
    fn new(store: &Store, key: String, options: Option<&Bound<'_, PyDict>>) -> PyResult<Self> {
        let options = Options::parse(options, "ttl timeout retention owner note max_hold")?;
        Ok(Self { store: Arc::clone(&store.0), key, options })
    }

    /// The key of the work.
    #[getter]
    fn key(&self) -> &str {
        &self.key
    }

    /// Starts the work and returns a `Run`. If it has run before, returns a
    /// dict: result, token, at. Raises `Timeout` if another process runs it for
    /// more than `timeout` seconds.
    fn start(&self, py: Python<'_>) -> PyResult<Call> {
        let (once, limit) = (self.once(py)?, self.options.timeout.map(|time| time.0));
        let key = self.key.clone();
        Ok(Call::new(
            async move { once.start_timeout(limit).await },
            move |py, start| match start {
                Start::Run(run) => Run {
                    token: run.guard().token().get(),
                    lease: Lease::new(format!("the run of {key}"), run.guard().watch()),
                    run: ForkLocalSlot::new(run),
                }
                .into_py_any(py),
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
            },
        ))
    }

    /// Reads the record. Returns a dict with the fields of `leaselock show
    /// --once --json`.
    fn inspect(&self, py: Python<'_>) -> PyResult<Call> {
        let once = self.once(py)?;
        Ok(Call::new(async move { once.inspect().await }, |py, info| {
            convert::from_json(py, &info.to_json())
        }))
    }

    /// Ends a run, or forgets a result, for operators. The next caller runs the
    /// work again. The parameters are those of `Lock.break_lease`.
    #[pyo3(signature = (*, expect = None, force = false, now = false, reason = None, by = None))]
    fn forget(
        &self,
        py: Python<'_>,
        expect: Option<u64>,
        force: bool,
        now: bool,
        reason: Option<String>,
        by: Option<String>,
    ) -> PyResult<Call> {
        let (once, order) = (self.once(py)?, break_lease::order(expect, force, now, reason, by)?);
        Ok(Call::new(async move { once.forget(order).await }, break_lease::outcome))
    }

    fn __repr__(&self) -> String {
        format!("<leaselock.Once {:?}>", self.key)
    }
}

/// Work in progress. If the run is dropped, the work can run again.
#[pyclass(frozen, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Run {
    token: u64,
    lease: Lease,
    run: ForkLocalSlot<leaselock::once::Run>,
}

#[pymethods]
impl Run {
    /// Whether the lease of the run is held.
    #[getter]
    fn is_held(&self) -> bool {
        self.lease.is_held()
    }

    /// The fencing token of the run.
    #[getter]
    fn token(&self) -> u64 {
        self.token
    }

    /// Why the lease was lost. None while it is held, and after the end of the
    /// run.
    #[getter]
    fn loss(&self) -> Option<String> {
        self.lease.loss()
    }

    /// Raises `Lost` unless the lease is held.
    fn check(&self) -> PyResult<()> {
        self.lease.check()
    }

    /// Waits until the lease is lost, and returns the reason. Returns None
    /// after the end of the run.
    fn lost_async(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.lease.lost(py)
    }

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
        let run = self.run.lock().take();
        Call::done(async move {
            match run {
                Some(run) => run.abandon().await.map(drop),
                None => Ok(()),
            }
        })
    }
}
