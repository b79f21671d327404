//! Finds the locks that somebody waits for, without reading all the others.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use proto::types::error::{Error, ErrorKind, Result};

use crate::driver::list;
use crate::inspect::LockInfo;
use crate::storage::key;
use crate::storage::key::OwnObject;
use crate::storage::{OnOutage, RecordStore};

const CONCURRENT_READS: usize = 16;

/// Reads the records below `prefix` whose queues have tickets, and keeps those that have waiters. A
/// ticket may also be that of a holder.
pub(crate) async fn find(store: Arc<RecordStore>, prefix: String) -> Result<Vec<LockInfo>> {
    let mut queued = BTreeMap::new();
    let mut tickets = store.list(&key::queues_root(&store.prefix));
    while let Some(listed) = tickets.try_next().await.map_err(explain_denial)? {
        if let Some(OwnObject::Ticket { lock, .. }) =
            key::own_object(&store.prefix, &listed.location)
            && let Some(name) = key::record_name(&store.prefix, &lock)
            && name.starts_with(&prefix)
        {
            queued.insert(name, lock);
        }
    }

    let reads = stream::iter(queued)
        .map(|(name, key)| list::read(Arc::clone(&store), name, key, OnOutage::Retry));
    let locks = reads.buffered(CONCURRENT_READS);
    locks.try_filter(|lock| ready(!lock.waiters.is_empty())).try_collect().await
}

/// Going on without the tickets would report that nobody waits.
fn explain_denial(error: Error) -> Error {
    if error.kind() != ErrorKind::PermissionDenied {
        return error;
    }
    error.with_hint("allow listing and reading below `.leaselock/queue/`")
}
