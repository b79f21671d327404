//! Fetches, caches and refreshes the credentials that sign requests to the store.
//!
//! Credentials come from a [`Source`], of which there are three kinds:
//!
//! - Our own sources, in `credentials.rs` under `aws/`, `azure/` and `gcp/`. Most use `reqsign`,
//!   either for a login that `object_store` lacks, or because its provider would read the process's
//!   environment variables instead of the store's, or bypass [`secret_file`].
//! - The application's own [`callback`].
//! - For everything else, an `object_store` provider wrapped in a [`ProviderSource`].
//!
//! The remaining parts are the same for every cloud:
//!
//! - [`client`] sends a source's requests, and distinguishes an outage from a service that doesn't
//!   exist.
//! - [`cache`] decides when to call the source, so that requests don't wait for it unnecessarily.
//! - [`reauthenticate`] fetches new credentials if the store rejects the current ones, and retries
//!   the request.
//! - [`last_failure`] keeps the cause of a failure that `reqsign` would discard.

pub(super) mod cache;
mod callback;
pub(super) mod client;
pub(super) mod last_failure;
pub(super) mod program;
pub(super) mod reauthenticate;
pub(super) mod reqsign;
pub(super) mod secret_file;

use std::sync::Arc;

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::client::HttpClient;

use crate::cloud::credentials::client::CredentialConnector;
use crate::cloud::http::options::client_options;
use crate::cloud::settings::Settings;
use crate::config::credentials::RefreshReason;
use crate::runtime::clock::WallTime;
use crate::runtime::mutex::Mutex;
use crate::secrets::builder_errors::Diagnosis;
use crate::secrets::provider_errors::explain_built_in;

/// The advice shown when a source that this process has used disappears.
#[cfg(any(feature = "aws-base", feature = "gcp-base"))]
pub(super) const RESTART_ADVICE: &str =
    "to move to another source of credentials, such as a role, restart the process";

/// A source of credentials of type `C`. The cache never calls it concurrently.
#[async_trait]
pub(super) trait Source<C>: Send + Sync {
    /// Fetches credentials. On failure, returns a human-readable reason. It must not include a
    /// parser's error, which could quote a secret.
    async fn fetch(&self, refresh_reason: RefreshReason) -> Result<Fetched<C>, String>;
}

/// The result of a successful fetch.
pub(super) struct Fetched<C> {
    pub(super) credentials: Arc<C>,
    pub(super) expiry: Expiry,
}

/// When credentials expire.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "aws-base"), allow(dead_code))]
pub(super) enum Expiry {
    At(WallTime),
    /// The credentials don't expire, like static keys in a file. A login tool may still replace
    /// them.
    Never,
    /// The source didn't report an expiry, and calling it may be expensive.
    Unknown,
    /// Only the source knows the expiry. It caches the credentials itself, and refreshes them a few
    /// minutes before they expire.
    Hidden,
}

type Provider<C> = Arc<dyn CredentialProvider<Credential = C>>;

/// Adapts an `object_store` credential provider into a source.
pub(super) struct ProviderSource<C> {
    provider: Mutex<Provider<C>>,
    /// Creates a provider with an empty cache. The trait has no way to clear an existing one.
    renew: Box<dyn Fn() -> object_store::Result<Provider<C>> + Send + Sync>,
    diagnosis: Diagnosis,
}

impl<C: 'static> ProviderSource<C> {
    /// Wraps the provider that `make` returns. When the store rejects its credentials, `make` is
    /// called again, which also rereads the provider's key file.
    ///
    /// # Errors
    /// Fails if the first call to `make` fails.
    pub(super) fn built_in(
        make: impl Fn() -> object_store::Result<Provider<C>> + Send + Sync + 'static,
        diagnosis: Diagnosis,
    ) -> object_store::Result<Self> {
        Ok(Self { provider: Mutex::new(make()?), renew: Box::new(make), diagnosis })
    }
}

#[async_trait]
impl<C: Send + Sync + 'static> Source<C> for ProviderSource<C> {
    async fn fetch(&self, refresh_reason: RefreshReason) -> Result<Fetched<C>, String> {
        if refresh_reason == RefreshReason::Refused {
            let renewed =
                (self.renew)().map_err(|error| self.diagnosis.explain(&error).to_string())?;
            *self.provider.lock() = renewed;
        }
        let provider = Arc::clone(&*self.provider.lock());
        let credentials =
            provider.get_credential().await.map_err(|error| explain_built_in(&error))?;
        Ok(Fetched { credentials, expiry: Expiry::Hidden })
    }
}

/// Creates a client with the same options as the store's client, so that token services are reached
/// the same way (through the same proxy, for example).
fn service_client<K>(connector: &CredentialConnector, settings: &Settings<K>) -> HttpClient {
    let mut options = client_options();
    for setting in settings.iter() {
        // Skip settings that aren't HTTP client options.
        if let Ok(key) = setting.name.parse() {
            options = options.with_config(key, &setting.value);
        }
    }
    connector.client(options)
}

/// Checks that a bearer `token` can be sent in a header, and converts it to a store's credentials.
#[cfg(any(feature = "azure-base", feature = "gcp-base"))]
pub(super) fn bearer<C>(
    token: &str,
    end: Option<std::time::SystemTime>,
    convert: impl FnOnce(String) -> C,
) -> Result<Fetched<C>, String> {
    if token.is_empty() || !token.chars().all(|letter| letter.is_ascii_graphic()) {
        return Err("the access token is empty, or has an unusual character".to_owned());
    }
    let expiry = end.map_or(Expiry::Unknown, |end| Expiry::At(end.into()));
    Ok(Fetched { credentials: Arc::new(convert(token.to_owned())), expiry })
}
