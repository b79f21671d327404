//! Types for updates: changes to a record that need no lease, such as a break.
//!
//! An update is a read-modify-write. It goes through the record's machine so that it doesn't race
//! with this process's own renewals and releases (hazard H12).

use std::sync::Arc;

use leaselock_io::runtime::clock::{ClockReading, WallTime};
use proto::machine::Snapshot;
use proto::record::Record;
use proto::types::error::Result;

/// The "modify" step of an update. Given a snapshot, returns the record to write, or `None` to
/// write nothing. Runs while the record is locked, and is called again after each conflict.
pub(super) type Decide = Box<dyn FnMut(&Snapshot, WallTime) -> Result<Option<Record>> + Send>;

/// Maximum number of attempts at an operator's request while the store is unavailable. With
/// backoff, these take at most about ten seconds.
pub(super) const MAX_ATTEMPTS: u32 = 12;

/// The result of an update.
pub(crate) struct Updated {
    /// The record after the update.
    pub(crate) snapshot: Snapshot,
    /// A timestamp taken before the write was sent. `None` if nothing was written.
    pub(crate) sent: Option<ClockReading>,
}

impl Updated {
    /// Returns the written record and a timestamp taken before the write, or `None` if nothing was
    /// written.
    pub(crate) fn written(self) -> Option<(Arc<Record>, ClockReading)> {
        let sent = self.sent?;
        // This `?` is defensive: after a write, the snapshot contains the written record.
        let record = self.snapshot.shared_record()?;
        Some((Arc::clone(record), sent))
    }
}
