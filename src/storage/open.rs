//! Opens a [`RecordStore`] from a URL.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreScheme};
use url::Url;

use crate::runtime::clock::{Clock, SystemClock};
use crate::runtime::rng::{Randomness, SystemRandomness};
#[cfg(feature = "__http")]
use crate::storage::cloud;
use crate::storage::directory::DirectoryStore;
use crate::storage::fitness::Fitness;
use crate::storage::requests::cause;
use crate::storage::{Backend, RecordStore};
use crate::types::error::{Error, ErrorKind, Result};

/// The options of [`StoreBuilder`](crate::StoreBuilder).
#[derive(Debug)]
pub(crate) struct OpenOptions {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) rng: Arc<dyn Randomness>,
    pub(crate) store_options: BTreeMap<String, String>,
    pub(crate) prefix: Option<String>,
    pub(crate) check: bool,
    #[cfg_attr(not(feature = "__http"), allow(dead_code))]
    pub(crate) credentials: OwnCredentials,
}

impl Default for OpenOptions {
    fn default() -> Self {
        Self {
            clock: Arc::new(SystemClock),
            rng: Arc::new(SystemRandomness),
            store_options: BTreeMap::new(),
            prefix: None,
            check: true,
            credentials: OwnCredentials::default(),
        }
    }
}

/// A client of a store, and where it leads.
pub(super) struct OpenedStore {
    pub(super) objects: Arc<dyn ObjectStore>,
    pub(super) backend: Backend,
    pub(super) prefix: Path,
    pub(super) identity: Option<StoreIdentity>,
}

impl OpenedStore {
    /// The caller's own store, whose location is unknown.
    fn custom(objects: Arc<dyn ObjectStore>, prefix: Path) -> Self {
        Self { objects, backend: Backend::Custom, prefix, identity: None }
    }
}

/// Tells a store from others on this machine. It is made from the settings that are in effect, whether they come from
/// the URL, an option, a variable or a profile. Both parts are digests, because settings may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoreIdentity {
    /// The server and the bucket, or the directory. It is equal for all spellings of a store. Prefixes do not count,
    /// because all prefixes of one bucket fail together.
    pub(crate) address: u64,
    /// All else that could make one address lead to different objects, such as the account. A lease is only handed to
    /// a process for which this is equal too.
    access: u64,
}

impl StoreIdentity {
    pub(super) fn new(address: impl Hash, access: impl Hash) -> Self {
        Self { address: digest(address), access: digest(access) }
    }
}

fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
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
    reject_misleading(text, &url)?;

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

    // Only the kind of store is taken from `object_store`: it misreads the prefix of some URLs.
    let mut without_path = url.clone();
    without_path.set_path("/");
    let (scheme, _) = ObjectStoreScheme::parse(&without_path).map_err(|_| {
        // The error has no source, because that would quote the URL with its secrets.
        let fault = "its scheme or form is unknown; use s3, gs, az, abfs, abfss, file or memory";
        invalid_url(&redacted(text), fault)
    })?;
    let mut opened = match scheme {
        ObjectStoreScheme::Local => directory(&url, &mut options)?,
        ObjectStoreScheme::Memory => {
            reject_options(&options, "memory://", "")?;
            OpenedStore {
                objects: Arc::new(InMemory::new()),
                backend: Backend::Memory,
                prefix: prefix_in(&url, url.path())?,
                // Each opening makes a new store.
                identity: None,
            }
        }
        #[cfg(feature = "aws-base")]
        ObjectStoreScheme::AmazonS3 => cloud::s3(&url, &mut options)?,
        #[cfg(feature = "azure-base")]
        ObjectStoreScheme::MicrosoftAzure => cloud::azure(&url, &options)?,
        #[cfg(feature = "gcp-base")]
        ObjectStoreScheme::GoogleCloudStorage => cloud::gcs(&url, &options)?,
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
    opened.prefix = prefix(&opened.prefix, &options)?;
    Ok((assemble(opened, options), printable))
}

/// Refuses a URL that would silently lead to another place than its author means.
fn reject_misleading(text: &str, url: &Url) -> Result<()> {
    let location = text.split(['?', '#']).next().unwrap_or_default();
    let fault = match url.scheme() {
        "https" if location.contains('\\') => {
            "a backslash would be read as a slash; write it as %5C"
        }
        // The account would be taken for the container.
        "az" | "adl" | "azure" if !url.username().is_empty() => {
            "write az://CONTAINER/PREFIX, or abfss://CONTAINER@ACCOUNT.dfs.core.windows.net/PREFIX"
        }
        _ => return Ok(()),
    };
    Err(invalid_url(&redacted(text), fault))
}

/// The prefix that this part of the URL's path stands for.
///
/// # Errors
/// It is not a valid path of objects.
pub(super) fn prefix_in(url: &Url, path: &str) -> Result<Path> {
    Path::from_url_path(path).map_err(|_| {
        let fault = "its prefix must be UTF-8, without empty segments and control characters";
        invalid_url(url.as_str(), fault)
    })
}

