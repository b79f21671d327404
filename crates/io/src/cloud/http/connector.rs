//! The HTTP client that `object_store` uses for its requests to the store.
//!
//! `object_store` reduces a response to a value or an error, which hides details that our transport
//! layer needs: how many times the request was sent (if at all), the status, the store's date, and
//! whether the headers look like the store's. [`ObservingClient`] sits below `object_store` and
//! records these in the [`Exchange`] that the transport attaches to the request.
//!
//! The client also resends a request if its connection was closed. Servers close idle connections
//! without notice, and MinIO closes a connection whenever it rejects a write on it. Usually the
//! server hasn't read the request in that case. If it has, the duplicate is harmless:
//!
//! - Our writes are conditional, and the send count tells the transport not to trust an error
//!   (hazard H1).
//! - A delete is either conditional too, or targets an object that we no longer need, such as a
//!   waiter's ticket once it has ended.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use http::header::{ACCEPT_ENCODING, AGE, CONTENT_TYPE, DATE, ETAG, IF_NONE_MATCH, SERVER};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use http_body::Body;
use object_store::ClientOptions;
use object_store::client::{
    ClientConfigKey, HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest,
    HttpResponse, HttpService,
};
use proto::types::error::{Error, ErrorKind, with_causes};

use crate::cloud::http::body;
use crate::cloud::http::clients::HttpClients;
use crate::cloud::http::compression::{self, is_object_read};
use crate::cloud::http::kms::{self, AddKey};
use crate::cloud::http::pool::{Connections, was_closed};
use crate::runtime::clock::{BootTime, Clock, WallTime};
use crate::runtime::mutex::Mutex;
use crate::secrets::values::{hide_around_code, of_store_request};
use crate::time::date_monitor::DateMonitor;
use crate::transport::error::NOT_FROM_THE_STORE;
use crate::transport::error_parsing::ABSENCE_CODES;
use crate::transport::hedge::HedgedAttempt;
use crate::transport::hints::{self, ExplainedFailure, NoConnection};
use crate::transport::response::{
    Exchange, KmsKey, ObservedResponse, ResponseShape, SharedExchange, UsualShape,
};

/// A request is only resent within this time of its start. A connection that breaks later wasn't
/// just closed while idle, so we let the higher layers decide whether to retry, with backoff. The
/// exact value is a judgment call.
const RESEND_WITHIN: Duration = Duration::from_secs(1);
/// The maximum number of sends for a `GET`. Reads have no side effects, so they get more attempts
/// than writes. The limit keeps us from hammering a server that closes every connection.
const MAX_READ_SENDS: u32 = 5;
/// The maximum number of sends for any other request. One resend covers the usual case of a single
/// closed connection. After that, the higher layers read back to learn the outcome of a write.
const MAX_WRITE_SENDS: u32 = 2;
/// Marks a hedge (the copy of a slow request), so that it can be identified in a proxy's log.
const HEDGE_HEADER: &str = "leaselock-hedge";

/// Creates the HTTP client for requests to the store.
#[derive(Clone, Debug)]
pub(in crate::cloud) struct StoreConnector {
    clock: Arc<dyn Clock>,
    max_in_flight: usize,
    clients: HttpClients,
    cloud: Arc<dyn AddKey>,
    last_client: Arc<Mutex<Option<HttpClient>>>,
}

impl StoreConnector {
    pub(in crate::cloud) fn new(
        clock: Arc<dyn Clock>,
        max_in_flight: usize,
        clients: HttpClients,
        cloud: Arc<dyn AddKey>,
    ) -> Self {
        Self { clock, max_in_flight, clients, cloud, last_client: Arc::default() }
    }

    /// Returns the client most recently created by this connector or a clone. After a build, that's
    /// the store's client, because builders create any credential clients first.
    pub(in crate::cloud) fn last_client(&self) -> Option<HttpClient> {
        self.last_client.lock().clone()
    }
}

/// `object_store` calls `connect` while building a store. Despite the name, no connection is opened
/// until the first request. It fails if no HTTP client can be built from the options, for example
/// because of a bad proxy URL.
impl HttpConnector for StoreConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = HttpClient::new(ObservingClient {
            connections: Connections::new(
                self.clients.clone(),
                options.clone(),
                self.max_in_flight,
                Arc::clone(&self.clock),
            )?,
            clock: Arc::clone(&self.clock),
            cloud: Arc::clone(&self.cloud),
            dates: DateMonitor::default(),
            has_responded: AtomicBool::new(false),
            is_known_object_store: AtomicBool::new(false),
            has_succeeded: AtomicBool::new(false),
            usual_for_reads: Arc::default(),
            usual_for_writes: Arc::default(),
            requires_valid_certificate: options
                .get_config_value(&ClientConfigKey::AllowInvalidCertificates)
                .is_none_or(|allows_invalid| allows_invalid == "false"),
        });
        *self.last_client.lock() = Some(client.clone());
        Ok(client)
    }
}

