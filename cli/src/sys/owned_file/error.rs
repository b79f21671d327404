//! The error for a file that we couldn't open, or refused to.

use std::io;

#[derive(Debug)]
pub(crate) enum OpenError {
    /// The file definitely doesn't exist.
    Absent,
    /// The file may exist, so the caller must not treat it as absent.
    Unreadable(io::Error),
    /// Another user may have written the file. The string says how.
    Untrusted(String),
}

impl OpenError {
    /// Classifies a failed file lookup by whether it proves that the file doesn't exist.
    ///
    /// `ENOTDIR` does, and is common because services often have `HOME=/dev/null`. Other errors,
    /// such as permission denied, don't. If we treated those as absence, we would ignore an
    /// existing config file and might lock in the wrong store.
    pub(super) fn of_lookup(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => Self::Absent,
            _ => Self::Unreadable(error),
        }
    }
}
