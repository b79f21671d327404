//! The HTTP client for credential services, which also judges their failures.
//!
//! If a fetch fails, the caller needs to know whether to wait or to give up. The errors of
//! `object_store` and `reqsign` do not say that reliably, but all their requests pass through here.
//! So we note the [`Outcome`] of the last one, by the same rules for every cloud.
//!
//! Silence needs the most care. A service that the user or the platform has configured exists, so
//! its silence is an outage. The *metadata service* of a virtual machine is different: we try its
//! well-known address when nothing else is configured, and on a laptop nobody is there. Its silence
//! is only an outage if a setting names its address, or once it has responded to us. Otherwise it gets
//! a few seconds. So does an address that refuses connections, whether a setting names it or not.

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

use crate::platform::{CONNECTION_REFUSED, UNKNOWN_HOST};
use crate::runtime::clock::{Clock, TimedOut, timeout};
use crate::runtime::mutex::Mutex;
use crate::runtime::variables::Variables;
use crate::storage::cloud::http::certificates::SystemRoots;
use crate::storage::cloud::http::clients::{HttpClients, Route};
use crate::storage::cloud::http::options::CONNECT_TIMEOUT;
use crate::storage::cloud::http::quoted_secrets;
use crate::storage::transport::hints;

/// How long a service that exists may take before we send it a copy of the request. It leaves time
/// for the copy within the 30 seconds for which an acquisition waits out an outage.
const COPY_INTERVAL: Duration = Duration::from_secs(10);
/// How long we wait for a connection to a metadata service that may not exist. It runs on the
/// host, so this is ample. Where there is none, its address often swallows all packets.
const PROBE_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long we wait for its response. Some networks accept connections to any address, and the
/// user should soon be told that there are no credentials.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// How often we try again if its address refuses the connection, and the pause before each attempt.
/// On Kubernetes, a pod may start before the agent that plays the metadata service for it.
const STARTUP_RETRIES: u32 = 8;
const STARTUP_PAUSE: Duration = Duration::from_millis(500);

/// The codes with which Amazon's token service reports a passing fault, although with status 400.
const TRANSIENT_CODES: [&str; 4] =
    [">Throttling<", ">ThrottlingException<", ">RequestLimitExceeded<", ">IDPCommunicationError<"];

/// The header that marks each request for a managed identity of Azure.
const AZURE_METADATA: &str = "metadata";
/// The header with the secret that Azure's App Service and Functions demand for a token.
const IDENTITY_SECRET: &str = "x-identity-header";

/// What has become of a request to a credential service.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The service is slow, busy or not up yet, so a later request may succeed.
    Outage,
    /// The service has said no, and why. Some sources leave that out of their errors.
    Refused { explanation: String },
    /// It was not sent, because we cannot use its proxy or its address, or it would not be encrypted.
    NotSent(Error),
    /// A metadata service that may not exist has accepted the connection, but not responded in time.
    Silent,
    /// It has succeeded, was refused without a reason, or has found no connection to such a service.
    Final,
}

/// Makes the clients that fetch the credentials of one store. Clones share their observations.
#[derive(Clone, Debug)]
pub(in crate::storage::cloud) struct CredentialConnector {
    clock: Arc<dyn Clock>,
    clients: HttpClients,
    /// The store's setting `allow_http`.
    allows_http: bool,
    observed: Arc<Mutex<Observations>>,
}

#[derive(Debug, Default)]
struct Observations {
    last_outcome: Option<Outcome>,
    metadata_service_is_named: bool,
    metadata_service_has_responded: bool,
    /// Counts for all requests together, so that a host without that service waits only once.
    startup_retries: u32,
}

impl Observations {
    /// Returns whether we still wait for the metadata service to start, and counts the attempt.
    fn try_begin_startup_retry(&mut self) -> bool {
        if self.metadata_service_has_responded || self.startup_retries == STARTUP_RETRIES {
            return false;
        }
        self.startup_retries += 1;
        true
    }
}

impl CredentialConnector {
    pub(in crate::storage::cloud) fn new(
        clock: Arc<dyn Clock>,
        clients: HttpClients,
        allows_http: bool,
    ) -> Self {
        Self { clock, clients, allows_http, observed: Arc::default() }
    }

    pub(in crate::storage::cloud) fn clients(&self) -> &HttpClients {
        &self.clients
    }

