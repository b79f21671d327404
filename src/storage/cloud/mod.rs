//! Opens buckets of Amazon, Azure and Google, with our connector and without retries.

#[cfg(feature = "aws-base")]
mod aws;
mod connections;
pub(crate) mod connector;
mod credentials;
mod location;
mod settings;

use std::error::Error as StdError;
use std::sync::Arc;
use std::time::Duration;

use object_store::{ClientOptions, ObjectStore, RetryConfig};
use url::Url;

use crate::storage::Backend;
use crate::storage::cloud::connector::{Connector, CredentialConnector};
use crate::storage::cloud::credentials::CachedCredentials;
use crate::storage::cloud::settings::{Settings, Variables, is_on, settings};
use crate::storage::open::{OpenOptions, OpenedStore};
use crate::storage::requests::cause;
use crate::types::error::{Error, ErrorKind, Result, with_causes};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The hint if the program's own credentials fail.
const OWN_CREDENTIAL_HELP: &str = "check the credential provider of this program";

/// A builder with its settings. The builders of `object_store` have no common trait.
macro_rules! builder {
    ($builder:ty, $settings:expr) => {
        $settings.values().fold(
            <$builder>::new().with_retry(no_retries()).with_client_options(client_options()),
            |builder, (key, value)| builder.with_config(*key, value),
        )
    };
}

/// Builds a store whose credentials survive a short outage of their source. The program's own ones come first.
macro_rules! build {
    ($builder:expr, $own:expr, $help:expr, $clock:expr) => {{
        let (builder, help) = match $own.clone() {
            Some(own) => ($builder.with_credentials(own), OWN_CREDENTIAL_HELP),
            None => ($builder, $help),
        };
        let connector = CredentialConnector($clock.clone());
        builder.clone().with_http_connector(connector).build().and_then(|store| {
            let cached = CachedCredentials::new(store.credentials().clone(), help, $clock.clone());
            let builder = builder.with_http_connector(Connector($clock.clone()));
            builder.with_credentials(Arc::new(cached)).build()
        })
    }};
}

#[cfg(feature = "aws-base")]
pub(super) fn s3(url: &Url, options: &mut OpenOptions) -> Result<OpenedStore> {
    use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};

    use crate::storage::cloud::aws::{CREDENTIAL_HELP, CredentialSources};

    const VARIABLES: Variables = Variables { prefix: "AWS_", synonyms: &[] };
    // `object_store` does not know profiles.
    let name = options.store_options.keys().find(|it| it.eq_ignore_ascii_case("aws_profile"));
    let name = name.cloned();
    let profile = name.and_then(|name| options.store_options.remove(&name));
    let mut settings: Settings<AmazonS3ConfigKey> = settings(&VARIABLES, &options.store_options)?;
    let (key, token) = ("aws_access_key_id", "aws_session_token");
    let is_option =
        |key: &str| settings::is_option::<AmazonS3ConfigKey>(&options.store_options, key);
    // The builder prefers the endpoint for S3 to the general one, but a variable must not override an option.
    if is_option("aws_endpoint") && !is_option("aws_endpoint_url_s3") {
        settings.remove("aws_endpoint_url_s3");
    }
    let endpoint_is_option = is_option("aws_endpoint") || is_option("aws_endpoint_url_s3");
    // A token from the environment belongs to the environment's key, not to one from the options.
    if (is_option(key) || profile.is_some()) && !is_option(token) {
        settings.remove(token);
    }
    if profile.is_some() {
        for key in [key, "aws_secret_access_key"].into_iter().filter(|key| !is_option(key)) {
            settings.remove(key);
        }
    }
    let mut builder = builder!(AmazonS3Builder, settings);
    let variables = ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"].map(|name| std::env::var(name).ok());
    let profile_in_use = variables.into_iter().fold(profile.clone(), Option::or);
    let has_none = [key, "aws_secret_access_key", "aws_skip_signature"]
        .iter()
        .all(|key| !settings.contains_key(*key));
    if options.credentials.aws.is_some() || has_none {
        let sources = CredentialSources::open(&settings, profile, &options.clock)?;
        builder = sources.add_profile(builder, &settings)?;
        builder = builder.with_credentials(Arc::new(sources));
    }

    let (builder, address) = location::s3::locate(url, builder, &settings, endpoint_is_option)?;
    let built = build!(builder, options.credentials.aws, CREDENTIAL_HELP, options.clock);
    Ok(OpenedStore {
        objects: finish(built, CREDENTIAL_HELP, &settings)?,
        backend: Backend::Cloud { has_digests: true },
        identity: Some(address.identity(&settings, profile_in_use.as_deref())),
        prefix: address.prefix,
    })
}

