//! Objects on a store, changed by compare-and-swap.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use object_store::Attributes;
use object_store::path::Path;

use crate::driver::client::Client;
use crate::fencing::{conflict, fenced};
use crate::protocol::fencing::{FencedWrite, fenced_by, is_empty, next, outcome};
use crate::record::{WriteId, key};
use crate::runtime::backoff::Backoff;
use crate::storage::objects::{ConflictingObject, FencedObject, NewObject};
use crate::storage::{RecordStore, RetryPolicy, Version, WriteOutcome};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::token::FencingToken;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// Objects on a store, read whole and changed by compare-and-swap. Cheap to clone.
///
/// [`Store::objects`](crate::Store::objects) and [`Store::objects_on`](crate::Store::objects_on) return it,
/// and [`LockGuard::fence`](crate::LockGuard::fence) makes a [`Fence`](crate::fencing::Fence) of it. Use it
/// for small objects that change: a manifest, a pointer, a state file.
///
/// # Additions to your objects
///
/// Each object gets two metadata entries. `leaselocktoken` is the token of the last holder that claimed it.
/// `leaselockmarks` lets a writer recognise its own write after a lost response. Your attributes and metadata
/// stay. Tags, access lists and a storage class do not, unless the bucket's defaults set them.
///
/// **On S3 and unknown stores**, [`claim`](crate::fencing::Fence::claim),
/// [`put`](crate::fencing::Claimed::put), [`put_fenced`](crate::fencing::Fence::put_fenced) and
/// [`update`](Self::update) append 64 blanks and tabs. An ETag there is a digest of the body alone. Without
/// the blanks, a claim would not change the ETag, and a paused writer could still write. JSON, YAML and CSV
/// readers ignore blanks at the end, and [`read`](Self::read) removes them. For files that end in a footer,
/// such as Parquet, use [`put_new`](crate::fencing::Fence::put_new): it adds none. See also
/// [`etags_are_unique`](Self::etags_are_unique).
#[derive(Clone)]
pub struct Objects {
    /// Runs the requests. A `LeaseStore` has no tasks.
    client: Option<Arc<Client>>,
    store: Arc<RecordStore>,
    timeout: Duration,
    etags_are_unique: bool,
}

impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Objects")
            .field("prefix", &self.store.prefix.as_ref())
            .finish_non_exhaustive()
    }
}

impl Objects {
    pub(crate) fn new(client: Option<Arc<Client>>, store: Arc<RecordStore>) -> Self {
        Self { client, store, timeout: DEFAULT_TIMEOUT, etags_are_unique: false }
    }

