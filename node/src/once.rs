//! [`Once`]: work that runs once for each key or period. `ts/once.ts` calls the program's work.

use leaselock::ErrorKind;
use leaselock::once::{Run, Start};
use leaselock::schedule::Schedule;
use napi::bindgen_prelude::{Either, Uint8ArraySlice};
use napi_derive::napi;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use crate::call::Call;
use crate::guard::{Guard, Hold};
use crate::store::Store;
use crate::{errors, options};

/// The options that `once` and `each` take beside those of a lease.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AttemptOptions {
    pub(crate) retention_ms: Option<f64>,
    pub(crate) max_attempts: Option<u32>,
    pub(crate) retry_after_ms: Option<f64>,
    pub(crate) record_timeout_ms: Option<f64>,
    #[serde(default)]
    pub(crate) trust_key: bool,
}

#[derive(Deserialize)]
struct ScheduleOptions {
    schedule: Option<String>,
    timezone: Option<String>,
}

/// An attempt that the caller is to make.
#[napi(object, object_from_js = false)]
pub struct Attempt {
    pub guard: Guard,
    /// The JSON text of what a `Run` has beyond a guard.
    pub details: String,
}

impl Attempt {
    pub(crate) fn new(run: Run) -> Self {
        let guard = run.guard();
        let period = guard
            .period()
            .map(|period| json!({ "start": period.start_text(), "end": period.end_text() }));
        let details = json!({
            "key": guard.name(),
            "attempt": run.attempt(),
            "period": period,
            "missed_periods": guard.missed_periods(),
        });
        Self { guard: Guard::new(Hold::Run(run)), details: details.to_string() }
    }
}

/// A key of the library, with its options.
#[napi]
pub struct Once {
    once: leaselock::once::Once,
}

#[napi]
impl Once {
    /// `options` is the JSON text of all options but the fingerprint, and of the schedule.
    #[napi(constructor, catch_unwind)]
    pub fn new(store: &Store, key: String, options: String) -> napi::Result<Self> {
        let ScheduleOptions { schedule, timezone } = options::parse(&options)?;
        let once = match schedule {
            Some(text) => {
                let schedule = Schedule::parse(&text, timezone.as_deref());
                store.inner.once_per(key, schedule.map_err(errors::from_library)?)
            }
            None => store.inner.once(key),
        };

        let given: AttemptOptions = options::parse(&options)?;
        let mut once = once.options(options::lease_options(&options)?).trust_key(given.trust_key);
        if let Some(ms) = given.retention_ms {
            once = once.retention(options::duration(ms));
        }
        if let Some(limit) = given.max_attempts {
            once = once.max_attempts(limit);
        }
        if let Some(ms) = given.retry_after_ms {
            once = once.retry_after(options::duration(ms));
        }
        if let Some(ms) = given.record_timeout_ms {
            once = once.record_timeout(options::duration(ms));
        }
        Ok(Self { once })
    }

    /// Ties the key to a request that is given as bytes.
    #[napi(catch_unwind)]
    pub fn fingerprint_bytes(&mut self, request: Uint8ArraySlice<'_>) {
        self.once = self.once.clone().fingerprint(&*request);
    }

    /// Ties the key to a request that is given as JSON text, which the library makes canonical.
    #[napi(catch_unwind)]
    pub fn fingerprint_json(&mut self, request: String) -> napi::Result<()> {
        let request: Box<RawValue> = options::parse(&request)?;
        self.once = self.once.clone().fingerprint_json(&request).map_err(errors::from_library)?;
        Ok(())
    }

    /// Results in an `Attempt`, or in the JSON text of the result if the work has succeeded before.
    #[napi(catch_unwind)]
    pub fn start(&self, timeout_ms: Option<f64>) -> Call {
        let once = self.once.clone();
        let start = async move {
            let start = once.start_timeout(timeout_ms.map(options::duration)).await;
            Ok(match start.map_err(errors::from_library)? {
                Start::Run(run) => Either::A(Attempt::new(run)),
                Start::Done(done) => {
                    let result = done.require_result(once.key()).map_err(errors::from_library)?;
                    Either::B(result.to_json())
                }
            })
        };

        let once = self.once.clone();
        Call::new(start).with_cleanup(async move { once.flush().await })
    }

    /// Results in the JSON text of the key's record.
    #[napi(catch_unwind)]
    pub fn inspect(&self) -> Call {
        let once = self.once.clone();
        Call::reporting(async move { once.inspect().await })
    }

    /// Erases the success or the failed attempts, and results in their JSON text.
    #[napi(catch_unwind)]
    pub fn forget(&self, options: String) -> napi::Result<Call> {
        let once = self.once.clone();
        let request = options::forget(&options)?;
        Ok(Call::reporting(async move { once.forget(request).await }))
    }
}

/// Records the success of an attempt, with the result in this JSON text, and ends its lease.
#[napi(catch_unwind)]
pub fn record_result(guard: &Guard, result: String) -> napi::Result<Call> {
    record(guard, Ok(result))
}

/// As `record_result`, for a result that cannot be stored. It fails with `ResultMissing` at best.
#[napi(catch_unwind)]
pub fn record_without_result(guard: &Guard, reason: String) -> napi::Result<Call> {
    record(guard, Err(reason))
}

fn record(guard: &Guard, result: Result<String, String>) -> napi::Result<Call> {
    let Hold::Run(run) = guard.take()? else {
        return Err(errors::new(ErrorKind::Internal, "this guard belongs to no attempt"));
    };
    Ok(Call::new(async move {
        let outcome = run.record(result.as_deref().map_err(String::clone)).await.outcome;
        outcome.map_err(errors::from_library)
    }))
}
