//! Writes under a fencing token.
//!
//! A holder first *claims* an object: it writes it back unchanged, with its token in the metadata.
//! Each later `put` is conditional on the version that the claim or the previous `put` created. A
//! successor's claim replaces that version, so the store refuses every later write of ours. We
//! cannot claim again either, because we would find the larger token.

use std::fmt;
use std::future::ready;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use object_store::path::Path;
use object_store::{Attributes, UpdateVersion};
use proto::protocol::fencing::{Claim, claim, is_empty, next};
use proto::record::{MAX_WRITE_IDS, WriteId};
use proto::storage::WriteOutcome;
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::token::FencingToken;

use crate::fencing::errors::{fenced, refused};
use crate::fencing::inheritance::next_attributes;
use crate::fencing::objects::Objects;
use crate::fencing::requests::WriteResult;
use crate::lease::guard::{LockGuard, lost_or_ended};
use crate::lease::state::{LeaseState, LeaseWatch};
use crate::storage::key::object_path;
use crate::storage::objects::{FencedObject, NewObject};
use crate::storage::{OnAbsence, to_condition};

/// Writes objects with a guard's fencing token: see [`LockGuard::fence`]. Cheap to clone.
///
/// It outlives its guard: the store alone checks its writes. Until a later holder claims an object,
/// a write can only replace content that this holder knows, even without a lease.
#[derive(Clone)]
pub struct Fence {
    objects: Objects,
    token: FencingToken,
    /// The guard's lease. A `LeaseGrant` has nothing to watch.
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
    /// Writes objects with this guard's token, so that the store refuses late writes of earlier
    /// holders: see [`fencing`](crate::fencing).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # let lock = store.lock("etl/nightly");
    /// # let guard = lock.acquire().await?;
    /// let fence = guard.fence(&store.objects());
    /// fence.put_fenced("reports/latest.json", r#"{"rows": 3}"#).await?;
    /// # Ok(())
    /// # }
    /// ```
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

    /// The attributes of new objects, such as a content type and metadata. Existing objects keep
    /// theirs.
    #[must_use]
    pub fn attributes(mut self, attributes: Attributes) -> Self {
        self.attributes = attributes;
        self
    }