#[derive(Debug)]
struct ObservingClient {
    connections: Connections,
    clock: Arc<dyn Clock>,
    cloud: Arc<dyn AddKey>,
    /// Stops reporting the store's time once its `Date` headers have contradicted each other.
    dates: DateMonitor,
    /// Whether we've had any response other than a redirect, which proves that the address is
    /// right. From then on, a bad certificate counts as an outage, so a holder keeps trying to
    /// renew. Until then, it's reported immediately as a wrong URL.
    has_responded: AtomicBool,
    /// Whether a response has shown that the server at this address is an object store.
    is_known_object_store: AtomicBool,
    /// Whether any request has succeeded, which proves that the account and the bucket existed.
    has_succeeded: AtomicBool,
    usual_for_reads: Arc<UsualShape>,
    usual_for_writes: Arc<UsualShape>,
    requires_valid_certificate: bool,
}

#[async_trait]
impl HttpService for ObservingClient {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Err(unusable_proxy) = self.connections.proxy_for(request.uri()) {
            return Err(HttpError::new(HttpErrorKind::Unknown, ExplainedFailure(unusable_proxy)));
        }

        if let Some(KmsKey(key)) = request.extensions_mut().remove() {
            let added = self.cloud.add_key(&mut request, &key).await;
            added.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        }
        // It's safe to add this after signing: the clouds only require their own headers to be
        // signed.
        if HedgedAttempt::current().is_some_and(|attempt| attempt.is_copy()) {
            request.headers_mut().insert(HEDGE_HEADER, HeaderValue::from_static("1"));
        }
        let mut response = self.send(&request).await?;

        if is_object_read(&request) && compression::was_unpacked(&response) {
            drop(response);
            request.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
            response = self.send(&request).await?;
            if compression::was_packed_in_transit(&response) {
                if is_html_page(&response) {
                    return Err(not_from_the_store());
                }
                let error = ExplainedFailure(compression::packed_in_transit());
                return Err(HttpError::new(HttpErrorKind::Unknown, error));
            }
        }

        if response.status().as_u16() >= 400 {
            response = without_quoted_secrets(&request, response).await?;
        }

        // `object_store` only checks the status of a delete, so a login page would pass for a
        // success. A waiter's ticket that we wrongly believed deleted would block its queue until
        // it expired (hazard H30).
        let is_deleted = request.method() == Method::DELETE && response.status().is_success();
        if is_deleted && is_html_page(&response) {
            return Err(not_from_the_store());
        }

        let responded_before = self.has_responded.load(Ordering::Relaxed);
        match explain_unusable(&request, &response, responded_before) {
            Some(why) => Err(HttpError::new(HttpErrorKind::Unknown, ExplainedFailure(why))),
            None => self.refuse_other_server(&request, response).await,
        }
    }
}

/// Redacts the request's secrets from the body of an error response, since our errors quote it.
async fn without_quoted_secrets(
    request: &HttpRequest,
    refusal: HttpResponse,
) -> Result<HttpResponse, HttpError> {
    let secrets = of_store_request(request);
    if secrets.is_empty() {
        return Ok(refusal);
    }
    let (head, body) = refusal.into_parts();
    let body = body::read(body).await?;
    let text = hide_around_code(&secrets, &String::from_utf8_lossy(&body));
    Ok(HttpResponse::from_parts(head, text.into()))
}

