//! Extracts the store's response from the text of an error.
//!
//! `object_store`'s `RetryError` can't replace this. It needs a cloud feature, and has neither the
//! URL nor the store's error code. The message is also all we get for listings, deletes and
//! user-supplied stores. It looks like this:
//!
//! ```text
//! Generic S3 error: Error performing PUT https://… in 3ms - Server returned non-2xx status code:
//! 400 Bad Request: <Error><Code>ExpiredToken</Code><Message>…</Message></Error>
//! ```

use std::error::Error as StdError;

use percent_encoding::percent_decode_str;
use proto::types::error::{chain, with_causes};
use proto::types::text::printable;
use url::Url;

use crate::config::redact::redact;

/// The text that precedes the request's method and URL.
const BEFORE_REQUEST: &str = "Error performing ";
/// The text that precedes the response's status and body.
const BEFORE_RESPONSE: &str = "status code: ";
/// How many characters to show of a body that isn't a store's XML error, such as a proxy's error
/// page.
const MAX_QUOTED: usize = 200;
/// The error codes that stores use for a missing object.
pub(crate) const ABSENCE_CODES: [&str; 3] = ["NoSuchKey", "BlobNotFound", "PathNotFound"];

/// The messages of an error and its causes.
pub(super) struct ErrorText {
    whole: String,
    last_cause: String,
}

