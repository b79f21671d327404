//! The HTTP connector of the stores that the library opens. It notes every response in [`ResponseInfo`], and
//! its date in the [`StoreClock`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use http::header::{CONTENT_TYPE, SERVER};
use http::{HeaderName, HeaderValue, Method};
use http_body::Body;
use hyper_util::client::proxy::matcher::Matcher;
use object_store::ClientOptions;
use object_store::client::{
    ClientConfigKey, HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest,
    HttpResponse, HttpService,
};

use crate::runtime::clock::{Clock, WallTime, timeout};
use crate::storage::cause::NoConnection;
use crate::storage::connections::{Connections, client, was_closed};
use crate::storage::response::{ResponseInfo, TransportFailure};
use crate::storage::time::{RESOLUTION, StoreClock};
use crate::storage::usual_response::{ObservedResponse, ResponseShape, UsualResponse};
use crate::types::error::with_causes;

#[derive(Clone, Debug)]
pub(crate) struct Connector {
    clock: Arc<dyn Clock>,
    store_clock: Arc<StoreClock>,
    /// Whether the store has ever responded.
    has_responded: Arc<AtomicBool>,
    /// The usual shape of responses to writes.
    writes: Arc<UsualResponse>,
    /// The usual shape of responses to reads.
    reads: Arc<UsualResponse>,
}

impl Connector {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            store_clock: Arc::default(),
            has_responded: Arc::default(),
            writes: Arc::default(),
            reads: Arc::default(),
        }
    }

    fn observe(&self, uri: http::Uri, response: &HttpResponse, is_write: bool) -> ObservedResponse {
        let all = response.headers();
        let has_body = !response.body().is_end_stream();
        let is_html = all
            .get(CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().to_ascii_lowercase().starts_with(b"text/html"));
        let is_page = is_html && has_body && !all.keys().any(is_request_id);
        let (usual, headers) = match is_write {
            true => (&self.writes, all.keys().cloned().collect()),
            // The object's writer chose the other headers.
            false => {
                (&self.reads, all.keys().filter(|name| is_request_id(name)).cloned().collect())
            }
        };
        let shape = ResponseShape { headers, write_has_body: is_write && has_body };
        let server = all.get(SERVER).cloned().unwrap_or(HeaderValue::from_static(""));
        ObservedResponse { shape, usual: Arc::clone(usual), is_page, server, uri }
    }
}

/// Whether this header carries the id by which a provider's support finds a request: `x-amz-request-id`,
/// `x-ms-request-id`, `x-guploader-uploadid`.
fn is_request_id(name: &HeaderName) -> bool {
    ["request-id", "uploadid"].iter().any(|end| name.as_str().ends_with(end))
}

/// A request is sent again if the server closes its connection within this time. Servers close connections
/// without a notice: idle ones, and MinIO each one on which it refused a write. Such a server has not read a
/// request that was already on its way. If it has, the copy changes nothing: see [`Exchange::sends`].
///
/// [`Exchange::sends`]: crate::storage::response::Exchange::sends
const RESEND_WITHIN: Duration = Duration::from_secs(1);
/// How often a read is sent in that time. A write is sent twice.
const READS: u32 = 5;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let connections = Connections::new(options.clone(), Arc::clone(&self.clock))?;
        let proxy = options.get_config_value(&ClientConfigKey::ProxyUrl);
        Ok(HttpClient::new(ObservedClient { connections, connector: self.clone(), proxy }))
    }
}

#[derive(Debug)]
struct ObservedClient {
    connections: Connections,
    connector: Connector,
    /// The proxy in the options. Without one, the environment's proxy applies.
    proxy: Option<String>,
}

#[async_trait]
impl HttpService for ObservedClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let clock = &self.connector.clock;
        let end = clock.now().boot.plus(RESEND_WITHIN);
        let mut result = self.send(&request).await;
        for _ in 1..if request.method() == Method::GET { READS } else { 2 } {
            if !result.as_ref().is_err_and(was_closed) || clock.now().boot >= end {
                break;
            }
            result = self.send(&request).await;
            if result.as_ref().is_err_and(was_closed) {
                self.connections.replace();
            }
        }
        result
    }
}

