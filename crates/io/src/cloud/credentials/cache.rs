//! Caches credentials and refreshes them in the background.
//!
//! `object_store` asks for credentials before every request. If requests had to wait for a slow
//! token service, or failed whenever it did, a holder could lose its lease to an outage unrelated
//! to the store (hazard H20). So we serve credentials from memory while they're valid, and fetch
//! new ones in the background a few minutes before they're needed.
//!
//! At most one fetch is in flight at a time, and each is followed by a pause. That's because token
//! services throttle their callers, and some sources prompt the user for a code.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use object_store::CredentialProvider;
use proto::types::error::{Error, ErrorKind};

use crate::cloud::credentials::client::{CredentialConnector, Outcome};
use crate::cloud::credentials::{Expiry, Fetched, Source};
use crate::config::credentials::RefreshReason;
use crate::runtime::clock::{BootTime, Clock, ClockReading, timeout};
use crate::runtime::log_queue::{displayed, log_later};
use crate::runtime::mutex::Mutex;
use crate::secrets::redact;

/// The timeout for one call to the source. It's long because some sources are programs that prompt
/// the user for a code.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long before expiry we refresh credentials, so that the old ones can cover an outage of the
/// source.
const EXPIRY_MARGIN: Duration = Duration::from_mins(5);
/// How often to reread credentials that never expire, since login tools may replace them. A shorter
/// interval would notice that sooner, but would run a `credential_process` more often.
const REREAD_INTERVAL: Duration = Duration::from_mins(10);
/// How long we assume that credentials with a hidden expiry are valid. `object_store`'s providers
/// refresh theirs four or five minutes before they expire. If credentials expire sooner than
/// assumed, the store rejects them, which triggers a new fetch.
const ASSUMED_VALIDITY: Duration = Duration::from_mins(4);
/// The minimum pause after a successful fetch, and the maximum pause after a failed one.
const PAUSE: Duration = Duration::from_secs(5);
/// The initial backoff during an outage of the source. Doubles with each failure, up to [`PAUSE`].
const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How many times to retry at the start of an outage before reporting it to waiting requests. This
/// keeps a brief glitch from failing an operation that makes only one attempt, such as an
/// inspection.
const SILENT_RETRIES: u32 = 2;
/// The minimum interval between fetches triggered by the store rejecting our credentials. It's
/// short because a holder can't renew its lease until it has new credentials.
const REFUSAL_PAUSE: Duration = Duration::from_secs(2);

const OUTAGE_HELP: &str = "try again later; if this persists, check that this host can reach the \
     credential service, and that not too many processes call it concurrently";

/// An in-memory cache in front of a credential source.
pub(in crate::cloud) struct CachedCredentials<C> {
    fetcher: Arc<Fetcher<C>>,
    /// The most recent fetch, which may already have finished.
    latest_fetch: Mutex<Option<SharedFetch>>,
}

/// A fetch that several requests can await. It stores its result in [`State`].
type SharedFetch = Shared<BoxFuture<'static, ()>>;

/// Everything a fetch needs, shared so that the fetch can outlive the request that started it.
struct Fetcher<C> {
    source: Box<dyn Source<C>>,
    /// The connector that the source uses for its requests.
    connector: CredentialConnector,
    /// The hint shown when no credentials are found. It says where the source looks for them.
    help: &'static str,
    clock: Arc<dyn Clock>,
    state: Mutex<State<C>>,
}

/// A counter that is incremented whenever the credentials change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Generation(u64);