    /// Puts the guard's token on an object, and reads it. From then on, the store refuses every
    /// write of an earlier holder. A path without an object can be claimed too; [`Objects::read`]
    /// still returns `None` for it.
    ///
    /// It costs one read and one write of the whole object, and only the read if the token is there
    /// already.
    ///
    /// # Errors
    /// - [`Fenced`](ErrorKind::Fenced): a later holder has claimed the object.
    /// - [`Lost`](ErrorKind::Lost): the guard's lease has ended.
    /// - [`Conflict`](ErrorKind::Conflict): writers without a fence kept changing the object.
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): the content is not JSON, and this store
    ///   needs [padding](Objects#additions-to-your-objects).
    /// - [`InvalidName`](ErrorKind::InvalidName): the [path](Objects#paths) is invalid, or belongs to
    ///   a lock.
    /// - [`UnfitStore`](ErrorKind::UnfitStore): the store has no conditional writes, or keeps no
    ///   metadata.
    /// - Storage errors.
    ///
    /// # Cancel safety
    /// The content stays the same. The object may have been claimed.
    pub async fn claim(&self, path: impl AsRef<str>) -> Result<Claimed> {
        let path = object_path(path.as_ref())?;
        self.boxed_claim_path(path).await.map_err(|error| self.explain(error))
    }

    fn boxed_claim_path(&self, path: Path) -> BoxFuture<'_, Result<Claimed>> {
        self.claim_path(path).boxed()
    }

    async fn claim_path(&self, path: Path) -> Result<Claimed> {
        self.ensure_held()?;
        let mut requests = self.objects.begin_write(&path).await?;
        loop {
            // A conflict shows us the object too, but that is out of date after the backoff. We would
            // then only get past a former holder once it has stopped writing.
            let current = requests.read(OnAbsence::Create).await?;
            let old_metadata = current.as_ref().and_then(|object| object.fence_metadata.as_ref());
            let metadata =
                match claim(old_metadata, current.is_some(), self.token, requests.new_write_id()) {
                    Claim::Fenced(by) => return Err(fenced(&path, self.token, by)),
                    Claim::AlreadyClaimed => {
                        return Ok(self.claimed(path, current.expect("only an object has a token")));
                    }
                    // Reading alone would not do. Until the version changes, an earlier holder can
                    // still write, and change what we have read.
                    Claim::Write(metadata) => metadata,
                };

            let attributes = next_attributes(current.as_ref(), &self.attributes);
            let (version, content) = match current {
                Some(object) => (Some(object.version), object.content),
                None => (None, Bytes::new()),
            };
            let new = NewObject { content, attributes, fence_metadata: metadata };
            match requests.compare_and_swap(version.as_ref(), new.clone()).await? {
                WriteOutcome::Applied(version) => {
                    let NewObject { content, attributes, fence_metadata } = new;
                    let stored = FencedObject {
                        content,
                        attributes,
                        fence_metadata: Some(fence_metadata),
                        version,
                    };
                    return Ok(self.claimed(path, stored));
                }
                // An unknown outcome is a plain error here: if the claim is applied later, only the
                // token changes.
                WriteOutcome::Unknown(error) | WriteOutcome::Failed(error) => return Err(error),
                // If a duplicate of our own write was in the way, the next pass finds our token.
                WriteOutcome::Conflict(_) => requests.back_off().await?,
            }
            self.ensure_held()?;
        }
    }

    /// A claim locks out all smaller tokens. Safety does not depend on this check, but a holder that
    /// knows of its loss should not start new work.
    fn ensure_held(&self) -> Result<()> {
        match &self.lease {
            Some(lease) if !lease.is_held() => {
                Err(lost_or_ended(lease.states().find_map(LeaseState::loss)))
            }
            _ => Ok(()),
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
    pub async fn put_fenced(&self, path: impl AsRef<str>, bytes: impl Into<Bytes>) -> Result<()> {
        let path = object_path(path.as_ref())?;
        self.overwrite(path, bytes.into()).await.map(drop).map_err(|error| self.explain(error))
    }

    fn overwrite(&self, path: Path, content: Bytes) -> BoxFuture<'_, Result<Option<Bytes>>> {
        let change = move |_: Option<&Bytes>| ready(Some(content.clone()));
        self.objects
            .replace(path, self.token(), &self.attributes, OnAbsence::Create, change)
            .boxed()
    }

    /// Writes an object that must not exist yet, such as an immutable data file:
    /// [`Objects::put_new`] with the guard's token in the metadata.
    ///
    /// # Errors
    /// As [`Objects::put_new`].
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a write that has begun.
    pub async fn put_new(&self, path: impl AsRef<str>, bytes: impl Into<Bytes>) -> Result<()> {
        let path = object_path(path.as_ref())?;
        let (content, attributes) = (bytes.into(), self.attributes.clone());
        self.objects.create(path, content, attributes, self.token()).await
    }

    /// Adds a hint if a write is refused although our lease is still held. The larger token then
    /// probably belongs to another lock, so it would not help to acquire ours again.
    fn explain(&self, error: Error) -> Error {
        let is_fenced = error.kind() == ErrorKind::Fenced;
        if !is_fenced || !self.lease.as_ref().is_some_and(LeaseWatch::is_held) {
            return error;
        }
        error.with_hint(
            "this guard has noticed no loss, so the object may have been fenced under another lock or \
             key, such as an item of a batch or a lock of another store, or copied back from another \
             bucket; always fence it with the same exclusive lock, and to repair it, see \
             docs/tools/fences.md#repair-an-object-that-refuses-its-lock",
        )
    }

    fn claimed(&self, path: Path, mut stored: FencedObject) -> Claimed {
        // A repeated claim writes nothing, so the object may still have a time or a checksum.
        stored.attributes = next_attributes(Some(&stored), &self.attributes);
        Claimed { fence: self.clone(), path, stored, ambiguous_writes: Vec::new() }
    }
}

