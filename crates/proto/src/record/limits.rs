//! Limits on the values in a record.
//!
//! These limits are part of the format: readers reject a record that exceeds any of them. Raising
//! one would therefore make new records unreadable to older versions.

use std::time::Duration;

/// The format version that we write, and the newest that we can read.
pub(super) const FORMAT: u64 = 1;

/// The maximum number of past holds in a record's history.
pub const MAX_HISTORY: usize = 16;
/// The maximum number of holders of a semaphore, or readers of a read-write lock.
pub const MAX_HOLDERS: usize = 1024;
/// The maximum length of a ticket's name, in bytes. Name and suffix must fit in a file name.
pub(super) const MAX_TICKET_NAME: usize = 230;
/// The maximum number of permits in a semaphore.
pub const MAX_PERMITS: u32 = 65_536;

/// The maximum length of free-form text, such as a break's reason or author, in bytes.
pub const MAX_TEXT: usize = 1024;
/// The maximum length of a scheduled job's cursor, in bytes.
pub const MAX_CURSOR: usize = 16 * 1024;
/// The maximum size of a result of run-once work, in bytes of compact JSON.
pub(super) const MAX_RESULT_BYTES: usize = 64 * 1024;

/// The minimum TTL of a lease.
pub const MIN_TTL: Duration = Duration::from_secs(1);
/// The maximum TTL of a lease.
pub const MAX_TTL: Duration = Duration::from_hours(24);
/// The minimum retention of a result.
pub const MIN_RETENTION: Duration = Duration::from_secs(1);
/// The maximum retention of a result that isn't kept forever: 100 years.
pub const MAX_RETENTION: Duration = Duration::from_hours(36_525 * 24);

/// The range of fencing tokens, as shown in error messages.
pub(super) const TOKEN_RANGE: &str = "0 to 2^52";
