//! The request for a plain lease, and the lease.

use std::fmt;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::fencing::{Fence, Objects};
use crate::lease::guard::lost;
use crate::lease::options::LockOptions;
use crate::lease::state::LossReason;
use crate::primitives::detached::ended;
use crate::primitives::methods::{common_setters, setters};
use crate::protocol::expiry::{holder_validity, remaining};
use crate::protocol::lock::{EntryLost, OwnEntry, confirm};
use crate::record::{HolderEntry, Mode, Payload, Record};
use crate::runtime::clock::ClockReading;
use crate::runtime::mutex::Mutex;
use crate::types::error::Result;
use crate::types::holder::{HolderId, Owner};
use crate::types::token::FencingToken;

/// The options of one [acquisition](crate::LeaseStore::acquire).
#[derive(Clone)]
pub struct LeaseRequest {
    pub(super) name: String,
    /// Only for a read-write lock.
    pub(super) mode: Option<Mode>,
    pub(super) options: LockOptions,
}

impl fmt::Debug for LeaseRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseRequest")
            .field("name", &self.name)
            .field("mode", &self.mode)
            .finish_non_exhaustive()
    }
}

impl LeaseRequest {
    /// The [`Lock`](crate::Lock) with this name.
    pub fn lock(name: impl Into<String>) -> Self {
        Self { name: name.into(), mode: None, options: LockOptions::default() }
    }

    /// The [`RwLock`](crate::RwLock) with this name, shared with other readers.
    ///
    /// Each reader renews its entry in the one record of the lock, and only one such write can succeed in a round trip
    /// to the store. So keep the number of readers below a quarter of the TTL divided by the round trip: with the
    /// default TTL of 30 s, that is 75 readers at 100 ms and 37 at 200 ms. On a store that takes one write of an object
    /// a second, count a second as the round trip. More readers need a longer TTL, or some of them lose their leases.
    /// A record has room for 128.
    pub fn read(name: impl Into<String>) -> Self {
        Self { mode: Some(Mode::Shared), ..Self::lock(name) }
    }

    /// The [`RwLock`](crate::RwLock) with this name, alone. It does not queue: overlapping readers keep it out.
    pub fn write(name: impl Into<String>) -> Self {
        Self { mode: Some(Mode::Exclusive), ..Self::lock(name) }
    }

    common_setters!(ttl owner note);

    setters! {
        /// Replaces the lock's payload, which others can read.
        payload(payload: Payload) { payload: Some(payload) }
    }
}

/// A lease, as data that serde can store. Tasks share it by reference or in an `Arc`: no call waits for another.
///
/// Store it after each renewal, and restore it once. Call [`confirm`](crate::LeaseStore::confirm) before you trust a
/// restored lease: it may have been released since. Of two copies, one is lost at its next renewal. Until then,
/// both hold the lock.
///
/// The stored data does not say who holds the lease, because another job may restore it. Name that job with
/// [`owner`](Self::owner). Its first `confirm` or `renew` then puts it on record in place of the former holder, whose end
/// could otherwise be taken for the end of the lease.
#[derive(Serialize, Deserialize)]
pub struct LeaseGrant {
    name: String,
    holder: HolderId,
    token: FencingToken,
    pub(super) ttl: Duration,
    pub(super) state: Mutex<GrantState>,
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

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct GrantState {
    /// The largest count of renewals that the store has confirmed, and a reading before that write.
    pub(super) confirmed: u64,
    sent: ClockReading,
    /// The largest count that may have landed.
    attempted: u64,
    /// Whether a release has begun.
    pub(super) is_released: bool,
    pub(super) loss: Option<LossReason>,
}

impl LeaseGrant {
    pub(super) fn new(name: String, entry: &HolderEntry, sent: ClockReading) -> Self {
        let (confirmed, attempted) = (entry.renewals, entry.renewals);
        let state = GrantState { confirmed, sent, attempted, is_released: false, loss: None };
        let HolderEntry { id, token, ttl, .. } = *entry;
        let options = LockOptions {
            owner: Some(entry.owner.label.clone()),
            note: entry.owner.note.clone(),
            ..LockOptions::default()
        };
        Self { name, holder: id, token, ttl, state: Mutex::new(state), options }
    }

    common_setters!(owner note);

    /// How the record has to describe the holder: this process, with the owner and the note of this grant.
    pub(super) fn description(&self) -> Result<Owner> {
        Ok(self.options.check()?.owner)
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

    /// For how long the lock is still held at [`now`](crate::LeaseStore::now): at most 0.9 × TTL, counted from
    /// before the last confirmed write. Zero means that another process may hold it.
    ///
    /// After a move to another machine or a restart of this one, renew the lease first: the clocks differ.
    pub fn remaining(&self, now: ClockReading) -> Duration {
        let state = self.state.lock();
        let has_ended = state.is_released || state.loss.is_some();
        if has_ended { Duration::ZERO } else { remaining(self.ttl, state.sent, now) }
    }

    /// The time until the next renewal is due: a third of the TTL after the last one.
    pub fn renew_in(&self, now: ClockReading) -> Duration {
        (self.ttl / 3).saturating_sub(now.since(self.state.lock().sent))
    }

    /// The end of the lease by this machine's wall clock, for people. Decide by [`remaining`](Self::remaining).
    pub fn deadline(&self) -> SystemTime {
        self.state.lock().sent.wall.plus(holder_validity(self.ttl)).into()
    }

    /// Writes [`objects`](crate::LeaseStore::objects) with this token: see [`fencing`](crate::fencing). Only the
    /// store judges these claims and writes. It refuses them once a later holder has claimed the object.
    pub fn fence(&self, objects: &Objects) -> Fence {
        Fence::new(objects.clone(), self.token, None)
    }

    /// Refuses a lease that was lost or released.
    pub(super) fn check(&self) -> Result<()> {
        match &*self.state.lock() {
            GrantState { loss: Some(reason), .. } => Err(lost(reason)),
            GrantState { is_released: true, .. } => Err(ended(EntryLost::Released)),
            _ => Ok(()),
        }
    }

    /// The entry to expect in a record. Ends the lease if it is not there. Other tasks may renew during the read, so
    /// each count from the one `confirmed` before it is ours, up to the last attempt. Others are a clone's (hazard H22).
    pub(super) fn find(&self, found: &Record, confirmed: u64) -> OwnEntry {
        let (mut state, mut own) = (self.state.lock(), OwnEntry::from_record(found, self.holder));
        own.renewals = own.renewals.max(confirmed).min(state.attempted);
        match confirm(found, own) {
            Err(EntryLost::Released) if state.is_released => {}
            Err(gone) if state.loss.is_none() => state.loss = Some(gone.into()),
            _ => {}
        }
        own
    }

    pub(super) fn attempt(&self, renewals: u64) {
        let mut state = self.state.lock();
        state.attempted = state.attempted.max(renewals);
    }

    pub(super) fn acknowledge(&self, renewals: u64, sent: ClockReading) {
        let mut state = self.state.lock();
        if renewals > state.confirmed {
            (state.confirmed, state.sent) = (renewals, sent);
        }
    }
}
