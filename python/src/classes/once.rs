//! The native base of the class `Once`: work that runs once for each key.
//!
//! This part talks to the store. `_claim` either returns the recorded result, or takes the key's
//! lease and returns a [`Run`]. The subclass in `leaselock/_once.py` calls the program's work in
//! between, and provides the decorator.

use std::sync::Arc;

use leaselock::inspect::Completed;
use leaselock::once::Start;
use leaselock::schedule::Schedule;
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use serde_json::value::RawValue;

use crate::calls::call::Call;
use crate::classes::declarations::Store;
use crate::classes::leased::holding_at;
use crate::classes::run::{Run, UndeliveredRun};
use crate::convert::options::{Keywords, Options};
use crate::convert::{breaks, errors, names, once_result, values};
use crate::interpreter::caller::Place;
use crate::state::shared_store::SharedStore;

/// What `Store.once` takes beside the options of every lock.
const ONCE_OPTIONS: &[&str] = &[
    "timeout",
    "fingerprint",
    "encode",
    "decode",
    "retention",
    "max_attempts",
    "retry_after",
    "trust_key",
    "record_timeout",
    "keep_output",
];

/// The native part of `leaselock.Once`.
#[pyclass(frozen, subclass, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct NativeOnce {
    store: Arc<SharedStore>,
    /// The key of the work.
    #[pyo3(get)]
    key: String,
    schedule: Option<Schedule>,
    options: Options,
}

/// A [`Start`] on its way to Python.
enum Started {
    Run(UndeliveredRun),
    Done(Box<Completed>),
}

impl NativeOnce {
    /// Builds the library's object anew for each call, so that this one works in a forked child.
    fn build(&self, py: Python<'_>) -> PyResult<leaselock::once::Once> {
        let store = self.store.get_or_reopen(py)?;
        let once = match &self.schedule {
            Some(schedule) => store.once_per(&self.key, schedule.clone()),
            None => store.once(&self.key),
        };
        let mut once = once.options(self.options.for_library(py)?);
        if let Some(time) = self.options.retention {
            once = once.retention(time);
        }
        if let Some(limit) = self.options.max_attempts {
            once = once.max_attempts(limit);
        }
        if let Some(time) = self.options.retry_after {
            once = once.retry_after(time);
        }
        if let Some(time) = self.options.record_timeout {
            once = once.record_timeout(time);
        }
        Ok(once)
    }
}

