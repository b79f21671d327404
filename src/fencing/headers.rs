//! The HTTP headers that an object can have, by their names.

use object_store::Attribute;

use crate::types::error::{Error, ErrorKind, Result};

const HEADERS: [(&str, Attribute); 5] = [
    ("Cache-Control", Attribute::CacheControl),
    ("Content-Disposition", Attribute::ContentDisposition),
    ("Content-Encoding", Attribute::ContentEncoding),
    ("Content-Language", Attribute::ContentLanguage),
    ("Content-Type", Attribute::ContentType),
];

/// The attribute for the HTTP header `name`, for [`Fence::attributes`](super::Fence::attributes).
/// Case does not matter.
///
/// # Errors
/// [`InvalidOptions`](ErrorKind::InvalidOptions): objects have no such header.
///
/// # Examples
/// ```
/// use leaselock::object_store::Attribute;
///
/// assert_eq!(leaselock::fencing::header("content-type")?, Attribute::ContentType);
/// assert!(leaselock::fencing::header("ETag").is_err());
/// # Ok::<(), leaselock::Error>(())
/// ```
pub fn header(name: &str) -> Result<Attribute> {
    for (header, attribute) in HEADERS {
        if header.eq_ignore_ascii_case(name) {
            return Ok(attribute);
        }
    }

    let known = HEADERS.map(|(header, _)| header).join(", ");
    let message = format!("objects have no header {name:?}, but {known}; use metadata for others");
    Err(Error::new(ErrorKind::InvalidOptions, message))
}
