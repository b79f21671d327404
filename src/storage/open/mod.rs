//! Opens a [`RecordStore`] from a URL or a user-supplied [`ObjectStore`].
//!
//! Opening sends no request to the bucket. It selects the backend, determines the prefix, and
//! rejects unknown or ambiguous settings. We're strict because two processes that ended up at
//! different locations would both acquire "the" lock, and neither would see an error.
//!
//! Start with [`url()`]. Identically configured stores in one process share a client; see
//! `shared_clients.rs`.

pub mod local_store;
#[cfg(feature = "__http")]
mod shared_clients;

use std::collections::BTreeMap;
use std::sync::Arc;

use leaselock_io::backend::delete::{Deleter, MemoryStore};
use leaselock_io::backend::{Backend, OpenedStore};
#[cfg(feature = "__http")]
use leaselock_io::cloud;
#[cfg(feature = "__http")]
use leaselock_io::config::credentials::Callback;
use leaselock_io::config::options::Endpoint;
pub(crate) use leaselock_io::config::options::OpenOptions;
use leaselock_io::config::url_parts::{
    azure_domain, invalid_url, looks_like_azurite, option_name, options_in, prefix_in,
    remove_secrets, with_prefix,
};
use leaselock_io::platform;
use leaselock_io::runtime::variables::Variables;
use leaselock_io::secrets::{self, before_query};
use leaselock_io::transport::Transport;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreScheme};
use proto::types::error::{Error, ErrorKind, Result};
#[cfg(feature = "__http")]
use proto::{lease::REQUEST_TIMEOUTS_PER_TTL, record::MIN_TTL};
use url::Url;

use crate::storage::check::verifier::Verifier;
use crate::storage::key;
use crate::storage::key::unexpanded::{AZURE_CONTAINERS, Written, variables_in};
use crate::storage::open::local_store::LocalStore;
use crate::storage::records::store::RecordStore;

/// `leaselock run` strips secret options from the URL that it passes to its child. It replaces each
/// one with `withheld.NAME=ORIGIN`, where `ORIGIN` says where the option came from.
const WITHHELD: &str = "withheld.";

// The connection pool must suspect its connections before even the shortest request times out.
#[cfg(feature = "__http")]
const _: () = {
    let shortest = MIN_TTL.as_millis() / REQUEST_TIMEOUTS_PER_TTL as u128;
    assert!(cloud::http::pool::SUSPICIOUS_SILENCE.as_millis() < shortest);
};

/// Opens the store at the URL `text`. Also returns a version of the URL that is safe to print.
///
/// # Errors
/// Fails if the URL or an option is invalid, a withheld option is missing, or the directory is
/// unusable.
pub(crate) fn url(text: &str, mut options: OpenOptions) -> Result<(RecordStore, String)> {
    let mut url = parse(text, &options)?;

    // Extract the options first, because `remove_secrets` drops the query. An option in the URL
    // overrides a caller's option with the same spelling.
    options.store_options.extend(options_in(&url));
    remove_secrets(&mut url);
    require_withheld_options(&mut options)?;
    reject_joined_options(&options)?;

    let scheme = scheme_of(text, &url)?;
    if scheme != ObjectStoreScheme::Memory {
        options.take_max_requests(platform::max_open_files())?;
    }

    let mut opened = match scheme {
        ObjectStoreScheme::Local => open_directory(&url, &mut options)?,
        ObjectStoreScheme::Memory => open_memory(&url, &options)?,
        #[cfg(feature = "aws-base")]
        ObjectStoreScheme::AmazonS3 => {
            shared_clients::get_or_open(&url, &mut options, |options| {
                cloud::aws::open(&url, options)
            })?
        }
        #[cfg(feature = "azure-base")]
        ObjectStoreScheme::MicrosoftAzure => {
            shared_clients::get_or_open(&url, &mut options, |options| {
                cloud::azure::open(&url, options)
            })?
        }
        #[cfg(feature = "gcp-base")]
        ObjectStoreScheme::GoogleCloudStorage => {
            shared_clients::get_or_open(&url, &mut options, |options| {
                cloud::gcp::open(&url, options)
            })?
        }
        // This covers `http` URLs, `https` URLs whose host isn't a known cloud, and clouds whose
        // Cargo feature is disabled.
        other => return Err(unsupported(&url, &other)),
    };
    opened.prefix = full_prefix(&opened.prefix, &options)?;
    let printable = with_prefix(url.as_str(), options.prefix.as_deref());
    Ok((assemble(opened, options), printable))
}

