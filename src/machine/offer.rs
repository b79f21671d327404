//! What one process leaves to the next process of its host. Only the opt-in hand-off between
//! processes uses this.
//!
//! These types are written to a file that other processes read, so a change of their fields needs a
//! new format number in `driver/host`.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::protocol::admission::handoff::HandoffBatch;
use crate::record::Record;
use crate::storage::Version;
use crate::types::time::{BootTime, ClockReading};

/// The latest record, and perhaps its lease, as one process offers them to the next.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HandoffOffer {
    /// The record. Most hand-offs leave it unchanged, so the driver saves it separately.
    #[serde(skip)]
    pub record: Option<Arc<Record>>,
    /// The version of that record.
    pub version: Version,
    /// When the offer was made.
    pub at: BootTime,
    /// The lease of the record's holder. Without one, the offer only saves the next process a read.
    pub lease: Option<OfferedLease>,
    /// Until then the processes of this host leave the lock to other hosts.
    pub not_before: BootTime,
    /// How many fencing tokens the next acquisition should reserve.
    pub tokens: u64,
}

/// A lease between two guards.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct OfferedLease {
    /// The time from which the lease's validity is measured. A hand-off does not extend it.
    pub sent: ClockReading,
    /// The hand-offs so far. Its last token is the one for the next guard.
    pub batch: HandoffBatch,
}
