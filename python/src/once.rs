//! Work that runs once.

use std::sync::Arc;

use futures::FutureExt;
use leaselock::ErrorKind;
use leaselock::once::{Completed, Start};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::{PyException, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict, PyDict};
use serde_json::Value;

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
    fn new(
        py: Python<'_>,
        store: &Store,
        key: String,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Self> {
        let accepted =
            "ttl timeout fingerprint encode decode retention owner note max_hold dead_if";
        let options = Options::parse(options, accepted)?;
        if options.object(py, "encode")?.is_some() != options.object(py, "decode")?.is_some() {
            let message = "pass both encode and decode, so that later callers get the same result";
            return Err(PyTypeError::new_err(message));
        }
        Ok(Self { store: Arc::clone(&store.0), key, options })
    }

    /// Starts the work and returns a `Run`. If it has run before, returns a
    /// dict: result, token, at. Raises `Timeout` if another process runs it for
    /// more than `timeout` seconds, `FingerprintMismatch` if it has run for
    /// another request, and `ResultMissing` if its result was not stored.
    fn start(slf: &Bound<'_, Self>) -> PyResult<Call> {
        let (py, this) = (slf.py(), slf.get());
        slf.call_method0("_check_key")?;
        let names = py.import("leaselock._names")?;
        let mut once = this.once(py)?;
        if let Some(request) = this.options.object(py, "fingerprint")? {
            once = once
                .fingerprint(convert::bytes(&names.call_method1("fingerprint_of", (request,))?)?);
        }

        let (key, options) = (this.key.clone(), this.options.clone());
        let limit = options.timeout.map(|time| time.0);
        let work = async move { once.start_timeout(limit).await };
        Ok(Call::new(work, move |py, start| match start {
            Start::Run(run) => {
                let lease = Lease::new(format!("the run of {key}"), run.guard().watch());
                let (token, run) = (run.guard().token().get(), ForkLocalSlot::new(run));
                let run = Run { key, token, options, lease: Arc::clone(&lease), run };
                Py::new(py, lease.base_of(run))?.into_py_any(py)
            }
            Start::Done(done) => recorded(py, &key, &done, &options),
        }))
    }

    /// Reads the record. Returns a dict with the fields of `leaselock show
    /// --once --json`.
    fn inspect(&self, py: Python<'_>) -> PyResult<Call> {
        let once = self.once(py)?;
        Ok(Call::new(async move { once.inspect().await }, convert::value))
    }

    /// Stops a run that hangs, for operators. This never erases a success: it
    /// raises `NotHeld` if the run has finished. The parameters are those of
    /// `Lock.break_lease`.
    #[pyo3(signature = (**options), text_signature = "($self, *, expect=None, force=False, now=False, reason=None, by=None)")]
    fn break_lease(&self, py: Python<'_>, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let (once, order) = (self.once(py)?, break_lease::order(options)?);
        Ok(Call::new(async move { once.break_lease(order).await }, break_lease::outcome))
    }

    /// Erases the result, so that the next caller runs the work again. Pass the
    /// token of the result as `expect`, or `force=True`. The history shows
    /// `reason` and `by`. Returns what was erased, as `inspect()["done"]` has
    /// it. This never stops a run: it raises `NotHeld` if there is no result.
    #[pyo3(signature = (**options), text_signature = "($self, *, expect=None, force=False, reason=None, by=None)")]
    fn forget(&self, py: Python<'_>, options: Option<&Keywords<'_>>) -> PyResult<Call> {
        let (once, order) = (self.once(py)?, break_lease::order_to_forget(options)?);
        Ok(Call::new(async move { once.forget(order).await }, convert::value))
    }

    /// Whether both have the same key on the same store.
    fn _is_same_work(&self, other: &Self) -> bool {
        // Each store in memory is a new one, whatever its URL.
        let is_reopened =
            self.store.is_same_place(&other.store) && !self.store.url.starts_with("memory:");
        self.key == other.key && (Arc::ptr_eq(&self.store, &other.store) || is_reopened)
    }

    fn __repr__(&self) -> String {
        format!("<leaselock.Once {:?}>", self.key)
    }
}

/// The dict that `start` returns for work that has run before.
fn recorded(py: Python<'_>, key: &str, done: &Completed, options: &Options) -> PyResult<Py<PyAny>> {
    let result = done.require_result(key).map_err(errors::raise)?;
    let dict = PyDict::new(py);
    dict.set_item("result", decode(py, &result.to_json(), options)?)?;
    dict.set_item("token", done.token.get())?;
    dict.set_item("at", done.at)?;
    dict.into_py_any(py)
}

/// What a later caller makes of a result on record.
fn decode<'py>(py: Python<'py>, json: &str, options: &Options) -> PyResult<Bound<'py, PyAny>> {
    let plain = convert::from_json(py, json)?.into_bound(py);
    match options.object(py, "decode")? {
        Some(decode) => decode.call1((plain,)),
        None => Ok(plain),
    }
}

