//! Lets a connection attempt outlive its request, and hands the connection to a later request.
//!
//! A lock's requests time out after a sixth of the TTL. If each connection attempt were cancelled
//! along with its request, a host with a slow DNS resolver or gateway would never manage to connect
//! (hazard H79). Longer timeouts aren't the answer, because a holder would then be slow to replace
//! a dead connection.
//!
//! A connection is *late* if its request has already ended. It goes to the newest request that is
//! waiting for the same server. If there isn't one, it's kept for a few seconds as the *spare*.
//!
//! This layer sits below HTTP and never sees a request, so it can't send a write that has timed
//! out. It doesn't cache addresses either. If it did, a holder could reconnect to the old store
//! after the store's DNS name had moved, while other processes acquired the same lock at the new
//! one.

use std::any::Any;
use std::fmt::Debug;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use tokio::sync::{Semaphore, oneshot, watch};
use tower_layer::Layer;
use tower_service::Service;

use crate::backend::BoxError;
use crate::runtime::clock::{self, BootTime, Clock};
use crate::runtime::mutex::Mutex;

/// The maximum number of attempts that may outlive their requests. Each can hold a file descriptor.
/// Without a limit, a burst would exhaust them and delay a renewal's DNS lookup.
const MAX_LATE_ATTEMPTS: usize = 16;
/// How long an attempt may outlive its request. A waiter reports an outage after about this long.
const LATE_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the spare stays usable. This covers the pause before a retry. It's kept short because
/// nothing polls the spare, so we wouldn't notice if the server closed it.
const SPARE_LIFETIME: Duration = Duration::from_secs(3);

tokio::task_local! {
    /// Dropped when the current request ends, which closes the channel.
    static REQUEST: watch::Sender<()>;
}

/// Runs `request`, and marks its connection attempt as late as soon as the request ends.
///
/// If an existing connection becomes free first, the request uses that, and the HTTP client keeps
/// waiting for the attempt in a background task. Without this tracking, a burst of requests could
/// leave an unbounded number of attempts running.
pub(super) fn track_request<F: Future>(request: F) -> impl Future<Output = F::Output> {
    REQUEST.scope(watch::Sender::new(()), request)
}

/// A `reqwest` connection. The type is erased because `reqwest` doesn't export it.
type Connection = Box<dyn Any + Send>;

/// A layer that wraps the connector of each of a store's pools. It has to be shared between pools,
/// because a timeout replaces the pool. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct LateConnections {
    clock: Arc<dyn Clock>,
    late_attempts: Arc<Semaphore>,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// Ordered from oldest to newest.
    waiting: Vec<WaitingRequest>,
    spare: Option<Spare>,
}

#[derive(Debug)]
struct WaitingRequest {
    server: String,
    deliver_to: oneshot::Sender<Connection>,
}

#[derive(Debug)]
struct Spare {
    server: String,
    valid_until: BootTime,
    connection: Connection,
}

