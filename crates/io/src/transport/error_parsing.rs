//! Finds the store's response in an error.
//!
//! `object_store`'s clients report its status and body in a `RetryError`. A user-supplied store may
//! only quote them, as our own deletes do, and that type doesn't exist without a cloud feature. So
//! an error without one is searched for text like this:
//!
//! ```text
//! Error performing PUT https://… in 3ms - Server returned non-2xx status code: 400 Bad Request:
//! <Error><Code>ExpiredToken</Code><Message>…</Message></Error>
//! ```

use std::error::Error as StdError;

#[cfg(feature = "__http")]
use object_store::RetryError;
use percent_encoding::percent_decode_str;
use proto::types::error::{chain, with_causes};
use proto::types::text::printable;
use url::Url;

use crate::secrets::redact;

/// The text that precedes the request's method and URL.
const BEFORE_REQUEST: &str = "Error performing ";
/// The text that precedes the response's status and body.
const BEFORE_RESPONSE: &str = "status code: ";
/// How many characters to show of a body that isn't a store's XML error, such as a proxy's error
/// page.
const MAX_QUOTED: usize = 200;
/// The error codes that stores use for a missing object.
pub(crate) const ABSENCE_CODES: [&str; 3] = ["NoSuchKey", "BlobNotFound", "PathNotFound"];

/// What an error says about the store's response. It's empty if there was none.
#[derive(Default)]
pub(crate) struct ErrorResponse {
    pub(crate) status: Option<u16>,
    /// The store's error code, such as `NoSuchBucket`.
    pub(crate) code: Option<String>,
    /// The status line and the body, or else the client's own message.
    pub(super) text: String,
}

