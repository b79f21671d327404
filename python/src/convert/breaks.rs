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

/// The token to which an operator's request applies, or `None` if it applies to any.
///
/// # Errors
/// The arguments select nothing. `what` is what the token would belong to.
fn expected_token(expect: Option<u64>, force: bool, what: &str) -> PyResult<Option<FencingToken>> {
    match expect.map(FencingToken::new) {
        Some(Some(token)) => Ok(Some(token)),
        None if force => Ok(None),
        // A number that is no valid token selects nothing, even with `force`.
        Some(None) | None => {
            Err(PyValueError::new_err(format!("pass expect=TOKEN of the {what}, or force=True")))
        }
    }
}

/// # Errors
/// Neither a token nor `force` selects the holder.
pub(crate) fn to_break(
    expect: Option<u64>,
    force: bool,
    now: bool,
    reason: Option<String>,
    by: Option<String>,
) -> PyResult<Break> {
    let token = expected_token(expect, force, "holder")?;
    let mut request = token.map_or_else(Break::force, Break::expecting);
    if now {
        request = request.now();
    }
    if let Some(reason) = reason {
        request = request.reason(reason);
    }
    if let Some(by) = by {
        request = request.by(by);
    }
    Ok(request)
}

/// # Errors
/// Neither a token nor `force` selects the result.
pub(crate) fn to_forget(
    expect: Option<u64>,
    force: bool,
    reason: Option<String>,
    by: Option<String>,
) -> PyResult<Forget> {
    let token = expected_token(expect, force, "result")?;
    let mut request = token.map_or_else(Forget::force, Forget::expecting);
    if let Some(reason) = reason {
        request = request.reason(reason);
    }
    if let Some(by) = by {
        request = request.by(by);
    }
    Ok(request)
}
