//! Reads and writes fenced objects: the user's own objects, protected by a lock's fencing token.
//!
//! Each object carries [`FenceMetadata`]: the highest fencing token that has written it, and the
//! random ids of its latest writes. `fencing/` decides whether a write is allowed. This module
//! transfers whole objects, and writes by compare-and-swap so that the decision still holds when
//! the write is applied.
//!
//! On S3, the ETag is a digest of the body alone. If a new holder only raised the token in the
//! metadata, the ETag wouldn't change and the former holder's `If-Match` would still succeed. On
//! such stores we therefore add *padding*, whitespace that encodes the write id, and strip it when
//! reading (hazard H3).

use std::time::Duration;

use bytes::Bytes;
use leaselock_io::backend::version::version_of;
use leaselock_io::backend::{Backend, Delivery};
use leaselock_io::transport::error::OnAbsence;
use leaselock_io::transport::response::KmsKey;
use leaselock_io::transport::transfers::Transfers;
use leaselock_io::transport::{FetchedObject, Transport};
use object_store::path::Path;
use object_store::{Attribute, Attributes};
use proto::record::{FenceMetadata, WriteId, find_padding, pad_at_end, pad_json};
use proto::storage::{RetryPolicy, Version, WriteOutcome};
use proto::types::error::{Error, ErrorKind, Result};

use crate::storage::check::verifier::Verifier;
use crate::storage::write::attempt::ConditionalWrite;
use crate::storage::write::read_back::{Found, Retries};

/// No cloud accepts a longer key. Azure counts characters, whereas S3 and Google count bytes.
const MAX_KEY_CHARS: usize = 1024;

/// A fenced object read from the store.
#[derive(Clone, Debug)]
pub(crate) struct FencedObject {
    /// The body without padding.
    pub(crate) content: Bytes,
    /// The user's attributes, without the fence metadata.
    pub(crate) attributes: Attributes,
    /// `None` if the object was written by another tool.
    pub(crate) fence_metadata: Option<FenceMetadata>,
    pub(crate) kms_key: Option<KmsKey>,
    pub(crate) version: Version,
}

impl FencedObject {
    /// Separates our padding and fence metadata from the user's content and attributes.
    ///
    /// # Errors
    /// Fails if the fence metadata is corrupt. Treating it as absent would let any token write the
    /// object.
    fn from_fetched(path: &Path, fetched: FetchedObject) -> Result<Self> {
        let metadata = |name: &'static str| {
            fetched.attributes.get(&Attribute::Metadata(name.into())).map(AsRef::as_ref)
        };
        let fence = FenceMetadata::decode(metadata).map_err(|error| {
            let message = format!(
                "the fencing metadata of {path} is corrupt; leaselock did not change the object"
            );
            let hint = "to start over, write the object without this metadata, using another tool";
            Error::new(ErrorKind::UnreadableRecord, message).with_hint(hint).caused_by(error)
        })?;

        // Strip the fence metadata. Callers pass these attributes to the user and to the next
        // write, which adds its own.
        let attributes = without_fence_metadata(&fetched.attributes);

        // Objects are read with no size limit, so the body is always present.
        let body = fetched.body.unwrap_or_default();
        // An object written by another tool has no padding, so its whole body is content.
        let last_write = fence.as_ref().and_then(FenceMetadata::last_write);
        let content = match last_write.and_then(|write_id| find_padding(&body, write_id)) {
            None => body,
            Some(padding) if padding.end == body.len() => body.slice(..padding.start),
            Some(padding) => [&body[..padding.start], &body[padding.end..]].concat().into(),
        };
        let kms_key = fetched.response.and_then(|response| response.kms_key);
        let version = version_of(&fetched.meta);
        Ok(Self { content, attributes, fence_metadata: fence, kms_key, version })
    }

    /// Returns the id of the write that created this version, which lets a writer recognise its own
    /// write if the response was lost. `None` if another tool wrote the object without fence
    /// metadata.
    pub(crate) fn last_write(&self) -> Option<WriteId> {
        self.fence_metadata.as_ref().and_then(FenceMetadata::last_write)
    }
}

