//! Forced release, for operators.

use leaselock::{Break, BreakOutcome, FencingToken, Forget};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyDict;

use crate::options::{Keywords, Options, with};

/// # Errors
/// Neither a token nor `force` selects the holder.
pub(crate) fn order(options: Option<&Keywords<'_>>) -> PyResult<Break> {
    let options = Options::parse(options, "expect force now reason by")?;
    let order = match (options.expect.map(FencingToken::new), options.force) {
        (Some(Some(token)), _) => Break::expecting(token),
        (None, Some(true)) => Break::force(),
        _ => return Err(PyValueError::new_err("pass expect=TOKEN of the holder, or force=True")),
    };
    Ok(with!(if options.now == Some(true) { order.now() } else { order }, options; ; reason by))
}

/// # Errors
/// Neither a token nor `force` selects the result.
pub(crate) fn order_to_forget(options: Option<&Keywords<'_>>) -> PyResult<Forget> {
    let options = Options::parse(options, "expect force reason by")?;
    let order = match (options.expect.map(FencingToken::new), options.force) {
        (Some(Some(token)), _) => Forget::expecting(token),
        (None, Some(true)) => Forget::force(),
        _ => return Err(PyValueError::new_err("pass expect=TOKEN of the result, or force=True")),
    };
    Ok(with!(order, options; ; reason by))
}

pub(crate) fn outcome(py: Python<'_>, outcome: BreakOutcome) -> PyResult<Py<PyAny>> {
    let dict = PyDict::new(py);
    dict.set_item("token", outcome.token.get())?;
    dict.set_item("holder", outcome.holder.as_ref().map(|holder| holder.id.to_string()))?;
    dict.set_item("owner", outcome.holder.as_ref().map(|holder| holder.owner.to_string()))?;
    dict.set_item("pending", outcome.pending.map(|time| time.as_secs_f64()))?;
    dict.set_item("repaired", outcome.repaired)?;
    dict.into_py_any(py)
}
