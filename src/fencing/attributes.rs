//! Builds object attributes from plain strings, for callers in other languages.

use object_store::{Attribute, Attributes};
use proto::types::error::{Error, ErrorKind, Result};

const HEADERS: [(&str, Attribute); 5] = [
    ("Cache-Control", Attribute::CacheControl),
    ("Content-Disposition", Attribute::ContentDisposition),
    ("Content-Encoding", Attribute::ContentEncoding),
    ("Content-Language", Attribute::ContentLanguage),
    ("Content-Type", Attribute::ContentType),
];

/// Builds the argument for [`Fence::attributes`](super::Fence::attributes) from HTTP headers and
/// metadata.
///
/// Both are given as `(name, value)` pairs. Header names are case-insensitive.
///
/// # Errors
/// Returns [`InvalidOptions`](ErrorKind::InvalidOptions) if a header isn't supported on objects, or
/// if a name or value can't be sent over HTTP.
///
/// # Examples
/// ```
/// let headers = [("content-type".to_owned(), "text/csv".to_owned())];
/// assert_eq!(leaselock::fencing::attributes(headers, [])?.len(), 1);
/// # Ok::<(), leaselock::Error>(())
/// ```
pub fn attributes(
    headers: impl IntoIterator<Item = (String, String)>,
    metadata: impl IntoIterator<Item = (String, String)>,
) -> Result<Attributes> {
    let mut attributes = Attributes::new();
    for (name, value) in headers {
        check_sendable(&name, &value)?;
        attributes.insert(header(&name)?, value.into());
    }
    for (name, value) in metadata {
        check_sendable(&name, &value)?;
        attributes.insert(Attribute::Metadata(name.into()), value.into());
    }
    Ok(attributes)
}

fn header(name: &str) -> Result<Attribute> {
    for (header, attribute) in HEADERS {
        if header.eq_ignore_ascii_case(name) {
            return Ok(attribute);
        }
    }

    let known = HEADERS.map(|(header, _)| header).join(", ");
    let message =
        format!("the header {name:?} is not supported; use one of {known}, or use metadata");
    Err(Error::new(ErrorKind::InvalidOptions, message))
}

/// Checks that `name` and `value` form a valid HTTP header. This applies to metadata too, which is
/// also sent in headers. `object_store` panics when it signs an invalid header.
fn check_sendable(name: &str, value: &str) -> Result<()> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    let message = if name.is_empty() || !name.chars().all(is_allowed) {
        format!("the name {name:?} must consist of ASCII letters, digits, `-`, `_` and `.`")
    } else if value.chars().any(|letter| letter.is_ascii_control()) {
        format!("the value of {name:?} has a line break or another control character")
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorKind::InvalidOptions, message))
}
