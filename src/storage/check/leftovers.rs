//! Removes scratch objects left behind by earlier store checks that were killed, or whose deletes
//! the store throttled.

use std::time::Duration;

use futures::{StreamExt, future, stream};
use leaselock_check::SCRATCH_PREFIX;
use leaselock_io::backend::version::last_modified;
use leaselock_io::time::store_clock;
use leaselock_io::transport::{SCRATCH, Transport};
use object_store::ObjectMeta;

/// Younger objects are kept, since a check may still be running and would fail without them.
pub(super) const MIN_AGE: Duration = Duration::from_hours(1);
/// Maximum number of objects that one call examines. The rest are left for the next call.
const MAX_OBJECTS: usize = 10_000;
const CONCURRENT_DELETIONS: usize = 16;

/// Deletes leftovers on a best-effort basis. Failures are ignored: leftovers are harmless, and
/// locks don't require list or delete permission.
pub(super) async fn remove(transport: &Transport) {
    let listing = transport.list(&transport.scratch_folder()).take(MAX_OBJECTS);
    let scratch_objects: Vec<ObjectMeta> =
        listing.filter_map(|item| future::ready(item.ok().filter(is_of_a_check))).collect().await;
    if scratch_objects.is_empty() {
        return;
    }

    // Don't use the local clock: if it were hours fast, a running check's objects would look old.
    let Ok(now) = store_clock::probe(transport, transport.optional_request_timeout()).await else {
        return;
    };
    let mut leftovers = Vec::new();
    for object in scratch_objects {
        if last_modified(&object).is_some_and(|written| now.at_least.since(written) >= MIN_AGE) {
            leftovers.push(object.location);
        }
    }

    let mut deletions = stream::iter(leftovers)
        .map(
            |key| async move { transport.delete(&key, transport.optional_request_timeout()).await },
        )
        .buffer_unordered(CONCURRENT_DELETIONS);
    // Stop at the first failure. The remaining deletes would probably be denied or throttled too.
    while let Some(Ok(())) = deletions.next().await {}
}

/// Whether `object` is a store check's scratch object.
///
/// It must be directly inside the scratch folder. The subfolders hold tickets, whose keys contain
/// user-chosen lock names and so could match the prefix too.
fn is_of_a_check(object: &ObjectMeta) -> bool {
    let mut parts = object.location.as_ref().rsplit('/');
    parts.next().is_some_and(|name| name.starts_with(SCRATCH_PREFIX))
        && parts.next() == Some(SCRATCH)
}
