//! Opens a [`RecordStore`] from a URL.

use std::collections::BTreeMap;
use std::sync::Arc;

use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreScheme};
use url::Url;

use crate::runtime::clock::Clock;
use crate::runtime::rng::Randomness;
use crate::storage::directory::DirectoryStore;
use crate::storage::fitness::Fitness;
use crate::storage::objects::ETags;
use crate::storage::probe::{LastProbe, TimeSource};
use crate::storage::request::Requests;
use crate::storage::time::StoreClock;
use crate::storage::write_pace::WritePace;
use crate::storage::{RecordStore, cause};
use crate::types::error::{Error, ErrorKind, Result};

/// The options of [`StoreBuilder`](crate::StoreBuilder).
#[derive(Debug)]
pub(crate) struct OpenOptions {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) rng: Arc<dyn Randomness>,
    pub(crate) store_options: BTreeMap<String, String>,
    pub(crate) prefix: Option<String>,
    pub(crate) check: bool,
    #[cfg_attr(
        not(any(feature = "aws-base", feature = "azure-base", feature = "gcp-base")),
        allow(dead_code)
    )]
    pub(crate) credentials: OwnCredentials,
}

/// Credentials that the program provides, for each kind of store.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnCredentials {
    #[cfg(feature = "aws-base")]
    pub(crate) aws: Option<object_store::aws::AwsCredentialProvider>,
    #[cfg(feature = "azure-base")]
    pub(crate) azure: Option<object_store::azure::AzureCredentialProvider>,
    #[cfg(feature = "gcp-base")]
    pub(crate) gcp: Option<object_store::gcp::GcpCredentialProvider>,
}

/// Opens the store at `url`, and returns it with a form of the URL that is safe to print.
///
/// # Errors
/// The URL or an option is invalid, or a directory cannot be used.
pub(crate) fn url(text: &str, mut options: OpenOptions) -> Result<(RecordStore, String)> {
    let mut url = Url::parse(text).map_err(|error| {
        let fault = "it is not a URL such as s3://bucket/prefix or file:///directory";
        let invalid = invalid_url(&redacted(text), fault);
        let path = std::path::absolute(text).ok().filter(|_| !text.contains([':', '@', '?', '#']));
        match path.and_then(|path| Url::from_file_path(path).ok()) {
            Some(url) => invalid.with_hint(format!("for a directory, write {url}")),
            None => invalid.caused_by(error),
        }
    })?;
    // Options in the URL override all others.
    options.store_options.extend(options_in(&url));
    url.set_query(None);
    url.set_fragment(None);
    // `object_store`'s errors would quote a user and a password, which no store reads from its URL. Removal
    // fails only for URLs that cannot have them.
    let _ = url.set_password(None);
    // In abfs://container@account, this part is the container.
    if !matches!(url.scheme(), "abfs" | "abfss") {
        let _ = url.set_username("");
    }
    let printable = url.to_string();

    let (scheme, path) = ObjectStoreScheme::parse(&url).map_err(|_| {
        // The error has no source, because that would quote the URL with its secrets.
        let fault = "its scheme or form is unknown; use s3, gs, az, abfs, abfss, file or memory";
        invalid_url(&redacted(text), fault)
    })?;
    let store = match scheme {
        ObjectStoreScheme::Local => directory(&url, options)?,
        ObjectStoreScheme::Memory => memory(&path, options)?,
        #[cfg(feature = "aws-base")]
        ObjectStoreScheme::AmazonS3 => cloud::s3(&url, &path, options)?,
        #[cfg(feature = "azure-base")]
        ObjectStoreScheme::MicrosoftAzure => cloud::azure(&url, &path, options)?,
        #[cfg(feature = "gcp-base")]
        ObjectStoreScheme::GoogleCloudStorage => cloud::gcs(&url, &path, options)?,
        ObjectStoreScheme::Http => {
            let fault = "plain HTTP servers have no conditional writes; for an S3-compatible server, use \
                         s3://BUCKET?aws_endpoint=URL";
            return Err(invalid_url(&printable, fault));
        }
        other => {
            let feature = match other {
                ObjectStoreScheme::AmazonS3 => "the Cargo feature `aws`",
                ObjectStoreScheme::MicrosoftAzure => "the Cargo feature `azure`",
                ObjectStoreScheme::GoogleCloudStorage => "the Cargo feature `gcp`",
                _ => "support for it",
            };
            let fault = format!("leaselock was built without {feature}");
            return Err(invalid_url(&printable, &fault));
        }
    };
    Ok((store, printable))
}

/// The options in a URL. A plus sign stays a plus sign, unlike in a form: secrets contain them.
pub(crate) fn options_in(url: &Url) -> Vec<(String, String)> {
    let query = url.query().unwrap_or_default().replace('+', "%2B");
    url::form_urlencoded::parse(query.as_bytes()).into_owned().collect()
}

