//! Google's logins without a long-lived key, which `object_store` does not read.
//!
//! With *workload identity federation*, a job exchanges a token of its own platform, such as GitHub
//! Actions, for one of Google's. With *impersonation*, a person's login is exchanged for that of a
//! service account. A JSON file describes the exchange, and takes the place of a key file.

use std::sync::Arc;

use async_trait::async_trait;
use object_store::gcp::{GcpCredential, GoogleConfigKey};
use reqsign_core::{Context, ProvideCredential};
use reqsign_google::FileCredentialProvider;

use crate::storage::cloud::credentials::client::CredentialConnector;
use crate::storage::cloud::credentials::reqsign::{self, Http, with_context};
use crate::storage::cloud::credentials::{Fetched, Source};
use crate::storage::cloud::settings::Settings;
use crate::storage::credentials::Occasion;

/// The values of `type` in the files that we read here.
const TYPES: [&str; 2] = ["external_account", "impersonated_service_account"];

/// The exchange that a file describes.
pub(in crate::storage::cloud) struct TokenExchange {
    path: String,
    context: Context,
}

impl TokenExchange {
    /// Returns `None` if the file at `path` is of another type, or cannot be read. `object_store`
    /// then uses it, or reports what is wrong with it.
    pub(in crate::storage::cloud) fn of_file(
        path: &str,
        settings: &Settings<GoogleConfigKey>,
        connector: &CredentialConnector,
    ) -> Option<Self> {
        let file: serde_json::Value = serde_json::from_slice(&std::fs::read(path).ok()?).ok()?;
        if !TYPES.contains(&file["type"].as_str()?) {
            return None;
        }
        let context = reqsign::context(reqsign::environment(), Http::new(connector, settings));
        Some(Self { path: path.to_owned(), context })
    }
}

#[async_trait]
impl Source<GcpCredential> for TokenExchange {
    async fn fetch(&self, _: Occasion) -> Result<Fetched<GcpCredential>, String> {
        let path = &self.path;
        let found = FileCredentialProvider::new(path).provide_credential(&self.context).await;
        let found = found.map_err(|error| format!("{path}: {}", with_context(&error)))?;

        // The file is read for each fetch, and a key file may have taken its place.
        let Some(token) = found.and_then(|found| found.token) else {
            return Err(format!("{path} has changed its type: open the store again"));
        };
        Ok(Fetched {
            credentials: Arc::new(GcpCredential { bearer: token.access_token }),
            expiry: reqsign::expiry(token.expires_at),
        })
    }
}
