//! The HTTP client for credential services, which also classifies their failures.
//!
//! When a fetch fails, the caller needs to know whether to retry or give up. The errors from
//! `object_store` and `reqsign` don't reliably say which, but all of their requests pass through
//! this client. So we record the [`Outcome`] of the last request, using the same rules for every
//! cloud.
//!
//! The hard case is a service that doesn't respond. If the user or the platform configured the
//! service, we know that it exists, so this is an outage. A VM's *metadata service* is different:
//! we try its well-known address when nothing else is configured, and on a laptop there's nothing
//! there. So a lack of response only counts as an outage if a setting names the metadata service's
//! address, or if it has responded before. Otherwise we *probe* it, and give up after a few
//! seconds. We also give up after a few seconds if the address refuses connections, even if a
//! setting names it.
//!
//! Azure's metadata service returns 404 while it's being updated, but another cloud's service at
//! the same address may always do so. So a 404 counts as an outage only for as long as an update
//! takes, unless the service has issued a token before.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::{HeaderValue, Response, StatusCode};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use proto::types::error::{Error, ErrorKind, chain, with_causes};

use crate::cloud::http::body;
use crate::cloud::http::clients::{HttpClients, Route};
use crate::cloud::http::options::CONNECT_TIMEOUT;
use crate::platform::{CONNECTION_REFUSED, UNKNOWN_HOST};
use crate::runtime::clock::{BootTime, Clock, TimedOut, timeout};
use crate::runtime::log_queue::log_later;
use crate::runtime::mutex::Mutex;
use crate::runtime::variables::Variables;
use crate::secrets::values::{hide, of_login};
use crate::transport::hints;

/// How long to wait for a service that is known to exist before sending a copy of the request. This
/// leaves time for the copy within the 30 seconds that an acquisition waits during an outage.
const COPY_INTERVAL: Duration = Duration::from_secs(10);
/// The connect timeout for a metadata service that may not exist. The service runs on the host, so
/// this is ample. If there isn't one, packets to its address are often silently dropped.
const PROBE_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The response timeout for a metadata service that may not exist. Some networks accept connections
/// to any address, and the user should find out quickly that there are no credentials.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// How many times to retry if the metadata service refuses the connection, and the pause before
/// each retry. On Kubernetes, a pod may start before the agent that emulates its metadata service.
const STARTUP_RETRIES: u32 = 8;
const STARTUP_PAUSE: Duration = Duration::from_millis(500);
/// How long Azure's metadata service may return 404 during an update, as in `azure-identity`. With
/// the cache's pause, it ends before a call without a timeout gives up on an outage.
const LONGEST_UPDATE: Duration = Duration::from_secs(24);
/// How much of an update we wait out here, so that a call with a single attempt survives a short
/// one. With the cache's own retries, it ends before a request's usual timeout.
const SHORT_UPDATE: Duration = Duration::from_millis(3250);

/// Error codes of AWS STS and of OAuth that indicate a transient failure, whatever their status.
const TRANSIENT_CODES: [&str; 7] = [
    ">Throttling<",
    ">ThrottlingException<",
    ">RequestLimitExceeded<",
    ">IDPCommunicationError<",
    r#""internal_failure""#,
    r#""server_error""#,
    r#""temporarily_unavailable""#,
];

/// The header that is present on every request for an Azure managed identity.
const AZURE_METADATA: &str = "metadata";
/// The header for the secret that Azure App Service and Functions require on token requests.
const IDENTITY_SECRET: &str = "x-identity-header";

/// The outcome of a request to a credential service.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The service is slow, busy or not up yet, so a later request may succeed.
    Outage,
    /// Either Azure's metadata service is being updated, or this host isn't on Azure.
    PossibleUpdate,
    /// The service rejected the request with an explanation, which some sources omit from their
    /// errors.
    Refused { explanation: String },
    /// The request wasn't sent, because its proxy or address is unusable, or because it would have
    /// been unencrypted.
    NotSent(Error),
    /// A metadata service that may not exist accepted the connection, but didn't respond in time.
    Silent,
    /// The request succeeded, was rejected without an explanation, or couldn't connect to a
    /// metadata service that may not exist.
    Final,
}

