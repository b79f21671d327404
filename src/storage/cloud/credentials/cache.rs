//! Decides when the source of credentials is asked, and who waits for it.
//!
//! `object_store` asks for credentials before each request. If a request had to wait for a slow
//! token service, or failed with it, a holder would lose its lease to an outage that has nothing to
//! do with the store (hazard H20). So we answer from memory while the last credentials are valid,
//! and fetch the next ones beside the requests, some minutes before they are needed.
//!
//! There is at most one fetch at a time, and a pause after each. Token services throttle their
//! callers, and some sources ask a person for a code.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use object_store::CredentialProvider;
use proto::types::error::{Error, ErrorKind};

use crate::runtime::clock::{BootTime, Clock, ClockReading, timeout};
use crate::runtime::mutex::Mutex;
use crate::storage::cloud::credentials::client::{CredentialConnector, Outcome};
use crate::storage::cloud::credentials::{Expiry, Fetched, Source, without_quoted_input};
use crate::storage::config::credentials::RefreshReason;
use crate::storage::config::redact::redact;

/// How long a source may take. It is long, because some sources are programs that ask a person for
/// a code.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(60);
/// We fetch new credentials this long before the old ones expire, so that the old ones can bridge
/// an outage of their source.
const EXPIRY_MARGIN: Duration = Duration::from_secs(5 * 60);
/// How often credentials without an expiry are read again, since login tools replace them. A
/// shorter interval would notice that sooner, but run a `credential_process` more often.
const REREAD_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// How long we take credentials with a hidden expiry to be valid. The providers of `object_store`
/// renew theirs four or five minutes before the end. If others end sooner, the store refuses them,
/// and we fetch new ones then.
const ASSUMED_VALIDITY: Duration = Duration::from_secs(4 * 60);
/// The shortest pause after a successful fetch, and the longest after a failed one.
const PAUSE: Duration = Duration::from_secs(5);
/// The first pause in an outage of the source. It doubles with each failed fetch, up to [`PAUSE`].
const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How often a fetch is repeated at the beginning of an outage before any request hears of it. One
/// hiccup then does not fail an operation that makes a single attempt, such as an inspection.
const SILENT_RETRIES: u32 = 2;
/// The pause between two fetches that the store's refusals cause. It is short, because a holder
/// cannot renew its lease until it has the new credentials.
const REFUSAL_PAUSE: Duration = Duration::from_secs(2);

const OUTAGE_HELP: &str = "try again later; if this persists, check that this host can reach that \
     service, and that not too many processes call it concurrently";

/// Provides the credentials of a source from memory.
pub(in crate::storage::cloud) struct CachedCredentials<C> {
    fetcher: Arc<Fetcher<C>>,
    /// The latest fetch, which may have finished.
    latest_fetch: Mutex<Option<SharedFetch>>,
}

/// One fetch, for which several requests can wait. It leaves its result in the [`State`].
type SharedFetch = Shared<BoxFuture<'static, ()>>;

/// All that a fetch needs, which may outlive the request that has started it.
struct Fetcher<C> {
    source: Box<dyn Source<C>>,
    /// The connector through which the source sends its requests.
    connector: CredentialConnector,
    /// The hint for a person without credentials, which says where the source looks for them.
    help: &'static str,
    clock: Arc<dyn Clock>,
    state: Mutex<State<C>>,
}

/// Counts how often the credentials have been replaced by different ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Generation(u64);

impl<C: PartialEq + Send + Sync + 'static> CachedCredentials<C> {
    pub(in crate::storage::cloud) fn new(
        source: Box<dyn Source<C>>,
        connector: CredentialConnector,
        help: &'static str,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let fetcher = Fetcher { source, connector, help, clock, state: Mutex::new(State::new()) };
        Self { fetcher: Arc::new(fetcher), latest_fetch: Mutex::default() }
    }

    /// The generation of the credentials with which a request would be signed now.
    pub(super) fn generation(&self) -> Generation {
        self.fetcher.state.lock().generation
    }

    /// Tries to replace the credentials of a generation that the store has `refused`, and returns
    /// whether there are others now.
    ///
    /// # Errors
    /// Their source has an outage, so that the refusal is no reason to give up. Or it has failed in
    /// another way, which the user has to mend, and of which the store's answer would say nothing.
    pub(super) async fn replace(&self, refused: Generation) -> object_store::Result<bool> {
        // A store that skips signatures has never had any, and must not ask the host's metadata service now.
        if self.fetcher.state.lock().last.is_none() {
            return Ok(false);
        }

        // A routine fetch that is in flight may bring new ones. But it may also come back with the
        // same, from the source's memory, so we do not leave it at that.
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
                let message = "the store refuses the last credentials, and there are no new ones";
                let refusal = Error::new(ErrorKind::PermissionDenied, message);
                let refusal = refusal.with_hint(error.hint().unwrap_or(self.fetcher.help));
                // As a generic error, it would leave open whether the request was applied.
                let source = refusal.caused_by(error.without_hint()).into();
                Err(object_store::Error::PermissionDenied { path: String::new(), source })
            }
            None => Ok(false),
        }
    }

    /// Returns the fetch that is in flight, or starts one unless it is too soon for that. A fetch
    /// that needs no waiting, as for keys in a file, has ended when this returns.
    fn join_or_start_fetch(&self, refresh_reason: RefreshReason) -> Option<SharedFetch> {
        let mut latest = self.latest_fetch.lock();
        // `peek` has a result once the fetch has finished.
        let in_flight = latest.as_ref().filter(|fetch| fetch.peek().is_none()).cloned();
        if let Some(fetch) = in_flight {
            drop(latest);
            // The task below ends with its runtime, which may be a short-lived one of the program.
            // The fetch must still come to an end, or we would never start another.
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

        // A task of its own keeps the fetch going if this request gives up, or does not wait.
        if fetch.clone().now_or_never().is_none() {
            tokio::spawn(fetch.clone());
        }
        Some(fetch)
    }
}

