//! What differs between Unix and Windows. Both files export the same names.
//!
//! The directory store needs more of the system than a few calls: it relies on how Unix renames,
//! links and deletes files that others have open. On Windows, `file://` is refused, and
//! [`DirectoryStore`] is a type without values.

#![cfg_attr(
    not(any(feature = "aws-base", feature = "gcp-base")),
    allow(dead_code, reason = "only the logins of AWS and Google use all of this module")
)]

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub(crate) use crate::platform::unix::*;
#[cfg(windows)]
pub(crate) use crate::platform::windows::*;