    /// Takes in that a setting names the address of the metadata service, so that we wait for it.
    pub(in crate::storage::cloud) fn on_metadata_service_named(&self) {
        self.observed.lock().metadata_service_is_named = true;
    }

    /// A client with these options. Bad ones only show at the first request.
    pub(super) fn client(&self, options: ClientOptions) -> HttpClient {
        HttpClient::new(CredentialClient { options, connector: self.clone() })
    }

    /// The outcome of the last request since the previous call, if there was one.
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
        set_identity_secret(&mut request, clients.variables());
        loop {
            let result = self.send(request.clone()).await;
            let may_be_starting = is_for_metadata_service(&request)
                && result
                    .as_ref()
                    .is_err_and(|error| with_causes(error).contains(CONNECTION_REFUSED));
            if !may_be_starting || !observed.lock().try_begin_startup_retry() {
                return result;
            }
            clock.sleep_until(clock.now().boot.plus(STARTUP_PAUSE)).await;
        }
    }
}

impl CredentialClient {
    /// Sends the request, receives the whole response, and notes the outcome.
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let observed = &self.connector.observed;
        if let Err(error) = self.check_route(&request) {
            observed.lock().last_outcome = Some(Outcome::NotSent(error.clone()));
            return Err(HttpError::new(HttpErrorKind::Connect, error));
        }

        let is_metadata_service = is_for_metadata_service(&request);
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
        observed.last_outcome = Some(match &result {
            Ok(response) => outcome_of(response.status(), response.body()),
            Err(error) if is_probe && is_silence(error) => Outcome::Silent,
            Err(_) if is_probe => Outcome::Final,
            Err(error) if may_be_absent && shows_absence(error) => Outcome::Final,
            Err(_) => Outcome::Outage,
        });
        result.map(|response| response.map(Into::into))
    }

    /// Refuses a request that would go past its proxy, or show a login to the network or a log.
    fn check_route(&self, request: &HttpRequest) -> Result<(), Error> {
        // The HTTP client sends neither to the service, but writes both to its trace log.
        if request.uri().authority().is_some_and(|server| server.as_str().contains('@')) {
            let message = "the endpoint of the credential service has a user or a password";
            let hint = "remove them, because they are never sent";
            return Err(Error::new(ErrorKind::InvalidUrl, message).with_hint(hint));
        }
        // Metadata services and the agents of containers speak only plain HTTP.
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

    /// These requests are rare, so each can have a new client. It then cannot meet a connection that
    /// a NAT has forgotten, or outdated certificates (hazards H50, H51).
    fn client_for(&self, request: &HttpRequest, is_probe: bool) -> Result<HttpClient, HttpError> {
        // `check_route` has decided that, by one rule for all logins.
        let mut options = self.options.clone().with_allow_http(true);
        if is_probe {
            options = options.with_connect_timeout(PROBE_CONNECT_TIMEOUT);
        } else if request.headers().contains_key(AZURE_METADATA) {
            // `object_store` gives Azure's managed identities one second, even if they surely exist.
            options = options.with_connect_timeout(CONNECT_TIMEOUT);
        }
        let is_https = request.uri().scheme_str() == Some("https");
        let roots = if is_https { SystemRoots::All } else { SystemRoots::None };
        let route = Route { is_https, is_direct: is_direct(request), roots };
        let client = self.connector.clients.make(&options, route);
        client.map_err(|error| HttpError::new(HttpErrorKind::Connect, error))
    }

    /// Asks a metadata service that may not exist, and soon gives up.
    async fn probe(
        &self,
        client: &HttpClient,
        request: HttpRequest,
    ) -> Result<Response<Bytes>, HttpError> {
        // Google's service is tried by its name and then by its address. If it was silent, it has had
        // its time. If only the look-up of its name was too slow, it has not been asked yet.
        let limit = match self.connector.observed.lock().last_outcome {
            Some(Outcome::Silent) => PROBE_CONNECT_TIMEOUT,
            _ => PROBE_TIMEOUT,
        };
        match timeout(&*self.connector.clock, limit, exchange(client, request)).await {
            Ok(result) => result,
            Err(timed_out) => Err(HttpError::new(HttpErrorKind::Timeout, timed_out)),
        }
    }

    /// Asks a service that exists, until there is a result or the cache gives up on the whole fetch.
    ///
    /// We cannot tell a lost request from a slow one. So we send copies, but keep waiting for the
    /// earlier ones too. If we began again instead, a service that is always slow would never succeed.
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
                    tracing::warn!(target: "leaselock::outage", "still waiting for the credential service {host}");
                    has_warned = true;
                }
                in_flight.push(exchange(client, request.clone()));
                continue;
            };

            // A service may turn the copy away just because it is still busy with the original.
            let is_clear = result.as_ref().is_ok_and(|response| {
                !matches!(outcome_of(response.status(), response.body()), Outcome::Outage)
            });
            if is_clear || in_flight.is_empty() {
                return result;
            }
        }
    }
}

