//! The connection pool for one server. We replace the whole pool when a connection seems dead.
//!
//! A NAT, VPN or load balancer may silently drop all connections at once. The HTTP client would
//! then try its idle connections one by one. Each would cost a full timeout, and a few timeouts
//! would cost us the lease (hazard H50). The client has no way to drop its idle connections, so we
//! create a new client.
//!
//! A new client also reloads the root certificates, which lets a long-running holder keep working
//! when the store switches to a new certificate authority (hazard H51).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::header::{CONTENT_LENGTH, ETAG};
use http::{Method, Uri};
use http_body::Body;
use http_body_util::{BodyExt, Limited};
use object_store::ClientOptions;
use object_store::client::{
    ClientConfigKey, HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
};
use proto::types::error::{Error, with_causes};

use crate::cloud::http::clients::{HttpClients, Route};
use crate::cloud::http::compression::{is_object_read, restore_length, was_unpacked};
use crate::cloud::http::late_connections::{LateConnections, track_request};
use crate::runtime::clock::{BootTime, Clock};
use crate::runtime::mutex::Mutex;
use crate::transport::hedge::HedgedAttempt;
use crate::transport::transfers::{LARGE_DOWNLOAD, StreamLargeBody};

/// A connection is suspect if a request on it gets no response for this long.
///
/// This is just below the shortest request timeout (a sixth of the minimum TTL of one second), so a
/// request that is dropped sooner was cancelled, not timed out. With a higher value, timeouts on
/// short leases would leave a dead pool in use. An unnecessary replacement only costs new
/// handshakes.
pub const SUSPICIOUS_SILENCE: Duration = Duration::from_millis(150);
/// The largest response body that we buffer, in bytes. This bounds the memory used by one response.
/// Records and listings are smaller.
const MAX_BUFFERED_BODY: usize = 8 << 20;

#[derive(Debug)]
pub(super) struct Connections {
    clients: HttpClients,
    options: ClientOptions,
    clock: Arc<dyn Clock>,
    /// Set once we know that some requests use HTTPS. Never cleared.
    is_https: AtomicBool,
    /// Set once a handshake has failed with a certificate error. Never cleared.
    was_untrusted: AtomicBool,
    current: Mutex<Pool>,
}

/// An HTTP client and its connections.
#[derive(Clone, Debug)]
struct Pool {
    client: HttpClient,
    /// Whether the next request should replace this pool. Each pool has its own flag, so that a
    /// late failure on an old pool doesn't invalidate its successor.
    is_stale: Arc<AtomicBool>,
    /// Inherited from the pool that this one replaced.
    late_connections: LateConnections,
}

impl Pool {
    fn new(client: HttpClient, late_connections: LateConnections) -> Self {
        Self { client, is_stale: Arc::default(), late_connections }
    }

    /// Makes the next request replace this pool. All clones share the flag. In-flight requests keep
    /// their clone, and aren't interrupted.
    fn mark_stale(&self) {
        self.is_stale.store(true, Ordering::Relaxed);
        self.late_connections.close_spare();
    }
}

impl Connections {
    /// Creates the first pool. No connection is opened until a request is sent.
    ///
    /// # Errors
    /// Fails if no HTTP client can be built from the options, or if the certificates can't be
    /// loaded.
    pub(super) fn new(
        clients: HttpClients,
        options: ClientOptions,
        max_in_flight: usize,
        clock: Arc<dyn Clock>,
    ) -> object_store::Result<Self> {
        // By default, the client keeps an unlimited number of idle connections, each with a file
        // descriptor. We never need more than `max_in_flight`.
        let options = match options.get_config_value(&ClientConfigKey::PoolMaxIdlePerHost) {
            Some(_) => options,
            None => options.with_pool_max_idle_per_host(max_in_flight),
        };

        // Unless plain HTTP is allowed, every request needs the root certificates, so load them
        // now. A wrong guess only costs time, because `send` loads them on the first HTTPS request.
        let allow_http = options.get_config_value(&ClientConfigKey::AllowHttp);
        let is_https = allow_http.is_none_or(|allowed| allowed == "false");
        let late_connections = LateConnections::new(Arc::clone(&clock));
        let clients = clients.with_late_connections(late_connections.clone());
        let client = clients.make(&options, route(is_https, false))?;
        let current = Mutex::new(Pool::new(client, late_connections));
        Ok(Self {
            clients,
            options,
            clock,
            is_https: is_https.into(),
            was_untrusted: false.into(),
            current,
        })
    }

