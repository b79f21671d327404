//! The types for updates: changes of a record that need no lease, such as a break.
//!
//! An update is a read-modify-write. It goes through the record's machine, so that it does not race
//! with the renewals and releases of this process (hazard H12).

use std::sync::Arc;

use proto::machine::Snapshot;
use proto::record::Record;
use proto::types::error::Result;

use crate::runtime::clock::{ClockReading, WallTime};

/// The "modify" of an update: returns the record to write over a snapshot, or `None` to write
/// nothing. It is called again after each conflict, and runs while the record is locked.
pub(super) type Decide = Box<dyn FnMut(&Snapshot, WallTime) -> Result<Option<Record>> + Send>;

/// How often an operator's request is tried while the store is unavailable. With the backoff between
/// the attempts, that takes about ten seconds at most.
pub(super) const MAX_ATTEMPTS: u32 = 12;

/// The result of an update.
pub(crate) struct Updated {
    /// The record afterwards.
    pub(crate) snapshot: Snapshot,
    /// A timestamp from before the write was sent. `None` if the update has written nothing.
    pub(crate) sent: Option<ClockReading>,
}

impl Updated {
    /// The record that the update has written, if any, and a timestamp from before that write.
    pub(crate) fn written(self) -> Option<(Arc<Record>, ClockReading)> {
        let sent = self.sent?;
        // After a write the snapshot is the written record, so this `?` is merely defensive.
        let record = self.snapshot.shared_record()?;
        Some((Arc::clone(record), sent))
    }
}
