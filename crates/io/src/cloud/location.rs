//! Resolves a store URL and its settings to a server, bucket and prefix.
//!
//! Two processes that spell the same store differently must reach the same record, or both could
//! hold the lock. `object_store` doesn't guarantee that. For example, with virtual-hosted requests
//! it expects the endpoint to include the bucket, and it guesses the prefix from the start of the
//! host name. So this module resolves the location itself, passes only unambiguous settings to the
//! `object_store` builders, and rejects anything that could refer to two different places.
//!
//! An *endpoint* is the address that requests are sent to, as the user wrote it. A *server* is our
//! normalised form of an endpoint. It's the same for all spellings, and is only used to compare
//! stores.
//!
//! This file contains the shared code. Each provider also has its own `location.rs`.

use object_store::path::Path;
use percent_encoding::percent_decode_str;
use proto::types::error::{Error, Result};
use url::Url;

use crate::backend::identity::StoreIdentity;
use crate::cloud::settings::{Setting, Settings};
use crate::config::options::Endpoint;
use crate::config::url_parts::{azure_domain, invalid_url, prefix_in};
use crate::secrets::{HIDDEN, misplaced_secret};

/// The location of a store's records.
#[derive(Debug)]
pub(super) struct StoreAddress {
    /// The normalised endpoint. It's only compared, and hashed into the store's identity, which a
    /// quorum uses to reject a store that's listed twice.
    ///
    /// Never print it: for a Google Cloud Storage emulator, it's an entire private key.
    pub(super) server: String,
    /// The bucket, or the container on Azure.
    pub(super) bucket: String,
    pub(super) prefix: Path,
}

impl StoreAddress {
    /// Decodes and validates `bucket` and `path`, which are parts of `url`.
    ///
    /// # Errors
    /// Fails if the URL has a port, or if `bucket` or `path` is invalid.
    pub(super) fn new(url: &Url, server: String, bucket: &str, path: &str) -> Result<Self> {
        // In s3://host:9000/bucket, the user means `host` as the server. We would treat it as the
        // bucket and send requests to the wrong place.
        if url.port().is_some() {
            let example = match url.scheme() {
                "gs" => "gs://BUCKET?google_base_url",
                "s3" | "s3a" | "https" if azure_domain(url).is_none() => "s3://BUCKET?aws_endpoint",
                _ => "az://CONTAINER?azure_storage_endpoint",
            };
            let hint = format!("name the server in an option, such as {example}=https://HOST:PORT");
            return Err(refusal(url, "it has a port, which would be ignored", &hint));
        }

        let hint = "write s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";
        let bucket = percent_decode_str(bucket).decode_utf8_lossy().into_owned();
        if bucket.is_empty() {
            return Err(refusal(url, "it names no bucket", hint));
        }
        // The name goes into every request URL, where a slash, a `?` or a name like `..` would
        // address a different bucket or key. `$` is allowed for Azure's `$root`, and `:` for Ceph's
        // `tenant:bucket`.
        let is_legal = |letter: char| letter.is_ascii_alphanumeric() || "-_.$:".contains(letter);
        if !bucket.chars().all(is_legal) || bucket.chars().all(|letter| letter == '.') {
            return Err(refusal(url, "the bucket name is invalid", hint));
        }

        Ok(Self { server, bucket, prefix: prefix_in(url, path)? })
    }

    /// Returns the store's identity, which covers all `settings` and the `profile`. On some
    /// servers, bucket names are per account, and any of these may select the account.
    pub(super) fn identity<K>(
        &self,
        settings: &Settings<K>,
        profile: Option<&str>,
    ) -> StoreIdentity {
        let values: Vec<_> =
            settings.iter().map(|setting| (&setting.name, &setting.value)).collect();
        StoreIdentity::new((&self.server, &self.bucket), (values, profile))
    }
}

/// Describes the endpoint in `setting` for the user.
pub(super) fn described<K>(setting: &Setting<K>) -> Endpoint {
    Endpoint { url: shown_endpoint(&setting.value), origin: setting.origin.clone() }
}

/// Splits the URL's path after its first segment: `/lake/a/b` gives `lake` and `/a/b`.
///
/// If the URL's host is the server, these are the bucket and the prefix. A missing part is returned
/// as an empty string, and [`StoreAddress::new`] rejects an empty bucket.
#[cfg(any(feature = "aws-base", feature = "azure-base"))]
pub(super) fn split_path(url: &Url) -> (&str, &str) {
    let path = url.path().strip_prefix('/').unwrap_or_default();
    path.split_at(path.find('/').unwrap_or(path.len()))
}

