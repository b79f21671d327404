//! Decides how long an election's candidate leaves the lock to others after a bad term.
//!
//! A former leader knows at once that its term has ended, whereas a standby finds out at its next
//! poll. Without a pause, a leader whose work always fails would win every term.
//!
//! The decision is based on the record, because a failure often ends the process, and its
//! replacement has no other memory. A candidate recognises its terms by their host and label, so
//! their times are by this host's clock. A mistake only changes who is likely to win next.

use std::time::Duration;

use leaselock_io::runtime::clock::WallTime;
use proto::lease::LeaseConfig;
use proto::protocol::expiry::takeover_delay;
use proto::record::{EndReason, Record};
use proto::types::holder::Owner;

/// Returns how long the candidate with `config` must wait before it contends for `record`. After
/// a bad term, the standbys get a `head_start` from when the lock is free.
pub(super) fn pause_before_campaign(
    record: &Record,
    config: &LeaseConfig,
    head_start: Duration,
    now: WallTime,
) -> Duration {
    let is_own =
        |owner: &Owner| owner.host == config.owner.host && owner.label == config.owner.label;

    // A lease that reached `max_hold` isn't released. The lock is free once its entry has expired.
    if let Some(entry) = record.holders.first() {
        let is_over = config.max_hold.is_some_and(|max| now.since(entry.acquired_at) >= max);
        if !is_own(&entry.owner) || !is_over {
            return Duration::ZERO;
        }
        let pause = takeover_delay(entry.ttl) + head_start;
        return pause.saturating_sub(now.since(entry.renewed_at));
    }

    match record.previous() {
        Some(term) if term.ended == EndReason::Failed && is_own(&term.owner) => {
            head_start.saturating_sub(now.since(term.to))
        }
        _ => Duration::ZERO,
    }
}
