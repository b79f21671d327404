//! The two uses of the store's clock: proving that a lease has expired, and choosing the first
//! fencing token of a new record.

use std::time::Duration;

use proto::machine::Snapshot;
use proto::storage::StoreTimeBounds;
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::token::FencingToken;

use crate::storage::RecordStore;

/// Adds the store's time to `snapshot` if it could prove that a lease or a stored result has
/// expired. Otherwise does nothing, since fetching the time may cost requests.
pub(crate) async fn fetch_store_time(
    store: &RecordStore,
    snapshot: &mut Snapshot,
    timeout: Duration,
) {
    // Fetch only if something looks expired, and at most once per snapshot.
    let (now, margin) = (store.clock.now(), store.time().margin());
    if snapshot.needs_store_time(now.wall, margin) || snapshot.has_unconfirmed_expiry(now, margin) {
        snapshot.on_store_time(store.time().fetch(snapshot.store_time(), timeout).await);
    }
}

/// Returns the initial value for a new record's token counter: an upper bound on the store's time,
/// in microseconds. `from_response` is the time from the response that reported the record missing.
///
/// An earlier record with this name may have been deleted, along with its counter. A lock issues
/// fewer than a million tokens per second, so the time is always ahead of that counter, and tokens
/// keep increasing (hazard H9).
///
/// # Errors
/// Fails if the store's time is unknown or outside the range of tokens. We can't fall back to the
/// local clock, because the earlier record may have been created by a host whose clock is ahead of
/// ours.
pub(crate) async fn initial_token(
    store: &RecordStore,
    from_response: Option<StoreTimeBounds>,
    timeout: Duration,
) -> Result<FencingToken> {
    // The response may have no usable time, for example if it came from a cache. If we can't get
    // the store's time any other way without a request, write a probe object and use its
    // Last-Modified time.
    let bounds = match store.time().without_request(from_response, timeout).await {
        Some(bounds) => bounds,
        None => store.time().probe(timeout).await?,
    };

    // Advance the bound by the time since we measured it. An outdated bound could be lower than a
    // token issued in the meantime.
    let elapsed = store.clock.now().boot.since(bounds.at);
    let at_most = bounds.at_most.plus(elapsed);

    match u64::try_from(at_most.micros()).ok().and_then(FencingToken::new) {
        // A counter that started at `LAST` couldn't issue any tokens.
        Some(token) if token < FencingToken::LAST => Ok(token),
        // The time is before 1970, or too large for a token.
        _ => {
            let message = "the store's clock is far off: fencing tokens cannot start from its time";
            Err(Error::new(ErrorKind::UnfitStore, message))
        }
    }
}
