//! Fetches access tokens from the Azure CLI (`az`), or for a workload identity.
//!
//! `object_store` can run `az` too, but it would pass the process's environment variables instead
//! of the store's, and would block the thread that renews leases until the command exits.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use async_trait::async_trait;
use object_store::azure::authority_hosts::AZURE_PUBLIC_CLOUD;
use object_store::azure::{AzureConfigKey, AzureCredential};
use serde::Deserialize;

use crate::cloud::credentials::client::CredentialConnector;
use crate::cloud::credentials::diagnosis::Diagnosis;
use crate::cloud::credentials::oauth::TokenEndpoint;
use crate::cloud::credentials::{Expiry, Fetched, Source, checked_token, program, secret_file};
use crate::cloud::settings::Settings;
use crate::config::credentials::RefreshReason;
use crate::runtime::clock::Clock;
use crate::runtime::variables::Variables;

const TOKEN_FILE: &str = "azure_federated_token_file";
const WORKLOAD_IDENTITY: &[&str] =
    &["azure_storage_client_id", "azure_storage_tenant_id", TOKEN_FILE];

/// The authentication methods that `object_store` prefers to `azure_use_azure_cli`, in its order.
/// Each is listed as the settings that it requires.
const STRONGER_CREDENTIALS: [&[&str]; 6] = [
    &[
        "azure_fabric_token_service_url",
        "azure_fabric_workload_host",
        "azure_fabric_session_token",
        "azure_fabric_cluster_identifier",
    ],
    &["azure_storage_token"],
    &["azure_storage_account_key"],
    WORKLOAD_IDENTITY,
    &["azure_storage_client_id", "azure_storage_tenant_id", "azure_storage_client_secret"],
    &["azure_storage_sas_key"],
];

const SCOPE: &str = "https://storage.azure.com/.default";

const ARGUMENTS: [&str; 6] = ["account", "get-access-token", "--output", "json", "--scope", SCOPE];

pub(super) struct AzureCommand {
    variables: Variables,
}

/// The JSON output of `az account get-access-token`.
#[derive(Deserialize)]
struct Printed {
    #[serde(rename = "accessToken")]
    token: String,
    /// A Unix timestamp in seconds. Missing before `az` 2.54, which prints only a local time with
    /// no time zone.
    expires_on: Option<u32>,
}

impl AzureCommand {
    /// Returns `None` if the settings select a different authentication method.
    pub(super) fn if_chosen(settings: &Settings<AzureConfigKey>) -> Option<Self> {
        let is_chosen = match settings.get("azure_credential_type").unwrap_or("auto") {
            "auto" => settings.is_on("azure_use_azure_cli") && strongest_login(settings).is_none(),
            named => named == "azure_cli",
        };
        is_chosen.then(|| Self { variables: settings.variables().clone() })
    }
}

#[async_trait]
impl Source<AzureCredential> for AzureCommand {
    async fn fetch(&self, _: RefreshReason) -> Result<Fetched<AzureCredential>, String> {
        // On Windows, `az` is a batch file, so run it through `cmd`.
        let mut command = self.variables.command(if cfg!(windows) { "cmd" } else { "az" });
        if cfg!(windows) {
            command.args(["/C", "az"]);
        }
        command.args(ARGUMENTS);

        let output = program::run(command).await;
        let output = output.map_err(|error| format!("the command `az` cannot run: {error}"))?;
        if output.status != 0 {
            let complaint = String::from_utf8_lossy(&output.stderr);
            return Err(format!("the command `az` failed: {}", complaint.trim()));
        }

        // Discard the parser's error, which could quote the token.
        let printed: Printed = serde_json::from_slice(&output.stdout)
            .map_err(|_| "the command `az` printed no access token")?;
        let expiry = match printed.expires_on {
            Some(seconds) => Expiry::At((UNIX_EPOCH + Duration::from_secs(seconds.into())).into()),
            None => Expiry::Unknown,
        };
        let token = checked_token(printed.token)?;
        Ok(Fetched { credentials: Arc::new(AzureCredential::BearerToken(token)), expiry })
    }
}

/// Exchanges a token that another platform, such as Kubernetes, keeps in a file.
pub(super) struct WorkloadIdentity {
    client_id: String,
    token_file: PathBuf,
    /// The setting that names `token_file`.
    origin: String,
    endpoint: TokenEndpoint,
}

impl WorkloadIdentity {
    /// Returns `None` if the settings select a different authentication method, or are incomplete.
    pub(super) fn if_chosen(
        settings: &Settings<AzureConfigKey>,
        diagnosis: &Diagnosis,
        connector: &CredentialConnector,
        clock: &Arc<dyn Clock>,
    ) -> Option<Self> {
        let is_chosen = match settings.get("azure_credential_type").unwrap_or("auto") {
            "auto" => strongest_login(settings) == Some(WORKLOAD_IDENTITY),
            named => named == "workload_identity",
        };
        if !is_chosen {
            return None;
        }
        let authority = settings.get(AzureConfigKey::AuthorityHost.as_ref());
        // Kubernetes's webhook sets the authority with a trailing slash.
        let authority = authority.unwrap_or(AZURE_PUBLIC_CLOUD).trim_end_matches('/');
        let tenant = settings.get("azure_storage_tenant_id")?;
        let url = format!("{authority}/{tenant}/oauth2/v2.0/token");
        Some(Self {
            client_id: settings.get("azure_storage_client_id")?.to_owned(),
            token_file: settings.get(TOKEN_FILE)?.into(),
            origin: diagnosis.origin(TOKEN_FILE),
            endpoint: TokenEndpoint::new(url, settings, connector, clock),
        })
    }
}

#[async_trait]
impl Source<AzureCredential> for WorkloadIdentity {
    async fn fetch(&self, _: RefreshReason) -> Result<Fetched<AzureCredential>, String> {
        let text = secret_file::read(&self.token_file, &self.origin)?;
        if text.trim().is_empty() {
            return Err(format!("the file {} has no token", self.token_file.display()));
        }
        let form = [
            ("client_id", self.client_id.as_str()),
            ("client_assertion_type", "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"),
            ("client_assertion", text.trim()),
            ("scope", SCOPE),
            ("grant_type", "client_credentials"),
        ];
        let (token, expiry) = self.endpoint.request(&form).await?;
        Ok(Fetched { credentials: Arc::new(AzureCredential::BearerToken(token)), expiry })
    }
}

/// Returns the first of [`STRONGER_CREDENTIALS`] that has all its settings.
fn strongest_login(settings: &Settings<AzureConfigKey>) -> Option<&'static [&'static str]> {
    let is_complete = |login: &&[&str]| login.iter().all(|name| settings.get(name).is_some());
    STRONGER_CREDENTIALS.into_iter().find(is_complete)
}
