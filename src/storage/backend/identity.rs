//! Tells whether two opened stores are the same one.
//!
//! That cannot always be known: some servers choose the tenant by the credentials, and give each
//! tenant a bucket of the same name. So each user of an identity errs on its own harmless side:
//!
//! - A quorum compares only addresses. It would rather refuse two tenants of one server, which the
//!   user notices at once, than give one bucket two votes.
//! - A forked Python process compares addresses too, and refuses a store that has another one than in
//!   its parent. Its credentials may have been rotated meanwhile, so it cannot compare more.
//! - The detection of work that waits for itself compares the whole identity, or it would refuse
//!   valid work for another tenant.
//!
//! Since an identity can be wrong, it may be a reason to refuse a call, but never to grant a lock.

use std::hash::{DefaultHasher, Hash, Hasher};

/// Tells a store from the others that this host uses.
///
/// It is made from the settings that are in effect, whether they come from the URL, an option, a
/// variable or a profile. Both parts are digests, because settings may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoreIdentity {
    /// The server and the bucket, or the directory. It is equal for the spellings of a store that
    /// we can recognise, which two DNS names of one server are not. A quorum refuses two members
    /// with one address as listed twice. Prefixes do not count, because all prefixes of one bucket
    /// fail together. Those who compare locks and not stores add the prefix or the key themselves.
    pub(crate) address: u64,
    /// Everything else that could make one address lead to different objects, such as the account.
    /// It can only be compared within one process.
    access: u64,
}

impl StoreIdentity {
    /// Keeps only digests of `address`, which says where the store is, and of `access`. That is the
    /// settings and the profile for a bucket.
    pub(in crate::storage) fn new(address: impl Hash, access: impl Hash) -> Self {
        Self { address: digest(address), access: digest(access) }
    }

    /// The identity of the same bucket, when it is used with this source of credentials.
    #[cfg(feature = "__http")]
    pub(in crate::storage) fn with_credentials(self, source: impl Hash) -> Self {
        Self { access: digest((self.access, source)), ..self }
    }
}

/// A hash that is the same at each call. It is not cryptographic.
fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