    /// Sends the request, which reaches the server at most once.
    ///
    /// The connector relies on that, and counts each call as one send. After an uncounted
    /// duplicate, a rejection would wrongly be taken as proof that a write wasn't applied.
    pub(super) async fn send(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        // Requests may use HTTPS even if plain HTTP is allowed, and the handshake would fail on a
        // pool without root certificates.
        if request.uri().scheme_str() == Some("https") {
            self.set_flag(&self.is_https);
        }

        match self.attempt(request.clone()).await {
            // The handshake failed, so the request wasn't sent and is safe to retry. `attempt` has
            // marked the pool as stale, so the retry uses a new pool with freshly loaded roots. A
            // pool for plain HTTP had none, but can still need TLS because of a proxy.
            Err(error) if is_untrusted_certificate(&error) => {
                self.set_flag(&self.was_untrusted);
                self.attempt(request.clone()).await
            }
            result => result,
        }
    }

    /// See [`HttpClients::proxy_for`].
    pub(super) fn proxy_for(&self, uri: &Uri) -> Result<Option<String>, Error> {
        self.clients.proxy_for(&self.options, uri)
    }

    /// Makes the next request use a new pool, and therefore a new connection. In-flight requests
    /// finish on the old pool.
    pub(super) fn replace(&self) {
        self.current.lock().mark_stale();
    }

    /// Sets one of the flags that configure new pools. Only replaces the pool if the flag wasn't
    /// already set, or every HTTPS request would discard all connections.
    fn set_flag(&self, flag: &AtomicBool) {
        let was_set = flag.swap(true, Ordering::Relaxed);
        if !was_set {
            self.replace();
        }
    }

    /// Sends the request on the current pool, and marks the pool as stale if it seems to be at
    /// fault.
    async fn attempt(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let pool = self.usable_pool();
        let sent = self.clock.now().boot;

        let mut watch = TimeoutWatch {
            clock: &*self.clock,
            pool: &pool,
            in_flight_since: Some(sent),
            hedged_attempt: HedgedAttempt::current(),
        };
        let result = track_request(receive(&pool.client, request)).await;
        watch.disarm();

        if let Err(error) = &result
            && self.implicates_pool(error, sent)
        {
            pool.mark_stale();
        }
        result
    }

    /// Whether replacing the pool might fix `error`. `sent` is when the failed request was sent.
    fn implicates_pool(&self, error: &HttpError, sent: BootTime) -> bool {
        // This was already a new connection, so a new pool can only help by reloading the
        // certificates. Replacing the pool after a refused connection or an unknown host would just
        // create a new client for every request during an outage.
        if error.kind() == HttpErrorKind::Connect {
            return is_untrusted_certificate(error);
        }
        // Servers close individual connections all the time, and we notice that immediately.
        // Replacing the pool each time would cost many handshakes. But a close that follows a long
        // wait suggests a dead network path.
        if was_closed(error) {
            return self.clock.now().boot.since(sent) >= SUSPICIOUS_SILENCE;
        }
        // The remaining errors are client or system timeouts, undecodable responses, and errors of
        // unknown kind, such as TLS or HTTP/2 errors on an open connection. Any of them may mean a
        // dead path. Replacing a good pool only costs handshakes, but keeping a dead one can cost
        // the lease. A status such as 500 is a response, so it never gets here.
        true
    }

    /// Returns the current pool, replacing it first if it's stale.
    fn usable_pool(&self) -> Pool {
        let mut current = self.current.lock();
        if current.is_stale.load(Ordering::Relaxed) {
            let is_https = self.is_https.load(Ordering::Relaxed);
            let was_untrusted = self.was_untrusted.load(Ordering::Relaxed);
            match self.clients.make(&self.options, route(is_https, was_untrusted)) {
                Ok(client) => *current = Pool::new(client, current.late_connections.clone()),
                // The certificate file may be half written. Keep using the old pool for now. It
                // stays stale, so the next request tries to replace it again.
                Err(error) => tracing::debug!(%error, "keeping the old connections"),
            }
        }
        current.clone()
    }
}