impl LateConnections {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        let late_attempts = Arc::new(Semaphore::new(MAX_LATE_ATTEMPTS));
        Self { clock, late_attempts, state: Arc::default() }
    }

    /// Closes the spare, which may have died along with the other connections (hazard H50).
    pub(super) fn close_spare(&self) {
        self.state.lock().spare = None;
    }

    /// Requests a late connection to `server`. If the spare is usable, it's delivered immediately.
    fn ask_for(&self, server: &str) -> oneshot::Receiver<Connection> {
        let (deliver_to, receiver) = oneshot::channel();
        let now = self.clock.now().boot;
        let mut state = self.state.lock();
        match state.spare.take() {
            Some(spare) if spare.server == server && now < spare.valid_until => {
                let _ = deliver_to.send(spare.connection);
            }
            _ => {
                state.waiting.retain(|request| !request.deliver_to.is_closed());
                state.waiting.push(WaitingRequest { server: server.to_owned(), deliver_to });
            }
        }
        receiver
    }

    /// Drives a connection `attempt`. If its request ends first, passes the connection on.
    async fn run_attempt<C: Any + Send>(
        self,
        server: String,
        attempt: impl Future<Output = Result<C, BoxError>>,
        mut own_request: Option<watch::Receiver<()>>,
        mut reply_to: oneshot::Sender<Result<C, BoxError>>,
    ) {
        let mut attempt = pin!(attempt);
        let request_ended = OptionFuture::from(own_request.as_mut().map(watch::Receiver::changed));
        tokio::select! {
            biased;
            () = reply_to.closed() => {}
            // Keep `reply_to` alive. Dropping it would stop the HTTP client from waiting for a late
            // connection, so its pool couldn't grow.
            Some(_) = request_ended => {}
            result = &mut attempt => {
                let _ = reply_to.send(result);
                return;
            }
        }

        let Ok(_permit) = self.late_attempts.try_acquire() else { return };
        // Discard a late error. Passing it on could fail a request whose own attempt would succeed.
        if let Ok(Ok(connection)) =
            clock::timeout(&*self.clock, LATE_ATTEMPT_TIMEOUT, attempt).await
        {
            self.pass_on(server, Box::new(connection));
        }
    }

    fn pass_on(&self, server: String, mut connection: Connection) {
        let valid_until = self.clock.now().boot.plus(SPARE_LIFETIME);
        let mut state = self.state.lock();
        // Prefer the newest request: it has the most time left, and its pool is the one we'll keep.
        while let Some(newest) = state.waiting.iter().rposition(|request| request.server == server)
        {
            match state.waiting.remove(newest).deliver_to.send(connection) {
                Ok(()) => return,
                Err(undelivered) => connection = undelivered,
            }
        }
        state.spare = Some(Spare { server, valid_until, connection });
    }
}

impl<S> Layer<S> for LateConnections {
    type Service = Connector<S>;

    fn layer(&self, inner: S) -> Connector<S> {
        Connector { inner, late_connections: self.clone() }
    }
}

/// Wraps the connector of one pool.
#[derive(Clone)]
pub(super) struct Connector<S> {
    inner: S,
    late_connections: LateConnections,
}

impl<S, D: Debug> Service<D> for Connector<S>
where
    S: Service<D, Error = BoxError>,
    S::Response: Send + 'static,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<S::Response, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, destination: D) -> Self::Future {
        // `Debug` is the only way to get the scheme, host and port from `reqwest`. If a later
        // version hides them, we must not share connections, or a request could go to the wrong
        // host.
        let server = format!("{destination:?}");
        if !server.contains("://") {
            return self.inner.call(destination).boxed();
        }

        let mut late = self.late_connections.ask_for(&server);
        if let Ok(spare) = late.try_recv() {
            return std::future::ready(Ok(unbox(spare))).boxed();
        }

        // Every request still makes its own attempt, because an earlier one may hang forever.
        let attempt = self.inner.call(destination);
        let (reply_to, own) = oneshot::channel();
        let request = REQUEST.try_with(watch::Sender::subscribe).ok();
        tokio::spawn(self.late_connections.clone().run_attempt(server, attempt, request, reply_to));
        Box::pin(async move {
            tokio::select! {
                biased;
                Ok(connection) = late => Ok(unbox(connection)),
                result = own => result?,
            }
        })
    }
}

