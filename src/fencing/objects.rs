//! Objects on a store, changed by compare-and-swap.
//!
//! Every write here reads the object, computes the new one, and writes it on the version that was
//! read. The object's *fence metadata* has the largest token that has written it, and the ids of
//! its last writes. A holder can *claim* a path that has no object yet. That leaves an object
//! marked as empty, which readers must treat as absent.

use std::fmt;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use object_store::Attributes;
use object_store::path::Path;
use proto::protocol::fencing::{fenced_by, is_empty, next};
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::token::FencingToken;

use crate::driver::client::Client;
use crate::fencing::errors::fenced;
use crate::fencing::inheritance::next_attributes;
use crate::fencing::requests::{ObjectAccess, ObjectRequests, WriteResult};
use crate::storage::key::object_path;
use crate::storage::objects::{FencedObject, NewObject};
use crate::storage::{OnAbsence, RecordStore};

/// The token of a writer without a lock. No holder has it. Such a writer is never fenced out, and
/// leaves the object's token as it is.
const NO_TOKEN: FencingToken = FencingToken::ZERO;

/// Objects on a store, read whole and changed by compare-and-swap. Cheap to clone.
///
/// [`Store::objects`](crate::Store::objects) and [`Store::objects_on`](crate::Store::objects_on)
/// return it, and [`LockGuard::fence`](crate::LockGuard::fence) makes a
/// [`Fence`](crate::fencing::Fence) of it. Use it for small objects that change: a manifest, a
/// pointer, a state file.
///
/// # Paths
///
/// A path is the object's key below the store's prefix, exactly as you write it, as in boto3 or pyarrow.
/// You can also pass a [`Path`], which names the same object as in your own client.
///
/// **To give the same string to your own client, use [`Path::parse`].** `Path::from`, `into` and
/// [`Path::join`] percent-encode `%`, non-ASCII letters and some punctuation, so your client would store
/// `city=Köln/a` as `city=K%C3%B6ln/a`.
///
/// A path is refused with [`InvalidName`](ErrorKind::InvalidName) if a segment is empty or ends in a
/// dot, or if it has a backslash or a control character.
///
/// # Additions to your objects
///
/// Each object gets two metadata entries. `leaselocktoken` is the token of the last holder that
/// claimed it. `leaselockmarks` lets a writer recognise its own write after a lost response. Your
/// attributes and metadata stay, except for the modification times and checksums of sync tools, such
/// as rclone's `mtime` and `md5chksum`, which describe the former bytes. Tags, ACLs, the storage class
/// and the encryption become those of the bucket, or of the store's options.
///
/// **On S3 and unknown stores**, [`claim`](crate::fencing::Fence::claim),
/// [`put`](crate::fencing::Claimed::put), [`put_fenced`](crate::fencing::Fence::put_fenced) and
/// [`update`](Self::update) add *padding*: 64 spaces and tabs, which [`read`](Self::read) removes.
/// An ETag there is a digest of the body alone. Without the padding, a claim would not change the
/// ETag, and a paused writer could still write.
///
/// Other programs see the padding, and it would damage most formats. So on these stores **the
/// content must be a JSON object or array, or JSON Lines of them**. Write other files under new
/// names with [`put_new`](crate::fencing::Fence::put_new), which adds nothing. See also
/// [`allow_padding`](Self::allow_padding) and [`etags_are_unique`](Self::etags_are_unique).
#[derive(Clone)]
pub struct Objects {
    access: ObjectAccess,
}

impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Objects")
            .field("prefix", &self.access.store.prefix.as_ref())
            .finish_non_exhaustive()
    }
}

impl Objects {
    pub(crate) fn new(client: Arc<Client>, store: Arc<RecordStore>) -> Self {
        Self {
            access: ObjectAccess {
                client,
                store,
                timeout: None,
                etags_are_unique: false,
                allows_padding: false,
            },
        }
    }

