//! Credentials that survive a short outage of their source.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use object_store::CredentialProvider;

use crate::runtime::clock::{BootTime, Clock, timeout};
use crate::runtime::mutex::Mutex;
use crate::storage::requests::failure::BoxError;
use crate::types::error::{Error, ErrorKind, with_causes};

/// How long a request waits for new credentials while the last ones are still valid.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a source may take. It is long because some sources are programs that ask a person for a code.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long credentials are valid after their source last returned them. Every source fetches new ones at
/// least this long before the old ones expire.
const VALID_FOR: Duration = Duration::from_secs(4 * 60);

/// Credentials from a source. During an outage of the source, the last ones.
#[derive(Debug)]
pub(super) struct CachedCredentials<C> {
    source: Arc<dyn CredentialProvider<Credential = C>>,
    /// The hint for a person without credentials: where the source reads them.
    help: &'static str,
    clock: Arc<dyn Clock>,
    /// The last ones, and when the source returned them.
    last: Mutex<Option<(Arc<C>, BootTime)>>,
    fetch: Mutex<Option<SharedFetch<C>>>,
}

/// One fetch from the source, for which all requests wait together.
type SharedFetch<C> = Shared<BoxFuture<'static, Result<Arc<C>, Arc<object_store::Error>>>>;

impl<C: Send + Sync + 'static> CachedCredentials<C> {
    pub(super) fn new(
        source: Arc<dyn CredentialProvider<Credential = C>>,
        help: &'static str,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { source, help, clock, last: Mutex::default(), fetch: Mutex::default() }
    }

    /// Joins the running fetch, or starts one.
    fn fetch(&self) -> SharedFetch<C> {
        let mut latest = self.fetch.lock();
        if let Some(fetch) = latest.as_ref().filter(|fetch| fetch.peek().is_none()) {
            return fetch.clone();
        }
        let source = Arc::clone(&self.source);
        let clock = Arc::clone(&self.clock);
        let fetch = async move {
            let result = timeout(&*clock, SOURCE_TIMEOUT, source.get_credential()).await;
            result.unwrap_or_else(|timed_out| Err(failure(timed_out))).map_err(Arc::new)
        };
        latest.insert(fetch.boxed().shared()).clone()
    }

    /// Whether the last credentials are certainly still valid.
    fn are_valid(&self) -> bool {
        let now = self.clock.now().boot;
        self.last.lock().as_ref().is_some_and(|(_, fetched)| now.since(*fetched) < VALID_FOR)
    }
}

#[async_trait]
impl<C: std::fmt::Debug + Send + Sync + 'static> CredentialProvider for CachedCredentials<C> {
    type Credential = C;

    async fn get_credential(&self) -> object_store::Result<Arc<C>> {
        let fetch = self.fetch();
        // The source nearly always has them in memory.
        let result = match fetch.clone().now_or_never() {
            Some(result) => Ok(result),
            None => {
                // The fetch continues when this request times out: the next request may use its result.
                drop(tokio::spawn(fetch.clone()));
                if self.are_valid() {
                    timeout(&*self.clock, REFRESH_TIMEOUT, fetch).await
                } else {
                    // The request's own timeout ends this wait.
                    Ok(fetch.await)
                }
            }
        };
        let reason = match result {
            Ok(Ok(credentials)) => {
                *self.last.lock() = Some((Arc::clone(&credentials), self.clock.now().boot));
                return Ok(credentials);
            }
            Ok(Err(error)) => match &*error {
                object_store::Error::Generic { source, .. } => with_causes(&**source),
                other => with_causes(other),
            },
            Err(timed_out) => timed_out.to_string(),
        };
        if let Some((last, _)) = &*self.last.lock() {
            tracing::warn!(%reason, "no new credentials: using the last ones");
            return Ok(Arc::clone(last));
        }
        let error =
            Error::new(ErrorKind::MissingCredentials, "there are no credentials for the store")
                .with_hint(self.help)
                .caused_by(reason);
        Err(failure(error))
    }
}

pub(super) fn failure(source: impl Into<BoxError>) -> object_store::Error {
    object_store::Error::Generic { store: "credentials", source: source.into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::clock::SystemClock;

    /// A source that the test controls.
    #[derive(Debug)]
    struct Source(Mutex<Next>);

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
            let next = *self.0.lock();
            match next {
                Next::Returns(credentials) => Ok(Arc::new(credentials)),
                Next::Fails => Err(failure("is down")),
                Next::Hangs => std::future::pending().await,
            }
        }
    }

    #[tokio::test]
    async fn last_credentials_survive_an_outage_of_the_source() {
        let source = Arc::new(Source(Mutex::new(Next::Fails)));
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
            *source.0.lock() = next;
            assert_eq!(*cached.get_credential().await.unwrap(), expected, "{next:?}");
        }
    }
}
