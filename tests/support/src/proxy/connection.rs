//! Serves the clients' connections, and injects each request's fault.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::canned::{coded_response, no_route, page, synthetic_response};
use super::http::{Request, Response, header, read_request};
use super::plan::{Fault, RequestView};
use super::shared::Shared;
use super::{http_date, lock, pause};

/// The header that the library uses to mark the hedged copy of a slow request.
pub const HEDGE_HEADER: &str = "leaselock-hedge";
/// A path that the proxy serves itself, for clients in other processes. It returns the response
/// counts so far by method and status, as JSON such as `{"PUT 503":2}`.
const COUNTS_PATH: &str = "/fault-proxy/requests";

pub(super) async fn accept(listener: std::net::TcpListener, shared: Arc<Shared>) {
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
                let is_probe = view.is_time_probe();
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
}