#[async_trait]
impl<C: PartialEq + Send + Sync + 'static> CredentialProvider for CachedCredentials<C> {
    type Credential = C;

    /// Called before each request to the store. It fails only if there never were any credentials.
    async fn get_credential(&self) -> object_store::Result<Arc<C>> {
        let Fetcher { clock, state, .. } = &*self.fetcher;
        if let Some(fetch) = self.join_or_start_fetch(RefreshReason::Due) {
            let are_valid = state.lock().has_valid_credentials(clock.now().boot);
            if !are_valid {
                fetch.await;
            }
        }

        // We use the last ones however old they are. They may well work, and if they do not, the
        // store refuses them, which is no worse than failing the request here.
        let state = state.lock();
        match (&state.last, &state.failure) {
            (Some(last), _) => Ok(Arc::clone(&last.credentials)),
            (None, Some(failure)) => Err(wrap(failure.clone())),
            (None, None) => unreachable!("the first fetch has ended, with one or the other"),
        }
    }
}

// Written by hand, because some types of credentials would print their secrets.
impl<C> fmt::Debug for CachedCredentials<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CachedCredentials").finish_non_exhaustive()
    }
}

impl<C: PartialEq> Fetcher<C> {
    /// Asks the source, and notes the result in the state.
    async fn fetch(self: Arc<Self>, refresh_reason: RefreshReason) {
        loop {
            let error = match self.ask_source(refresh_reason).await {
                Ok(fetched) => return self.state.lock().on_success(fetched, self.clock.now()),
                Err(error) => error,
            };

            if self.state.lock().last.is_some() {
                let reason = error.without_hint();
                tracing::warn!(%reason, "no new credentials: using the last ones");
            }
            let retry_at = self.state.lock().on_failure(error, self.clock.now().boot);
            match retry_at {
                Some(retry_at) => self.clock.sleep_until(retry_at).await,
                None => return,
            }
        }
    }

    /// Asks the source once. The error has the kind `Unavailable` if asking again may help.
    async fn ask_source(&self, refresh_reason: RefreshReason) -> Result<Fetched<C>, Error> {
        // A reason may quote a setting, or a request that the service has refused.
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

        // A fetch that hung for good would keep us from ever starting another.
        let result = timeout(&*self.clock, SOURCE_TIMEOUT, self.source.fetch(refresh_reason)).await;
        let outcome = self.connector.take_last_outcome();
        let reason = match result {
            Ok(Ok(fetched)) => return Ok(fetched),
            Ok(Err(reason)) => without_quoted_input(&reason),
            Err(timed_out) => return Err(outage(timed_out.to_string())),
        };
        Err(match outcome {
            Some(Outcome::Outage) => outage(reason),
            Some(Outcome::NotSent(error)) => error,
            Some(Outcome::Refused { explanation }) if !reason.contains(&explanation) => {
                missing(format!("{reason}: {explanation}"))
            }
            _ => missing(reason),
        })
    }
}

/// What the fetches so far have brought, and when the next may begin.
struct State<C> {
    last: Option<LastCredentials<C>>,
    generation: Generation,
    /// The error of the latest fetch, if that has failed.
    failure: Option<Error>,
    failures_in_a_row: u32,
    due_at: BootTime,
    /// Until then, a refusal by the store starts no fetch.
    refusal_pause_end: BootTime,
}

struct LastCredentials<C> {
    credentials: Arc<C>,
    /// `None` if they never expire.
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

    /// Returns whether a fetch may begin now, in which case the caller has to begin it.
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
                // An agent may return the same keys until shortly before their end. Within the
                // margin, we therefore ask again only when half of the remaining time has passed.
                let left = end.since(now.wall);
                (Some(left), left.saturating_sub(EXPIRY_MARGIN).max(left / 2).max(PAUSE))
            }
            Expiry::Never => (None, REREAD_INTERVAL),
            // Such credentials often come from an SDK that renews them 10 minutes before their end.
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

    /// Notes a failure, and returns when the same fetch is to try again, if it is.
    fn on_failure(&mut self, error: Error, now: BootTime) -> Option<BootTime> {
        let is_outage = error.kind() == ErrorKind::Unavailable;
        // Any other failure would only repeat. It has to last long enough for a request that has
        // given up on this fetch to learn of it when it is repeated.
        let factor = 2_u32.saturating_pow(self.failures_in_a_row);
        let pause = if is_outage { FIRST_RETRY_PAUSE.saturating_mul(factor) } else { PAUSE };
        self.due_at = now.plus(pause.min(PAUSE));
        self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
        self.failure = Some(error);

        if is_outage && self.failures_in_a_row <= SILENT_RETRIES { Some(self.due_at) } else { None }
    }
}

/// Wraps an error so that it can pass through `object_store`. Because it has a hint, the transport
/// finds it again among the causes, and reports it with its own kind.
fn wrap(error: Error) -> object_store::Error {
    object_store::Error::Generic { store: "credentials", source: error.into() }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst};

    use super::*;
    use crate::runtime::clock::WallTime;
    use proto::types::error::with_causes;

    /// A clock, in seconds, and a source, both of which the test controls.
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

    /// The key for a request at this second, or `None` if the request has to wait.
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

        // Another request that was signed with the old key needs no fetch of its own.
        assert_eq!(key_at(10, &world, &cache), Some(2));
        assert!(cache.replace(refused).await.unwrap());
        assert_eq!(world.fetches.load(SeqCst), 3);
    }
}
