//! Google credential sources that don't need a long-lived key.
//!
//! With *workload identity federation*, a job exchanges a token from its own platform, such as
//! GitHub Actions, for a Google token. With *impersonation*, a user's credentials are exchanged for
//! a service account's. In both cases, a JSON file that describes the exchange takes the place of a
//! key file.
//!
//! On Google Cloud hosts, the *metadata service* issues tokens for the host's service account.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use object_store::gcp::{GcpCredential, GoogleConfigKey};
use reqsign_core::{Context, HttpSend, ProvideCredential};
use reqsign_google::FileCredentialProvider;
use serde::Deserialize;

use crate::runtime::clock::Clock;
use crate::storage::cloud::credentials::client::CredentialConnector;
use crate::storage::cloud::credentials::reqsign::{self, Http};
use crate::storage::cloud::credentials::reqsign_errors::explain;
use crate::storage::cloud::credentials::{Expiry, Fetched, Source, checked_token};
use crate::storage::cloud::settings::Settings;
use crate::storage::config::credentials::RefreshReason;

/// The credential file types (the `type` field) that this module handles.
const TYPES: [&str; 2] = ["external_account", "impersonated_service_account"];

/// The metadata service's host name, then its IP address as a fallback if the name doesn't resolve.
const USUAL_METADATA_HOSTS: [&str; 2] = ["metadata.google.internal", "169.254.169.254"];

/// Returns the server named in a service account key, if any. An invalid key is left for the
/// builder to report.
pub(super) fn base_url_in(key: &str) -> Option<String> {
    let key: serde_json::Value = serde_json::from_str(key).ok()?;
    key.get("gcs_base_url")?.as_str().map(str::to_owned)
}

/// A token exchange described by a credential file.
pub(super) struct TokenExchange {
    path: String,
    context: Context,
}

impl TokenExchange {
    /// Returns `None` if the file at `path` has a different type or can't be read. `object_store`
    /// then either uses the file or reports what's wrong with it.
    pub(super) fn of_file(
        path: &str,
        settings: &Settings<GoogleConfigKey>,
        connector: &CredentialConnector,
    ) -> Option<Self> {
        let file: serde_json::Value = serde_json::from_slice(&std::fs::read(path).ok()?).ok()?;
        if !TYPES.contains(&file["type"].as_str()?) {
            return None;
        }
        let variables = settings.variables();
        let context = reqsign::context(
            variables,
            reqsign::environment(variables),
            Http::new(connector, settings),
        );
        Some(Self { path: path.to_owned(), context })
    }
}

#[async_trait]
impl Source<GcpCredential> for TokenExchange {
    async fn fetch(&self, _: RefreshReason) -> Result<Fetched<GcpCredential>, String> {
        let path = &self.path;
        let found = FileCredentialProvider::new(path).provide_credential(&self.context).await;
        let found = found.map_err(|error| format!("{path}: {}", explain(&error)))?;

        // The file is reread on every fetch, so it may have been replaced by a key file.
        let Some(token) = found.and_then(|found| found.token) else {
            return Err(format!(
                "{path} now holds a different type of credentials: open the store again"
            ));
        };
        Ok(Fetched {
            credentials: Arc::new(GcpCredential { bearer: checked_token(token.access_token)? }),
            expiry: reqsign::expiry(token.expires_at),
        })
    }
}

/// Fetches tokens for this host's service account.
pub(super) struct MetadataService {
    /// The hosts from the environment variables, or [`USUAL_METADATA_HOSTS`] if none are set.
    hosts: Vec<String>,
    http: Http,
    clock: Arc<dyn Clock>,
}

#[derive(Deserialize)]
struct IssuedToken {
    access_token: String,
    /// The token's remaining lifetime in seconds.
    expires_in: u32,
}

impl MetadataService {
    pub(super) fn new(
        settings: &Settings<GoogleConfigKey>,
        connector: &CredentialConnector,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        let variables = settings.variables();
        let name = variables.get("GCE_METADATA_HOST").or(variables.get("GCE_METADATA_ROOT"));
        let address = variables.get("GCE_METADATA_IP");
        let mut hosts: Vec<String> = name.into_iter().chain(address).map(str::to_owned).collect();
        if hosts.is_empty() {
            hosts = USUAL_METADATA_HOSTS.map(str::to_owned).into();
        } else {
            connector.on_metadata_service_named();
        }
        Self { hosts, http: Http::new(connector, settings), clock: Arc::clone(clock) }
    }

    async fn ask(&self, host: &str) -> Result<IssuedToken, String> {
        let url =
            format!("http://{host}/computeMetadata/v1/instance/service-accounts/default/token");
        let request =
            http::Request::get(url).header("Metadata-Flavor", "Google").body(Bytes::new());
        let request = request.map_err(|_| format!("{host:?} is not a metadata service address"))?;

        let response = self.http.http_send(request).await.map_err(|error| explain(&error))?;
        if !response.status().is_success() {
            return Err(format!("the metadata service {host} says {}", response.status()));
        }
        // Discard the parser's error, which could quote the token.
        serde_json::from_slice(response.body())
            .map_err(|_| format!("the response from the metadata service {host} has no token"))
    }
}

#[async_trait]
impl Source<GcpCredential> for MetadataService {
    async fn fetch(&self, _: RefreshReason) -> Result<Fetched<GcpCredential>, String> {
        let asked = self.clock.now().wall;
        let issued = match (self.ask(&self.hosts[0]).await, self.hosts.get(1)) {
            (Err(_), Some(second)) => self.ask(second).await?,
            (result, _) => result?,
        };
        Ok(Fetched {
            credentials: Arc::new(GcpCredential { bearer: checked_token(issued.access_token)? }),
            expiry: Expiry::At(asked.plus(Duration::from_secs(issued.expires_in.into()))),
        })
    }
}
