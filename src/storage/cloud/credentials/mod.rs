//! The credentials with which requests are signed, from their source to the store's answer.
//!
//! A [`Source`] fetches credentials. Ours are in the `credentials.rs` of `aws/`, `azure/` and `gcp/`.
//! They read what `object_store` does not: the files of the AWS tools and Google's federated logins, both with
//! the library `reqsign`. They also replace those providers of `object_store` that would use the variables of the
//! process and not of the store: Google's metadata service, and the command `az`.
//! The program may have a [`callback`] of its own. All others are providers of `object_store`, behind
//! a [`ProviderSource`]. The rest is the same for every cloud:
//!
//! - [`client`] sends a source's requests, and tells an outage from a service that is not there.
//! - [`cache`] decides when the source is asked, so that no request waits for it without need.
//! - [`reauthenticate`] asks it again if the store refuses the credentials, and repeats the request.

pub(super) mod cache;
mod callback;
pub(super) mod client;
pub(super) mod program;
pub(super) mod reauthenticate;
#[cfg(any(feature = "aws-base", feature = "gcp-base"))]
pub(super) mod reqsign;

use std::sync::Arc;

use async_trait::async_trait;
use object_store::CredentialProvider;
use proto::types::error::with_causes;

use crate::runtime::clock::WallTime;
use crate::runtime::mutex::Mutex;
use crate::storage::config::credentials::RefreshReason;

/// What to tell a person if a source has disappeared that this process has used.
#[cfg(any(feature = "aws-base", feature = "gcp-base"))]
pub(super) const RESTART_ADVICE: &str =
    "to move to another source of credentials, such as a role, restart the process";

/// Where credentials of the type `C` come from. The cache never makes two calls at once.
#[async_trait]
pub(super) trait Source<C>: Send + Sync {
    /// Gets credentials. The error is the reason why there are none, as text for a person.
    async fn fetch(&self, refresh_reason: RefreshReason) -> Result<Fetched<C>, String>;
}

/// What a source has returned.
pub(super) struct Fetched<C> {
    pub(super) credentials: Arc<C>,
    pub(super) expiry: Expiry,
}

/// When credentials stop working.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(any(feature = "aws-base", feature = "gcp-base")), allow(dead_code))]
pub(super) enum Expiry {
    At(WallTime),
    /// They have no end, like keys in a file. A login tool may still replace them.
    Never,
    /// The source has not said, and each call of it may be costly.
    Unknown,
    /// Only the source knows. It keeps them in memory, and renews them some minutes before the end.
    Hidden,
}

type Provider<C> = Arc<dyn CredentialProvider<Credential = C>>;

/// A provider of `object_store`, as a source.
pub(super) struct ProviderSource<C> {
    provider: Mutex<Provider<C>>,
    /// Returns a provider that remembers no credentials. The trait has no method to make it forget.
    renew: Box<dyn Fn() -> object_store::Result<Provider<C>> + Send + Sync>,
}

impl<C: 'static> ProviderSource<C> {
    /// The provider that `make` returns. It is made anew when the store refuses its credentials,
    /// and then also reads its key file again.
    ///
    /// # Errors
    /// The first call of `make` has failed.
    pub(super) fn built_in(
        make: impl Fn() -> object_store::Result<Provider<C>> + Send + Sync + 'static,
    ) -> object_store::Result<Self> {
        Ok(Self { provider: Mutex::new(make()?), renew: Box::new(make) })
    }
}

#[async_trait]
impl<C: Send + Sync + 'static> Source<C> for ProviderSource<C> {
    async fn fetch(&self, refresh_reason: RefreshReason) -> Result<Fetched<C>, String> {
        if refresh_reason == RefreshReason::Refused {
            let renewed = (self.renew)().map_err(|error| describe(&error))?;
            *self.provider.lock() = renewed;
        }
        let provider = Arc::clone(&*self.provider.lock());
        let credentials = provider.get_credential().await.map_err(|error| describe(&error))?;
        Ok(Fetched { credentials, expiry: Expiry::Hidden })
    }
}

/// Returns the bearer token if a header can hold it.
#[cfg(any(feature = "azure-base", feature = "gcp-base"))]
pub(super) fn checked_token(token: String) -> Result<String, String> {
    if token.is_empty() || !token.chars().all(|letter| letter.is_ascii_graphic()) {
        return Err("the access token is empty, or has an unusual character".to_owned());
    }
    Ok(token)
}

/// The text of a provider's error, without the "Generic … error" that `object_store` puts before it.
fn describe(error: &object_store::Error) -> String {
    match error {
        object_store::Error::Generic { source, .. } => with_causes(&**source),
        other => with_causes(other),
    }
}

/// Takes the input out of a JSON parser's message, which quotes any string that it has not expected.
///
/// That string can be all of the secrets. `aws secretsmanager get-secret-value`, for example, prints
/// a stored JSON document as one JSON string unless it is told otherwise.
pub(super) fn without_quoted_input(message: &str) -> String {
    let Some((before, quoted)) = message.split_once(": string \"") else {
        return message.to_owned();
    };
    match quoted.rsplit_once("\", expected ") {
        Some((_input, expected)) => format!("{before}: a string, expected {expected}"),
        None => format!("{before}: a string"),
    }
}
