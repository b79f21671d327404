//! Decides which attributes a write inherits from the version that it replaces.
//!
//! Sync tools store a file's modification time or checksum in the object's metadata, and rely on
//! the next upload to erase it. If we kept those values, the tools would miss a change that leaves
//! the size the same, or reject the download as corrupt. This applies to claims too, because a
//! claim's padding changes the object's bytes.

use object_store::{Attribute, Attributes};
use proto::protocol::fencing::is_empty;

use crate::storage::objects::FencedObject;

/// Metadata names that other tools use to describe an object's bytes, each annotated with its
/// source. Copying an object can carry its metadata to another cloud, so the whole list applies to
/// every store.
const TIMES_AND_CHECKSUMS: [&str; 9] = [
    // rclone: `metaMtime` in the `s3` and `googlecloudstorage` backends, `modTimeKey` in
    // `azureblob`.
    "mtime",
    // rclone: `metaMD5Hash` in `s3`. On the other two clouds, it keeps the checksum in an object
    // property that we never copy.
    "md5chksum",
    // s3cmd: `S3/S3.py`. Contains both the time and the MD5.
    "s3cmd-attrs",
    // gsutil and `gcloud storage`: `posix_util.py` in each. rclone uses it too.
    "goog-reserved-file-mtime",
    // Cloud Storage FUSE: `internal/fs/inode/file.go`.
    "gcsfuse_mtime",
    // MinIO's mc: `parseAttribute` and `activeActiveSourceModTimeKey`.
    "mc-attrs",
    "mm-source-mtime",
    // AzCopy: `POSIXModTimeMeta`.
    "modtime",
    // Amazon FSx for Lustre: the page on POSIX metadata in its user guide.
    "file-mtime",
];

/// Returns the attributes for a write that replaces `current`. `of_new_objects` are the attributes
/// that the user configured for new objects.
pub(super) fn next_attributes(
    current: Option<&FencedObject>,
    of_new_objects: &Attributes,
) -> Attributes {
    let Some(current) = current else { return of_new_objects.clone() };

    let mut attributes: Attributes = current
        .attributes
        .iter()
        .filter(|(attribute, _)| !is_time_or_checksum(attribute))
        .map(|(attribute, value)| (attribute.clone(), value.clone()))
        .collect();

    // The object is only an empty claim so far. Keep the user's own time and checksum, which
    // describe the first content that will be written.
    if is_empty(current.fence_metadata.as_ref()) {
        for (attribute, value) in of_new_objects {
            if is_time_or_checksum(attribute) {
                attributes.insert(attribute.clone(), value.clone());
            }
        }
    }
    attributes
}

fn is_time_or_checksum(attribute: &Attribute) -> bool {
    let Attribute::Metadata(name) = attribute else { return false };
    TIMES_AND_CHECKSUMS.iter().any(|known| known.eq_ignore_ascii_case(name))
}
