//! The types for updates: changes of a record that need no lease, such as a break.
//!
//! An update is a read-modify-write. It goes through the record's machine, so that it does not race
//! with the renewals and releases of this process (hazard H12).

use std::sync::Arc;

use crate::lease::options::{DEFAULT_REQUEST_TIMEOUT, DEFAULT_TTL};
use crate::machine::{Snapshot, Update};
use crate::record::Record;
use crate::runtime::clock::{ClockReading, WallTime};
use crate::types::error::Result;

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

impl Update {
    /// Generous timeouts, for an update that has no lease's deadline to meet.
    pub(crate) const DEFAULT: Self = Self {
        needs_fresh_read: true,
        expect_present: false,
        may_take_priority: true,
        request_timeout: DEFAULT_REQUEST_TIMEOUT,
        total_timeout: DEFAULT_TTL,
    };
}
