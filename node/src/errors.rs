//! Encodes errors for JavaScript.
//!
//! A napi-rs error has only a message, so we put JSON in it. `ts/errors.ts` decodes that JSON and
//! builds the real error, with the right class, its properties and the caller's stack.

use leaselock::each::Report;
use leaselock::{Error, ErrorKind};
use serde::Serialize;
use serde_json::{Value, json};

/// Converts a library error. The message includes the causes and the hint.
pub(crate) fn from_library(error: Error) -> napi::Error {
    let details = match error.kind() {
        ErrorKind::Busy => json!({ "holder": error.holder() }),
        ErrorKind::Lost => {
            json!({ "reason": error.loss_reason().map_or(RELEASED, |reason| reason.as_str()) })
        }
        ErrorKind::GaveUp => json!({
            "attempts": error.lock_info().map_or(0, |info| info.attempts),
            "last_failure": error.lock_info().and_then(|info| info.last_failure()),
        }),
        _ => error.find::<Report>().map_or(json!({}), |report| json!({ "report": report })),
    };
    let message = format!("{error:#}").replace("trust_key (--trust-key in the CLI)", "trustKey");
    encode(error.kind(), &message, details)
}

/// The `LostError` reason for a lease that this program ended itself.
const RELEASED: &str = "released";

/// Creates an error that originates in the binding rather than the library.
pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> napi::Error {
    from_library(Error::new(kind, message))
}

/// Serialises a report as JSON for `fromJson` in `ts/info.ts`.
pub(crate) fn to_json(report: &impl Serialize) -> napi::Result<String> {
    serde_json::to_string(report).map_err(|error| new(ErrorKind::Internal, error.to_string()))
}

fn encode(kind: ErrorKind, message: &str, details: Value) -> napi::Error {
    let error = json!({ "kind": kind.as_str(), "message": message, "details": details });
    napi::Error::from_reason(error.to_string())
}