    /// How long a call retries after conflicts and failures of the store. Default: 60 s. One request may take
    /// half of it, which must suffice for your largest object.
    #[must_use]
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.timeout = limit;
        self
    }

    /// Promises that each write gets a new ETag, even with an equal body, so that nothing has to be appended.
    ///
    /// **Unsafe on S3**: a paused writer would get through. The library knows this property of Azure, Google
    /// Cloud Storage, directories and memory by itself.
    #[must_use]
    pub fn etags_are_unique(mut self, yes: bool) -> Self {
        self.etags_are_unique = yes;
        self
    }

    /// Reads an object. Returns `None` if there is none, or only a claim on its path.
    ///
    /// # Errors
    /// The store did not answer, or the object's fencing metadata is damaged
    /// ([`UnreadableRecord`](ErrorKind::UnreadableRecord)).
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn read(&self, path: impl Into<Path>) -> Result<Option<Object>> {
        let found = FencedCall::new(self, &path.into()).read().await?;
        Ok(found.filter(|object| !is_empty(object.stamp.as_ref())).map(Object))
    }

    /// Changes an object without a lock. `change` gets the old content, or `None` without an object, and
    /// returns the new content, or `None` to write nothing. After a conflict it is called again, until the
    /// [`timeout`](Self::timeout).
    ///
    /// Returns the new content, if it was written. Do not use it on fenced objects: a holder that has claimed
    /// the object gets a [`Conflict`](ErrorKind::Conflict).
    ///
    /// # Errors
    /// - [`Conflict`](ErrorKind::Conflict): other writers were faster until the timeout.
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed): the change may have been written.
    /// - [`InvalidName`](ErrorKind::InvalidName): the path belongs to a lock.
    /// - Errors of the store.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a write that has begun.
    pub async fn update<B: Into<Bytes>>(
        &self,
        path: impl Into<Path>,
        mut change: impl FnMut(Option<&Bytes>) -> Option<B>,
    ) -> Result<Option<Bytes>> {
        let change = |old: Option<&Bytes>| change(old).map(Into::into);
        self.replace(path.into(), FencingToken::ZERO, &Attributes::new(), change).await
    }

    /// Writes what `change` returns over its argument, and starts over after a conflict. A `token` above zero
    /// must not be smaller than the object's. A new object gets these `attributes`.
    pub(super) async fn replace(
        &self,
        path: Path,
        token: FencingToken,
        attributes: &Attributes,
        mut change: impl FnMut(Option<&Bytes>) -> Option<Bytes>,
    ) -> Result<Option<Bytes>> {
        let mut call = FencedCall::begin(self, &path).await?;
        let mut found = call.read().await?;
        loop {
            let base = found.as_ref().and_then(|object| object.stamp.as_ref());
            if let Some(by) = fenced_by(base, token).filter(|_| token > FencingToken::ZERO) {
                return Err(fenced(&path, token, by));
            }
            let old = found.as_ref().filter(|_| !is_empty(base)).map(|object| &object.content);
            let Some(content) = change(old) else { return Ok(None) };
            let attributes = found.as_ref().map_or(attributes, |object| &object.attributes).clone();
            let stamp = next(base, token, call.new_write_id());
            let new = NewObject { content: content.clone(), attributes, stamp };
            match call.write(found.as_ref(), new).await? {
                WriteResult::Written(_) => return Ok(Some(content)),
                WriteResult::Refused(present) => found = present,
            }
            call.pause().await?;
        }
    }

    /// Writes an object that must not exist yet, such as an immutable data file under a unique name. Costs
    /// one write, and needs no lock. A write whose response was lost is recognised, and succeeds.
    ///
    /// # Errors
    /// - [`AlreadyExists`](ErrorKind::AlreadyExists): there is another object.
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed): the object may have been written.
    /// - [`InvalidName`](ErrorKind::InvalidName): the path belongs to a lock.
    /// - Errors of the store.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a write that has begun.
    pub async fn put_new(&self, path: impl Into<Path>, bytes: impl Into<Bytes>) -> Result<()> {
        self.create(path.into(), bytes.into(), Attributes::new(), FencingToken::ZERO).await
    }

    pub(super) async fn create(
        &self,
        path: Path,
        content: Bytes,
        attributes: Attributes,
        token: FencingToken,
    ) -> Result<()> {
        // The object never changes, so its ETag need not be unique.
        let call = FencedCall { pad: false, ..FencedCall::begin(self, &path).await? };
        let stamp = next(None, token, call.new_write_id());
        match call.write(None, NewObject { content, attributes, stamp }).await? {
            WriteResult::Written(_) => Ok(()),
            WriteResult::Refused(_) => {
                Err(Error::new(ErrorKind::AlreadyExists, format!("{path} already exists")))
            }
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        match &self.client {
            Some(client) => client.call(work).await,
            None => work.await,
        }
    }
}

/// An object as it was read.
#[derive(Clone)]
pub struct Object(FencedObject);

impl fmt::Debug for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Object")
            .field("bytes", &self.bytes().len())
            .field("token", &self.token())
            .finish_non_exhaustive()
    }
}

impl Object {
    /// The content.
    pub fn bytes(&self) -> &Bytes {
        &self.0.content
    }

    /// The content, without a copy.
    pub fn into_bytes(self) -> Bytes {
        self.0.content
    }

    /// The attributes and metadata, without the library's.
    pub fn attributes(&self) -> &Attributes {
        &self.0.attributes
    }

    /// The token of the last holder that claimed the object.
    pub fn token(&self) -> Option<FencingToken> {
        self.0.stamp.as_ref().map(|stamp| stamp.token).filter(|token| *token > FencingToken::ZERO)
    }
}

/// The known outcome of a write.
pub(super) enum WriteResult {
    /// It was applied. The version is unknown if another write has already replaced it.
    Written(Option<Version>),
    /// It was not, and never will be. This is the present object.
    Refused(Option<FencedObject>),
}

/// One call. In tasks of the library, its requests complete even if the caller drops the future.
#[derive(Debug)]
pub(super) struct FencedCall<'a> {
    objects: &'a Objects,
    path: &'a Path,
    /// The path from the root of the store.
    key: Path,
    retry: RetryPolicy,
    backoff: Backoff,
    /// Whether to pad the body on a store whose ETags are digests, which makes the ETag unique.
    pad: bool,
}

