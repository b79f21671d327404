//! Tells whether two opened stores are the same one.
//!
//! A quorum needs this to refuse members that would fail together, processes of one host need it to
//! find others that wait for the same lock, and `once` needs it to notice work that calls the same
//! `once` again.

use std::hash::{DefaultHasher, Hash, Hasher};

/// Tells a store from the others that this host uses.
///
/// It is made from the settings that are in effect, whether they come from the URL, an option, a
/// variable or a profile, but not from a program's own provider of credentials. Both parts are
/// digests, because settings may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoreIdentity {
    /// The server and the bucket, or the directory. It is equal for the spellings of a store that
    /// we can recognise, which two DNS names of one server are not. A quorum refuses two members
    /// with one address as listed twice. Prefixes do not count, because all prefixes of one bucket
    /// fail together. Those who compare locks and not stores add the prefix or the key themselves.
    pub(crate) address: u64,
    /// Everything else that could make one address lead to different objects, such as the account.
    access: u64,
}

impl StoreIdentity {
    /// Keeps only digests of `address`, which says where the store is, and of `access`. That is the
    /// settings and the profile for a bucket.
    pub(super) fn new(address: impl Hash, access: impl Hash) -> Self {
        Self { address: digest(address), access: digest(access) }
    }
}

/// A hash that is equal in all processes of one build. It is not cryptographic.
fn digest(value: impl Hash) -> u64 {
    // Unlike the hasher of a `HashMap`, this one has fixed keys, so that processes agree. Another
    // release of Rust may hash differently. Its processes then miss our wake-ups, which
    // costs only time.
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