fn unbox<C: Any>(connection: Connection) -> C {
    *connection.downcast().expect("all pools have the same type of connection")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::clock::{ClockReading, WallTime};

    const STORE: &str = "https://store.example";

    /// A fake clock and connector. The test advances the clock and completes the attempts. Each
    /// connection is represented by the index of its attempt.
    #[derive(Clone, Debug, Default)]
    struct Network {
        time: Arc<Mutex<Duration>>,
        attempts: Arc<Mutex<Vec<Option<oneshot::Sender<usize>>>>>,
    }

    impl Clock for Network {
        fn now(&self) -> ClockReading {
            ClockReading { boot: BootTime::new(*self.time.lock()), wall: WallTime::from_micros(0) }
        }

        fn sleep_until(&self, _: BootTime) -> BoxFuture<'static, ()> {
            std::future::pending().boxed()
        }
    }

    impl Service<&str> for Network {
        type Response = usize;
        type Error = BoxError;
        type Future = BoxFuture<'static, Result<usize, BoxError>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: &str) -> Self::Future {
            let (complete, connection) = oneshot::channel();
            self.attempts.lock().push(Some(complete));
            Box::pin(async { Ok(connection.await?) })
        }
    }

    impl Network {
        /// Completes an attempt, and returns whether it was still running.
        async fn complete(&self, number: usize) -> bool {
            tokio::task::yield_now().await;
            let was_going_on = self.attempts.lock()[number].take().unwrap().send(number).is_ok();
            tokio::task::yield_now().await;
            was_going_on
        }
    }

    /// Returns a connector whose first request, to `server`, has timed out.
    fn after_timeout(server: &str) -> (Network, Connector<Network>) {
        let network = Network::default();
        let mut connector = LateConnections::new(Arc::new(network.clone())).layer(network.clone());
        drop(connector.call(server));
        (network, connector)
    }

    #[tokio::test]
    async fn late_connection_goes_to_the_newest_request_for_its_server() {
        let (network, mut connector) = after_timeout(STORE);
        let older = connector.call(STORE);
        let newer = connector.call(STORE);
        let elsewhere = connector.call("https://other-region.example");
        drop(connector.call(STORE));

        network.complete(0).await;

        assert_eq!(newer.now_or_never().unwrap().unwrap(), 0);
        assert!(elsewhere.now_or_never().is_none());
        network.complete(1).await;
        assert_eq!(older.await.unwrap(), 1, "it has made an attempt of its own");
    }

    #[tokio::test]
    async fn spare_serves_only_its_own_server_and_only_while_it_is_fresh() {
        for (made_for, asked_for, age, is_used) in [
            (STORE, STORE, SPARE_LIFETIME / 2, true),
            (STORE, STORE, SPARE_LIFETIME, false),
            (STORE, "https://other-region.example", Duration::ZERO, false),
            (STORE, "http://store.example", Duration::ZERO, false),
            ("hidden", "hidden", Duration::ZERO, false),
        ] {
            let (network, mut connector) = after_timeout(made_for);
            network.complete(0).await;
            *network.time.lock() = age;

            let connection = connector.call(asked_for).now_or_never();

            assert_eq!(connection.is_some(), is_used, "{asked_for} after {age:?}");
        }
    }

    #[tokio::test]
    async fn closed_spare_is_not_used() {
        let (network, mut connector) = after_timeout(STORE);
        assert!(network.complete(0).await);
        connector.late_connections.close_spare();
        assert!(connector.call(STORE).now_or_never().is_none());
    }

    /// Starts an attempt for a request that then uses an existing connection instead. Returns the
    /// future that the HTTP client would keep waiting on.
    async fn leave_attempt_behind(
        connector: &mut Connector<Network>,
    ) -> BoxFuture<'static, Result<usize, BoxError>> {
        let connecting = track_request(futures::future::lazy(|_| connector.call(STORE))).await;
        tokio::task::yield_now().await;
        connecting
    }

    #[tokio::test]
    async fn attempt_is_late_once_its_request_has_ended_and_still_fills_the_pool() {
        let (network, mut connector) = after_timeout(STORE);
        let mut connecting = Vec::new();
        for _ in 0..MAX_LATE_ATTEMPTS {
            connecting.push(leave_attempt_behind(&mut connector).await);
        }

        assert!(!network.complete(MAX_LATE_ATTEMPTS).await);
        assert!(connecting.pop().unwrap().await.is_err());
        assert!(network.complete(MAX_LATE_ATTEMPTS - 1).await);
        assert_eq!(connecting.pop().unwrap().await.unwrap(), MAX_LATE_ATTEMPTS - 1);
    }

    #[tokio::test]
    async fn only_some_attempts_outlive_their_requests() {
        let (network, mut connector) = after_timeout(STORE);
        for _ in 0..MAX_LATE_ATTEMPTS {
            drop(connector.call(STORE));
        }
        assert!(!network.complete(MAX_LATE_ATTEMPTS).await);
        assert!(network.complete(MAX_LATE_ATTEMPTS - 1).await);
    }
}
