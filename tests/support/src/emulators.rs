//! The stores to test against, and their URLs.
//!
//! Each store outside the test process has an environment variable that holds its complete URL,
//! including options. `localstack/up.sh` starts these stores, and `localstack/env.sh` prints the
//! variables.
//!
//! Tests that use such a store are marked `#[ignore = "needs an emulator"]`, and fail if they're
//! run without it.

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
    /// An Amazon S3 emulator.
    Ministack,
    /// MinIO, a real S3 store.
    Minio,
    /// Microsoft's Azure Blob Storage emulator.
    Azurite,
    /// A Google Cloud Storage emulator (fake-gcs-server).
    Gcs,
    /// The bucket given to `./test bucket`. It may be in a real cloud, so no other test uses it.
    Bucket,
}

impl Backend {
    /// All stores that don't need a cloud account.
    pub const ALL: [Self; 6] =
        [Self::Memory, Self::File, Self::Ministack, Self::Minio, Self::Azurite, Self::Gcs];

    /// Returns the backend's name in lower case.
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

    /// Returns the environment variable that holds the store's URL, or `None` for an in-process
    /// store.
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

    /// Returns the cloud that this store stands in for.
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

    /// Returns the store's URL from the environment.
    ///
    /// Returns `None` if the variable is unset or empty, and for [`Backend::File`], which has no
    /// fixed URL because each test gets a new directory.
    pub fn url(&self) -> Option<String> {
        match self.variable() {
            None if *self == Self::Memory => Some("memory:///".into()),
            None => None,
            Some(variable) => std::env::var(variable).ok().filter(|url| !url.is_empty()),
        }
    }

    /// Returns a URL for one test: a new prefix in the bucket, a new directory, or an empty
    /// in-memory store.
    ///
    /// # Panics
    /// Panics if the store's variable isn't set, or if a temporary directory can't be created.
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

/// A store URL for one test.
///
/// Dropping it deletes its temporary directory, if it has one. Objects left in a bucket aren't
/// deleted.
#[derive(Debug)]
pub struct TestUrl {
    url: String,
    backend: Backend,
    dir: Option<TempDir>,
    proxy: Option<FaultProxy>,
}

impl TestUrl {
    /// Returns the URL as a string.
    pub fn as_str(&self) -> &str {
        &self.url
    }

    /// Returns the store that the URL points to.
    pub fn backend(&self) -> Backend {
        self.backend
    }

    /// Returns the directory behind a `file://` URL.
    pub fn dir(&self) -> Option<&std::path::Path> {
        self.dir.as_ref().map(TempDir::path)
    }

    /// Puts an emulator behind a proxy that imitates the emulator's cloud. The proxy runs until the
    /// returned value is dropped. Has no effect on other stores.
    #[must_use]
    pub fn like_its_cloud(self) -> Self {
        let Some(cloud) = self.backend.cloud() else { return self };
        let (proxy, url) = self.proxied();
        proxy.imitate(cloud);
        Self { url, proxy: Some(proxy), ..self }
    }

    /// Returns the proxy that [`like_its_cloud`](Self::like_its_cloud) started, if any.
    pub fn cloud_proxy(&self) -> Option<&FaultProxy> {
        self.proxy.as_ref()
    }

    /// Starts a new proxy in front of this store. Returns the proxy, and this URL rewritten to use
    /// it.
    ///
    /// # Panics
    /// Panics if the store isn't on a loopback address.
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

/// Returns sixteen random hex digits.
pub fn random_hex() -> String {
    let mut hasher = RandomState::new().build_hasher();
    hasher.write_u32(std::process::id());
    format!("{:016x}", hasher.finish())
}

/// Appends `prefix` to the URL's path as a new segment.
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

    /// Relies on the bucket's variable being unset in every suite that runs this test.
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
