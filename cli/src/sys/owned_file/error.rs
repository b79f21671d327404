//! Why a file was not opened.

use std::io;

#[derive(Debug)]
pub(crate) enum OpenError {
    /// There certainly is no such file.
    Absent,
    /// There may be one, so the caller must not carry on as if there were none.
    Unreadable(io::Error),
    /// Another user may have written the file. The text says how.
    Untrusted(String),
}
