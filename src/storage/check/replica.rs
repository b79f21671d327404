//! Warns if the bucket is a replica of another (hazard H68).
//!
//! Replication is asynchronous, and each bucket evaluates conditional writes independently. If some
//! hosts use the original and others the replica, a lock can have a holder in each bucket, both
//! with the same token. This is only a warning because after a failover the replica is legitimately
//! the only store, yet still contains replicated objects.

use std::sync::atomic::{AtomicBool, Ordering};

use futures::{StreamExt, future};
use leaselock_io::backend::Backend;
use leaselock_io::runtime::log_queue::log_later;
use leaselock_io::transport::{FetchedObject, Transport};
use object_store::ObjectMeta;
use object_store::path::Path;

use crate::storage::check::cache::ALERT_TARGET;
use crate::storage::check::diagnosis::Steps;
use crate::storage::key;

const CONSEQUENCE: &str = "two holders with the same token, if other hosts use the original. To \
     survive the loss of a region, use a quorum of independent buckets. After a failover, follow \
     docs/operate/incidents.md#disaster-recovery-backup-restore-and-failover";

/// Maximum number of objects that a diagnosis lists. The prefix may also hold millions of user
/// objects.
const MAX_LISTED: usize = 1000;
/// Maximum number of records that a diagnosis reads. One isn't enough, since a record last written
/// in this bucket isn't marked as a replica.
const MAX_READ: usize = 16;

/// Watches for replicated records, and warns at most once per store.
#[derive(Debug, Default)]
pub(in crate::storage) struct ReplicaWatch {
    has_warned: AtomicBool,
}

impl ReplicaWatch {
    /// Called with the `record` that a read of `key` returned.
    pub(in crate::storage) fn on_read(&self, key: &Path, record: &FetchedObject) {
        if is_replica(record) && !self.has_warned.swap(true, Ordering::Relaxed) {
            log_later!(
                WARN,
                target: ALERT_TARGET,
                "{key} is a replica from another bucket, which can mean {CONSEQUENCE}"
            );
        }
    }

    /// Samples some records, and adds a warning to `diagnosis` if one is a replica. The check's own
    /// scratch objects are never replicas, so they can't be used. Errors are ignored, since other
    /// steps report them.
    pub(in crate::storage) async fn diagnose(&self, transport: &Transport, diagnosis: &mut Steps) {
        if !diagnosis.is_fit() || !matches!(transport.backend(), Backend::Cloud { .. }) {
            return;
        }
        let began = transport.now();
        let is_record =
            |listed: &ObjectMeta| key::record_name(transport.prefix(), &listed.location).is_some();
        let listing = transport.list(transport.prefix()).take(MAX_LISTED);
        let records = listing.filter_map(|listed| future::ready(listed.ok().filter(is_record)));
        let records: Vec<ObjectMeta> = records.take(MAX_READ).collect().await;

        for ObjectMeta { location, .. } in records {
            let read =
                transport.get(&location, None, 0, transport.optional_request_timeout()).await;
            if read.is_ok_and(|record| is_replica(&record)) {
                let seen = format!("{location} is a replica from another bucket");
                let took = transport.now().since(began);
                diagnosis.add_warning("be the original bucket", seen, CONSEQUENCE, took);
                return;
            }
        }
    }
}

fn is_replica(object: &FetchedObject) -> bool {
    object.response.as_ref().is_some_and(|response| response.is_replica)
}
