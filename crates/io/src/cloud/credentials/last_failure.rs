//! Runs one of `reqsign`'s providers, and says why it failed.
//!
//! Many providers replace our error with one that names neither the host nor the cause, or drop the
//! status of a response. So we record the failure of their latest request, program or file read.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use reqsign_core::{
    CommandExecute, CommandOutput, Context, FileRead, HttpSend, ProvideCredential, Result,
};

use crate::runtime::mutex::Mutex;
use crate::secrets::provider_errors::explain;

/// Returns the provider's credentials, or a reason that quotes no secret.
pub(in crate::cloud) async fn ask<P: ProvideCredential>(
    context: &Context,
    provider: P,
) -> std::result::Result<P::Credential, String> {
    let recorder = Recorder { inner: context.clone(), failure: Arc::default() };
    let context = context.clone().with_http_send(recorder.clone());
    let context = context.with_command_execute(recorder.clone()).with_file_read(recorder.clone());
    let found = provider.provide_credential(&context).await;
    let failure = recorder.failure.lock().take();
    match found {
        Ok(Some(credentials)) => Ok(credentials),
        Ok(None) => Err(failure.unwrap_or_else(|| "no token was issued".to_owned())),
        Err(error) => Err(failure.unwrap_or_else(|| explain(&error))),
    }
}

#[derive(Clone, Debug)]
struct Recorder {
    inner: Context,
    /// Why the latest operation of any clone failed, if it did.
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

impl FileRead for Recorder {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>> {
        let result = self.inner.file_read(path).await;
        // A missing file may be optional, and otherwise the provider's error says which one it is.
        if let Err(error) = &result
            && Path::new(path).exists()
        {
            *self.failure.lock() = Some(explain(error));
        }
        result
    }
}
