//! Reads the parts of a store's URL, and words errors about it without showing secrets.
//!
//! A URL may carry credentials, as a password before the host or as options in its query. Error
//! messages end up in logs, so they must quote neither.

use object_store::path::Path;
use proto::types::error::{Error, ErrorKind, Result};
use url::Url;

/// The prefix that `path`, a part of the path of `url`, stands for. Percent escapes are decoded,
/// and a slash at either end is dropped, so that `/locks` and `/locks/` lead to the same records.
///
/// # Errors
/// It is not a valid path of objects. The message quotes `url`, which must be free of secrets.
pub(super) fn prefix_in(url: &Url, path: &str) -> Result<Path> {
    Path::from_url_path(path).map_err(|_| {
        let fault = "its prefix must be UTF-8, without empty segments and control characters";
        invalid_url(url.as_str(), fault)
    })
}

/// The options in the query of a URL, as names and values.
pub(super) fn options_in(url: &Url) -> Vec<(String, String)> {
    // The parser for forms would turn a plus sign into a space, but secret keys contain them.
    let query = url.query().unwrap_or_default().replace('+', "%2B");
    url::form_urlencoded::parse(query.as_bytes()).into_owned().collect()
}

/// Removes the query, the fragment, the user and the password.
///
/// No store reads a user or a password from its URL, but the errors of `object_store` would quote
/// them.
pub(super) fn remove_secrets(url: &mut Url) {
    url.set_query(None);
    url.set_fragment(None);

    // These calls fail only for URLs that cannot have such a part.
    let _ = url.set_password(None);
    // In abfs://container@account, what looks like the user is the container. Without it, the
    // account's host would be taken for the container.
    if !matches!(url.scheme(), "abfs" | "abfss") {
        let _ = url.set_username("");
    }
}

/// The domain of one of Azure's clouds, if the URL's host is that of an account there, such as
/// `team.blob.core.windows.net`. Beside the public cloud there are those of China and of the
/// government of the United States.
pub(super) fn azure_domain(url: &Url) -> Option<&'static str> {
    let (_account, rest) = url.host_str()?.split_once('.')?;
    let domain = rest.strip_prefix("blob.").or(rest.strip_prefix("dfs."))?;
    let domains = ["core.windows.net", "core.chinacloudapi.cn", "core.usgovcloudapi.net"];
    domains.into_iter().find(|known| *known == domain)
}

/// How a message refers to an option: by its name in quotes, and never by its value. A name without
/// a value is not shown either, because in `s3://bucket?SECRET` the "name" is a secret whose real
/// name was forgotten, and the message would put it into a log.
pub(super) fn option_name(name: &str, value: &str) -> String {
    if value.is_empty() { "the one without a value".to_owned() } else { format!("{name:?}") }
}

/// The error for a URL with a `fault`. It quotes `url`, which must be free of secrets.
pub(super) fn invalid_url(url: &str, fault: &str) -> Error {
    Error::new(ErrorKind::InvalidUrl, format!("the store URL {url:?} cannot be used: {fault}"))
}

/// The text of a URL up to its query or fragment, or all of it if it has neither. This drops the
/// options, but not a password before the host, so only [`redacted`] is safe to print.
pub(super) fn before_query(text: &str) -> &str {
    text.split(['?', '#']).next().unwrap_or_default()
}

/// The part of a URL that is safe to show, even if the URL cannot be parsed.
pub(crate) fn redacted(text: &str) -> String {
    let location = before_query(text);
    // Without an `@` there is no user or password. We search the whole text, because a password
    // with a `?` or `#` in it ends `location` before the `@`, and its first part would be shown.
    if !text.contains('@') {
        return location.to_owned();
    }

    // In a malformed URL, a user or a password may be on either side of the `@`, so we show the
    // scheme alone. Without `:/`, what precedes the colon may be a user instead of a scheme.
    let start = location.split(['@', '/']).next().unwrap_or_default();
    match start.split_once(':') {
        Some((scheme, _)) if location.contains(":/") => format!("{scheme}…"),
        _ => "…".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redacted_url_shows_no_options_users_or_passwords() {
        assert_eq!(redacted("s3://bucket/a?aws_secret_access_key=secret"), "s3://bucket/a");
        assert_eq!(redacted("s3://user:secret@bucket/a"), "s3…");
        assert_eq!(redacted("user:secret@bucket"), "…");
    }

    #[test]
    fn plus_sign_in_an_option_stays() {
        let url = Url::parse("s3://bucket?key=a+b%2Fc").unwrap();
        assert_eq!(options_in(&url), [("key".to_owned(), "a+b/c".to_owned())]);
    }
}
