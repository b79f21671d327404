//! The usual shape of one store's responses (hazard H30).
//!
//! A login page, or a proxy that responds to everything, is not the store. A write that it seems to
//! acknowledge was never made.

use std::collections::HashSet;
use std::sync::Arc;

use http::HeaderName;

use crate::runtime::mutex::Mutex;

/// The common shape of all responses of one kind that certainly came from the store.
#[derive(Debug, Default)]
pub(super) struct UsualResponse(Mutex<Option<ResponseShape>>);

/// The shape of one response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ResponseShape {
    /// The names of its headers. Of a response to a read, only those that the object's writer did not choose.
    pub(super) headers: HashSet<HeaderName>,
    /// Whether it is the response to a write, and has a body.
    pub(super) write_has_body: bool,
}

/// One response, and the usual shape of the store that seems to have sent it.
#[derive(Clone, Debug)]
pub(super) struct ObservedResponse {
    pub(super) shape: ResponseShape,
    pub(super) usual: Arc<UsualResponse>,
    /// Whether it is a web page without the request id of a store. It is never trusted, and never learned
    /// from.
    pub(super) is_page: bool,
    /// Its `Server` header, which may be empty.
    pub(super) server: http::HeaderValue,
    /// The address of its request.
    pub(super) uri: http::Uri,
}

impl ObservedResponse {
    /// Whether it looks like the store's earlier responses.
    pub(super) fn is_usual(&self) -> bool {
        let known = self.usual.0.lock();
        let known = known.as_ref();
        !self.is_page
            && (!self.shape.write_has_body || known.is_some_and(|known| known.write_has_body))
            && known.is_none_or(|known| known.headers.is_subset(&self.shape.headers))
    }

    /// Learns from a response that certainly came from the store.
    pub(super) fn learn(&self) {
        if self.is_page {
            return;
        }
        let mut known = self.usual.0.lock();
        *known = Some(match known.take() {
            None => self.shape.clone(),
            Some(known) => ResponseShape {
                headers: known.headers.intersection(&self.shape.headers).cloned().collect(),
                write_has_body: known.write_has_body || self.shape.write_has_body,
            },
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(
        usual: &Arc<UsualResponse>,
        headers: &[&'static str],
        write_has_body: bool,
    ) -> ObservedResponse {
        let headers = headers.iter().map(|name| HeaderName::from_static(name)).collect();
        ObservedResponse {
            shape: ResponseShape { headers, write_has_body },
            usual: Arc::clone(usual),
            is_page: false,
            server: http::HeaderValue::from_static(""),
            uri: http::Uri::default(),
        }
    }

    #[test]
    fn response_without_the_usual_headers_is_unusual() {
        let usual = Arc::new(UsualResponse::default());
        let first = response(&usual, &["etag", "x-amz-request-id"], false);
        assert!(first.is_usual());
        first.learn();
        assert!(
            response(&usual, &["etag", "x-amz-request-id", "x-amz-version-id"], false).is_usual()
        );
        assert!(!response(&usual, &["etag"], false).is_usual());
        assert!(!response(&usual, &["etag", "x-amz-request-id"], true).is_usual());
    }

    #[test]
    fn web_page_is_never_learned() {
        let usual = Arc::new(UsualResponse::default());
        let page = ObservedResponse { is_page: true, ..response(&usual, &["etag"], false) };
        page.learn();
        assert!(!page.is_usual());
        assert_eq!(*usual.0.lock(), None);
    }

    #[test]
    fn body_after_a_write_is_usual_once_learned() {
        let usual = Arc::new(UsualResponse::default());
        let with_body = response(&usual, &["etag"], true);
        assert!(!with_body.is_usual());
        with_body.learn();
        assert!(with_body.is_usual());
    }
}