impl ErrorText {
    pub(super) fn of(error: &(dyn StdError + 'static)) -> Self {
        use object_store::Error::{AlreadyExists, NotFound, NotModified, Precondition};

        // Exclude the key from ordinary outcomes. Otherwise a lock whose name looks like an error
        // message could turn them into rejections.
        let whole = match error.downcast_ref() {
            Some(
                AlreadyExists { .. } | NotFound { .. } | NotModified { .. } | Precondition { .. },
            ) => without_key(error),
            _ => with_causes(error),
        };
        let last_cause = chain(error).last().unwrap_or(error).to_string();
        Self { whole, last_cause }
    }

    /// Returns the status and body, or the client's own message if there was no response. The
    /// request's URL can't be mistaken for a response, because it contains no spaces.
    pub(super) fn response(&self) -> &str {
        let request = self.whole.split_once(BEFORE_REQUEST).map(|(_, request)| request);
        match (request.unwrap_or(&self.whole).split_once(BEFORE_RESPONSE), request) {
            (Some((_, response)), _) => response,
            (None, Some(request)) => request,
            // A user-supplied store may quote the response in its own format.
            (None, None) if self.whole.contains("<Code>") => &self.whole,
            (None, None) => "",
        }
    }

    /// Whether the failed request was for an S3 Express session.
    pub(super) fn is_about_session(&self) -> bool {
        self.whole.contains("Error performing CreateSession request")
    }

    /// Returns the HTTP status. A user-supplied store may use batch deletes, for which Azure
    /// reports each object's status as its error code.
    pub(super) fn status(&self) -> Option<u16> {
        if self.whole.contains(BEFORE_RESPONSE) {
            self.response().get(..3)?.parse().ok()
        } else {
            self.code()?.parse().ok()
        }
    }

    /// Returns the store's error code, such as `NoSuchBucket`. It comes from the XML body, or from
    /// the error for one object in a batch delete.
    pub(super) fn code(&self) -> Option<&str> {
        if let Some(code) = self.element("Code") {
            return Some(code);
        }
        let (_, part_of_batch) = self.whole.split_once(" failed for key ")?;
        between(part_of_batch, "(code: ", ")")
    }

    /// Whether the response is a 404 without one of the [`ABSENCE_CODES`]. Such a 404 doesn't prove
    /// that the object is missing, because a gateway may have sent it (hazard H30).
    ///
    /// `observed_status` comes from our connector, if the request went through it. It keeps this
    /// check working even if `object_store` rewords its errors.
    pub(super) fn is_bare_404(&self, observed_status: Option<u16>) -> bool {
        // A lock's name must not affect the result. The outer messages quote the key, so only read
        // the innermost cause. A non-HTTP store may quote the key there too, so also check that the
        // cause comes from the HTTP client.
        let cause = self.last_cause.as_str();
        let is_http = is_from_http_client(cause);
        let quotes_404 = is_http
            && cause.split_once(BEFORE_RESPONSE).is_some_and(|(_, rest)| rest.starts_with("404"));

        let is_404 = observed_status == Some(404) || quotes_404;
        let code = between(cause, "<Code>", "</Code>");
        is_404 && !code.is_some_and(|code| ABSENCE_CODES.contains(&code))
    }

    /// Returns the content of the response's first XML element called `name`.
    pub(super) fn element(&self, name: &str) -> Option<&str> {
        between(self.response(), &format!("<{name}>"), &format!("</{name}>"))
    }

    /// Returns the bucket's URL, if the text contains the URL of a listing or of a request for
    /// `key`. The userinfo and query are omitted, since they may be secret.
    pub(super) fn bucket_address(&self, key: &str) -> Option<String> {
        // A listing's error contains this phrase twice, and the URL follows the second one.
        let (_, request) = self.whole.rsplit_once(BEFORE_REQUEST)?;
        let url = Url::parse(request.split(' ').nth(1)?).ok()?;

        let path = percent_decode_str(url.path()).decode_utf8_lossy();
        let bucket = path.strip_suffix(&format!("/{key}")).unwrap_or(&path);
        Some(format!("{}{}", url.origin().ascii_serialization(), bucket.trim_end_matches('/')))
    }

    /// Summarises the store or network error on one line, without markup. Returns `None` if the
    /// error didn't come from an HTTP request.
    ///
    /// The full text runs to hundreds of characters, because each layer of the client repeats the
    /// message of the layer below.
    pub(super) fn gist(&self) -> Option<String> {
        if let Some(code) = self.element("Code") {
            let code = one_line(code);
            let mut gist = match self.status() {
                Some(status) => format!("{status} {code}"),
                None => code,
            };
            // On Google and Azure, `Message` is generic and the other elements give the actual
            // reason.
            for name in ["Message", "Details", "AuthenticationErrorDetail", "HeaderName"] {
                if let Some(words) = self.element(name) {
                    gist = format!("{gist}: {}", one_line(&unescape(words)));
                }
            }
            return Some(gist);
        }

        if self.whole.contains(BEFORE_RESPONSE) {
            let response = one_line(self.response());
            return Some(response.trim_end_matches(':').chars().take(MAX_QUOTED).collect());
        }
        // There was no response. The innermost cause is the OS error, such as "Connection refused".
        if self.whole.contains(BEFORE_REQUEST) { Some(self.last_cause.clone()) } else { None }
    }
}

/// Returns only the HTTP client's part of `error`, since the other messages may quote the key. The
/// result is empty for a non-HTTP store.
fn without_key(error: &(dyn StdError + 'static)) -> String {
    if let Some(cause) = chain(error).find(|cause| is_from_http_client(&cause.to_string())) {
        return with_causes(cause);
    }
    // A user-supplied store may quote the response in its own format. A lock's name can't imitate
    // `<Code>`, because `<` is percent-encoded in keys.
    let whole = with_causes(error);
    if whole.contains("<Code>") { whole } else { String::new() }
}

fn is_from_http_client(message: &str) -> bool {
    message.starts_with(BEFORE_REQUEST) || message.starts_with("Server returned ")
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

    fn text(message: &str) -> ErrorText {
        ErrorText::of(&std::io::Error::other(message))
    }

    #[test]
    fn bucket_is_found_in_every_form_of_address() {
        for (address, bucket) in [
            ("http://me:secret@store:9000/lake/a/x.lock", "http://store:9000/lake"),
            ("https://lake.s3.example/a/x.lock", "https://lake.s3.example"),
            ("https://google.example/lake/a%2Fx%2Elock", "https://google.example/lake"),
            ("https://store/lake?list-type=2&sig=secret", "https://store/lake"),
        ] {
            let text = text(&format!("Error performing GET {address} in 1ms - it failed"));
            assert_eq!(text.bucket_address("a/x.lock").as_deref(), Some(bucket));
        }
    }

    #[test]
    fn failed_part_of_a_batch_has_a_code_or_a_status() {
        let s3 = text("DeleteObjects request failed for key x: Access Denied (code: AccessDenied)");
        assert_eq!((s3.code(), s3.status()), (Some("AccessDenied"), None));
        assert_eq!(text("Delete failed for key x: Forbidden (code: 403)").status(), Some(403));
    }
}
