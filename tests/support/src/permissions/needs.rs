//! The permissions that each request needs on each cloud.
//!
//! None of these rules comes from a recording of a real cloud. Unless marked as assumed, they are
//! documented by the provider:
//!
//! - <https://docs.aws.amazon.com/AmazonS3/latest/userguide/conditional-writes.html>
//! - <https://docs.aws.amazon.com/AmazonS3/latest/userguide/conditional-delete-enforce.html>
//! - <https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObject.html>
//! - <https://learn.microsoft.com/rest/api/storageservices/authorize-with-azure-active-directory>
//! - <https://cloud.google.com/storage/docs/access-control/iam-xml>

use crate::bucket::Cloud;

/// What a request does, in just enough detail to determine the permissions that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Reads an object.
    Read,
    /// Learns from a read that the object doesn't exist. The read itself is authorised first.
    Miss,
    /// Reads a specific version.
    ReadVersion,
    /// Writes only if the object doesn't exist.
    Create,
    /// Writes only if the object has a given version.
    Update,
    /// Writes unconditionally.
    Overwrite,
    /// Deletes unconditionally.
    Delete,
    /// Deletes only if the object has a given version.
    DeleteIf,
    /// Deletes with `If-Match: *`, which any version satisfies.
    DeleteAnyVersion,
    /// Deletes a specific version, which exposes the previous one.
    DeleteVersion,
    /// A batch of deletes. Each delete is also authorised separately.
    Batch,
    /// Lists the keys with a given prefix.
    List,
    /// Any other request. No shipped policy allows these.
    Other,
}

/// One permission that a request needs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Permission {
    /// The permission's name in policies.
    pub action: String,
    /// On S3, an ARN in the bucket `BUCKET`. On other clouds, the key.
    pub resource: String,
    /// The request's condition key on S3, and its value.
    pub context: Option<(&'static str, String)>,
}

/// The common prefix of Azure's action names.
pub(super) const CONTAINERS: &str = "Microsoft.Storage/storageAccounts/blobServices/containers";

impl Cloud {
    /// Returns the permissions needed for `operation` on `key`. For a listing, `key` is the prefix.
    pub fn permissions_for(self, operation: Operation, key: &str) -> Vec<Permission> {
        let on_key = |action| Permission { action, resource: key.to_owned(), context: None };
        match self {
            Self::S3 => on_s3(operation, key),
            Self::Azure => vec![on_key(format!("{CONTAINERS}/{}", on_azure(operation)))],
            Self::Google => {
                // With a hierarchical namespace, a new object may need a new folder (assumed, as
                // the worse case).
                let folders = (operation == Operation::Create)
                    .then(|| on_key("storage.folders.create".to_owned()));
                let actions = on_google(operation).iter();
                actions
                    .map(|action| on_key(format!("storage.objects.{action}")))
                    .chain(folders)
                    .collect()
            }
        }
    }
}

fn on_s3(operation: Operation, key: &str) -> Vec<Permission> {
    let object = |action: &str, context: Option<(&'static str, &str)>| Permission {
        action: format!("s3:{action}"),
        resource: format!("arn:aws:s3:::BUCKET/{key}"),
        context: context.map(|(name, value)| (name, value.to_owned())),
    };
    let if_match = Some(("s3:if-match", "\"etag\""));
    match operation {
        Operation::Read => vec![object("GetObject", None)],
        Operation::ReadVersion => vec![object("GetObjectVersion", None)],
        // Without `ListBucket`, a miss gets 403 instead of 404. It appears to count as a listing
        // whose prefix is the missing key, so a permission limited to a prefix is enough. Amazon
        // doesn't document that, but Ceph copied the behaviour from S3, and a Kopia developer
        // observed it:
        // https://github.com/ceph/ceph/pull/68577
        // https://github.com/kopia/kopia/pull/3072
        Operation::Miss | Operation::List => vec![Permission {
            resource: "arn:aws:s3:::BUCKET".to_owned(),
            ..object("ListBucket", Some(("s3:prefix", key)))
        }],
        Operation::Create => vec![object("PutObject", Some(("s3:if-none-match", "*")))],
        // An ETag precondition reveals something about the object, so it also counts as a read.
        Operation::Update => vec![object("PutObject", if_match), object("GetObject", None)],
        Operation::DeleteIf => vec![object("DeleteObject", if_match), object("GetObject", None)],
        Operation::Overwrite => vec![object("PutObject", None)],
        Operation::Delete => vec![object("DeleteObject", None)],
        Operation::DeleteAnyVersion => vec![object("DeleteObject", Some(("s3:if-match", "*")))],
        Operation::DeleteVersion => vec![object("DeleteObjectVersion", None)],
        Operation::Batch => Vec::new(),
        Operation::Other => vec![object("Other", None)],
    }
}

fn on_azure(operation: Operation) -> &'static str {
    match operation {
        Operation::Read | Operation::Miss | Operation::ReadVersion | Operation::List => {
            "blobs/read"
        }
        Operation::Create | Operation::Update | Operation::Overwrite => "blobs/write",
        Operation::Delete | Operation::DeleteIf | Operation::DeleteAnyVersion => "blobs/delete",
        Operation::DeleteVersion => "blobs/deleteBlobVersion/action",
        Operation::Batch => "write",
        Operation::Other => "other",
    }
}

fn on_google(operation: Operation) -> &'static [&'static str] {
    match operation {
        Operation::Read | Operation::ReadVersion => &["get"],
        // `list` applies to the whole bucket. That a miss needs it is assumed, as the worse case.
        Operation::Miss | Operation::List => &["list"],
        Operation::Create => &["create"],
        // Google treats replacing an object as also deleting it.
        Operation::Update | Operation::Overwrite => &["create", "delete"],
        Operation::Delete
        | Operation::DeleteIf
        | Operation::DeleteAnyVersion
        | Operation::DeleteVersion => &["delete"],
        Operation::Batch | Operation::Other => &["other"],
    }
}
