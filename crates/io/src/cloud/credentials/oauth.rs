//! Requests an access token from an OAuth 2.0 token endpoint (RFC 6749).
//!
//! `object_store` can do this too, but only with a secret from a file that it reads itself, without
//! decoding it or limiting its size.

use std::sync::Arc;
use std::time::Duration;

use http::header::{ACCEPT, CONTENT_TYPE};
use object_store::client::{HttpClient, HttpError};
use proto::types::error::with_causes;
use serde::Deserialize;
use url::form_urlencoded;

use crate::cloud::credentials::client::CredentialConnector;
use crate::cloud::credentials::{Expiry, checked_token, service_client};
use crate::cloud::settings::Settings;
use crate::runtime::clock::Clock;

pub(in crate::cloud) struct TokenEndpoint {
    url: String,
    client: HttpClient,
    clock: Arc<dyn Clock>,
}

#[derive(Deserialize)]
struct IssuedToken {
    access_token: String,
    /// The token's remaining lifetime in seconds.
    expires_in: u32,
}

impl TokenEndpoint {
    pub(in crate::cloud) fn new<K>(
        url: String,
        settings: &Settings<K>,
        connector: &CredentialConnector,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        Self { url, client: service_client(connector, settings), clock: Arc::clone(clock) }
    }

    /// Sends `form` once, and returns the token and its expiry.
    pub(in crate::cloud) async fn request(
        &self,
        form: &[(&str, &str)],
    ) -> Result<(String, Expiry), String> {
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
        let request = http::Request::post(&self.url)
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(body.into())
            .map_err(|_| "the address of the credential service is invalid")?;
        let service =
            format!("the credential service {}", request.uri().host().unwrap_or_default());
        let failed =
            |error: HttpError| format!("no response from {service}: {}", with_causes(&error));

        let asked = self.clock.now().wall;
        let (head, body) = self.client.execute(request).await.map_err(failed)?.into_parts();
        let body = body.bytes().await.map_err(failed)?;
        if !head.status.is_success() {
            // Our HTTP client has already redacted the response.
            let refusal = String::from_utf8_lossy(&body);
            return Err(format!("{service} says {}: {}", head.status, refusal.trim()));
        }

        // Discard the parser's error, which could quote the token.
        let issued: IssuedToken = serde_json::from_slice(&body)
            .map_err(|_| format!("the response from {service} has no token: check its address"))?;
        let expiry = Expiry::At(asked.plus(Duration::from_secs(issued.expires_in.into())));
        Ok((checked_token(issued.access_token)?, expiry))
    }
}
