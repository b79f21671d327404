//! Records what our HTTP connector observed about a request, and decides whether the response
//! really came from the store.
//!
//! `object_store` doesn't expose a response's status and headers, or how many times the request was
//! sent. To get them, the transport attaches an empty [`Exchange`] to each request, and the
//! connector fills it in.
//!
//! A login page, or a proxy that returns 200 for everything, can appear to acknowledge a write that
//! never happened (hazard H30). Stores vary too much to detect this with a fixed rule. Instead, we
//! learn the *shape* of responses that definitely came from this store, and treat responses that
//! fall short of it as suspect. Wrongly suspecting a write costs one read.

use std::collections::HashSet;
use std::sync::Arc;

use http::{HeaderMap, HeaderName};
use proto::storage::StoreTimeBounds;

use crate::runtime::mutex::Mutex;

/// Passed to the connector in the request's extensions. The transport keeps a reference, so it can
/// read the exchange even after the request fails or times out.
pub type SharedExchange = Arc<Mutex<Exchange>>;

/// The connector's observations of one request.
#[derive(Debug, Default)]
pub struct Exchange {
    /// How many times the connector started sending the request. Zero if it never got that far.
    pub sends: u32,
    /// The response to the last send, if there was one.
    pub response: Option<ObservedResponse>,
}

/// The features that distinguish the store's responses from an impostor's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResponseShape {
    /// The header names. For reads, this only includes headers that don't depend on the object.
    pub(crate) headers: HashSet<HeaderName>,
    /// Whether this is a response to a write and has a body. Most stores don't send one.
    pub(crate) write_has_body: bool,
}

/// What a store's authentic responses have in common. Tracked separately for reads and writes.
#[derive(Debug, Default)]
pub struct UsualShape {
    /// The headers present in every authentic response, and whether any had a body. `None` until
    /// we've seen one.
    learned: Mutex<Option<ResponseShape>>,
}

impl UsualShape {
    /// Whether a response with this `shape` could be from the store.
    ///
    /// If not, an acknowledged write is read back before we trust it, and a 404 or unparseable body
    /// may be treated as a failed read rather than as the record's true state.
    fn matches(&self, shape: &ResponseShape) -> bool {
        match &*self.learned.lock() {
            // With nothing to compare against, reads pass. But a body in a write response is
            // unusual in itself, and without this check a login page could acknowledge our first
            // write.
            None => !shape.write_has_body,
            Some(usual) => {
                // Extra headers are harmless. Only missing headers indicate an impostor.
                let has_usual_headers = usual.headers.is_subset(&shape.headers);
                // An impostor responds to a write with a page. But allow a body if this store has
                // sent one before, or every write would need a read-back.
                let has_unusual_body = shape.write_has_body && !usual.write_has_body;
                has_usual_headers && !has_unusual_body
            }
        }
    }

    /// Widens the usual shape to include `shape`, so that similar responses are no longer suspect.
    fn learn(&self, shape: &ResponseShape) {
        let mut learned = self.learned.lock();
        match &mut *learned {
            None => *learned = Some(shape.clone()),
            Some(usual) => {
                // Stop requiring any header that an authentic response has omitted.
                usual.headers.retain(|name| shape.headers.contains(name));
                usual.write_has_body |= shape.write_has_body;
            }
        }
    }
}

/// The headers with which a read names the object's KMS key. If it's among a write's extensions,
/// the new version gets the same key.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "__http"), allow(dead_code, reason = "only clouds have keys"))]
pub struct KmsKey(pub(crate) Arc<HeaderMap>);

/// What the connector observed about one HTTP response.
#[derive(Debug, Default)]
pub struct ObservedResponse {
    /// The HTTP status code.
    pub status: u16,
    /// The `Date` header. Only for our verification tools: the library must use `now`.
    #[cfg(all(feature = "__http", feature = "__internals"))]
    pub date: Option<crate::runtime::clock::WallTime>,
    /// The store's time, if the response had a trustworthy date.
    pub now: Option<StoreTimeBounds>,
    /// Whether the response had a current (not cached) date, trustworthy or not.
    pub has_date: bool,
    /// What the response looked like, to tell the store's responses from a proxy's.
    pub shape: ResponseShape,
    /// The usual shape of the store's responses to this kind of request.
    pub usual: Arc<UsualShape>,
    /// Whether the response is an HTML page without the request ID that a store would add.
    pub is_html_page: bool,
    /// Whether the headers say that the response came from a cache.
    pub is_from_cache: bool,
    /// Whether the headers say that the object was replicated from another bucket.
    pub is_replica: bool,
    /// The key that the object is encrypted with, if it's in a key management service.
    pub kms_key: Option<KmsKey>,
    /// The `Server` header, which may be empty.
    pub server: String,
    /// The URI of the request.
    pub uri: http::Uri,
    /// False if the user has told the client to accept any TLS certificate.
    pub requires_valid_certificate: bool,
}

impl ObservedResponse {
    /// Whether this looks like the store's earlier responses. Always false for an HTML page, or a
    /// login page would pass before we've learned the usual shape.
    pub(super) fn looks_authentic(&self) -> bool {
        !self.is_html_page && self.usual.matches(&self.shape)
    }

    /// Learns this response's shape. Call this after confirming that it came from the store.
    pub fn learn_as_authentic(&self) {
        // Never learn from an HTML page. A gateway may forward a write and still respond with its
        // own page. If we learned that shape, we wouldn't notice when it responds without
        // forwarding.
        if !self.is_html_page {
            self.usual.learn(&self.shape);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(usual: &Arc<UsualShape>, headers: &[&'static str]) -> ObservedResponse {
        let headers = headers.iter().map(|name| HeaderName::from_static(name)).collect();
        let shape = ResponseShape { headers, write_has_body: false };
        ObservedResponse { shape, usual: Arc::clone(usual), ..ObservedResponse::default() }
    }

    #[test]
    fn response_without_the_usual_headers_is_suspect() {
        let usual = Arc::default();
        let first = response(&usual, &["etag", "x-amz-request-id"]);
        assert!(first.looks_authentic());
        first.learn_as_authentic();

        let with_more = response(&usual, &["etag", "x-amz-request-id", "x-amz-version-id"]);
        assert!(with_more.looks_authentic());
        assert!(!response(&usual, &["etag"]).looks_authentic());
    }

    #[test]
    fn web_page_is_never_learned() {
        let usual = Arc::default();
        let page = ObservedResponse { is_html_page: true, ..response(&usual, &["etag"]) };

        page.learn_as_authentic();

        assert!(!page.looks_authentic());
        assert_eq!(*usual.learned.lock(), None);
    }

    #[test]
    fn body_after_a_write_is_suspect_until_it_is_learned() {
        let usual = Arc::default();
        let mut with_body = response(&usual, &["etag"]);
        with_body.shape.write_has_body = true;
        assert!(!with_body.looks_authentic());

        response(&usual, &["etag"]).learn_as_authentic();
        assert!(!with_body.looks_authentic());

        with_body.learn_as_authentic();
        assert!(with_body.looks_authentic());
    }
}