#[pymethods]
impl NativeOnce {
    #[new]
    #[pyo3(signature = (store, key, schedule = None, /, **options))]
    fn new(
        py: Python<'_>,
        store: &Store,
        #[pyo3(from_py_with = names::extract)] key: String,
        schedule: Option<(String, Option<String>)>,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Self> {
        let options = Options::parse(options, ONCE_OPTIONS)?;

        // With only one of the two, results would not come back equal. The program would find that
        // out only after its work has run.
        let has_encode = options.python_object(py, "encode")?.is_some();
        let has_decode = options.python_object(py, "decode")?.is_some();
        if has_encode != has_decode {
            let message = "pass both encode and decode, so that later callers get the same result";
            return Err(PyTypeError::new_err(message));
        }

        let schedule = schedule.map(|(text, zone)| Schedule::parse(&text, zone.as_deref()));
        let schedule = schedule.transpose().map_err(errors::from_library)?;
        Ok(Self { store: Arc::clone(&store.shared), key, schedule, options })
    }

    /// A call that returns a `Run`, or a dict about the run that has succeeded.
    fn _claim(&self, py: Python<'_>, fingerprint: Option<&Bound<'_, PyAny>>) -> PyResult<Call> {
        // The subclass has checked the key. It adds Python's words for a missing value, and knows
        // which parts the decorator has escaped.
        let mut once = self.build(py)?.trust_key(true);
        if let Some(request) = fingerprint {
            once = with_fingerprint(once, request)?;
        }

        let key = self.key.clone();
        let options = self.options.clone();
        let timeout = options.timeout;
        let is_scheduled = self.schedule.is_some();
        let store = Arc::clone(&self.store);
        let place = Place::current(py)?;
        let holding = holding_at(py, place, |name| name == key)?;
        let work = async move {
            Ok(match once.start_timeout(timeout).await? {
                Start::Run(run) => Started::Run(UndeliveredRun::new(run)),
                Start::Done(completed) => Started::Done(completed),
            })
        };
        let call = Call::new(work, move |py, started| match started {
            Started::Run(run) => Run::new(py, key, options, store, run)?.into_py_any(py),
            // The result is `None` then, and does not pass through the program's `decode`.
            Started::Done(completed) if is_scheduled && completed.result.is_none() => {
                values::to_python(py, completed)
            }
            Started::Done(completed) => {
                once_result::completed_to_dict(py, &key, &completed, &options)
            }
        });
        Ok(call.made_by(place.caller, holding))
    }

    /// Reads from the store whether the work is running or done, and the
    /// history of its runs. Returns a dict with the same fields that the
    /// command `leaselock show --json` prints.
    fn inspect(&self, py: Python<'_>) -> PyResult<Call> {
        let once = self.build(py)?;
        Ok(Call::new(async move { once.inspect().await }, values::to_python))
    }

    /// Lets another caller run the work when the current run hangs. A run holds
    /// a lock on its key, and this method takes that lock away. The parameters
    /// are those of `Lock.break_lease`. This method never erases a success. If
    /// the run has already finished, the method raises `NotHeld`.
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
        let once = self.build(py)?;
        let request = breaks::to_break(expect, force, now, reason, by)?;
        Ok(Call::new(async move { once.break_lease(request).await }, values::to_python))
    }

    /// Erases the recorded success, so that the next caller runs the work
    /// again. As `expect`, pass the fencing token of the run that succeeded,
    /// which `inspect` shows. Or pass `force=True` to erase that of any run.
    /// `reason` and `by` tell the key's history why you do this and who you
    /// are.
    ///
    /// If the key has failed instead, this resets its count of attempts, and
    /// `expect` is the token of its last failure.
    ///
    /// Returns what was erased: the fields of `inspect()["done"]` for a
    /// success, and the number of failed `attempts`. Raises `NotHeld` if there
    /// is neither, or if the work is running.
    #[pyo3(signature = (*, expect = None, force = false, reason = None, by = None))]
    fn forget(
        &self,
        py: Python<'_>,
        expect: Option<u64>,
        force: bool,
        reason: Option<String>,
        by: Option<String>,
    ) -> PyResult<Call> {
        let once = self.build(py)?;
        let request = breaks::to_forget(expect, force, reason, by)?;
        Ok(Call::new(async move { once.forget(request).await }, values::to_python))
    }

    fn __repr__(&self) -> String {
        format!("<leaselock.Once {:?}>", self.key)
    }

    /// Waits until cancelled calls of `_claim` have undone their writes.
    fn _flush(&self, py: Python<'_>) -> PyResult<Call> {
        let once = self.store.get_or_reopen(py)?.once(&self.key);
        Ok(Call::returning_none(async move {
            once.flush().await;
            Ok(())
        }))
    }

    /// Whether both have the same key on the same store, so that one would wait for the other.
    fn _is_same_work(&self, other: &Self) -> bool {
        self.key == other.key && self.store.has_same_records(&other.store)
    }
}

/// Ties `once` to `request`, which is either bytes or a text in JSON.
fn with_fingerprint(
    once: leaselock::once::Once,
    request: &Bound<'_, PyAny>,
) -> PyResult<leaselock::once::Once> {
    if let Ok(bytes) = request.cast::<PyBytes>() {
        return Ok(once.fingerprint(bytes.as_bytes()));
    }
    let json = RawValue::from_string(request.extract()?)
        .map_err(|error| PyValueError::new_err(error.to_string()))?;
    once.fingerprint_json(&json).map_err(errors::from_library)
}