impl<C: PartialEq + Send + Sync + 'static> CachedCredentials<C> {
    pub(in crate::cloud) fn new(
        source: Box<dyn Source<C>>,
        connector: CredentialConnector,
        help: &'static str,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let fetcher = Fetcher { source, connector, help, clock, state: Mutex::new(State::new()) };
        Self { fetcher: Arc::new(fetcher), latest_fetch: Mutex::default() }
    }

    /// Returns the generation of the current credentials.
    pub(super) fn generation(&self) -> Generation {
        self.fetcher.state.lock().generation
    }

    /// Called when the store has rejected the credentials of generation `refused`. Tries to replace
    /// them, and returns whether different credentials are now available.
    ///
    /// # Errors
    /// Fails if there are no new credentials because the source failed. An outage is reported as
    /// such, so that the caller doesn't give up because of the rejection. Any other failure is
    /// reported because the user has to fix it, and the store's response wouldn't mention it.
    pub(super) async fn replace(&self, refused: Generation) -> object_store::Result<bool> {
        // A store that doesn't sign its requests has never fetched credentials, and must not start
        // querying the host's metadata service now.
        if self.fetcher.state.lock().last.is_none() {
            return Ok(false);
        }

        // A routine fetch that is already in flight may return new credentials. But it may also
        // return the same ones from the source's own cache, so follow up with a `Refused` fetch.
        for refresh_reason in [RefreshReason::Due, RefreshReason::Refused] {
            if self.generation() == refused
                && let Some(fetch) = self.join_or_start_fetch(refresh_reason)
            {
                fetch.await;
            }
        }

        let state = self.fetcher.state.lock();
        if state.generation != refused {
            return Ok(true);
        }
        match &state.failure {
            Some(error) if error.kind() == ErrorKind::Unavailable => Err(wrap(error.clone())),
            Some(error) => {
                let message =
                    "the store rejected the cached credentials, and they could not be refreshed";
                let refusal = Error::new(ErrorKind::PermissionDenied, message);
                let refusal = refusal.with_hint(error.hint().unwrap_or(self.fetcher.help));
                // Not `Generic`, which would leave it ambiguous whether the request was applied.
                let source = refusal.caused_by(error.without_hint()).into();
                Err(object_store::Error::PermissionDenied { path: String::new(), source })
            }
            None => Ok(false),
        }
    }

    /// Returns the in-flight fetch, or starts a new one. Returns `None` if it's too soon for that.
    ///
    /// A fetch that doesn't have to wait, such as reading keys from a file, completes before this
    /// returns.
    fn join_or_start_fetch(&self, refresh_reason: RefreshReason) -> Option<SharedFetch> {
        let mut latest = self.latest_fetch.lock();
        // `peek` returns `Some` once the fetch has finished.
        let in_flight = latest.as_ref().filter(|fetch| fetch.peek().is_none()).cloned();
        if let Some(fetch) = in_flight {
            drop(latest);
            // Poll the fetch here too. The task spawned below dies with its runtime, which may be a
            // short-lived application runtime. If the fetch never finished, we'd never start
            // another.
            let _ = fetch.clone().now_or_never();
            return Some(fetch);
        }

        let now = self.fetcher.clock.now().boot;
        if !self.fetcher.state.lock().try_begin_fetch(refresh_reason, now) {
            return None;
        }
        let fetch = Arc::clone(&self.fetcher).fetch(refresh_reason).boxed().shared();
        *latest = Some(fetch.clone());
        drop(latest);

        // Spawn a task, so that the fetch continues if this request is cancelled or doesn't wait.
        if fetch.clone().now_or_never().is_none() {
            tokio::spawn(fetch.clone());
        }
        Some(fetch)
    }
}

#[async_trait]
impl<C: PartialEq + Send + Sync + 'static> CredentialProvider for CachedCredentials<C> {
    type Credential = C;

    /// Called before every request to the store. Fails only if no fetch has ever succeeded.
    async fn get_credential(&self) -> object_store::Result<Arc<C>> {
        let Fetcher { clock, state, .. } = &*self.fetcher;
        if let Some(fetch) = self.join_or_start_fetch(RefreshReason::Due) {
            let are_valid = state.lock().has_valid_credentials(clock.now().boot);
            if !are_valid {
                fetch.await;
            }
        }

        // Use the last credentials however old they are. They may still work. If they don't, the
        // store rejects them, which is no worse than failing the request here.
        let state = state.lock();
        match (&state.last, &state.failure) {
            (Some(last), _) => Ok(Arc::clone(&last.credentials)),
            (None, Some(failure)) => Err(wrap(failure.clone())),
            (None, None) => unreachable!("the first fetch has ended, with one or the other"),
        }
    }
}

