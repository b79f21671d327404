//! Lets a write keep the KMS key of the version that it replaces.
//!
//! Every cloud encrypts an upload that names no key with the bucket's default. Readers that may not
//! use the object's own key could then read it. So we send back the headers with which the read
//! named the key. `object_store` has no headers for a single request, so we add them to the request
//! that it has built, and sign that again.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use http::HeaderMap;
use object_store::client::HttpRequest;
use object_store::{CredentialProvider, Result};

use crate::transport::response::KmsKey;

const AMAZON_TYPE: &str = "x-amz-server-side-encryption";
const AMAZON_KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
const AMAZON: [&str; 4] = [
    AMAZON_TYPE,
    AMAZON_KEY,
    "x-amz-server-side-encryption-bucket-key-enabled",
    "x-amz-server-side-encryption-context",
];
const AZURE: &str = "x-ms-encryption-scope";
const GOOGLE: &str = "x-goog-encryption-kms-key-name";

/// Returns the key that a response's `headers` name, if any.
pub(super) fn key_in(headers: &HeaderMap) -> Option<KmsKey> {
    if ![AMAZON_KEY, AZURE, GOOGLE].into_iter().any(|name| headers.contains_key(name)) {
        return None;
    }
    let mut key = HeaderMap::new();
    for name in AMAZON.into_iter().chain([AZURE, GOOGLE]) {
        if let Some(value) = headers.get(name) {
            key.insert(name, value.clone());
        }
    }
    Some(KmsKey(Arc::new(key)))
}

/// The part that differs between clouds.
#[async_trait]
pub(in crate::cloud) trait AddKey: Send + Sync {
    /// Adds this cloud's headers from `key` to `write`, whose signature stays valid.
    async fn add_key(&self, write: &mut HttpRequest, key: &HeaderMap) -> Result<()>;
}

impl fmt::Debug for dyn AddKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AddKey")
    }
}

/// The builder of a store, and the credentials that sign its requests.
#[allow(dead_code, reason = "not every cloud needs both")]
pub(in crate::cloud) struct Cloud<B, P> {
    pub(in crate::cloud) builder: B,
    pub(in crate::cloud) credentials: Arc<P>,
}

#[cfg(feature = "aws-base")]
#[async_trait]
impl<P> AddKey for Cloud<object_store::aws::AmazonS3Builder, P>
where
    P: CredentialProvider<Credential = object_store::aws::AwsCredential>,
{
    async fn add_key(&self, write: &mut HttpRequest, key: &HeaderMap) -> Result<()> {
        let headers = write.headers_mut();

        // In the first two cases, the store's options have chosen the key. The third is a directory
        // bucket, where all objects have the same key, and we couldn't sign for its session.
        let keyed =
            [AMAZON_KEY, "x-amz-server-side-encryption-customer-key", "x-amz-s3session-token"];
        if !key.contains_key(AMAZON_KEY) || keyed.into_iter().any(|it| headers.contains_key(it)) {
            return Ok(());
        }
        // The options' other headers win too, except for the type that can't have a key.
        if headers.get(AMAZON_TYPE).is_some_and(|kind| kind == "AES256") {
            headers.remove(AMAZON_TYPE);
        }
        for name in AMAZON {
            if let Some(value) = key.get(name) {
                headers.entry(name).or_insert_with(|| value.clone());
            }
        }

        if headers.remove(http::header::AUTHORIZATION).is_none() {
            return Ok(());
        }
        // This is `None` for `UNSIGNED-PAYLOAD`.
        let digest = headers.get("x-amz-content-sha256").and_then(|it| hex::decode(it).ok());
        let credential = self.credentials.get_credential().await?;
        let region = self.builder.get_config_value(&object_store::aws::AmazonS3ConfigKey::Region);
        let region = region.unwrap_or_else(|| "us-east-1".to_owned());
        object_store::aws::AwsAuthorizer::new(&credential, "s3", &region)
            .with_sign_payload(digest.is_some())
            .try_authorize(write, digest.as_deref())
    }
}

#[cfg(feature = "azure-base")]
#[async_trait]
impl<P> AddKey for Cloud<object_store::azure::MicrosoftAzureBuilder, P>
where
    P: CredentialProvider<Credential = object_store::azure::AzureCredential>,
{
    async fn add_key(&self, write: &mut HttpRequest, key: &HeaderMap) -> Result<()> {
        use http::header::AUTHORIZATION;

        let Some(scope) = key.get(AZURE) else { return Ok(()) };
        write.headers_mut().insert(AZURE, scope.clone());

        // Only an account key signs the headers.
        let signature = write.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        let signer = signature.and_then(|it| it.strip_prefix("SharedKey ")?.split_once(':'));
        let Some(account) = signer.map(|(account, _)| account.to_owned()) else { return Ok(()) };
        write.headers_mut().remove(AUTHORIZATION);
        let credential = self.credentials.get_credential().await?;
        object_store::azure::AzureAuthorizer::new(&credential, &account).try_authorize(write)
    }
}

#[cfg(feature = "gcp-base")]
#[async_trait]
impl<P: CredentialProvider> AddKey for Cloud<object_store::gcp::GoogleCloudStorageBuilder, P> {
    async fn add_key(&self, write: &mut HttpRequest, key: &HeaderMap) -> Result<()> {
        // A read names the key's version too, which an upload must leave to the KMS.
        let name = key.get(GOOGLE).and_then(|name| name.to_str().ok());
        let name = name.and_then(|name| name.split("/cryptoKeyVersions/").next()?.try_into().ok());
        if let Some(name) = name {
            write.headers_mut().insert(GOOGLE, name);
        }
        Ok(())
    }
}