/// Opens a store on the caller's own [`ObjectStore`].
///
/// # Errors
/// The prefix is invalid.
pub(crate) fn object_store(
    objects: Arc<dyn ObjectStore>,
    options: OpenOptions,
) -> Result<(RecordStore, String)> {
    let printable = objects.to_string();
    reject_options(&options, "a store that you built yourself", "")?;
    let requests = Requests::unobserved(objects, Arc::clone(&options.clock));
    let store = assemble(requests, &Path::default(), StoreTraits::unknown(options.check), options)?;
    Ok((store, printable))
}

/// A store on the caller's own [`ObjectStore`], with the clock and the randomness of `store`.
pub(crate) fn with_object_store(store: &RecordStore, objects: Arc<dyn ObjectStore>) -> RecordStore {
    let (clock, rng) = (Arc::clone(&store.clock), Arc::clone(&store.rng));
    let requests = Requests::unobserved(objects, Arc::clone(&clock));
    StoreTraits::unknown(true).into_store(requests, Path::default(), clock, rng)
}

fn directory(url: &Url, mut options: OpenOptions) -> Result<RecordStore> {
    let create = match options.store_options.remove("create").as_deref() {
        None | Some("false") => false,
        Some("true") => true,
        Some(_) => {
            return Err(invalid_url(url.as_str(), "the option create must be true or false"));
        }
    };
    reject_options(&options, "file://", "create")?;
    let root = url.to_file_path().map_err(|()| {
        invalid_url(url.as_str(), "the path of a file:// URL must be absolute and on this machine")
    })?;
    let opened = if create { DirectoryStore::create(&root) } else { DirectoryStore::open(&root) };
    let objects = opened.map_err(|error| {
        let known = cause::of(&error);
        if let (
            object_store::Error::NotFound { .. } | object_store::Error::NotSupported { .. },
            Some(known),
        ) = (&error, &known)
        {
            return Error::new(known.kind, known.message.clone()).with_hint(known.hint.clone());
        }
        let kind = match error {
            object_store::Error::PermissionDenied { .. } => ErrorKind::PermissionDenied,
            _ => ErrorKind::StoreAbsent,
        };
        let message = format!("the directory {} cannot hold locks", root.display());
        let unusable = Error::new(kind, message);
        match known {
            Some(known) => unusable.with_hint(known.hint),
            None => unusable,
        }
        .caused_by(error)
    })?;
    let (clock, shared) = (Arc::clone(&options.clock), Arc::new(objects.clone()));
    let (share, check) = (objects.share(), options.check);
    let time = TimeSource::Directory(objects, StoreClock::default());
    let mut traits = StoreTraits::built_in(time);
    if share.is_none() {
        return assemble(Requests::local(shared, clock), &Path::default(), traits, options);
    }
    // A network file system may send a request twice, and may let two writers win.
    traits.fitness = Fitness::new(check);
    traits.fitness.share = share;
    assemble(Requests::unobserved(shared, clock), &Path::default(), traits, options)
}

fn memory(path: &Path, options: OpenOptions) -> Result<RecordStore> {
    reject_options(&options, "memory://", "")?;
    let requests = Requests::local(Arc::new(InMemory::new()), Arc::clone(&options.clock));
    let time = TimeSource::OwnWallClock(StoreClock::default());
    assemble(requests, path, StoreTraits::built_in(time), options)
}

/// The differences between kinds of stores.
struct StoreTraits {
    time: TimeSource,
    fitness: Fitness,
    e_tags: ETags,
}

impl StoreTraits {
    /// A directory or memory.
    fn built_in(time: TimeSource) -> Self {
        Self { time, fitness: Fitness::new(false), e_tags: ETags::PerWrite }
    }

    /// The caller's own store. Its ETags may be digests of bodies.
    fn unknown(check: bool) -> Self {
        Self {
            time: TimeSource::Probe(LastProbe::default()),
            fitness: Fitness::new(check),
            e_tags: ETags::OfBodies,
        }
    }

    fn into_store(
        self,
        requests: Requests,
        prefix: Path,
        clock: Arc<dyn Clock>,
        rng: Arc<dyn Randomness>,
    ) -> RecordStore {
        let Self { time, fitness, e_tags } = self;
        let pace = WritePace::default();
        RecordStore { requests, prefix, clock, rng, time, fitness, e_tags, pace }
    }
}

fn assemble(
    requests: Requests,
    path: &Path,
    traits: StoreTraits,
    options: OpenOptions,
) -> Result<RecordStore> {
    let below = Path::parse(options.prefix.as_deref().unwrap_or_default()).map_err(|error| {
        Error::new(ErrorKind::InvalidUrl, "the prefix is not a valid path").caused_by(error)
    })?;
    let prefix = path.parts().chain(below.parts()).collect();
    Ok(traits.into_store(requests, prefix, options.clock, options.rng))
}