// Not derived, because some credential types would print their secrets.
impl<C> fmt::Debug for CachedCredentials<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CachedCredentials").finish_non_exhaustive()
    }
}

impl<C: PartialEq> Fetcher<C> {
    /// Fetches from the source, and records the result in `state`.
    async fn fetch(self: Arc<Self>, refresh_reason: RefreshReason) {
        loop {
            let error = match self.ask_source(refresh_reason).await {
                Ok(fetched) => return self.state.lock().on_success(fetched, self.clock.now()),
                Err(error) => error,
            };

            if self.state.lock().last.is_some() {
                let reason = error.without_hint();
                log_later!(
                    WARN,
                    reason = displayed(&reason),
                    "could not refresh the credentials: using the cached ones"
                );
            }
            let retry_at = self.state.lock().on_failure(error, self.clock.now().boot);
            match retry_at {
                Some(retry_at) => self.clock.sleep_until(retry_at).await,
                None => return,
            }
        }
    }

    /// Calls the source once. The error's kind is `Unavailable` if a retry may help.
    async fn ask_source(&self, refresh_reason: RefreshReason) -> Result<Fetched<C>, Error> {
        // Redact the reason, which may quote a setting or a request that the service rejected.
        let outage = |reason: String| {
            Error::new(ErrorKind::Unavailable, "the source of credentials is unavailable")
                .with_hint(OUTAGE_HELP)
                .caused_by(redact(&reason))
        };
        let missing = |reason: String| {
            Error::new(ErrorKind::MissingCredentials, "there are no credentials for the store")
                .with_hint(self.help)
                .caused_by(redact(&reason))
        };

        // Without a timeout, a hung fetch would keep us from ever starting another.
        let result = timeout(&*self.clock, SOURCE_TIMEOUT, self.source.fetch(refresh_reason)).await;
        let outcome = self.connector.take_last_outcome();
        let reason = match result {
            Ok(Ok(fetched)) => return Ok(fetched),
            Ok(Err(reason)) => reason,
            Err(timed_out) => return Err(outage(timed_out.to_string())),
        };
        Err(match outcome {
            Some(Outcome::Outage) => outage(reason),
            Some(Outcome::PossibleUpdate) => outage(reason).with_hint(self.help),
            Some(Outcome::NotSent(error)) => error,
            Some(Outcome::Refused { explanation }) if !reason.contains(&explanation) => {
                missing(format!("{reason}: {explanation}"))
            }
            _ => missing(reason),
        })
    }
}

/// The results of previous fetches, and when the next one may start.
struct State<C> {
    last: Option<LastCredentials<C>>,
    generation: Generation,
    /// The error from the most recent fetch, if it failed.
    failure: Option<Error>,
    failures_in_a_row: u32,
    due_at: BootTime,
    /// Until this time, a rejection by the store doesn't trigger a fetch.
    refusal_pause_end: BootTime,
}

struct LastCredentials<C> {
    credentials: Arc<C>,
    /// `None` if the credentials never expire.
    valid_until: Option<BootTime>,
}

impl<C: PartialEq> State<C> {
    fn new() -> Self {
        let at_once = BootTime::new(Duration::ZERO);
        Self {
            last: None,
            generation: Generation::default(),
            failure: None,
            failures_in_a_row: 0,
            due_at: at_once,
            refusal_pause_end: at_once,
        }
    }

    fn has_valid_credentials(&self, now: BootTime) -> bool {
        self.last.as_ref().is_some_and(|last| last.valid_until.is_none_or(|end| now < end))
    }

    /// Returns whether a fetch may start now. If so, the caller must start it.
    fn try_begin_fetch(&mut self, refresh_reason: RefreshReason, now: BootTime) -> bool {
        match refresh_reason {
            RefreshReason::Due => now >= self.due_at,
            RefreshReason::Refused if now < self.refusal_pause_end => false,
            RefreshReason::Refused => {
                self.refusal_pause_end = now.plus(REFUSAL_PAUSE);
                true
            }
        }
    }

