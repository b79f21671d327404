//! The state that a proxy shares with its tasks: settings, counters and the log.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use percent_encoding::percent_decode_str;
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::canned::synthetic_response;
use super::http::{Request, Response};
use super::lock;
use super::plan::{Fault, RequestView};
use crate::bucket::{Limiter, Profile};
use crate::permissions::Policy;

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

pub(super) type Plan = dyn Fn(&RequestView) -> Fault + Send + Sync;

/// The maximum number of log entries. Older entries are dropped.
const LOG_LIMIT: usize = 100_000;

#[derive(Default)]
pub(super) struct RequestCounters {
    pub(super) requests: u64,
    pub(super) by_method: HashMap<String, u64>,
    pub(super) puts: HashMap<String, u64>,
    /// Response counts by method and status.
    pub(super) responses: BTreeMap<(String, u16), u64>,
}

pub(super) struct Shared {
    pub(super) upstream: SocketAddr,
    pub(super) plan: Mutex<Arc<Plan>>,
    pub(super) policy: Mutex<Option<Policy>>,
    pub(super) latency: Mutex<Duration>,
    pub(super) profile: Mutex<Profile>,
    pub(super) limiter: Mutex<Limiter>,
    pub(super) log: Mutex<VecDeque<Entry>>,
    pub(super) counters: Mutex<RequestCounters>,
    pub(super) connections: AtomicU64,
    pub(super) in_flight: AtomicU64,
    pub(super) refusing: AtomicBool,
    pub(super) serves_copies: AtomicBool,
    pub(super) copies: AtomicU64,
    pub(super) cut: watch::Sender<u64>,
    /// Each held response has one receiver of this channel.
    pub(super) release: watch::Sender<()>,
    pub(super) idle: Mutex<Vec<(TcpStream, SystemTime)>>,
}

impl Shared {
    pub(super) fn view(&self, request: &Request) -> RequestView {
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

    pub(super) fn record(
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

    pub(super) fn counts_response(&self) -> Response {
        let counters = lock(&self.counters);
        let fields = counters.responses.iter();
        let fields =
            fields.map(|((method, status), count)| format!(r#""{method} {status}":{count}"#));
        let body = format!("{{{}}}", fields.collect::<Vec<_>>().join(","));
        Response { body: body.into_bytes(), ..synthetic_response(200, None, "") }
    }
}
