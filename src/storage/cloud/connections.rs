//! The connections to one server, which are replaced together when one of them fails.
//!
//! A NAT, a VPN or a balancer forgets all connections at once, without a notice. Each would cost a whole
//! timeout (hazard H50). A new client has no connections, and reads the certificates again (hazard H51).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::Method;
use http_body::Body;
use http_body_util::{BodyExt, Limited};
use object_store::ClientOptions;
use object_store::client::{
    ClientConfigKey, HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest,
    HttpResponse, ReqwestConnector,
};

use crate::runtime::clock::{BootTime, Clock};
use crate::runtime::mutex::Mutex;
use crate::types::error::with_causes;

/// A request that is dropped sooner was cancelled. The shortest timeout is a sixth of a second.
const SILENCE: Duration = Duration::from_millis(150);
/// The largest body in bytes that is received together with its head. Records and listings are smaller.
const LARGEST_BODY: usize = 8 << 20;

#[derive(Debug)]
pub(super) struct Connections {
    options: ClientOptions,
    clock: Arc<dyn Clock>,
    /// False while all requests may be plain HTTP.
    uses_tls: AtomicBool,
    /// The client, and whether it is to be replaced.
    current: Mutex<(HttpClient, Arc<AtomicBool>)>,
}

impl Connections {
    pub(super) fn new(options: ClientOptions, clock: Arc<dyn Clock>) -> object_store::Result<Self> {
        let uses_tls =
            options.get_config_value(&ClientConfigKey::AllowHttp).is_none_or(|it| it == "false");
        let current = Mutex::new((client(&options, uses_tls)?, Arc::default()));
        Ok(Self { options, clock, uses_tls: uses_tls.into(), current })
    }

    /// Sends the request at most once.
    pub(super) async fn send(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.uri().scheme_str() == Some("https") {
            self.use_tls();
        }
        match self.attempt(request.clone()).await {
            Err(error) if is_untrusted(&error) => {
                // A proxy or a redirect may lead from plain HTTP to TLS.
                self.use_tls();
                self.attempt(request.clone()).await
            }
            result => result,
        }
    }

    fn use_tls(&self) {
        if !self.uses_tls.swap(true, Ordering::Relaxed) {
            self.replace();
        }
    }

    /// Lets the next request use a new connection.
    pub(super) fn replace(&self) {
        self.current.lock().1.store(true, Ordering::Relaxed);
    }

    async fn attempt(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (client, failed) = self.client();
        let sent = self.clock.now().boot;
        let mut unanswered = Unanswered { clock: &*self.clock, sent: Some(sent), failed: &failed };
        let result = receive(&client, request).await;
        unanswered.sent = None;
        let affects_all = |error: &HttpError| match error.kind() {
            HttpErrorKind::Connect => is_untrusted(error),
            _ => !was_closed(error) || self.clock.now().boot.since(sent) >= SILENCE,
        };
        failed.fetch_or(result.as_ref().is_err_and(affects_all), Ordering::Relaxed);
        result
    }

    fn client(&self) -> (HttpClient, Arc<AtomicBool>) {
        let mut current = self.current.lock();
        if current.1.load(Ordering::Relaxed) {
            match client(&self.options, self.uses_tls.load(Ordering::Relaxed)) {
                Ok(client) => *current = (client, Arc::default()),
                // The file of certificates may be half written. The next request tries again.
                Err(error) => tracing::debug!(%error, "keeping the old connections"),
            }
        }
        current.clone()
    }
}

/// Notices a timeout, which drops the request.
struct Unanswered<'a> {
    clock: &'a dyn Clock,
    sent: Option<BootTime>,
    failed: &'a AtomicBool,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if self.sent.is_some_and(|sent| self.clock.now().boot.since(sent) >= SILENCE) {
            self.failed.store(true, Ordering::Relaxed);
        }
    }
}

/// Also receives the body, if the caller needs it: a connection can die within that.
async fn receive(client: &HttpClient, request: HttpRequest) -> Result<HttpResponse, HttpError> {
    let is_write = request.method() == Method::PUT;
    let response = client.execute(request).await?;
    let is_large = response.body().size_hint().lower() > LARGEST_BODY as u64;
    if is_large || is_write && response.status().is_success() {
        return Ok(response);
    }
    let (head, body) = response.into_parts();
    let cut = |error| HttpError::new(HttpErrorKind::Interrupted, std::io::Error::other(error));
    let body = Limited::new(body, LARGEST_BODY).collect().await.map_err(cut)?;
    Ok(HttpResponse::from_parts(head, body.to_bytes().into()))
}

/// Makes the HTTP client of `object_store`. Reading the certificates for TLS takes longer than all the rest.
pub(super) fn client(options: &ClientOptions, uses_tls: bool) -> object_store::Result<HttpClient> {
    // This fails if the process already has a provider, which then stays.
    #[cfg(feature = "ring")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let plain = options.clone().with_no_system_certificates(true);
    ReqwestConnector::default().connect(if uses_tls { options } else { &plain })
}

/// Whether the connection was closed before the whole response came.
pub(super) fn was_closed(error: &HttpError) -> bool {
    matches!(error.kind(), HttpErrorKind::Request | HttpErrorKind::Interrupted)
}

fn is_untrusted(error: &HttpError) -> bool {
    error.kind() == HttpErrorKind::Connect && with_causes(error).contains("certificate")
}
