//! [`LeaseGrant`]: a lease as plain data.
//!
//! A grant can be copied by serializing it, and two copies would both hold the lock. To notice
//! that, it tracks the count of renewals in its entry. Any count from the last one that the store
//! has acknowledged to the last one that we have attempted can be ours. Another count means that a
//! *clone* renews the same entry (hazard H22).

use std::fmt;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::fencing::{Fence, Objects};
use crate::lease::guard::lost;
use crate::lease::options::LockOptions;
use crate::lease::state::{LossReason, Overdue};
use crate::primitives::detached::entry_lost_error;
use crate::protocol::expiry::{holder_validity, remaining};
use crate::protocol::lock::{EntryLost, OwnEntry, confirm};
use crate::record::{Explanation, HolderEntry, Record};
use crate::runtime::clock::ClockReading;
use crate::runtime::mutex::Mutex;
use crate::types::error::Result;
use crate::types::holder::{HolderId, Owner};
use crate::types::token::FencingToken;

/// A lease, as data that serde can store. Tasks share it by reference or in an `Arc`: no call waits
/// for another.
///
/// Store it after each renewal, and restore it once. Call [`confirm`](crate::lease_store::LeaseStore::confirm)
/// before you trust a restored lease: it may have been released since. Of two copies, one is lost
/// at its next renewal. Until then, both hold the lock.
///
/// The stored data does not say who holds the lease, because another job may restore it. Name that
/// job with [`owner`](Self::owner). Its first `confirm` or `renew` then puts it in the record in
/// place of the former holder, whose end could otherwise be taken for the end of the lease.
#[derive(Serialize, Deserialize)]
pub struct LeaseGrant {
    name: String,
    holder: HolderId,
    token: FencingToken,
    ttl: Duration,
    state: Mutex<GrantState>,
    /// Only the owner and the note are used.
    #[serde(skip)]
    options: LockOptions,
}

impl fmt::Debug for LeaseGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseGrant")
            .field("name", &self.name)
            .field("token", &self.token.get())
            .finish_non_exhaustive()
    }
}

/// What changes during a lease. Users store this, so the names of the fields are a format.
#[derive(Debug, Serialize, Deserialize)]
struct GrantState {
    /// The largest count of renewals that the store has acknowledged.
    confirmed: u64,
    /// A timestamp from before that write was sent. The lease is measured from it.
    sent: ClockReading,
    /// The largest count that may have been applied.
    attempted: u64,
    /// Whether a release has begun.
    is_released: bool,
    /// Set for good once the record has shown that the entry is not ours.
    loss: Option<LossReason>,
    /// What the release has to say about the work, if that did not end well.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    explanation: Option<Explanation>,
    /// Set from when the clocks show that the lease has expired, until a late renewal undoes that.
    /// It is not stored, because a restored lease has to be confirmed anyway.
    #[serde(skip)]
    overdue: Option<Overdue>,
}

impl LeaseGrant {
    /// The lease of `entry`, which a write sent after `sent` has put into the record.
    pub(super) fn new(name: String, entry: &HolderEntry, sent: ClockReading) -> Self {
        let HolderEntry { id, token, ttl, renewals, .. } = *entry;
        let state = GrantState {
            confirmed: renewals,
            sent,
            attempted: renewals,
            is_released: false,
            loss: None,
            explanation: None,
            overdue: None,
        };
        let options = LockOptions {
            owner: Some(entry.owner.label.clone()),
            note: entry.owner.note.clone(),
            ..LockOptions::default()
        };
        Self { name, holder: id, token, ttl, state: Mutex::new(state), options }
    }

    /// A label for the record: see [`LockOptions::owner`].
    #[must_use = "it returns the changed value"]
    pub fn owner(mut self, label: impl Into<String>) -> Self {
        self.options.owner = Some(label.into());
        self
    }

    /// Free text for the record: see [`LockOptions::note`].
    #[must_use = "it returns the changed value"]
    pub fn note(mut self, text: impl Into<String>) -> Self {
        self.options.note = Some(text.into());
        self
    }

    /// The lock's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The id of the acquisition.
    pub fn holder(&self) -> HolderId {
        self.holder
    }

    /// The fencing token. Renewals keep it.
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// For how long the lock is still held at [`now`](crate::lease_store::LeaseStore::now): at most 0.9 × TTL,
    /// measured from before the last confirmed write. Zero means that another process may hold it.
    /// It then stays zero until a renewal succeeds, even if the wall clock is set back.
    ///
    /// After a move to another host or a restart of this one, renew the lease first: the clocks
    /// differ.
    pub fn remaining(&self, now: ClockReading) -> Duration {
        let mut state = self.state.lock();
        if state.is_released || state.loss.is_some() {
            return Duration::ZERO;
        }

        let left = remaining(self.ttl, state.sent, now);
        match &mut state.overdue {
            // The caller chooses `now`, and may ask about a time before the expiry.
            Some(overdue) if now.boot >= overdue.since() => {
                overdue.on_clocks_read(now);
                return Duration::ZERO;
            }
            _ if left.is_zero() => state.overdue = Some(Overdue::new(now)),
            _ => {}
        }
        left
    }

    /// The time until the next renewal is due: a third of the TTL after the last one.
    pub fn renew_in(&self, now: ClockReading) -> Duration {
        (self.ttl / 3).saturating_sub(now.since(self.state.lock().sent))
    }

    /// The end of the lease by this host's wall clock, for people. Decide by
    /// [`remaining`](Self::remaining).
    pub fn deadline(&self) -> SystemTime {
        self.state.lock().sent.wall.plus(holder_validity(self.ttl)).into()
    }