fn parse(text: &str, options: &OpenOptions) -> Result<Url> {
    reject_tilde(text, &options.variables)?;
    let mut url = Url::parse(text).map_err(|error| not_a_url(text, error))?;
    // Treat az://CONTAINER@ACCOUNT… as an alias of the `abfss` form, which preserves the part
    // before the `@`. `set_scheme` can't fail, since neither scheme is special to the parser.
    if url.scheme() == "az" && !url.username().is_empty() && azure_domain(&url).is_some() {
        let _ = url.set_scheme("abfss");
    }
    reject_misleading(text, &url)?;
    reject_variables(text, &url)?;
    Ok(url)
}

/// Returns the endpoint that a setting chooses for the store at the URL `text`, if any.
///
/// # Errors
/// Fails if the URL or the settings are invalid, or contradict each other.
pub(crate) fn endpoint(text: &str, mut options: OpenOptions) -> Result<Option<Endpoint>> {
    let url = parse(text, &options)?;
    options.store_options.extend(options_in(&url));
    require_withheld_options(&mut options)?;
    reject_joined_options(&options)?;
    options.take_max_requests(None)?;
    match scheme_of(text, &url)? {
        #[cfg(feature = "aws-base")]
        ObjectStoreScheme::AmazonS3 => cloud::aws::endpoint(&mut options),
        #[cfg(feature = "azure-base")]
        ObjectStoreScheme::MicrosoftAzure => cloud::azure::endpoint(&url, &mut options),
        #[cfg(feature = "gcp-base")]
        ObjectStoreScheme::GoogleCloudStorage => cloud::gcp::endpoint(&options),
        _ => Ok(None),
    }
}

/// Whether the URL `text` may refer to a cloud store, but the system has no root certificates.
#[cfg_attr(not(feature = "__http"), allow(unused_variables))]
pub(crate) fn lacks_root_certificates(text: &str, variables: &Variables) -> bool {
    #[cfg(feature = "__http")]
    if Url::parse(text).is_ok_and(|url| !matches!(url.scheme(), "file" | "memory")) {
        return cloud::http::certificates::are_missing(variables);
    }
    false
}

/// Opens a store on a user-supplied [`ObjectStore`]. Also returns a printable name for it.
///
/// # Errors
/// Fails if the prefix is invalid, or if any store option would have no effect.
pub(crate) fn object_store(
    objects: Arc<dyn ObjectStore>,
    mut options: OpenOptions,
) -> Result<(RecordStore, String)> {
    let printable = with_prefix(&objects.to_string(), options.prefix.as_deref());
    // Ignore the open-file limit, since we can't tell whether this client uses file descriptors.
    options.take_max_requests(None)?;
    let complaint = "a store that you built yourself has no options other than max_requests";
    reject_remaining_options(&options, complaint)?;
    let prefix = full_prefix(&Path::default(), &options)?;
    let backend = options.own_backend.clone();
    let is_bounded = options.max_requests.is_some() || matches!(backend, Backend::Cloud { .. });
    let limiter = is_bounded.then(|| options.new_limiter());
    let opened = OpenedStore { backend, limiter, ..OpenedStore::custom(objects, prefix) };
    Ok((assemble(opened, options), printable))
}

/// Opens a store on in-process `objects`, which must be timestamped by the clock in `options`.
pub(crate) fn in_memory(objects: Arc<dyn ObjectStore>, options: OpenOptions) -> RecordStore {
    let opened = OpenedStore::custom(objects, Path::default());
    assemble(OpenedStore { backend: Backend::Memory, ..opened }, options)
}

