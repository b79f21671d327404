//! An error on its way to Python, where `leaselock/_calls.py` makes an exception of it.

use leaselock::{Error, ErrorKind, LossReason};
use pyo3::prelude::*;

use crate::values::to_json;

pub(crate) type Result<T> = std::result::Result<T, Failure>;

#[pyclass(frozen, get_all)]
#[derive(Clone)]
pub(crate) struct Failure {
    /// The word of [`ErrorKind::as_str`], or "forked".
    kind: &'static str,
    /// It includes the causes and the hint.
    message: String,
    /// The names of the exception's further attributes, and their values as JSON.
    attributes: Vec<(&'static str, String)>,
}

impl Failure {
    /// For a lease that the program's own process has ended.
    pub(crate) fn released(message: String) -> Self {
        Self { kind: ErrorKind::Lost.as_str(), message, attributes: Vec::new() }
    }

    pub(crate) fn lost(reason: &LossReason) -> Self {
        let attributes = vec![("reason", to_json(reason.as_str()))];
        let message = format!("the lease is lost: {reason}");
        Self { kind: ErrorKind::Lost.as_str(), message, attributes }
    }

    /// For a child that uses a value of its parent. `what` is a phrase such as "the fence".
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
        }
        Self { kind: error.kind().as_str(), message: format!("{error:#}"), attributes }
    }
}

/// What a function that can fail returns. Python gets either the value or the failure.
#[derive(IntoPyObject)]
pub(crate) enum Outcome<T> {
    Value(T),
    Failure(Failure),
}

impl<T> Outcome<T> {
    /// The outcome of `attempt`, in which `?` can be used.
    pub(crate) fn of(attempt: impl FnOnce() -> Result<T>) -> Self {
        attempt().map_or_else(Self::Failure, Self::Value)
    }
}
