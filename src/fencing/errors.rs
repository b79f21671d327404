//! Errors for writes that the store refused.
//!
//! Callers need to distinguish two cases:
//!
//! - `Fenced`: a later holder exists, so the caller must stop.
//! - `Conflict`: the object was changed by a writer that doesn't have a larger token.

use object_store::path::Path;
use proto::protocol::fencing::fenced_by;
use proto::types::error::{Error, ErrorKind};
use proto::types::token::FencingToken;

use crate::storage::objects::FencedObject;

/// Builds the error for an object whose token is larger than `ours`, and counts it in the metrics.
pub(super) fn fenced(path: &Path, ours: FencingToken, by_token: FencingToken) -> Error {
    metrics::counter!("leaselock_fenced_total").increment(1);
    let message = format!("{path} was claimed by token {by_token}; token {ours} is too old");
    Error::new(ErrorKind::Fenced, message).with_detail(by_token)
}

/// Builds the error for a refused write to a claimed object. `current` is what the store has in
/// place of the version we claimed.
pub(super) fn refused(path: &Path, ours: FencingToken, current: Option<&FencedObject>) -> Error {
    let Some(object) = current else {
        return conflict(format!("{path} was deleted after it was claimed"));
    };
    match fenced_by(object.fence_metadata.as_ref(), ours) {
        Some(by) => fenced(path, ours, by),
        None => conflict(format!("a writer without a fence changed {path}")),
    }
}

/// Builds the error for a write whose id another program may have erased from the metadata.
///
/// This isn't a `Conflict`, because the store may have applied the original request and refused
/// only a duplicate (hazard H1).
pub(super) fn erased(path: &Path) -> Error {
    let message = format!(
        "another program has overwritten or deleted {path}, so it is unknown whether this write was \
         applied before that"
    );
    Error::new(ErrorKind::Unconfirmed, message).with_hint(
        "read or claim the object again before you repeat the change, and find the other program: \
         all writers of the object must use leaselock",
    )
}

pub(super) fn conflict(message: String) -> Error {
    Error::new(ErrorKind::Conflict, message)
}