/// Refuses all options that are left. The caller has removed `known` before.
fn reject_options(options: &OpenOptions, store: &str, known: &str) -> Result<()> {
    match options.store_options.iter().next() {
        None => Ok(()),
        Some((key, value)) => {
            let other = if known.is_empty() { "" } else { " other than " };
            let message =
                format!("{store} has no options{other}{known}: remove {}", option_name(key, value));
            Err(Error::new(ErrorKind::InvalidUrl, message))
        }
    }
}

/// The option's name for a message. A name without a value is not shown: it may be a secret whose name was
/// forgotten.
pub(super) fn option_name(key: &str, value: &str) -> String {
    if value.is_empty() { "the one without a value".to_owned() } else { format!("{key:?}") }
}

fn invalid_url(url: &str, fault: &str) -> Error {
    Error::new(ErrorKind::InvalidUrl, format!("the store URL {url:?} cannot be used: {fault}"))
}

/// The part of an invalid URL that is safe to show. It has no options. With an `@`, only the scheme is shown,
/// because a user or a password may be on either side.
fn redacted(text: &str) -> String {
    let location = text.split(['?', '#']).next().unwrap_or_default();
    if !text.contains('@') {
        return location.to_owned();
    }
    let scheme = location.split(['@', '/']).next().unwrap_or_default();
    let scheme =
        scheme.split_once(':').filter(|_| location.contains(":/")).map_or("", |(it, _)| it);
    format!("{scheme}…")
}

#[cfg(any(feature = "aws-base", feature = "azure-base", feature = "gcp-base"))]
mod cloud {
    use std::error::Error as StdError;
    use std::time::Duration;

    use object_store::{ClientOptions, RetryConfig};

    use super::*;
    use crate::storage::connector::{Connector, CredentialConnector};
    use crate::storage::credentials::CachedCredentials;
    use crate::storage::settings::{Settings, Variables, settings};
    use crate::types::error::with_causes;

    const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

    /// The hint if the program's own credentials fail.
    const OWN_CREDENTIAL_HELP: &str = "check the credential provider of this program";

    /// A builder with its settings. The builders of `object_store` have no common trait.
    macro_rules! builder {
        ($builder:ty, $settings:expr, $url:expr) => {
            $settings.values().fold(
                <$builder>::new()
                    .with_url($url.as_str())
                    .with_retry(no_retries())
                    .with_client_options(client_options()),
                |builder, (key, value)| builder.with_config(*key, value),
            )
        };
    }

    /// Builds a store whose credentials survive a short outage of their source.
    macro_rules! build {
        ($builder:expr, $help:expr, $clock:expr) => {{
            let (builder, clock) = ($builder, $clock);
            let connector = CredentialConnector { clock: Arc::clone(clock) };
            builder.clone().with_http_connector(connector).build().and_then(|store| {
                let source = Arc::clone(store.credentials());
                let credentials = CachedCredentials::new(source, $help, Arc::clone(clock));
                let connector = Connector::new(Arc::clone(clock));
                builder
                    .with_http_connector(connector)
                    .with_credentials(Arc::new(credentials))
                    .build()
            })
        }};
    }

    #[cfg(feature = "aws-base")]
    pub(super) fn s3(url: &Url, path: &Path, mut options: OpenOptions) -> Result<RecordStore> {
        use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};

        use crate::storage::aws::{CREDENTIAL_HELP, CredentialSources};

