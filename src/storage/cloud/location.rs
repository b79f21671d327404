//! Works out the server, the bucket and the prefix that a URL and its settings name.
//!
//! Two processes that spell one store differently must reach the same record, or both would hold
//! the lock. `object_store` does not promise that. For example, it expects the endpoint to contain
//! the bucket once virtual-hosted requests are on, and it guesses the prefix from the first letters
//! of the host. So this module decides, and gives the builders only settings that cannot be
//! misread. It refuses whatever could mean two places.
//!
//! An *endpoint* is the address to which requests are sent, as the user has written it. A *server*
//! is our normal form of it, which is equal for all spellings and is only used to compare stores.
//! This file has what the providers share, and each has a `location.rs` of its own.

use object_store::path::Path;
use percent_encoding::percent_decode_str;
use proto::types::error::{Error, Result};
use url::Url;

use crate::storage::backend::identity::StoreIdentity;
use crate::storage::cloud::settings::Settings;
use crate::storage::config::url_parts::{azure_domain, invalid_url, prefix_in};

/// Where the records of a store are.
#[derive(Debug)]
pub(super) struct StoreAddress {
    /// The server, in one form for all its spellings. It is only compared and hashed into the
    /// identity, by which a quorum refuses a store that is listed twice. It must not be printed,
    /// because for an emulator of Google's it is a whole private key.
    pub(super) server: String,
    /// The bucket, or Azure's container.
    pub(super) bucket: String,
    pub(super) prefix: Path,
}

impl StoreAddress {
    /// Decodes and validates `bucket` and `path`, which are parts of `url`.
    ///
    /// # Errors
    /// The URL has a port, or one of the parts is invalid.
    pub(super) fn new(url: &Url, server: String, bucket: &str, path: &str) -> Result<Self> {
        // The author of s3://host:9000/bucket means a server, but we would take `host` for the
        // bucket and send the requests elsewhere.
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
        // The name becomes a part of each request's URL, where a slash, a `?`, or a name such as
        // `..` would lead to another bucket or key. Azure has names such as `$root`, and Ceph has
        // `tenant:bucket`.
        let is_legal = |letter: char| letter.is_ascii_alphanumeric() || "-_.$:".contains(letter);
        if !bucket.chars().all(is_legal) || bucket.chars().all(|letter| letter == '.') {
            return Err(refusal(url, "no bucket can have this name", hint));
        }

        Ok(Self { server, bucket, prefix: prefix_in(url, path)? })
    }

    /// The identity of the store. Some servers have a bucket of this name for each account, and any
    /// of the settings or the `profile` may choose the account, so all of them count.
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

/// The first segment of the URL's path, and the rest with its leading slash. In a URL whose host is
/// the server, these are the bucket and the prefix: `/lake/a/b` gives `lake` and `/a/b`. A part
/// that is missing is empty, and [`StoreAddress::new`] refuses an empty bucket.
#[cfg(any(feature = "aws-base", feature = "azure-base"))]
pub(super) fn split_path(url: &Url) -> (&str, &str) {
    let path = url.path().strip_prefix('/').unwrap_or_default();
    path.split_at(path.find('/').unwrap_or(path.len()))
}

/// Parses an `endpoint`. The error is about the store at `url`, and does not quote the endpoint,
/// which may contain a password.
pub(super) fn parse_endpoint(url: &Url, endpoint: &str) -> Result<Url> {
    let hint = "use a URL such as https://store.example:9000";
    let endpoint =
        Url::parse(endpoint).map_err(|_| refusal(url, "its endpoint is not a URL", hint))?;
    // The builders append the bucket and the key. After a `#`, those would never reach the server.
    if endpoint.fragment().is_some() {
        return Err(refusal(url, "its endpoint has a #, which begins a URL fragment", hint));
    }
    // The HTTP client sends neither to the server, but writes both to its trace log.
    if !endpoint.username().is_empty() || endpoint.password().is_some() {
        let hint = "remove them, and pass credentials as environment variables or options";
        return Err(refusal(url, "its endpoint has a user or a password", hint));
    }
    Ok(endpoint)
}

/// An endpoint in the form for a builder. The builders add a slash of their own, and most do not
/// remove ours. A second one would become a part of each request's path, so that this spelling
/// could have other records than the rest.
pub(super) fn without_last_slash(endpoint: &Url) -> String {
    endpoint.as_str().trim_end_matches('/').to_owned()
}

/// The server behind an endpoint: its host, port and path, in one form for all their spellings.
///
/// If two spellings gave two servers, a quorum would not notice that it has one store twice, and
/// would give it two votes. `Url` has already dropped a default port and lowered the host's case.
/// We equate `localhost` with its address, but look up no names, so two other names of one server
/// go unnoticed.
pub(super) fn server_of(endpoint: &Url) -> String {
    let host = match endpoint.host_str().unwrap_or_default() {
        "localhost" => "127.0.0.1",
        host => host,
    };
    let port = endpoint.port().map(|port| format!(":{port}")).unwrap_or_default();
    format!("{host}{port}{}", endpoint.path().trim_end_matches('/'))
}

/// Whether the last segment of the endpoint's path is the bucket.
///
/// The consoles of some providers show such endpoints. The builder would add the bucket again, and
/// the records would end up in a folder of that name, where other processes do not look.
pub(super) fn ends_with_bucket(endpoint: &Url, bucket: &str) -> bool {
    endpoint.path().trim_end_matches('/').rsplit('/').next() == Some(bucket)
}

/// The error for an endpoint that names the bucket already. The builder would add it again, and the
/// records would end up in a folder of that name, where other processes do not look.
pub(super) fn bucket_twice(url: &Url) -> Error {
    let fault = "its endpoint contains the bucket, so each request would name the bucket twice";
    refusal(url, fault, "remove the bucket from the endpoint")
}

/// The error for a URL that names its server, while a variable or a profile names another.
///
/// Processes with the same URL but without that setting would use other records. An option may name
/// another server, because its author has written it together with the URL.
#[cfg(any(feature = "aws-base", feature = "azure-base"))]
pub(super) fn redirected(url: &Url) -> Error {
    let fault = "an environment variable or a profile sets an endpoint other than the server that \
                 the URL names";
    refusal(
        url,
        fault,
        "unset that endpoint, or write s3://BUCKET/PREFIX or az://CONTAINER/PREFIX to use it",
    )
}

/// The error for a `url` that we refuse. `fault` must not quote an endpoint, which may contain a
/// password.
pub(super) fn refusal(url: &Url, fault: &str, hint: &str) -> Error {
    invalid_url(url.as_str(), fault).with_hint(hint)
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert!(ends_with_bucket(&url("https://store.example/locks/"), "locks"));
        assert!(!ends_with_bucket(&url("https://store.example/padlocks"), "locks"));
    }
}
