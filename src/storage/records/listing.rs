//! Lists records by name prefix, without reading them.

use std::future::ready;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use leaselock_io::backend::version::last_modified;
use leaselock_io::transport::Transport;
use leaselock_io::transport::retry::OnOutage;
use object_store::ObjectMeta;
use object_store::path::Path;
use proto::types::error::Result;
use proto::types::time::WallTime;

use crate::storage::key;

/// A record as it appears in a listing, which may be arbitrarily out of date (hazard H33).
#[derive(Clone, Debug)]
pub(crate) struct ListedRecord {
    pub(crate) name: String,
    pub(crate) object: ObjectMeta,
}

impl ListedRecord {
    /// Returns the time of the last write by the store's clock, if the listing includes it.
    pub(crate) fn last_modified(&self) -> Option<WallTime> {
        last_modified(&self.object)
    }
}

/// Lists the lock and `once` records whose names start with `prefix`, in no particular order.
///
/// Skips other objects, such as user objects and tickets. The stream ends after the first error.
pub(super) fn list(
    transport: &Transport,
    prefix: &str,
) -> BoxStream<'static, Result<ListedRecord>> {
    // Names are encoded byte by byte, so a prefix of a name maps to a prefix of its key.
    let (folder, start) = prefix.rsplit_once('/').unwrap_or(("", prefix));
    let folder = key::encode(folder);
    if let Err(error) = key::check_unchanged(&folder) {
        return stream::once(ready(Err(error))).boxed();
    }
    let root = transport.prefix().clone();
    let folder: Path = root.parts().chain(folder.parts()).collect();
    let start = key::encode(start);
    let start = start.parts().next().unwrap_or_default();
    let objects = transport.list_matching(&folder, &start, OnOutage::Retry);

    let prefix = prefix.to_owned();
    let records = objects.try_filter_map(move |object| {
        let record = match key::record_name(&root, &object.location) {
            Some(name) if name.starts_with(&prefix) => Some(ListedRecord { name, object }),
            _ => None,
        };
        ready(Ok(record))
    });
    records.boxed()
}
