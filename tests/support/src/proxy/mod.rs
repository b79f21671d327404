//! A fault-injecting HTTP/1.1 proxy for one store. It can also give the store the latency and
//! [`Profile`] of a cloud.
//!
//! [`FaultProxy`] has its own thread and runtime, so it works with any test, even one that pauses
//! tokio's time, blocks its thread, has no runtime, or runs in another process. A function called
//! the *plan* chooses the fault for each request, and tests can replace it at any time.
//!
//! Each request is forwarded by a separate task, so it reaches the store even if the client
//! disconnects. [`FaultProxy::in_flight`] counts the unfinished requests.
//!
//! The library *hedges* a slow request by sending a copy, and on a busy host any request can be
//! slow. To keep plans and counts exact, the proxy refuses these copies and counts them only in
//! [`FaultProxy::copies`]. The library then relies on the original request alone. Call
//! [`FaultProxy::serve_copies`] to treat copies like any other request.

mod canned;
mod http;
mod imitation;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};
use std::{fmt, io};

use leaselock::clock::{Clock, SystemClock};
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};

use crate::bucket::{Cloud, Limiter, Limits, Profile};
use crate::permissions::{HttpRequest, Policy};
use crate::proxy::canned::{coded_response, no_route, page, synthetic_response};
use crate::proxy::http::{Request, Response, header, read_request, read_response};

/// What the proxy does with one request.
///
/// "Commit" means that the proxy forwards the request and waits for the complete response, so the
/// request has taken effect in the store before the client notices the fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Forwards the request and returns the store's response.
    Pass,
    /// Forwards the request, then returns this status instead of the response.
    CommitThenStatus(u16),
    /// Forwards the request, then closes the connection without a response.
    CommitThenClose,
    /// Forwards the request, then resets the connection (RST).
    CommitThenReset,
    /// Forwards the request and returns the response after this delay.
    CommitThenDelay(Duration),
    /// Forwards the request, and holds the response until [`FaultProxy::release_responses`] is
    /// called.
    CommitThenHold,
    /// Forwards the request, returns the response's head and half its body, then closes the
    /// connection.
    ///
    /// If the response can't have a body, it's cut off in the head instead. Clients that don't read
    /// the body of a successful write won't notice this fault, so see also
    /// [`Fault::CommitThenHalfHead`].
    CommitThenHalfBody,
    /// Forwards the request, returns half of the response's head, then closes the connection.
    CommitThenHalfHead,
    /// Forwards the request, then closes only the proxy's sending side of the connection, without a
    /// response. The proxy keeps reading what the client sends.
    CommitThenHalfClose,
    /// Returns this status with an S3-style error body, without forwarding the request.
    Status(u16),
    /// Returns this status with this error code in the body, without forwarding the request.
    Code(u16, &'static str),
    /// Forwards the request, then returns this status and error code instead of the response.
    CommitThenCode(u16, &'static str),
    /// Returns a 404 like a gateway that has no route to the store, without forwarding the request.
    NoRoute,
    /// Returns a web page like a login portal that intercepts every request, without forwarding the
    /// request.
    Page(u16),
    /// Returns 200 with this XML, without forwarding the request.
    Xml(&'static str),
    /// Closes the connection without forwarding the request.
    CloseBefore,
    /// Resets the connection (RST) without forwarding the request.
    ResetBefore,
    /// Forwards the request after this delay, even if the client has disconnected. This simulates a
    /// write that is applied late.
    DelayBefore(Duration),
    /// Forwards the request without its preconditions, like a store that ignores them.
    ///
    /// This strips `If-Match`, `If-None-Match`, `If-Modified-Since`, `If-Unmodified-Since`,
    /// `x-goog-if-generation-match`, `x-goog-if-metageneration-match` and `ifGenerationMatch=`. The
    /// headers are signed, so it only works with a store that doesn't verify signatures.
    StripPreconditions,
    /// Forwards the request and returns the response without this header.
    StripResponseHeader(&'static str),
    /// Forwards the request and adds this header to the response, replacing any of the same name.
    AddResponseHeader(&'static str, String),
    /// Forwards the request and responds as if the store's clock showed this time. It becomes the
    /// `Date`, and also the `Last-Modified` of the object by which the library probes that clock.
    StoreTime(SystemTime),
    /// Forwards the request twice in sequence and returns the second response, like a load balancer that
    /// retries.
    Twice,
}

impl Fault {
    /// Returns the variant's name, as it appears in the log.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Pass => "Pass",
            Self::CommitThenStatus(_) => "CommitThenStatus",
            Self::CommitThenClose => "CommitThenClose",
            Self::CommitThenReset => "CommitThenReset",
            Self::CommitThenDelay(_) => "CommitThenDelay",
            Self::CommitThenHold => "CommitThenHold",
            Self::CommitThenHalfBody => "CommitThenHalfBody",
            Self::CommitThenHalfHead => "CommitThenHalfHead",
            Self::CommitThenHalfClose => "CommitThenHalfClose",
            Self::Status(_) => "Status",
            Self::Code(..) => "Code",
            Self::CommitThenCode(..) => "CommitThenCode",
            Self::NoRoute => "NoRoute",
            Self::Page(_) => "Page",
            Self::Xml(_) => "Xml",
            Self::CloseBefore => "CloseBefore",
            Self::ResetBefore => "ResetBefore",
            Self::DelayBefore(_) => "DelayBefore",
            Self::StripPreconditions => "StripPreconditions",
            Self::StripResponseHeader(_) => "StripResponseHeader",
            Self::AddResponseHeader(..) => "AddResponseHeader",
            Self::StoreTime(_) => "StoreTime",
            Self::Twice => "Twice",
        }
    }
}

/// A request, as passed to the plan.
#[derive(Clone, Debug)]
pub struct RequestView {
    /// The method in upper case.
    pub method: String,
    /// The percent-decoded path, without the query. Google's client encodes even dots, so on GCS a
    /// test would never find `.lock` in the raw path.
    pub path: String,
    /// The query without its `?`, or empty if there is none.
    pub query: String,
    /// The headers, in their original order.
    pub headers: Vec<(String, String)>,
    /// Whether this is a PUT or POST with a precondition.
    pub is_conditional_put: bool,
    /// The request's sequence number since the proxy started, counting from 1.
    pub seq: u64,
    /// For a PUT or POST, its sequence number among those to the same object, counting from 1. For
    /// other methods, 0.
    pub put_seq: u64,
}

impl RequestView {
    /// Returns the value of the first header with this name.
    pub fn header(&self, name: &str) -> Option<&str> {
        header(&self.headers, name)
    }

    /// Whether this is a PUT or POST.
    pub fn is_put(&self) -> bool {
        matches!(self.method.as_str(), "PUT" | "POST")
    }

    /// Whether this is a GET or HEAD.
    pub fn is_get(&self) -> bool {
        matches!(self.method.as_str(), "GET" | "HEAD")
    }
}

/// A finished request in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The method in upper case.
    pub method: String,
    /// The decoded path, without the query.
    pub path: String,
    /// The status that the client received, if any.
    pub status: Option<u16>,
    /// The status that the store returned, or `None` if the request wasn't forwarded or got no
    /// response.
    pub upstream: Option<u16>,
    /// The fault's name ([`Fault::name`]), or `Refused`.
    pub fault: &'static str,
    /// Whether the request was a PUT or POST with a precondition.
    pub conditional: bool,
}

type Plan = dyn Fn(&RequestView) -> Fault + Send + Sync;

/// The maximum number of log entries. Older entries are dropped.
const LOG_LIMIT: usize = 100_000;
/// A path that the proxy serves itself, for clients in other processes. It returns the response
/// counts so far by method and status, as JSON such as `{"PUT 503":2}`.
const COUNTS_PATH: &str = "/fault-proxy/requests";
/// The header that the library uses to mark the hedged copy of a slow request.
pub const HEDGE_HEADER: &str = "leaselock-hedge";
/// How long an idle connection to the store stays reusable. This is shorter than every server's
/// idle timeout, so that we never use a connection just as the server is closing it.
const IDLE_LIMIT: Duration = Duration::from_secs(1);

#[derive(Default)]
struct RequestCounters {
    requests: u64,
    by_method: HashMap<String, u64>,
    puts: HashMap<String, u64>,
    /// Response counts by method and status.
    responses: BTreeMap<(String, u16), u64>,
}

struct Shared {
    upstream: SocketAddr,
    plan: Mutex<Arc<Plan>>,
    policy: Mutex<Option<Policy>>,
    latency: Mutex<Duration>,
    profile: Mutex<Profile>,
    limiter: Mutex<Limiter>,
    log: Mutex<VecDeque<Entry>>,
    counters: Mutex<RequestCounters>,
    connections: AtomicU64,
    in_flight: AtomicU64,
    refusing: AtomicBool,
    serves_copies: AtomicBool,
    copies: AtomicU64,
    cut: watch::Sender<u64>,
    /// Each held response has one receiver of this channel.
    release: watch::Sender<()>,
    idle: Mutex<Vec<(TcpStream, SystemTime)>>,
}

/// An HTTP/1.1 proxy for one store, listening on a free loopback port. Dropping it closes the port
/// and all connections.
pub struct FaultProxy {
    addr: SocketAddr,
    shared: Arc<Shared>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl fmt::Debug for FaultProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultProxy")
            .field("addr", &self.addr)
            .field("upstream", &self.shared.upstream)
            .finish_non_exhaustive()
    }
}