/// Opens a store on a user-supplied [`ObjectStore`], reusing the clock and randomness of `store`.
///
/// Used by `Store::objects_on`, where the user's objects and locks are on different servers. The
/// new store must always pass its own check, even if the check is disabled for `store`: this server
/// might ignore conditions and accept a former holder's write. It doesn't inherit the prefix of
/// `store` either.
pub(crate) fn with_object_store(store: &RecordStore, objects: Arc<dyn ObjectStore>) -> RecordStore {
    let options = OpenOptions {
        clock: Arc::clone(&store.clock),
        rng: Arc::clone(&store.rng),
        ..OpenOptions::default()
    };
    assemble(OpenedStore::custom(objects, Path::default()), options)
}

/// Builds the [`RecordStore`], and decides whether it needs the store check.
fn assemble(mut opened: OpenedStore, options: OpenOptions) -> RecordStore {
    if let Some(delete) = options.conditional_delete {
        opened.deleter = Some(Deleter::ByKey(delete));
    }
    let backend = &opened.backend;

    // Some servers accept conditions but ignore them, which would give a lock two holders, so an
    // unverified store is checked before its first lock. That takes hundreds of requests. Skip it
    // if the user has disabled the check, or if the store is in memory or on a local disk, where
    // writes are atomic by construction.
    let verifier = if !options.check || backend.is_local() {
        Verifier::trusted()
    } else if matches!(backend, Backend::Custom) && !options.simulates_bucket {
        Verifier::of_own_client(&opened.objects.to_string())
    } else {
        Verifier::unverified()
    };
    let identity = opened.identity;
    // A custom credential provider may select the account, so it's part of the identity. Directory
    // stores ignore the provider.
    #[cfg(feature = "__http")]
    let identity = match backend {
        Backend::Directory(_) => identity,
        _ => identity
            .map(|it| it.with_credentials(options.credentials.as_ref().map(Callback::identity))),
    };
    let transport = Transport::new(opened, options.clock, options.rng);
    RecordStore::new(transport.with_hedging(options.hedges), verifier, identity)
}

/// Rejects `~/locks` and `file://~/locks`. We don't expand the `~`, because cron and `sudo` change
/// `HOME`, and one setting would then name several stores.
fn reject_tilde(text: &str, variables: &Variables) -> Result<()> {
    let path = text.strip_prefix("file://").or(text.strip_prefix("file:")).unwrap_or(text);
    if !path.starts_with('~') {
        return Ok(());
    }
    // Echo only a plain path, since any other text may be a secret.
    let below_home = path.strip_prefix("~/").filter(|rest| secrets::is_plain(rest));
    let directory = below_home.and_then(|rest| Some(variables.home()?.join(rest)));
    let url = directory.and_then(|directory| Url::from_file_path(directory).ok());
    let url = url.as_ref().map_or("file:// before its absolute path", Url::as_str);
    Err(invalid_url(text, "~ is not expanded").with_hint(format!("for a directory, write {url}")))
}

/// Returns the error for a `text` that doesn't parse as a URL. It's usually a plain path, so we
/// suggest the corresponding URL.
fn not_a_url(text: &str, error: url::ParseError) -> Error {
    let fault = "it is not a URL such as s3://bucket/prefix or file:///directory";
    let invalid = invalid_url(text, fault);

    if text == local_store::NAME {
        return invalid.with_hint(match LocalStore::of_current_user() {
            Some(LocalStore { url, .. }) => format!("only the CLI knows this name; write {url}"),
            None => "only the CLI knows this name, and this user has no such store".to_owned(),
        });
    }

    // The message redacts text that starts with a quote or `$`, so the hint has to name the
    // mistake.
    if text.starts_with(['"', '\'']) {
        return invalid.with_hint("remove the quotes around it");
    }
    if text.starts_with('$') {
        return invalid.with_hint("it begins with a variable that no shell has expanded");
    }

    let lower_case = text.to_ascii_lowercase();
    let parts_of_string =
        ["accountname=", "accountkey=", "blobendpoint=", "usedevelopmentstorage="];
    if parts_of_string.iter().any(|part| lower_case.contains(part)) {
        return invalid.with_hint(
            "put a connection string into AZURE_STORAGE_CONNECTION_STRING, and write the store as \
             az://CONTAINER/PREFIX",
        );
    }

    // Echo only a plain path in the hint, since any other text may be a secret. Neither hint
    // applies on Windows, which has no directory store.
    if cfg!(unix)
        && secrets::is_plain(text)
        && !text.contains(':')
        && let Ok(path) = std::path::absolute(text)
        && let Ok(url) = Url::from_file_path(path)
    {
        return invalid.with_hint(format!("for a directory, write {url}"));
    }
    // A path with a random name, such as one from `mktemp`, looks like a secret key that starts
    // with a slash, so don't echo it.
    if cfg!(unix) && text.starts_with(['/', '.']) {
        return invalid.with_hint("for a directory, write file:// before its absolute path");
    }
    invalid.caused_by(error)
}

