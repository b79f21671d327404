//! Refuses work after the end of a batch in groups.
//!
//! If reads do not tell the store's time, a worker goes by its own clock. One that is behind would take a
//! pruned record for a new one, and run its items again. But the store dates that worker's acquisition.

use leaselock::clock::WallTime;
use leaselock::{Error, ErrorKind, Result};

use crate::recipes::each::names::NEW_PREFIX_HINT;
use crate::recipes::each::settings::Settings;

/// Fails if the store has dated the last write of `key` after the `end` of the batch.
pub(super) async fn check_date(settings: &Settings, key: &str, end: WallTime) -> Result<()> {
    match settings.store.lock(key).inspect().await?.last_modified {
        Some(time) if WallTime::from(time) >= end => Err(batch_has_ended(&settings.prefix)),
        _ => Ok(()),
    }
}

pub(super) fn batch_has_ended(prefix: &str) -> Error {
    let message = format!("the batch {prefix:?} has ended, because its retention is over");
    Error::new(ErrorKind::InvalidOptions, message).with_hint(NEW_PREFIX_HINT)
}
