//! The HTTP connector's observations of one request, which `object_store`'s errors hide.

use std::collections::HashSet;
use std::sync::Arc;

use http::HeaderName;

use crate::runtime::mutex::Mutex;
use crate::storage::StoreTimeBounds;

/// Travels to the connector in the extensions of a request. It is shared, so it also describes requests that
/// failed.
pub(crate) type SharedExchange = Arc<Mutex<Exchange>>;

/// The observations of one request. Stores without a connector leave them empty.
#[derive(Debug, Default)]
pub(crate) struct Exchange {
    /// How often the request was sent.
    pub(crate) sends: u32,
    /// The response to its last copy.
    pub(crate) response: Option<ObservedResponse>,
}

/// The common shape of all responses of one kind that certainly came from the store (hazard H30).
///
/// A login page, or a proxy that responds to everything, is not the store. A write that it seems to
/// acknowledge was never made.
pub(crate) type UsualResponse = Mutex<Option<ResponseShape>>;

/// The shape of one response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResponseShape {
    /// The names of its headers. Of a response to a read, only those that the object's writer did not choose.
    pub(crate) headers: HashSet<HeaderName>,
    /// Whether it is the response to a write, and has a body.
    pub(crate) write_has_body: bool,
}

/// One response, and the usual shape of the store that seems to have sent it.
#[derive(Debug, Default)]
pub(crate) struct ObservedResponse {
    pub(crate) status: u16,
    /// The store's time, if the response had a trustworthy date.
    pub(crate) now: Option<StoreTimeBounds>,
    pub(crate) shape: ResponseShape,
    pub(crate) usual: Arc<UsualResponse>,
    /// Whether it is a web page without the request id of a store. It is never trusted, and never learned
    /// from.
    pub(crate) is_page: bool,
    /// Its `Server` header, which may be empty.
    pub(crate) server: String,
    /// The address of its request.
    pub(crate) uri: http::Uri,
}

impl ObservedResponse {
    /// Whether it looks like the store's earlier responses.
    pub(crate) fn is_usual(&self) -> bool {
        let known = self.usual.lock();
        let known = known.as_ref();
        !self.is_page
            && (!self.shape.write_has_body || known.is_some_and(|known| known.write_has_body))
            && known.is_none_or(|known| known.headers.is_subset(&self.shape.headers))
    }

    /// Learns from a response that certainly came from the store.
    pub(crate) fn learn(&self) {
        if self.is_page {
            return;
        }
        let mut known = self.usual.lock();
        let known = known.get_or_insert_with(|| self.shape.clone());
        known.headers.retain(|name| self.shape.headers.contains(name));
        known.write_has_body |= self.shape.write_has_body;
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
        let shape = ResponseShape { headers, write_has_body };
        ObservedResponse { shape, usual: Arc::clone(usual), ..ObservedResponse::default() }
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
        assert_eq!(*usual.lock(), None);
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