/// Creates the HTTP clients that fetch one store's credentials. Clones share their observations.
#[derive(Clone, Debug)]
pub(in crate::cloud) struct CredentialConnector {
    clock: Arc<dyn Clock>,
    clients: HttpClients,
    /// The store's `allow_http` setting.
    allows_http: bool,
    observed: Arc<Mutex<Observations>>,
}

#[derive(Debug, Default)]
struct Observations {
    last_outcome: Option<Outcome>,
    metadata_service_is_named: bool,
    metadata_service_has_responded: bool,
    /// Shared by all requests, so that a host with no metadata service only waits once.
    startup_retries: u32,
    azure_has_issued_token: bool,
    azure_first_404: Option<BootTime>,
}

impl Observations {
    /// Counts a retry while the metadata service may be starting. Returns `false` if it's time to
    /// give up.
    fn try_begin_startup_retry(&mut self) -> bool {
        if self.metadata_service_has_responded || self.startup_retries == STARTUP_RETRIES {
            return false;
        }
        self.startup_retries += 1;
        true
    }

    /// Whether the last response was a 404 that's too recent to report.
    fn may_be_short_update(&self, now: BootTime) -> bool {
        matches!(self.last_outcome, Some(Outcome::PossibleUpdate))
            && self.azure_first_404.is_some_and(|first| now.since(first) < SHORT_UPDATE)
    }

    /// Records a 404 from Azure's metadata service, and returns what it means.
    fn on_azure_404(&mut self, now: BootTime) -> Outcome {
        let first = *self.azure_first_404.get_or_insert(now);
        if self.azure_has_issued_token {
            Outcome::Outage
        } else if now.since(first) < LONGEST_UPDATE {
            Outcome::PossibleUpdate
        } else {
            Outcome::Final
        }
    }
}

impl CredentialConnector {
    pub(in crate::cloud) fn new(
        clock: Arc<dyn Clock>,
        clients: HttpClients,
        allows_http: bool,
    ) -> Self {
        Self { clock, clients, allows_http, observed: Arc::default() }
    }

    pub(in crate::cloud) fn clients(&self) -> &HttpClients {
        &self.clients
    }

    /// Called when a setting names the metadata service's address. We then wait for the service
    /// instead of probing it.
    pub(in crate::cloud) fn on_metadata_service_named(&self) {
        self.observed.lock().metadata_service_is_named = true;
    }

    /// Creates a client. Invalid `options` aren't reported until the first request.
    pub(super) fn client(&self, options: ClientOptions) -> HttpClient {
        HttpClient::new(CredentialClient { options, connector: self.clone() })
    }

    /// Takes the outcome of the most recent request. Returns `None` if there has been none since
    /// the previous call.
    pub(super) fn take_last_outcome(&self) -> Option<Outcome> {
        self.observed.lock().last_outcome.take()
    }
}

impl HttpConnector for CredentialConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.client(options.clone()))
    }
}

#[derive(Debug)]
struct CredentialClient {
    options: ClientOptions,
    connector: CredentialConnector,
}

#[async_trait]
impl HttpService for CredentialClient {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let CredentialConnector { clock, clients, observed, .. } = &self.connector;
        adapt_to_app_service(&mut request, clients.variables());
        loop {
            let result = self.send(request.clone()).await;
            let may_be_starting = is_for_metadata_service(&request)
                && result.as_ref().is_err_and(|it| with_causes(it).contains(CONNECTION_REFUSED));
            let should_retry = if may_be_starting {
                observed.lock().try_begin_startup_retry()
            } else {
                observed.lock().may_be_short_update(clock.now().boot)
            };
            if !should_retry {
                return result;
            }
            clock.sleep_until(clock.now().boot.plus(STARTUP_PAUSE)).await;
        }
    }
}

impl CredentialClient {
    /// Sends the request, reads the whole response, and records the outcome.
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let observed = &self.connector.observed;
        if let Err(error) = self.check_route(&request) {
            observed.lock().last_outcome = Some(Outcome::NotSent(error.clone()));
            return Err(HttpError::new(HttpErrorKind::Connect, error));
        }

