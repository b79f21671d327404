//! `peers latency-proxy`: forwards requests to a store, with the latency and the write limit of a cloud.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use http_body_util::{BodyExt, Either, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpListener;

use crate::clock::{self, Nanos};
use crate::requests::Requests;

/// The proxy itself answers this path: with the requests of all clients until now.
const COUNTS: &str = "/latency-proxy/requests";

/// S3 and Google Cloud Storage name this error when a client writes too often.
const SLOW_DOWN: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>SlowDown</Code>\
                         <Message>Please reduce your request rate.</Message></Error>";

/// How often each object can be written or deleted.
#[derive(Clone, Copy, Debug)]
pub struct WriteLimit {
    pub per_second: f64,
    /// The answer to a write beyond the limit: 503 from S3, 429 from Google.
    pub status: StatusCode,
    /// Whether a write counts although the store refuses it, for its condition or for this limit.
    pub counts_refused: bool,
}

type Answer = Response<Either<Incoming, Full<Bytes>>>;

struct Proxy {
    upstream: SocketAddr,
    client: Client<HttpConnector, Full<Bytes>>,
    delay: Duration,
    limit: Option<WriteLimit>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    requests: Requests,
    /// When each object has its full allowance again.
    refilled: HashMap<String, Nanos>,
    /// When each object got its writes of the last second.
    recent: HashMap<String, Vec<Nanos>>,
}

/// Runs until killed. Half of `delay` passes before the store acts, and half after that.
pub async fn serve(
    listen: SocketAddr,
    upstream: SocketAddr,
    delay: Duration,
    limit: Option<WriteLimit>,
) -> Result<()> {
    let listener = TcpListener::bind(listen).await?;
    let state = Mutex::default();
    let proxy = Arc::new(Proxy { upstream, client: client(), delay, limit, state });
    loop {
        let (connection, _) = listener.accept().await?;
        connection.set_nodelay(true)?;
        let proxy = Arc::clone(&proxy);
        let service = service_fn(move |request| Arc::clone(&proxy).receive(request));
        // The client notices a broken connection.
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(connection), service));
    }
}

/// Asks the proxy at `endpoint` for the requests until now.
pub async fn requests(endpoint: &str) -> Result<Requests> {
    let answer = client().get(format!("{endpoint}{COUNTS}").parse()?).await?;
    Ok(serde_json::from_slice(&answer.into_body().collect().await?.to_bytes())?)
}

fn client() -> Client<HttpConnector, Full<Bytes>> {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    Client::builder(TokioExecutor::new()).build(connector)
}

impl Proxy {
    async fn receive(self: Arc<Self>, request: Request<Incoming>) -> Result<Answer> {
        if request.uri().path() == COUNTS {
            let counts = serde_json::to_vec(&self.state().requests)?;
            return Ok(Response::new(Either::Right(counts.into())));
        }
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, Full::new(body.collect().await?.to_bytes()));
        // A task of its own: a request that was sent reaches the store even if its client hangs up.
        tokio::spawn(async move { self.answer(request).await }).await?
    }

    async fn answer(&self, mut request: Request<Full<Bytes>>) -> Result<Answer> {
        clock::sleep_until(clock::after(self.delay / 2)).await;
        let (method, object) = (request.method().clone(), request.uri().path().to_owned());
        let limit = self.limit.filter(|_| [Method::PUT, Method::DELETE].contains(&method));
        let admits = |limit: WriteLimit| match limit.counts_refused {
            true => self.state().count(&object, clock::now()) as f64 <= limit.per_second,
            false => self.state().admit(&object, limit.interval()),
        };
        let answer = match limit {
            Some(limit) if !admits(limit) => {
                let answer = Response::builder().status(limit.status);
                answer.body(Either::Right(SLOW_DOWN.into()))?
            }
            _ => {
                let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
                let target = format!("http://{}{target}", self.upstream);
                *request.uri_mut() = target.parse::<Uri>()?;
                let answer = self.client.request(request).await?;
                let is_refused = !answer.status().is_success();
                if let Some(limit) = limit.filter(|limit| is_refused && !limit.counts_refused) {
                    self.state().refund(&object, limit.interval());
                }
                answer.map(Either::Left)
            }
        };
        self.state().requests.add(&format!("{method} {}", answer.status().as_u16()), 1);
        clock::sleep_until(clock::after(self.delay / 2)).await;
        Ok(answer)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WriteLimit {
    fn interval(self) -> Nanos {
        (1e9 / self.per_second) as Nanos
    }
}

impl State {
    /// Whether an object takes a write now. The allowance is two writes, so one of them may come early.
    fn admit(&mut self, object: &str, interval: Nanos) -> bool {
        let now = clock::now();
        let refilled = self.refilled.entry(object.to_owned()).or_default();
        let is_admitted = *refilled <= now + interval;
        if is_admitted {
            *refilled = now.max(*refilled) + interval;
        }
        is_admitted
    }

    /// Adds a write, and returns the number of those in the last second.
    fn count(&mut self, object: &str, now: Nanos) -> usize {
        let recent = self.recent.entry(object.to_owned()).or_default();
        recent.retain(|at| at + 1_000_000_000 > now);
        recent.push(now);
        recent.len()
    }

    fn refund(&mut self, object: &str, interval: Nanos) {
        if let Some(refilled) = self.refilled.get_mut(object) {
            *refilled -= interval;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_takes_two_writes_at_once_and_then_one_per_interval() {
        let hour = 3_600_000_000_000;
        let mut state = State::default();
        let mut admitted = |object| state.admit(object, hour);
        assert_eq!([admitted("a"), admitted("a"), admitted("a")], [true, true, false]);
        assert!(admitted("b"));
        state.refund("a", hour);
        assert!(state.admit("a", hour));
        assert!(!state.admit("a", hour));
    }
}