/// Rejects a URL that would silently point somewhere other than its author intended.
fn reject_misleading(text: &str, url: &Url) -> Result<()> {
    // Check both the raw and the parsed URL: the parser drops surrounding whitespace and embedded
    // line breaks.
    if let Some(fault) = secrets::misplaced_secret(text).or(secrets::misplaced_secret(url.as_str()))
    {
        return Err(invalid_url(text, fault));
    }
    // Ignoring the fragment would make `team#1` and `team#2` the same store. An empty fragment, as
    // in `lang=C#`, is rejected too. Don't quote it in the error, since it may be the tail of a
    // secret.
    if url.fragment().is_some() {
        let fault = "it is followed by a #, which begins a URL fragment";
        return Err(invalid_url(text, fault).with_hint(
            "write each # as %23; the libraries also have the option `prefix`, which is used as written",
        ));
    }
    let fault = match url.scheme() {
        _ if before_query(text).trim().contains(['\t', '\n', '\r']) => {
            "it has a tab or a line break, which would be ignored; remove it"
        }
        // The parser turns backslashes into slashes in `https` URLs but not in, say, `s3://` URLs,
        // so the same prefix would name different records. Check `text`, since `url` has already
        // been normalised. Backslashes in the query are left alone.
        "https" if before_query(text).contains('\\') => {
            "a backslash would be read as a slash; write it as %5C"
        }
        // In az://container@account, `remove_secrets` would drop the container as if it were a
        // username, and the account would be mistaken for the container. It preserves that part
        // only for `abfs` and `abfss`.
        "az" | "adl" | "azure" if !url.username().is_empty() => {
            "write az://CONTAINER/PREFIX, or abfss://CONTAINER@ACCOUNT.dfs.core.windows.net/PREFIX"
        }
        _ => return Ok(()),
    };
    Err(invalid_url(text, fault))
}

/// Rejects a variable that nothing expanded in the path of `text`, which parses as `url`. Taken
/// literally, `${STAGE}` would give all stages one store.
///
/// The query and the password aren't checked, since a secret may contain anything.
fn reject_variables(text: &str, url: &Url) -> Result<()> {
    // Use `text`, because `url` doesn't show whether the user or the parser encoded a brace.
    let location = before_query(text);
    let path = match location.split_once("://") {
        // The `$HOME` in file://$HOME/locks was meant as part of the path.
        Some((_, rest)) if url.scheme() != "file" => rest.split_once('/').unwrap_or_default().1,
        _ => location,
    };
    // Braces after an encoded dollar sign are as literal as it is. But braces that are encoded
    // after a plain one have only passed through some other URL parser.
    let path = path.replace("%24{{", "_").replace("%24{", "_");
    let path = path.replace("$%7B", "${").replace("%7D", "}");

    let container = path.split('/').next().filter(|_| url.scheme() == "https");
    let is_container = |it: &str| container == Some(it) && AZURE_CONTAINERS.contains(&it);
    let variable = variables_in(&path, Written::InSettings).find(|it| !is_container(it));
    let Some(sign) = variable.and_then(|variable| variable.bytes().next()) else { return Ok(()) };
    Err(invalid_url(text, "its path has a variable that nothing expanded").with_hint(format!(
        "write the value in its place; to keep this very path and its records, write each {} of \
         the variable as %{sign:02X}",
        char::from(sign)
    )))
}

/// Rejects an option whose value has swallowed a secret option because of a missing `&` or line
/// break. Later errors would otherwise print the secret as part of a host, profile or file name.
fn reject_joined_options(options: &OpenOptions) -> Result<()> {
    for (name, value) in &options.store_options {
        if secrets::has_swallowed_secret(name, value) {
            let option = option_name(name, value);
            let message = format!("the store option {option} has a secret option within its value");
            let hint = "pass each option separately; in a URL, separate options with &";
            return Err(Error::new(ErrorKind::InvalidUrl, message).with_hint(hint));
        }
    }
    Ok(())
}

