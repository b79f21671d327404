//! Checks that an option is within its bounds.
//!
//! Each error names the option, its value and the bound, so that a user can correct it without
//! looking anything up. `what` is the option's name within a sentence, such as "the TTL".

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::types::error::{Error, ErrorKind, Result};

/// The resolution of durations in a record, and the shortest value of most options.
pub const MILLISECOND: Duration = Duration::from_millis(1);

/// Fails unless the duration `value` is in the `allowed` range. The error names only the bound that
/// it violates.
pub fn check_duration(
    what: &str,
    value: Duration,
    allowed: RangeInclusive<Duration>,
) -> Result<()> {
    if allowed.contains(&value) {
        return Ok(());
    }

    let bound = if value < *allowed.start() {
        format!("at least {:?}", allowed.start())
    } else {
        format!("at most {:?}", allowed.end())
    };
    Err(invalid_options(format!("{what} is {value:?}, but must be {bound}")))
}

/// Fails if `text` is given and has more than `max_bytes` bytes. We count bytes and not characters,
/// because the format of a record does.
pub fn check_length(what: &str, text: Option<&str>, max_bytes: usize) -> Result<()> {
    let bytes = text.map_or(0, str::len);
    if bytes <= max_bytes {
        return Ok(());
    }
    Err(invalid_options(format!("{what} has {bytes} bytes, but may have at most {max_bytes}")))
}

/// The error for an option that cannot work.
pub fn invalid_options(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidOptions, message)
}
