//! Builds and validates the attributes that users give their objects.
//!
//! Clouds receive attributes as HTTP headers. We reject what no cloud would accept on every store,
//! so that a program that passes its tests in memory doesn't fail on a bucket.

use http::HeaderName;
use object_store::{Attribute, Attributes};
use proto::types::error::{Error, ErrorKind, Result};

/// The most metadata that Azure, Google and R2 accept, counting names and values. S3 accepts 2 KB.
const MAX_METADATA_BYTES: usize = 8 << 10;
/// The longest value of any other header. Google accepts 16 KiB for all headers together, and S3
/// half of that. Azure documents no limit, so this is a generous guess.
const MAX_HEADER_BYTES: usize = 64 << 10;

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
/// if a name or value [isn't accepted](super::Fence::attributes).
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
        attributes.insert(header(&name)?, value.into());
    }
    for (name, value) in metadata {
        check_plain_name(&name)?;
        attributes.insert(Attribute::Metadata(name.into()), value.into());
    }
    check(&attributes, &Attributes::new())?;
    Ok(attributes)
}

/// Checks that a cloud could accept `attributes`.
///
/// Those that are `inherited` from the stored object pass, because its store has accepted them. A
/// directory can hold values that a cloud couldn't, and such an object must remain writable.
pub(super) fn check(attributes: &Attributes, inherited: &Attributes) -> Result<()> {
    for (attribute, value) in attributes {
        if inherited.get(attribute) != Some(value) {
            check_sendable(attribute, value)?;
        }
    }

    let size = metadata_size(attributes);
    if size > MAX_METADATA_BYTES.max(metadata_size(inherited)) {
        let message = format!(
            "the metadata has {size} bytes, but no cloud accepts more than {MAX_METADATA_BYTES}"
        );
        return Err(invalid(message).with_hint("put long values in the object's content"));
    }
    Ok(())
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
    Err(invalid(message))
}

fn check_plain_name(name: &str) -> Result<()> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    if name.is_empty() || !name.chars().all(is_allowed) {
        return Err(invalid_name(name));
    }
    Ok(())
}

/// Checks that `attribute` and `value` form a valid HTTP header.
fn check_sendable(attribute: &Attribute, value: &str) -> Result<()> {
    if let Attribute::Metadata(name) = attribute
        && HeaderName::from_bytes(name.as_bytes()).is_err()
    {
        return Err(invalid_name(name));
    }

    // Don't leave this to `HeaderValue`. Some versions accept non-ASCII text, which `object_store`
    // then can't read back.
    let (fault, hint) = if !value.is_ascii() {
        let hint = match attribute {
            Attribute::ContentDisposition => "write a file name as in filename*=UTF-8''K%C3%B6ln",
            _ => "encode the value, for example with percent-encoding",
        };
        ("has a non-ASCII character, which an HTTP header cannot carry", hint)
    } else if value.contains(|letter: char| letter.is_ascii_control() && letter != '\t') {
        ("has a line break or another control character", "remove it, or encode the value")
    } else if value.len() > MAX_HEADER_BYTES {
        ("is too long for an HTTP header", "put long values in the object's content")
    } else {
        return Ok(());
    };
    Err(invalid(format!("the value of {:?} {fault}", name_of(attribute))).with_hint(hint))
}

fn metadata_size(attributes: &Attributes) -> usize {
    let sizes = attributes.iter().map(|(attribute, value)| match attribute {
        Attribute::Metadata(name) => name.len() + value.len(),
        _ => 0,
    });
    sizes.sum()
}

fn name_of(attribute: &Attribute) -> String {
    if let Attribute::Metadata(name) = attribute {
        return name.to_string();
    }
    match HEADERS.iter().find(|(_, known)| known == attribute) {
        Some((header, _)) => (*header).to_owned(),
        None => format!("{attribute:?}"),
    }
}

fn invalid_name(name: &str) -> Error {
    invalid(format!("the name {name:?} must consist of ASCII letters, digits, `-`, `_` and `.`"))
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidOptions, message)
}
