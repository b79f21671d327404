//! Exposes the library's rules for names and keys to `leaselock/_names.py`.

use leaselock::once::{Written, check_expanded, check_values};
use pyo3::prelude::*;

use crate::failure::{Failure, Outcome};

/// How Python, NumPy and pandas print a missing value. The library already knows about `None`.
const MISSING_VALUES: &[&str] = &["nan", "NaT", "<NA>"];

/// Escapes `text` for use as part of a name.
#[pyfunction]
pub(crate) fn escape_bytes(text: &[u8]) -> Outcome<String> {
    Outcome::of(|| Ok(leaselock::escape(text)?))
}

/// Returns a failure if `key` has a missing value, or `template` has an unexpanded variable.
/// `template` is the key without the values that a decorator filled in.
#[pyfunction]
pub(crate) fn check_key(key: &str, template: &str) -> Option<Failure> {
    let expanded = check_expanded(template, Written::InCode);
    expanded.and_then(|()| check_values(key, MISSING_VALUES)).err().map(Failure::from)
}
