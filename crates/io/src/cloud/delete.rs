//! Implements the `DELETE` requests that `object_store` lacks: conditional deletes, and plain
//! single-object deletes on Azure and Google. This file can be removed once it supports both.
//!
//! We build and sign the request ourselves, and send it with the store's own connector and
//! credentials. Injecting a header into an `object_store` delete would take less code, but if the
//! injection ever failed, we'd send an unconditional delete.
//!
//! The condition always goes in a header. In a versioned bucket, a `versionId` or `generation` in
//! the URL would remove that specific version. On S3, that would bring back the previous version of
//! the record, which still has a holder.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use http::header::CONTENT_LENGTH;
use http::{Extensions, HeaderName, HeaderValue, Method, StatusCode, Uri};
use object_store::client::{HttpRequest, HttpRequestBody};
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt, Result, UpdateVersion};

use crate::backend::BoxError;
use crate::backend::delete::{Deleter, HttpDelete, unsupported};
use crate::cloud::build::BuiltStore;
use crate::cloud::http::body;

/// The provider-specific parts of a delete.
#[async_trait]
pub(super) trait Provider: fmt::Debug + Send + Sync + 'static {
    type Credential: PartialEq + Send + Sync + 'static;

    /// Returns the precondition header, and the part of `version` to use as its value.
    fn condition(version: &UpdateVersion) -> (HeaderName, Option<&str>) {
        (http::header::IF_MATCH, version.e_tag.as_deref())
    }

    /// Returns the URL for a plain `DELETE` of `key`, or `None` to leave that to `object_store`.
    fn plain_delete_url(&self, _key: &Path) -> Option<String> {
        None
    }

    async fn sign(&self, request: &mut HttpRequest, credential: &Self::Credential) -> Result<()>;
}

#[cfg(feature = "aws-base")]
#[derive(Debug)]
pub(super) struct Amazon {
    pub(super) region: String,
    pub(super) requester_pays: bool,
    /// Set for a directory bucket, whose requests `reqsign` signs in this context.
    pub(super) express: Option<reqsign_core::Context>,
}

#[cfg(feature = "aws-base")]
#[async_trait]
impl Provider for Amazon {
    type Credential = object_store::aws::AwsCredential;

    async fn sign(&self, request: &mut HttpRequest, credential: &Self::Credential) -> Result<()> {
        use reqsign_core::SignRequest;

        let Some(context) = &self.express else {
            return object_store::aws::AwsAuthorizer::new(credential, "s3", &self.region)
                .with_request_payer(self.requester_pays)
                .try_authorize(request, None);
        };

        // `object_store` doesn't expose its session, but S3 Express also accepts ordinary keys.
        // `AwsAuthorizer` would encode the path twice for any service other than `s3`.
        let signer = reqsign_aws_v4::RequestSigner::new("s3express", &self.region)
            .with_standard_session_token();
        let keys = reqsign_aws_v4::Credential {
            access_key_id: credential.key_id.clone(),
            secret_access_key: credential.secret_key.clone(),
            session_token: credential.token.clone(),
            expires_in: None,
        };
        let (mut head, body) = request.clone().into_parts();
        // Discard the signer's error, which could quote the keys.
        let signed = signer.sign_request(context, &mut head, Some(&keys), None).await;
        signed.map_err(|_| generic("the credentials cannot sign a request"))?;
        *request = HttpRequest::from_parts(head, body);
        Ok(())
    }
}

#[cfg(feature = "azure-base")]
#[derive(Debug)]
pub(super) struct Azure {
    pub(super) account: String,
    pub(super) container: url::Url,
}

#[cfg(feature = "azure-base")]
#[async_trait]
impl Provider for Azure {
    type Credential = object_store::azure::AzureCredential;

    /// `object_store` uses a batch request even for a single blob. That requires write permission
    /// on the container, which a holder shouldn't have, and OneLake rejects it.
    fn plain_delete_url(&self, key: &Path) -> Option<String> {
        let mut url = self.container.clone();
        url.path_segments_mut().expect("an endpoint has a path").extend(key.parts());
        Some(url.into())
    }

    async fn sign(&self, request: &mut HttpRequest, credential: &Self::Credential) -> Result<()> {
        object_store::azure::AzureAuthorizer::new(credential, &self.account).try_authorize(request)
    }
}

#[cfg(feature = "gcp-base")]
#[derive(Debug)]
pub(super) struct Google {
    /// The server that `object_store` sends its requests to.
    pub(super) base_url: String,
    pub(super) bucket: String,
}

#[cfg(feature = "gcp-base")]
#[async_trait]
impl Provider for Google {
    type Credential = object_store::gcp::GcpCredential;

    fn condition(version: &UpdateVersion) -> (HeaderName, Option<&str>) {
        (HeaderName::from_static("x-goog-if-generation-match"), version.version.as_deref())
    }

    /// `object_store` uses a batch request even for a single object. Batches use a separate API
    /// outside the bucket's path, which gateways and emulators may not support.
    fn plain_delete_url(&self, key: &Path) -> Option<String> {
        use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

        // Encode the URL exactly as `object_store` does for a write. If a server resolved our URL
        // to a different object, we'd mistake its 404 for a successful delete.
        let bucket = utf8_percent_encode(&self.bucket, NON_ALPHANUMERIC);
        let key = utf8_percent_encode(key.as_ref(), NON_ALPHANUMERIC);
        Some(format!("{}/{bucket}/{key}", self.base_url))
    }

