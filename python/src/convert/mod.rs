//! Translates Python's arguments into the library's types, and the library's results and errors
//! into Python's values and exceptions. Nothing here sends a request.

pub(crate) mod breaks;
pub(crate) mod errors;
pub(crate) mod marks;
pub(crate) mod names;
pub(crate) mod once_result;
pub(crate) mod options;
pub(crate) mod pickle;
pub(crate) mod polling;
pub(crate) mod timeout;
pub(crate) mod values;