impl ObservingClient {
    /// Returns `response`, or an error if it shows that the request didn't reach a bucket.
    ///
    /// Creates and listings don't need an existing object, so for them a 404 means that the address
    /// is wrong. So does a 501 without an error code. If we didn't catch this, a wrong path in the
    /// endpoint would make the store check report the store as unsafe.
    async fn refuse_other_server(
        &self,
        request: &HttpRequest,
        response: HttpResponse,
    ) -> Result<HttpResponse, HttpError> {
        let status = response.status();
        if status.is_success() && !is_html_page(&response) {
            self.is_known_object_store.store(true, Ordering::Relaxed);
            self.has_succeeded.store(true, Ordering::Relaxed);
        }
        if !matches!(status, StatusCode::NOT_FOUND | StatusCode::NOT_IMPLEMENTED) {
            return Ok(response);
        }

        let (head, body) = response.into_parts();
        let mut body = body::read(body).await?;
        // `object_store` drops an error's headers, so put the code in the body for the transport.
        if let Some(code) = absence_code_in(&head.headers)
            && !String::from_utf8_lossy(&body).contains(&format!("<Code>{code}</Code>"))
        {
            body = format!("<Error><Code>{code}</Code></Error>").into();
        }
        let text = String::from_utf8_lossy(&body).into_owned();
        let has_error_code = text.contains("<Code>");
        if has_error_code {
            self.is_known_object_store.store(true, Ordering::Relaxed);
        }
        if has_error_code && status == StatusCode::NOT_FOUND && is_creation_or_listing(request) {
            // If the bucket has worked before, a create may get `NoSuchKey` because its object was
            // just deleted. A listing gets it if the server treats our bucket as an object in
            // another bucket.
            let is_about_object = request.method() == Method::PUT
                && text.contains("<Code>NoSuchKey<")
                && self.has_succeeded.load(Ordering::Relaxed);
            if !is_about_object {
                let error = ExplainedFailure(hints::missing_bucket(&text));
                return Err(HttpError::new(HttpErrorKind::Unknown, error));
            }
        }
        if has_error_code || !is_creation_or_listing(request) {
            return Ok(HttpResponse::from_parts(head, body.into()));
        }

        if !self.is_known_object_store.load(Ordering::Relaxed) {
            let error = ExplainedFailure(no_store_at(request.uri(), status));
            Err(HttpError::new(HttpErrorKind::Unknown, error))
        } else if status == StatusCode::NOT_FOUND {
            // We've seen a store at this address. Gateways return 404 while the store restarts.
            Err(not_from_the_store())
        } else {
            Ok(HttpResponse::from_parts(head, body.into()))
        }
    }

    /// Sends a request to the store, and resends it immediately if its connection was closed.
    /// Returns the result of the last send.
    async fn send(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        let max_sends =
            if request.method() == Method::GET { MAX_READ_SENDS } else { MAX_WRITE_SENDS };
        let resend_deadline = self.clock.now().boot.plus(RESEND_WITHIN);

        let mut result = self.send_once(request).await;
        for _ in 1..max_sends {
            // Don't resend after a response, whatever its status. Don't resend after other errors
            // either, such as a refused connection, since an immediate retry would fail the same
            // way.
            let is_closed = result.as_ref().is_err_and(was_closed);
            if !is_closed || self.clock.now().boot >= resend_deadline {
                break;
            }

            result = self.send_once(request).await;
            // One closed connection is normal. After two in a row, the other idle connections are
            // probably closed too, so drop them all before they use up the attempts of this request
            // or the next.
            if result.as_ref().is_err_and(was_closed) {
                self.connections.replace();
            }
        }
        result
    }

    /// Sends the request once, and records the send and the response in its exchange.
    async fn send_once(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        // Listings and plain deletes have no exchange, so they get a throwaway one.
        let exchange = request.extensions().get::<SharedExchange>().cloned().unwrap_or_default();

        // Count before sending. A timeout drops this future, and a count of zero would then tell
        // the transport that an in-flight write was never sent.
        let sends = exchange.lock().sends + 1;
        *exchange.lock() = Exchange { sends, response: None };

        let sent = self.clock.now().boot;
        let response = match self.connections.send(request).await {
            Ok(response) => response,
            // `NoConnection` tells the transport that this send wasn't applied, which saves a
            // read-back. The transport only relies on that for a first send, because an earlier
            // send may have been applied. After any other error, it has to assume that this send
            // may have been applied too.
            Err(error) if was_never_sent(&error) => {
                return Err(HttpError::new(error.kind(), self.no_connection(request.uri(), error)));
            }
            Err(error) => return Err(error),
        };

        if !is_redirect(&response) {
            self.has_responded.store(true, Ordering::Relaxed);
        }
        let observed = self.observe(request, &response, sent);
        exchange.lock().response = Some(observed);
        Ok(response)
    }

