//! Gets bearer tokens from `reqsign`'s providers for Azure and Google, and says why one failed.
//!
//! These providers often replace our error with one that names neither the host nor the cause, and
//! drop the status of a response. So we record the failure of their latest request or program.

use std::sync::Arc;

use bytes::Bytes;
use reqsign_core::time::Timestamp;
use reqsign_core::{CommandExecute, CommandOutput, Context, HttpSend, ProvideCredential, Result};

use crate::cloud::credentials::client::CredentialConnector;
use crate::cloud::credentials::reqsign::{self, Http};
use crate::cloud::credentials::reqsign_errors::explain;
use crate::cloud::credentials::{Expiry, Fetched, checked_token};
use crate::cloud::settings::Settings;
use crate::runtime::mutex::Mutex;

/// Runs providers with one store's variables and HTTP client.
pub(in crate::cloud) struct TokenProviders {
    context: Context,
    recorder: Recorder,
}

impl TokenProviders {
    pub(in crate::cloud) fn new<K>(
        connector: &CredentialConnector,
        settings: &Settings<K>,
    ) -> Self {
        let variables = settings.variables();
        let http = Http::new(connector, settings);
        let inner = reqsign::context(variables, reqsign::environment(variables), http);
        let recorder = Recorder { inner: inner.clone(), failure: Arc::default() };
        let context = inner.with_http_send(recorder.clone()).with_command_execute(recorder.clone());
        Self { context, recorder }
    }

    /// Returns the provider's credentials, or a reason that quotes no secret.
    pub(in crate::cloud) async fn ask<P: ProvideCredential>(
        &self,
        provider: P,
    ) -> std::result::Result<P::Credential, String> {
        let found = provider.provide_credential(&self.context).await;
        let failure = self.recorder.failure.lock().take();
        match found {
            Ok(Some(credentials)) => Ok(credentials),
            Ok(None) => Err(failure.unwrap_or_else(|| "no token was issued".to_owned())),
            Err(error) => Err(failure.unwrap_or_else(|| explain(&error))),
        }
    }
}

/// Checks that `token` can be sent in a header, and converts it to a store's credentials.
pub(in crate::cloud) fn bearer<C>(
    token: &str,
    end: Option<Timestamp>,
    convert: impl FnOnce(String) -> C,
) -> std::result::Result<Fetched<C>, String> {
    let credentials = Arc::new(convert(checked_token(token.to_owned())?));
    let expiry = end.map_or(Expiry::Unknown, |end| Expiry::At(end.as_system_time().into()));
    Ok(Fetched { credentials, expiry })
}

#[derive(Clone, Debug)]
struct Recorder {
    inner: Context,
    /// Why the latest request or program of any clone failed, if it did.
    failure: Arc<Mutex<Option<String>>>,
}

impl HttpSend for Recorder {
    async fn http_send(&self, request: http::Request<Bytes>) -> Result<http::Response<Bytes>> {
        let host = request.uri().host().unwrap_or_default().to_owned();
        let result = self.inner.http_send(request).await;
        *self.failure.lock() = match &result {
            Ok(response) if response.status().is_success() => None,
            Ok(refusal) => Some(format!("the credential service {host} says {}", refusal.status())),
            Err(error) => Some(explain(error)),
        };
        result
    }
}

impl CommandExecute for Recorder {
    async fn command_execute<'a>(
        &'a self,
        program: &'a str,
        args: &'a [&'a str],
    ) -> Result<CommandOutput> {
        let result = self.inner.command_execute(program, args).await;
        *self.failure.lock() = result.as_ref().err().map(explain);
        result
    }
}
