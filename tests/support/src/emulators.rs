//! The stores to test against, and their URLs.
//!
//! An environment variable holds the complete URL of each store outside the test process, with its options.
//! `localstack/up.sh` starts these stores, and `localstack/env.sh` prints the variables.
//!
//! A test that uses such a store has `#[ignore = "needs an emulator"]`, and fails if it is run without it.

use std::fmt;
use std::hash::{BuildHasher, Hasher, RandomState};

use tempfile::TempDir;

use crate::bucket::Cloud;
use crate::proxy::FaultProxy;

/// A store to test against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Backend {
    /// `memory://`.
    Memory,
    /// `file://` in a new directory.
    File,
    /// An emulator of Amazon S3.
    Ministack,
    /// MinIO, a real S3 store.
    Minio,
    /// Microsoft's emulator of Azure Blob Storage.
    Azurite,
    /// An emulator of Google Cloud Storage (fake-gcs-server).
    Gcs,
    /// The bucket of `./test bucket`. It may be in a real cloud, so no other test uses it.
    Bucket,
}

impl Backend {
    /// The stores that need no account in a cloud.
    pub const ALL: [Self; 6] =
        [Self::Memory, Self::File, Self::Ministack, Self::Minio, Self::Azurite, Self::Gcs];

    /// The name in lower case.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::File => "file",
            Self::Ministack => "ministack",
            Self::Azurite => "azurite",
            Self::Gcs => "gcs",
            Self::Minio => "minio",
            Self::Bucket => "bucket",
        }
    }

    /// The environment variable that holds the store's URL. `None` for a store inside the process.
    pub fn variable(&self) -> Option<&'static str> {
        match self {
            Self::Memory | Self::File => None,
            Self::Ministack => Some("LEASELOCK_TEST_MINISTACK"),
            Self::Azurite => Some("LEASELOCK_TEST_AZURITE"),
            Self::Gcs => Some("LEASELOCK_TEST_GCS"),
            Self::Minio => Some("LEASELOCK_TEST_MINIO"),
            Self::Bucket => Some("LEASELOCK_TEST_BUCKET"),
        }
    }

    /// The cloud that this store stands in for.
    pub fn cloud(&self) -> Option<Cloud> {
        match self {
            Self::Ministack | Self::Minio => Some(Cloud::S3),
            Self::Azurite => Some(Cloud::Azure),
            Self::Gcs => Some(Cloud::Google),
            Self::Memory | Self::File | Self::Bucket => None,
        }
    }

    /// Whether clients reach this store over HTTP.
    pub fn is_http(&self) -> bool {
        self.variable().is_some()
    }

    /// The store's URL from the environment. `None` when the variable is not set or empty, and for
    /// [`Backend::File`], which only has URLs of new directories.
    pub fn url(&self) -> Option<String> {
        match self.variable() {
            None if *self == Self::Memory => Some("memory:///".into()),
            None => None,
            Some(variable) => std::env::var(variable).ok().filter(|url| !url.is_empty()),
        }
    }

    /// A URL for one test: a new prefix in the bucket, a new directory, or an empty memory.
    ///
    /// # Panics
    /// When the store's variable is not set, or when no temporary directory can be made.
    #[track_caller]
    pub fn fresh_url(&self) -> TestUrl {
        let mut dir = None;
        let url = match self {
            Self::Memory => "memory:///".into(),
            Self::File => {
                let new = tempfile::Builder::new()
                    .prefix("leaselock-")
                    .tempdir()
                    .expect("a temporary directory");
                let url = url::Url::from_file_path(new.path()).expect("an absolute path");
                dir = Some(new);
                url.into()
            }
            _ => with_prefix(&self.required_url(), &format!("t-{}", random_hex())),
        };
        TestUrl { url, backend: *self, dir, proxy: None }
    }

    #[track_caller]
    fn required_url(&self) -> String {
        let Some(url) = self.url() else {
            let variable = self.variable().expect("a store outside the process");
            let remedy = match self {
                Self::Bucket => "./test bucket URL".to_owned(),
                _ => format!("localstack/up.sh {self}, then eval \"$(localstack/env.sh)\""),
            };
            panic!("this test needs {self}, but {variable} is not set: run {remedy}");
        };
        url
    }
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A store URL for one test. Dropping it deletes its temporary directory, if it has one. Objects that a test
/// leaves in a bucket stay there.
#[derive(Debug)]
pub struct TestUrl {
    url: String,
    backend: Backend,
    dir: Option<TempDir>,
    proxy: Option<FaultProxy>,
}

impl TestUrl {
    /// The URL.
    pub fn as_str(&self) -> &str {
        &self.url
    }

    /// The store that the URL points to.
    pub fn backend(&self) -> Backend {
        self.backend
    }

    /// The directory behind a `file://` URL.
    pub fn dir(&self) -> Option<&std::path::Path> {
        self.dir.as_ref().map(TempDir::path)
    }

    /// Puts an emulator behind a proxy with the profile of its cloud, which runs until the result is
    /// dropped. Other stores stay as they are.
    #[must_use]
    pub fn like_its_cloud(self) -> Self {
        let Some(cloud) = self.backend.cloud() else { return self };
        let (proxy, url) = self.proxied();
        proxy.imitate(cloud);
        Self { url, proxy: Some(proxy), ..self }
    }

    /// The proxy of [`like_its_cloud`](Self::like_its_cloud).
    pub fn cloud_proxy(&self) -> Option<&FaultProxy> {
        self.proxy.as_ref()
    }

    /// A new proxy in front of this store, and this URL through the proxy.
    ///
    /// # Panics
    /// When this store is not on a loopback address.
    #[track_caller]
    pub fn proxied(&self) -> (FaultProxy, String) {
        FaultProxy::in_front_of(&self.url)
    }
}

impl fmt::Display for TestUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}

impl AsRef<str> for TestUrl {
    fn as_ref(&self) -> &str {
        &self.url
    }
}

impl From<&TestUrl> for String {
    fn from(url: &TestUrl) -> Self {
        url.url.clone()
    }
}

/// Sixteen random hexadecimal digits.
pub fn random_hex() -> String {
    let mut hasher = RandomState::new().build_hasher();
    hasher.write_u32(std::process::id());
    format!("{:016x}", hasher.finish())
}

/// The URL with one more segment at the end of its path.
fn with_prefix(url: &str, prefix: &str) -> String {
    let (base, query) = match url.find('?') {
        Some(at) => url.split_at(at),
        None => (url, ""),
    };
    format!("{}/{prefix}{query}", base.trim_end_matches('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_goes_before_the_query() {
        assert_eq!(with_prefix("s3://locks", "t"), "s3://locks/t");
        assert_eq!(with_prefix("s3://locks?a=b/c", "t"), "s3://locks/t?a=b/c");
        assert_eq!(with_prefix("gs://locks/base/?a=b", "t"), "gs://locks/base/t?a=b");
    }

    /// No suite that runs this test names a bucket.
    #[test]
    #[should_panic(expected = "this test needs bucket, but LEASELOCK_TEST_BUCKET is not set")]
    fn missing_store_fails_the_test() {
        Backend::Bucket.fresh_url();
    }

    #[test]
    fn fresh_urls_differ() {
        assert_ne!(random_hex(), random_hex());
        let one = Backend::File.fresh_url();
        let two = Backend::File.fresh_url();
        assert_ne!(one.as_str(), two.as_str());
        assert!(one.as_str().starts_with("file:///"));
        let dir = one.dir().expect("a directory").to_owned();
        assert!(dir.is_dir());
        drop(one);
        assert!(!dir.exists());
    }
}
