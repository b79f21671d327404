//! The two uses of the store's clock: to prove that a lease has expired, and to choose the first
//! fencing token of a new record.

use std::time::Duration;

use proto::machine::Snapshot;
use proto::storage::StoreTimeBounds;
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::token::FencingToken;

use crate::storage::RecordStore;

/// Adds the store's time to `snapshot`. That may cost requests, so we only do it if the time could
/// prove that a lease or a stored result has expired.
pub(crate) async fn fetch_store_time(
    store: &RecordStore,
    snapshot: &mut Snapshot,
    timeout: Duration,
) {
    // This is true if something looks expired by our own wall clock, and we have not yet asked for
    // the store's time for this snapshot.
    if snapshot.needs_store_time(store.clock.now().wall, store.time_margin()) {
        snapshot.on_store_time(store.fetch_time(timeout).await);
    }
}

/// The token from which the counter of a new record starts: an upper bound of the store's time in
/// microseconds. `from_response` is the time in the response that found no record.
///
/// The record may have existed before and have been deleted together with its counter. A lock
/// issues fewer than a million tokens a second, so the time has outrun that counter, and tokens
/// keep rising (hazard H9).
///
/// # Errors
/// The store's time is unknown, or outside the range of tokens. Our own clock is no substitute,
/// because the earlier record may have been created by a host whose clock is ahead of ours.
pub(crate) async fn initial_token(
    store: &RecordStore,
    from_response: Option<StoreTimeBounds>,
    timeout: Duration,
) -> Result<FencingToken> {
    // A response may have no valid time, for example if it comes from a cache. Unless we can tell
    // the store's time without a request, we then write a probe object, whose Last-Modified time is
    // valid.
    let bounds = match store.time_without_request(from_response, timeout).await {
        Some(bounds) => bounds,
        None => store.probe_time(timeout).await?,
    };

    // The store's clock has moved on since we measured it, and the bound has to hold now. An older
    // one could be below a token that was issued since.
    let elapsed = store.clock.now().boot.since(bounds.at);
    let at_most = bounds.at_most.plus(elapsed);

    match u64::try_from(at_most.micros()).ok().and_then(FencingToken::new) {
        // A counter that starts at the last token could not issue any.
        Some(token) if token < FencingToken::LAST => Ok(token),
        // The time is before 1970, or too large for a token.
        _ => {
            let message = "the store's clock is far off: fencing tokens cannot start from its time";
            Err(Error::new(ErrorKind::UnfitStore, message))
        }
    }
}
