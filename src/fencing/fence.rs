//! Writes under a fencing token.

use std::fmt;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{Attributes, UpdateVersion};

use crate::fencing::objects::{FencedCall, Objects, WriteResult};
use crate::fencing::{fenced, refused};
use crate::lease::guard::{LockGuard, lost_or_ended};
use crate::lease::state::{LeaseState, LeaseWatch};
use crate::protocol::fencing::{Claim, claim, is_empty, next};
use crate::record::{MAX_WRITE_IDS, WriteId};
use crate::storage::WriteOutcome;
use crate::storage::objects::{FencedObject, NewObject};
use crate::types::error::{ErrorKind, Result};
use crate::types::token::FencingToken;

/// Writes objects with a guard's fencing token: see [`LockGuard::fence`]. Cheap to clone.
///
/// It outlives its guard: the store alone judges its writes. Until a later holder claims an object, a write
/// can only replace content that this holder knows, even without a lease.
#[derive(Clone)]
pub struct Fence {
    objects: Objects,
    token: FencingToken,
    /// Only a guard has one.
    lease: Option<LeaseWatch>,
    attributes: Attributes,
}

impl fmt::Debug for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fence")
            .field("token", &self.token.get())
            .field("objects", &self.objects)
            .finish_non_exhaustive()
    }
}

impl LockGuard {
    /// Writes objects with this guard's token, so that the store refuses late writes of earlier holders: see
    /// [`fencing`](crate::fencing).
    pub fn fence(&self, objects: &Objects) -> Fence {
        Fence::new(objects.clone(), self.token(), Some(self.watch()))
    }
}

impl Fence {
    pub(crate) fn new(objects: Objects, token: FencingToken, lease: Option<LeaseWatch>) -> Self {
        Self { objects, token, lease, attributes: Attributes::new() }
    }

    /// The guard's token.
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// The attributes of new objects, such as a content type and metadata. Existing objects keep theirs.
    #[must_use]
    pub fn attributes(mut self, attributes: Attributes) -> Self {
        self.attributes = attributes;
        self
    }

    /// Puts the guard's token on an object, and reads it. From then on, the store refuses every write of an
    /// earlier holder. A path without an object can be claimed too; [`Objects::read`] still returns `None`
    /// for it.
    ///
    /// It costs one read and one write of the whole object, and only the read if the token is there already.
    ///
    /// # Errors
    /// - [`Fenced`](ErrorKind::Fenced): a later holder has claimed the object.
    /// - [`Lost`](ErrorKind::Lost): the guard's lease has ended.
    /// - [`Conflict`](ErrorKind::Conflict): writers without a fence kept changing the object.
    /// - [`InvalidName`](ErrorKind::InvalidName): the path belongs to a lock.
    /// - [`UnfitStore`](ErrorKind::UnfitStore): the store has no conditional writes, or keeps no metadata.
    /// - Errors of the store.
    ///
    /// # Cancel safety
    /// The content stays the same. The object may have been claimed.
    pub async fn claim(&self, path: impl Into<Path>) -> Result<Claimed> {
        let path = path.into();
        if let Some(lease) = self.lease.as_ref().filter(|lease| !lease.is_held()) {
            return Err(lost_or_ended(lease.states().find_map(LeaseState::loss)));
        }
        let mut call = FencedCall::begin(&self.objects, &path).await?;
        let mut found = call.read().await?;
        loop {
            let stamp = found.as_ref().and_then(|object| object.stamp.as_ref());
            let stamp = match claim(stamp, found.is_some(), self.token(), call.new_write_id()) {
                Claim::Fenced(by) => return Err(fenced(&path, self.token(), by)),
                Claim::AlreadyClaimed => return Ok(self.claimed(path, found.expect("has a stamp"))),
                Claim::Write(stamp) => stamp,
            };
            let (version, content, attributes) = match found {
                Some(object) => (Some(object.version), object.content, object.attributes),
                None => (None, Bytes::new(), self.attributes.clone()),
            };
            let new = NewObject { content, attributes, stamp };
            match call.swap(version.as_ref(), new.clone()).await? {
                WriteOutcome::Applied(version) => {
                    let NewObject { content, attributes, stamp } = new;
                    let stored = FencedObject { content, attributes, stamp: Some(stamp), version };
                    return Ok(self.claimed(path, stored));
                }
                // If it is applied later, only the token changes.
                WriteOutcome::Unknown(error) | WriteOutcome::Failed(error) => return Err(error),
                WriteOutcome::Conflict(conflict) => found = conflict.now,
            }
            call.pause().await?;
        }
    }