    /// Summarises a response for the transport, and passes its date to the date monitor.
    fn observe(
        &self,
        request: &HttpRequest,
        response: &HttpResponse,
        sent: BootTime,
    ) -> ObservedResponse {
        let received = self.clock.now().boot;
        let headers = response.headers();
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let is_write = request.method() == Method::PUT;
        let has_body = !response.body().is_end_stream();

        // If we don't know the store's time, a contender has to watch a lease for its whole TTL.
        let now = date_of(headers).and_then(|date| self.dates.on_response(date, sent, received));

        // The transport learns which headers the store usually sends (the *shape*), and suspects
        // that a response without some of them came from a proxy. It then reads a write back before
        // trusting the acknowledgement, and may treat a 404 as a failed read.
        //
        // Reads and writes get different headers, so each has its own usual shape. For reads we
        // only track the request id, because most other headers depend on the object or on whether
        // it exists. Learning those would make a genuine response for another object look suspect.
        let telling_headers = headers.keys().filter(|name| is_write || is_request_id(name));
        let shape = ResponseShape {
            headers: telling_headers.cloned().collect(),
            write_has_body: is_write && has_body,
        };
        let usual = if is_write { &self.usual_for_writes } else { &self.usual_for_reads };

        ObservedResponse {
            status: response.status().as_u16(),
            #[cfg(feature = "__internals")]
            date: date_of(headers),
            now,
            has_date: date_of(headers).is_some(),
            shape,
            usual: Arc::clone(usual),
            is_html_page: is_html_page(response),
            is_from_cache: is_from_cache(headers),
            is_replica: is_replica(headers),
            kms_key: kms::key_in(headers),
            server: text(SERVER).unwrap_or_default().to_owned(),
            uri: request.uri().clone(),
            requires_valid_certificate: self.requires_valid_certificate,
        }
    }

    /// Wraps a connection `error` with the details needed to explain it to the user.
    /// `responded_before` also determines whether a bad certificate is retried as an outage, or
    /// reported as a wrong URL.
    fn no_connection(&self, uri: &http::Uri, error: HttpError) -> NoConnection {
        // These addresses appear in messages, so strip any password before an `@`.
        let without_user = |text: &str| text.rsplit('@').next().unwrap_or_default().to_owned();

        // Include the proxy. Otherwise, if it's down, we'd blame the store's URL and fail
        // immediately instead of retrying.
        let proxy = self.connections.proxy_for(uri).unwrap_or_default();
        NoConnection {
            store: uri.authority().map_or_default(|store| without_user(store.as_str())),
            proxy: proxy.as_deref().map(without_user),
            responded_before: self.has_responded.load(Ordering::Relaxed),
            source: error.into(),
        }
    }
}

/// Returns an error if the response's headers show that it's unusable, as with a redirect or a
/// compressed object. `object_store` drops the headers, so its own error couldn't name the region
/// or the encoding.
fn explain_unusable(
    request: &HttpRequest,
    response: &HttpResponse,
    responded_before: bool,
) -> Option<Error> {
    let headers = response.headers();
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());

    if is_redirect(response) {
        // A captive portal redirects to its login page with 302 or 303, which is temporary.
        let is_passing = responded_before
            || matches!(response.status(), StatusCode::FOUND | StatusCode::SEE_OTHER);
        let server = text("location").and_then(server_in);
        return match (text("x-amz-bucket-region").and_then(hints::wrong_region), server) {
            // For a few hours after a bucket is created, S3 also redirects requests that already
            // name the right region.
            (Some(error), Some(server)) => {
                let hint = error.hint().unwrap_or_default();
                let hint = format!(
                    "{hint}; if the region is already set, try later, or use the server {server}"
                );
                Some(error.with_hint(hint))
            }
            (Some(error), None) => Some(error),
            (None, Some(server)) => Some(explain_redirect(&server, is_passing)),
            (None, None) => None,
        };
    }

    // Any other response may be a login page, which is temporary. R2 sends no request id.
    let is_from_store = headers.keys().any(is_request_id)
        || (headers.contains_key(ETAG) && !is_html_page(response));
    if is_object_read(request) && response.status() == StatusCode::OK && is_from_store {
        return compression::explain_incomplete(headers);
    }
    None
}

/// Whether the request can succeed without an existing object.
fn is_creation_or_listing(request: &HttpRequest) -> bool {
    let headers = request.headers();
    match *request.method() {
        Method::PUT => {
            headers.contains_key(IF_NONE_MATCH)
                || headers.get("x-goog-if-generation-match").is_some_and(|version| version == "0")
        }
        Method::GET => !is_object_read(request),
        _ => false,
    }
}

/// Returns the error code in Azure's `x-ms-error-code` header, if it reports a missing object.
fn absence_code_in(headers: &HeaderMap) -> Option<&'static str> {
    let sent = headers.get("x-ms-error-code")?;
    ABSENCE_CODES.into_iter().find(|code| sent == code)
}

fn not_from_the_store() -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, std::io::Error::other(NOT_FROM_THE_STORE))
}

