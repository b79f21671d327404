//! The steps for building a client that are common to all cloud providers.
//!
//! The three `object_store` builders have the same methods but no common trait, so the steps that
//! call them are macros.

use std::time::Duration;

use object_store::RetryConfig;
use object_store::client::HttpClient;
use proto::types::error::Result;

use crate::cloud::credentials::reauthenticate::Reauthenticating;
use crate::cloud::settings::Settings;
use crate::secrets::builder_errors::Diagnosis;
use crate::transport::hints;

/// The hint shown when the application's credential callback fails.
pub(super) const OWN_CREDENTIAL_HELP: &str = "check the credential provider of this program";

/// A store that signs requests with credentials of type `C`, and the HTTP client that sends them.
pub(super) struct BuiltStore<C> {
    pub(super) store: Reauthenticating<C>,
    pub(super) client: HttpClient,
}

/// Creates a builder of the given type, and applies our defaults, then the user's [`Settings`].
macro_rules! configured_builder {
    ($builder:ty, $settings:expr) => {{
        use $crate::cloud::build::no_retries;
        use $crate::cloud::http::options::client_options;

        let mut builder =
            <$builder>::new().with_retry(no_retries()).with_client_options(client_options());
        for setting in $settings.iter().filter(|setting| !setting.is_key_file()) {
            builder = builder.with_config(setting.key, &setting.value);
        }
        builder
    }};
}
pub(crate) use configured_builder;

/// Builds a store that uses our connector, and caches and refreshes its credentials.
///
/// The credentials come from the first of these that is present:
///
/// 1. The application's callback.
/// 2. `$source`, which is one of our own sources.
/// 3. The credential provider that the builder selects.
///
/// The last two send their requests through `$connector`.
///
/// `$help` is the hint shown when no credentials are found. It lists the cloud's environment
/// variables, which are irrelevant with a callback, so a callback gets a different hint.
macro_rules! build_store {
    ($builder:expr, $options:expr, $source:expr, $connector:expr, $help:expr, $diagnosis:expr) => {{
        use std::sync::Arc;

        use $crate::cloud::build::{BuiltStore, OWN_CREDENTIAL_HELP};
        use $crate::cloud::credentials::cache::CachedCredentials;
        use $crate::cloud::credentials::reauthenticate::Reauthenticating;
        use $crate::cloud::credentials::{ProviderSource, Source};
        use $crate::cloud::http::connector::StoreConnector;
        use $crate::cloud::http::kms::Cloud;

        let own = $options.credentials.clone();
        let help = if own.is_some() { OWN_CREDENTIAL_HELP } else { $help };
        let source: object_store::Result<Box<dyn Source<_>>> = match (own, $source) {
            (Some(own), _) => Ok(Box::new(own)),
            (None, Some(source)) => Ok(source),
            (None, None) => {
                // The only way to get the builder's provider is from a built store, so build a
                // throwaway one. The provider keeps using the credential connector, so responses to
                // its requests are never mistaken for the store's.
                let builder = $builder.clone().with_http_connector($connector.clone());
                let make = move || Ok(builder.clone().build()?.credentials().clone());
                ProviderSource::built_in(make, $diagnosis.clone())
                    .map(|source| Box::new(source) as _)
            }
        };

        source.and_then(|source| {
            let clients = $connector.clients().clone();
            let cached = CachedCredentials::new(source, $connector, help, $options.clock.clone());
            let cached = Arc::new(cached);
            let cloud = Arc::new(Cloud { builder: $builder.clone(), credentials: cached.clone() });
            let clock = $options.clock.clone();
            let store_connector =
                StoreConnector::new(clock, $options.max_in_flight(), clients, cloud);
            let store = $builder
                .with_http_connector(store_connector.clone())
                .with_credentials(cached.clone())
                .build()?;
            let client = store_connector.last_client().expect("a built store has a client");
            Ok(BuiltStore { store: Reauthenticating::new(store, cached), client })
        })
    }};
}
pub(crate) use build_store;

/// Converts a builder's result into a usable store, or an error that is safe to print.
///
/// # Errors
/// Fails if the builder failed, or if the store it built wouldn't be able to send any requests.
pub(super) fn finish<C, K>(
    built: object_store::Result<BuiltStore<C>>,
    diagnosis: &Diagnosis,
    settings: &Settings<K>,
) -> Result<BuiltStore<C>> {
    reject_plain_http(settings)?;
    built.map_err(|error| diagnosis.explain(&error))
}

/// Rejects a plain HTTP endpoint unless the settings allow it. The builders would accept it, but
/// every request would then fail.
fn reject_plain_http<K>(settings: &Settings<K>) -> Result<()> {
    // `azure::for_emulator` always allows plain HTTP, so the emulator works without `allow_http`
    // and must not be rejected.
    if settings.is_on("allow_http") || settings.is_on("azure_storage_use_emulator") {
        return Ok(());
    }

    // Only check the first endpoint that is set, since an unused one does no harm. The S3-specific
    // endpoint comes first, because the builder prefers it to the general one.
    let endpoints = [
        ("aws_endpoint_url_s3", "AWS_ALLOW_HTTP"),
        ("aws_endpoint", "AWS_ALLOW_HTTP"),
        ("azure_storage_endpoint", "AZURE_ALLOW_HTTP"),
        ("google_base_url", "GOOGLE_ALLOW_HTTP"),
    ];
    let first =
        endpoints.into_iter().find_map(|(name, switch)| Some((settings.get(name)?, switch)));
    match first {
        Some((endpoint, switch)) if endpoint.to_ascii_lowercase().starts_with("http:") => {
            Err(hints::plain_http(endpoint, Some(switch)))
        }
        // The endpoint is HTTPS or unset.
        _ => Ok(()),
    }
}

/// Disables `object_store`'s retries. We do our own, and read the object back between attempts.
///
/// `object_store` would retry for three minutes, far longer than a lease, and report only the last
/// attempt. A retry that conflicted with its own first attempt would then look like a conflict with
/// another writer.
pub(super) fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, retry_timeout: Duration::ZERO, ..RetryConfig::default() }
}
