//! Which permissions each request needs on each cloud. `docs/internals/clouds.md` has the sources.

use crate::bucket::Cloud;

/// What a request does, as far as that decides its permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Reads an object.
    Read,
    /// Learns from a read that there is no object. The read itself is judged first.
    Miss,
    /// Reads a version that it names.
    ReadVersion,
    /// Writes on the condition that there is no object.
    Create,
    /// Writes on the condition of one version.
    Update,
    /// Writes without a condition.
    Overwrite,
    /// Deletes without a condition.
    Delete,
    /// Deletes on the condition of one version.
    DeleteIf,
    /// Deletes with `If-Match: *`, which any version satisfies.
    DeleteAnyVersion,
    /// Deletes a version that it names, and so uncovers the one before.
    DeleteVersion,
    /// Carries deletions, each of which is judged too.
    Batch,
    /// Lists the keys that begin with a text.
    List,
    /// Anything else, which no shipped policy allows.
    Other,
}

/// One permission that a request needs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Permission {
    /// Its name in policies.
    pub action: String,
    /// On S3 an ARN in the bucket `BUCKET`, and elsewhere the key.
    pub resource: String,
    /// The request's condition key on S3, and its value.
    pub context: Option<(&'static str, String)>,
}

/// What the names of Azure's actions begin with.
pub(super) const CONTAINERS: &str = "Microsoft.Storage/storageAccounts/blobServices/containers";

impl Cloud {
    /// The permissions for `operation` on `key`, or for a listing of the keys that begin with it.
    pub fn permissions_for(self, operation: Operation, key: &str) -> Vec<Permission> {
        let on_key = |action| Permission { action, resource: key.to_owned(), context: None };
        match self {
            Self::S3 => on_s3(operation, key),
            Self::Azure => vec![on_key(format!("{CONTAINERS}/{}", on_azure(operation)))],
            Self::Google => {
                let actions = on_google(operation).iter();
                actions.map(|action| on_key(format!("storage.objects.{action}"))).collect()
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
        // The key that is missing counts as the prefix of a listing.
        Operation::Miss | Operation::List => vec![Permission {
            resource: "arn:aws:s3:::BUCKET".to_owned(),
            ..object("ListBucket", Some(("s3:prefix", key)))
        }],
        Operation::Create => vec![object("PutObject", Some(("s3:if-none-match", "*")))],
        // A condition on the ETag reveals something about the object, so it counts as a read too.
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
        Operation::Miss | Operation::List => &["list"],
        Operation::Create => &["create"],
        // Google counts a replacement as a deletion.
        Operation::Update | Operation::Overwrite => &["create", "delete"],
        Operation::Delete
        | Operation::DeleteIf
        | Operation::DeleteAnyVersion
        | Operation::DeleteVersion => &["delete"],
        Operation::Batch | Operation::Other => &["other"],
    }
}