    /// Writes [`objects`](crate::lease_store::LeaseStore::objects) with this token: see
    /// [`fencing`](crate::fencing). Only the store checks these claims and writes. It refuses them
    /// once a later holder has claimed the object.
    pub fn fence(&self, objects: &Objects) -> Fence {
        Fence::new(objects.clone(), self.token, None)
    }

    /// Makes the [release](crate::lease_store::LeaseStore::release) say that the work has failed: see
    /// [`LockGuard::mark_failed`](crate::LockGuard::mark_failed).
    pub fn mark_failed(&self, reason: impl Into<String>) {
        self.state.lock().explanation = Some(Explanation::failed(reason));
    }

    /// As [`mark_failed`](Self::mark_failed), for work that was stopped before its end.
    pub fn mark_interrupted(&self, reason: impl Into<String>) {
        self.state.lock().explanation = Some(Explanation::interrupted(reason));
    }

    pub(super) fn explanation(&self) -> Option<Explanation> {
        self.state.lock().explanation.clone()
    }

    pub(super) fn ttl(&self) -> Duration {
        self.ttl
    }

    /// How the record has to describe the holder: this process, with the owner and the note of this
    /// grant.
    pub(super) fn description(&self) -> Result<Owner> {
        Ok(self.options.check()?.owner)
    }

    pub(super) fn is_released(&self) -> bool {
        self.state.lock().is_released
    }

    pub(super) fn loss(&self) -> Option<LossReason> {
        self.state.lock().loss.clone()
    }

    pub(super) fn confirmed_renewals(&self) -> u64 {
        self.state.lock().confirmed
    }

    /// Refuses a lease that was lost or released. One that has merely expired passes.
    pub(super) fn check(&self) -> Result<()> {
        match &*self.state.lock() {
            GrantState { loss: Some(reason), .. } => Err(lost(reason)),
            GrantState { is_released: true, .. } => Err(entry_lost_error(EntryLost::Released)),
            _ => Ok(()),
        }
    }

    /// Ends the lease for its user, before the release is written.
    pub(super) fn begin_release(&self) {
        self.state.lock().is_released = true;
    }

    pub(super) fn on_record_deleted(&self) {
        self.state.lock().loss.get_or_insert(LossReason::RecordDeleted);
    }

    /// Compares the lease with `record`, and marks it as lost if the entry is no longer ours.
    /// Returns the entry that a renewal or release has to expect.
    ///
    /// `confirmed_before` is [`confirmed_renewals`](Self::confirmed_renewals) from before `record`
    /// was requested. Another task may have renewed the lease since, and by the current count, the
    /// older record would look like a clone's.
    pub(super) fn on_record_read(&self, record: &Record, confirmed_before: u64) -> OwnEntry {
        let mut state = self.state.lock();

        // A count that can be ours stays as it is. Any other is changed, and then fails to match.
        let mut own = OwnEntry::from_record(record, self.holder);
        own.renewals = own.renewals.max(confirmed_before).min(state.attempted);

        match confirm(record, own) {
            Ok(_) => {}
            // An earlier attempt of our own release was applied.
            Err(EntryLost::Released) if state.is_released => {}
            Err(reason) => {
                state.loss.get_or_insert(reason.into());
            }
        }
        own
    }

    /// Notes a write with this count of renewals, before it is sent. If its response is lost, the
    /// count must not look like a clone's.
    pub(super) fn on_write_sent(&self, renewals: u64) {
        let mut state = self.state.lock();
        state.attempted = state.attempted.max(renewals);
    }

    /// Extends the lease by a write that was sent after `sent`, and is acknowledged `now`.
    pub(super) fn on_write_applied(&self, renewals: u64, sent: ClockReading, now: ClockReading) {
        let mut state = self.state.lock();

        // The responses to concurrent renewals can arrive in any order, and an older one must not
        // move the lease back. A release leaves no entry, so its count is zero.
        if renewals > state.confirmed {
            state.confirmed = renewals;
            state.sent = sent;
            if let Some(overdue) = &mut state.overdue
                && overdue.on_renewed(sent, self.ttl, now)
            {
                state.overdue = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Kind;
    use crate::runtime::clock::{BootTime, WallTime};

    fn at(seconds: u64) -> ClockReading {
        let elapsed = Duration::from_secs(seconds);
        ClockReading { boot: BootTime::new(elapsed), wall: WallTime::from_micros(0).plus(elapsed) }
    }

    /// A record whose entry has a TTL of 30 s and this many renewals.
    fn record(renewals: u64) -> Record {
        let id = HolderId::from_random(1);
        let token = FencingToken::ZERO.next();
        let mut entry =
            HolderEntry::acquired(id, token, Duration::from_secs(30), at(0).wall, Owner::default());
        entry.renewals = renewals;
        let mut record = Record::free(Kind::Lock, 1, token);
        record.holders.push(entry);
        record
    }

    fn grant() -> LeaseGrant {
        LeaseGrant::new("x".to_owned(), &record(0).holders[0], at(0))
    }

    #[test]
    fn renewal_whose_response_was_lost_is_recognised() {
        let lease = grant();
        lease.on_write_sent(1);
        lease.on_record_read(&record(1), 0);
        assert_eq!(lease.loss(), None);
    }

    #[test]
    fn renewal_that_we_never_sent_is_a_clones() {
        let lease = grant();
        lease.on_record_read(&record(1), 0);
        assert_eq!(lease.loss(), Some(LossReason::Cloned));
        assert_eq!(lease.remaining(at(1)), Duration::ZERO);
    }

    #[test]
    fn late_response_does_not_move_the_lease_back() {
        let lease = grant();
        lease.on_write_applied(2, at(20), at(20));
        lease.on_write_applied(1, at(10), at(20));
        assert_eq!(lease.remaining(at(20)), Duration::from_secs(27));
    }
}
