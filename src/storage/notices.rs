//! Writes and reads the notices of waiters, which only inform operators.

use std::future::ready;
use std::time::Duration;

use futures::TryStreamExt;
use object_store::PutMode;
use object_store::path::Path;

use crate::record::{Notice, key};
use crate::storage::transport::error::RequestError;
use crate::storage::transport::{Transport, uncached};
use crate::storage::version::{Version, last_modified};
use crate::types::error::Result;
use crate::types::time::WallTime;

const CONCURRENT_READS: usize = 16;

/// A notice, and what the store has said about its age.
pub(super) struct FetchedNotice {
    pub(super) notice: Notice,
    pub(super) last_modified: Option<WallTime>,
    /// The store's time, if the response had a trustworthy date.
    pub(super) now: Option<WallTime>,
}

/// Creates the notice at `key`, or replaces its `previous` version. Nobody else writes there, but
/// the policy of a bucket may forbid writes without a condition.
///
/// # Errors
/// The write was not acknowledged. It may have been applied all the same.
pub(super) async fn write(
    transport: &Transport,
    key: &Path,
    previous: Option<Version>,
    notice: &Notice,
    timeout: Duration,
) -> Result<Version> {
    let mode = previous.map_or(PutMode::Create, |version| PutMode::Update(version.into()));
    let attributes = uncached("application/json");
    let written = transport.put(key, notice.encode().into(), mode, attributes, timeout).await;
    written.map_err(|error| error.into_error(key))
}

/// Reads all notices, including those of waiters that have died. Other objects are skipped.
///
/// # Errors
/// The listing or a read has failed.
pub(super) async fn read_all(
    transport: &Transport,
    timeout: Duration,
) -> Result<Vec<FetchedNotice>> {
    let listing = transport.list(&key::notices_root(transport.prefix()));
    let reads = listing.map_ok(move |listed| read(transport, listed.location, timeout));
    reads.try_buffered(CONCURRENT_READS).try_filter_map(|it| ready(Ok(it))).try_collect().await
}

async fn read(
    transport: &Transport,
    key: Path,
    timeout: Duration,
) -> Result<Option<FetchedNotice>> {
    let object = match transport.get_hedged(&key, None, Notice::MAX_BYTES, timeout).await {
        Ok(object) => object,
        // The wait has ended since the listing.
        Err(RequestError::NotFound { .. }) => return Ok(None),
        Err(error) => return Err(error.into_error(&key)),
    };
    let Some(notice) = object.body.as_deref().and_then(Notice::decode) else { return Ok(None) };
    let now = object.now.map(|now| now.at_least);
    Ok(Some(FetchedNotice { notice, last_modified: last_modified(&object.meta), now }))
}
