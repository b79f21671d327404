//! Finds the locks that have waiters by listing the queues, so that other locks needn't be read.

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

/// Returns the locks under `prefix` that have waiters.
///
/// Each lock with a ticket in its queue is read to confirm this, because a ticket can also belong
/// to a holder.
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

/// Adds a hint to a permission error from listing the queues. We can't ignore the error, because
/// without the tickets we would report that nobody is waiting.
fn explain_denial(error: Error) -> Error {
    if error.kind() != ErrorKind::PermissionDenied {
        return error;
    }
    error.with_hint("allow listing and reading below `.leaselock/queue/`")
}
