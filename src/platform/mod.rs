//! What differs between Unix and Windows. Both files export the same names.
//!
//! Two things need more of the system than a few calls, and have no counterpart on Windows:
//!
//! - The directory store relies on how Unix renames, links and deletes files that others have open.
//!   On Windows, `file://` is refused, and [`DirectoryStore`] is a type without values.
//! - Wake-ups between processes rely on Linux's pipes and file locks. They only save time, so
//!   elsewhere waiters poll. `driver/mod.rs` leaves them out on Windows.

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
