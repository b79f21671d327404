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

impl OpenError {
    /// Tells whether a failed look for a file proves that there is none. `ENOTDIR` does, and it is
    /// common, because services often have `HOME=/dev/null`. Other errors, such as a denied
    /// permission, do not. If we took those for absence, we would ignore a configuration that
    /// exists, and might lock in another store.
    pub(super) fn of_lookup(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => Self::Absent,
            _ => Self::Unreadable(error),
        }
    }
}