#[cfg(feature = "azure-base")]
pub(super) fn azure(url: &Url, options: &OpenOptions) -> Result<OpenedStore> {
    use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};

    const VARIABLES: Variables = Variables {
        prefix: "AZURE_",
        synonyms: &[
            ("AZURE_STORAGE_ACCOUNT", "azure_storage_account_name"),
            ("AZURE_STORAGE_KEY", "azure_storage_account_key"),
            ("IDENTITY_ENDPOINT", "azure_msi_endpoint"),
        ],
    };
    const CREDENTIAL_HELP: &str = "set AZURE_STORAGE_ACCOUNT_NAME, and one of AZURE_STORAGE_ACCOUNT_KEY, \
         AZURE_STORAGE_SAS_TOKEN, AZURE_CLIENT_ID with its secret and tenant, or \
         AZURE_USE_AZURE_CLI=true after `az login`; leaselock also reads workload and managed identities";
    let settings = settings(&VARIABLES, &options.store_options)?;
    let builder = builder!(MicrosoftAzureBuilder, settings);
    let endpoint_is_option =
        settings::is_option::<AzureConfigKey>(&options.store_options, "azure_storage_endpoint");
    let (builder, address) = location::azure::locate(url, builder, &settings, endpoint_is_option)?;
    let built = build!(builder, options.credentials.azure, CREDENTIAL_HELP, options.clock);
    Ok(OpenedStore {
        objects: finish(built, CREDENTIAL_HELP, &settings)?,
        backend: Backend::Cloud { has_digests: false },
        identity: Some(address.identity(&settings, None)),
        prefix: address.prefix,
    })
}

#[cfg(feature = "gcp-base")]
pub(super) fn gcs(url: &Url, options: &OpenOptions) -> Result<OpenedStore> {
    const VARIABLES: Variables =
        Variables { prefix: "GOOGLE_", synonyms: &[("SERVICE_ACCOUNT", "google_service_account")] };
    const CREDENTIAL_HELP: &str = "set GOOGLE_APPLICATION_CREDENTIALS to a service account's key file, \
         or run `gcloud auth application-default login`; leaselock also reads the machine's service account";
    let settings = settings(&VARIABLES, &options.store_options)?;
    let builder = builder!(object_store::gcp::GoogleCloudStorageBuilder, settings);
    let (builder, address) = location::gcs::locate(url, builder, &settings)?;
    let built = build!(builder, options.credentials.gcp, CREDENTIAL_HELP, options.clock);
    Ok(OpenedStore {
        objects: finish(built, CREDENTIAL_HELP, &settings)?,
        backend: Backend::Cloud { has_digests: false },
        identity: Some(address.identity(&settings, None)),
        prefix: address.prefix,
    })
}

fn finish<S: ObjectStore, K>(
    built: object_store::Result<S>,
    credential_help: &str,
    settings: &Settings<K>,
) -> Result<Arc<dyn ObjectStore>> {
    reject_plain_http(settings)?;
    let objects = built.map_err(|error| {
        let fault = without_values(&error, settings);
        let is_option = fault.contains("Config error") || fault.contains("HTTP client error");
        let option_help = "check the options in the URL and the provider's variables";
        Error::new(ErrorKind::InvalidUrl, "the store's URL or options are incomplete or wrong")
            .with_hint(if is_option { option_help } else { credential_help })
            .caused_by(fault)
    })?;
    Ok(Arc::new(objects))
}

/// # Errors
/// The endpoint uses plain HTTP, which the settings do not allow. Each request would fail.
fn reject_plain_http<K>(settings: &Settings<K>) -> Result<()> {
    let value = |key| settings.get(key).map(|(_, value)| value.to_ascii_lowercase());
    if is_on(settings, "allow_http") || is_on(settings, "azure_storage_use_emulator") {
        return Ok(());
    }
    let keys = ["aws_endpoint_url_s3", "aws_endpoint", "azure_storage_endpoint", "google_base_url"];
    match keys.into_iter().find_map(value) {
        Some(endpoint) if endpoint.starts_with("http:") => Err(cause::plain_http(&endpoint)),
        _ => Ok(()),
    }
}

/// Why a store could not be built, without the values of its settings: `object_store` quotes a key that
/// it cannot parse.
fn without_values<K>(error: &dyn StdError, settings: &Settings<K>) -> String {
    // The longest values come first, because a value may be a part of another. Very short values are no
    // secrets, and would match every text.
    let mut values: Vec<_> = settings.values().map(|(_, value)| value).collect();
    values.retain(|value| value.len() > 3);
    values.sort_by_key(|value| std::cmp::Reverse(value.len()));
    values.iter().fold(with_causes(error), |text, value| text.replace(value.as_str(), "…"))
}

/// The client has no timeout for requests: each request has its own, which follows the TTL and the
/// store's response times. The connect timeout is long, because a connection over a slow link takes
/// several round trips.
fn client_options() -> ClientOptions {
    ClientOptions::new().with_timeout_disabled().with_connect_timeout(CONNECT_TIMEOUT)
}

/// `object_store` would retry for three minutes, far longer than a lease, and report only the last
/// attempt. `swap` retries instead.
fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, retry_timeout: Duration::ZERO, ..RetryConfig::default() }
}