        let is_metadata_service = is_for_metadata_service(&request);
        let is_azure = is_for_azure_metadata_service(&request);
        let may_be_absent = is_metadata_service && !observed.lock().metadata_service_has_responded;
        let is_probe = may_be_absent && !observed.lock().metadata_service_is_named;
        let client = self.client_for(&request, is_probe)?;
        let result = if is_probe {
            self.probe(&client, request).await
        } else {
            self.wait_for_response(&client, request).await
        };

        let mut observed = observed.lock();
        observed.metadata_service_has_responded |= is_metadata_service && result.is_ok();
        observed.azure_has_issued_token |=
            is_azure && result.as_ref().is_ok_and(|response| response.status().is_success());
        observed.last_outcome = Some(match &result {
            Ok(response) if response.status() == StatusCode::NOT_FOUND && is_azure => {
                observed.on_azure_404(self.connector.clock.now().boot)
            }
            Ok(response) => outcome_of(response.status(), response.body()),
            Err(error) if is_probe && is_silence(error) => Outcome::Silent,
            Err(error) if is_probe || body::is_too_large(error) => Outcome::Final,
            Err(error) if may_be_absent && shows_absence(error) => Outcome::Final,
            Err(_) => Outcome::Outage,
        });
        result.map(|response| response.map(Into::into))
    }

    /// Rejects a request that would bypass its proxy, or expose credentials on the network or in a
    /// log.
    fn check_route(&self, request: &HttpRequest) -> Result<(), Error> {
        // The HTTP client doesn't send a URL's username and password to the service, but does write
        // them to its trace log.
        if request.uri().authority().is_some_and(|server| server.as_str().contains('@')) {
            return Err(user_in_endpoint());
        }
        // Metadata services and container credential agents only support plain HTTP.
        if is_direct(request) {
            return Ok(());
        }
        if request.uri().scheme_str() == Some("http") && !self.connector.allows_http {
            let error = hints::plain_http(&request.uri().to_string(), None);
            return Err(
                error.caused_by("the login at this credential service would not be encrypted")
            );
        }
        self.connector.clients.proxy_for(&self.options, request.uri()).map(drop)
    }

    /// Creates a new client for one request, which is affordable because these requests are rare. A
    /// new client can't hit a connection that a NAT has dropped, or use outdated certificates
    /// (hazards H50, H51).
    fn client_for(&self, request: &HttpRequest, is_probe: bool) -> Result<HttpClient, HttpError> {
        // `check_route` has already checked for plain HTTP, with one rule for all sources.
        let mut options = self.options.clone().with_allow_http(true);
        if is_probe {
            options = options.with_connect_timeout(PROBE_CONNECT_TIMEOUT);
        } else if request.headers().contains_key(AZURE_METADATA) {
            // `object_store` uses a one-second connect timeout for Azure managed identities, even
            // when the service is known to exist.
            options = options.with_connect_timeout(CONNECT_TIMEOUT);
        }
        let is_https = request.uri().scheme_str() == Some("https");
        let route = Route { is_https, is_direct: is_direct(request), needs_roots: is_https };
        let client = self.connector.clients.make(&options, route);
        client.map_err(|error| HttpError::new(HttpErrorKind::Connect, error))
    }

    /// Sends a request to a metadata service that may not exist, with a short timeout.
    async fn probe(
        &self,
        client: &HttpClient,
        request: HttpRequest,
    ) -> Result<Response<Bytes>, HttpError> {
        // Google's service is tried by name, then by IP address. If it already failed to respond,
        // don't give it the full timeout again. If only the DNS lookup was too slow, we haven't
        // reached the service yet, so it gets the full timeout.
        let limit = match self.connector.observed.lock().last_outcome {
            Some(Outcome::Silent) => PROBE_CONNECT_TIMEOUT,
            _ => PROBE_TIMEOUT,
        };
        match timeout(&*self.connector.clock, limit, exchange(client, request)).await {
            Ok(result) => result,
            Err(timed_out) => Err(HttpError::new(HttpErrorKind::Timeout, timed_out)),
        }
    }

    /// Sends a request to a service that is known to exist. Waits until there's a result, or until
    /// the cache times out the whole fetch.
    ///
    /// We can't tell a lost request from a slow one, so we periodically send a copy while still
    /// waiting for the earlier ones. If we cancelled and retried instead, a consistently slow
    /// service would never succeed.
    async fn wait_for_response(
        &self,
        client: &HttpClient,
        request: HttpRequest,
    ) -> Result<Response<Bytes>, HttpError> {
        let mut in_flight = FuturesUnordered::new();
        in_flight.push(exchange(client, request.clone()));
        let mut has_warned = false;
        loop {
            let next = timeout(&*self.connector.clock, COPY_INTERVAL, in_flight.next()).await;
            let Ok(Some(result)) = next else {
                if !has_warned {
                    let host = request.uri().host().unwrap_or_default();
                    log_later!(
                        WARN,
                        target: "leaselock::outage",
                        "still waiting for the credential service {host}"
                    );
                    has_warned = true;
                }
                in_flight.push(exchange(client, request.clone()));
                continue;
            };

            // The service may reject a copy just because it's still busy with the original.
            let is_clear = result.as_ref().is_ok_and(|response| {
                !matches!(outcome_of(response.status(), response.body()), Outcome::Outage)
            });
            if is_clear || in_flight.is_empty() {
                return result;
            }
        }
    }
}