    fn on_success(&mut self, fetched: Fetched<C>, now: ClockReading) {
        let Fetched { credentials, expiry } = fetched;
        let (validity, pause) = match expiry {
            Expiry::At(end) => {
                // A credential agent may keep returning the same keys until just before they
                // expire. Near the expiry, we therefore fetch again only after half of the
                // remaining time has passed.
                let left = end.since(now.wall);
                (Some(left), left.saturating_sub(EXPIRY_MARGIN).max(left / 2).max(PAUSE))
            }
            Expiry::Never => (None, REREAD_INTERVAL),
            // These often come from an SDK that refreshes them 10 minutes before they expire.
            Expiry::Unknown => (Some(2 * EXPIRY_MARGIN), EXPIRY_MARGIN),
            Expiry::Hidden => (Some(ASSUMED_VALIDITY), PAUSE),
        };

        if self.last.as_ref().is_some_and(|last| last.credentials != credentials) {
            self.generation.0 += 1;
        }
        let valid_until = validity.map(|validity| now.boot.plus(validity));
        self.last = Some(LastCredentials { credentials, valid_until });
        self.failure = None;
        self.failures_in_a_row = 0;
        self.due_at = now.boot.plus(pause);
    }

    /// Records a failure. Returns when the current fetch should retry, or `None` if it should stop.
    fn on_failure(&mut self, error: Error, now: BootTime) -> Option<BootTime> {
        let is_outage = error.kind() == ErrorKind::Unavailable;
        // Only outages get a short backoff, since any other failure would just recur. Such a
        // failure also has to stay cached long enough that a request that stopped waiting for this
        // fetch sees it on its retry.
        let factor = 2_u32.saturating_pow(self.failures_in_a_row);
        let pause = if is_outage { FIRST_RETRY_PAUSE.saturating_mul(factor) } else { PAUSE };
        self.due_at = now.plus(pause.min(PAUSE));
        self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
        self.failure = Some(error);

        if is_outage && self.failures_in_a_row <= SILENT_RETRIES { Some(self.due_at) } else { None }
    }
}

