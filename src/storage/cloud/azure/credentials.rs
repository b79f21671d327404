//! Fetches access tokens from the Azure CLI (`az`).
//!
//! `object_store` can run `az` too, but it would pass the process's environment variables instead
//! of the store's, and would block the thread that renews leases until the command exits.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use async_trait::async_trait;
use object_store::azure::{AzureConfigKey, AzureCredential};
use serde::Deserialize;

use crate::runtime::variables::Variables;
use crate::storage::cloud::credentials::{Expiry, Fetched, Source, checked_token, program};
use crate::storage::cloud::settings::Settings;
use crate::storage::config::credentials::RefreshReason;

/// The authentication methods that `object_store` prefers to `azure_use_azure_cli`. Each is listed
/// as the settings that it requires.
const STRONGER_CREDENTIALS: [&[&str]; 6] = [
    &[
        "azure_fabric_token_service_url",
        "azure_fabric_workload_host",
        "azure_fabric_session_token",
        "azure_fabric_cluster_identifier",
    ],
    &["azure_storage_token"],
    &["azure_storage_account_key"],
    &["azure_storage_client_id", "azure_storage_tenant_id", "azure_federated_token_file"],
    &["azure_storage_client_id", "azure_storage_tenant_id", "azure_storage_client_secret"],
    &["azure_storage_sas_key"],
];

const ARGUMENTS: [&str; 6] = [
    "account",
    "get-access-token",
    "--output",
    "json",
    "--scope",
    "https://storage.azure.com/.default",
];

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
        let is_complete = |login: &&[&str]| login.iter().all(|name| settings.get(name).is_some());
        let is_chosen = match settings.get("azure_credential_type").unwrap_or("auto") {
            "auto" => {
                settings.is_on("azure_use_azure_cli")
                    && !STRONGER_CREDENTIALS.iter().any(is_complete)
            }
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
