//! Recognises requests that the client can't build, and responses that it can't parse.
//!
//! `object_store` reports both as generic errors, which would be retried like an outage although
//! every retry fails in the same way. As in `hints.rs`, an explanation doesn't say whether a write
//! was applied.

use std::error::Error as StdError;

use http::header::{InvalidHeaderName, InvalidHeaderValue};
use http::uri::{InvalidUri, InvalidUriParts};
use proto::types::error::{Error, ErrorKind, chain};

/// Explains why the request couldn't be built, or returns `None` if that isn't what failed.
pub(super) fn explain_unsendable(error: &(dyn StdError + 'static)) -> Option<Error> {
    let (part, hint) = chain(error).find_map(|cause| {
        if cause.is::<InvalidHeaderValue>() || cause.is::<InvalidHeaderName>() {
            let hint = "look for a line break or a non-ASCII character in the store options, such \
                        as default_content_type, and in the access key ID or token";
            Some(("a header", hint))
        } else if cause.is::<InvalidUri>()
            || cause.is::<InvalidUriParts>()
            || cause.is::<url::ParseError>()
        {
            Some(("its URL", "check the endpoint and the bucket's name for unusual characters"))
        } else {
            None
        }
    })?;
    let message = format!("the request cannot be sent, because {part} is not valid in HTTP");
    Some(Error::new(ErrorKind::InvalidUrl, message).with_hint(hint))
}

/// Explains why a successful response couldn't be parsed, or returns `None` if that isn't what
/// failed. These errors have no public type, so we match their messages.
pub(super) fn explain_unreadable(error: &(dyn StdError + 'static)) -> Option<Error> {
    // Other errors may quote a key or a response's body, which can contain any text.
    let Some(object_store::Error::Generic { source, .. }) = error.downcast_ref() else {
        return None;
    };
    let text = source.to_string();
    let starts_with_any = |starts: &[&str]| starts.iter().any(|start| text.starts_with(start));

    if starts_with_any(&["Metadata value for ", "Content-", "Cache-Control "])
        && let Some(attribute) = text.strip_suffix(" contained non UTF-8 characters")
    {
        let message = "the object cannot be read, because its metadata or headers are not ASCII";
        let hint = "change that value with the cloud's own tool, for example by percent-encoding \
                    it, and leave the other metadata as it is";
        let error = Error::new(ErrorKind::UnreadableRecord, message).with_hint(hint);
        return Some(error.caused_by(attribute.replace("\"\"", "\"")));
    }
    if starts_with_any(&[
        "Received header containing non-ASCII data",
        "Invalid last modified ",
        "Invalid content length ",
    ]) {
        let message = "the store's response has a malformed header";
        let hint = "look for a proxy that changes ETag, Last-Modified or Content-Length, and run \
                    `leaselock doctor`";
        return Some(Error::new(ErrorKind::UnfitStore, message).with_hint(hint));
    }
    None
}