impl ObservedClient {
    async fn send(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        // A listing carries no info: nothing would read it.
        let info = request.extensions().get::<ResponseInfo>().cloned().unwrap_or_default();
        let Connector { clock, store_clock, has_responded, .. } = &self.connector;
        let is_write = request.method() == Method::PUT;
        let uri = request.uri();
        info.update(|exchange| {
            exchange.sends += 1;
            // Holds until a response comes. A caller that stops waiting concludes that the store may have
            // acted.
            exchange.no_response = Some(TransportFailure::Broken);
            (exchange.status, exchange.now, exchange.response) = (None, None, None);
        });
        let sent = clock.now().boot;
        let result = self.connections.send(request).await;
        let received = clock.now().boot;
        match result {
            Ok(response) => {
                has_responded.store(true, Ordering::Relaxed);
                let now = date_of(response.headers())
                    .and_then(|date| store_clock.note(date, RESOLUTION, sent, received));
                info.update(|exchange| {
                    exchange.no_response = None;
                    exchange.status = Some(response.status().as_u16());
                    exchange.now = now;
                    exchange.response =
                        Some(self.connector.observe(uri.clone(), &response, is_write));
                });
                Ok(response)
            }
            Err(error) if was_never_sent(&error) => {
                info.update(|exchange| {
                    exchange.no_response = Some(TransportFailure::NeverConnected);
                });
                Err(HttpError::new(error.kind(), self.no_connection(uri, error)))
            }
            Err(error) => Err(error),
        }
    }
}

/// Whether there was no connection, or the client refused to make one.
fn was_never_sent(error: &HttpError) -> bool {
    error.kind() == HttpErrorKind::Connect
        || with_causes(error).contains("URL scheme is not allowed")
}

impl ObservedClient {
    fn no_connection(&self, uri: &http::Uri, error: HttpError) -> NoConnection {
        let without_user = |text: &str| text.rsplit('@').next().unwrap_or_default().to_owned();
        let proxy = self.proxy.clone().or_else(|| {
            let proxy = Matcher::from_env().intercept(uri)?;
            proxy.uri().authority().map(ToString::to_string)
        });
        NoConnection {
            store: uri.authority().map(|to| without_user(to.as_str())).unwrap_or_default(),
            proxy: proxy.as_deref().map(without_user),
            responded_before: self.connector.has_responded.load(Ordering::Relaxed),
            source: error.into(),
        }
    }
}

/// The connector of the clients that fetch credentials. Their requests are rare, so each has a new client
/// (hazards H50, H51).
#[derive(Debug)]
pub(crate) struct CredentialConnector {
    pub(crate) clock: Arc<dyn Clock>,
}

/// How long a metadata service may take. It runs on this machine or next to it, over plain HTTP. Without such
/// a service, its address often swallows requests.
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);

impl HttpConnector for CredentialConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let options = options.clone();
        Ok(HttpClient::new(CredentialService { options, clock: Arc::clone(&self.clock) }))
    }
}

#[derive(Debug)]
struct CredentialService {
    options: ClientOptions,
    clock: Arc<dyn Clock>,
}

#[async_trait]
impl HttpService for CredentialService {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_plain = request.uri().scheme_str() == Some("http");
        let client = client(&self.options, !is_plain)
            .map_err(|it| HttpError::new(HttpErrorKind::Connect, it))?;
        let response = client.execute(request);
        if !is_plain {
            return response.await;
        }
        match timeout(&*self.clock, METADATA_TIMEOUT, response).await {
            Ok(result) => result,
            Err(timed_out) => Err(HttpError::new(HttpErrorKind::Timeout, timed_out)),
        }
    }
}

/// The `Date` of a response, unless a cache has stored it (hazard H24).
pub(crate) fn date_of(headers: &http::HeaderMap) -> Option<WallTime> {
    if headers.get(http::header::AGE).is_some_and(|age| age != "0") {
        return None;
    }
    let text = headers.get(http::header::DATE)?.to_str().ok()?;
    httpdate::parse_http_date(text).ok().map(WallTime::from)
}
