//! Parses store URLs, and builds errors about them that don't leak secrets.
//!
//! A URL can carry credentials, either as a password before the host or as options in its query.
//! Error messages end up in logs, so they must not include either.

use object_store::path::Path;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use proto::types::error::{Error, ErrorKind, Result};
use url::Url;

use crate::secrets::{shown_location, shown_name};

/// Converts `path`, which is part of the path of `url`, to a prefix.
///
/// Decodes percent escapes and strips a leading or trailing slash, so that `/locks` and `/locks/`
/// reach the same records.
///
/// # Errors
/// Fails if `path` isn't a valid object path.
pub fn prefix_in(url: &Url, path: &str) -> Result<Path> {
    Path::from_url_path(path).map_err(|_| {
        let fault = "its prefix must be UTF-8, without empty segments or control characters";
        invalid_url(url.as_str(), fault)
    })
}

/// Appends `prefix` to `url`, which must not have a query.
///
/// Without the prefix, the URL would name a different store, and our locks wouldn't exclude a
/// program that was given that URL.
pub fn with_prefix(url: &str, prefix: Option<&str>) -> String {
    /// Everything except the slash and the unreserved characters of RFC 3986.
    const ENCODED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');

    let prefix = prefix.unwrap_or_default().trim_matches('/');
    if prefix.is_empty() {
        return url.to_owned();
    }
    let separator = if url.ends_with('/') { "" } else { "/" };
    format!("{url}{separator}{}", utf8_percent_encode(prefix, ENCODED))
}

/// Returns the options in the URL's query as name-value pairs.
pub fn options_in(url: &Url) -> Vec<(String, String)> {
    // Form decoding turns `+` into a space, but secret keys can contain `+`.
    let query = url.query().unwrap_or_default().replace('+', "%2B");
    url::form_urlencoded::parse(query.as_bytes()).into_owned().collect()
}

/// Removes the query, username and password from `url`.
///
/// No store uses the username or password, but `object_store` would include them in its errors.
pub fn remove_secrets(url: &mut Url) {
    url.set_query(None);

    // These calls only fail for URLs that can't have a username or password.
    let _ = url.set_password(None);
    // In abfs://container@account, the username is really the container. If we removed it, the
    // account's host would be mistaken for the container.
    if !matches!(url.scheme(), "abfs" | "abfss") {
        let _ = url.set_username("");
    }
}

/// Returns the Azure cloud's domain if the URL's host is a storage account, such as
/// `team.blob.core.windows.net`. Recognises the public, China and US Government clouds.
pub fn azure_domain(url: &Url) -> Option<&'static str> {
    let (_account, rest) = url.host_str()?.split_once('.')?;
    let domain = rest.strip_prefix("blob.").or(rest.strip_prefix("dfs."))?;
    let domains = ["core.windows.net", "core.chinacloudapi.cn", "core.usgovcloudapi.net"];
    domains.into_iter().find(|known| *known == domain)
}

/// Whether `url` appears to point at the Azurite emulator: it has Azurite's default port, its
/// default account in the host or path, or `azurite` as the host name.
pub fn looks_like_azurite(url: &Url) -> bool {
    const ACCOUNT: &str = "devstoreaccount1";

    let first_label = url.host_str().and_then(|host| host.split('.').next());
    let first_segment = url.path_segments().and_then(|mut segments| segments.next());
    url.port() == Some(10_000)
        || matches!(first_label, Some(ACCOUNT | "azurite"))
        || first_segment == Some(ACCOUNT)
}

/// Describes an option for an error message, by its quoted name and never by its value.
///
/// If the value is empty, the name is hidden too. In `s3://bucket?SECRET`, the user forgot the
/// option's name, so what parses as the name is a secret that must not be logged.
pub fn option_name(name: &str, value: &str) -> String {
    if value.is_empty() {
        return "the option without a value".to_owned();
    }
    format!("{:?}", shown_name(name, value))
}

/// Returns the error for an invalid URL, quoting only the parts of `url` that are safe to show.
pub fn invalid_url(url: &str, fault: &str) -> Error {
    let message = format!("the store URL {:?} cannot be used: {fault}", shown_location(url));
    Error::new(ErrorKind::InvalidUrl, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plus_sign_in_an_option_stays() {
        let url = Url::parse("s3://bucket?key=a+b%2Fc").unwrap();
        assert_eq!(options_in(&url), [("key".to_owned(), "a+b/c".to_owned())]);
    }
}