impl FaultProxy {
    /// Starts a proxy in front of `upstream`. It forwards every request until it's given a plan.
    ///
    /// # Panics
    /// Panics if no loopback port or thread is available.
    pub fn start(upstream: SocketAddr) -> Self {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .expect("a free loopback port for the proxy");
        listener.set_nonblocking(true).expect("a listener that does not block");
        let addr = listener.local_addr().expect("the proxy's own address");
        let shared = Arc::new(Shared {
            upstream,
            plan: Mutex::new(Arc::new(|_: &RequestView| Fault::Pass)),
            policy: Mutex::default(),
            latency: Mutex::default(),
            profile: Mutex::default(),
            limiter: Mutex::default(),
            log: Mutex::default(),
            counters: Mutex::default(),
            connections: AtomicU64::new(0),
            in_flight: AtomicU64::new(0),
            refusing: AtomicBool::new(false),
            serves_copies: AtomicBool::new(false),
            copies: AtomicU64::new(0),
            cut: watch::Sender::new(0),
            release: watch::Sender::new(()),
            idle: Mutex::default(),
        });
        let (stop, stopped) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime for the proxy");
        let accepting = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("fault-proxy".into())
            .spawn(move || {
                runtime.block_on(async move {
                    tokio::select! {
                        _ = stopped => {}
                        () = accept(listener, accepting) => {}
                    }
                });
            })
            .expect("a thread for the proxy");
        Self { addr, shared, stop: Some(stop), thread: Some(thread) }
    }

    /// Starts a proxy in front of the store at `url`. Returns the proxy, and `url` rewritten to use
    /// it.
    ///
    /// # Panics
    /// Panics if the URL contains no loopback address.
    #[track_caller]
    pub fn in_front_of(url: &str) -> (Self, String) {
        let upstream = Self::upstream_of(url).expect("a store URL with a loopback endpoint in it");
        let proxy = Self::start(upstream);
        let through = proxy.rewrite(url);
        (proxy, through)
    }

    /// Returns the address that the proxy listens on.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Returns the address that the proxy forwards to.
    pub fn upstream(&self) -> SocketAddr {
        self.shared.upstream
    }

    /// Replaces every occurrence of the store's address in `url`, percent-encoded or not, with the
    /// proxy's address.
    ///
    /// # Panics
    /// Panics if the store's address isn't in the URL, because the test would then bypass the
    /// proxy.
    #[track_caller]
    pub fn rewrite(&self, url: &str) -> String {
        let upstream = self.shared.upstream;
        let mut out = String::with_capacity(url.len() + 8);
        let mut copied = 0;
        for found in addresses(url) {
            if found.addr.port() == upstream.port() {
                out.push_str(&url[copied..found.range.start]);
                out.push_str(&format!("{}{}{}", self.addr.ip(), found.colon, self.addr.port()));
                copied = found.range.end;
            }
        }
        assert!(copied > 0, "the store URL does not contain the proxied address {upstream}");
        out.push_str(&url[copied..]);
        out
    }

    /// Returns the first loopback address in a store URL (`127.0.0.1:port` or `localhost:port`,
    /// percent-encoded or not).
    pub fn upstream_of(url: &str) -> Option<SocketAddr> {
        addresses(url).first().map(|found| found.addr)
    }

    /// Sets the function that chooses the fault for every later request. It runs on the proxy's
    /// only thread, so it must not block.
    pub fn plan(&self, plan: impl Fn(&RequestView) -> Fault + Send + Sync + 'static) {
        *lock(&self.shared.plan) = Arc::new(plan);
    }

    /// Adds `time` to the latency of every later request. Half of it passes before the store acts.
    pub fn answer_after(&self, time: Duration) {
        *lock(&self.shared.latency) = time;
    }

    /// Starts throttling requests that exceed `limits`.
    ///
    /// The proxy identifies an object by the request's path, so clients must not use bulk deletes.
    pub fn limit(&self, limits: Limits) {
        self.configure(|profile| profile.limits = limits);
    }

    /// Starts imitating the dates, key rules and rate limits of `cloud`.
    pub fn imitate(&self, cloud: Cloud) {
        self.configure(|profile| *profile = cloud.profile());
    }

    /// Changes the profile that the proxy imitates. The plan's faults apply on top of it.
    pub fn configure(&self, change: impl FnOnce(&mut Profile)) {
        change(&mut lock(&self.shared.profile));
    }

    /// Starts denying requests that `policy` doesn't permit.
    pub fn enforce(&self, policy: &Policy) {
        *lock(&self.shared.policy) = Some(policy.clone());
    }

    /// Starts treating hedged copies like any other request: they go through the plan, and are
    /// counted and forwarded.
    pub fn serve_copies(&self) {
        self.shared.serves_copies.store(true, Ordering::SeqCst);
    }

    /// Returns the number of hedged copies that the library has sent since the proxy started.
    pub fn copies(&self) -> u64 {
        self.shared.copies.load(Ordering::SeqCst)
    }

    /// Resets the plan, so that every later request is forwarded.
    pub fn pass(&self) {
        self.plan(|_| Fault::Pass);
    }

