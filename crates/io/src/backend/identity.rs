//! Determines whether two opened stores are really the same store.
//!
//! We can't always know. Some servers select a tenant based on the credentials, and each tenant can
//! have a bucket with the same name. So each caller compares identities in the way that makes a
//! mistake harmless for it:
//!
//! - A quorum compares only addresses. Rejecting two tenants of one server is an error that the
//!   user notices immediately, which is better than giving one bucket two votes.
//! - A forked Python process also compares only addresses, and rejects a store whose address
//!   differs from the one it had in the parent. It can't compare more, because the credentials may
//!   have been rotated in the meantime.
//! - Deadlock detection for work that would wait for itself compares the whole identity. Otherwise
//!   it would reject valid work on another tenant.
//!
//! Because an identity can be wrong, it may be used to refuse a call, but never to grant a lock.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

/// Distinguishes a store from the other stores that this host uses.
///
/// It is derived from the effective settings, whether they come from the URL, an option, an
/// environment variable or a profile. Both fields are digests, because settings may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreIdentity {
    /// Identifies the server and bucket, or the directory. A quorum rejects two members with the
    /// same address as duplicates.
    ///
    /// Different spellings of a store get the same address where we can recognise them, but two DNS
    /// names for one server don't. The prefix isn't included, because all prefixes in a bucket fail
    /// together. Callers that compare locks rather than stores add the prefix or key themselves.
    pub address: u64,
    /// Covers everything else that could make the same address lead to different objects, such as
    /// the account. Only comparable within one process.
    access: u64,
}

impl StoreIdentity {
    /// Creates an identity from digests of `address`, the store's location, and `access`, which for
    /// a bucket is its settings and profile.
    pub fn new(address: impl Hash, access: impl Hash) -> Self {
        Self { address: digest(address), access: digest(access) }
    }

    /// Returns the identity of the same bucket when accessed with this source of credentials.
    #[cfg(feature = "__http")]
    pub fn with_credentials(self, source: impl Hash) -> Self {
        Self { access: digest((self.access, source)), ..self }
    }
}

/// Computes a deterministic, non-cryptographic hash.
fn digest(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}
