//! Credentials that survive a short outage of their source.
//!
//! `object_store` asks for credentials before each request. Its sources usually answer from memory,
//! but some minutes before the credentials expire, they fetch new ones from a metadata service or a
//! token service. If that fails or hangs, so does the request, although the old credentials still
//! work. A holder would then lose its lease to an outage that has nothing to do with the store. So
//! we remember the last credentials, and fall back to them (hazard H20).

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use object_store::CredentialProvider;

use crate::runtime::clock::{BootTime, Clock, timeout};
use crate::runtime::mutex::Mutex;
use crate::storage::transport::error::BoxError;
use crate::types::error::{Error, ErrorKind, with_causes};

/// How long a request waits for new credentials while the last ones are still valid. A healthy
/// source usually answers within it, and a longer wait would use up the time of a renewal.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a source may take. It is long, because some sources are programs that ask a person for
/// a code.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long we take credentials to be valid after their source last returned them. The built-in
/// sources fetch new ones four or five minutes before the old ones expire. Credentials that live
/// for less, or those of the program's own provider, may expire sooner, and the store then denies
/// the request.
const VALID_FOR: Duration = Duration::from_secs(4 * 60);

/// Provides the credentials of a source, and during an outage of the source its last ones.
#[derive(Debug)]
pub(super) struct CachedCredentials<C> {
    source: Arc<dyn CredentialProvider<Credential = C>>,
    /// The hint for a person without credentials, which says where the source looks for them.
    help: &'static str,
    clock: Arc<dyn Clock>,
    last: Mutex<Option<LastCredentials<C>>>,
    /// The latest fetch, which may have finished.
    fetch: Mutex<Option<SharedFetch<C>>>,
}

#[derive(Debug)]
struct LastCredentials<C> {
    credentials: Arc<C>,
    returned_at: BootTime,
}

/// One call of the source, for which all requests wait together.
type SharedFetch<C> = Shared<BoxFuture<'static, Result<Arc<C>, Arc<object_store::Error>>>>;

impl<C: Send + Sync + 'static> CachedCredentials<C> {
    pub(super) fn new(
        source: Arc<dyn CredentialProvider<Credential = C>>,
        help: &'static str,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { source, help, clock, last: Mutex::default(), fetch: Mutex::default() }
    }

    /// Asks the source for credentials. The error is the reason why there are none, as text.
    async fn ask_source(&self) -> Result<Arc<C>, String> {
        let fetch = self.join_or_start_fetch();

        // The source nearly always has them in memory, and then we need no task and no timer.
        if let Some(result) = fetch.clone().now_or_never() {
            return result.map_err(|error| describe(&error));
        }

        // A task of its own keeps the fetch going when this request gives up. Otherwise a source
        // that is slower than our requests are patient would make no progress between them. The
        // task drops its result, but the built-in sources keep their credentials in memory, where a
        // later request finds them.
        tokio::spawn(fetch.clone());

        let result = if self.has_valid_credentials() {
            // We have something to fall back to, so a renewal must not wait for long. After the
            // error of this timeout, `get_credential` uses the last credentials.
            let limited = timeout(&*self.clock, REFRESH_TIMEOUT, fetch).await;
            limited.map_err(|timed_out| timed_out.to_string())?
        } else {
            // We have no credentials, or only ones that may have expired. To give up early would
            // turn a slow source into an error or a denial, so we wait for the fetch. If the
            // request's own timeout comes first, it drops this future, and the request fails
            // without trying the last credentials.
            fetch.await
        };
        result.map_err(|error| describe(&error))
    }

    /// Returns the fetch that is in flight, or else a new one. Without the sharing, every request
    /// during an outage would start another, and a person might be asked for many codes.
    fn join_or_start_fetch(&self) -> SharedFetch<C> {
        let mut latest = self.fetch.lock();
        // `peek` has a result once the fetch has finished. If we joined such a fetch, we would
        // return its credentials or its error for ever.
        if let Some(fetch) = &*latest
            && fetch.peek().is_none()
        {
            return fetch.clone();
        }

        let source = Arc::clone(&self.source);
        let clock = Arc::clone(&self.clock);
        let fetch = async move {
            // A fetch that hung for good would keep us from ever starting another.
            match timeout(&*clock, SOURCE_TIMEOUT, source.get_credential()).await {
                Ok(result) => result.map_err(Arc::new),
                Err(timed_out) => Err(Arc::new(credential_error(timed_out))),
            }
        };
        latest.insert(fetch.boxed().shared()).clone()
    }

    /// Whether the last credentials are recent enough to count as valid. It is false before the
    /// source's first success, and [`VALID_FOR`] after its last. That only decides how long we wait
    /// for new ones: for [`REFRESH_TIMEOUT`] if true, and otherwise until the fetch ends.
    fn has_valid_credentials(&self) -> bool {
        let now = self.clock.now().boot;
        self.last.lock().as_ref().is_some_and(|last| now.since(last.returned_at) < VALID_FOR)
    }
}

