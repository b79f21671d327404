//! The HTTP connector of the stores that the library opens. It notes every response in its [`Exchange`],
//! and its date in the [`StoreClock`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use http::header::{CONTENT_TYPE, SERVER};
use http::{HeaderName, Method};
use http_body::Body;
use hyper_util::client::proxy::matcher::Matcher;
use object_store::ClientOptions;
use object_store::client::{
    ClientConfigKey, HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest,
    HttpResponse, HttpService,
};

use crate::runtime::clock::{BootTime, Clock, WallTime, timeout};
use crate::storage::cloud::connections::{Connections, client, was_closed};
use crate::storage::requests::cause::NoConnection;
use crate::storage::requests::response::{
    Exchange, ObservedResponse, ResponseShape, SharedExchange, UsualResponse,
};
use crate::storage::time::{RESOLUTION, StoreClock};
use crate::types::error::with_causes;

#[derive(Debug)]
pub(super) struct Connector(pub(super) Arc<dyn Clock>);

#[derive(Debug)]
struct ObservedClient {
    connections: Connections,
    /// The proxy in the options. Without one, the environment's proxy applies.
    proxy: Option<String>,
    clock: Arc<dyn Clock>,
    store_clock: StoreClock,
    /// Whether the store has ever responded.
    has_responded: AtomicBool,
    /// The usual shapes of responses to reads, and to writes.
    usual: [Arc<UsualResponse>; 2],
}

/// Whether this header carries the id by which a provider's support finds a request: `x-amz-request-id`,
/// `x-ms-request-id`, `x-guploader-uploadid`.
fn is_request_id(name: &HeaderName) -> bool {
    ["request-id", "uploadid"].iter().any(|end| name.as_str().ends_with(end))
}

/// A request is sent again if the server closes its connection within this time. Servers close connections
/// without a notice: idle ones, and MinIO each one on which it refused a write. Such a server has not read a
/// request that was already on its way. If it has, the copy changes nothing: see [`Exchange::sends`].
const RESEND_WITHIN: Duration = Duration::from_secs(1);
/// How often a read is sent in that time. A write is sent twice.
const READS: u32 = 5;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(ObservedClient {
            connections: Connections::new(options.clone(), Arc::clone(&self.0))?,
            proxy: options.get_config_value(&ClientConfigKey::ProxyUrl),
            clock: Arc::clone(&self.0),
            store_clock: StoreClock::default(),
            has_responded: false.into(),
            usual: Default::default(),
        }))
    }
}

#[async_trait]
impl HttpService for ObservedClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let clock = &self.clock;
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
        // A listing carries none: nothing would read it.
        let exchange = request.extensions().get::<SharedExchange>().cloned().unwrap_or_default();
        let sends = exchange.lock().sends + 1;
        *exchange.lock() = Exchange { sends, response: None };
        let sent = self.clock.now().boot;
        let response = self.connections.send(request).await.map_err(|error| {
            let was_never_sent = error.kind() == HttpErrorKind::Connect
                || with_causes(&error).contains("URL scheme is not allowed");
            match was_never_sent {
                true => HttpError::new(error.kind(), self.no_connection(request.uri(), error)),
                false => error,
            }
        })?;
        self.has_responded.store(true, Ordering::Relaxed);
        exchange.lock().response = Some(self.observe(request, &response, sent));
        Ok(response)
    }

    fn observe(
        &self,
        request: &HttpRequest,
        response: &HttpResponse,
        sent: BootTime,
    ) -> ObservedResponse {
        let (all, received) = (response.headers(), self.clock.now().boot);
        let text = |name| all.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
        let is_html = text(CONTENT_TYPE).to_ascii_lowercase().starts_with("text/html");
        let is_write = request.method() == Method::PUT;
        let has_body = !response.body().is_end_stream();
        // The object's writer chose the other headers of a read.
        let headers = all.keys().filter(|name| is_write || is_request_id(name)).cloned().collect();
        ObservedResponse {
            status: response.status().as_u16(),
            now: date_of(all).and_then(|it| self.store_clock.note(it, RESOLUTION, sent, received)),
            shape: ResponseShape { headers, write_has_body: is_write && has_body },
            usual: Arc::clone(&self.usual[usize::from(is_write)]),
            is_page: is_html && has_body && !all.keys().any(is_request_id),
            server: text(SERVER).to_owned(),
            uri: request.uri().clone(),
        }
    }

    fn no_connection(&self, uri: &http::Uri, error: HttpError) -> NoConnection {
        let without_user = |text: &str| text.rsplit('@').next().unwrap_or_default().to_owned();
        let proxy = self.proxy.clone().or_else(|| {
            let proxy = Matcher::from_env().intercept(uri)?;
            proxy.uri().authority().map(ToString::to_string)
        });
        NoConnection {
            store: uri.authority().map(|to| without_user(to.as_str())).unwrap_or_default(),
            proxy: proxy.as_deref().map(without_user),
            responded_before: self.has_responded.load(Ordering::Relaxed),
            source: error.into(),
        }
    }
}

/// The connector of the clients that fetch credentials. Their requests are rare, so each has a new client
/// (hazards H50, H51).
#[derive(Debug)]
pub(super) struct CredentialConnector(pub(super) Arc<dyn Clock>);

/// How long a metadata service may take. It runs on this machine or next to it, over plain HTTP. Without such
/// a service, its address often swallows requests.
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);

impl HttpConnector for CredentialConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let (options, clock) = (options.clone(), Arc::clone(&self.0));
        Ok(HttpClient::new(CredentialService { options, clock }))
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
        let answer = timeout(&*self.clock, METADATA_TIMEOUT, response).await;
        answer.map_err(|timed_out| HttpError::new(HttpErrorKind::Timeout, timed_out))?
    }
}

/// The `Date` of a response, unless a cache has stored it (hazard H24).
pub fn date_of(headers: &http::HeaderMap) -> Option<WallTime> {
    if headers.get(http::header::AGE).is_some_and(|age| age != "0") {
        return None;
    }
    let text = headers.get(http::header::DATE)?.to_str().ok()?;
    httpdate::parse_http_date(text).ok().map(WallTime::from)
}
