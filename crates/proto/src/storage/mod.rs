//! A store's responses, as plain data. The main library sends the requests.

mod failure;
mod outcome;
mod time;
mod version;

use std::time::Duration;

pub use failure::{StoreFull, Throttled, is_full, is_throttled};
pub use outcome::{Read, RetryPolicy, WriteOutcome};
pub use time::{StoreTimeBounds, max_drift};
pub use version::Version;

/// The time budgeted for one request. This is both the initial and the minimum request timeout, and
/// applies as long as responses take less than a third of it.
///
/// The value is a trade-off. A shorter timeout would abandon requests that were merely slow, and an
/// abandoned write costs a read-back. A longer one would be slower to detect a lost request.
pub const USUAL_REQUEST: Duration = Duration::from_secs(5);