/// Sends a request once, and receives the whole response. That of a failure may end up in an error.
async fn exchange(client: &HttpClient, request: HttpRequest) -> Result<Response<Bytes>, HttpError> {
    let (head, body) = client.execute(request.clone()).await?.into_parts();
    let mut body = body.bytes().await?;
    if !head.status.is_success() {
        let secrets = quoted_secrets::of_login(&request);
        body = quoted_secrets::hide(&secrets, &String::from_utf8_lossy(&body)).into();
    }
    Ok(Response::from_parts(head, body))
}

/// Whether our time for the response to a probe has run out. Where there is no service at all, the
/// attempt to connect fails before that, with another error.
pub(in crate::storage::cloud) fn is_silence(error: &(dyn std::error::Error + 'static)) -> bool {
    chain(error).any(|cause| cause.is::<TimedOut>())
}

/// Whether nobody is at the address. People name such an address to turn the metadata service off.
fn shows_absence(error: &HttpError) -> bool {
    let text = with_causes(error);
    text.contains(CONNECTION_REFUSED) || UNKNOWN_HOST.iter().any(|phrase| text.contains(phrase))
}

/// Whether the request must avoid every proxy.
fn is_direct(request: &HttpRequest) -> bool {
    is_for_metadata_service(request) || is_local(request.uri().host().unwrap_or_default())
}

/// Gives a request for a managed identity of Azure the secret in the store's `variables`.
/// `object_store` has given it the one in the variables of the process.
fn set_identity_secret(request: &mut HttpRequest, variables: &Variables) {
    let headers = request.headers_mut();
    headers.remove(IDENTITY_SECRET);
    if headers.contains_key(AZURE_METADATA)
        && let Some(Ok(secret)) = variables.get("IDENTITY_HEADER").map(HeaderValue::from_str)
    {
        headers.insert(IDENTITY_SECRET, secret);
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
    // Azure's metadata service says 410 while it is being updated.
    let text = String::from_utf8_lossy(body);
    if matches!(status.as_u16(), 408 | 410 | 429 | 500..)
        || TRANSIENT_CODES.iter().any(|code| text.contains(code))
    {
        return Outcome::Outage;
    }

    // The first is the field of OAuth, and the second that of Google's other services.
    let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    match json["error_description"].as_str().or(json["error"]["message"].as_str()) {
        Some(explanation) => Outcome::Refused { explanation: explanation.to_owned() },
        None => Outcome::Final,
    }
}

/// Whether the request is for the metadata service of a virtual machine. We go by its protocol,
/// since variables can give that service any address.
fn is_for_metadata_service(request: &HttpRequest) -> bool {
    let has = |header| request.headers().contains_key(header);
    let path = request.uri().path();

    let is_amazon = path.contains("/latest/api/token") || path.contains("/latest/meta-data/");
    let is_google = has("metadata-flavor");
    // App Service and Functions use the same protocol. But they configure their service, and add
    // a secret for it.
    let is_azure = has(AZURE_METADATA) && !has(IDENTITY_SECRET);
    is_amazon || is_google || is_azure
}

/// Whether this host exists only on this machine or its own link, like the agents of ECS and EKS.
/// A proxy cannot reach it, or would get its own credentials there, or would see ours.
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
    use futures::FutureExt;
    use futures::future::BoxFuture;
    use object_store::client::HttpRequestBody;

    use super::*;
    use crate::runtime::clock::{BootTime, ClockReading, WallTime};

    /// A clock that stands still. Its pauses end at once and are counted, and no timeout ever ends.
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
    fn agents_of_containers_are_local_and_token_services_are_not() {
        for host in ["169.254.170.2", "169.254.170.23", "[fd00:ec2::23]", "[::1]", "localhost"] {
            assert!(is_local(host), "{host}");
        }
        for host in ["sts.amazonaws.com", "10.0.0.1", "[fd00:1::1]", "localhost.example"] {
            assert!(!is_local(host), "{host}");
        }
    }
}