    /// Claims an object and replaces its content, whatever it was. Costs one read and one write.
    ///
    /// # Errors
    /// As [`claim`](Self::claim), but never [`Lost`](ErrorKind::Lost). Also
    /// [`Unconfirmed`](ErrorKind::Unconfirmed): the content may have been written.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a write that has begun.
    pub async fn put_fenced(&self, path: impl Into<Path>, bytes: impl Into<Bytes>) -> Result<()> {
        let content = bytes.into();
        let change = |_: Option<&Bytes>| Some(content.clone());
        self.objects.replace(path.into(), self.token(), &self.attributes, change).await.map(drop)
    }

    /// Writes an object that must not exist yet, such as an immutable data file: [`Objects::put_new`] with
    /// the guard's token in the metadata.
    ///
    /// # Errors
    /// As [`Objects::put_new`].
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a write that has begun.
    pub async fn put_new(&self, path: impl Into<Path>, bytes: impl Into<Bytes>) -> Result<()> {
        let (content, attributes) = (bytes.into(), self.attributes.clone());
        self.objects.create(path.into(), content, attributes, self.token()).await
    }

    fn claimed(&self, path: Path, stored: FencedObject) -> Claimed {
        Claimed { fence: self.clone(), path, stored, unresolved: Vec::new() }
    }
}

/// An object with a holder's token on it: see [`Fence::claim`].
pub struct Claimed {
    fence: Fence,
    path: Path,
    stored: FencedObject,
    /// Writes of this claim with an unknown outcome.
    unresolved: Vec<WriteId>,
}

impl fmt::Debug for Claimed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claimed")
            .field("path", &self.path.as_ref())
            .field("token", &self.token().get())
            .finish_non_exhaustive()
    }
}

impl Claimed {
    /// The path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The token on the object.
    pub fn token(&self) -> FencingToken {
        self.fence.token()
    }

    /// The content at the claim or the last [`put`](Self::put); `None` if there was no object.
    pub fn bytes(&self) -> Option<&Bytes> {
        (!is_empty(self.stored.stamp.as_ref())).then_some(&self.stored.content)
    }

    /// The version at the claim or the last [`put`](Self::put), for your own conditional requests.
    pub fn version(&self) -> UpdateVersion {
        self.stored.version.clone().into()
    }

    /// The attributes and metadata, without the library's.
    pub fn attributes(&self) -> &Attributes {
        &self.stored.attributes
    }

    /// The attributes and metadata, for changes that the next [`put`](Self::put) writes.
    pub fn attributes_mut(&mut self) -> &mut Attributes {
        &mut self.stored.attributes
    }

    /// Replaces the claimed content, with one write. The store alone decides: the lease does not matter.
    ///
    /// After an error that leaves the outcome unknown, or a dropped future, call it again. It then also
    /// replaces its own earlier content.
    ///
    /// # Errors
    /// - [`Fenced`](ErrorKind::Fenced): a later holder has claimed the object.
    /// - [`Conflict`](ErrorKind::Conflict): a writer without a fence has changed or deleted the object.
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed): the content may have been written.
    /// - Errors of the store.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a write that has begun.
    pub async fn put(&mut self, bytes: impl Into<Bytes>) -> Result<()> {
        let (path, token, content) = (self.path.clone(), self.token(), bytes.into());
        let mut call = FencedCall::begin(&self.fence.objects, &path).await?;
        loop {
            let write_id = call.new_write_id();
            let stamp = next(self.stored.stamp.as_ref(), token, write_id);
            let attributes = self.stored.attributes.clone();
            let new = NewObject { content: content.clone(), attributes, stamp: stamp.clone() };
            // If this future is dropped, the next call recognises the write.
            self.unresolved.insert(0, write_id);
            self.unresolved.truncate(MAX_WRITE_IDS);
            let written = call.write(Some(&self.stored), new).await;
            if !written.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unconfirmed) {
                self.unresolved.remove(0);
            }
            let is_own = |write_id| self.unresolved.contains(&write_id);
            match written? {
                WriteResult::Written(version) => {
                    (self.stored.content, self.stored.stamp) = (content, Some(stamp));
                    // Without a version, another write has replaced this one: the next write will fail.
                    if let Some(version) = version {
                        self.stored.version = version;
                    }
                    self.unresolved.clear();
                    return Ok(());
                }
                // An earlier write of this claim was in the way: write over it.
                WriteResult::Refused(Some(own)) if own.mark().is_some_and(is_own) => {
                    (self.stored.stamp, self.stored.version) = (own.stamp, own.version);
                }
                WriteResult::Refused(other) => return Err(refused(&path, token, other.as_ref())),
            }
            call.pause().await?;
        }
    }
}