        const VARIABLES: Variables = Variables { prefix: "AWS_", synonyms: &[] };
        // `object_store` does not know profiles.
        let name = options.store_options.keys().find(|it| it.eq_ignore_ascii_case("aws_profile"));
        let name = name.cloned();
        let profile = name.and_then(|name| options.store_options.remove(&name));
        let mut settings: Settings<AmazonS3ConfigKey> =
            settings(&VARIABLES, &options.store_options)?;
        let (key, token) = ("aws_access_key_id", "aws_session_token");
        let is_option = |name: &str| {
            let is_it = |option: &String| {
                option
                    .to_ascii_lowercase()
                    .parse()
                    .is_ok_and(|key: AmazonS3ConfigKey| key.as_ref() == name)
            };
            options.store_options.keys().any(is_it)
        };
        // This endpoint accepts If-Match, and ignores it.
        let endpoint = settings.get("aws_endpoint").map_or("", |(_, endpoint)| endpoint);
        if endpoint.contains("storage.googleapis.com") {
            let message =
                "Google's S3 endpoint ignores conditions, so a lock could have two holders";
            return Err(Error::new(ErrorKind::UnfitStore, message)
                .with_hint("use Google's own protocol: gs://BUCKET/PREFIX"));
        }
        // A token from the environment belongs to the environment's key, not to one from the options.
        if (is_option(key) || profile.is_some()) && !is_option(token) {
            settings.remove(token);
        }
        if profile.is_some() {
            for key in [key, "aws_secret_access_key"].into_iter().filter(|key| !is_option(key)) {
                settings.remove(key);
            }
        }
        let mut builder = builder!(AmazonS3Builder, settings, url);
        let has_none = [key, "aws_secret_access_key", "aws_skip_signature"]
            .iter()
            .all(|key| !settings.contains_key(*key));
        let own = options.credentials.aws.clone();
        let help = if own.is_some() { OWN_CREDENTIAL_HELP } else { CREDENTIAL_HELP };
        if own.is_some() || has_none {
            let sources = CredentialSources::open(&settings, profile, &options.clock)?;
            builder = sources.add_profile(builder, &settings)?;
            builder = builder.with_credentials(own.unwrap_or_else(|| Arc::new(sources)));
        }
        let built = build!(builder, help, &options.clock);
        finish(built, ETags::OfBodies, CREDENTIAL_HELP, &settings, path, options)
    }

    #[cfg(feature = "azure-base")]
    pub(super) fn azure(url: &Url, path: &Path, options: OpenOptions) -> Result<RecordStore> {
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
        let mut builder = builder!(object_store::azure::MicrosoftAzureBuilder, settings, url);
        let mut help = CREDENTIAL_HELP;
        if let Some(own) = &options.credentials.azure {
            (builder, help) = (builder.with_credentials(Arc::clone(own)), OWN_CREDENTIAL_HELP);
        }
        let built = build!(builder, help, &options.clock);
        finish(built, ETags::PerWrite, CREDENTIAL_HELP, &settings, path, options)
    }

    #[cfg(feature = "gcp-base")]
    pub(super) fn gcs(url: &Url, path: &Path, options: OpenOptions) -> Result<RecordStore> {
        const VARIABLES: Variables = Variables {
            prefix: "GOOGLE_",
            synonyms: &[("SERVICE_ACCOUNT", "google_service_account")],
        };
        const CREDENTIAL_HELP: &str = "set GOOGLE_APPLICATION_CREDENTIALS to a service account's key file, \
             or run `gcloud auth application-default login`; leaselock also reads the machine's service account";
        let settings = settings(&VARIABLES, &options.store_options)?;
        let mut builder = builder!(object_store::gcp::GoogleCloudStorageBuilder, settings, url);
        let mut help = CREDENTIAL_HELP;
        if let Some(own) = &options.credentials.gcp {
            (builder, help) = (builder.with_credentials(Arc::clone(own)), OWN_CREDENTIAL_HELP);
        }
        let built = build!(builder, help, &options.clock);
        finish(built, ETags::PerWrite, CREDENTIAL_HELP, &settings, path, options)
    }

    fn finish<S: ObjectStore, K>(
        built: object_store::Result<S>,
        e_tags: ETags,
        credential_help: &str,
        settings: &Settings<K>,
        path: &Path,
        options: OpenOptions,
    ) -> Result<RecordStore> {
        reject_plain_http(settings)?;
        let objects = built.map_err(|error| {
            let fault = without_values(&error, settings);
            let is_option = fault.contains("Config error") || fault.contains("HTTP client error");
            let option_help = "check the options in the URL and the provider's variables";
            Error::new(ErrorKind::InvalidUrl, "the store's URL or options are incomplete or wrong")
                .with_hint(if is_option { option_help } else { credential_help })
                .caused_by(fault)
        })?;
        let requests = Requests::observed(Arc::new(objects), Arc::clone(&options.clock));
        let traits =
            StoreTraits { time: TimeSource::Answers, fitness: Fitness::new(options.check), e_tags };
        assemble(requests, path, traits, options)
    }

    /// # Errors
    /// The endpoint uses plain HTTP, which the settings do not allow. Each request would fail.
    fn reject_plain_http<K>(settings: &Settings<K>) -> Result<()> {
        let value = |key| settings.get(key).map(|(_, value)| value.to_ascii_lowercase());
        let is_on =
            |key| value(key).is_some_and(|on| ["1", "true", "on", "yes", "y"].contains(&&*on));
        if is_on("allow_http") || is_on("azure_storage_use_emulator") {
            return Ok(());
        }
        let keys =
            ["aws_endpoint_url_s3", "aws_endpoint", "azure_storage_endpoint", "google_base_url"];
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
    /// attempt. [`RecordStore::swap`] retries instead.
    fn no_retries() -> RetryConfig {
        RetryConfig { max_retries: 0, retry_timeout: Duration::ZERO, ..RetryConfig::default() }
    }
}
