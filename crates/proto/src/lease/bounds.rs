//! Range and length checks for options.
//!
//! Each error message includes the option, its value and the violated bound, so that the user can
//! fix it without looking anything up. The `what` parameter is the option's name as it would appear
//! mid-sentence, such as "the TTL".

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::types::error::{Error, ErrorKind, Result};

/// The resolution of durations in a record, and the minimum for most options.
pub const MILLISECOND: Duration = Duration::from_millis(1);

/// Fails if `value` is outside the `allowed` range. The error mentions only the violated bound.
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

/// Fails if `text` is longer than `max_bytes`. The limit is in bytes rather than characters, to
/// match the record format.
pub fn check_length(what: &str, text: Option<&str>, max_bytes: usize) -> Result<()> {
    let bytes = text.map_or(0, str::len);
    if bytes <= max_bytes {
        return Ok(());
    }
    Err(invalid_options(format!("{what} has {bytes} bytes, but may have at most {max_bytes}")))
}

/// Creates an `InvalidOptions` error with this message.
pub fn invalid_options(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidOptions, message)
}
