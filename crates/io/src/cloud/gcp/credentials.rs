//! Google's credential files and its metadata service.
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
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder, GoogleConfigKey};
use proto::types::error::{Error, ErrorKind};
use reqsign_core::{Context, HttpSend, ProvideCredential};
use reqsign_google::{Credential, FileCredentialProvider};
use serde::{Deserialize, Serialize};

use crate::cloud::credentials::client::CredentialConnector;
use crate::cloud::credentials::diagnosis::{Diagnosis, json_fault};
use crate::cloud::credentials::oauth::TokenEndpoint;
use crate::cloud::credentials::reqsign::{self, Http};
use crate::cloud::credentials::reqsign_errors::explain;
use crate::cloud::credentials::{
    Expiry, Fetched, ProviderSource, Source, checked_token, secret_file,
};
use crate::cloud::settings::Settings;
use crate::config::credentials::RefreshReason;
use crate::runtime::clock::Clock;
use crate::runtime::mutex::Mutex;

/// Where a user's refresh token is exchanged for an access token.
const USER_TOKEN_URL: &str = "https://accounts.google.com/o/oauth2/token";

/// The metadata service's host name, then its IP address as a fallback if the name doesn't resolve.
const USUAL_METADATA_HOSTS: [&str; 2] = ["metadata.google.internal", "169.254.169.254"];

/// Returns the server named in a service account key, if any. An invalid key is left for the
/// builder to report.
pub(super) fn base_url_in(key: &str) -> Option<String> {
    let key: serde_json::Value = serde_json::from_str(key).ok()?;
    key.get("gcs_base_url")?.as_str().map(str::to_owned)
}

/// A file with a service account key or other credentials.
#[derive(Clone)]
pub(super) struct CredentialFile {
    path: String,
    /// Names the file and its setting, for errors.
    origin: String,
}

/// The content of an application default credentials file.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(super) enum Login {
    ServiceAccount(Key),
    AuthorizedUser(User),
    ExternalAccount {},
    ImpersonatedServiceAccount {},
}

/// The fields of a service account key that count in application default credentials.
#[derive(Deserialize, Serialize)]
pub(super) struct Key {
    private_key: String,
    private_key_id: String,
    client_email: String,
}

#[derive(Clone, Deserialize)]
pub(super) struct User {
    client_id: String,
    client_secret: String,
    refresh_token: String,
}

impl CredentialFile {
    pub(super) fn new(path: &str, origin: String) -> Self {
        Self { path: path.to_owned(), origin }
    }

    pub(super) fn text(&self) -> Result<String, Error> {
        secret_file::text_of(self.path.as_ref()).map_err(|error| self.invalid(&error.to_string()))
    }

    pub(super) fn login(&self) -> Result<Login, Error> {
        serde_json::from_str(&self.text()?).map_err(|error| {
            self.invalid(&format!("it is not a Google credentials file: {}", json_fault(&error)))
        })
    }

    /// Returns the service account key in an application default credentials file, as JSON.
    pub(super) fn default_key(&self) -> Result<String, Error> {
        match self.login()? {
            Login::ServiceAccount(key) => Ok(serde_json::json!(key).to_string()),
            _ => Err(self.changed_type()),
        }
    }

    fn invalid(&self, fault: &str) -> Error {
        Error::new(ErrorKind::InvalidUrl, format!("{} is invalid: {fault}", self.origin))
            .with_hint("use the JSON file exactly as Google issued it")
    }

    fn changed_type(&self) -> Error {
        let message = format!("{} now holds a different type of credentials", self.origin);
        Error::new(ErrorKind::InvalidUrl, message).with_hint("open the store again")
    }
}

/// Returns a source that signs its own tokens with the key from `read_key`. The key is read again
/// when the store rejects a token.
///
/// # Errors
/// Fails if the key can't be read, or is invalid.
pub(super) fn key_source(
    read_key: impl Fn() -> Result<String, Error> + Send + Sync + 'static,
    builder: &GoogleCloudStorageBuilder,
    connector: &CredentialConnector,
    diagnosis: &Diagnosis,
) -> Result<ProviderSource<GcpCredential>, Error> {
    let builder = builder.clone().with_http_connector(connector.clone());
    let make = move || {
        let key = read_key()
            .map_err(|error| object_store::Error::Generic { store: "GCS", source: error.into() })?;
        Ok(builder.clone().with_service_account_key(key).build()?.credentials().clone())
    };
    ProviderSource::built_in(make, diagnosis.clone()).map_err(|error| diagnosis.explain(&error))
}

/// Fetches tokens for the user who ran `gcloud auth application-default login`.
pub(super) struct UserLogin {
    file: CredentialFile,
    user: Mutex<User>,
    endpoint: TokenEndpoint,
}

impl UserLogin {
    pub(super) fn new(
        file: CredentialFile,
        user: User,
        settings: &Settings<GoogleConfigKey>,
        connector: &CredentialConnector,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        let endpoint = TokenEndpoint::new(USER_TOKEN_URL.to_owned(), settings, connector, clock);
        Self { file, user: Mutex::new(user), endpoint }
    }
}

#[async_trait]
impl Source<GcpCredential> for UserLogin {
    async fn fetch(&self, refresh_reason: RefreshReason) -> Result<Fetched<GcpCredential>, String> {
        // The user may have logged in again.
        if refresh_reason == RefreshReason::Refused {
            match self.file.login().map_err(|error| error.to_string())? {
                Login::AuthorizedUser(user) => *self.user.lock() = user,
                _ => return Err(self.file.changed_type().to_string()),
            }
        }
        let user = self.user.lock().clone();
        let form = [
            ("grant_type", "refresh_token"),
            ("client_id", user.client_id.as_str()),
            ("client_secret", user.client_secret.as_str()),
            ("refresh_token", user.refresh_token.as_str()),
        ];
        let (bearer, expiry) = self.endpoint.request(&form).await?;
        Ok(Fetched { credentials: Arc::new(GcpCredential { bearer }), expiry })
    }
}

/// A token exchange described by a credential file.
pub(super) struct TokenExchange {
    path: String,
    context: Context,
    http: Http,
}

impl TokenExchange {
    pub(super) fn new(
        file: CredentialFile,
        settings: &Settings<GoogleConfigKey>,
        connector: &CredentialConnector,
    ) -> Self {
        let variables = settings.variables();
        let http = Http::new(connector, settings);
        let context = reqsign::context(variables, reqsign::environment(variables), http.clone());
        Self { path: file.path, context, http }
    }
}

#[async_trait]
impl Source<GcpCredential> for TokenExchange {
    async fn fetch(&self, _: RefreshReason) -> Result<Fetched<GcpCredential>, String> {
        let path = &self.path;
        let found = FileCredentialProvider::new(path).provide_credential(&self.context).await;
        let failure = self.http.take_failure();
        let found = found
            .map_err(|error| format!("{path}: {}", failure.unwrap_or_else(|| explain(&error))))?;

        // The file is reread on every fetch, so it may have been replaced by a key file.
        let Some(token) = found.as_ref().and_then(Credential::token) else {
            return Err(format!(
                "{path} now holds a different type of credentials: open the store again"
            ));
        };
        let bearer = checked_token(token.access_token().to_owned())?;
        Ok(Fetched {
            credentials: Arc::new(GcpCredential { bearer }),
            expiry: reqsign::expiry(token.expires_at()),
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