    /// Injects `fault` into the `n`-th conditional write from now, counting from 1. Other requests
    /// pass through.
    ///
    /// # Panics
    /// Panics if `n` is 0.
    #[track_caller]
    pub fn on_put(&self, n: u64, fault: Fault) {
        assert!(n > 0, "conditional writes are counted from 1");
        let seen = AtomicU64::new(0);
        self.plan(move |request| {
            if request.is_conditional_put && seen.fetch_add(1, Ordering::SeqCst) + 1 == n {
                fault.clone()
            } else {
                Fault::Pass
            }
        });
    }

    /// Injects `fault` into every conditional write. Other requests pass through.
    pub fn on_all_puts(&self, fault: Fault) {
        self.plan(
            move |request| {
                if request.is_conditional_put { fault.clone() } else { Fault::Pass }
            },
        );
    }

    /// Injects `fault` into every GET and HEAD, including listings. Other requests pass through.
    pub fn on_gets(&self, fault: Fault) {
        self.plan(move |request| if request.is_get() { fault.clone() } else { Fault::Pass });
    }

    /// Injects one of `faults` into about `per_mille` of every thousand requests, of any kind.
    ///
    /// The same seed and the same sequence of requests produce the same faults.
    ///
    /// # Panics
    /// Panics if `faults` is empty.
    #[track_caller]
    pub fn random(&self, seed: u64, per_mille: u32, faults: &[Fault]) {
        assert!(!faults.is_empty(), "no faults to choose from");
        let faults = faults.to_vec();
        let seen = AtomicU64::new(0);
        self.plan(move |_| {
            let drawn = draw(seed, seen.fetch_add(1, Ordering::SeqCst));
            if drawn % 1000 < u64::from(per_mille) {
                faults[(drawn >> 32) as usize % faults.len()].clone()
            } else {
                Fault::Pass
            }
        });
    }

    /// Returns the last 100,000 requests, in the order that they finished. Each is logged just
    /// before its response is sent.
    pub fn log(&self) -> Vec<Entry> {
        lock(&self.shared.log).iter().cloned().collect()
    }

    /// Atomically returns and clears the log, so that a request finishing concurrently isn't lost.
    pub fn take_log(&self) -> Vec<Entry> {
        lock(&self.shared.log).drain(..).collect()
    }

    /// Clears the log, but not the counters.
    pub fn clear_log(&self) {
        lock(&self.shared.log).clear();
    }

    /// Returns the number of requests with this method since the proxy started.
    pub fn requests(&self, method: &str) -> u64 {
        lock(&self.shared.counters).by_method.get(method).copied().unwrap_or(0)
    }

    /// Returns the number of requests since the proxy started.
    pub fn total_requests(&self) -> u64 {
        lock(&self.shared.counters).requests
    }

    /// Returns the number of client connections accepted since the proxy started.
    pub fn connections(&self) -> u64 {
        self.shared.connections.load(Ordering::SeqCst)
    }

    /// Returns the number of unfinished requests, which aren't in the log yet. This includes writes
    /// delayed by [`Fault::DelayBefore`] whose client has disconnected.
    pub fn in_flight(&self) -> u64 {
        self.shared.in_flight.load(Ordering::SeqCst)
    }

    /// Returns the number of responses currently held by [`Fault::CommitThenHold`].
    pub fn held_responses(&self) -> usize {
        self.shared.release.receiver_count()
    }

    /// Sends all held responses to their clients.
    pub fn release_responses(&self) {
        self.shared.release.send_replace(());
    }

    /// Drops every client connection immediately. Requests that were already forwarded still reach
    /// the store.
    pub fn cut_all(&self) {
        self.shared.cut.send_modify(|cuts| *cuts += 1);
    }

    /// While `on`, resets new connections as soon as they're made. Turning this on also drops
    /// existing connections. Requests that were already forwarded still reach the store.
    pub fn refuse(&self, on: bool) {
        self.shared.refusing.store(on, Ordering::SeqCst);
        if on {
            self.cut_all();
        }
    }
}

impl Drop for FaultProxy {
    fn drop(&mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Returns a pseudo-random number that depends only on `seed` and `position`.
pub fn draw(seed: u64, position: u64) -> u64 {
    let mut z = seed.wrapping_add(position.wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15));
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

/// Formats `time` like a `Date` header, for use with [`Fault::AddResponseHeader`].
pub fn http_date(time: SystemTime) -> String {
    httpdate::fmt_http_date(time)
}

#[allow(clippy::disallowed_methods, reason = "the proxy runs in real time, outside the library")]
fn now() -> SystemTime {
    SystemTime::now()
}

#[allow(clippy::disallowed_methods, reason = "the proxy runs in real time, outside the library")]
async fn pause(time: Duration) {
    // Even a zero-length sleep takes up to a millisecond.
    if !time.is_zero() {
        tokio::time::sleep(time).await;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A loopback address in a URL.
struct FoundAddress {
    range: Range<usize>,
    addr: SocketAddr,
    /// The colon before the port, in whichever percent-encoding the URL uses.
    colon: &'static str,
}

fn addresses(url: &str) -> Vec<FoundAddress> {
    let mut found: Vec<FoundAddress> = Vec::new();
    for host in ["127.0.0.1", "localhost"] {
        for (start, _) in url.match_indices(host) {
            let rest = &url[start + host.len()..];
            let colon = [":", "%3A", "%3a", "%253A", "%253a"].into_iter();
            let Some(colon) = colon.into_iter().find(|colon| rest.starts_with(colon)) else {
                continue;
            };
            let digits = rest[colon.len()..].bytes().take_while(u8::is_ascii_digit).count();
            let port = &rest[colon.len()..colon.len() + digits];
            if let Ok(port) = port.parse() {
                let range = start..start + host.len() + colon.len() + digits;
                let addr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port);
                found.push(FoundAddress { range, addr, colon });
            }
        }
    }
    found.sort_by_key(|address| address.range.start);
    found
}

async fn accept(listener: std::net::TcpListener, shared: Arc<Shared>) {
    let listener = TcpListener::from_std(listener).expect("the proxy's listener in its runtime");
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Either the process is out of file descriptors, or the client has already
            // disconnected.
            pause(Duration::from_millis(5)).await;
            continue;
        };
        if shared.refusing.load(Ordering::SeqCst) {
            let _ = stream.set_zero_linger();
            continue;
        }
        shared.connections.fetch_add(1, Ordering::SeqCst);
        let _ = stream.set_nodelay(true);
        let cut = shared.cut.subscribe();
        tokio::spawn(serve_connection(BufReader::new(stream), Arc::clone(&shared), cut));
    }
}

/// Serves one client connection until either side closes it.
async fn serve_connection(
    mut client: BufReader<TcpStream>,
    shared: Arc<Shared>,
    mut cut: watch::Receiver<u64>,
) {
    loop {
        let request = tokio::select! {
            biased;
            _ = cut.changed() => return,
            request = read_request(&mut client) => request,
        };
        let request = match request {
            Ok(Some(request)) => request,
            Ok(None) => return,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                let response = synthetic_response(400, None, "").bytes("GET");
                let _ = client.get_mut().write_all(&response).await;
                return;
            }
            Err(_) => return,
        };
        if request.target == COUNTS_PATH {
            let _ = client.get_mut().write_all(&shared.counts_response().bytes("GET")).await;
            return;
        }
        if header(&request.headers, HEDGE_HEADER).is_some() {
            shared.copies.fetch_add(1, Ordering::SeqCst);
            if !shared.serves_copies.load(Ordering::SeqCst) {
                // A 400 tells the library that the copy definitely had no effect.
                let mut response = synthetic_response(400, None, "");
                // Omit our `Date`, which could contradict the dates that the plan puts on other
                // responses.
                response.headers.retain(|(name, _)| name != "Date");
                let response = response.bytes(&request.method);
                if client.get_mut().write_all(&response).await.is_err() {
                    return;
                }
                continue;
            }
        }
        let last = request.closes_connection();
        let in_flight_guard = InFlight::new(&shared);
        let view = shared.view(&request);
        let fault = if shared.refusing.load(Ordering::SeqCst) {
            None
        } else {
            let plan = Arc::clone(&lock(&shared.plan));
            Some(plan(&view))
        };
        let task = tokio::spawn({
            let shared = Arc::clone(&shared);
            async move {
                let _in_flight_guard = in_flight_guard;
                let one_way = *lock(&shared.latency) / 2;
                pause(one_way).await;
                let reply = shared.serve(request, &view, fault).await;
                pause(one_way).await;
                reply
            }
        });
        let reply = tokio::select! {
            biased;
            _ = cut.changed() => return,
            reply = task => reply,
        };
        match reply {
            Ok(Reply::Whole(bytes)) => {
                if client.get_mut().write_all(&bytes).await.is_err() || last {
                    return;
                }
            }
            Ok(Reply::Part(bytes)) => {
                let _ = client.get_mut().write_all(&bytes).await;
                return;
            }
            Ok(Reply::HalfClose) => {
                let _ = client.get_mut().shutdown().await;
                let mut discarded = tokio::io::sink();
                tokio::select! {
                    _ = cut.changed() => {}
                    _ = tokio::io::copy(&mut client, &mut discarded) => {}
                }
                return;
            }
            Ok(Reply::Reset) => {
                let _ = client.get_mut().set_zero_linger();
                return;
            }
            Ok(Reply::Close) | Err(_) => return,
        }
    }
}

