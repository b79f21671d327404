//! [`Once`] runs work once per key or period. `ts/once.ts` calls the user's work.

use leaselock::once::{Run, Start};
use leaselock::schedule::Schedule;
use leaselock::{ErrorKind, set_given};
use napi::bindgen_prelude::{Either, Uint8ArraySlice};
use napi_derive::napi;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use crate::call::Call;
use crate::guard::{Guard, Hold};
use crate::store::Store;
use crate::{errors, options};

/// The options that `once` and `each` take in addition to the lease options.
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

/// An attempt that the caller should now run.
#[napi(object, object_from_js = false)]
pub struct Attempt {
    pub guard: Guard,
    /// The properties that a `Run` adds to a guard, as JSON.
    pub details: String,
}

impl Attempt {
    pub(crate) fn new(run: Run) -> Self {
        let guard = run.guard();
        let period = guard
            .period()
            .map(|period| json!({ "start": period.start_text(), "end": period.end_text() }));
        let mut details = json!({
            "name": guard.name(),
            "key": guard.key(),
            "attempt": run.attempt(),
            "period": period,
            "missed_periods": guard.missed_periods(),
        });
        if guard.period().is_some() {
            details["cursor"] = guard.cursor().into();
        }
        Self { guard: Guard::new(Hold::Run(run)), details: details.to_string() }
    }
}

/// A library `Once`: a key and its options.
#[napi]
pub struct Once {
    once: leaselock::once::Once,
}

#[napi]
impl Once {
    /// Creates the handle. `options` is JSON for the schedule and all options except the
    /// fingerprint.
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
        set_given!(once: retention(given.retention_ms.map(options::duration)));
        set_given!(once: max_attempts(given.max_attempts));
        set_given!(once: retry_after(given.retry_after_ms.map(options::duration)));
        set_given!(once: record_timeout(given.record_timeout_ms.map(options::duration)));
        Ok(Self { once })
    }

    /// Sets the request's fingerprint from raw bytes.
    #[napi(catch_unwind)]
    pub fn fingerprint_bytes(&mut self, request: Uint8ArraySlice<'_>) {
        self.once = self.once.clone().fingerprint(&*request);
    }

    /// Sets the request's fingerprint from JSON, which the library canonicalises.
    #[napi(catch_unwind)]
    pub fn fingerprint_json(&mut self, request: String) -> napi::Result<()> {
        let request: Box<RawValue> = options::parse(&request)?;
        self.once = self.once.clone().fingerprint_json(&request).map_err(errors::from_library)?;
        Ok(())
    }

    /// Resolves to an `Attempt`, or to the stored result as JSON if the work has already succeeded.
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

    /// Resolves to the key's record as JSON.
    #[napi(catch_unwind)]
    pub fn inspect(&self) -> Call {
        let once = self.once.clone();
        Call::reporting(async move { once.inspect().await })
    }

    /// Erases the success or the failed attempts, and resolves to what was erased, as JSON.
    #[napi(catch_unwind)]
    pub fn forget(&self, options: String) -> napi::Result<Call> {
        let once = self.once.clone();
        let request = options::forget(&options)?;
        Ok(Call::reporting(async move { once.forget(request).await }))
    }
}

/// Sets the cursor that a scheduled attempt's success will store.
#[napi(catch_unwind)]
pub fn set_cursor(guard: &Guard, text: String) -> napi::Result<()> {
    let hold = guard.hold()?;
    hold.guards().iter().try_for_each(|guard| guard.set_cursor(&text)).map_err(errors::from_library)
}

/// Records a successful attempt with its JSON `result`, and ends the lease.
#[napi(catch_unwind)]
pub fn record_result(guard: &Guard, result: String) -> napi::Result<Call> {
    record(guard, Ok(result))
}

/// Like `record_result`, but for a result that can't be stored. The call always fails: even if the
/// success is recorded, the error is `ResultMissing`.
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