fn without_fence_metadata(attributes: &Attributes) -> Attributes {
    attributes
        .iter()
        .filter(|(attribute, _)| !is_fence_metadata(attribute))
        .map(|(attribute, value)| (attribute.clone(), value.clone()))
        .collect()
}

/// Whether `attribute` is a metadata entry added by fenced writes, such as the token, rather than
/// user metadata or a header such as the content type. Clouds ignore the case of names.
fn is_fence_metadata(attribute: &Attribute) -> bool {
    matches!(attribute, Attribute::Metadata(name) if FenceMetadata::owns(&name.to_ascii_lowercase()))
}

/// An object to write.
#[derive(Clone, Debug)]
pub(crate) struct NewObject {
    pub(crate) content: Bytes,
    /// The user's attributes.
    pub(crate) attributes: Attributes,
    /// Its latest write id identifies this write.
    pub(crate) fence_metadata: FenceMetadata,
    /// The key of the version that this replaces.
    pub(crate) kms_key: Option<KmsKey>,
}

/// Details of a conflict: the object didn't have the version that our write expected.
#[derive(Debug)]
pub(crate) struct ConflictingObject {
    /// The object now in the store, if any.
    pub(crate) current: Option<FencedObject>,
    /// Whether our write was definitely never applied. If false, it may have been applied and then
    /// overwritten, so the caller must look for its write id in the fence metadata.
    pub(crate) never_applied: bool,
}

/// Reads a whole object, retrying transient errors as `policy` allows. Returns `None` if it doesn't
/// exist.
///
/// # Errors
/// The read failed, or the fence metadata is corrupt.
pub(super) async fn read(
    transport: &Transport,
    path: &Path,
    on_absence: OnAbsence,
    policy: RetryPolicy,
    transfers: &Transfers,
) -> Result<Option<FencedObject>> {
    check_key(transport.backend(), path)?;
    let read = |timeout| read_once(transport, path, on_absence, timeout, transfers);
    // Retry only outages. A denial or corrupt metadata would just fail again.
    Retries::new(transport, policy).with_transfers(transfers).read(read, Error::is_transient).await
}

/// Reads a whole object once, leaving retries to the caller. Returns `None` if it doesn't exist.
async fn read_once(
    transport: &Transport,
    path: &Path,
    on_absence: OnAbsence,
    timeout: Duration,
    transfers: &Transfers,
) -> Result<Option<FencedObject>> {
    match transport.get_with(path, None, usize::MAX, timeout, Some(transfers)).await {
        Ok(fetched) => FencedObject::from_fetched(path, fetched).map(Some),
        Err(error) if error.shows_absence(on_absence) => Ok(None),
        Err(error) => Err(error.into_error(path)),
    }
}

/// Which content may be padded on stores that can give identical bodies the same ETag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Padding {
    /// Don't pad: the object is written only once, or the user guarantees that the store never
    /// repeats an ETag.
    Unneeded,
    /// Pad JSON, and reject any other content.
    OnlyJson,
    /// Pad any content. The user guarantees that the object's readers tolerate it.
    AnyContent,
}

/// A conditional write of a fenced object.
pub(super) struct ObjectWrite<'a> {
    pub(super) path: &'a Path,
    /// The version that the object must have, or `None` if it must not exist.
    pub(super) expected: Option<&'a Version>,
    pub(super) new: &'a NewObject,
    pub(super) padding: Padding,
}

