//! Carries requests from one client to the server and back, applying delays and faults on the way.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leaselock::clock::{Clock, SystemClock};
use object_store::Result;
use tokio::sync::watch;

use super::request::{Counts, FailKind, Request, RequestOutcome, Verb};
use super::server::Server;

/// The state of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Line {
    /// Every request is sent.
    #[default]
    Up,
    /// Every request fails without any effect.
    Down,
    /// Every new request waits until the state changes.
    Hanging,
}

/// The points at which the test can hold up requests.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Gates {
    pub(super) line: Line,
    pub(super) holds_puts: bool,
    pub(super) holds_put_answers: bool,
    pub(super) holds_deletes: bool,
}

type Hook<T> = Option<Arc<dyn Fn(&Request) -> T + Send + Sync>>;
type Authorizer = Arc<dyn Fn(&Request, bool) -> bool + Send + Sync>;

#[derive(Default)]
pub(super) struct State {
    pub(super) counts: Counts,
    /// The clock for delays. If unset, we use the server's clock, or real time if the server has
    /// none.
    pub(super) clock: Option<Arc<dyn Clock>>,
    pub(super) one_way_delay: Hook<Duration>,
    pub(super) on_request: Hook<RequestOutcome>,
    pub(super) on_applied: Hook<()>,
    pub(super) authorizer: Option<Authorizer>,
    /// Injected failures by request kind: how many more requests should fail, and in what way.
    pub(super) failures: BTreeMap<Verb, (u64, FailKind)>,
    /// Held writes whose callers were dropped.
    pub(super) abandoned: Vec<Request>,
}

pub(super) struct Connection {
    pub(super) server: Arc<Server>,
    pub(super) gates: watch::Sender<Gates>,
    /// The number of requests and responses currently held.
    pub(super) held: watch::Sender<usize>,
    state: Mutex<State>,
}

impl Connection {
    pub(super) fn to(server: Arc<Server>) -> Self {
        let (gates, held, state) = Default::default();
        Self { server, gates, held, state }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the line is no longer hanging, and returns whether it's up.
    pub(super) async fn is_up(&self) -> bool {
        if self.gates.borrow().line == Line::Hanging {
            self.wait_while(|gates| gates.line == Line::Hanging).await;
        }
        self.gates.borrow().line != Line::Down
    }

    /// Counts the request and carries out its [`RequestOutcome`]. Calls `serve` for each copy that
    /// reaches the server.
    pub(super) async fn send<T, F>(
        self: &Arc<Self>,
        request: Request,
        serve: impl Fn(Arc<Server>) -> F + Send + Sync,
    ) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let deliver = |lateness| {
            Arc::clone(self).deliver(request.clone(), lateness, serve(Arc::clone(&self.server)))
        };
        let answer = match self.decide(&request) {
            RequestOutcome::Plain => deliver(Duration::ZERO).await,
            RequestOutcome::Fails(kind) if kind.is_applied() => {
                let _ = deliver(Duration::ZERO).await;
                Err(kind.error(&request))
            }
            RequestOutcome::Fails(kind) => {
                self.travel(&request, Duration::ZERO).await;
                self.travel(&request, Duration::ZERO).await;
                return Err(kind.error(&request));
            }
            RequestOutcome::Lost => std::future::pending().await,
            RequestOutcome::Unanswered => {
                tokio::spawn(deliver(Duration::ZERO));
                std::future::pending().await
            }
            RequestOutcome::Late(by) => tokio::spawn(deliver(by)).await.expect("no hook panics"),
            RequestOutcome::Doubled(apart) => {
                tokio::spawn(deliver(apart));
                tokio::spawn(deliver(Duration::ZERO)).await.expect("no hook panics")
            }
        };

        self.travel(&request, Duration::ZERO).await;
        self.hold_while(|gates| gates.holds_put_answers && request.verb == Verb::Put).await;
        answer
    }

    /// Chooses the request's outcome. An injected failure overrides the hook's choice, but the hook
    /// still sees every request. We call the hook without holding our mutex, so that it can inject
    /// failures for later requests.
    fn decide(&self, request: &Request) -> RequestOutcome {
        let mut state = self.state();
        state.counts.add(request);
        let mut ordered = None;
        if let Some((left @ 1.., kind)) = state.failures.get_mut(&request.verb) {
            *left -= 1;
            ordered = Some(RequestOutcome::Fails(*kind));
        }
        let hook = state.on_request.clone();
        drop(state);

        let chosen = hook.map_or(RequestOutcome::Plain, |hook| hook(request));
        ordered.unwrap_or(chosen)
    }

    /// Delivers the request to the server, and returns the response without the delay of the return
    /// trip.
    async fn deliver<T>(
        self: Arc<Self>,
        request: Request,
        lateness: Duration,
        serve: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.travel(&request, lateness).await;
        match request.verb {
            Verb::Put => {
                let unsent = UnsentWrite { connection: &self, request: &request };
                self.hold_while(|gates| gates.holds_puts).await;
                std::mem::forget(unsent);
            }
            Verb::Delete => self.hold_while(|gates| gates.holds_deletes).await,
            Verb::Get | Verb::List => {}
        }

        self.authorize(&request, false)?;
        let answer = self.server.within_limits(&request, serve).await;
        if request.verb == Verb::Get && matches!(answer, Err(object_store::Error::NotFound { .. }))
        {
            self.authorize(&request, true)?;
        }
        let answer = answer?;
        let hook = self.state().on_applied.clone();
        if let Some(hook) = hook {
            hook(&request);
        }
        Ok(answer)
    }

    fn authorize(&self, request: &Request, has_missed: bool) -> Result<()> {
        let authorizer = self.state().authorizer.clone();
        if authorizer.is_some_and(|permits| !permits(request, has_missed)) {
            return Err(FailKind::BeforeDenied.error(request));
        }
        Ok(())
    }

    /// Sleeps for the one-way delay plus `extra`.
    async fn travel(&self, request: &Request, extra: Duration) {
        let one_way_delay = self.state().one_way_delay.clone();
        let delay = extra + one_way_delay.map_or(Duration::ZERO, |delay| delay(request));
        if !delay.is_zero() {
            let own_clock = self.state().clock.clone();
            let clock = own_clock.or_else(|| self.server.state().clock.clone());
            let clock = clock.unwrap_or_else(|| Arc::new(SystemClock));
            clock.sleep_until(clock.now().boot.plus(delay)).await;
        }
    }

    /// Waits until the gate opens, counting the caller as held in the meantime.
    async fn hold_while(&self, is_closed: impl Fn(&Gates) -> bool) {
        if is_closed(&self.gates.borrow()) {
            let _held = Held::new(&self.held);
            self.wait_while(is_closed).await;
        }
    }

    async fn wait_while(&self, is_closed: impl Fn(&Gates) -> bool) {
        // This can't fail, because `self` owns the sender.
        let _ = self.gates.subscribe().wait_for(|gates| !is_closed(gates)).await;
    }
}

/// A guard that counts a request as held until it's dropped.
struct Held<'a>(&'a watch::Sender<usize>);

impl<'a> Held<'a> {
    fn new(count: &'a watch::Sender<usize>) -> Self {
        count.send_modify(|held| *held += 1);
        Self(count)
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|held| *held -= 1);
    }
}

/// A guard that records a held write as abandoned if its caller is dropped.
struct UnsentWrite<'a> {
    connection: &'a Connection,
    request: &'a Request,
}

impl Drop for UnsentWrite<'_> {
    fn drop(&mut self) {
        self.connection.state().abandoned.push(self.request.clone());
    }
}