/// A guard that counts a request as in flight until it's dropped.
struct InFlight(Arc<Shared>);

impl InFlight {
    fn new(shared: &Arc<Shared>) -> Self {
        shared.in_flight.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(shared))
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::SeqCst);
    }
}

/// How to reply to the client.
enum Reply {
    /// Sends these bytes and keeps the connection open.
    Whole(Vec<u8>),
    /// Sends these bytes and closes the connection.
    Part(Vec<u8>),
    /// Closes the connection.
    Close,
    /// Sends nothing more, but keeps reading.
    HalfClose,
    /// Resets the connection.
    Reset,
}

impl Shared {
    fn view(&self, request: &Request) -> RequestView {
        let (path, query) = request.target.split_once('?').unwrap_or((&request.target, ""));
        let mut view = RequestView {
            method: request.method.clone(),
            path: percent_decode_str(path).decode_utf8_lossy().into_owned(),
            query: query.to_owned(),
            headers: request.headers.clone(),
            is_conditional_put: false,
            seq: 0,
            put_seq: 0,
        };
        view.is_conditional_put = view.is_put() && request.is_conditional();
        let mut counters = lock(&self.counters);
        counters.requests += 1;
        view.seq = counters.requests;
        *counters.by_method.entry(view.method.clone()).or_default() += 1;
        if view.is_put() {
            // Uploads to Google's JSON API put the object's name in the query.
            let name = query.split('&').find(|pair| pair.starts_with("name=")).unwrap_or("");
            let count = counters.puts.entry(format!("{path}?{name}")).or_default();
            *count += 1;
            view.put_seq = *count;
        }
        view
    }

    fn record(
        &self,
        view: &RequestView,
        fault: &'static str,
        status: Option<u16>,
        up: Option<u16>,
    ) {
        if let Some(status) = status {
            *lock(&self.counters).responses.entry((view.method.clone(), status)).or_default() += 1;
        }
        let mut log = lock(&self.log);
        if log.len() >= LOG_LIMIT {
            log.pop_front();
        }
        log.push_back(Entry {
            method: view.method.clone(),
            path: view.path.clone(),
            status,
            upstream: up,
            fault,
            conditional: view.is_conditional_put,
        });
    }

