//! Converts the result of work that runs once to and from the JSON in its record.
//!
//! The first caller gets the value that the work returned, and later callers get what comes back
//! from the record. If the two differed, a program would behave differently on a retry. So we store
//! a result only after we have tried the way back, and found it the same. The options `encode`
//! and `decode` are the program's own conversions for types that JSON lacks.
//!
//! Few programs need the result of a scheduled job. So if that cannot be stored, the job succeeds all
//! the same, and the later callers of its period get `None`.

use leaselock::inspect::Completed;
use pyo3::exceptions::{PyException, PyRecursionError, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::IntoPyDict;

use crate::convert::options::Options;
use crate::convert::{errors, values};
use crate::interpreter::imports::import;

/// Returns the JSON text to record for `result`.
///
/// # Errors
/// Later callers would not get an equal value. For example, JSON has no `Decimal`, and turns a
/// tuple into a list. An exception of `encode` or `decode` is passed on.
pub(crate) fn encode(result: &Bound<'_, PyAny>, options: &Options) -> PyResult<String> {
    let py = result.py();
    let written = match options.python_object(py, "encode")? {
        Some(encode) => values::to_json(&encode.call1((result,))?)?,
        None => values::to_json(result)?,
    };

    let restored = decode(py, &written, options)?;
    match options.python_object(py, "encode")? {
        Some(encode) => check_conversions(&encode, result, &restored, &written)?,
        None if restored.eq(result)? => {}
        None => {
            return Err(PyValueError::new_err(
                "it would not come back equal; for example, JSON turns tuples into lists, and \
                 keys into text",
            ));
        }
    }
    Ok(written)
}

/// Whether this error of [`encode`] only says that the result cannot be stored. Any other may be
/// Ctrl-C, or the exception with which another thread cancels this one, and must reach the program.
///
/// The program's own conversions can refuse a result with any `Exception`. So with the option
/// `encode`, we recognise a cancellation only if it is no `Exception`, as with `KeyboardInterrupt`.
pub(crate) fn is_about_result(py: Python<'_>, error: &PyErr, options: &Options) -> PyResult<bool> {
    if options.python_object(py, "encode")?.is_some() {
        return Ok(error.is_instance_of::<PyException>(py));
    }
    Ok(error.is_instance_of::<PyTypeError>(py)
        || error.is_instance_of::<PyValueError>(py)
        || error.is_instance_of::<PyRecursionError>(py))
}

/// Warns if [`encode`] has refused the `result` of a scheduled job, and that looks like a mistake.
pub(crate) fn warn_of_mistake(
    key: &str,
    result: &Bound<'_, PyAny>,
    error: &PyErr,
    options: &Options,
) -> PyResult<()> {
    let py = result.py();
    // Being callable is not enough, since a trained model or a response of Flask is that too.
    let is_function = import(py, "inspect")?.call_method1("isroutine", (result,))?.is_truthy()?
        || result.is_instance(&import(py, "functools")?.getattr("partial")?)?;

    let mistake = if is_function {
        "it has returned a function: are the parentheses of a call missing?".to_owned()
    } else if options.python_object(py, "encode")?.is_some() {
        format!("encode or decode has failed, so its result is not stored: {error}")
    } else {
        return Ok(());
    };

    // A filter could turn a `RuntimeWarning` into an error, and a script may exit before our log
    // thread has had its turn. So we call the logger ourselves.
    let logger = import(py, "logging")?.call_method1("getLogger", ("leaselock",))?;
    logger.call_method1("warning", (format!("{key}: the job counts as done, but {mistake}"),))?;
    Ok(())
}

/// Checks that the program's `decode` has undone its `encode`, which made `written` of `result`.
///
/// `==` alone cannot tell. Many classes, such as Django's responses, compare by identity, and so
/// does a list or a dataclass that contains one. So it is enough that `restored` is encoded as the
/// result was, unless it has changed its class, as from a `Decimal` to a float.
fn check_conversions(
    encode: &Bound<'_, PyAny>,
    result: &Bound<'_, PyAny>,
    restored: &Bound<'_, PyAny>,
    written: &str,
) -> PyResult<()> {
    let py = result.py();
    let class = result.get_type();
    let compares_by_identity =
        class.getattr("__eq__")?.is(py.get_type::<PyAny>().getattr("__eq__")?);

    if restored.get_type().is(&class) || compares_by_identity {
        let written_again = values::to_json(&encode.call1((restored,))?)?;
        if canonical_json(py, &written_again)?.eq(canonical_json(py, written)?)? {
            return Ok(());
        }
    }
    if restored.eq(result)? {
        return Ok(());
    }
    Err(PyValueError::new_err(format!(
        "decode does not undo encode: it turns this {} into a different {}",
        class.name()?,
        restored.get_type().name()?
    )))
}

/// The dict that `Once.start` returns for work that has run before.
///
/// # Errors
/// `ResultMissing` if the record has only the success, or the exception of `decode`.
pub(crate) fn completed_to_dict(
    py: Python<'_>,
    key: &str,
    completed: &Completed,
    options: &Options,
) -> PyResult<Py<PyAny>> {
    let result = completed.require_result(key).map_err(errors::from_library)?;

    let dict = values::to_python(py, completed)?;
    dict.bind(py).set_item("result", decode(py, &result.to_json(), options)?)?;
    Ok(dict)
}

/// The value that a later caller gets if the record holds `json`.
fn decode<'py>(py: Python<'py>, json: &str, options: &Options) -> PyResult<Bound<'py, PyAny>> {
    let plain = values::from_json(py, json)?.into_bound(py);
    match options.python_object(py, "decode")? {
        Some(decode) => decode.call1((plain,)),
        None => Ok(plain),
    }
}

/// Lets Python write `json` again, so that the order of keys no longer matters.
fn canonical_json<'py>(py: Python<'py>, json: &str) -> PyResult<Bound<'py, PyAny>> {
    let keywords = [("sort_keys", true)].into_py_dict(py)?;
    import(py, "json")?.call_method("dumps", (values::from_json(py, json)?,), Some(&keywords))
}
