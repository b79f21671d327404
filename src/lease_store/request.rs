//! What a caller asks of [`LeaseStore::acquire`](crate::lease_store::LeaseStore::acquire).

use std::fmt;

use crate::lease::options::LockOptions;
use crate::primitives::methods::{common_setters, setters};
use crate::record::{Kind, Mode, Payload};

/// The options of one [acquisition](crate::lease_store::LeaseStore::acquire).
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

    common_setters!(ttl owner note);

    setters! {
        /// Replaces the lock's payload, which others can read.
        payload(payload: Payload) { payload: Some(payload) }
    }
}