    async fn sign(&self, request: &mut HttpRequest, credential: &Self::Credential) -> Result<()> {
        // The token is empty when we're using an emulator.
        if !credential.bearer.is_empty() {
            let value = HeaderValue::try_from(format!("Bearer {}", credential.bearer));
            let mut value = value.map_err(generic)?;
            value.set_sensitive(true);
            request.headers_mut().insert(http::header::AUTHORIZATION, value);
        }
        Ok(())
    }
}

/// Creates the deleter for the store in `built`.
pub(super) fn deleter<P: Provider>(
    provider: P,
    built: BuiltStore<P::Credential>,
    skips_signature: bool,
) -> Deleter {
    Deleter::ByAddress(Arc::new(Bucket { provider, built, skips_signature }))
}

struct Bucket<P: Provider> {
    provider: P,
    built: BuiltStore<P::Credential>,
    skips_signature: bool,
}

impl<P: Provider> fmt::Debug for Bucket<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.provider, f)
    }
}

#[async_trait]
impl<P: Provider> HttpDelete for Bucket<P> {
    async fn delete(&self, key: &Path) -> Result<()> {
        let Some(url) = self.provider.plain_delete_url(key) else {
            return self.built.store.delete(key).await;
        };
        let request = plain_request(&url)?;
        self.built.store.send(|| self.sign_and_send(request.clone())).await
    }

    async fn delete_if(
        &self,
        address: &Uri,
        version: &UpdateVersion,
        extensions: Extensions,
    ) -> Result<()> {
        let mut request = unsigned_request::<P>(address, version)?;
        *request.extensions_mut() = extensions;
        self.built.store.send(|| self.sign_and_send(request.clone())).await
    }
}

impl<P: Provider> Bucket<P> {
    async fn sign_and_send(&self, mut request: HttpRequest) -> Result<()> {
        // Save the URL for error messages before signing, which may add a secret to it.
        let url = request.uri().to_string();
        if !self.skips_signature {
            let credential = self.built.store.credential().await?;
            self.provider.sign(&mut request, &credential).await?;
        }

        let response = self.built.client.execute(request).await.map_err(generic)?;
        let status = response.status();
        let body = body::read(response.into_body()).await.unwrap_or_default();
        if status.is_success() {
            return Ok(());
        }
        Err(error_of(url, status, &String::from_utf8_lossy(&body)))
    }
}

/// Builds a request that deletes the object read from `address` only if it's still at `version`.
///
/// # Errors
/// Fails if `version` has no value that the provider can compare.
fn unsigned_request<P: Provider>(address: &Uri, version: &UpdateVersion) -> Result<HttpRequest> {
    let (header, expected) = P::condition(version);
    // Servers treat an empty condition as no condition, and `*` matches every version.
    let Some(expected) = expected.filter(|value| !matches!(value.trim_matches('"'), "" | "*"))
    else {
        return Err(unsupported("the store returned no object version"));
    };

    // Strip the query. It can only be an Azure shared access signature, which signing adds back.
    let address = address.to_string();
    let url = address.split_once('?').map_or(&*address, |(url, _query)| url);

    let mut request = plain_request(url)?;
    request.headers_mut().insert(header, HeaderValue::try_from(expected).map_err(generic)?);
    Ok(request)
}

/// Builds an unsigned, unconditional request to delete `url`.
fn plain_request(url: &str) -> Result<HttpRequest> {
    let request =
        http::Request::builder().method(Method::DELETE).uri(url).header(CONTENT_LENGTH, 0);
    request.body(HttpRequestBody::empty()).map_err(generic)
}

/// Builds the error that `object_store` would return for this response. The text has the same
/// format too, because the transport parses the status and the store's error code out of it.
fn error_of(url: String, status: StatusCode, body: &str) -> Error {
    let source = format!(
        "Error performing DELETE {url} - Server returned non-2xx status code: {status}: {body}"
    );
    let source = source.into();
    match status.as_u16() {
        401 => Error::Unauthenticated { path: url, source },
        403 => Error::PermissionDenied { path: url, source },
        404 => Error::NotFound { path: url, source },
        409 | 412 => Error::Precondition { path: url, source },
        _ => generic(source),
    }
}

fn generic(source: impl Into<BoxError>) -> Error {
    Error::Generic { store: "delete", source: source.into() }
}

#[cfg(all(feature = "azure-base", feature = "gcp-base"))]
#[cfg(test)]
mod tests {
    use super::*;

    fn version(e_tag: Option<&str>, number: Option<&str>) -> UpdateVersion {
        UpdateVersion { e_tag: e_tag.map(str::to_owned), version: number.map(str::to_owned) }
    }

    #[test]
    fn request_has_the_condition_in_a_header_and_no_query() {
        let address = Uri::from_static("https://host/locks/a%20b.lock?sig=secret");
        let both = version(Some("\"e\""), Some("7"));

        let azure = unsigned_request::<Azure>(&address, &both).unwrap();
        assert_eq!(azure.uri(), "https://host/locks/a%20b.lock");
        assert_eq!(azure.headers()["if-match"], "\"e\"");

        let google = unsigned_request::<Google>(&address, &both).unwrap();
        assert_eq!(google.headers()["x-goog-if-generation-match"], "7");
    }

    #[test]
    fn no_request_is_made_without_a_real_condition() {
        let address = Uri::from_static("https://host/locks/a.lock");
        for e_tag in [None, Some(""), Some("\"\""), Some("*"), Some("\"*\"")] {
            assert!(unsigned_request::<Azure>(&address, &version(e_tag, Some("7"))).is_err());
        }
        assert!(unsigned_request::<Google>(&address, &version(Some("\"e\""), None)).is_err());
    }
}
