//! The library's rules for names and keys, for `leaselock/_names.py`.

use pyo3::prelude::*;

use crate::failure::{Failure, Outcome};

/// How Python, NumPy and pandas print a missing value, beside `None`, which the library knows.
const MISSING_VALUES: &[&str] = &["nan", "NaT", "<NA>"];

/// Escapes these bytes into a part of a name.
#[pyfunction]
pub(crate) fn escape_bytes(text: &[u8]) -> Outcome<String> {
    Outcome::of(|| Ok(leaselock::escape(text)?))
}

/// Fails if the key seems to be made from a missing value.
#[pyfunction]
pub(crate) fn check_key(key: &str) -> Option<Failure> {
    leaselock::once::check_key(key, MISSING_VALUES).err().map(Failure::from)
}
