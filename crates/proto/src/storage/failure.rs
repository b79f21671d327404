//! Classifies request errors by whether they're worth retrying.

use std::io;

use crate::types::error::{Error, ErrorKind, chain};

/// Attached to an [`Error`] as its detail when the server reports that it's out of space.
#[derive(Debug)]
pub struct StoreFull;

/// Attached to an [`Error`] as its detail when the server is throttling requests.
#[derive(Debug)]
pub struct Throttled;

/// Whether the store throttled the request with 429 or 503, which may clear within about a second.
pub fn is_throttled(error: &Error) -> bool {
    error.detail::<Throttled>().is_some()
}

/// Whether a request failed because the disk or bucket is full, or a quota is used up.
///
/// These errors have the same kind as an outage, but rarely clear on their own, so callers
/// shouldn't wait for them to.
pub fn is_full(error: &Error) -> bool {
    // A directory store reports this as an I/O error in the chain of causes. A server reports it in
    // its response, which the transport converts to `StoreFull`.
    let is_full_disk =
        chain(error).filter_map(|cause| cause.downcast_ref::<io::Error>()).any(|cause| {
            matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        });
    is_full_disk || error.detail::<StoreFull>().is_some()
}

// Defined here because `Error` belongs to a lower layer that knows nothing about stores.
impl Error {
    /// Returns whether the failure may clear on its own, and so is worth retrying after a delay.
    ///
    /// This is true for [`Unavailable`](ErrorKind::Unavailable), unless the disk, bucket or quota
    /// is full, which needs someone to intervene. It's false for a [busy](ErrorKind::Busy) lock,
    /// which isn't a store failure.
    pub fn is_transient(&self) -> bool {
        self.kind() == ErrorKind::Unavailable && !is_full(self)
    }
}