/// The error for when a server that isn't an object store responds to `uri` with `status`.
fn no_store_at(uri: &http::Uri, status: StatusCode) -> Error {
    let server = server_in(&uri.to_string()).unwrap_or_default();
    let message = format!(
        "there is no object store at this address: {server} responds with {status}, without an \
         error code"
    );
    let hint = "check the port and the path of the endpoint, and the name of the bucket; for gs://, the \
                server needs Google's XML API, which emulators lack";
    Error::new(ErrorKind::InvalidUrl, message).with_hint(hint)
}

fn is_redirect(response: &HttpResponse) -> bool {
    matches!(response.status().as_u16(), 301..=303 | 307 | 308)
}

/// Returns the origin of a redirect's `location`. We don't show the rest, which may hold secrets.
fn server_in(location: &str) -> Option<String> {
    Some(url::Url::parse(location).ok()?.origin().ascii_serialization())
}

/// The error for a redirect to `server` that doesn't name a region.
fn explain_redirect(server: &str, is_passing: bool) -> Error {
    if is_passing {
        let message = format!("something like a login page redirects requests to {server}");
        let hint = "log in to the network, or correct the endpoint";
        return Error::new(ErrorKind::Unavailable, message).with_hint(hint);
    }
    let message = format!("the store redirects requests to {server}");
    let hint = "set the region or the endpoint of that server";
    Error::new(ErrorKind::InvalidUrl, message).with_hint(hint)
}

/// Whether the request definitely wasn't sent, because connecting failed or the client refused to
/// use plain HTTP. There's no error kind for the latter, so we search the message.
///
/// A false positive would report an applied write as not applied, leaving an entry in the record
/// that nobody releases.
fn was_never_sent(error: &HttpError) -> bool {
    error.kind() == HttpErrorKind::Connect
        || with_causes(error).contains("URL scheme is not allowed")
}

/// Whether the response looks like a login page, whose 200 would acknowledge a write that never
/// happened (hazard H30).
///
/// An HTML content type isn't enough, or we'd distrust genuine responses: a user's object may be
/// HTML (and then comes with a request id), and some stores label empty responses as HTML.
fn is_html_page(response: &HttpResponse) -> bool {
    let headers = response.headers();
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    content_type.unwrap_or_default().to_ascii_lowercase().starts_with("text/html")
        && !response.body().is_end_stream()
        && !headers.keys().any(is_request_id)
}

/// Whether this is the request id header of S3, Azure or Google. A store that uses one sends it
/// regardless of the object. Other request ids prove nothing: Kong also adds one to its own pages,
/// and nginx's `add_header` adds one only to successful responses.
fn is_request_id(name: &HeaderName) -> bool {
    matches!(name.as_str(), "x-amz-request-id" | "x-ms-request-id" | "x-guploader-uploadid")
}

/// Returns the response's `Date`, if it reflects the store's current time.
///
/// Returns `None` if the header is missing or malformed, or if the response came from a cache. The
/// response is still used in that case, but tells us nothing about the time.
///
/// A cached response has an `Age`, and carries the date of an earlier request. Using that date
/// would invalidate our upper bound on the store's time. New fencing tokens start from that bound,
/// so a token could end up lower than an earlier one (hazard H24). An age of zero is fine: it means
/// that the cache has only just fetched the response from the store.
pub fn date_of(headers: &HeaderMap) -> Option<WallTime> {
    if is_from_cache(headers) {
        return None;
    }
    let text = headers.get(DATE)?.to_str().ok()?;
    httpdate::parse_http_date(text).ok().map(WallTime::from)
}

fn is_from_cache(headers: &HeaderMap) -> bool {
    headers.get(AGE).is_some_and(|age| age != "0")
}

/// Whether the headers mark the object as a replica. In order, the checks are for S3 and MinIO
/// (where other values mark the original), Ceph, and Azure.
fn is_replica(headers: &HeaderMap) -> bool {
    headers.get("x-amz-replication-status").is_some_and(|status| status == "REPLICA")
        || headers.contains_key("x-rgw-replicated-from")
        || headers.contains_key("x-ms-or-policy-id")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn date_of_a_cached_response_is_ignored() {
        let mut headers = HeaderMap::new();
        headers.insert(DATE, "Thu, 01 Jan 1970 00:00:07 GMT".parse().unwrap());
        assert_eq!(date_of(&headers), Some(WallTime::from_micros(7_000_000)));

        headers.insert(AGE, "12".parse().unwrap());
        assert_eq!(date_of(&headers), None);
    }
}