/// A drop guard that marks a pool as stale if a request times out.
///
/// Higher layers enforce timeouts by dropping the request's future. We never see an error in that
/// case, so only a destructor can notice.
struct TimeoutWatch<'a> {
    clock: &'a dyn Clock,
    pool: &'a Pool,
    /// `None` once the request has a result.
    in_flight_since: Option<BootTime>,
    /// `None` unless the request is hedged.
    hedged_attempt: Option<HedgedAttempt>,
}

impl TimeoutWatch<'_> {
    /// Called when the request has a result. Without this, dropping the watch would treat every
    /// slow response as a timeout, and discard healthy connections.
    fn disarm(&mut self) {
        self.in_flight_since = None;
    }
}

impl Drop for TimeoutWatch<'_> {
    fn drop(&mut self) {
        // The loser of two hedged requests was cancelled, not timed out, and its connection is
        // closed along with it. On a dead path, neither gets a response, and the original times out
        // as usual.
        if self.hedged_attempt.as_ref().is_some_and(HedgedAttempt::is_needless) {
            return;
        }
        // A request that has a result is handled by `implicates_pool`. One that is dropped early
        // was cancelled, which says nothing about its connection.
        if let Some(sent) = self.in_flight_since
            && self.clock.now().boot.since(sent) >= SUSPICIOUS_SILENCE
        {
            self.pool.mark_stale();
        }
    }
}

/// Sends a request and, in most cases, buffers the whole response body before returning.
///
/// A connection can also die partway through a body. If the caller read the body, we wouldn't
/// notice: the dead pool would stay in use, and the connector couldn't resend the request.
async fn receive(client: &HttpClient, request: HttpRequest) -> Result<HttpResponse, HttpError> {
    let is_write = request.method() == Method::PUT;
    let largest_buffered = match request.extensions().get() {
        Some(StreamLargeBody) => LARGE_DOWNLOAD,
        None => MAX_BUFFERED_BODY as u64,
    };
    let is_read = is_object_read(&request);
    let mut response = client.execute(request).await?;
    let restored_length = if is_read { restore_length(&mut response) } else { None };

    // Don't buffer a body that is declared as large, because it could exceed the limit below or the
    // request's timeout. We accept that we won't notice if its connection dies partway.
    //
    // Don't buffer the response to a successful write either. The status and headers acknowledge
    // the write, and a truncated body must not turn that into an error. We do read the body of a
    // rejected write, since it gives the reason.
    let length = restored_length.unwrap_or(response.body().size_hint().lower());
    let is_large = length > largest_buffered;
    let is_acknowledgement = is_write && response.status().is_success();
    // The connector discards an object that was decompressed, or that has no length for another
    // reason. It may be any size.
    let lacks_length = response.status().is_success()
        && response.headers().contains_key(ETAG)
        && !response.headers().contains_key(CONTENT_LENGTH);
    let is_discarded = is_read && (lacks_length || was_unpacked(&response));
    if is_large || is_acknowledgement || is_discarded {
        return Ok(response);
    }

    // `Interrupted` makes `was_closed` return true, so the connector may resend the request. A body
    // that exceeds the limit without declaring its length fails the same way.
    let (head, body) = response.into_parts();
    let interrupted =
        |error| HttpError::new(HttpErrorKind::Interrupted, std::io::Error::other(error));
    let body = Limited::new(body, MAX_BUFFERED_BODY).collect().await.map_err(interrupted)?;
    Ok(HttpResponse::from_parts(head, body.to_bytes().into()))
}

fn route(is_https: bool, was_untrusted: bool) -> Route {
    Route { is_https, is_direct: false, needs_roots: is_https || was_untrusted }
}

/// Whether the connection was closed before the whole response arrived. The server may have
/// received the request. The connector resends it immediately, since another connection is likely
/// to work.
///
/// `object_store` reports `Request` if the HTTP library found the connection closed, and
/// `Interrupted` for a reset, a broken pipe or an unexpected EOF.
pub(super) fn was_closed(error: &HttpError) -> bool {
    matches!(error.kind(), HttpErrorKind::Request | HttpErrorKind::Interrupted)
}

/// Whether the TLS handshake failed because of the server's certificate. There's no error kind for
/// that, so we search the message. The kind must also be `Connect`, because only that proves that
/// nothing was sent. Otherwise `send` could deliver a request twice.
fn is_untrusted_certificate(error: &HttpError) -> bool {
    error.kind() == HttpErrorKind::Connect && with_causes(error).contains("certificate")
}
