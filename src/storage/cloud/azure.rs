//! Opens a container of Azure Blob Storage.

use object_store::azure::MicrosoftAzureBuilder;
use url::Url;

use crate::storage::backend::{Backend, OpenedStore};
use crate::storage::cloud::build::{build_store, configured_builder, finish};
use crate::storage::cloud::location;
use crate::storage::cloud::settings::{Settings, Variables};
use crate::storage::options::OpenOptions;
use crate::types::error::Result;

const VARIABLES: Variables = Variables {
    prefix: "AZURE_",
    synonyms: &[
        ("AZURE_STORAGE_ACCOUNT", "azure_storage_account_name"),
        ("AZURE_STORAGE_KEY", "azure_storage_account_key"),
        ("IDENTITY_ENDPOINT", "azure_msi_endpoint"),
    ],
};

/// The hint for a person without credentials.
const CREDENTIAL_HELP: &str = "set AZURE_STORAGE_ACCOUNT_NAME, and one of \
     AZURE_STORAGE_ACCOUNT_KEY, AZURE_STORAGE_SAS_TOKEN, AZURE_CLIENT_ID with its secret and \
     tenant, or AZURE_USE_AZURE_CLI=true after `az login`; leaselock also reads workload and \
     managed identities";

/// Makes the client for `url`, without sending a request.
///
/// # Errors
/// The URL or a setting is invalid, or they could mean two places.
pub(in crate::storage) fn open(url: &Url, options: &OpenOptions) -> Result<OpenedStore> {
    // The settings are the environment's variables, overridden by the options.
    let settings = Settings::load(&VARIABLES, &options.store_options)?;
    let builder = configured_builder!(MicrosoftAzureBuilder, settings);
    let (builder, address) = location::azure::locate(url, builder, &settings)?;
    // This adds our HTTP connector, and credentials that survive an outage of their source. Those
    // are only fetched for the first request, so missing ones are usually no error here.
    let built = build_store!(builder, options.credentials.azure, CREDENTIAL_HELP, options.clock);
    Ok(OpenedStore {
        objects: finish(built, CREDENTIAL_HELP, &settings)?,
        // Azure gives each write a new ETag, whatever its body.
        backend: Backend::Cloud { has_digest_etags: false },
        // The identity tells whether two opened stores are the same. Only AWS has profiles.
        identity: Some(address.identity(&settings, None)),
        prefix: address.prefix,
    })
}