/// An object with a holder's token on it: see [`Fence::claim`].
pub struct Claimed {
    fence: Fence,
    path: Path,
    /// The object as we last wrote or read it. The next `put` expects this version. The attributes
    /// are already those for that `put`.
    stored: FencedObject,
    /// The ids of our writes that may have been applied without our knowing, newest first.
    ambiguous_writes: Vec<WriteId>,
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
        if is_empty(self.stored.fence_metadata.as_ref()) {
            None
        } else {
            Some(&self.stored.content)
        }
    }

    /// The version at the claim or the last [`put`](Self::put), for your own conditional requests.
    pub fn version(&self) -> UpdateVersion {
        to_condition(&self.stored.version)
    }

    /// The attributes and metadata that the next [`put`](Self::put) writes, without the library's.
    pub fn attributes(&self) -> &Attributes {
        &self.stored.attributes
    }

    /// The attributes and metadata, for changes that the next [`put`](Self::put) writes. A
    /// [modification time or checksum](Objects#additions-to-your-objects) applies only to that `put`.
    pub fn attributes_mut(&mut self) -> &mut Attributes {
        &mut self.stored.attributes
    }

    /// Replaces the claimed content, with one write. The store alone decides: the lease does not
    /// matter.
    ///
    /// After an error that leaves the outcome unknown, or a dropped future, call it again. It then
    /// also replaces its own earlier content.
    ///
    /// # Errors
    /// - [`Fenced`](ErrorKind::Fenced): a later holder has claimed the object.
    /// - [`Conflict`](ErrorKind::Conflict): a writer without a fence has changed or deleted the
    ///   object, and the content was not written.
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed): the content may have been written. In a bucket, you
    ///   also get this if another program has overwritten or deleted the object. The message then says
    ///   so, and you have to claim the object again.
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): the content is not JSON, and this store
    ///   needs [padding](Objects#additions-to-your-objects).
    /// - Storage errors.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a write that has begun.
    pub async fn put(&mut self, bytes: impl Into<Bytes>) -> Result<()> {
        self.boxed_put_content(bytes.into()).await.map_err(|error| self.fence.explain(error))
    }

    fn boxed_put_content(&mut self, content: Bytes) -> BoxFuture<'_, Result<()>> {
        self.put_content(content).boxed()
    }

    async fn put_content(&mut self, content: Bytes) -> Result<()> {
        let token = self.token();
        let mut requests = self.fence.objects.begin_write(&self.path).await?;
        loop {
            let write_id = requests.new_write_id();
            let metadata = next(self.stored.fence_metadata.as_ref(), token, write_id);
            let new = NewObject {
                content: content.clone(),
                attributes: self.stored.attributes.clone(),
                fence_metadata: metadata.clone(),
            };

            // The write counts as ambiguous from before it is sent, because this future may be
            // dropped. The next `put` would otherwise take it for a stranger's, and fail.
            self.ambiguous_writes.insert(0, write_id);
            self.ambiguous_writes.truncate(MAX_WRITE_IDS);
            let result = requests.write(Some(&self.stored), new).await;
            let is_ambiguous =
                result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unconfirmed);
            if !is_ambiguous {
                self.ambiguous_writes.remove(0);
            }

            let is_ours = |write_id| self.ambiguous_writes.contains(&write_id);
            match result? {
                WriteResult::Written(version) => {
                    self.stored.content = content;
                    self.stored.fence_metadata = Some(metadata);
                    self.stored.attributes =
                        next_attributes(Some(&self.stored), &self.fence.attributes);
                    // Without a version, another write has replaced ours already. We keep the
                    // outdated one, so that the next `put` fails as it should.
                    if let Some(version) = version {
                        self.stored.version = version;
                    }
                    // They all expected a version that is gone now, so none can be applied any
                    // more.
                    self.ambiguous_writes.clear();
                    return Ok(());
                }
                // The last write was an earlier one of ours, so nobody has claimed the object
                // since. We may write over it.
                WriteResult::Refused(Some(current))
                    if current.last_write().is_some_and(is_ours) =>
                {
                    self.stored.fence_metadata = current.fence_metadata;
                    self.stored.version = current.version;
                }
                WriteResult::Refused(current) => {
                    return Err(refused(&self.path, token, current.as_ref()));
                }
            }
            requests.back_off().await?;
        }
    }
}
