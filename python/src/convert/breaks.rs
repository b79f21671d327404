//! Parses the arguments of the operators' tools: `break_lease`, which tells a holder to stop, and
//! `Once.forget`, which erases a result.
//!
//! Both need either `expect=TOKEN` or `force=True`. The lock can change hands between the moment
//! when an operator looks at it and the moment when they act. The token makes sure that they hit
//! only what they have seen, so doing without it has to be explicit. If both are given, the token
//! applies.

use leaselock::once::Forget;
use leaselock::{Break, FencingToken};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::convert::options::{Keywords, Options, apply_options};

/// What an operator's request applies to.
enum Target {
    Token(FencingToken),
    Any,
}

/// Returns `None` if the options select nothing.
fn target(options: &Options) -> Option<Target> {
    match options.expect {
        // A number that is no valid token selects nothing, even with `force`.
        Some(token) => FencingToken::new(token).map(Target::Token),
        None if options.force == Some(true) => Some(Target::Any),
        None => None,
    }
}

/// # Errors
/// An option is invalid, or neither a token nor `force` selects the holder.
pub(crate) fn parse_break(keywords: Option<&Keywords<'_>>) -> PyResult<Break> {
    let options = Options::parse(keywords, &["expect", "force", "now", "reason", "by"])?;
    let mut request = match target(&options) {
        Some(Target::Token(token)) => Break::expecting(token),
        Some(Target::Any) => Break::force(),
        None => {
            return Err(PyValueError::new_err("pass expect=TOKEN of the holder, or force=True"));
        }
    };
    if options.now == Some(true) {
        request = request.now();
    }
    Ok(apply_options!(request, options, [reason, by]))
}

/// # Errors
/// An option is invalid, or neither a token nor `force` selects the result.
pub(crate) fn parse_forget(keywords: Option<&Keywords<'_>>) -> PyResult<Forget> {
    let options = Options::parse(keywords, &["expect", "force", "reason", "by"])?;
    let request = match target(&options) {
        Some(Target::Token(token)) => Forget::expecting(token),
        Some(Target::Any) => Forget::force(),
        None => {
            return Err(PyValueError::new_err("pass expect=TOKEN of the result, or force=True"));
        }
    };
    Ok(apply_options!(request, options, [reason, by]))
}
