//! Refreshes the login of a user who signs in through another identity provider, such as Okta.
//!
//! Google calls this *workforce identity federation*. `reqsign-google` has no provider for it. Its
//! provider for ordinary users sends the client in the body, and drops a new refresh token.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use reqsign_core::{Context, Error, ProvideCredential, Result};
use reqsign_google::{Credential, TokenCredentialProvider};
use serde::Deserialize;
use url::form_urlencoded;

use crate::runtime::mutex::Mutex;

/// A credentials file of the type `external_account_authorized_user`.
#[derive(Clone, Deserialize)]
pub(super) struct WorkforceUser {
    token_url: String,
    client_id: String,
    client_secret: String,
    refresh_token: String,
    /// The refresh token that the service has issued in place of the file's. Clones share it.
    #[serde(skip)]
    newer_token: Arc<Mutex<Option<String>>>,
}

#[derive(Deserialize)]
struct Issued {
    access_token: String,
    /// The token's remaining lifetime in seconds.
    expires_in: u32,
    refresh_token: Option<String>,
}

impl ProvideCredential for WorkforceUser {
    type Credential = Credential;

    async fn provide_credential(&self, context: &Context) -> Result<Option<Credential>> {
        let newer_token = self.newer_token.lock().clone();
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "refresh_token")
            .append_pair("refresh_token", newer_token.as_ref().unwrap_or(&self.refresh_token))
            .finish();
        let client = BASE64_STANDARD.encode(format!("{}:{}", self.client_id, self.client_secret));
        let request = http::Request::post(&self.token_url)
            .header(AUTHORIZATION, format!("Basic {client}"))
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(form.into())
            .map_err(|_| Error::config_invalid("failed to build the request"))?;

        let response = context.http_send(request).await?;
        // `last_failure` reports the status of a refusal. The parser's error could quote a token.
        let issued: Issued = serde_json::from_slice(response.body())
            .map_err(|_| Error::unexpected("failed to parse the response"))?;
        *self.newer_token.lock() = issued.refresh_token.or(newer_token);
        let lifetime = Duration::from_secs(issued.expires_in.into());
        let token = TokenCredentialProvider::new(issued.access_token).with_expires_in(lifetime);
        token.provide_credential(context).await
    }
}

// Not derived, because it would print the secrets.
impl fmt::Debug for WorkforceUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkforceUser").finish_non_exhaustive()
    }
}
