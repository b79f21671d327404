//! Reads the user's objects and updates them by compare-and-swap.
//!
//! An update reads the object, computes the new content, and writes it conditionally on the version
//! that was read. The object's *fence metadata* stores the largest token that has written to it,
//! and the ids of its most recent writes.
//!
//! A holder can *claim* a path (mark it with its token) before any object exists there. This
//! creates an object that is marked as empty, which readers must treat as absent.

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

/// The token used by writers that hold no lock. It is never issued to a holder. Such a writer is
/// never fenced out, and leaves the object's token unchanged.
const NO_TOKEN: FencingToken = FencingToken::ZERO;

/// A handle for reading whole objects on a store and updating them by compare-and-swap.
///
/// Use it for small objects that change, such as a manifest, a pointer or a state file. Get one
/// from [`Store::objects`](crate::Store::objects) or
/// [`Store::objects_on`](crate::Store::objects_on), and pass it to
/// [`LockGuard::fence`](crate::LockGuard::fence) to create a [`Fence`](crate::fencing::Fence). It
/// is cheap to clone.
///
/// # Paths
///
/// A path is the object's key relative to the store's prefix. It is used exactly as written, as in
/// boto3 or pyarrow. You can also pass a [`Path`], which refers to the same object as it does in
/// your own client.
///
/// **To give the same string to your own client, use [`Path::parse`].** `Path::from`, `into` and
/// [`Path::join`] percent-encode `%`, non-ASCII letters and some punctuation, so your client would
/// store `city=Köln/a` as `city=K%C3%B6ln/a`.
///
/// A path is rejected with [`InvalidName`](ErrorKind::InvalidName) if it contains a backslash or a
/// control character, or if any segment is empty or ends in a dot. On a cloud and in memory, the
/// prefix and the path together can have at most 1,024 characters.
///
/// # Additions to your objects
///
/// The library adds two metadata entries to each object:
///
/// - `leaselocktoken` is the token of the last holder that claimed the object.
/// - `leaselockmarks` lets a writer recognise its own write after a lost response.
///
/// Your attributes and metadata are preserved. The exceptions are the modification times and
/// checksums stored by sync tools, such as rclone's `mtime` and `md5chksum`, because they describe
/// the old bytes. On a store opened by its URL, the object also keeps its KMS key or Azure
/// encryption scope, unless a store option names a key. Tags, ACLs, the storage class and any other
/// encryption are reset to the bucket's settings or the store's options.
///
/// **On S3 and unknown stores**, [`claim`](crate::fencing::Fence::claim),
/// [`put`](crate::fencing::Claimed::put), [`put_fenced`](crate::fencing::Fence::put_fenced) and
/// [`update`](Self::update) add *padding* to the content: 64 spaces and tabs, which
/// [`read`](Self::read) removes. On these stores, the ETag is a digest of the body alone. Without
/// padding, a claim wouldn't change the ETag, and a former holder that was frozen could still
/// write.
///
/// Other programs see the padding, which would damage most formats. On these stores, therefore,
/// **the content must be a JSON object or array, or JSON Lines of objects or arrays**. Write other
/// files under new names with [`put_new`](crate::fencing::Fence::put_new), which adds no padding.
/// See also [`allow_padding`](Self::allow_padding) and
/// [`etags_are_unique`](Self::etags_are_unique).
///
/// Empty content becomes a line of whitespace, which many JSON Lines readers reject, so keep at
/// least one line in those files. Don't read padded JSON with a YAML parser, which may reject the
/// tabs.
///
/// **In a directory store**, each object is a subdirectory whose name ends in `#`, so only this
/// library can read it. Reading or claiming a plain file fails.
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

    /// Sets a timeout for each call as a whole.
    ///
    /// The timeout covers uploads, downloads, and retries after conflicts and storage errors. An
    /// attempt that starts near the deadline still gets enough time for a small request, and so
    /// does the read that checks whether a write was applied.
    ///
    /// By default, a call retries for 60 s, with extra time for large objects. An upload gets one
    /// more second per 10 kB, up to 15 minutes, and a download continues as long as bytes keep
    /// arriving.
    #[must_use]
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.access.timeout = Some(limit);
        self
    }

    /// Sets whether content other than JSON may be [padded](Self#additions-to-your-objects).
    ///
    /// By default, such content is rejected on stores that need padding. With this option, the
    /// padding is appended at its very end.
    ///
    /// Enable this only if every reader of these objects ignores the padding, for example because
    /// it reads through this library. Padding damages CSV, YAML and many binary formats. You don't
    /// need this option to read padded objects.
    #[must_use]
    pub fn allow_padding(mut self, yes: bool) -> Self {
        self.access.allows_padding = yes;
        self
    }

    /// Declares that the store gives every write a new ETag, even if the body is identical.
    ///
    /// Objects then need no padding. The library already knows that this is true of Azure, Google
    /// Cloud Storage, directories and in-memory stores.
    ///
    /// **This is unsafe on S3**, where it would let a frozen former holder's write succeed.
    #[must_use]
    pub fn etags_are_unique(mut self, yes: bool) -> Self {
        self.access.etags_are_unique = yes;
        self
    }

    /// Reads an object.
    ///
    /// Returns `None` if the object doesn't exist, including when its path has only been claimed.
    ///
    /// # Errors
    /// - [`InvalidName`](ErrorKind::InvalidName): the [path](Self#paths) is invalid.
    /// - [`UnreadableRecord`](ErrorKind::UnreadableRecord): the object's fencing metadata is
    ///   corrupt, a cloud returns metadata that isn't ASCII, or the path is a plain file in a
    ///   directory store.
    /// - The store didn't respond.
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

    /// Updates an object without a lock, using optimistic concurrency.
    ///
    /// `change` receives the current content, or `None` if the object doesn't exist. It returns the
    /// new content, or `None` to write nothing. After a conflict, `change` is called again, with
    /// exponential backoff, until the [`timeout`](Self::timeout) expires, so it should have no side
    /// effects.
    ///
    /// Prefer a lock if the object changes more than a few times a second, or if `change` is slow.
    /// A lock's waiters take turns, whereas with `update` a continuous writer can starve another
    /// for seconds. Also, an object remembers only 24 writes, so the call fails with `Unconfirmed`
    /// if that many other writes happen while `change` runs.
    ///
    /// Returns the new content if it was written.
    ///
    /// Don't use this on fenced objects. A holder that has claimed the object would get a
    /// [`Conflict`](ErrorKind::Conflict).
    ///
    /// **If one writer uses `update` on an object, all writers must, or a change can be applied
    /// twice.** `update` recognises its own writes by the object's metadata. A write from another
    /// client, even a conditional one, erases that metadata unless the client writes back the
    /// metadata that it read. The Node.js package has no `update`, so if it also writes the object,
    /// use a lock and a fence in every program.
    ///
    /// # Errors
    /// - Any error that `change` returns, for example because it can't parse the content. Nothing
    ///   is written in that case.
    /// - [`Conflict`](ErrorKind::Conflict): other writers kept getting there first until the
    ///   timeout expired.
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed): the change may have been written, so calling
    ///   again could apply it twice. If that matters, store an id with each change and have
    ///   `change` check for it.
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): the content is not JSON, and this store
    ///   needs [padding](Objects#additions-to-your-objects).
    /// - [`InvalidName`](ErrorKind::InvalidName): the [path](Objects#paths) is invalid or belongs
    ///   to a lock.
    /// - Storage errors.
    ///
    /// # Cancel safety
    /// Dropping the future doesn't stop a write that has already started.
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

    /// Like [`update`](Self::update), but awaits the future that `change` returns. Used by language
    /// bindings that compute the new content on another thread.
    #[doc(hidden)]
    pub async fn update_async<F: Future<Output = Option<Bytes>>>(
        &self,
        path: impl AsRef<str>,
        change: impl FnMut(Option<&Bytes>) -> F,
    ) -> Result<Option<Bytes>> {
        let path = object_path(path.as_ref())?;
        self.replace(path, NO_TOKEN, &Attributes::new(), OnAbsence::Report, change).await
    }

    /// Writes an object that must not exist yet, such as an immutable data file with a unique name.
    ///
    /// If writers race for one name, such as a table's next numbered commit, never delete an object
    /// that a slow writer might still try to create. Its call would succeed, although readers have
    /// moved past that name.
    ///
    /// Don't guard a job by creating an "I have started" object. If the job crashes, the object
    /// remains and the job can never run again. Use [`once`](crate::Store::once) instead.
    ///
    /// This costs one write and needs no lock. If the write is applied but its response is lost,
    /// the call recognises its own write and succeeds.
    ///
    /// A delayed request can recreate an object that has since been deleted, even through a fence.
    ///
    /// # Errors
    /// - [`AlreadyExists`](ErrorKind::AlreadyExists): the object already exists.
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed): the object may have been written.
    /// - [`InvalidName`](ErrorKind::InvalidName): the [path](Objects#paths) is invalid or belongs
    ///   to a lock.
    /// - Storage errors.
    ///
    /// # Cancel safety
    /// Dropping the future doesn't stop a write that has already started.
    pub async fn put_new(&self, path: impl AsRef<str>, bytes: impl Into<Bytes>) -> Result<()> {
        let path = object_path(path.as_ref())?;
        self.create(path, bytes.into(), Attributes::new(), NO_TOKEN).await
    }

    /// Starts an operation that writes to `path`.
    pub(super) fn begin_write<'a>(
        &'a self,
        path: &'a Path,
    ) -> BoxFuture<'a, Result<ObjectRequests<'a>>> {
        ObjectRequests::for_writing(&self.access, path).boxed()
    }

    /// Replaces the object's content with the output of `change`, starting over after each
    /// conflict.
    ///
    /// `attributes` apply only if the object is new. `on_absence` may be `Create` only if `change`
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
            // Read again on every attempt. A conflict also returns the object, but that copy is out
            // of date after the backoff. A write based on it would usually conflict again, and
            // would be unconfirmed if the object's list of write ids no longer reached back that
            // far.
            let current = requests.read(on_absence).await?;

            // The write is conditional on the version checked here, so it can't succeed if a later
            // holder claims the object in between.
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
                kms_key: current.as_ref().and_then(|object| object.kms_key.clone()),
            };

            match requests.write(current.as_ref(), new).await? {
                WriteResult::Written(_) => return Ok(Some(content)),
                WriteResult::Refused(_) => requests.back_off().await?,
            }
        }
    }

    /// Writes an object only if it doesn't already exist.
    pub(super) fn create(
        &self,
        path: Path,
        content: Bytes,
        attributes: Attributes,
        token: FencingToken,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // The object is never meant to change, so it doesn't need a unique ETag, and padding
            // would corrupt most data file formats.
            let requests = self.begin_write(&path).await?.without_padding();
            let fence_metadata = next(None, token, requests.new_write_id());
            let new = NewObject { content, attributes, fence_metadata, kms_key: None };
            match requests.write(None, new).await? {
                WriteResult::Written(_) => Ok(()),
                WriteResult::Refused(_) => {
                    Err(Error::new(ErrorKind::AlreadyExists, format!("{path} already exists")))
                }
            }
        })
    }
}

/// An object that was read from the store.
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
    /// Returns the object's content.
    pub fn bytes(&self) -> &Bytes {
        &self.stored.content
    }

    /// Consumes the object and returns its content without copying.
    pub fn into_bytes(self) -> Bytes {
        self.stored.content
    }

    /// Returns the object's attributes and metadata, excluding the library's own metadata.
    pub fn attributes(&self) -> &Attributes {
        &self.stored.attributes
    }

    /// Returns the token of the last holder that claimed the object, if any.
    pub fn token(&self) -> Option<FencingToken> {
        self.stored
            .fence_metadata
            .as_ref()
            .map(|metadata| metadata.token)
            .filter(|token| *token != NO_TOKEN)
    }
}