    /// Limits the total duration of a call, with its uploads and downloads, and with its retries
    /// after conflicts and storage errors. An attempt that begins near the end still gets the time
    /// of a small request, and so does the read that finds out whether a write was applied.
    ///
    /// Without this, a call retries for 60 s, and large objects get more time. An upload gets one
    /// more second for each 10 kB, up to 15 minutes. A download goes on while bytes arrive.
    #[must_use]
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.access.timeout = Some(limit);
        self
    }

    /// Allows [padding](Self#additions-to-your-objects) for content other than JSON, which is
    /// otherwise refused where padding is needed. Such content gets it at its very end.
    ///
    /// Use it only if all readers of these objects ignore that, for example because they read
    /// through this library. It damages CSV, YAML and many binary formats. Reading needs no option.
    #[must_use]
    pub fn allow_padding(mut self, yes: bool) -> Self {
        self.access.allows_padding = yes;
        self
    }

    /// Declares that each write gets a new ETag, even with an identical body, so that nothing has
    /// to be padded.
    ///
    /// **Unsafe on S3**: a paused writer would get through. The library knows this property of
    /// Azure, Google Cloud Storage, directories and memory already.
    #[must_use]
    pub fn etags_are_unique(mut self, yes: bool) -> Self {
        self.access.etags_are_unique = yes;
        self
    }

    /// Reads an object. Returns `None` if there is none, or only a claim on its path.
    ///
    /// # Errors
    /// The store did not respond, the [path](Self#paths) is invalid
    /// ([`InvalidName`](ErrorKind::InvalidName)), or the object's fencing metadata is corrupt
    /// ([`UnreadableRecord`](ErrorKind::UnreadableRecord)).
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn read(&self, path: impl AsRef<str>) -> Result<Option<Object>> {
        let path = object_path(path.as_ref())?;
        let current =
            ObjectRequests::for_reading(&self.access, &path).read(OnAbsence::Report).await?;
        Ok(current
            .filter(|stored| !is_empty(stored.fence_metadata.as_ref()))
            .map(|stored| Object { stored }))
    }

    /// Changes an object without a lock, by optimistic concurrency. `change` gets the old content,
    /// or `None` without an object, and returns the new content, or `None` to write nothing. After
    /// a conflict it is called again, with exponential backoff, until the
    /// [`timeout`](Self::timeout). An object that changes more than a few times a second, or a slow
    /// `change`, is better served by a lock.
    ///
    /// Returns the new content, if it was written. Do not use it on fenced objects: a holder that
    /// has claimed the object gets a [`Conflict`](ErrorKind::Conflict).
    ///
    /// **If one writer changes an object with `update`, all must, or a change can be applied twice.**
    /// Another client's write, even a conditional one, erases the metadata by which `update` recognises
    /// its own, unless that client passes on the metadata that it has read. The Node.js package has no
    /// `update`, so if it writes the object too, use a lock and a fence in all programs.
    ///
    /// # Errors
    /// - The error of `change`, for example if it cannot parse the content. Nothing is written then.
    /// - [`Conflict`](ErrorKind::Conflict): other writers were faster until the timeout.
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed): the change may have been written.
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): the content is not JSON, and this store
    ///   needs [padding](Objects#additions-to-your-objects).
    /// - [`InvalidName`](ErrorKind::InvalidName): the [path](Objects#paths) is invalid, or belongs to
    ///   a lock.
    /// - Storage errors.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a write that has begun.
    pub async fn update<B: Into<Bytes>, E: From<Error>>(
        &self,
        path: impl AsRef<str>,
        mut change: impl FnMut(Option<&Bytes>) -> Result<Option<B>, E>,
    ) -> Result<Option<Bytes>, E> {
        let path = object_path(path.as_ref())?;
        let mut failure = None;
        let change = |old: Option<&Bytes>| match change(old) {
            Ok(new) => ready(new.map(Into::into)),
            Err(error) => {
                failure = Some(error);
                ready(None)
            }
        };
        let written =
            self.replace(path, NO_TOKEN, &Attributes::new(), OnAbsence::Report, change).await;
        match failure {
            Some(error) => Err(error),
            None => Ok(written?),
        }
    }

    /// As [`update`](Self::update), for a package whose user computes the new content on another
    /// thread. The update waits for the future that `change` returns.
    #[doc(hidden)]
    pub async fn update_async<F: Future<Output = Option<Bytes>>>(
        &self,
        path: impl AsRef<str>,
        change: impl FnMut(Option<&Bytes>) -> F,
    ) -> Result<Option<Bytes>> {
        let path = object_path(path.as_ref())?;
        self.replace(path, NO_TOKEN, &Attributes::new(), OnAbsence::Report, change).await
    }

    /// Writes an object that must not exist yet, such as an immutable data file under a unique
    /// name. Costs one write, and needs no lock. A write whose response was lost is recognised, and
    /// succeeds.
    ///
    /// # Errors
    /// - [`AlreadyExists`](ErrorKind::AlreadyExists): the object already exists.
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed): the object may have been written.
    /// - [`InvalidName`](ErrorKind::InvalidName): the [path](Objects#paths) is invalid, or belongs to
    ///   a lock.
    /// - Storage errors.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a write that has begun.
    pub async fn put_new(&self, path: impl AsRef<str>, bytes: impl Into<Bytes>) -> Result<()> {
        let path = object_path(path.as_ref())?;
        self.create(path, bytes.into(), Attributes::new(), NO_TOKEN).await
    }

    /// Begins an operation that writes `path`.
    pub(super) fn begin_write<'a>(
        &'a self,
        path: &'a Path,
    ) -> BoxFuture<'a, Result<ObjectRequests<'a>>> {
        ObjectRequests::for_writing(&self.access, path).boxed()
    }

    /// Replaces the object's content with what `change` makes of it, and starts over after each
    /// conflict. Only a new object gets these `attributes`. `on_absence` may only be `Create` if `change`
    /// always returns content.
    pub(super) async fn replace<F: Future<Output = Option<Bytes>>>(
        &self,
        path: Path,
        token: FencingToken,
        attributes: &Attributes,
        on_absence: OnAbsence,
        mut change: impl FnMut(Option<&Bytes>) -> F,
    ) -> Result<Option<Bytes>> {
        let mut requests = self.begin_write(&path).await?;
        loop {
            // A conflict shows us the object too, but that is out of date after the backoff. A write
            // over it would mostly lose again, and be unconfirmed once its list of ids has moved on.
            let current = requests.read(on_absence).await?;

            // The write is conditional on the version that we check here, so a later holder cannot
            // claim the object in between.
            let metadata = current.as_ref().and_then(|object| object.fence_metadata.as_ref());
            if token != NO_TOKEN
                && let Some(by) = fenced_by(metadata, token)
            {
                return Err(fenced(&path, token, by));
            }

            let old_content = match &current {
                Some(object) if !is_empty(metadata) => Some(&object.content),
                _ => None,
            };
            let Some(content) = change(old_content).await else { return Ok(None) };
            let new = NewObject {
                content: content.clone(),
                attributes: next_attributes(current.as_ref(), attributes),
                fence_metadata: next(metadata, token, requests.new_write_id()),
            };

            match requests.write(current.as_ref(), new).await? {
                WriteResult::Written(_) => return Ok(Some(content)),
                WriteResult::Refused(_) => requests.back_off().await?,
            }
        }
    }

    /// Writes an object on the condition that there is none.
    pub(super) fn create(
        &self,
        path: Path,
        content: Bytes,
        attributes: Attributes,
        token: FencingToken,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // The object is not meant to change, so its ETag need not be unique. Padding would ruin
            // most formats of data files.
            let requests = self.begin_write(&path).await?.without_padding();
            let fence_metadata = next(None, token, requests.new_write_id());
            match requests.write(None, NewObject { content, attributes, fence_metadata }).await? {
                WriteResult::Written(_) => Ok(()),
                WriteResult::Refused(_) => {
                    Err(Error::new(ErrorKind::AlreadyExists, format!("{path} already exists")))
                }
            }
        })
    }
}

/// An object as it was read.
#[derive(Clone)]
pub struct Object {
    stored: FencedObject,
}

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
        &self.stored.content
    }

    /// The content, without a copy.
    pub fn into_bytes(self) -> Bytes {
        self.stored.content
    }

    /// The attributes and metadata, without the library's.
    pub fn attributes(&self) -> &Attributes {
        &self.stored.attributes
    }

    /// The token of the last holder that claimed the object.
    pub fn token(&self) -> Option<FencingToken> {
        self.stored
            .fence_metadata
            .as_ref()
            .map(|metadata| metadata.token)
            .filter(|token| *token != NO_TOKEN)
    }
}
