//! Opens a [`RecordStore`] from a URL.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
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

/// A store and its kind.
pub(super) type OpenedStore = (Arc<dyn ObjectStore>, Backend);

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

    let (scheme, mut path) = ObjectStoreScheme::parse(&url).map_err(|_| {
        // The error has no source, because that would quote the URL with its secrets.
        let fault = "its scheme or form is unknown; use s3, gs, az, abfs, abfss, file or memory";
        invalid_url(&redacted(text), fault)
    })?;
    let opened: OpenedStore = match scheme {
        ObjectStoreScheme::Local => {
            // The directory is the root of its store.
            path = Path::default();
            directory(&url, &mut options)?
        }
        ObjectStoreScheme::Memory => {
            reject_options(&options, "memory://", "")?;
            (Arc::new(InMemory::new()), Backend::Memory)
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
    Ok((assemble(opened, prefix(&path, &options)?, options), printable))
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
    Ok((assemble((objects, Backend::Custom), prefix, options), printable))
}

/// A store on the caller's own [`ObjectStore`], with the clock and the randomness of `store`.
pub(crate) fn with_object_store(store: &RecordStore, objects: Arc<dyn ObjectStore>) -> RecordStore {
    let (clock, rng) = (Arc::clone(&store.clock), Arc::clone(&store.rng));
    let options = OpenOptions { clock, rng, ..OpenOptions::default() };
    assemble((objects, Backend::Custom), Path::default(), options)
}

/// A store whose clock cannot sleep. The check of conditions needs timers, so only metadata is checked.
pub(crate) fn without_timers(
    objects: Arc<dyn ObjectStore>,
    prefix: Path,
    clock: Arc<dyn Clock>,
) -> RecordStore {
    let options = OpenOptions { clock, check: false, ..OpenOptions::default() };
    let mut store = assemble((objects, Backend::Custom), prefix, options);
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
    Ok((Arc::new(objects.clone()), Backend::Directory(objects)))
}

fn assemble((objects, backend): OpenedStore, prefix: Path, options: OpenOptions) -> RecordStore {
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

fn invalid_url(url: &str, fault: &str) -> Error {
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

/// Identifies the store at `url` with these options within this process.
///
/// `None` for a store in memory, which is a new one at each opening. Prefixes do not count, because all
/// prefixes of one bucket fail together. The identity is a digest, because options may be secret.
pub(crate) fn store_identity(url: &str, options: &BTreeMap<String, String>) -> Option<u64> {
    let url = Url::parse(url).ok().filter(|url| url.scheme() != "memory")?;
    let mut options = options.clone();
    options.extend(options_in(&url));
    // The path of `s3://bucket/prefix` is only a prefix. In these schemes, it names the bucket or directory.
    let path = match url.scheme() {
        "file" | "http" | "https" => url.path().trim_end_matches('/'),
        _ => "",
    };
    let mut hasher = DefaultHasher::new();
    (url.scheme(), url.username(), url.host_str(), url.port(), path, options).hash(&mut hasher);
    Some(hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(url: &str) -> Option<u64> {
        store_identity(url, &BTreeMap::new())
    }

    #[test]
    fn prefixes_share_an_identity_and_directories_do_not() {
        assert_eq!(identity("s3://bucket/a"), identity("s3://bucket/b/"));
        assert_ne!(identity("s3://bucket/a"), identity("s3://other/a"));
        assert_ne!(identity("s3://bucket"), identity("gs://bucket"));
        assert_eq!(identity("file:///a/"), identity("file:///a"));
        assert_ne!(identity("file:///a"), identity("file:///b"));
    }

    #[test]
    fn options_are_part_of_the_identity() {
        assert_ne!(
            identity("s3://x?aws_endpoint=http://a"),
            identity("s3://x?aws_endpoint=http://b")
        );
        let options = BTreeMap::from([("aws_endpoint".to_owned(), "http://a".to_owned())]);
        assert_eq!(identity("s3://x?aws_endpoint=http://a"), store_identity("s3://x", &options));
    }
}
