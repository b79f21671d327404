//! Opens a bucket of Google Cloud Storage.

use object_store::gcp::GoogleCloudStorageBuilder;
use url::Url;

use crate::storage::backend::{Backend, OpenedStore};
use crate::storage::cloud::build::{build_store, configured_builder, finish};
use crate::storage::cloud::location;
use crate::storage::cloud::settings::{Settings, Variables};
use crate::storage::options::OpenOptions;
use crate::types::error::Result;

const VARIABLES: Variables =
    Variables { prefix: "GOOGLE_", synonyms: &[("SERVICE_ACCOUNT", "google_service_account")] };

/// The hint for a person without credentials.
const CREDENTIAL_HELP: &str = "set GOOGLE_APPLICATION_CREDENTIALS to a service account's key file, \
     or run `gcloud auth application-default login`; leaselock also reads the host's service \
     account";

/// Makes the client for `url`, without sending a request.
///
/// # Errors
/// The URL or a setting is invalid, or they could mean two places.
pub(in crate::storage) fn open(url: &Url, options: &OpenOptions) -> Result<OpenedStore> {
    // The settings are the environment's variables, overridden by the options.
    let settings = Settings::load(&VARIABLES, &options.store_options)?;
    let builder = configured_builder!(GoogleCloudStorageBuilder, settings);
    let (builder, address) = location::gcs::locate(url, builder, &settings)?;
    // This adds our HTTP connector, and credentials that survive an outage of their source. Those
    // are only fetched for the first request, so missing ones are usually no error here.
    let built = build_store!(builder, options.credentials.gcp, CREDENTIAL_HELP, options.clock);
    Ok(OpenedStore {
        objects: finish(built, CREDENTIAL_HELP, &settings)?,
        // Conditions compare the generation number, which is new for each write.
        backend: Backend::Cloud { has_digest_etags: false },
        // The identity tells whether two opened stores are the same. Only AWS has profiles.
        identity: Some(address.identity(&settings, None)),
        prefix: address.prefix,
    })
}
