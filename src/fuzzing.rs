//! Internal functions for the fuzz targets and the replay of their corpus. They are not part of the public
//! API, and may change at any time.

use object_store::path::Path;

use crate::record::{Kind, key};
use crate::runtime::clock::WallTime;
use crate::types::error::Result;

/// The key of the lock called `name` under `prefix`.
///
/// # Errors
/// The name is invalid.
pub fn key_of_name(prefix: &Path, name: &str) -> Result<Path> {
    key::key(prefix, name)
}

/// The name of the lock whose record has this key.
pub fn name_of_key(prefix: &Path, key: &Path) -> Option<String> {
    key::record_name(Kind::Lock, prefix, key)
}

/// The store's time in a response with these headers.
pub fn date_of_answer(headers: &http::HeaderMap) -> Option<WallTime> {
    crate::storage::date_of(headers)
}