pub(in crate::cloud) fn user_in_endpoint() -> Error {
    let message = "the endpoint of the credential service contains a username or password";
    Error::new(ErrorKind::InvalidUrl, message).with_hint("remove them, because they are never sent")
}

/// Sends a request once and reads the whole response. Redacts secrets from an error response,
/// because its body may end up in an error message.
async fn exchange(client: &HttpClient, request: HttpRequest) -> Result<Response<Bytes>, HttpError> {
    let (head, body) = client.execute(request.clone()).await?.into_parts();
    let mut body = body::read(body).await?;
    if !head.status.is_success() {
        let secrets = of_login(&request);
        body = hide(&secrets, &String::from_utf8_lossy(&body)).into();
    }
    Ok(Response::from_parts(head, body))
}

/// Whether a probe timed out waiting for a response. If there's no service at all, connecting fails
/// before that, with a different error.
pub(in crate::cloud) fn is_silence(error: &(dyn std::error::Error + 'static)) -> bool {
    chain(error).any(|cause| cause.is::<TimedOut>())
}

/// Whether the error shows that nothing is listening at the address. Users configure such an
/// address on purpose to disable the metadata service.
fn shows_absence(error: &HttpError) -> bool {
    let text = with_causes(error);
    text.contains(CONNECTION_REFUSED) || UNKNOWN_HOST.iter().any(|phrase| text.contains(phrase))
}

/// Whether the request must bypass all proxies.
fn is_direct(request: &HttpRequest) -> bool {
    is_for_metadata_service(request) || is_local(request.uri().host().unwrap_or_default())
}

/// Sets the secret on an Azure managed identity request from the store's `variables`. This replaces
/// the one that `object_store` took from the process's environment.
///
/// A service that takes a secret also has another name for the identity's resource ID. It would
/// ignore a VM's `msi_res_id`, and issue a token for the system-assigned identity.
fn adapt_to_app_service(request: &mut HttpRequest, variables: &Variables) {
    let headers = request.headers_mut();
    headers.remove(IDENTITY_SECRET);
    if headers.contains_key(AZURE_METADATA)
        && let Some(Ok(secret)) = variables.get("IDENTITY_HEADER").map(HeaderValue::from_str)
    {
        headers.insert(IDENTITY_SECRET, secret);
        let uri = request.uri().to_string().replace("&msi_res_id=", "&mi_res_id=");
        *request.uri_mut() = uri.parse().expect("only a letter of the query is gone");
    }
}

fn outcome_of(status: StatusCode, body: &[u8]) -> Outcome {
    if status.is_success() {
        return Outcome::Final;
    }
    if status.is_redirection() {
        let explanation = "the service redirects, and no secret is forwarded to another address";
        return Outcome::Refused { explanation: explanation.to_owned() };
    }
    // Azure's metadata service returns 410 while it's being updated.
    let text = String::from_utf8_lossy(body);
    if matches!(status.as_u16(), 408 | 410 | 429 | 500..)
        || TRANSIENT_CODES.iter().any(|code| text.contains(code))
    {
        return Outcome::Outage;
    }

    // OAuth uses `error_description`, or only a code in `error`. Google's other services use
    // `error.message`.
    let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let fields = [&json["error_description"], &json["error"], &json["error"]["message"]];
    match fields.into_iter().find_map(serde_json::Value::as_str) {
        Some(explanation) => Outcome::Refused { explanation: explanation.to_owned() },
        None => Outcome::Final,
    }
}

/// Whether the request is for a VM's metadata service. We go by its path and headers, because
/// environment variables can point that service at any address.
fn is_for_metadata_service(request: &HttpRequest) -> bool {
    let path = request.uri().path();
    let is_amazon = path.contains("/latest/api/token") || path.contains("/latest/meta-data/");
    let is_google = request.headers().contains_key("metadata-flavor");
    is_amazon || is_google || is_for_azure_metadata_service(request)
}

/// App Service and Functions use the same protocol as a VM, but they configure the service
/// explicitly and add a secret.
fn is_for_azure_metadata_service(request: &HttpRequest) -> bool {
    let headers = request.headers();
    headers.contains_key(AZURE_METADATA) && !headers.contains_key(IDENTITY_SECRET)
}

/// Whether `host` is only reachable from this machine or its local link, like the ECS and EKS
/// credential agents. A proxy would fail to reach such a host, fetch its own credentials instead of
/// ours, or get to see ours.
fn is_local(host: &str) -> bool {
    match host.trim_matches(['[', ']']).parse() {
        Ok(IpAddr::V4(address)) => address.is_loopback() || address.is_link_local(),
        Ok(IpAddr::V6(address)) => {
            let is_amazons = address.segments().starts_with(&[0xfd00, 0xec2]);
            address.is_loopback() || address.is_unicast_link_local() || is_amazons
        }
        Err(_) => host.eq_ignore_ascii_case("localhost"),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use futures::FutureExt;
    use futures::future::BoxFuture;
    use object_store::client::HttpRequestBody;

    use super::*;
    use crate::runtime::clock::{ClockReading, WallTime};

    /// A clock that never advances. Startup pauses are counted and end immediately, and timeouts
    /// never fire.
    #[derive(Debug, Default)]
    struct PauseCounter {
        pauses: Mutex<u32>,
    }

    impl Clock for PauseCounter {
        fn now(&self) -> ClockReading {
            ClockReading { boot: BootTime::new(Duration::ZERO), wall: WallTime::from_micros(0) }
        }

        fn sleep_until(&self, end: BootTime) -> BoxFuture<'static, ()> {
            if end != BootTime::new(STARTUP_PAUSE) {
                return std::future::pending().boxed();
            }
            *self.pauses.lock() += 1;
            std::future::ready(()).boxed()
        }
    }

    #[tokio::test]
    async fn metadata_service_gets_time_to_start_but_only_once() {
        let clock = Arc::new(PauseCounter::default());
        let connector =
            CredentialConnector::new(Arc::clone(&clock) as _, HttpClients::default(), false);
        let client = connector.client(ClientOptions::new());

        for _ in 0..2 {
            let request = http::Request::get("http://127.0.0.1:1/latest/api/token");
            client.execute(request.body(HttpRequestBody::empty()).unwrap()).await.unwrap_err();
        }
        assert_eq!(*clock.pauses.lock(), STARTUP_RETRIES);
    }

    #[test]
    fn update_of_azures_metadata_service_may_take_24_seconds_from_the_first_404() {
        let at = |seconds| BootTime::new(Duration::from_secs(seconds));
        let mut observed = Observations::default();

        assert_matches!(observed.on_azure_404(at(100)), Outcome::PossibleUpdate);
        assert_matches!(observed.on_azure_404(at(123)), Outcome::PossibleUpdate);
        assert_matches!(observed.on_azure_404(at(124)), Outcome::Final);
    }

    #[test]
    fn agents_of_containers_are_local_and_token_services_are_not() {
        for host in ["169.254.170.2", "169.254.170.23", "[fd00:ec2::23]", "[::1]", "localhost"] {
            assert!(is_local(host), "{host}");
        }
        for host in ["sts.amazonaws.com", "10.0.0.1", "[fd00:1::1]", "localhost.example"] {
            assert!(!is_local(host), "{host}");
        }
    }
}