    fn counts_response(&self) -> Response {
        let counters = lock(&self.counters);
        let fields = counters.responses.iter();
        let fields =
            fields.map(|((method, status), count)| format!(r#""{method} {status}":{count}"#));
        let body = format!("{{{}}}", fields.collect::<Vec<_>>().join(","));
        Response { body: body.into_bytes(), ..synthetic_response(200, None, "") }
    }

    async fn serve(&self, mut request: Request, view: &RequestView, fault: Option<Fault>) -> Reply {
        let Some(fault) = fault else {
            self.record(view, "Refused", None, None);
            return Reply::Reset;
        };
        let name = fault.name();
        match fault {
            Fault::Status(status) => {
                self.record(view, name, Some(status), None);
                return Reply::Whole(
                    synthetic_response(status, None, &view.path).bytes(&view.method),
                );
            }
            Fault::Code(status, code) => {
                self.record(view, name, Some(status), None);
                return Reply::Whole(coded_response(status, code).bytes(&view.method));
            }
            Fault::NoRoute => {
                self.record(view, name, Some(404), None);
                return Reply::Whole(no_route().bytes(&view.method));
            }
            Fault::Page(status) => {
                self.record(view, name, Some(status), None);
                return Reply::Whole(page(status).bytes(&view.method));
            }
            Fault::Xml(body) => {
                self.record(view, name, Some(200), None);
                let response = Response { body: body.into(), ..synthetic_response(200, None, "") };
                return Reply::Whole(response.bytes(&view.method));
            }
            Fault::CloseBefore => {
                self.record(view, name, None, None);
                return Reply::Close;
            }
            Fault::ResetBefore => {
                self.record(view, name, None, None);
                return Reply::Reset;
            }
            Fault::DelayBefore(time) => pause(time).await,
            Fault::StripPreconditions => request.strip_preconditions(),
            Fault::Twice => {
                let _ = self.forward(&request, view).await;
            }
            _ => {}
        }
        let Ok(mut response) = self.forward(&request, view).await else {
            // The store is unreachable or closed its connection, so close the client's connection
            // too.
            self.record(view, name, None, None);
            return Reply::Close;
        };
        let upstream = response.status;
        let method = view.method.as_str();
        let (sent, reply) = match fault {
            Fault::CommitThenStatus(status) => {
                let date = header(&response.headers, "date").map(str::to_owned);
                (
                    Some(status),
                    Reply::Whole(synthetic_response(status, date, &view.path).bytes(method)),
                )
            }
            Fault::CommitThenCode(status, code) => {
                (Some(status), Reply::Whole(coded_response(status, code).bytes(method)))
            }
            Fault::CommitThenClose => (None, Reply::Close),
            Fault::CommitThenReset => (None, Reply::Reset),
            Fault::CommitThenHalfClose => (None, Reply::HalfClose),
            Fault::CommitThenHalfHead => (None, Reply::Part(response.half_head(method))),
            Fault::CommitThenHalfBody => match response.half_body(method) {
                Some(bytes) => (Some(upstream), Reply::Part(bytes)),
                None => (None, Reply::Part(response.half_head(method))),
            },
            Fault::CommitThenDelay(time) => {
                pause(time).await;
                (Some(upstream), Reply::Whole(response.bytes(method)))
            }
            Fault::CommitThenHold => {
                let _ = self.release.subscribe().changed().await;
                (Some(upstream), Reply::Whole(response.bytes(method)))
            }
            Fault::StripResponseHeader(unwanted) => {
                response.headers.retain(|(name, _)| !name.eq_ignore_ascii_case(unwanted));
                (Some(upstream), Reply::Whole(response.bytes(method)))
            }
            Fault::AddResponseHeader(added, value) => {
                response.headers.retain(|(name, _)| !name.eq_ignore_ascii_case(added));
                response.headers.push((added.to_owned(), value));
                (Some(upstream), Reply::Whole(response.bytes(method)))
            }
            Fault::StoreTime(time) => {
                let is_probe = view.path.contains(".leaselock/time-");
                for (name, value) in &mut response.headers {
                    let is_stamp = is_probe && name.eq_ignore_ascii_case("last-modified");
                    if is_stamp || name.eq_ignore_ascii_case("date") {
                        *value = http_date(time);
                    }
                }
                (Some(upstream), Reply::Whole(response.bytes(method)))
            }
            _ => (Some(upstream), Reply::Whole(response.bytes(method))),
        };
        self.record(view, name, sent, Some(upstream));
        reply
    }

    /// Forwards the request, and returns the response that a store with our profile would give.
    async fn forward(&self, request: &Request, view: &RequestView) -> io::Result<Response> {
        let Profile { limits, dates, keys, .. } = *lock(&self.profile);
        let mut request = request.clone();
        let mut refusal = None;
        if let Some(keys) = keys {
            refusal = imitation::refuse_key(keys, &request);
            imitation::change_key(keys, &mut request)?;
        }

        let mut response = match refusal {
            Some(refusal) => refusal,
            None => self.ask_within(limits, &request).await?,
        };

        if let Some(dates) = dates {
            let share_of_lag = (draw(0, view.seq) % 1000) as f64 / 1000.0;
            imitation::change_dates(dates, &request, &mut response, share_of_lag);
        }
        Ok(response)
    }

    /// Returns the store's response, unless the request is throttled.
    async fn ask_within(&self, limits: Limits, request: &Request) -> io::Result<Response> {
        let now = SystemClock.now().boot;
        let object = request.target.split('?').next().unwrap_or_default();
        let is_write = matches!(request.method.as_str(), "PUT" | "DELETE");
        let is_admitted = if is_write {
            lock(&self.limiter).admit_write(&limits, object, now)
        } else {
            lock(&self.limiter).admit_read(&limits, now)
        };
        if !is_admitted {
            return Ok(imitation::throttle(limits.status, request));
        }

        let response = self.ask_store_if_permitted(request).await?;
        if is_write && response.status >= 300 {
            lock(&self.limiter).on_unchanged(&limits, object);
        }
        Ok(response)
    }

    async fn ask_store_if_permitted(&self, request: &Request) -> io::Result<Response> {
        let policy = lock(&self.policy).clone();
        let Some(policy) = policy else { return self.ask_store(request).await };

        let Request { method, target, headers, body, .. } = request;
        let asked = HttpRequest { method, target, headers, body };
        if policy.permits_http(asked) {
            let response = self.ask_store(request).await?;
            if response.status != 404 || policy.permits_http_miss(asked) {
                return Ok(response);
            }
        }
        Ok(coded_response(403, policy.denial_code()))
    }

    /// Sends the request to the store and reads the whole response.
    async fn ask_store(&self, request: &Request) -> io::Result<Response> {
        let bytes = request.bytes();
        if let Some(stream) = self.idle_connection() {
            match self.exchange(stream, request, &bytes).await {
                // The store closed the idle connection just as we used it. Only reads are safe to
                // retry.
                Err(_) if matches!(request.method.as_str(), "GET" | "HEAD") => {}
                result => return result,
            }
        }
        let stream = TcpStream::connect(self.upstream).await?;
        let _ = stream.set_nodelay(true);
        self.exchange(stream, request, &bytes).await
    }

    async fn exchange(
        &self,
        stream: TcpStream,
        request: &Request,
        bytes: &[u8],
    ) -> io::Result<Response> {
        let mut store = BufReader::new(stream);
        store.get_mut().write_all(bytes).await?;
        let (response, reusable) = read_response(&mut store, &request.method).await?;
        if reusable && store.buffer().is_empty() {
            lock(&self.idle).push((store.into_inner(), now()));
        }
        Ok(response)
    }

    fn idle_connection(&self) -> Option<TcpStream> {
        let mut idle = lock(&self.idle);
        while let Some((stream, since)) = idle.pop() {
            let fresh = now().duration_since(since).is_ok_and(|age| age < IDLE_LIMIT);
            // If a read would block, the store hasn't closed the connection.
            let open = stream
                .try_read(&mut [0; 1])
                .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
            if fresh && open {
                return Some(stream);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;
    use crate::proxy::http::{Headers, has_body, read_head};
    use crate::timing::BEYOND_STALL;

    /// A minimal store that supports S3's preconditions.
    #[derive(Default)]
    struct Upstream {
        objects: Mutex<HashMap<String, (u64, Vec<u8>)>>,
        /// The method, target and headers of each request received.
        seen: Mutex<Vec<(String, String, Headers)>>,
        connections: AtomicU64,
    }

    impl Upstream {
        async fn start() -> (Arc<Self>, SocketAddr) {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let addr = listener.local_addr().expect("an address");
            let this = Arc::new(Self::default());
            let serving = Arc::clone(&this);
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    serving.connections.fetch_add(1, Ordering::SeqCst);
                    let this = Arc::clone(&serving);
                    tokio::spawn(async move {
                        let mut client = BufReader::new(stream);
                        while let Ok(Some(request)) = read_request(&mut client).await {
                            let close = request.target.starts_with("/until-close");
                            let answer = this.answer(request);
                            if client.get_mut().write_all(&answer).await.is_err() || close {
                                return;
                            }
                        }
                    });
                }
            });
            (this, addr)
        }

        fn answer(&self, request: Request) -> Vec<u8> {
            let (method, target) = (request.method.clone(), request.target.clone());
            lock(&self.seen).push((method.clone(), target.clone(), request.headers.clone()));
            if target == "/chunked" {
                return b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nETag: \"c\"\r\n\r\n\
                         3\r\nabc\r\n4;x=y\r\ndefg\r\n0\r\nX-Trailer: 1\r\n\r\n"
                    .to_vec();
            }
            if target == "/until-close" {
                return b"HTTP/1.1 200 OK\r\n\r\nto the end".to_vec();
            }
            let mut objects = lock(&self.objects);
            let found = objects.get(&target).cloned();
            let condition = |name| header(&request.headers, name).map(str::to_owned);
            let tag = found.as_ref().map(|(version, _)| format!("\"{version}\""));
            let (status, tag, body) = match method.as_str() {
                "PUT" => {
                    let none = condition("if-none-match").is_none_or(|_| found.is_none());
                    let same = condition("if-match").is_none_or(|want| Some(want) == tag);
                    if none && same {
                        let version = found.map_or(0, |(version, _)| version) + 1;
                        objects.insert(target, (version, request.body));
                        (200, Some(format!("\"{version}\"")), Vec::new())
                    } else {
                        (412, None, b"<Error/>".to_vec())
                    }
                }
                "DELETE" => {
                    objects.remove(&target);
                    (204, None, Vec::new())
                }
                _ => match found {
                    Some(_) if condition("if-none-match") == tag => (304, tag, Vec::new()),
                    Some((_, body)) => (200, tag, body),
                    None => (404, None, b"<Error/>".to_vec()),
                },
            };
            let mut out = format!("HTTP/1.1 {status} X\r\nDate: {}\r\n", http_date(now()));
            if let Some(tag) = tag {
                out.push_str(&format!("ETag: {tag}\r\n"));
            }
            if status != 304 && status != 204 {
                out.push_str(&format!("Content-Length: {}\r\n", body.len()));
            }
            out.push_str("\r\n");
            let mut out = out.into_bytes();
            if has_body(&method, status) {
                out.extend(body);
            }
            out
        }

        fn body(&self, target: &str) -> Option<Vec<u8>> {
            lock(&self.objects).get(target).map(|(_, body)| body.clone())
        }

        fn version(&self, target: &str) -> u64 {
            lock(&self.objects).get(target).map_or(0, |(version, _)| *version)
        }
    }

    /// A client with a single connection.
    struct Client(BufReader<TcpStream>);

    impl Client {
        async fn new(proxy: &FaultProxy) -> Self {
            Self(BufReader::new(TcpStream::connect(proxy.addr()).await.expect("the proxy")))
        }

        async fn send(&mut self, head: &str, body: &str) -> io::Result<Response> {
            let (line, headers) = head.split_once('\n').unwrap_or((head, ""));
            let method = line.split(' ').next().expect("a method");
            let mut text = format!("{line} HTTP/1.1\r\nHost: locks.example:1\r\n");
            for header in headers.lines() {
                text.push_str(&format!("{header}\r\n"));
            }
            if method == "PUT" {
                text.push_str(&format!("Content-Length: {}\r\n", body.len()));
            }
            let body = if method == "PUT" { body } else { "" };
            text.push_str(&format!("\r\n{body}"));
            self.0.get_mut().write_all(text.as_bytes()).await?;
            read_response(&mut self.0, method).await.map(|(response, _)| response)
        }

        async fn status(&mut self, head: &str, body: &str) -> u16 {
            self.send(head, body).await.expect("a response").status
        }
    }

    const CREATE: &str = "PUT /locks/a?x=1\nIf-None-Match: *";

    fn fails_with<T>(result: io::Result<T>, kind: io::ErrorKind) {
        let error = result.err().expect("a failure");
        assert_eq!(error.kind(), kind, "{error}");
    }

    async fn eventually(what: &str, is: impl Fn() -> bool) {
        for _ in 0..500 {
            if is() {
                return;
            }
            pause(Duration::from_millis(10)).await;
        }
        panic!("{what}: not within five seconds");
    }

    #[tokio::test]
    async fn requests_and_responses_pass_unchanged() {
        let (store, addr) = Upstream::start().await;
        let proxy = FaultProxy::start(addr);
        let mut client = Client::new(&proxy).await;
        let put = client.send(CREATE, "hello").await.expect("a response");
        assert_eq!((put.status, header(&put.headers, "etag")), (200, Some("\"1\"")));
        assert_eq!(client.status(CREATE, "again").await, 412);
        let get = client.send("GET /locks/a?x=1", "").await.expect("a response");
        assert_eq!((get.status, &*get.body), (200, &b"hello"[..]));
        let head = client.send("HEAD /locks/a?x=1", "").await.expect("a response");
        assert_eq!((head.status, header(&head.headers, "content-length")), (200, Some("5")));
        let same = "GET /locks/a?x=1\nIf-None-Match: \"1\"";
        assert_eq!(client.status(same, "").await, 304);
        assert_eq!(client.status("DELETE /locks/a?x=1", "").await, 204);
        let chunked = client.send("GET /chunked", "").await.expect("a response");
        assert_eq!((chunked.status, &*chunked.body), (200, &b"abcdefg"[..]));
        assert_eq!(header(&chunked.headers, "etag"), Some("\"c\""));
        let to_end = client.send("GET /until-close", "").await.expect("a response");
        assert_eq!(&*to_end.body, b"to the end");
        assert_eq!(client.status("GET /none", "").await, 404);

        let (_, target, headers) = lock(&store.seen)[0].clone();
        assert_eq!(target, "/locks/a?x=1");
        assert_eq!(header(&headers, "host"), Some("locks.example:1"));
        assert_eq!(proxy.connections(), 1);
        assert_eq!(
            store.connections.load(Ordering::SeqCst),
            2,
            "reused until the store closed one"
        );
        assert_eq!((proxy.requests("PUT"), proxy.requests("GET")), (2, 5));
        assert_eq!((proxy.total_requests(), proxy.in_flight()), (9, 0));
        let log = proxy.log();
        assert_eq!(log.len(), 9);
        let first = Entry {
            method: "PUT".into(),
            path: "/locks/a".into(),
            status: Some(200),
            upstream: Some(200),
            fault: "Pass",
            conditional: true,
        };
        assert_eq!(log[0], first);
        proxy.clear_log();
        assert!(proxy.log().is_empty());
    }

    #[tokio::test]
    async fn chunked_request_with_expectation_is_forwarded() {
        let (store, addr) = Upstream::start().await;
        let proxy = FaultProxy::start(addr);
        let mut client = Client::new(&proxy).await;
        let text = "PUT /c HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\
                    Expect: 100-continue\r\n\r\n5\r\nhello\r\n6\r\n world\r\n0\r\n\r\n";
        client.0.get_mut().write_all(text.as_bytes()).await.expect("sent");
        let head = read_head(&mut client.0).await.expect("a head");
        assert_eq!(head, b"HTTP/1.1 100 Continue\r\n\r\n");
        let (response, _) = read_response(&mut client.0, "PUT").await.expect("a response");
        assert_eq!(response.status, 200);
        assert_eq!(store.body("/c").as_deref(), Some(&b"hello world"[..]));
        client.0.get_mut().write_all(b"nonsense\r\n\r\n").await.expect("sent");
        let (response, _) = read_response(&mut client.0, "GET").await.expect("a response");
        assert_eq!(response.status, 400);
    }

    #[tokio::test]
    async fn commit_faults_fail_after_the_write() {
        use io::ErrorKind::{ConnectionReset, UnexpectedEof};
        let (store, addr) = Upstream::start().await;
        let proxy = FaultProxy::start(addr);
        let mut version = 0;
        for (fault, kind) in [
            (Fault::CommitThenClose, UnexpectedEof),
            (Fault::CommitThenHalfClose, UnexpectedEof),
            (Fault::CommitThenReset, ConnectionReset),
            (Fault::CommitThenHalfBody, UnexpectedEof),
            (Fault::CommitThenHalfHead, UnexpectedEof),
        ] {
            proxy.on_put(2, fault.clone());
            let mut client = Client::new(&proxy).await;
            let put = |v: u64| format!("PUT /k\nIf-Match: \"{v}\"");
            if version == 0 {
                assert_eq!(client.status("PUT /k", "0").await, 200);
                version = 1;
            }
            assert_eq!(client.status(&put(version), "1").await, 200);
            fails_with(client.send(&put(version + 1), "2").await, kind);
            version += 2;
            assert_eq!(store.version("/k"), version, "{fault:?} came after the write");
            let mut client = Client::new(&proxy).await;
            assert_eq!(client.status(&put(version), "3").await, 200, "passes again");
            version += 1;
            let log = proxy.log();
            let entry = log.iter().find(|entry| entry.fault == fault.name());
            assert_eq!(entry.expect("an entry").upstream, Some(200));
        }
        proxy.on_put(1, Fault::CommitThenStatus(500));
        let mut client = Client::new(&proxy).await;
        let answer = client.send(CREATE, "x").await.expect("a response");
        assert_eq!(answer.status, 500);
        assert!(String::from_utf8_lossy(&answer.body).contains("<Code>InternalError</Code>"));
        assert!(header(&answer.headers, "date").is_some());
        assert_eq!(client.status(CREATE, "x").await, 412, "the first one was written");

        // A response without a body is cut off in its head.
        proxy.on_gets(Fault::CommitThenHalfBody);
        let mut client = Client::new(&proxy).await;
        let same = "GET /locks/a?x=1\nIf-None-Match: \"1\"";
        fails_with(client.send(same, "").await, UnexpectedEof);

        proxy.on_all_puts(Fault::CommitThenDelay(Duration::from_millis(80)));
        let mut client = Client::new(&proxy).await;
        let began = now();
        assert_eq!(client.status(CREATE, "x").await, 412);
        assert!(began.elapsed().expect("time passes") >= Duration::from_millis(80));
    }

    #[tokio::test]
    async fn other_faults_fail_without_forwarding() {
        use io::ErrorKind::{ConnectionReset, UnexpectedEof};
        let (store, addr) = Upstream::start().await;
        let proxy = FaultProxy::start(addr);
        proxy.on_all_puts(Fault::Status(409));
        let mut client = Client::new(&proxy).await;
        let answer = client.send(CREATE, "x").await.expect("a response");
        assert_eq!(answer.status, 409);
        assert!(String::from_utf8_lossy(&answer.body).contains("ConditionalRequestConflict"));
        assert_eq!(client.status("PUT /free", "x").await, 200, "has no condition");
        proxy.on_gets(Fault::Status(503));
        assert_eq!(client.status("GET /free", "").await, 503);
        assert_eq!(client.status("HEAD /free", "").await, 503);
        proxy.on_put(1, Fault::CloseBefore);
        fails_with(client.send(CREATE, "x").await, UnexpectedEof);
        proxy.on_put(1, Fault::ResetBefore);
        let mut client = Client::new(&proxy).await;
        fails_with(client.send(CREATE, "x").await, ConnectionReset);
        assert_eq!(store.version("/locks/a?x=1"), 0);
        assert_eq!(lock(&store.seen).len(), 1);
        let none = proxy.log().iter().filter(|entry| entry.upstream.is_none()).count();
        assert_eq!(none, 5);
    }

    #[tokio::test]
    async fn delayed_write_is_applied_after_its_client_disconnects() {
        let (store, addr) = Upstream::start().await;
        let proxy = FaultProxy::start(addr);
        proxy.on_put(1, Fault::DelayBefore(BEYOND_STALL));
        let mut client = Client::new(&proxy).await;
        let text = "PUT /late HTTP/1.1\r\nIf-None-Match: *\r\nContent-Length: 1\r\n\r\nx";
        client.0.get_mut().write_all(text.as_bytes()).await.expect("sent");
        eventually("the request arrives", || proxy.in_flight() == 1).await;
        drop(client);
        proxy.cut_all();
        assert_eq!(store.version("/late"), 0);
        eventually("the write is applied", || store.version("/late") == 1).await;
        eventually("the request is over", || proxy.in_flight() == 0).await;
        assert_eq!(proxy.log()[0].fault, "DelayBefore");
    }

    #[tokio::test]
    async fn strip_add_and_twice_change_requests_or_responses() {
        let (store, addr) = Upstream::start().await;
        let proxy = FaultProxy::start(addr);
        let mut client = Client::new(&proxy).await;
        proxy.on_put(1, Fault::Twice);
        assert_eq!(client.status(CREATE, "1").await, 412, "the second of two");
        assert_eq!(store.version("/locks/a?x=1"), 1);
        proxy.on_all_puts(Fault::StripPreconditions);
        assert_eq!(client.status(CREATE, "2").await, 200, "the condition is gone");
        let json = "POST /upload?name=a&ifGenerationMatch=0&b=c";
        client.send(json, "").await.expect("a response");
        let (_, target, _) = lock(&store.seen).last().expect("a request").clone();
        assert_eq!(target, "/upload?name=a&b=c");

        proxy.on_gets(Fault::StripResponseHeader("etag"));
        let answer = client.send("GET /locks/a?x=1", "").await.expect("a response");
        assert!(header(&answer.headers, "etag").is_none());
        assert!(header(&answer.headers, "date").is_some());
        let past = http_date(SystemTime::UNIX_EPOCH + Duration::from_secs(784_111_777));
        assert_eq!(past, "Sun, 06 Nov 1994 08:49:37 GMT");
        proxy.on_gets(Fault::AddResponseHeader("date", past.clone()));
        let answer = client.send("GET /locks/a?x=1", "").await.expect("a response");
        let dates: Vec<_> =
            answer.headers.iter().filter(|(name, _)| name.eq_ignore_ascii_case("date")).collect();
        assert_eq!(dates, [&("date".to_owned(), past)]);
    }

    #[tokio::test]
    async fn store_gets_latency_and_limits_and_other_processes_get_the_counts() {
        let (store, addr) = Upstream::start().await;
        let proxy = FaultProxy::start(addr);
        let latency = Duration::from_millis(20);
        proxy.answer_after(latency);
        proxy.limit(Limits { write_interval: Duration::from_secs(3600), ..Limits::S3 });
        let mut client = Client::new(&proxy).await;

        let began = now();
        let update = "PUT /locks/a?x=1";
        for (head, status) in [(CREATE, 200), (CREATE, 412), (update, 200), (update, 503)] {
            assert_eq!(client.status(head, "x").await, status);
        }

        assert!(began.elapsed().expect("time passes") >= 4 * latency);
        assert_eq!(store.version("/locks/a?x=1"), 2);
        assert_eq!(client.status("PUT /locks/b", "x").await, 200);
        let counts = client.send("GET /fault-proxy/requests", "").await.expect("a response");
        assert_eq!(counts.body, br#"{"PUT 200":3,"PUT 412":1,"PUT 503":1}"#);
    }

    #[tokio::test]
    async fn s3_dates_an_error_up_to_two_seconds_before_the_success_that_preceded_it() {
        let (_store, addr) = Upstream::start().await;
        let proxy = FaultProxy::start(addr);
        proxy.imitate(Cloud::S3);
        let mut client = Client::new(&proxy).await;
        assert_eq!(client.status(CREATE, "x").await, 200);
        let mut date_of = async |head| {
            let response = client.send(head, "").await.expect("a response");
            httpdate::parse_http_date(header(&response.headers, "date").unwrap()).unwrap()
        };

        // The gap is 1 or 2 s depending on the current fraction of a second, so loop until we see
        // both.
        let (began, mut gaps) = (now(), std::collections::BTreeSet::new());
        while !(gaps.contains(&1) && gaps.contains(&2)) {
            assert!(began.elapsed().unwrap() < 6 * BEYOND_STALL, "{gaps:?}");
            let success = date_of("GET /locks/a?x=1").await;
            let error = date_of("GET /locks/missing").await;
            gaps.insert(success.duration_since(error).unwrap_or_default().as_secs());
        }
        assert_eq!(gaps.last(), Some(&2));
    }

    #[tokio::test]
    async fn plan_sees_numbered_requests() {
        let (_store, addr) = Upstream::start().await;
        let proxy = FaultProxy::start(addr);
        let seen = Arc::new(Mutex::new(Vec::new()));
        let plan = Arc::clone(&seen);
        proxy.plan(move |request| {
            let numbers = (request.seq, request.put_seq, request.is_conditional_put);
            lock(&plan).push((request.path.clone(), request.query.clone(), numbers));
            assert_eq!(request.header("HOST"), Some("locks.example:1"));
            Fault::Pass
        });
        let mut client = Client::new(&proxy).await;
        for head in [CREATE, "GET /locks/a", "PUT /b", CREATE] {
            client.send(head, "x").await.expect("a response");
        }
        let of = |path: &str, query: &str, numbers| (path.to_owned(), query.to_owned(), numbers);
        let expected = [
            of("/locks/a", "x=1", (1, 1, true)),
            of("/locks/a", "", (2, 0, false)),
            of("/b", "", (3, 1, false)),
            of("/locks/a", "x=1", (4, 2, true)),
        ];
        assert_eq!(*lock(&seen), expected);
    }

    #[tokio::test]
    async fn random_faults_repeat_with_the_same_seed() {
        let (_store, addr) = Upstream::start().await;
        let mut rounds = Vec::new();
        for seed in [7, 7, 8] {
            let proxy = FaultProxy::start(addr);
            proxy.random(seed, 300, &[Fault::Status(500), Fault::Status(503)]);
            let mut client = Client::new(&proxy).await;
            let mut round = Vec::new();
            for _ in 0..200 {
                round.push(client.status("GET /none", "").await);
            }
            rounds.push(round);
        }
        assert_eq!(rounds[0], rounds[1]);
        assert_ne!(rounds[0], rounds[2]);
        let passed = rounds[0].iter().filter(|status| **status == 404).count();
        assert!((110..=170).contains(&passed), "{passed} of 200 passed");
        assert!(rounds[0].contains(&500) && rounds[0].contains(&503));
    }

    #[tokio::test]
    async fn cut_and_refused_connections_fail() {
        let (store, addr) = Upstream::start().await;
        let proxy = FaultProxy::start(addr);
        let mut client = Client::new(&proxy).await;
        assert_eq!(client.status("GET /none", "").await, 404);
        proxy.cut_all();
        assert!(client.send("GET /none", "").await.is_err());
        let mut client = Client::new(&proxy).await;
        assert_eq!(client.status("GET /none", "").await, 404);

        proxy.refuse(true);
        assert!(client.send("GET /none", "").await.is_err());
        // The reset can arrive before `connect` returns.
        if let Ok(stream) = TcpStream::connect(proxy.addr()).await {
            let mut refused = Client(BufReader::new(stream));
            assert!(refused.send("GET /none", "").await.is_err());
        }
        assert_eq!((proxy.connections(), lock(&store.seen).len()), (2, 2));
        proxy.refuse(false);
        let mut client = Client::new(&proxy).await;
        assert_eq!(client.status("GET /none", "").await, 404);

        let gone = proxy.addr();
        drop(proxy);
        assert!(client.send("GET /none", "").await.is_err());
        assert!(TcpStream::connect(gone).await.is_err());
    }

    #[tokio::test]
    async fn unreachable_store_closes_the_connection() {
        // The socket reserves the port but doesn't listen on it.
        let unused = TcpSocket::new_v4().expect("a socket");
        unused.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let addr = unused.local_addr().expect("an address");
        let proxy = FaultProxy::start(addr);
        let mut client = Client::new(&proxy).await;
        fails_with(client.send("GET /none", "").await, io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn concurrent_clients_reuse_connections() {
        let (store, addr) = Upstream::start().await;
        let proxy = Arc::new(FaultProxy::start(addr));
        let tasks: Vec<_> = (0..16)
            .map(|task| {
                let proxy = Arc::clone(&proxy);
                tokio::spawn(async move {
                    let mut client = Client::new(&proxy).await;
                    for _ in 0..50 {
                        assert_eq!(client.status(&format!("PUT /{task}"), "x").await, 200);
                    }
                })
            })
            .collect();
        for task in tasks {
            task.await.expect("no panic");
        }
        assert_eq!((0..16).map(|task| store.version(&format!("/{task}"))).sum::<u64>(), 800);
        assert!(store.connections.load(Ordering::SeqCst) <= 32, "connections are reused");
    }

    #[test]
    fn rewritten_urls_contain_only_the_proxy() {
        for (url, port) in [
            ("s3://locks/t?aws_endpoint=http://127.0.0.1:4566&aws_region=us-east-1", 4566),
            ("s3://locks?aws_endpoint=http%3a%2f%2flocalhost%3a4566", 4566),
            ("az://locks?azure_storage_endpoint=http%3A%2F%2F127.0.0.1%3A10000%2Fdev", 10_000),
            (
                "gs://locks?google_service_account_key=%7B%22gcs_base_url%22%3A%22http%3A%2F%2F\
                 127.0.0.1%3A4443%22%2C%22disable_oauth%22%3Atrue%7D",
                4443,
            ),
        ] {
            let upstream = FaultProxy::upstream_of(url).expect("an address");
            assert_eq!(upstream, SocketAddr::from(([127, 0, 0, 1], port)), "{url}");
            let (proxy, through) = FaultProxy::in_front_of(url);
            assert_eq!(proxy.upstream(), upstream);
            assert_eq!(FaultProxy::upstream_of(&through), Some(proxy.addr()), "{through}");
            assert!(!through.contains(&port.to_string()), "{through}");
            let back = through
                .replace(&proxy.addr().port().to_string(), &port.to_string())
                .replace("127.0.0.1", "localhost");
            assert_eq!(back, url.replace("127.0.0.1", "localhost"));
        }
        assert_eq!(FaultProxy::upstream_of("memory:///"), None);
        assert_eq!(FaultProxy::upstream_of("s3://locks?aws_endpoint=http://127.0.0.1/"), None);
    }

    #[test]
    fn proxy_starts_and_stops_without_a_runtime() {
        let proxy = FaultProxy::start(SocketAddr::from(([127, 0, 0, 1], 9)));
        let began = now();
        drop(proxy);
        assert!(began.elapsed().expect("time passes") < BEYOND_STALL);
    }
}
