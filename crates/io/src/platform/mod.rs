//! Platform-specific code. The Unix and Windows modules export the same names.
//!
//! The directory store can't be ported by swapping a few system calls, because it relies on Unix
//! semantics for renaming, linking and deleting files that other processes have open. On Windows,
//! `file://` URLs are rejected and [`DirectoryStore`] is an uninhabited type.

#![cfg_attr(
    not(any(feature = "aws-base", feature = "gcp-base")),
    allow(dead_code, reason = "only the logins of AWS and Google use all of this module")
)]

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub use crate::platform::unix::*;
#[cfg(windows)]
pub use crate::platform::windows::*;
