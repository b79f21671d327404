//! The native base of the class `Each`: a list of items that several workers share.
//!
//! The library chooses the items, and hands out a [`Run`] for each. The subclass in
//! `leaselock/_each.py` calls the program's work under it.

use std::sync::Arc;

use leaselock::each::{Batch, Each, Report};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use tokio::sync::{Mutex, watch};

use crate::calls::call::Call;
use crate::classes::declarations::Store;
use crate::classes::leased::holding_at;
use crate::classes::run::{Run, UndeliveredRun};
use crate::convert::options::{Keywords, Options};
use crate::convert::{errors, names, values};
use crate::interpreter::caller::Place;
use crate::interpreter::forks::ForkLocal;
use crate::state::shared_store::SharedStore;

/// What `Store.each` takes beside the options of every lock.
const EACH_OPTIONS: &[&str] = &[
    "max_attempts",
    "max_failures",
    "retry_after",
    "retention",
    "trust_key",
    "record_timeout",
    "keep_output",
];

/// The native part of `leaselock.Each`.
#[pyclass(frozen, subclass, module = "leaselock")]
#[derive(Debug)]
pub(crate) struct NativeEach {
    store: Arc<SharedStore>,
    /// What the keys of the items begin with.
    #[pyo3(get)]
    prefix: String,
    options: Options,
}

/// One worker's way through a list.
#[pyclass(frozen, module = "leaselock")]
pub(crate) struct NativeBatch {
    batch: ForkLocal<Arc<Mutex<Batch>>>,
    is_interrupted: watch::Sender<bool>,
    prefix: String,
    options: Options,
    store: Arc<SharedStore>,
}

impl NativeEach {
    fn build(&self, py: Python<'_>) -> PyResult<Each> {
        let store = self.store.get_or_reopen(py)?;
        // The subclass checks the prefix, also for Python's words for a missing value.
        let mut each =
            store.each(&self.prefix).options(self.options.for_library(py)?).trust_key(true);
        if let Some(limit) = self.options.max_attempts {
            each = each.max_attempts(limit);
        }
        if let Some(limit) = self.options.max_failures {
            each = each.max_failures(limit);
        }
        if let Some(time) = self.options.retry_after {
            each = each.retry_after(time);
        }
        if let Some(time) = self.options.retention {
            each = each.retention(time);
        }
        if let Some(time) = self.options.record_timeout {
            each = each.record_timeout(time);
        }
        Ok(each)
    }
}

impl NativeBatch {
    fn shared(&self) -> PyResult<Arc<Mutex<Batch>>> {
        self.batch.get().cloned().ok_or_else(|| errors::forked("the batch"))
    }
}

#[pymethods]
impl NativeEach {
    #[new]
    #[pyo3(signature = (store, prefix, **options))]
    fn new(
        store: &Store,
        #[pyo3(from_py_with = names::extract)] prefix: String,
        options: Option<&Keywords<'_>>,
    ) -> PyResult<Self> {
        let options = Options::parse(options, EACH_OPTIONS)?;
        Ok(Self { store: Arc::clone(&store.shared), prefix, options })
    }

    fn __repr__(&self) -> String {
        format!("<leaselock.Each {:?}>", self.prefix)
    }

    /// Counts the items of the batch, with a read for each key directly below
    /// the prefix. Returns a dict with the fields of `leaselock show --json`
    /// for a batch, such as "succeeded", "running" and "failures", or None if
    /// it has never begun.
    fn inspect(&self, py: Python<'_>) -> PyResult<Call> {
        let each = self.build(py)?;
        Ok(Call::new(async move { each.inspect().await }, values::to_python))
    }

    /// Makes up to `count` workers for these items. It sends no request.
    fn _start(
        &self,
        py: Python<'_>,
        items: Vec<String>,
        count: usize,
        wait: bool,
    ) -> PyResult<Vec<NativeBatch>> {
        let each = self.build(py)?.wait(wait);
        let batches = py.detach(|| each.start_many(items, count)).map_err(errors::from_library)?;
        let to_native = |batch| NativeBatch {
            batch: ForkLocal::new(Arc::new(Mutex::new(batch))),
            is_interrupted: watch::Sender::new(false),
            prefix: self.prefix.clone(),
            options: self.options.clone(),
            store: Arc::clone(&self.store),
        };
        Ok(batches.into_iter().map(to_native).collect())
    }

    /// The report of these workers together. All must have ended.
    #[staticmethod]
    fn _report(py: Python<'_>, batches: Vec<PyRef<'_, NativeBatch>>) -> PyResult<Py<PyAny>> {
        let mut reports = Vec::new();
        for batch in batches {
            reports.push(batch.shared()?.try_lock().expect("its last call has ended").report());
        }
        values::to_python(py, reports.into_iter().reduce(Report::merge))
    }
}

#[pymethods]
impl NativeBatch {
    /// Lets every call of `next` return `None`, also one that is waiting in another thread.
    fn interrupt(&self) {
        self.is_interrupted.send_replace(true);
    }

    /// A call that returns the `Run` of the next item, or `None` at the end.
    fn next(&self, py: Python<'_>) -> PyResult<Call> {
        let batch = self.shared()?;
        let mut is_interrupted = self.is_interrupted.subscribe();
        let work = async move {
            let mut batch = batch.lock().await;
            let claim = tokio::select! {
                biased;
                _ = is_interrupted.wait_for(|is_interrupted| *is_interrupted) => None,
                claim = batch.next() => claim?,
            };
            Ok(claim.map(|claim| (claim.key, UndeliveredRun::new(claim.run))))
        };

        // This lets the library notice a batch within work that holds one of its items.
        let place = Place::current(py)?;
        let holding = holding_at(py, place, |name| name.starts_with(&self.prefix))?;

        let options = self.options.clone();
        let store = Arc::clone(&self.store);
        let call = Call::new(work, move |py, next| match next {
            Some((key, run)) => Run::new(py, key, options, store, run)?.into_py_any(py),
            None => Ok(py.None()),
        });
        Ok(call.made_by(place.caller, holding))
    }
}
