//! The settings of a cloud store: the provider's environment variables, and the options that override them.
//!
//! People paste these values, and scripts cut them out of files. White space around a value is removed. Other
//! impossible values are refused here, with their names: the store would only report that access is denied.

use std::collections::BTreeMap;
use std::str::FromStr;

use crate::storage::open::option_name;
use crate::types::error::{Error, ErrorKind, Result};

/// One provider's environment variables.
pub(super) struct Variables {
    /// The beginning of their names.
    pub(super) prefix: &'static str,
    /// Other names that the provider's own tools read, with `object_store`'s names for them.
    pub(super) synonyms: &'static [(&'static str, &'static str)],
}

/// The settings for a builder of `object_store`, by `object_store`'s names.
pub(super) type Settings<K> = BTreeMap<String, (K, String)>;

/// The settings from the environment and the options. Options win. An empty value counts as unset.
///
/// # Errors
/// An option is unknown, or a value is invalid.
pub(super) fn settings<K: FromStr + AsRef<str>>(
    variables: &Variables,
    options: &BTreeMap<String, String>,
) -> Result<Settings<K>> {
    let mut settings = BTreeMap::new();
    // Sorted, so that the same one always wins if two variables mean the same setting.
    let environment: BTreeMap<_, _> = std::env::vars_os().collect();
    for (name, value) in &environment {
        let Some((name, key)) = name.to_str().and_then(|name| Some((name, variables.key(name)?)))
        else {
            continue;
        };
        // Some variables are for the provider's other tools only.
        let Ok(key) = key.parse::<K>() else { continue };
        let origin = format!("the variable {name}");
        // A value that is not UTF-8 gets replacement characters here, which are refused.
        let value = clean_value(&origin, key.as_ref(), &value.to_string_lossy())?;
        if !value.is_empty() {
            settings.insert(key.as_ref().to_owned(), (key, value));
        }
    }
    let mut locations = BTreeMap::new();
    for (name, value) in options {
        let key: K = name.to_ascii_lowercase().parse().map_err(|_| unknown(name, value))?;
        let value = clean_value(&format!("the store option {name}"), key.as_ref(), value)?;
        // Letting one of them win would silently choose between two servers.
        if LOCATION_KEYS.contains(&key.as_ref())
            && let Some((other_name, other_value)) =
                locations.insert(key.as_ref().to_owned(), (name, value.clone()))
            && other_value != value
        {
            let message =
                format!("the store options {other_name} and {name} contradict each other");
            return Err(Error::new(ErrorKind::InvalidUrl, message).with_hint("remove one of them"));
        }
        settings.insert(key.as_ref().to_owned(), (key, value));
    }
    settings.retain(|_, (_, value)| !value.is_empty());
    Ok(settings)
}

/// Whether one of the options sets this key, by any of its names.
#[cfg(any(feature = "aws-base", feature = "azure-base"))]
pub(super) fn is_option<K: FromStr + AsRef<str>>(
    options: &BTreeMap<String, String>,
    key: &str,
) -> bool {
    options
        .keys()
        .any(|name| name.to_ascii_lowercase().parse::<K>().is_ok_and(|it| it.as_ref() == key))
}

/// Whether a switch is on, in any spelling that `object_store` accepts.
pub(super) fn is_on<K>(settings: &Settings<K>, key: &str) -> bool {
    let value = settings.get(key).map(|(_, value)| value.to_ascii_lowercase());
    value.is_some_and(|on| ["1", "true", "on", "yes", "y"].contains(&&*on))
}

impl Variables {
    /// `object_store`'s name for the variable, if it belongs to this provider.
    fn key(&self, name: &str) -> Option<String> {
        match self.synonyms.iter().find(|(synonym, _)| *synonym == name) {
            Some((_, key)) => Some((*key).to_owned()),
            None => name.starts_with(self.prefix).then(|| name.to_ascii_lowercase()),
        }
    }
}

fn unknown(name: &str, value: &str) -> Error {
    Error::new(ErrorKind::InvalidUrl, format!("unknown store option: {}", option_name(name, value)))
        .with_hint("use the name of the provider's variable, such as aws_region")
}

/// A value without the white space around it.
///
/// # Errors
/// The value is invalid.
fn clean_value(origin: &str, key: &str, value: &str) -> Result<String> {
    let value = value.trim();
    let fault = if value.is_empty() || FREE_TEXT.iter().any(|text| key.ends_with(text)) {
        None
    } else if FILES.contains(&key) {
        unreadable(value)
    } else {
        typing_error(value).or_else(|| malformed(key, value))
    };
    match fault {
        None => Ok(value.to_owned()),
        Some(fault) => {
            let message = format!("{origin} is invalid: {fault}");
            Err(Error::new(ErrorKind::InvalidUrl, message).with_hint("correct it where it is set"))
        }
    }
}

