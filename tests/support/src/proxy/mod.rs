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

mod addresses;
mod canned;
mod connection;
mod http;
mod imitation;
mod plan;
mod shared;
#[cfg(test)]
mod tests;
mod upstream;

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use tokio::sync::{oneshot, watch};

use crate::bucket::{Cloud, Limits, Profile};
use crate::permissions::Policy;
use crate::proxy::addresses::addresses;
pub use crate::proxy::connection::HEDGE_HEADER;
use crate::proxy::connection::accept;
pub use crate::proxy::plan::{Fault, RequestView};
pub use crate::proxy::shared::Entry;
use crate::proxy::shared::Shared;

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
