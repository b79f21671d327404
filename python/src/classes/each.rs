//! The native base of the class `Each`: a list of items that several workers share.
//!
//! The library chooses the items, and hands out a [`Run`] for each. The subclass in
//! `leaselock/_each.py` calls the program's work under it.

use std::sync::Arc;

use leaselock::each::{Batch, Report};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use tokio::sync::Mutex;

use crate::calls::call::Call;
use crate::classes::declarations::Store;
use crate::classes::leased::holding_at;
use crate::classes::run::{Run, UndeliveredRun};
use crate::convert::options::{Keywords, Options};
use crate::convert::{errors, values};
use crate::interpreter::caller::Place;
use crate::interpreter::forks::ForkLocal;
use crate::state::shared_store::SharedStore;

/// What `Store.each` takes beside the options of every lock.
const EACH_OPTIONS: &[&str] =
    &["max_attempts", "retry_after", "retention", "trust_key", "record_timeout"];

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
    prefix: String,
    options: Options,
    store: Arc<SharedStore>,
}

/// What a worker does next.
enum Next {
    Run { key: String, run: UndeliveredRun },
    End(Report),
}

#[pymethods]
impl NativeEach {
    #[new]
    #[pyo3(signature = (store, prefix, **options))]
    fn new(store: &Store, prefix: String, options: Option<&Keywords<'_>>) -> PyResult<Self> {
        let options = Options::parse(options, EACH_OPTIONS)?;
        Ok(Self { store: Arc::clone(&store.shared), prefix, options })
    }

    fn __repr__(&self) -> String {
        format!("<leaselock.Each {:?}>", self.prefix)
    }

    /// Makes a worker for these items. It sends no request.
    fn _start(&self, py: Python<'_>, items: Vec<String>) -> PyResult<NativeBatch> {
        let store = self.store.get_or_reopen(py)?;
        // The subclass has checked the prefix, also for Python's words for a missing value.
        let mut each =
            store.each(&self.prefix).options(self.options.for_library(py)?).trust_key(true);
        if let Some(limit) = self.options.max_attempts {
            each = each.max_attempts(limit);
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

        let batch = py.detach(|| each.start(items)).map_err(errors::from_library)?;
        Ok(NativeBatch {
            batch: ForkLocal::new(Arc::new(Mutex::new(batch))),
            prefix: self.prefix.clone(),
            options: self.options.clone(),
            store: Arc::clone(&self.store),
        })
    }
}

#[pymethods]
impl NativeBatch {
    /// A call that returns the `Run` of the next item, or at the end the report.
    fn next(&self, py: Python<'_>) -> PyResult<Call> {
        let batch = self.batch.get().cloned().ok_or_else(|| errors::forked("the batch"))?;
        let work = async move {
            let mut batch = batch.lock().await;
            Ok(match batch.next().await? {
                Some(claim) => Next::Run { key: claim.key, run: UndeliveredRun::new(claim.run) },
                None => Next::End(batch.report()),
            })
        };

        // This lets the library notice a batch within work that holds one of its items.
        let place = Place::current(py)?;
        let holding = holding_at(py, place, |name| name.starts_with(&self.prefix))?;

        let options = self.options.clone();
        let store = Arc::clone(&self.store);
        let call = Call::new(work, move |py, next| match next {
            Next::Run { key, run } => Run::new(py, key, options, store, run)?.into_py_any(py),
            Next::End(report) => values::to_python(py, report),
        });
        Ok(call.made_by(place.caller, holding))
    }
}