/// Endings of keys whose values may have several words or lines, and letters of any language.
const FREE_TEXT: [&str; 8] = [
    "_file",
    "service_account_key",
    "certificate",
    "user_agent",
    "content_type",
    "excludes",
    "timeout",
    "interval",
];

/// Keys that choose the server, and have several names.
const LOCATION_KEYS: [&str; 4] =
    ["aws_endpoint", "azure_storage_endpoint", "azure_storage_account_name", "google_base_url"];

/// Keys whose values name a file that is read when the store is opened.
const FILES: [&str; 2] = ["google_service_account", "google_application_credentials"];

/// Why a file cannot be read. A value that does not look like a path is not shown: it may be the secret
/// itself.
fn unreadable(path: &str) -> Option<String> {
    let error = std::fs::File::open(path).err()?;
    if path.starts_with('/') && !path.contains(['{', '\n']) {
        return Some(format!("the file {path} cannot be read: {error}"));
    }
    let advice = "to set a key itself, use GOOGLE_SERVICE_ACCOUNT_KEY";
    Some(format!("it does not name a readable file ({error}); {advice}"))
}

/// The typing error in a value that must be one printable word. The text does not show the value.
fn typing_error(value: &str) -> Option<String> {
    let quotes = ['"', '\'', '`', '“', '”', '‘', '’'];
    if value.starts_with(quotes) || value.ends_with(quotes) {
        return Some("remove the quotes around it".to_owned());
    }
    let (before, odd) = value.chars().enumerate().find(|(_, letter)| !letter.is_ascii_graphic())?;
    let what = match odd {
        '\n' | '\r' => "a line break",
        odd if odd.is_whitespace() => "white space",
        odd if odd.is_alphabetic() => "a letter that is not ASCII",
        _ => "an invisible or typographic character",
    };
    Some(format!("it has {what} after {before} characters: copy it again"))
}

/// Why a value is not an address or a region. `object_store` makes addresses from both, and panics if they
/// are invalid.
fn malformed(key: &str, value: &str) -> Option<String> {
    let is_address =
        key == "google_base_url" || (key.contains("endpoint") && !key.starts_with("azure_use_"));
    if is_address && !is_http(value) {
        return Some("it must be an address such as https://store.example:9000".to_owned());
    }
    let is_name = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    if key.ends_with("region") && !value.chars().all(is_name) {
        return Some("it must be a region such as eu-west-1".to_owned());
    }
    None
}

/// Whether this is an HTTP or HTTPS address.
pub(super) fn is_http(address: &str) -> bool {
    let url = url::Url::parse(address);
    url.is_ok_and(|url| matches!(url.scheme(), "http" | "https") && url.has_host())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_regions_are_checked() {
        let clean = |key, value| clean_value("it", key, value);
        for (key, good, bad) in [
            ("aws_endpoint", "http://127.0.0.1:9000", "127.0.0.1:9000"),
            ("aws_endpoint_url_s3", "https://minio", "minio"),
            ("google_base_url", "http://localhost:4443", "localhost:4443"),
            ("aws_region", "eu-west-1", "<region>"),
        ] {
            assert_eq!(clean(key, good).unwrap(), good);
            assert_eq!(clean(key, bad).unwrap_err().kind(), ErrorKind::InvalidUrl, "{bad}");
        }
        // These are not addresses, though their names suggest it.
        assert!(clean("aws_container_credentials_relative_uri", "/v2/x").is_ok());
        assert!(clean("azure_use_fabric_endpoint", "true").is_ok());
    }

    #[test]
    fn white_space_is_removed_around_a_value_and_refused_inside() {
        let clean = |value| clean_value("AWS_SECRET_ACCESS_KEY", "aws_secret_access_key", value);
        for padded in ["abc+/=", "abc+/=\n", " abc+/= \r\n", "\u{a0}abc+/=\t"] {
            assert_eq!(clean(padded).unwrap(), "abc+/=");
        }
        for (value, fault) in [
            ("abc\ndef", "a line break after 3"),
            ("abc def", "white space after 3"),
            ("abc\u{a0}def", "white space after 3"),
            ("abcö", "not ASCII"),
            ("abc\u{200b}", "invisible"),
            ("\u{feff}abc", "invisible"),
            ("a–b", "typographic"),
            ("\"abc\"", "quotes"),
            ("'abc'", "quotes"),
            ("“abc”", "quotes"),
        ] {
            let error = clean(value).unwrap_err().to_string();
            assert!(error.contains("AWS_SECRET_ACCESS_KEY") && error.contains(fault), "{error}");
            assert!(!error.contains("abc"), "{error}");
        }
    }
}
