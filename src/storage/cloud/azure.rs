//! Opens a container of Azure Blob Storage.

use std::sync::Arc;

use object_store::azure::{AzureCredential, MicrosoftAzureBuilder};
use url::Url;

use crate::storage::backend::{Backend, BucketListing, OpenedStore};
use crate::storage::cloud::build::{build_store, configured_builder, finish};
use crate::storage::cloud::conditional_delete::{Azure, deleter};
use crate::storage::cloud::credentials::ProviderSource;
use crate::storage::cloud::credentials::client::CredentialConnector;
use crate::storage::cloud::settings::{Settings, Variables, take_option};
use crate::storage::cloud::{connection_string, location};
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
const CREDENTIAL_HELP: &str = "set AZURE_STORAGE_CONNECTION_STRING, or \
     AZURE_STORAGE_ACCOUNT_NAME and one of AZURE_STORAGE_ACCOUNT_KEY, AZURE_STORAGE_SAS_TOKEN, \
     AZURE_CLIENT_ID with its secret and tenant, or AZURE_USE_AZURE_CLI=true after `az login`; \
     leaselock also reads workload and managed identities";

/// Makes the client for `url`, without sending a request.
///
/// # Errors
/// The URL or a setting is invalid, or they could mean two places.
pub(in crate::storage) fn open(url: &Url, options: &mut OpenOptions) -> Result<OpenedStore> {
    // The settings are the environment's variables, overridden by the options.
    let string_option = take_option(&mut options.store_options, connection_string::OPTION_NAMES);
    let mut settings = Settings::load(&VARIABLES, &options.store_options)?;
    connection_string::apply(string_option, url, &mut settings)?;

    let builder = configured_builder!(MicrosoftAzureBuilder, settings);
    let (builder, address, container) = location::azure::locate(url, builder, &settings)?;

    // `object_store` knows all of Azure's logins, so we have no source of our own. Credentials are
    // only fetched for the first request, so missing ones are usually no error here.
    let source = None::<ProviderSource<AzureCredential>>;
    let connector = CredentialConnector::new(options.clock.clone());
    let built = build_store!(builder, options, source, connector, CREDENTIAL_HELP);
    let built = finish(built, CREDENTIAL_HELP, &settings)?;

    // Only the emulator works without the name of an account.
    let account = location::azure::account_in(url).or(settings.get("azure_storage_account_name"));
    let provider = Azure { account: account.unwrap_or("devstoreaccount1").to_owned(), container };
    let bucket = Arc::new(built.store.clone());
    Ok(OpenedStore {
        objects: bucket.clone(),
        listing: Some(BucketListing { bucket, needs_whole_folders: false, takes_offset: false }),
        deleter: Some(deleter(provider, built, settings.is_on("azure_skip_signature"))),
        // Azure gives each write a new ETag, whatever its body.
        backend: Backend::Cloud { has_digest_etags: false },
        // The identity tells whether two opened stores are the same. Only AWS has profiles.
        identity: Some(address.identity(&settings, None)),
        prefix: address.prefix,
        queue: Some(options.new_queue()),
    })
}
