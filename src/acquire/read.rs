//! What a contender knows of a lock's record, and how it reads that.

use object_store::path::Path;

use std::time::Duration;

use crate::acquire::{Contender, Wait, unreadable};
use crate::inspect::lock_info::{LockInfo, time_of};
use crate::lease::cache::RecordCache;
use crate::protocol::expiry::{Observations, StoreTime, contender_wait};
use crate::record::{Kind, Lease, Record};
use crate::runtime::clock::WallTime;
use crate::storage::{Content, Polled, Read, RecordStore, StoreNow, Version};
use crate::types::error::Result;

/// How long a process that has just released a lock leaves it to a waiter that announced itself. A waiter
/// without a ticket polls every 5 s by then.
const GIVE_WAY: Duration = Duration::from_secs(5);

/// What is known of a record.
#[derive(Clone, Debug, Default)]
pub(crate) struct ObservedRecord {
    pub(crate) found: Option<Box<Record>>,
    pub(crate) version: Option<Version>,
    pub(super) last_modified: Option<WallTime>,
    pub(crate) now: Option<StoreNow>,
    pub(crate) observations: Observations,
}

impl ObservedRecord {
    /// What a read of the record at `key` shows. An error calls it `name`.
    ///
    /// # Errors
    /// The record is damaged.
    pub(crate) fn of_read(cache: &RecordCache, name: &str, key: &Path, read: Read) -> Result<Self> {
        let now = read.now;
        match read.content {
            Content::Absent => Ok(Self { now, ..Self::default() }),
            Content::Record { record, version, last_modified } => {
                let observations = cache.seen(key, &record, read.received);
                let (found, version) = (Some(record), Some(version));
                Ok(Self { found, version, last_modified, now, observations })
            }
            Content::Unreadable { error, .. } => Err(unreadable(name, error)),
        }
    }

    /// The evidence of the store-clock rule.
    ///
    /// If no response showed the store's time, it costs requests to ask. They are sent only if the lease has
    /// expired by this machine's wall clock.
    pub(crate) async fn store_time(
        &self,
        store: &RecordStore,
        limit: Duration,
    ) -> Option<StoreTime> {
        let last_modified = self.last_modified?;
        let end = first_end(self.found.as_ref()?, last_modified)?.plus(store.time_margin());
        let now = match self.now {
            Some(now) => now,
            None if store.clock().now().wall < end => return None,
            None => store.ask_time(limit).await?,
        };
        Some(time_of(store, last_modified, now))
    }

    pub(crate) fn info(&self, name: &str) -> LockInfo {
        match &self.found {
            Some(record) => LockInfo::of_record(name, record, self.last_modified, self.now),
            None => LockInfo::absent(name),
        }
    }
}

impl Contender {
    /// The record that this process freed just now, or else the one that the store has. First leaves the lock to a
    /// waiter that announced itself.
    pub(super) async fn first_read(&mut self) -> Result<ObservedRecord> {
        // The name of a session is new, so there is no record.
        if self.target.kind == Kind::Session {
            return Ok(ObservedRecord::default());
        }
        let now = self.clock().now().boot;
        // A call that does not wait returns the present holder.
        let held =
            if self.call.wait == Wait::No { Duration::ZERO } else { self.store().round_trip() };
        let known = self.client().cache.take_released(&self.call.key, now, held);
        // Another kind or limit is an error, which only a read can prove.
        let known = known.filter(|(record, ..)| {
            record.kind == self.target.kind && record.limit == self.target.want.limit
        });
        let Some((record, version, written)) = known else { return self.read().await };
        if record.holders.is_empty() && record.wanted_since.is_some() {
            if self.call.wait != Wait::No {
                self.call.sleep_until(self.call.wait.cut(now.plus(GIVE_WAY))).await?;
            }
            return self.read().await;
        }
        let mut observations = Observations::default();
        observations.note(&record, written);
        let (found, version) = (Some(record), Some(version));
        Ok(ObservedRecord { found, version, observations, ..ObservedRecord::default() })
    }

    /// Reads the lock's record.
    pub(super) async fn read(&mut self) -> Result<ObservedRecord> {
        let read = self.call.read().await?;
        self.observe(read)
    }

    /// Reads the lock's record if it has changed.
    pub(super) async fn poll(&mut self, seen: ObservedRecord) -> Result<ObservedRecord> {
        let Some(version) = &seen.version else { return self.read().await };
        match self.call.poll(version).await? {
            // The store's time of an earlier response may no longer be trusted.
            Polled::Unchanged { now } => Ok(ObservedRecord { now, ..seen }),
            Polled::Changed(read) => self.observe(*read),
        }
    }

    /// Learns from a read of the lock's record what became of this acquisition's writes.
    ///
    /// # Errors
    /// The record is damaged: it counts as held and is left alone (hazard H10).
    pub(super) fn observe(&mut self, read: Read) -> Result<ObservedRecord> {
        let seen = self.observed(&self.call.key, read)?;
        let ticket = seen.found.as_ref().is_some_and(|record| record.ticket(self.id).is_some());
        let lease = seen.found.as_ref().is_some_and(|record| record.lease(self.id).is_some());
        // Every write of this acquisition has then landed, or never will.
        let moved_on = self
            .doubt
            .as_ref()
            .is_none_or(|expected| moved_on(expected.as_ref(), seen.version.as_ref()));
        if ticket {
            self.queued = true;
            if moved_on {
                self.doubt = None;
            }
        } else if !lease && moved_on {
            let ended = seen.found.as_ref().is_some_and(|record| record.tenure(self.id).is_some());
            if self.ticket.is_some() && !self.queued && !ended {
                // Another process may still add the ticket.
                self.doubt = None;
            } else {
                self.renew_identity();
            }
        }
        if let Some(waiting) = self.ticket.as_ref().filter(|_| ticket || lease) {
            waiting.object.on_record();
        }
        Ok(seen)
    }

    /// What a read of any record shows.
    ///
    /// # Errors
    /// The record is damaged.
    pub(super) fn observed(&self, key: &Path, read: Read) -> Result<ObservedRecord> {
        ObservedRecord::of_read(&self.client().cache, &self.target.name, key, read)
    }

    /// Continues under another id if this one was written. Its entry may have been on record, and have been
    /// removed since. Another process may have watched that entry, so it must not come back (hazard H2).
    fn renew_identity(&mut self) {
        if self.first_sent.take().is_some() {
            self.id = self.id.alias(self.store().rng().bits());
            (self.ticket, self.listed) = (None, None);
        }
        self.doubt = None;
        self.queued = false;
    }

    pub(super) fn info(&self, seen: &ObservedRecord) -> Box<LockInfo> {
        Box::new(seen.info(&self.target.name))
    }
}

/// Whether a write that expected the version `expected` can never land any more.
fn moved_on(expected: Option<&Version>, version: Option<&Version>) -> bool {
    match (expected, version) {
        (None, None) => false,
        (Some(expected), Some(version)) => !version.is(expected),
        _ => true,
    }
}

/// When a record lets others in by the store's clock, if that depends on time alone: on a lease, or on the
/// retention of a result.
fn first_end(record: &Record, last_modified: WallTime) -> Option<WallTime> {
    // A lease under a session is renewed in the session's record, so this record's age says nothing.
    let end =
        |lease: &Lease| Some(lease.stamp(last_modified).plus(contender_wait(lease.own_ttl()?)));
    let lease = record.holders.iter().filter_map(end).min();
    lease.or_else(|| Some(last_modified.plus(record.done.as_ref()?.retention?)))
}