/// The options in a URL. A plus sign stays a plus sign, unlike in a form: secrets contain them.
fn options_in(url: &Url) -> Vec<(String, String)> {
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
    let prefix = prefix(&Path::default(), &options)?;
    Ok((assemble(OpenedStore::custom(objects, prefix), options), printable))
}

/// A store on the caller's own [`ObjectStore`], with the clock and the randomness of `store`.
pub(crate) fn with_object_store(store: &RecordStore, objects: Arc<dyn ObjectStore>) -> RecordStore {
    let (clock, rng) = (Arc::clone(&store.clock), Arc::clone(&store.rng));
    let options = OpenOptions { clock, rng, ..OpenOptions::default() };
    assemble(OpenedStore::custom(objects, Path::default()), options)
}

/// A store whose clock cannot sleep. The check of conditions needs timers, so only metadata is checked.
pub(crate) fn without_timers(
    objects: Arc<dyn ObjectStore>,
    prefix: Path,
    clock: Arc<dyn Clock>,
) -> RecordStore {
    let options = OpenOptions { clock, check: false, ..OpenOptions::default() };
    let mut store = assemble(OpenedStore::custom(objects, prefix), options);
    (store.has_timers, store.fitness.keeps_metadata) = (false, false.into());
    store
}

fn directory(url: &Url, options: &mut OpenOptions) -> Result<OpenedStore> {
    let create = match options.store_options.remove("create").as_deref() {
        None | Some("false") => false,
        Some("true") => true,
        Some(_) => {
            return Err(invalid_url(url.as_str(), "the option create must be true or false"));
        }
    };
    reject_options(options, "file://", "create")?;
    let root = url.to_file_path().map_err(|()| {
        invalid_url(url.as_str(), "the path of a file:// URL must be absolute and on this machine")
    })?;
    let opened = if create { DirectoryStore::create(&root) } else { DirectoryStore::open(&root) };
    let objects = opened.map_err(|error| {
        use object_store::Error::{NotFound, NotSupported, PermissionDenied};
        let is_denied = matches!(error, PermissionDenied { .. });
        let kind = if is_denied { ErrorKind::PermissionDenied } else { ErrorKind::StoreAbsent };
        let message = format!("the directory {} cannot hold locks", root.display());
        let unusable = Error::new(kind, message);
        match cause::of(&error) {
            Some(known) if matches!(error, NotFound { .. } | NotSupported { .. }) => known,
            Some(known) => unusable.with_hint(known.hint().unwrap_or_default()).caused_by(error),
            None => unusable.caused_by(error),
        }
    })?;

    // Containers may have different directories under one path, so the device and the inode count too.
    let real = std::fs::canonicalize(&root).unwrap_or(root);
    let inode = std::fs::metadata(&real).ok().map(|directory| (directory.dev(), directory.ino()));
    Ok(OpenedStore {
        objects: Arc::new(objects.clone()),
        backend: Backend::Directory(objects),
        // The directory is the root of its store.
        prefix: Path::default(),
        identity: Some(StoreIdentity::new(real, inode)),
    })
}

fn assemble(opened: OpenedStore, options: OpenOptions) -> RecordStore {
    let OpenedStore { objects, backend, prefix, identity } = opened;
    let is_direct = match &backend {
        Backend::Memory => true,
        // A network file system may send a request twice, and may let two writers win.
        Backend::Directory(directory) => directory.share().is_none(),
        Backend::Cloud { .. } | Backend::Custom => false,
    };
    let OpenOptions { clock, rng, check, .. } = options;
    let fitness = Fitness::new(check && !is_direct, &backend);
    let (time, reads, writes, paces) = Default::default();
    RecordStore {
        objects,
        backend,
        is_direct,
        has_timers: true,
        prefix,
        identity,
        clock,
        rng,
        time,
        fitness,
        reads,
        writes,
        paces,
    }
}

/// The path of the URL, then the prefix in the options.
fn prefix(path: &Path, options: &OpenOptions) -> Result<Path> {
    let below = Path::parse(options.prefix.as_deref().unwrap_or_default()).map_err(|error| {
        Error::new(ErrorKind::InvalidUrl, "the prefix is not a valid path").caused_by(error)
    })?;
    Ok(path.parts().chain(below.parts()).collect())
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

pub(super) fn invalid_url(url: &str, fault: &str) -> Error {
    Error::new(ErrorKind::InvalidUrl, format!("the store URL {url:?} cannot be used: {fault}"))
}

/// The part of an invalid URL that is safe to show. It has no options. With an `@`, only the scheme is shown,
/// because a user or a password may be on either side.
pub(crate) fn redacted(text: &str) -> String {
    let location = text.split(['?', '#']).next().unwrap_or_default();
    if !text.contains('@') {
        return location.to_owned();
    }
    let scheme = location.split(['@', '/']).next().unwrap_or_default();
    let scheme =
        scheme.split_once(':').filter(|_| location.contains(":/")).map_or("", |(it, _)| it);
    format!("{scheme}…")
}
