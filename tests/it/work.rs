//! Helpers for work that fails, with an error type that tests can distinguish from the library's
//! errors.

use std::fmt::Debug;

use leaselock::Error;

#[derive(Debug)]
pub(crate) enum CallError {
    Work(String),
    Library(Error),
}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        Self::Library(error)
    }
}

/// Returns the result of work that failed with `text`.
pub(crate) fn failed<T>(text: &str) -> Result<T, CallError> {
    Err(CallError::Work(text.to_owned()))
}

/// Returns the text that the call's work failed with. Panics if the call ended in any other way.
#[track_caller]
pub(crate) fn failure_of<T: Debug>(result: Result<T, CallError>) -> String {
    match result.expect_err("the work fails") {
        CallError::Work(text) => text,
        CallError::Library(error) => panic!("the library has failed, and not the work: {error:?}"),
    }
}
