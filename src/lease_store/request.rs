//! What a caller asks of [`LeaseStore::acquire`](crate::lease_store::LeaseStore::acquire).

use std::fmt;
use std::time::Duration;

use crate::lease::options::LockOptions;
use crate::record::{Kind, Mode, Payload};

/// The options of one [acquisition](crate::lease_store::LeaseStore::acquire). It takes no
/// [`LockOptions`], because most of those need tasks that wait and renew.
#[derive(Clone)]
pub struct LeaseRequest {
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) mode: Mode,
    pub(super) options: LockOptions,
}

impl fmt::Debug for LeaseRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseRequest")
            .field("name", &self.name)
            .field("kind", &self.kind)
            .field("mode", &self.mode)
            .finish_non_exhaustive()
    }
}

impl LeaseRequest {
    /// The [`Lock`](crate::Lock) with this name.
    pub fn lock(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            kind: Kind::Lock,
            mode: Mode::Exclusive,
            options: LockOptions::default(),
        }
    }

    /// The [`RwLock`](crate::RwLock) with this name, shared with other readers.
    ///
    /// Each reader renews its entry in the one record of the lock, and only one such write can
    /// succeed in a round trip to the store. So keep the number of readers below a quarter of the
    /// TTL divided by the round trip: with the default TTL of 30 s, that is 75 readers at 100 ms
    /// and 37 at 200 ms. On a store that takes one write of an object a second, count a second as
    /// the round trip. More readers need a longer TTL, or some of them lose their leases. A record
    /// has room for 1,024.
    pub fn read(name: impl Into<String>) -> Self {
        Self { kind: Kind::RwLock, mode: Mode::Shared, ..Self::lock(name) }
    }

    /// The [`RwLock`](crate::RwLock) with this name, alone. It does not queue: overlapping readers
    /// keep it out.
    pub fn write(name: impl Into<String>) -> Self {
        Self { kind: Kind::RwLock, ..Self::lock(name) }
    }

    /// How long the lease lasts without renewal: see [`LockOptions::ttl`].
    #[must_use = "it returns the changed value"]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.options.ttl = Some(ttl);
        self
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

    /// Replaces the lock's payload, which others can read.
    #[must_use = "it returns the changed value"]
    pub fn payload(mut self, payload: Payload) -> Self {
        self.options.payload = Some(payload);
        self
    }
}