impl ObjectWrite<'_> {
    /// Sends the write, and reads the object back if the store does not acknowledge it.
    pub(super) async fn compare_and_swap(
        &self,
        transport: &Transport,
        verifier: &Verifier,
        policy: RetryPolicy,
        transfers: &Transfers,
    ) -> WriteOutcome<ConflictingObject> {
        if let Err(error) = check_key(transport.backend(), self.path) {
            return WriteOutcome::Failed(error);
        }
        let body = match self.body(transport.backend()) {
            Ok(body) => body,
            Err(error) => return WriteOutcome::Failed(error),
        };
        let attributes = self.attributes();
        let write = ConditionalWrite {
            key: self.path,
            expected: self.expected,
            body,
            attributes,
            kms_key: self.new.kms_key.as_ref(),
            transfers: Some(transfers),
        };

        let error = match write.send(transport, verifier, policy).await {
            Ok(version) => return WriteOutcome::Applied(version),
            Err(error) => error,
        };

        let our_id = self.new.fence_metadata.last_write();
        let read =
            |timeout| read_once(transport, self.path, write.on_absence(), timeout, transfers);
        let mut retries = Retries::new(transport, policy).with_transfers(transfers);
        let outcome = retries.resolve(verifier, &write, error, read, |found| match found {
            None => Found::Nothing,
            // All our writes have an id, so `is_some` is only defensive: if both ids were missing,
            // another tool's write would be mistaken for ours.
            Some(object) if our_id.is_some() && object.last_write() == our_id => {
                Found::OurWrite(&object.version)
            }
            Some(object) => Found::OtherWrite(&object.version),
        });

        match outcome.await {
            WriteOutcome::Applied(version) => WriteOutcome::Applied(version),
            WriteOutcome::Unknown(error) => WriteOutcome::Unknown(error),
            WriteOutcome::Failed(error) => WriteOutcome::Failed(error),
            WriteOutcome::Conflict(current) => {
                // An attempt that timed out may have been applied and then overwritten. And if
                // requests can be duplicated, the store may have rejected a duplicate after
                // applying the original (hazard H1). Reporting `never_applied` in either case could
                // make the caller apply its change twice.
                let never_applied =
                    retries.were_all_rejected() && transport.delivery() == Delivery::AtMostOnce;
                WriteOutcome::Conflict(ConflictingObject { current, never_applied })
            }
        }
    }

    /// Returns the user's attributes plus the fence metadata. A user attribute with one of our
    /// names is dropped, so that it can't replace the token.
    fn attributes(&self) -> Attributes {
        let mut attributes = without_fence_metadata(&self.new.attributes);
        for (name, value) in self.new.fence_metadata.encode() {
            attributes.insert(Attribute::Metadata(name.into()), value.into());
        }
        attributes
    }

    /// Returns the content, padded if the store might otherwise reuse an earlier ETag.
    ///
    /// # Errors
    /// Fails if the content needs padding, but padding might make it unreadable to other tools.
    fn body(&self, backend: &Backend) -> Result<Bytes> {
        let content = &self.new.content;
        let needs_padding = self.padding != Padding::Unneeded && backend.may_repeat_versions();
        let write_id = match self.new.fence_metadata.last_write() {
            Some(write_id) if needs_padding => write_id,
            // No padding is needed. Matching on the id is only defensive, since every write has
            // one.
            _ => return Ok(content.clone()),
        };

        match pad_json(content, write_id) {
            Some(body) => Ok(body.into()),
            None if self.padding == Padding::AnyContent => Ok(pad_at_end(content, write_id).into()),
            None => Err(not_json(self.path)),
        }
    }
}

/// Rejects a key that is too long for every cloud. Memory stands in for a cloud in tests, so it has
/// the same limit. Directories and custom stores have their own.
fn check_key(backend: &Backend, key: &Path) -> Result<()> {
    let length = key.as_ref().chars().count();
    if length <= MAX_KEY_CHARS || matches!(backend, Backend::Directory(_) | Backend::Custom) {
        return Ok(());
    }
    let message = format!(
        "the path has {length} characters with the store's prefix, but no cloud accepts more than \
         {MAX_KEY_CHARS}"
    );
    Err(Error::new(ErrorKind::InvalidName, message)
        .with_hint("use a shorter path; `escape` shortens a long string"))
}

/// Returns the error for content that needs padding but isn't allowed to be padded.
fn not_json(path: &Path) -> Error {
    let message = format!(
        "{path} was not changed: on this store leaselock has to pad the object with whitespace, \
         which can damage anything but JSON objects and arrays"
    );
    Error::new(ErrorKind::InvalidOptions, message).with_hint(
        "write a JSON object or array, give the file a new name with `put_new`, or publish it \
         through a draft, as the page on fences shows; if its readers ignore whitespace at the \
         end, set `allow_padding` on `objects()` (in Node.js, `putNew` and `allowPadding`)",
    )
}
