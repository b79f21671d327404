//! Fetches access tokens from the Azure CLI (`az`), or for a workload identity or a certificate.

use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use async_trait::async_trait;
use object_store::azure::authority_hosts::AZURE_PUBLIC_CLOUD;
use object_store::azure::{AzureConfigKey, AzureCredential};
use reqsign_azure_storage::{
    ClientCertificateCredentialProvider, Credential, WorkloadIdentityCredentialProvider,
};
use reqsign_core::Context;
use serde::Deserialize;

use crate::cloud::credentials::client::CredentialConnector;
use crate::cloud::credentials::last_failure::ask;
use crate::cloud::credentials::reqsign::context_of;
use crate::cloud::credentials::{Fetched, Source, bearer, program, secret_file};
use crate::cloud::settings::{Settings, means_on};
use crate::config::credentials::RefreshReason;
use crate::runtime::variables::Variables;
use crate::secrets::builder_errors::Diagnosis;

/// The store option for a service principal's certificate, which `object_store` doesn't know.
pub(super) const CERTIFICATE_OPTION: &str = "azure_client_certificate_path";
const CERTIFICATE_VARIABLE: &str = "AZURE_CLIENT_CERTIFICATE_PATH";
const CERTIFICATE_HELP: &str =
    "it must be in PEM format, so convert a .pfx file with `openssl pkcs12 -clcerts -nodes`";

/// The settings that only a managed identity uses. As options, they override the certificate's
/// variable.
const MANAGED_IDENTITY: [&str; 3] =
    ["azure_msi_endpoint", "azure_msi_resource_id", "azure_object_id"];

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

/// Returns the URL of Microsoft Entra. As in Azure's libraries, its scheme is optional.
pub(super) fn authority(settings: &Settings<AzureConfigKey>) -> String {
    let host = settings.get(AzureConfigKey::AuthorityHost.as_ref()).unwrap_or(AZURE_PUBLIC_CLOUD);
    // Kubernetes's webhook sets the authority with a trailing slash.
    let host = host.trim_end_matches('/');
    if host.contains("://") { host.to_owned() } else { format!("https://{host}") }
}

/// Runs `az`, because neither library's provider fits. `object_store`'s would pass the process's
/// environment variables instead of the store's, and block the thread that renews leases.
/// `reqsign`'s drops the reason that `az` gives for a failure, and reads an older version's local
/// time as UTC.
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
        let end =
            printed.expires_on.map(|seconds| UNIX_EPOCH + Duration::from_secs(seconds.into()));
        bearer(&printed.token, end, AzureCredential::BearerToken)
    }
}

/// An application that proves its identity to Microsoft Entra with the content of a file.
pub(super) struct Application {
    proof: Proof,
    file: PathBuf,
    /// The setting that names `file`.
    origin: String,
    client_id: Option<String>,
    tenant_id: Option<String>,
    authority: String,
    context: Context,
}

enum Proof {
    /// A token that another platform, such as Kubernetes, has issued.
    WorkloadIdentity,
    /// A certificate and its private key.
    Certificate { sends_chain: bool },
}

impl Application {
    /// Returns `None` if the settings select a different authentication method. `certificate` is
    /// the value of [`CERTIFICATE_OPTION`].
    pub(super) fn if_chosen(
        settings: &Settings<AzureConfigKey>,
        certificate: Option<String>,
        diagnosis: &Diagnosis,
        connector: &CredentialConnector,
    ) -> Option<Self> {
        let variables = settings.variables();
        let named = settings.get("azure_credential_type").unwrap_or("auto");
        let (proof, file, origin) = match (named, strongest_login(settings)) {
            ("workload_identity", _) | ("auto", Some(WORKLOAD_IDENTITY)) => {
                (Proof::WorkloadIdentity, settings.get(TOKEN_FILE)?, diagnosis.origin(TOKEN_FILE))
            }
            ("auto", None) => {
                let is_chosen = |name| settings.is_option(name) && settings.get(name).is_some();
                let wants_host = MANAGED_IDENTITY.into_iter().any(is_chosen);
                let variable = variables.get(CERTIFICATE_VARIABLE).filter(|_| !wants_host);
                let file = certificate.as_deref().or(variable)?;
                let origin =
                    certificate.as_ref().map_or(CERTIFICATE_VARIABLE, |_| CERTIFICATE_OPTION);
                let chain = variables.get("AZURE_CLIENT_SEND_CERTIFICATE_CHAIN");
                let proof = Proof::Certificate { sends_chain: chain.is_some_and(means_on) };
                (proof, file, origin.to_owned())
            }
            _ => return None,
        };
        // An empty option cancels the variable.
        if file.is_empty() {
            return None;
        }
        Some(Self {
            proof,
            file: file.into(),
            origin,
            client_id: settings.get("azure_storage_client_id").map(str::to_owned),
            tenant_id: settings.get("azure_storage_tenant_id").map(str::to_owned),
            authority: authority(settings),
            context: context_of(connector, settings),
        })
    }
}

#[async_trait]
impl Source<AzureCredential> for Application {
    async fn fetch(&self, _: RefreshReason) -> Result<Fetched<AzureCredential>, String> {
        let (Some(client_id), Some(tenant_id)) = (&self.client_id, &self.tenant_id) else {
            return Err(format!("{} also needs AZURE_CLIENT_ID and AZURE_TENANT_ID", self.origin));
        };
        // The providers would skip a file that they can't read, or quote a key given as its path.
        let text = secret_file::read(&self.file, &self.origin);
        let found = match self.proof {
            Proof::WorkloadIdentity => {
                let provider = WorkloadIdentityCredentialProvider::new()
                    .with_authority_host(&self.authority)
                    .with_tenant_id(tenant_id)
                    .with_client_id(client_id)
                    .with_subject_token(text?.trim());
                ask(&self.context, provider).await
            }
            Proof::Certificate { sends_chain } => {
                text.map_err(|fault| format!("{fault}; {CERTIFICATE_HELP}"))?;
                let provider = ClientCertificateCredentialProvider::new()
                    .with_authority_host(&self.authority)
                    .with_tenant_id(tenant_id)
                    .with_client_id(client_id)
                    .with_certificate_path(&self.file.to_string_lossy())
                    .with_send_certificate_chain(sends_chain);
                ask(&self.context, provider).await
            }
        };
        match found
            .map_err(|fault| format!("{} from {}: {fault}", self.file.display(), self.origin))?
        {
            Credential::BearerToken { token, expires_in } => bearer(
                &token,
                expires_in.map(|end| end.as_system_time()),
                AzureCredential::BearerToken,
            ),
            _ => Err("no bearer token was issued".to_owned()),
        }
    }
}

/// Returns the first of [`STRONGER_CREDENTIALS`] that has all its settings.
fn strongest_login(settings: &Settings<AzureConfigKey>) -> Option<&'static [&'static str]> {
    let is_complete = |login: &&[&str]| login.iter().all(|name| settings.get(name).is_some());
    STRONGER_CREDENTIALS.into_iter().find(is_complete)
}
