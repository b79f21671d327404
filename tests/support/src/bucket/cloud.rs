//! The real clouds, whose behaviour the bucket and the proxy imitate.

/// A provider of object storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cloud {
    /// Amazon S3.
    S3,
    /// Azure Blob Storage.
    Azure,
    /// Google Cloud Storage.
    Google,
}

impl Cloud {
    /// All of them, for tests that run once for each.
    pub const ALL: [Self; 3] = [Self::S3, Self::Azure, Self::Google];
}