impl ErrorResponse {
    pub(crate) fn of(error: &(dyn StdError + 'static)) -> Self {
        #[cfg(feature = "__http")]
        if let Some(failed) = chain(error).find_map(|it| it.downcast_ref::<RetryError>()) {
            let Some(status) = failed.status() else { return Self::new(None, with_causes(failed)) };
            let body = failed.body().unwrap_or_default();
            return Self::new(Some(status.as_u16()), format!("{status}: {body}"));
        }
        Self::quoted_in(error)
    }

    fn new(status: Option<u16>, text: String) -> Self {
        Self { status, code: between(&text, "<Code>", "</Code>").map(str::to_owned), text }
    }

    fn quoted_in(error: &(dyn StdError + 'static)) -> Self {
        use object_store::Error::{AlreadyExists, NotFound, NotModified, Precondition};

        // Only the HTTP client's message is sure not to quote the key. Without this care, a lock
        // whose name looks like an error message could turn an ordinary outcome into a rejection.
        let of_client = message_of_http_client(error);
        let is_http = of_client.is_some();
        let is_ordinary = matches!(
            error.downcast_ref(),
            Some(AlreadyExists { .. } | NotFound { .. } | NotModified { .. } | Precondition { .. })
        );
        let is_trusted = is_http || !is_ordinary;
        let text = of_client.unwrap_or_else(|| with_causes(error));

        if is_trusted && let Some((_, response)) = text.split_once(BEFORE_RESPONSE) {
            let status = response.get(..3).and_then(|digits| digits.parse().ok());
            return Self::new(status, response.to_owned());
        }
        // A lock's name can't imitate `<Code>`, because `<` is percent-encoded in keys.
        if is_http || text.contains("<Code>") {
            return Self::new(None, text);
        }
        // This is the error for one object in a batch delete. Azure gives its status as the code.
        if is_trusted
            && let Some((_, rest)) = text.split_once(" failed for key ")
            && let Some(code) = between(rest, "(code: ", ")")
        {
            return Self { status: code.parse().ok(), code: Some(code.into()), ..Self::default() };
        }
        Self::default()
    }

    /// Whether the response is a 404 without one of the [`ABSENCE_CODES`]. Such a 404 doesn't prove
    /// that the object is missing, because a gateway may have sent it (hazard H30).
    pub(super) fn is_bare_404(&self) -> bool {
        let code = self.code.as_deref();
        self.status == Some(404) && !code.is_some_and(|code| ABSENCE_CODES.contains(&code))
    }

    /// Returns the content of the response's first XML element called `name`.
    pub(super) fn element(&self, name: &str) -> Option<&str> {
        between(&self.text, &format!("<{name}>"), &format!("</{name}>"))
    }
}

/// Returns the bucket's URL, if `error` quotes the URL of a listing or of a request for `key`. The
/// userinfo and query are omitted, since they may be secret.
pub(super) fn bucket_address(error: &(dyn StdError + 'static), key: &str) -> Option<String> {
    // A listing's error contains this phrase twice, and the URL follows the second one.
    let text = with_causes(error);
    let (_, request) = text.rsplit_once(BEFORE_REQUEST)?;
    let url = Url::parse(request.split(' ').nth(1)?).ok()?;

    let path = percent_decode_str(url.path()).decode_utf8_lossy();
    let bucket = path.strip_suffix(&format!("/{key}")).unwrap_or(&path);
    Some(format!("{}{}", url.origin().ascii_serialization(), bucket.trim_end_matches('/')))
}

/// Summarises the store or network error on one line, without markup. Returns `None` if the error
/// didn't come from an HTTP request.
///
/// The full text runs to hundreds of characters, because each layer of the client repeats the
/// message of the layer below.
pub(super) fn gist(error: &(dyn StdError + 'static)) -> Option<String> {
    let response = ErrorResponse::of(error);
    if let Some(code) = response.element("Code").map(one_line) {
        let mut gist = match response.status {
            Some(status) => format!("{status} {code}"),
            None => code,
        };
        // On Google and Azure, `Message` is generic and the other elements give the actual reason.
        for name in ["Message", "Details", "AuthenticationErrorDetail", "HeaderName"] {
            if let Some(words) = response.element(name) {
                gist = format!("{gist}: {}", one_line(&unescape(words)));
            }
        }
        Some(gist)
    } else if response.text.is_empty() {
        None
    } else if response.status.is_some() {
        Some(one_line(&response.text).trim_end_matches(':').chars().take(MAX_QUOTED).collect())
    } else {
        // There was no response. The innermost cause is the OS error, such as "Connection refused".
        chain(error).last().map(ToString::to_string)
    }
}

/// Returns the innermost message in `error` that `object_store`'s HTTP client has written.
fn message_of_http_client(error: &(dyn StdError + 'static)) -> Option<String> {
    let messages = chain(error).map(ToString::to_string);
    messages
        .filter(|it| it.starts_with(BEFORE_REQUEST) || it.starts_with("Server returned "))
        .last()
}

/// Returns the part of `text` between the first `start` and the following `end`.
fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(start)?;
    rest.split_once(end).map(|(inside, _)| inside)
}

/// Collapses a server's text to one line, and removes control characters and secrets. A gateway may
/// echo the request, including a shared access signature in its query.
fn one_line(text: &str) -> String {
    printable(&redact(&text.split_whitespace().collect::<Vec<_>>().join(" ")))
}

/// Decodes the XML entities that stores use. `&amp;` is decoded last, so that the resulting `&`
/// can't form another entity with the text after it.
fn unescape(text: &str) -> String {
    const ENTITIES: [(&str, &str); 7] = [
        ("&#39;", "'"),
        ("&apos;", "'"),
        ("&#34;", "\""),
        ("&quot;", "\""),
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&amp;", "&"),
    ];
    let mut text = text.to_owned();
    for (entity, character) in ENTITIES {
        text = text.replace(entity, character);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(message: &str) -> ErrorResponse {
        ErrorResponse::of(&std::io::Error::other(message))
    }

    #[test]
    fn bucket_is_found_in_every_form_of_address() {
        for (address, bucket) in [
            ("http://me:secret@store:9000/lake/a/x.lock", "http://store:9000/lake"),
            ("https://lake.s3.example/a/x.lock", "https://lake.s3.example"),
            ("https://google.example/lake/a%2Fx%2Elock", "https://google.example/lake"),
            ("https://store/lake?list-type=2&sig=secret", "https://store/lake"),
        ] {
            let error = std::io::Error::other(format!("Error performing GET {address} in 1ms"));
            assert_eq!(bucket_address(&error, "a/x.lock").as_deref(), Some(bucket));
        }
    }

    /// Without a cloud feature, this is all that we see of a user's own client.
    #[test]
    fn quoted_404_needs_the_code_for_a_missing_object() {
        let is_bare = |body| {
            let source = format!("Server returned non-2xx status code: 404 Not Found: {body}");
            let error = object_store::Error::NotFound { path: "x".into(), source: source.into() };
            ErrorResponse::of(&error).is_bare_404()
        };
        assert!(is_bare("no route"));
        assert!(!is_bare("<Code>NoSuchKey</Code>"));
    }

    #[test]
    fn failed_part_of_a_batch_has_a_code_or_a_status() {
        let s3 =
            response("DeleteObjects request failed for key x: Access Denied (code: AccessDenied)");
        assert_eq!((s3.code.as_deref(), s3.status), (Some("AccessDenied"), None));
        assert_eq!(response("Delete failed for key x: Forbidden (code: 403)").status, Some(403));
    }
}
