//! The results of reads and conditional writes, and the retry policy for those requests.
//!
//! These types are plain data. They're the state machine's input, so the model checker can generate
//! them without a store.

use std::sync::Arc;
use std::time::Duration;

use crate::record::{Record, RecordError, SalvagedFields};
use crate::storage::time::StoreTimeBounds;
use crate::storage::version::Version;
use crate::types::error::Error;
use crate::types::time::{BootTime, WallTime};

/// The result of reading a record. It has one of four forms:
///
/// | the object is | `is_unchanged` | `version` | `record` | `corruption` |
/// | --- | --- | --- | --- | --- |
/// | unchanged | true | | | |
/// | absent | false | | | |
/// | a valid record | false | set | set | |
/// | corrupt | false | set | | set |
#[derive(Clone, Debug, Default)]
pub struct Read {
    /// Whether the object is still at the version that the reader supplied.
    pub is_unchanged: bool,
    /// The record, if the object has changed and is valid.
    pub record: Option<Arc<Record>>,
    /// Why the object isn't a valid record, and whatever fields could be salvaged from it.
    pub corruption: Option<Box<(RecordError, SalvagedFields)>>,
    /// The version of the object that was returned.
    pub version: Option<Version>,
    /// When that version was written, by the store's clock. `None` if the store doesn't report it.
    pub last_modified: Option<WallTime>,
    /// A reading of our monotonic clock, taken after the response arrived.
    pub received: BootTime,
    /// Bounds on the store's time, if the response had a trustworthy date.
    pub now: Option<StoreTimeBounds>,
}

impl Read {
    /// Creates the result for an unchanged record. The reader keeps using its own copy.
    pub fn unchanged(received: BootTime, now: Option<StoreTimeBounds>) -> Self {
        Self { is_unchanged: true, received, now, ..Self::default() }
    }

    /// Creates the result for an object that was never written or has been deleted.
    pub fn absent(received: BootTime, now: Option<StoreTimeBounds>) -> Self {
        Self { received, now, ..Self::default() }
    }
}

/// The outcome of a conditional write. `Found` describes what the store holds after a conflict.
#[derive(Clone, Debug)]
pub enum WriteOutcome<Found = Box<Read>> {
    /// The write was applied, and created this version.
    ///
    /// We can't tell which attempt succeeded, so a lease in this write must be measured from before
    /// the first attempt. If measured from a later attempt, the lease could outlast the time that
    /// contenders wait.
    Applied(Version),
    /// The precondition failed because the object has a different version or is gone, so the write
    /// can no longer be applied. However, it may have been applied earlier and then overwritten.
    Conflict(Found),
    /// The write may have been applied, or may be applied later.
    Unknown(Error),
    /// The write was not applied, and never will be.
    Failed(Error),
}

/// Timeouts and retry limits for one read or write.
#[derive(Clone, Copy, Debug)]
pub struct RetryPolicy {
    /// The timeout of each request.
    pub request: Duration,
    /// No retry starts after this deadline. A request already in flight may finish later.
    pub until: BootTime,
    /// The maximum number of attempts, including the first. A write's read-back counts its attempts
    /// separately.
    pub attempts: u32,
    /// How long after the first failure to keep retrying throttled attempts, even beyond
    /// `attempts`.
    pub throttling_retry_timeout: Duration,
}
