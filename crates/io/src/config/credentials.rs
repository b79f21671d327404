//! Credentials from the user's own callback.

use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use futures::FutureExt;
use futures::future::BoxFuture;

/// The error that a credentials callback returns. It can be any error or a string.
///
/// Its message is shown to users, so it must not contain secrets.
pub type CallbackError = Box<dyn StdError + Send + Sync>;

/// Access keys or a token for one cloud provider, with an optional expiry time.
#[derive(Clone)]
#[must_use]
pub struct Credentials {
    pub(crate) secret: Secret,
    pub(crate) expires_at: Option<SystemTime>,
}

#[derive(Clone)]
#[cfg_attr(
    not(all(feature = "aws-base", feature = "azure-base")),
    allow(dead_code, reason = "each cloud reads only its own")
)]
pub(crate) enum Secret {
    AwsKeys { key_id: String, secret_key: String, session_token: Option<String> },
    BearerToken(String),
    AzureAccountKey(String),
    AzureSignature(String),
}

impl Credentials {
    /// Creates credentials for `s3://` from AWS access keys. Temporary keys also need their session
    /// token.
    pub fn aws_keys(
        key_id: impl Into<String>,
        secret_key: impl Into<String>,
        session_token: Option<String>,
    ) -> Self {
        let (key_id, secret_key) = (key_id.into(), secret_key.into());
        Self::new(Secret::AwsKeys { key_id, secret_key, session_token })
    }

    /// Creates credentials for `gs://` or `az://` from an OAuth access token.
    pub fn bearer_token(token: impl Into<String>) -> Self {
        Self::new(Secret::BearerToken(token.into()))
    }

    /// Creates credentials for `az://` from a Base64-encoded storage account key.
    pub fn azure_account_key(key: impl Into<String>) -> Self {
        Self::new(Secret::AzureAccountKey(key.into()))
    }

    /// Creates credentials for `az://` from a shared access signature (SAS), given as a URL query
    /// string: `sv=…&sig=…`.
    pub fn azure_sas(query: impl Into<String>) -> Self {
        Self::new(Secret::AzureSignature(query.into()))
    }

    /// Sets when the credentials expire, according to this host's wall clock.
    ///
    /// They are refreshed 5 minutes before they expire, or halfway through their lifetime if they
    /// last less than 10 minutes. Credentials without an expiry time are refreshed every 5 minutes.
    pub fn expires_at(self, time: SystemTime) -> Self {
        Self { expires_at: Some(time), ..self }
    }

    fn new(secret: Secret) -> Self {
        Self { secret, expires_at: None }
    }
}

// Not derived, to keep secrets out of logs.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("expires_at", &self.expires_at).finish_non_exhaustive()
    }
}

/// Why the callback is being asked for credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RefreshReason {
    /// There are no credentials yet, or the current ones are due for a refresh.
    Due,
    /// The store rejected the previous credentials. The callback must not return cached ones.
    Refused,
}

type Answer = BoxFuture<'static, Result<Credentials, CallbackError>>;

/// The user's credentials callback, type-erased.
#[derive(Clone)]
pub struct Callback {
    call: Arc<dyn Fn(RefreshReason) -> Answer + Send + Sync>,
    address: usize,
}

impl Callback {
    /// Wraps `callback`, whose address becomes its identity.
    pub fn new<F, A>(callback: Arc<F>) -> Self
    where
        F: Fn(RefreshReason) -> A + Send + Sync + ?Sized + 'static,
        A: Future<Output = Result<Credentials, CallbackError>> + Send + 'static,
    {
        let address = Arc::as_ptr(&callback).addr();
        Self { call: Arc::new(move |refresh_reason| callback(refresh_reason).boxed()), address }
    }

    pub(crate) fn call(&self, refresh_reason: RefreshReason) -> Answer {
        (self.call)(refresh_reason)
    }

    /// Returns a number that identifies this callback: the address of the user's `Arc`.
    ///
    /// A client keeps that `Arc` alive, so no other callback can reuse the address while the client
    /// is in use or can be shared.
    pub fn identity(&self) -> usize {
        self.address
    }
}

impl fmt::Debug for Callback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Callback").finish_non_exhaustive()
    }
}