impl<'a> FencedCall<'a> {
    fn new(objects: &'a Objects, path: &'a Path) -> Self {
        let Objects { client, store, timeout, .. } = objects;
        let key = store.prefix.parts().chain(path.parts()).collect();
        let until = store.clock.now().boot.plus(*timeout);
        let attempts = if client.is_some() { u32::MAX } else { 1 };
        let retry = RetryPolicy { request: *timeout / 2, until, attempts };
        Self { objects, path, key, retry, backoff: store.backoff(), pad: !objects.etags_are_unique }
    }

    /// Begins a call that writes, and checks the store unless that was done before.
    ///
    /// # Errors
    /// The path belongs to the library. The store is unfit, or does not answer.
    pub(super) async fn begin(objects: &'a Objects, path: &'a Path) -> Result<Self> {
        let (call, store) = (Self::new(objects, path), Arc::clone(&objects.store));
        if key::is_reserved(&store.prefix, &call.key) {
            let message = format!("{path} belongs to leaselock: a lock's record, or scratch");
            return Err(Error::new(ErrorKind::InvalidName, message));
        }
        if store.is_verified_for_objects() {
            return Ok(call);
        }
        objects.run(async move { store.ensure_verified_for_objects().await }).await?;
        // The timeout begins after the check.
        Ok(Self::new(objects, path))
    }

    pub(super) fn new_write_id(&self) -> WriteId {
        WriteId::from_random(self.objects.store.rng.bits())
    }

    pub(super) async fn read(&self) -> Result<Option<FencedObject>> {
        let (store, key, retry) = (Arc::clone(&self.objects.store), self.key.clone(), self.retry);
        self.objects.run(async move { store.read_object(&key, retry).await }).await
    }

    pub(super) async fn swap(
        &self,
        expected: Option<&Version>,
        new: NewObject,
    ) -> Result<WriteOutcome<ConflictingObject>> {
        let (store, path) = (Arc::clone(&self.objects.store), self.key.clone());
        let (expected, retry, pad) = (expected.cloned(), self.retry, self.pad);
        let work = async move {
            Ok(store.compare_and_swap_object(&path, expected.as_ref(), &new, pad, retry).await)
        };
        self.objects.run(work).await
    }

    /// Writes `new` over `old`, and finds out whether it was applied.
    ///
    /// # Errors
    /// [`Unconfirmed`](ErrorKind::Unconfirmed): it may have been. Any other error: it was not.
    pub(super) async fn write(
        &self,
        old: Option<&FencedObject>,
        new: NewObject,
    ) -> Result<WriteResult> {
        let unconfirmed = || {
            let message = format!("the store did not confirm the write of {}", self.path);
            Error::new(ErrorKind::Unconfirmed, message)
        };
        let write_id = new.stamp.last_write();
        let conflict = match self.swap(old.map(|old| &old.version), new).await? {
            WriteOutcome::Applied(version) => return Ok(WriteResult::Written(Some(version))),
            WriteOutcome::Unknown(error) => return Err(unconfirmed().caused_by(error)),
            WriteOutcome::Failed(error) => return Err(error),
            WriteOutcome::Conflict(conflict) => conflict,
        };
        let base = old.and_then(|old| old.stamp.as_ref());
        let present = conflict.now.as_ref().and_then(|object| object.stamp.as_ref());
        match write_id.map(|write_id| outcome(write_id, base, present)) {
            Some(FencedWrite::Landed) => Ok(WriteResult::Written(None)),
            Some(FencedWrite::Refused) => Ok(WriteResult::Refused(conflict.now)),
            _ if conflict.refused => Ok(WriteResult::Refused(conflict.now)),
            _ => Err(unconfirmed()),
        }
    }

    /// Waits before the next attempt.
    ///
    /// # Errors
    /// [`Conflict`](ErrorKind::Conflict): the timeout would pass.
    pub(super) async fn pause(&mut self) -> Result<()> {
        let store = Arc::clone(&self.objects.store);
        let resume = store.clock.now().boot.plus(self.backoff.next());
        if resume >= self.retry.until {
            return Err(conflict(format!("other writers kept changing {}", self.path)));
        }
        let sleep = async move {
            store.pause_until(resume).await;
            Ok(())
        };
        self.objects.run(sleep).await
    }
}
