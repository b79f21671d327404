//! The bounds of the values in a record.
//!
//! They are part of the format: a reader refuses a record that exceeds one of them. Raising a bound
//! would therefore make new records unreadable for processes of an older version.

use std::time::Duration;

/// The version of the format that we write, and the newest that we can read.
pub(super) const FORMAT: u64 = 1;

/// The number of past holds that a record remembers.
pub const MAX_HISTORY: usize = 16;
/// The largest number of holders of a semaphore, or of readers of a read-write lock.
pub const MAX_HOLDERS: usize = 1024;
/// The longest name of a ticket, in bytes. With its suffix, it has to fit into a file name.
pub(super) const MAX_TICKET_NAME: usize = 230;
/// The largest number of permits of a semaphore.
pub const MAX_PERMITS: u32 = 65_536;

/// The longest free text in bytes, such as the reason of a break or its author.
pub const MAX_TEXT: usize = 1024;
/// The largest result of work that runs once, in bytes of compact JSON.
pub(super) const MAX_RESULT_BYTES: usize = 64 * 1024;

/// The shortest TTL of a lease.
pub const MIN_TTL: Duration = Duration::from_secs(1);
/// The longest TTL of a lease.
pub const MAX_TTL: Duration = Duration::from_secs(24 * 60 * 60);
/// The shortest retention of a result.
pub const MIN_RETENTION: Duration = Duration::from_secs(1);
/// The longest retention of a result that is not kept forever: a hundred years.
pub const MAX_RETENTION: Duration = Duration::from_secs(36_525 * 24 * 60 * 60);

/// The range of fencing tokens, as error messages show it.
pub(super) const TOKEN_RANGE: &str = "0 to 2^52";
