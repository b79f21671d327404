//! [`Holds`]: who holds a lock, and for how long they have held it.

use std::cmp::Reverse;
use std::time::{Duration, SystemTime};

use proto::types::error::Result;

use crate::inspect::{HolderInfo, LockInfo, LockState};
use crate::lock::readable::inspect_readable;
use crate::status::judge::{USUAL_SKEW, between, break_suffix, describe_duration};
use crate::store::Store;

/// A lock's record, with only the holders whose leases haven't expired, longest hold first.
pub(super) struct Holds {
    pub(super) info: LockInfo,
    now: SystemTime,
}

impl Holds {
    pub(super) async fn read(store: &Store, name: &str) -> Result<Self> {
        let mut info = inspect_readable(&store.lock(name)).await?;
        let now = store.time_of_read(&info).await?;
        if info.seems_expired(now) {
            info.state = LockState::Expired;
            info.holders.clear();
        }
        // A shared lock stays held while one lease lasts, and keeps its dead holders until a
        // contender needs their place.
        if info.holders.len() > 1 {
            info.holders.retain(|holder| !seems_dead(holder, now));
        }
        info.holders.sort_by_key(|holder| Reverse(held_for(holder, now)));
        Ok(Self { info, now })
    }

    /// Returns the age of the longest hold, or `None` if there is no holder.
    pub(super) fn longest(&self) -> Option<Duration> {
        Some(held_for(self.info.holders.first()?, self.now))
    }

    /// Describes the longest hold, as in `held by ana on web-1 (pid 4444) for 1m 41s: load.py`.
    pub(super) fn describe(&self) -> Option<String> {
        let (holder, others) = self.info.holders.split_first()?;
        let time = describe_duration(held_for(holder, self.now));
        let mut text = format!("held by {} for {time}", holder.owner);
        if let Some(note) = &holder.owner.note {
            text += &format!(": {note}");
        }
        if !others.is_empty() {
            text += &format!(", and by {} more", others.len());
        }
        Some(text + break_suffix(&self.info.holders))
    }
}

/// Returns the age of a hold at `now`, which is a time by the store's clock.
pub(super) fn held_for(holder: &HolderInfo, now: SystemTime) -> Duration {
    match holder.remaining {
        // Measure up to the last renewal by the holder's clock, and from there by the store's.
        // Otherwise a holder whose clock is ahead would hide a long hold.
        Some(remaining) if holder.ticket.is_none() => {
            between(holder.acquired_at, holder.renewed_at) + holder.ttl.saturating_sub(remaining)
        }
        _ => between(holder.acquired_at, now),
    }
}

fn seems_dead(holder: &HolderInfo, now: SystemTime) -> bool {
    match holder.remaining {
        Some(remaining) => remaining.is_zero(),
        // The store doesn't report its time, so we only have the holder's timestamps. Those aren't
        // updated under a ticket.
        None => holder.ticket.is_none() && between(holder.expires_at, now) > USUAL_SKEW,
    }
}