/// The JSON to record for `result`.
///
/// # Errors
/// Later callers would not get an equal value. For example, JSON has no `Decimal`, and turns a tuple into a list.
fn encode(result: &Bound<'_, PyAny>, options: &Options) -> PyResult<Value> {
    let py = result.py();
    let written = match options.object(py, "encode")? {
        Some(encode) => convert::to_json(&encode.call1((result,))?)?,
        None => convert::to_json(result)?,
    };
    let value: Value =
        serde_json::from_str(&written).map_err(|error| PyValueError::new_err(error.to_string()))?;
    let stored = value.to_string();

    // A record holds integers of up to 64 bits, and reads a larger one as a float. `==` alone would miss that,
    // because 2**70 == float(2**70). So we compare how Python writes the numbers of both texts.
    let canonical = |json: &str| {
        let sorted = [("sort_keys", true)].into_py_dict(py)?;
        py.import("json")?.call_method("dumps", (convert::from_json(py, json)?,), Some(&sorted))
    };
    if !canonical(&written)?.eq(canonical(&stored)?)? {
        return Err(PyValueError::new_err("it has an integer of more than 64 bits"));
    }
    if !decode(py, &stored, options)?.eq(result)? {
        let message = "it would not come back equal; for example, JSON turns tuples into lists, and keys into text";
        return Err(PyValueError::new_err(message));
    }
    Ok(value)
}

/// Work in progress. If the run is dropped, the work can run again.
#[pyclass(frozen, extends = Leased, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct Run {
    /// The key of the work. It is the same in every attempt, so pass it to a
    /// payment provider as the idempotency key.
    #[pyo3(get)]
    key: String,
    /// The fencing token of the run. Every attempt has a new one.
    #[pyo3(get)]
    token: u64,
    options: Options,
    lease: Arc<Lease>,
    run: ForkLocalSlot<leaselock::once::Run>,
}

#[pymethods]
impl Run {
    /// The key, as a `Guard` calls it.
    #[getter]
    fn name(&self) -> &str {
        &self.key
    }

    /// Records that the work is done, with its result. Raises `ResultMissing`
    /// if only the success could be recorded, `Lost` if the lease was lost and
    /// another run came first, and `Unconfirmed` if the store has not answered.
    /// Each of these exceptions has the value as its attribute `result`.
    fn finish(&self, result: &Bound<'_, PyAny>) -> PyResult<Call> {
        let py = result.py();
        let encoded = encode(result, &self.options);
        let result = result.clone().unbind();
        let run = self.run.lock().take().ok_or_else(|| self.lease.over())?;

        let (storable, refusal) = match encoded {
            Ok(value) => (Ok(value), None),
            Err(error) => {
                (Err(format!("{error} (encode= and decode= store other types)")), Some(error))
            }
        };
        let mut recording =
            async move { run.record(storable.as_ref().map_err(String::clone)).await.outcome }
                .boxed();
        // The first poll begins the write, and after that nothing stops it. Otherwise a task that is cancelled
        // right now would drop the run unrecorded, and the next caller would do the work again.
        if let Some(outcome) = py.detach(|| recording.as_mut().now_or_never()) {
            recording = async move { outcome }.boxed();
        }

        Ok(Call::raw(recording, move |py, outcome| {
            let Err(error) = outcome else { return Ok(py.None()) };
            let is_missing = error.kind() == ErrorKind::ResultMissing;
            let raised = errors::raise(error);
            raised.value(py).setattr("result", result)?;
            raised.value(py).setattr("has_result", true)?;
            match refusal {
                // Ctrl-C came during the encoding. It had to wait until the success was on record.
                Some(interrupt) if !interrupt.is_instance_of::<PyException>(py) => {
                    return Err(interrupt);
                }
                Some(cause) if is_missing => raised.set_cause(py, Some(cause)),
                _ => {}
            }
            Err(raised)
        }))
    }

    /// Ends the run as failed, so that the work can run again at once. The
    /// history shows `reason`. After the end of the run, this does nothing.
    fn fail(&self, reason: String) -> Call {
        self.end(Some(reason), false)
    }

    /// Ends the run without a result or a failure. The work can run again at
    /// once. After the end of the run, this does nothing.
    fn abandon(&self) -> Call {
        self.end(None, false)
    }

    /// Ends a run whose work has raised the exception with this name.
    fn _raised(&self, exception: String) -> Call {
        self.end(Some(exception), true)
    }

    /// Ends the run at the end of its `with` block.
    fn _leave(&self, raised: bool) -> Call {
        let has_ended_early = self.run.lock().get().is_some() && self.lease.is_released();
        if has_ended_early && !raised {
            return self.lease.report_early_end();
        }
        self.end(raised.then(|| "an exception".to_owned()), raised)
    }

    fn __repr__(&self) -> String {
        format!("<leaselock.Run {:?} token {}>", self.key, self.token)
    }
}

impl Run {
    /// Ends the run without a result. If the work has `raised`, its exception matters more than an error here.
    fn end(&self, failure: Option<String>, raised: bool) -> Call {
        let run = self.run.lock().take();
        Call::done(async move {
            let ended = match (run, failure) {
                (None, _) => return Ok(()),
                (Some(run), Some(reason)) => run.fail(reason).await,
                (Some(run), None) => run.abandon().await,
            };
            if raised { Ok(()) } else { ended.map(drop) }
        })
    }
}
