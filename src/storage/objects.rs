//! The user's own objects, which carry [`FenceMetadata`]: read whole, and written by compare-and-swap.

use std::time::Duration;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{Attribute, Attributes};

use crate::record::{FenceMetadata, WriteId, content_length, padding};
use crate::storage::requests::FetchedObject;
use crate::storage::requests::failure::Failure;
use crate::storage::requests::retry::Retries;
use crate::storage::{Backend, ConditionalWrite, RecordStore, RetryPolicy, Version, WriteOutcome};
use crate::types::error::{Error, ErrorKind, Result};

/// The format of `content`, if its readers refuse a file with more bytes at its end.
fn strict_format(content: &[u8]) -> Option<&'static str> {
    const ENDS: [(&[u8], &str); 5] = [
        (b"PAR1", "Parquet"),
        (b"PARE", "Parquet"),
        (b"ARROW1", "Arrow"),
        (b"FEA1", "Feather"),
        (b"LANC", "Lance"),
    ];
    const BEGINS: [(&[u8], &str); 8] = [
        (b"PK\x03\x04", "a zip file"),
        (b"PK\x05\x06", "a zip file"),
        (b"ORC", "ORC"),
        (b"Obj\x01", "Avro"),
        (b"\x1f\x8b", "gzip"),
        (b"BZh", "bzip2"),
        (b"\xfd7zXZ", "xz"),
        (b"\x28\xb5\x2f\xfd", "Zstandard"),
    ];
    let ends = ENDS.into_iter().find(|(magic, _)| content.ends_with(magic));
    let begins = || BEGINS.into_iter().find(|(magic, _)| content.starts_with(magic));
    ends.or_else(begins).map(|(_, format)| format)
}

/// An object as it was read.
#[derive(Clone, Debug)]
pub(crate) struct FencedObject {
    /// The body without padding.
    pub(crate) content: Bytes,
    /// The attributes without the stamp.
    pub(crate) attributes: Attributes,
    pub(crate) stamp: Option<FenceMetadata>,
    pub(crate) version: Version,
}

/// The result of a conflict: the object that the store holds instead of the new one.
#[derive(Debug)]
pub(crate) struct ConflictingObject {
    pub(crate) now: Option<FencedObject>,
    /// Whether the new object was certainly never written: the store refused it, and nothing between this
    /// process and the store can have sent it twice.
    pub(crate) refused: bool,
}

/// An object to write.
#[derive(Clone, Debug)]
pub(crate) struct NewObject {
    pub(crate) content: Bytes,
    pub(crate) attributes: Attributes,
    pub(crate) stamp: FenceMetadata,
}

impl RecordStore {
    /// Reads a whole object, and retries as `policy` allows. Returns `None` if there is no object.
    ///
    /// # Errors
    /// The store did not respond, or the object's stamp is damaged.
    pub(crate) async fn read_object(
        &self,
        path: &Path,
        policy: RetryPolicy,
    ) -> Result<Option<FencedObject>> {
        let read = |limit| self.get_object(path, limit);
        Retries::new(self, policy).read(read, |kind| kind == ErrorKind::Unavailable).await
    }

    async fn get_object(&self, path: &Path, limit: Duration) -> Result<Option<FencedObject>> {
        match self.get(path, None, usize::MAX, limit).await {
            Ok(fetched) => fenced_object(path, fetched).map(Some),
            Err(Failure::Absent { .. }) => Ok(None),
            Err(failure) => Err(failure.into_error(path)),
        }
    }

    /// Writes an object if the store still holds the `expected` version, or none.
    pub(crate) async fn compare_and_swap_object(
        &self,
        path: &Path,
        expected: Option<&Version>,
        new: &NewObject,
        pad: bool,
        policy: RetryPolicy,
    ) -> WriteOutcome<ConflictingObject> {
        let mut attributes = new.attributes.clone();
        for (name, value) in new.stamp.encode() {
            attributes.insert(Attribute::Metadata(name.into()), value.into());
        }
        let mark = new.stamp.last_write();
        let has_digests =
            matches!(self.backend, Backend::Custom | Backend::Cloud { has_digests: true });
        let body = match mark.filter(|_| pad && has_digests) {
            Some(mark) => {
                if let Some(format) = strict_format(&new.content) {
                    let message = format!(
                        "this store would add blanks to {path}, and no tool reads {format} with blanks at its end: \
                         write the file with `put_new` under a new name, and its name into a fenced text object"
                    );
                    return WriteOutcome::Failed(Error::new(ErrorKind::InvalidOptions, message));
                }
                [&new.content[..], &padding(mark)].concat().into()
            }
            None => new.content.clone(),
        };
        let write = ConditionalWrite { key: path, expected, body, attributes };
        let failure = match self.attempt(&write, policy).await {
            Ok(version) => return WriteOutcome::Applied(version),
            Err(failure) => failure,
        };
        let mut retries = Retries::new(self, policy);
        let read = |limit| self.get_object(path, limit);
        let outcome = retries.resolve(&write, failure, read, |found| {
            found.as_ref().map(|object| (&object.version, mark.is_some() && object.mark() == mark))
        });
        match outcome.await {
            WriteOutcome::Failed(error) => WriteOutcome::Failed(error),
            WriteOutcome::Applied(version) => WriteOutcome::Applied(version),
            WriteOutcome::Unknown(error) => WriteOutcome::Unknown(error),
            WriteOutcome::Conflict(now) => {
                let refused = retries.all_refused && self.is_direct;
                WriteOutcome::Conflict(ConflictingObject { now, refused })
            }
        }
    }
}

impl FencedObject {
    pub(crate) fn mark(&self) -> Option<WriteId> {
        self.stamp.as_ref().and_then(FenceMetadata::last_write)
    }
}

fn fenced_object(path: &Path, fetched: FetchedObject) -> Result<FencedObject> {
    let metadata = |name: &'static str| fetched.attributes.get(&Attribute::Metadata(name.into()));
    let stamp =
        FenceMetadata::decode(|name| metadata(name).map(AsRef::as_ref)).map_err(|error| {
            let message = format!(
                "the fencing metadata of {path} is damaged; leaselock did not change the object"
            );
            Error::new(ErrorKind::UnreadableRecord, message)
                .with_hint(
                    "to start over, write the object without this metadata, using another tool",
                )
                .caused_by(error)
        })?;
    let attributes = fetched
        .attributes
        .iter()
        .filter(|entry| !matches!(entry.0, Attribute::Metadata(name) if FenceMetadata::owns(name)))
        .map(|(attribute, value)| (attribute.clone(), value.clone()))
        .collect();
    let body = fetched.body.unwrap_or_default();
    let length = stamp.as_ref().map_or(body.len(), |stamp| content_length(&body, stamp));
    Ok(FencedObject {
        content: body.slice(..length),
        attributes,
        stamp,
        version: Version::of(&fetched.meta),
    })
}
