//! Work that fails, with an error that tests can tell from those of the library.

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

/// What work returns that has failed with `text`.
pub(crate) fn failed<T>(text: &str) -> Result<T, CallError> {
    Err(CallError::Work(text.to_owned()))
}

/// The text with which the work of a call has failed. Any other end of the call fails the test.
#[track_caller]
pub(crate) fn failure_of<T: Debug>(result: Result<T, CallError>) -> String {
    match result.expect_err("the work fails") {
        CallError::Work(text) => text,
        CallError::Library(error) => panic!("the library has failed, and not the work: {error:?}"),
    }
}
