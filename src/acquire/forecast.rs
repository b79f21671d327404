//! What a waiter expects of the holder and of other waiters, by the record. It affects only when to poll.

use crate::acquire::polling::{Forecast, ObservedRenewal};
use crate::acquire::{Contender, ObservedRecord};
use crate::record::{Record, hold_times};
use crate::runtime::clock::BootTime;

impl Contender {
    /// The forecast, and since when the present holder has been seen.
    pub(super) fn forecast(&self, seen: &ObservedRecord) -> Option<(Forecast, BootTime)> {
        let record = seen.found.as_deref()?;
        // The oldest of several holders.
        let holders = record.holders.iter();
        let holders = holders.filter_map(|lease| Some((seen.observations.since(lease)?, lease)));
        let (since, lease) = holders.min_by_key(|(since, lease)| (*since, lease.id))?;
        let place = record.waiters.iter().position(|ticket| ticket.id == self.id);
        // A ticket object is added behind them.
        let place = place.or_else(|| self.waits_by_object().then_some(record.waiters.len()));
        let ahead = place.map(|place| u32::try_from(place).unwrap_or(u32::MAX));
        let session = lease.watched_session();
        let renewed = match session {
            // Only the next waiter needs to know soon that the holder has died.
            _ if ahead.unwrap_or(0) > 0 => None,
            None => Some((lease, seen)),
            Some(session) => self.sessions.get(&session).and_then(|seen| {
                let seen = seen.as_ref()?;
                Some((seen.found.as_deref()?.holders.first()?, seen))
            }),
        };
        let renewal = renewed.and_then(|(lease, seen)| {
            let (at, next) = (lease.renewed_at, lease.renews_at);
            Some(ObservedRenewal { of: lease.id, at, next, seen: seen.observations.since(lease)? })
        });
        let forecast = Forecast {
            holder: lease.id,
            hold_times: hold_times(&record.history),
            ahead,
            // No other owner can overtake a ticket.
            rivals: if ahead.is_some() { 0 } else { self.rivals(record) },
            renewal,
            session: session.filter(|_| renewal.is_some()),
            round_trip: self.store().round_trip(),
        };
        Some((forecast, since))
    }

    /// How many other processes held the lock lately.
    fn rivals(&self, record: &Record) -> u32 {
        let own = &self.config.owner;
        let past = record.history.iter().map(|tenure| &tenure.owner);
        let mut others: Vec<_> = past
            .chain(record.holders.iter().map(|lease| &lease.owner))
            .map(|owner| (&owner.host, owner.pid))
            .filter(|other| *other != (&own.host, own.pid))
            .collect();
        others.sort_unstable();
        others.dedup();
        u32::try_from(others.len()).unwrap_or(u32::MAX)
    }
}