/// Wraps one of our errors so that it can pass through `object_store`. The transport recognises it
/// in the chain of causes by its hint, and reports it with its original kind.
fn wrap(error: Error) -> object_store::Error {
    object_store::Error::Generic { store: "credentials", source: error.into() }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::SeqCst;
    use std::sync::atomic::{AtomicU32, AtomicU64};

    use proto::types::error::with_causes;

    use super::*;
    use crate::runtime::clock::WallTime;

    /// A fake clock (in whole seconds) and credential source, both controlled by the test.
    #[derive(Debug)]
    struct World {
        seconds: AtomicU64,
        next: Mutex<Next>,
        fetches: AtomicU32,
    }

    #[derive(Clone, Copy, Debug)]
    enum Next {
        Returns { key: u32, expiry_second: i64 },
        ReturnsWithoutExpiry,
        Fails,
        Hangs,
    }

    impl Clock for World {
        fn now(&self) -> ClockReading {
            let time = Duration::from_secs(self.seconds.load(SeqCst));
            ClockReading { boot: BootTime::new(time), wall: WallTime::from_micros(0).plus(time) }
        }

        fn sleep_until(&self, _: BootTime) -> BoxFuture<'static, ()> {
            std::future::pending().boxed()
        }
    }

    #[async_trait]
    impl Source<u32> for Arc<World> {
        async fn fetch(&self, _: RefreshReason) -> Result<Fetched<u32>, String> {
            self.fetches.fetch_add(1, SeqCst);
            let next = *self.next.lock();
            match next {
                Next::Returns { key, expiry_second } => {
                    let expiry = Expiry::At(WallTime::from_micros(expiry_second * 1_000_000));
                    Ok(Fetched { credentials: Arc::new(key), expiry })
                }
                Next::ReturnsWithoutExpiry => {
                    Ok(Fetched { credentials: Arc::new(1), expiry: Expiry::Unknown })
                }
                Next::Fails => Err("is down".to_owned()),
                Next::Hangs => std::future::pending().await,
            }
        }
    }

    fn cache(next: Next) -> (Arc<World>, CachedCredentials<u32>) {
        let world =
            Arc::new(World { seconds: 0.into(), next: Mutex::new(next), fetches: 0.into() });
        let connector =
            CredentialConnector::new(Arc::clone(&world) as _, Default::default(), false);
        let source = Box::new(Arc::clone(&world));
        let cache = CachedCredentials::new(source, connector, "a hint", Arc::clone(&world) as _);
        (world, cache)
    }

    /// Returns the key that a request at `second` would get, or `None` if it would have to wait.
    fn key_at(second: u64, world: &World, cache: &CachedCredentials<u32>) -> Option<u32> {
        world.seconds.store(second, SeqCst);
        cache.get_credential().now_or_never().map(|key| *key.unwrap())
    }

    #[tokio::test]
    async fn last_credentials_survive_a_failure_of_the_source() {
        let (world, cache) = cache(Next::Fails);
        let error = with_causes(&cache.get_credential().await.unwrap_err());
        assert!(error.contains("no credentials") && error.contains("is down"), "{error}");

        *world.next.lock() = Next::Returns { key: 1, expiry_second: 100 };
        assert_eq!(key_at(5, &world, &cache), Some(1));
        *world.next.lock() = Next::Fails;
        assert_eq!(key_at(200, &world, &cache), Some(1));
        assert_eq!(world.fetches.load(SeqCst), 3);
    }

    #[tokio::test]
    async fn request_waits_for_the_source_only_once_the_credentials_have_expired() {
        let (world, cache) = cache(Next::Returns { key: 1, expiry_second: 3600 });
        assert_eq!(key_at(0, &world, &cache), Some(1));

        *world.next.lock() = Next::Hangs;
        for second in [3300, 3301, 3599] {
            assert_eq!(key_at(second, &world, &cache), Some(1));
        }
        assert_eq!(key_at(3600, &world, &cache), None);
        assert_eq!(world.fetches.load(SeqCst), 2);
    }

    #[tokio::test]
    async fn credentials_near_their_end_are_not_fetched_for_each_request() {
        let (world, cache) = cache(Next::Returns { key: 1, expiry_second: 240 });
        for second in 0..230 {
            assert_eq!(key_at(second, &world, &cache), Some(1));
        }
        // At 0, 120, 180, 210 and 225 seconds.
        assert_eq!(world.fetches.load(SeqCst), 5);
    }

    #[tokio::test]
    async fn credentials_of_unknown_expiry_are_fetched_every_five_minutes() {
        let (world, cache) = cache(Next::ReturnsWithoutExpiry);
        for second in 0..=600 {
            assert_eq!(key_at(second, &world, &cache), Some(1));
        }
        assert_eq!(world.fetches.load(SeqCst), 3);
    }

    #[tokio::test]
    async fn refusal_of_an_unsigned_request_causes_no_fetch() {
        let (world, cache) = cache(Next::Returns { key: 1, expiry_second: 3600 });
        assert!(!cache.replace(cache.generation()).await.unwrap());
        assert_eq!(world.fetches.load(SeqCst), 0);
    }

    #[tokio::test]
    async fn refusals_cause_fetches_with_a_pause_between_them() {
        let (world, cache) = cache(Next::Returns { key: 1, expiry_second: 3600 });
        assert_eq!(key_at(0, &world, &cache), Some(1));
        let refused = cache.generation();
        assert!(!cache.replace(refused).await.unwrap(), "the source still has the same");

        *world.next.lock() = Next::Returns { key: 2, expiry_second: 3600 };
        assert!(!cache.replace(refused).await.unwrap(), "it is too soon to ask again");
        assert_eq!(key_at(2, &world, &cache), Some(1));
        assert!(cache.replace(refused).await.unwrap());

        // A second request that was signed with the old key doesn't trigger another fetch.
        assert_eq!(key_at(10, &world, &cache), Some(2));
        assert!(cache.replace(refused).await.unwrap());
        assert_eq!(world.fetches.load(SeqCst), 3);
    }
}
