//! Opened store clients, and what we may assume about each kind of store.
//!
//! Start with [`OpenedStore`] and [`Backend`]. The submodules provide the rest:
//!
//! - [`delete`] adds conditional delete to a client.
//! - [`limit`] limits a client's in-flight requests.
//! - [`identity`] determines whether two clients point to the same store.
//! - [`unsigned`] sends requests that aren't for an object.
//! - [`version`] extracts an object's version and timestamp from a response.

pub mod delete;
pub mod identity;
pub mod limit;
pub(crate) mod unsigned;
pub mod version;

use std::error::Error as StdError;
use std::sync::Arc;

use object_store::ObjectStore;
use object_store::list::PaginatedListStore;
use object_store::path::Path;

use crate::backend::delete::Deleter;
use crate::backend::identity::StoreIdentity;
use crate::backend::limit::RequestLimiter;
use crate::backend::unsigned::UnsignedClient;
use crate::platform::DirectoryStore;

/// Any error of a client.
pub type BoxError = Box<dyn StdError + Send + Sync>;

/// The kind of storage behind a store.
#[derive(Clone, Debug)]
pub enum Backend {
    /// This process's memory.
    Memory,
    /// A directory on a local disk or a network share.
    Directory(DirectoryStore),
    /// A bucket accessed through our own HTTP connector, which sees every request and response.
    #[cfg_attr(not(feature = "__http"), allow(dead_code))]
    Cloud {
        /// Whether conditions compare a digest of the body, as on S3. Azure and Google Cloud give
        /// every write a new version instead.
        has_digest_etags: bool,
    },
    /// A caller-supplied [`ObjectStore`]. We know nothing about it, so we assume the worst.
    Custom,
}

/// How many times a single request can reach the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// We access the store directly, so an error always refers to the only delivery.
    AtMostOnce,
    /// A client, proxy or file server may resend the request. An error may then refer to the
    /// duplicate even though the original was applied (hazard H1).
    MayDuplicate,
}

impl Backend {
    /// Returns whether requests can be duplicated, in which case an error can hide an applied
    /// write.
    ///
    /// This is possible whenever a network may be involved. It matters because reporting an applied
    /// write as failed would leave an entry in the record that nobody releases. Memory and local
    /// disks see each write once, so there a rejection proves that the write wasn't applied.
    pub(crate) fn delivery(&self) -> Delivery {
        if self.is_local() { Delivery::AtMostOnce } else { Delivery::MayDuplicate }
    }

    /// Whether the store is accessed without a network.
    ///
    /// Conditional writes on a local store are atomic by construction, so we skip checking them.
    /// When in doubt, return `false`: a wrong `true` could give a lock two holders, while a wrong
    /// `false` costs only that check and some extra reads.
    ///
    /// A directory on a network share, which `share` reports, isn't local. A network file system
    /// may send a request twice, and may let two writers win. Unknown file systems count as shares,
    /// as do all directories on systems other than Linux. A caller-supplied store could be
    /// anything.
    pub fn is_local(&self) -> bool {
        match self {
            Self::Memory => true,
            Self::Directory(directory) => directory.share().is_none(),
            Self::Cloud { .. } | Self::Custom => false,
        }
    }

    /// Whether two writes with identical bodies may get the same version (hazard H3).
    ///
    /// If so, a conditional write could miss a change made since its read. Records are safe,
    /// because each has a different nonce. Users' objects are padded on such a store to make them
    /// differ, unless they are written only once or the user vouches for the store.
    ///
    /// Memory and directories give every write a new version, regardless of its body. A
    /// caller-supplied store could be S3, and unnecessary padding costs less than a lost update.
    pub fn may_repeat_versions(&self) -> bool {
        match self {
            Self::Memory | Self::Directory(_) => false,
            Self::Cloud { has_digest_etags } => *has_digest_etags,
            Self::Custom => true,
        }
    }
}

/// A client for a cloud store.
pub(crate) trait Bucket: ObjectStore + PaginatedListStore {}

impl<S: ObjectStore + PaginatedListStore> Bucket for S {}

/// The client and settings for listing a cloud store page by page.
#[derive(Clone, Debug)]
pub struct BucketListing {
    pub(crate) bucket: Arc<dyn Bucket>,
    /// Whether the store rejects prefixes that don't end in a slash, as S3 Express does.
    pub(crate) needs_whole_folders: bool,
    /// Whether a listing may start after a given key. Only S3 needs this, to skip its delete
    /// markers.
    pub(crate) takes_offset: bool,
}

/// A client for a store, together with what we know about that store.
#[derive(Clone)]
#[allow(missing_debug_implementations, reason = "a user's client may print its secrets")]
pub struct OpenedStore {
    /// The client that sends the requests.
    pub objects: Arc<dyn ObjectStore>,
    /// `None` if we have no conditional delete for this store.
    pub deleter: Option<Deleter>,
    /// What we may assume about the store.
    pub backend: Backend,
    /// Set only for cloud stores.
    pub listing: Option<BucketListing>,
    /// Set only for S3 and compatible servers, to ask whether the server is MinIO.
    pub unsigned: Option<Arc<dyn UnsignedClient>>,
    /// The folder that contains all of this store's keys.
    pub prefix: Path,
    /// `None` for in-memory and caller-supplied stores, which we can't compare with other stores.
    pub identity: Option<StoreIdentity>,
    /// The limit on in-flight requests. Stores that share a client also share its limiter, or a
    /// program that opened a store per task would effectively have no limit.
    ///
    /// `None` for in-memory stores, which need no file descriptors. Usually also `None` for a
    /// caller-supplied store, where limiting connections is up to the caller.
    pub limiter: Option<Arc<RequestLimiter>>,
}

impl OpenedStore {
    /// Wraps a caller-supplied store. We don't know its location, so it has no identity, and a
    /// quorum can't detect that it was opened twice.
    pub fn custom(objects: Arc<dyn ObjectStore>, prefix: Path) -> Self {
        Self {
            objects,
            deleter: None,
            backend: Backend::Custom,
            listing: None,
            unsigned: None,
            prefix,
            identity: None,
            limiter: None,
        }
    }
}