#[async_trait]
impl<C: std::fmt::Debug + Send + Sync + 'static> CredentialProvider for CachedCredentials<C> {
    type Credential = C;

    /// Called before each request to the store. It returns the source's credentials, or the last
    /// ones if the source fails or is slow, and so fails only if there never were any.
    async fn get_credential(&self) -> object_store::Result<Arc<C>> {
        let reason = match self.ask_source().await {
            Ok(credentials) => {
                let returned_at = self.clock.now().boot;
                let last = LastCredentials { credentials: Arc::clone(&credentials), returned_at };
                *self.last.lock() = Some(last);
                return Ok(credentials);
            }
            Err(reason) => reason,
        };

        // We use the last ones however old they are. They may well work, and if they do not, the
        // store denies the request, which is no worse than failing it here.
        if let Some(last) = &*self.last.lock() {
            tracing::warn!(%reason, "no new credentials: using the last ones");
            return Ok(Arc::clone(&last.credentials));
        }

        let error =
            Error::new(ErrorKind::MissingCredentials, "there are no credentials for the store")
                .with_hint(self.help)
                .caused_by(reason);
        Err(credential_error(error))
    }
}

/// The text of a source's error, without the "Generic … error" that `object_store` puts before it.
fn describe(error: &object_store::Error) -> String {
    match error {
        object_store::Error::Generic { source, .. } => with_causes(&**source),
        // The other variants, which a program's own provider may return, have no such prefix.
        other => with_causes(other),
    }
}

/// Wraps an error so that it can pass through `object_store`. If `source` is an error of ours with
/// a hint, the transport finds it again among the causes, and reports it with its own kind.
pub(super) fn credential_error(source: impl Into<BoxError>) -> object_store::Error {
    object_store::Error::Generic { store: "credentials", source: source.into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::clock::SystemClock;

    /// A source that the test controls.
    #[derive(Debug)]
    struct Source {
        next: Mutex<Next>,
    }

    #[derive(Clone, Copy, Debug)]
    enum Next {
        Returns(u32),
        Fails,
        Hangs,
    }

    #[async_trait]
    impl CredentialProvider for Source {
        type Credential = u32;

        async fn get_credential(&self) -> object_store::Result<Arc<u32>> {
            let next = *self.next.lock();
            match next {
                Next::Returns(credentials) => Ok(Arc::new(credentials)),
                Next::Fails => Err(credential_error("is down")),
                Next::Hangs => std::future::pending().await,
            }
        }
    }

    #[tokio::test]
    async fn last_credentials_survive_an_outage_of_the_source() {
        let source = Arc::new(Source { next: Mutex::new(Next::Fails) });
        let cached =
            CachedCredentials::new(Arc::clone(&source) as _, "a hint", Arc::new(SystemClock));
        let error = with_causes(&cached.get_credential().await.unwrap_err());
        assert!(error.contains("no credentials") && error.contains("is down"), "{error}");
        for (next, expected) in [
            (Next::Returns(1), 1_u32),
            (Next::Fails, 1),
            (Next::Returns(2), 2),
            (Next::Hangs, 2),
            (Next::Fails, 2),
        ] {
            *source.next.lock() = next;
            assert_eq!(*cached.get_credential().await.unwrap(), expected, "{next:?}");
        }
    }
}
