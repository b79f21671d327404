//! The handle for a `once` key. Python builds a new one for each call, and building one sends no
//! request.

use std::time::Duration;

use leaselock::once::{Once, Start};
use leaselock::schedule::Schedule;
use leaselock::{Store, set_given};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use serde_json::value::RawValue;

use crate::calls::call::{Call, Output};
use crate::failure::Outcome;
use crate::forks::ForkLocal;
use crate::handles::options::{OperatorRequest, OptionsHandle};
use crate::handles::run::RunHandle;
use crate::handles::store::StoreHandle;
use crate::values::{Seconds, to_json};

#[pyclass(frozen)]
pub(crate) struct OnceHandle {
    parts: ForkLocal<(Store, Once)>,
}

#[pymethods]
impl OnceHandle {
    /// `schedule` is the schedule's text and its time zone.
    #[staticmethod]
    fn build(
        store: &StoreHandle,
        key: &str,
        schedule: Option<(String, Option<String>)>,
        options: &OptionsHandle,
        dead_if: Option<u64>,
    ) -> Outcome<Self> {
        let lock_options = options.for_library(dead_if);
        Outcome::of(|| {
            let store = store.store.get()?.clone();
            let mut once = match schedule {
                Some((text, zone)) => store.once_per(key, Schedule::parse(&text, zone.as_deref())?),
                None => store.once(key),
            };
            set_given!(once: max_attempts(options.max_attempts));
            set_given!(once: retention(options.retention.map(Duration::from)));
            set_given!(once: retry_after(options.retry_after.map(Duration::from)));
            set_given!(once: record_timeout(options.record_timeout.map(Duration::from)));
            // Python validates the key, because it also checks for Python's own words for a missing
            // value, and knows which parts the decorator escaped.
            let once = once.options(lock_options).trust_key(true);
            Ok(Self { parts: ForkLocal::new("the key", (store, once)) })
        })
    }

    /// Claims the key. The outcome is a `RunHandle`, unless the work has already succeeded. In that
    /// case it's a tuple of two JSON strings: the earlier run and its result. If the result is
    /// missing, the second element is a `Failure`.
    ///
    /// The fingerprint is passed as either `request_bytes` or `request_json`.
    fn claim(
        &self,
        timeout: Option<Seconds>,
        request_bytes: Option<Vec<u8>>,
        request_json: Option<String>,
    ) -> PyResult<Call> {
        let request_json = request_json.map(RawValue::from_string).transpose();
        let request_json = request_json.map_err(|it| PyValueError::new_err(it.to_string()))?;

        Ok(Call::with_output(self.parts.run(async move |(store, mut once)| {
            set_given!(once: fingerprint(request_bytes));
            if let Some(json) = request_json {
                once = once.fingerprint_json(&json)?;
            }

            Ok(match once.start_timeout(timeout.map(Duration::from)).await? {
                Start::Run(run) => RunHandle::output(store, run),
                Start::Done(done) => {
                    let result = Outcome::of(|| Ok(done.require_result(once.key())?.to_json()));
                    Output::new((to_json(&done), result))
                }
            })
        })))
    }

    fn inspect(&self) -> Call {
        Call::json(self.parts.run(async |(_, once)| once.inspect().await))
    }

    fn break_lease(&self, request: OperatorRequest, now: bool) -> Call {
        let request = request.into_break(now);
        Call::json(self.parts.run(async |(_, once)| once.break_lease(request).await))
    }

    fn forget(&self, request: OperatorRequest) -> Call {
        Call::json(self.parts.run(async |(_, once)| once.forget(request.into_forget()).await))
    }
}
