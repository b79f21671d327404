//! Gets the stored bytes of an object that has `Content-Encoding: gzip`.
//!
//! Google and R2 decompress such an object for a client that doesn't accept gzip, and then omit its
//! length. We need the stored bytes and their version, so the connector asks again, accepting gzip.
//! It can't do that from the start: R2 or a proxy would then compress plain objects, and nothing
//! here would decompress them. See <https://cloud.google.com/storage/docs/transcoding>.

use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, ETAG};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use object_store::client::{HttpRequest, HttpResponse};
use proto::types::error::{Error, ErrorKind};

use crate::transport::response::SharedExchange;

/// The headers in which Google reports the encoding and the length that an object was stored with.
const STORED_ENCODING: &str = "x-goog-stored-content-encoding";
const STORED_LENGTH: &str = "x-goog-stored-content-length";

/// Whether `request` reads an object. Listings are the only reads that have no exchange.
pub(super) fn is_object_read(request: &HttpRequest) -> bool {
    request.method() == Method::GET && request.extensions().get::<SharedExchange>().is_some()
}

/// Adds the `Content-Length` that Google omits when it sends a large compressed object in chunks.
/// Returns the length if it was added.
pub(super) fn restore_length(response: &mut HttpResponse) -> Option<u64> {
    let headers = response.headers();
    // The stored length doesn't describe a body that was compressed or decompressed on the way.
    let sent_as = text(headers, CONTENT_ENCODING.as_str()).unwrap_or("identity");
    let is_as_stored = text(headers, STORED_ENCODING).is_none_or(|stored| stored == sent_as);
    if response.status() != StatusCode::OK || headers.contains_key(CONTENT_LENGTH) || !is_as_stored
    {
        return None;
    }
    let length: u64 = text(headers, STORED_LENGTH)?.parse().ok()?;
    response.headers_mut().insert(CONTENT_LENGTH, length.into());
    Some(length)
}

/// Whether the store seems to have decompressed the object.
pub(super) fn was_unpacked(response: &HttpResponse) -> bool {
    let headers = response.headers();
    if response.status() != StatusCode::OK || headers.contains_key(CONTENT_ENCODING) {
        return false;
    }
    let is_stored_packed = text(headers, STORED_ENCODING) == Some("gzip");
    // A proxy may strip the header above, but the generation still shows that this is from Google.
    let lacks_e_tag = headers.contains_key("x-goog-generation") && !headers.contains_key(ETAG);
    // R2 gives no other sign.
    let lacks_length = headers.contains_key(ETAG) && !headers.contains_key(CONTENT_LENGTH);
    is_stored_packed || lacks_e_tag || lacks_length
}

/// Whether `second`, the response to a request that accepts gzip, was compressed on the way.
///
/// A proxy that merely drops the length looks like R2 at first. But a server that compresses a body
/// makes its ETag weak, whereas stored bytes have a strong one.
pub(super) fn was_packed_in_transit(second: &HttpResponse) -> bool {
    let headers = second.headers();
    let is_weak = |e_tag: &HeaderValue| e_tag.as_bytes().starts_with(b"W/");
    let is_stored_packed = match text(headers, STORED_ENCODING) {
        Some(stored) => stored != "identity",
        None => !headers.get(ETAG).is_some_and(is_weak),
    };
    second.status() == StatusCode::OK && headers.contains_key(CONTENT_ENCODING) && !is_stored_packed
}

/// Returns the error for a response that was [compressed on the way](was_packed_in_transit).
pub(super) fn packed_in_transit() -> Error {
    let message = "the object arrives either without a length, or compressed by a proxy";
    Error::new(ErrorKind::UnfitStore, message)
        .with_hint("turn off the compression of the proxy, and let it forward Content-Length")
}

/// Returns an error if an object's `headers` lack the length, or lack the ETag because of an
/// encoding. The transport handles other missing ETags.
pub(super) fn explain_incomplete(headers: &HeaderMap) -> Option<Error> {
    let has_length = headers.contains_key(CONTENT_LENGTH);
    if has_length && headers.contains_key(ETAG) {
        return None;
    }

    let encodings = [text(headers, CONTENT_ENCODING.as_str()), text(headers, STORED_ENCODING)];
    let message = match encodings.into_iter().flatten().find(|encoding| *encoding != "identity") {
        Some(encoding) => format!(
            "the object has the Content-Encoding {encoding}, and comes without an ETag or a length"
        ),
        None if has_length => return None,
        None => "the object comes without a Content-Length, as if it was decompressed on the way"
            .to_owned(),
    };
    let hint = "store it without a Content-Encoding, or turn off the compression of the proxy in \
                between";
    Some(Error::new(ErrorKind::UnfitStore, message).with_hint(hint))
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
