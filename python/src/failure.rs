//! Errors as they're passed to Python, where `leaselock/_calls.py` turns them into exceptions.

use leaselock::each::Report;
use leaselock::{Error, ErrorKind};
use pyo3::prelude::*;

use crate::values::to_json;

pub(crate) type Result<T> = std::result::Result<T, Failure>;

#[pyclass(frozen, get_all)]
#[derive(Clone)]
pub(crate) struct Failure {
    /// The result of [`ErrorKind::as_str`], or "forked".
    kind: &'static str,
    /// The full message, including the causes and the hint.
    message: String,
    /// Extra attributes for the exception, as names and JSON values.
    attributes: Vec<(&'static str, String)>,
}

impl Failure {
    /// The failure for a lease that this process ended itself.
    pub(crate) fn released(message: String) -> Self {
        Self { kind: ErrorKind::Lost.as_str(), message, attributes: Vec::new() }
    }

    /// The failure for a forked child that uses one of its parent's values. `what` is a phrase such
    /// as "the fence".
    pub(crate) fn forked(what: &str) -> Self {
        let message = format!("{what} belongs to the parent of this forked process");
        Self { kind: "forked", message, attributes: Vec::new() }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let mut attributes = Vec::new();
        if let Some(holder) = error.holder() {
            attributes.push(("holder", to_json(holder)));
        } else if let (ErrorKind::GaveUp, Some(info)) = (error.kind(), error.lock_info()) {
            attributes.push(("attempts", to_json(info.attempts)));
            attributes.push(("last_failure", to_json(info.last_failure())));
        } else if let Some(reason) = error.loss_reason() {
            attributes.push(("reason", to_json(reason.as_str())));
        } else if let Some(report) = error.find::<Report>() {
            attributes.push(("report", to_json(report)));
        }
        Self { kind: error.kind().as_str(), message: format!("{error:#}"), attributes }
    }
}

/// The return type of a fallible function. Python receives either the value or the `Failure`.
#[derive(IntoPyObject)]
pub(crate) enum Outcome<T> {
    Value(T),
    Failure(Failure),
}

impl<T> Outcome<T> {
    /// Runs `attempt` and converts its result. The closure lets callers use `?`.
    pub(crate) fn of(attempt: impl FnOnce() -> Result<T>) -> Self {
        attempt().map_or_else(Self::Failure, Self::Value)
    }
}