/// Parses the `endpoint` of the store at `url`. Errors refer to `url` and never quote the endpoint,
/// which may contain a password.
pub(super) fn parse_endpoint(url: &Url, endpoint: &str) -> Result<Url> {
    let hint = "use a URL such as https://store.example:9000";
    let endpoint =
        Url::parse(endpoint).map_err(|_| refusal(url, "its endpoint is not a URL", hint))?;
    // The builders append the bucket and key to the endpoint. After a `#`, they'd be part of the
    // fragment and never reach the server.
    if endpoint.fragment().is_some() {
        return Err(refusal(url, "its endpoint has a #, which begins a URL fragment", hint));
    }
    // The HTTP client doesn't send these to the server, but does write them to its trace log.
    if !endpoint.username().is_empty() || endpoint.password().is_some() {
        let hint = "remove them, and pass credentials as environment variables or options";
        return Err(refusal(url, "its endpoint contains a username or password", hint));
    }
    Ok(endpoint)
}

/// Formats an endpoint for a builder, without a trailing slash.
///
/// The builders append their own slash, and most don't strip an existing one. The double slash
/// would end up in every request path, so this spelling of the endpoint could reach different
/// records.
pub(super) fn without_last_slash(endpoint: &Url) -> String {
    endpoint.as_str().trim_end_matches('/').to_owned()
}

/// Removes the bucket from the end of the endpoint's path, and returns whether it was there.
///
/// Some providers' consoles show endpoints in this form. The builder would append the bucket again,
/// so the records would end up in a folder named after the bucket, where other processes don't
/// look. If a gateway's own path ends with the bucket's name, the user writes that name twice.
pub(super) fn remove_bucket(endpoint: &mut Url, bucket: &str) -> bool {
    let path = endpoint.path().trim_end_matches('/');
    let Some(rest) = path.strip_suffix(&format!("/{bucket}")).map(str::to_owned) else {
        return false;
    };
    endpoint.set_path(&rest);
    true
}

/// Returns the error for an endpoint that has the bucket in both its host and its path. The second
/// may be meant as a folder.
#[cfg(any(feature = "aws-base", feature = "gcp-base"))]
pub(super) fn bucket_twice(url: &Url) -> Error {
    refusal(url, "its endpoint names the bucket twice", "remove the bucket from the endpoint")
}

/// Returns `endpoint` without the parts that may hold a secret.
pub(super) fn shown_endpoint(endpoint: &str) -> String {
    // If a line break was lost, a secret may follow the endpoint.
    let endpoint = endpoint.split_whitespace().next().unwrap_or_default();
    match Url::parse(endpoint) {
        Ok(url) if url.has_host() && misplaced_secret(endpoint).is_none() => {
            // If the `@` after a password was lost, the rest of that password looks like a path.
            let origin = url.origin().ascii_serialization();
            if url.path() == "/" { origin } else { format!("{origin}/{HIDDEN}") }
        }
        _ => HIDDEN.to_owned(),
    }
}

/// Returns the error for a URL that names one server while a variable or profile names another.
///
/// Processes with the same URL but without that setting would use different records. A store option
/// is allowed to override the server, because the user wrote it together with the URL.
#[cfg(any(feature = "aws-base", feature = "azure-base"))]
pub(super) fn redirected(url: &Url, origin: &str) -> Error {
    let fault = format!("{origin} sets an endpoint other than the server that the URL names");
    let hint =
        "unset that endpoint, or write s3://BUCKET/PREFIX or az://CONTAINER/PREFIX to use it";
    refusal(url, &fault, hint)
}

/// Returns the error for a rejected `url`. `fault` must not quote an endpoint, which may contain a
/// password.
pub(super) fn refusal(url: &Url, fault: &str, hint: &str) -> Error {
    invalid_url(url.as_str(), fault).with_hint(hint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cloud::settings::server_of;

    fn url(text: &str) -> Url {
        Url::parse(text).unwrap()
    }

    #[test]
    fn spellings_of_an_endpoint_have_one_server() {
        assert_eq!(server_of(&url("http://localhost:9000/")), "127.0.0.1:9000");
        assert_eq!(server_of(&url("https://Store.example:443/s3/")), "store.example/s3");
    }

    #[test]
    fn bucket_is_only_found_as_a_whole_segment() {
        assert!(remove_bucket(&mut url("https://store.example/locks/"), "locks"));
        assert!(!remove_bucket(&mut url("https://store.example/padlocks"), "locks"));
    }
}
