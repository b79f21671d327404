//! Lets identically configured stores in one process share a client, including its credentials,
//! connections and request limit.
//!
//! Task queues and batch frameworks open or unpickle a store for every task. With a client each,
//! every task would open new connections and fetch credentials from a rate-limited service. So we
//! cache the clients of the most recently opened buckets, even while no store is using them.
//! Everything above the client, such as locks and shutdown, remains per store.
//!
//! A store must never use a different store's credentials. Stores therefore share a client only if
//! everything used to build it is equal; see [`ClientKey`]. An irrelevant difference only costs an
//! extra client.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, fs};

use leaselock_io::backend::OpenedStore;
use leaselock_io::config::credentials::Callback;
use leaselock_io::config::options::OpenOptions;
use leaselock_io::platform::{self, FileVersion};
use leaselock_io::runtime::mutex::Mutex;
use leaselock_io::runtime::process_local::ProcessLocal;
use proto::types::error::Result;
use url::Url;

/// Maximum number of cached clients. A process rarely uses more stores at once. If it does, it only
/// loses the sharing, because a store keeps its client alive after eviction.
const CAPACITY: usize = 16;

/// Excluded from the key: AWS Lambda changes this variable on every invocation, and it isn't a
/// setting.
const TRACE_VARIABLE: &str = "_X_AMZN_TRACE_ID";

/// Prefixes of variables that may point to a credentials, settings or certificate file.
const FILE_VARIABLES: [&str; 5] = ["AWS_", "AZURE_", "GOOGLE_", "SERVICE_ACCOUNT", "SSL_"];

/// Files in the home directory that are read even if no variable points to them.
const HOME_FILES: [&str; 2] = [".aws/config", ".aws/credentials"];

/// The file that `gcloud auth application-default login` writes to the `gcloud` config directory.
const ADC_FILE: &str = "application_default_credentials.json";

/// A forked child starts with an empty cache. The parent's clients have sockets that the parent is
/// still using, and belong to a runtime whose threads don't exist in the child (hazard H22).
static CLIENTS: ProcessLocal<Mutex<RecentClients>> = ProcessLocal::new();

/// Returns the cached client for `url` and `options`, or calls `open` to create one.
///
/// # Errors
/// Returns any error from `open`. Errors aren't cached.
pub(super) fn get_or_open(
    url: &Url,
    options: &mut OpenOptions,
    open: impl FnOnce(&mut OpenOptions) -> Result<OpenedStore>,
) -> Result<OpenedStore> {
    if !options.may_share_client {
        return open(options);
    }

    let key = ClientKey::new(url, options);
    let clients = CLIENTS.get_or_init(Mutex::default);
    if let Some(shared) = clients.lock().reuse(&key) {
        return Ok(shared);
    }

    // Don't hold the mutex while opening: it reads files, which may hang. If another thread gets
    // there first, use its client. Ours hasn't sent any requests yet.
    let opened = open(options)?;
    let mut clients = clients.lock();
    if let Some(shared) = clients.reuse(&key) {
        return Ok(shared);
    }
    let evicted = clients.insert(key, opened.clone());

    // Unlock first: dropping a client may run the destructor of the user's credential provider.
    drop(clients);
    drop(evicted);
    Ok(opened)
}

/// Everything used to build a client. Doesn't implement `Debug`, because it contains secrets.
#[derive(PartialEq, Eq)]
struct ClientKey {
    url: Url,
    store_options: BTreeMap<String, String>,
    max_requests: Option<usize>,
    prefix: Option<String>,
    check: bool,
    own_credentials: Option<usize>,
    root_certificates: Vec<Vec<u8>>,
    /// Compared in full, because a profile can name a credential process, and we can't know which
    /// environment variables it reads.
    variables: BTreeMap<OsString, OsString>,
    /// The working directory, since settings may contain relative paths.
    directory: Option<PathBuf>,
    /// The versions of referenced files, so that a store opened after a new login doesn't reuse the
    /// old identity.
    files: Vec<Option<FileVersion>>,
}