/// Removes the [`WITHHELD`] placeholders from `options`, and checks that the caller has supplied
/// each withheld option again.
///
/// Without a withheld key, we'd fall back to whatever identity the host has. Even a credential
/// provider is no substitute, because a connection string or a Google key may also name the server.
fn require_withheld_options(options: &mut OpenOptions) -> Result<()> {
    let all = std::mem::take(&mut options.store_options);
    let (notes, given): (BTreeMap<_, _>, _) =
        all.into_iter().partition(|(name, _)| name.starts_with(WITHHELD));
    options.store_options = given;

    let mut missing = Vec::new();
    for (note, origin) in &notes {
        let name = &note[WITHHELD.len()..];
        if !options.store_options.keys().any(|given| given.eq_ignore_ascii_case(name)) {
            missing.push(format!("{} (from {})", name.escape_debug(), origin.escape_debug()));
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let message = format!(
        "an outer `leaselock` command kept these secrets out of LEASELOCK_STORE: {}",
        missing.join(", ")
    );
    Err(Error::new(ErrorKind::MissingCredentials, message).with_hint(
        "pass these options here too, or give the outer command its credentials in the provider's \
         environment variables, such as AWS_SECRET_ACCESS_KEY, which this program inherits",
    ))
}

/// Returns the kind of store that `url` refers to. `text` is the URL as the user wrote it.
fn scheme_of(text: &str, url: &Url) -> Result<ObjectStoreScheme> {
    // `object_store` mistakes the hosts of national clouds for plain web servers.
    if url.scheme() == "https" {
        let host = url.host_str().unwrap_or_default();
        if azure_domain(url).is_some() {
            return Ok(ObjectStoreScheme::MicrosoftAzure);
        }
        if host.ends_with(".amazonaws.com.cn") || host.ends_with(".amazonaws.eu") {
            return Ok(ObjectStoreScheme::AmazonS3);
        }
    }

    // `object_store` also extracts a prefix, but gets it wrong for some URLs. We parse the path
    // ourselves, so strip it here.
    let mut without_path = url.clone();
    without_path.set_path("/");

    let (scheme, _prefix) = ObjectStoreScheme::parse(&without_path).map_err(|_| {
        // Omit the cause, because it quotes the URL. A URL of unknown form may have secrets in
        // unexpected places.
        let fault = "its scheme or form is unknown; use s3, gs, az, abfs, abfss, file or memory";
        let invalid = invalid_url(text, fault);

        // In s3:/bucket or s3:bucket, the bucket is parsed as part of the path. Echo the path in
        // the hint only if it can't contain a password.
        let is_cloud = ["s3", "s3a", "gs", "az", "azure"].contains(&url.scheme());
        let path = url.path().trim_start_matches('/');
        let is_safe = secrets::is_plain(path) && !text.contains('@');
        if is_cloud && url.host().is_none() && !path.is_empty() && is_safe {
            return invalid.with_hint(format!("write {}://{path}", url.scheme()));
        }
        invalid
    })?;
    Ok(scheme)
}

/// Returns the error for a kind of store that `object_store` recognises but this build doesn't
/// support.
fn unsupported(url: &Url, scheme: &ObjectStoreScheme) -> Error {
    let missing = match scheme {
        ObjectStoreScheme::Http if looks_like_azurite(url) => {
            let hint = "for Azurite, write az://CONTAINER/PREFIX?azure_storage_use_emulator=true, and \
                        unless it is at 127.0.0.1:10000, set AZURITE_BLOB_STORAGE_URL=http://HOST:PORT";
            return invalid_url(url.as_str(), "its host is not recognised").with_hint(hint);
        }
        ObjectStoreScheme::Http => {
            let hint = "for an S3-compatible store, write \
                        s3://BUCKET/PREFIX?aws_endpoint=https://HOST&aws_region=REGION, \
                        without the bucket's name in HOST";
            return invalid_url(url.as_str(), "its host is not recognised").with_hint(hint);
        }
        ObjectStoreScheme::AmazonS3 => "the Cargo feature `aws`",
        ObjectStoreScheme::MicrosoftAzure => "the Cargo feature `azure`",
        ObjectStoreScheme::GoogleCloudStorage => "the Cargo feature `gcp`",
        // Only reachable if `object_store` adds a kind: directories and memory are always built in.
        _ => "support for it",
    };
    invalid_url(url.as_str(), &format!("leaselock was built without {missing}"))
}

/// Creates an empty in-memory store. Opening the same URL again creates a separate store, whose
/// locks are independent of the first one's.
///
/// # Errors
/// Fails if any store option is set, or if the URL's path isn't a valid prefix.
fn open_memory(url: &Url, options: &OpenOptions) -> Result<OpenedStore> {
    reject_remaining_options(options, "memory:// has no options")?;
    let memory = Arc::new(MemoryStore::default());
    // Every call creates a new store, so it has no identity that another could share.
    Ok(OpenedStore {
        deleter: Some(Deleter::ByKey(memory.clone())),
        backend: Backend::Memory,
        ..OpenedStore::custom(memory, prefix_in(url, url.path())?)
    })
}

/// Opens the directory of a `file://` URL. A missing directory is created only if `create=true` is
/// set. That option is removed from `options`.
///
/// # Errors
/// Fails if any other option remains, or if the directory is missing or can't hold locks.
#[cfg(unix)]
fn open_directory(url: &Url, options: &mut OpenOptions) -> Result<OpenedStore> {
    use leaselock_io::backend::identity::StoreIdentity;
    use leaselock_io::platform::DirectoryStore;

    // Don't create the directory by default. It may be a network share that isn't mounted, and
    // locks in a local replacement would only exclude processes on this host.
    let may_create = match options.store_options.remove("create").as_deref() {
        None | Some("false") => false,
        Some("true") => true,
        Some(_) => {
            return Err(invalid_url(url.as_str(), "the option create must be true or false"));
        }
    };
    reject_remaining_options(options, "file:// has no options other than create and max_requests")?;

    let root = url.to_file_path().map_err(|()| {
        invalid_url(url.as_str(), "the path of a file:// URL must be absolute and on this host")
    })?;
    let opened =
        if may_create { DirectoryStore::create(&root) } else { DirectoryStore::open(&root) };
    let directory = opened.map_err(|error| unusable_directory(&root, error))?;

    // Resolve symlinks so that a quorum can detect the same directory listed twice. If that fails,
    // use the path as given.
    let real_path = std::fs::canonicalize(&root).unwrap_or(root);
    Ok(OpenedStore {
        deleter: Some(Deleter::ByKey(Arc::new(directory.clone()))),
        backend: Backend::Directory(directory.clone()),
        identity: Some(StoreIdentity::new(real_path, ())),
        limiter: Some(options.new_limiter()),
        // The URL's whole path is the store's root, so there is no prefix.
        ..OpenedStore::custom(Arc::new(directory), Path::default())
    })
}

/// Always fails. The directory store's conditional writes are only known to be atomic with Unix
/// file operations.
#[cfg(windows)]
fn open_directory(url: &Url, _options: &mut OpenOptions) -> Result<OpenedStore> {
    let hint =
        "use a bucket (s3://, az:// or gs://); for tests, the libraries also have memory:///";
    Err(invalid_url(url.as_str(), "a directory cannot hold locks on Windows").with_hint(hint))
}

/// Returns the error for a directory that can't be opened or created.
///
/// `hints::explain` supplies a message and a hint for common causes, such as a full disk.
#[cfg(unix)]
fn unusable_directory(root: &std::path::Path, error: object_store::Error) -> Error {
    use leaselock_io::transport::hints;
    use object_store::Error::{NotFound, NotSupported, PermissionDenied};

    let kind = match error {
        PermissionDenied { .. } => ErrorKind::PermissionDenied,
        // Any other error also means that there's no usable store at this path.
        _ => ErrorKind::StoreNotFound,
    };
    let unusable = Error::new(kind, format!("the directory {} cannot hold locks", root.display()));

    match hints::explain(&error) {
        // For a missing directory (`NotFound`) or a mounted bucket (`NotSupported`), the
        // explanation already names the directory and has the right kind.
        Some(explanation) if matches!(error, NotFound { .. } | NotSupported { .. }) => explanation,
        // Other explanations may not name the directory, so keep our message and use only the hint.
        Some(explanation) => {
            unusable.with_hint(explanation.hint().unwrap_or_default()).caused_by(error)
        }
        None => unusable.caused_by(error),
    }
}

/// Appends the prefix in `options`, if any, to the URL's prefix. All of the store's keys are under
/// the result, so processes share locks only if it matches.
///
/// # Errors
/// Fails if the prefix in `options` contains an empty segment, `.` or `..`, a control character, a
/// store option or an unexpanded variable. Also fails if the combined prefix breaks a
/// [rule](key::check_prefix).
fn full_prefix(from_url: &Path, options: &OpenOptions) -> Result<Path> {
    let below = options.prefix.as_deref().unwrap_or_default();
    if secrets::has_option(below) {
        let message = "the prefix has a store option in it, which may be a secret";
        return Err(Error::new(ErrorKind::InvalidUrl, message)
            .with_hint("remove the option from the prefix, and pass it separately"));
    }
    if let Some(variable) = variables_in(below, Written::InCode).next() {
        let message = format!("the prefix has the variable {variable:?}, which nothing expanded");
        return Err(Error::new(ErrorKind::InvalidUrl, message).with_hint(
            "write the value in its place; to keep this very prefix and its records, append it to \
             the store's URL instead, percent-encoded, or wrap your own client in a PrefixStore",
        ));
    }
    let below = Path::parse(below).map_err(|error| {
        Error::new(ErrorKind::InvalidUrl, "the prefix is not a valid path").caused_by(error)
    })?;
    let prefix = from_url.parts().chain(below.parts()).collect();
    key::check_prefix(&prefix)?;
    Ok(prefix)
}

/// Rejects any store option that the caller hasn't consumed, since ignoring it would hide a typo or
/// an option meant for a different store.
///
/// The message starts with `complaint` and names only the first such option. It never shows the
/// value, which may be a secret.
fn reject_remaining_options(options: &OpenOptions, complaint: &str) -> Result<()> {
    let Some((name, value)) = options.store_options.first_key_value() else { return Ok(()) };
    let message = format!("{complaint}: remove {}", option_name(name, value));
    Err(Error::new(ErrorKind::InvalidUrl, message))
}

#[cfg(test)]
mod tests {
    use leaselock_io::backend::identity::StoreIdentity;

    use super::*;

    fn identity(text: &str) -> Option<StoreIdentity> {
        let (store, _) = url(text, OpenOptions::default()).unwrap();
        store.identity
    }

    #[test]
    fn memory_has_no_identity() {
        assert_eq!(identity("memory:///"), None);
    }

    #[test]
    #[cfg(windows)]
    fn directory_is_refused_on_windows() {
        let error = url("file:///C:/locks", OpenOptions::default()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidUrl);
        assert!(error.message().contains("on Windows"), "{error}");
    }

    #[test]
    #[cfg(unix)]
    fn each_directory_has_an_identity_of_its_own() {
        let [one, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [one, other] = [&one, &other].map(|root| format!("file://{}", root.path().display()));
        assert_eq!(identity(&one), identity(&format!("{one}/")));
        assert_ne!(identity(&one), identity(&other));
    }

    #[test]
    #[cfg(feature = "aws-base")]
    fn address_depends_on_the_server_and_the_bucket_but_not_on_the_prefix() {
        let address = |path: &str, server: &str| {
            let keys = "aws_access_key_id=id&aws_secret_access_key=secret";
            identity(&format!("s3://{path}?aws_endpoint=https://{server}&{keys}")).unwrap().address
        };
        assert_eq!(address("bucket/a", "one"), address("bucket/b/", "one"));
        assert_ne!(address("bucket/a", "one"), address("other/a", "one"));
        assert_ne!(address("bucket/a", "one"), address("bucket/a", "two"));
    }

    #[test]
    fn unknown_option_is_refused() {
        let error = url("memory:///?colour=red", OpenOptions::default()).unwrap_err();
        assert_eq!(error.message(), "memory:// has no options: remove \"colour\"");
    }
}
