//! Adds headers that an S3 bucket policy may require on every write, but that `object_store` has no
//! options for.
//!
//! Our connector can't add them, because S3 rejects unsigned `x-amz-` headers. `object_store` does
//! sign its *default headers*, but also sends them with reads and deletes. So we build a second
//! store with these as its default headers, and use it only for writes.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderValue};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential};
use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientConfigKey, ClientOptions};
use proto::types::error::{Error, ErrorKind, Result};

use crate::cloud::build::BuiltStore;
use crate::cloud::settings::take_option;

/// Maps each option (without its `aws_` prefix) to its header.
///
/// These aren't read from the environment. A variable such as `AWS_STORAGE_CLASS` may be meant for
/// a backup tool, and would send our records to archive storage.
const OPTIONS: [(&str, &str); 6] = [
    ("acl", "x-amz-acl"),
    ("grant_full_control", "x-amz-grant-full-control"),
    ("grant_read", "x-amz-grant-read"),
    ("sse_kms_encryption_context", "x-amz-server-side-encryption-context"),
    ("storage_class", "x-amz-storage-class"),
    ("tagging", "x-amz-tagging"),
];

/// Removes the header options from `options`, and returns the headers that they specify. Empty
/// options are skipped.
///
/// # Errors
/// Fails if a value isn't a valid header value.
pub(super) fn take_options(options: &mut BTreeMap<String, String>) -> Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (name, header) in OPTIONS {
        let option = format!("aws_{name}");
        let value = take_option(options, &[&option, name]).unwrap_or_default();
        let value = value.trim();
        if value.is_empty() {
            continue;
        }
        let Some(value) = HeaderValue::from_str(value).ok().filter(|_| value.is_ascii()) else {
            let message = format!("the store option {option} is invalid");
            let hint = "write the value on one line, in ASCII";
            return Err(Error::new(ErrorKind::InvalidUrl, message).with_hint(hint));
        };
        headers.insert(header, value);
    }
    Ok(headers)
}

/// Makes `built` send `headers` with every write. `builder` is the builder that it was created
/// from.
pub(super) fn add(
    mut built: BuiltStore<AwsCredential>,
    builder: AmazonS3Builder,
    headers: HeaderMap,
) -> object_store::Result<BuiltStore<AwsCredential>> {
    if headers.is_empty() {
        return Ok(built);
    }

    // Carry over the content type. It's the only other client option that affects the request
    // itself rather than the connection.
    let content_type = AmazonS3ConfigKey::Client(ClientConfigKey::DefaultContentType);
    let mut options = ClientOptions::new().with_default_headers(headers);
    if let Some(content_type) = builder.get_config_value(&content_type) {
        options = options.with_default_content_type(content_type);
    }

    let builder =
        builder.with_client_options(options).with_http_connector(SameClient(built.client.clone()));
    built.store.write_through(|credentials| builder.with_credentials(credentials).build())?;
    Ok(built)
}

/// Lets the second store share the first store's HTTP client, including its connections and what it
/// has learned about the server.
#[derive(Debug)]
struct SameClient(HttpClient);

impl HttpConnector for SameClient {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.0.clone())
    }
}