impl ClientKey {
    fn new(url: &Url, options: &OpenOptions) -> Self {
        let relevant = options.variables.iter().filter(|(name, _)| *name != TRACE_VARIABLE);
        let variables: BTreeMap<_, _> =
            relevant.map(|(name, value)| (name.clone(), value.clone())).collect();

        // We don't know which settings are paths, so try them all. The others won't match a file.
        let mut paths: Vec<PathBuf> = options.store_options.values().map(PathBuf::from).collect();
        for (name, value) in &variables {
            let name = name.to_string_lossy();
            if FILE_VARIABLES.iter().any(|prefix| name.starts_with(prefix)) {
                paths.push(value.into());
            }
        }
        #[cfg(feature = "aws-base")]
        for name in ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"] {
            if let Some(path) = options.variables.exact(name) {
                paths.extend(leaselock_io::config::paths::expand(&options.variables, path));
            }
        }
        if let Some(folder) = options.variables.path("CLOUDSDK_CONFIG") {
            paths.push(folder.join(ADC_FILE));
        }
        if let Some(parent) = options.variables.path(platform::GCLOUD_PARENT_VARIABLE) {
            paths.push(parent.join(platform::GCLOUD_DIR).join(ADC_FILE));
        }
        if let Some(home) = options.variables.home() {
            // AWS tools expand a leading tilde.
            for path in &mut paths {
                if let Ok(below_home) = path.strip_prefix("~") {
                    *path = home.join(below_home);
                }
            }
            paths.extend(HOME_FILES.map(|file| home.join(file)));
        }

        Self {
            url: url.clone(),
            store_options: options.store_options.clone(),
            max_requests: options.max_requests,
            prefix: options.prefix.clone(),
            check: options.check,
            own_credentials: options.credentials.as_ref().map(Callback::identity),
            root_certificates: options.root_certificates.clone(),
            variables,
            directory: env::current_dir().ok(),
            files: paths.iter().map(|path| version_of(path)).collect(),
        }
    }
}

/// Returns `None` if there is no regular file at `path`.
fn version_of(path: &Path) -> Option<FileVersion> {
    let metadata = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
    Some(FileVersion::of(&metadata))
}

/// An LRU cache of at most [`CAPACITY`] clients, with the most recently used one last.
#[derive(Default)]
struct RecentClients {
    clients: Vec<(ClientKey, OpenedStore)>,
}

impl RecentClients {
    /// Returns the client for `key`, and marks it as most recently used.
    fn reuse(&mut self, key: &ClientKey) -> Option<OpenedStore> {
        let index = self.clients.iter().position(|(known, _)| known == key)?;
        let (key, client) = self.clients.remove(index);
        self.clients.push((key, client.clone()));
        Some(client)
    }

    /// Adds a client, and returns the evicted one, if any.
    fn insert(&mut self, key: ClientKey, client: OpenedStore) -> Option<OpenedStore> {
        self.clients.push((key, client));
        if self.clients.len() <= CAPACITY {
            return None;
        }
        let (_, oldest) = self.clients.remove(0);
        Some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use object_store::memory::InMemory;

    use super::*;

    fn key(bucket: usize) -> ClientKey {
        let url = Url::parse(&format!("s3://bucket-{bucket}")).unwrap();
        ClientKey::new(&url, &OpenOptions::default())
    }

    fn client() -> OpenedStore {
        OpenedStore::custom(Arc::new(InMemory::new()), object_store::path::Path::default())
    }

    #[test]
    fn client_that_was_not_asked_for_longest_is_evicted() {
        let mut clients = RecentClients::default();
        for bucket in 0..CAPACITY {
            assert!(clients.insert(key(bucket), client()).is_none());
        }
        assert!(clients.reuse(&key(0)).is_some());

        assert!(clients.insert(key(CAPACITY), client()).is_some());

        assert!(clients.reuse(&key(0)).is_some());
        assert!(clients.reuse(&key(1)).is_none());
    }
}
