//! Explains why a request failed and how the user can fix it.
//!
//! `object_store` only distinguishes the errors that programs act on. A full disk, a wrong clock
//! and an unreachable proxy are all "generic" errors. [`explain`] inspects the underlying causes,
//! by type where possible and otherwise by the store's [`error_codes`].
//!
//! The result, an *explanation*, is an [`Error`] with a short message and a hint. Its kind affects
//! retries: [`Unavailable`](ErrorKind::Unavailable) is transient and worth retrying, while any
//! other kind lets the caller fail immediately. The kind doesn't say whether a write was applied.
//! `error.rs` decides that.

use std::error::Error as StdError;
use std::io;

#[cfg(unix)]
use leaselock_directory::DirectoryError;
use proto::storage::StoreFull;
use proto::types::error::{Error, ErrorKind, chain, with_causes};
use url::Url;

use crate::platform;
use crate::secrets::shown_location;
use crate::transport::client_errors;
use crate::transport::error_codes::{self, RetryClass, WRONG_REGION};
use crate::transport::error_parsing::ErrorResponse;

/// No connection to the store was made, so the request definitely wasn't applied. Our connector
/// creates this error, because it has more context than `object_store`.
#[derive(Debug, thiserror::Error)]
#[error("no connection to {store}: {source}")]
pub(crate) struct NoConnection {
    /// The store's host and port.
    pub(crate) store: String,
    /// The proxy that the connection would use.
    pub(crate) proxy: Option<String>,
    /// Whether the store has responded to this process before, which proves that its address is
    /// correct.
    pub(crate) responded_before: bool,
    pub(crate) source: Box<dyn StdError + Send + Sync>,
}

/// A server's certificate was rejected, and a CA file that the user named is unusable.
#[derive(Debug, thiserror::Error)]
#[error("{fault}")]
#[cfg_attr(not(feature = "__http"), allow(dead_code))]
pub(crate) struct UnusableCaFile {
    /// Names the file and says what is wrong with it.
    pub(crate) fault: String,
    pub(crate) source: Box<dyn StdError + Send + Sync>,
}

/// A failure that our connector has already diagnosed from the proxy settings or the response. The
/// connector returns this instead of the response, because `object_store` would discard details
/// such as the headers.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
#[cfg_attr(not(feature = "__http"), allow(dead_code))]
pub(crate) struct ExplainedFailure(pub(crate) Error);

/// Explains a failed request, or returns `None` if we don't recognise the cause.
///
/// If the explanation has a source, that source can be displayed instead of `error`.
pub fn explain(error: &(dyn StdError + 'static)) -> Option<Error> {
    // Try types first, because text can match by accident.
    chain(error)
        .find_map(explain_by_type)
        .or_else(|| client_errors::explain_unsendable(error))
        .or_else(|| explain_response(error))
}

/// Explains one error in a cause chain, if we recognise its type. On `None`, `explain` tries the
/// next cause, and finally the error text.
fn explain_by_type(cause: &(dyn StdError + 'static)) -> Option<Error> {
    if let Some(error) = cause.downcast_ref::<NoConnection>() {
        return Some(explain_no_connection(error));
    }
    if let Some(ExplainedFailure(explanation)) = cause.downcast_ref() {
        return Some(explanation.clone());
    }
    #[cfg(unix)]
    if let Some(error) = cause.downcast_ref::<DirectoryError>() {
        return Some(explain_directory_error(error));
    }
    if let Some(error) = cause.downcast_ref::<io::Error>() {
        return explain_io_error(error);
    }
    if let Some(object_store::Error::NotImplemented { implementer, .. }) = cause.downcast_ref()
        && implementer.starts_with("LocalFileSystem")
    {
        let hint = "open the directory by its URL instead, such as file:///var/lib/locks";
        let message = "the store cannot write conditionally, because it is a LocalFileSystem";
        return Some(Error::new(ErrorKind::UnfitStore, message).with_hint(hint));
    }
    // Our own errors, such as the one for missing credentials, can be wrapped by `object_store`. If
    // one has a hint, use it as the explanation. Otherwise keep searching, since we may be able to
    // explain a deeper cause.
    cause.downcast_ref::<Error>().filter(|error| error.hint().is_some()).cloned()
}

/// Adds a kind and a hint to a directory store error, whose message is already clear. None of these
/// kinds is transient: someone has to intervene, so callers fail immediately.
#[cfg(unix)]
fn explain_directory_error(error: &DirectoryError) -> Error {
    use ErrorKind::{InvalidName, OutsideRoot, StoreNotFound, UnfitStore, UnreadableRecord};

    let explained = |kind, hint: &str| Error::new(kind, error.to_string()).with_hint(hint);
    match error {
        DirectoryError::Absent(path) => {
            let hint = format!(
                "if the directory is on a network share, mount the share. To create the \
                 directory, {}",
                how_to_create(path)
            );
            explained(StoreNotFound, &hint)
        }
        DirectoryError::ShareMountPoint(path) => {
            let create = how_to_create(&path.join("locks"));
            explained(
                UnfitStore,
                &format!("use a directory inside the share. To create one, {create}"),
            )
        }
        DirectoryError::ShareNotMounted { root, mount_point } => {
            let mut hint = "mount the share, or remove its line if it is no longer used".to_owned();
            if root == mount_point {
                let create = how_to_create(&root.join("locks"));
                hint +=
                    &format!(". A new store needs a directory inside the mounted share: {create}");
            }
            explained(StoreNotFound, &hint)
        }
        DirectoryError::MountedBucket(..) => {
            explained(UnfitStore, "use the bucket directly, by its s3://, gs:// or az:// URL")
        }
        DirectoryError::ProbablyBucket(..) => explained(
            UnfitStore,
            "use the bucket directly, by its s3://, gs:// or az:// URL. If this is no bucket, \
             create a directory named .leaselock in it",
        ),
        DirectoryError::MountPoint(_) => {
            explained(OutsideRoot, "keep the whole store on one mount, in a directory inside it")
        }
        DirectoryError::OutsideRoot(_) => {
            explained(OutsideRoot, "remove the link, or name the real directory")
        }
        DirectoryError::Obstacle(_) => {
            explained(UnreadableRecord, "move that path out of the store's directory")
        }
        DirectoryError::Damaged(..) => explained(
            UnreadableRecord,
            "stop all processes that use that path before you repair it",
        ),
        DirectoryError::OtherCase(..) => explained(
            InvalidName,
            "use the same spelling for the same thing, or keep the store in a bucket or on a \
             case-sensitive file system",
        ),
        // Omit the key. The caller adds it to the message, and it may be very long.
        DirectoryError::IllegalKey(_, reason) => {
            let message = "a directory store does not allow this object name";
            let hint = "use another name; in a file name, each non-ASCII byte and each character \
                        such as % or # takes three bytes";
            Error::new(InvalidName, message).with_hint(hint).caused_by(reason.clone())
        }
    }
}

#[cfg(unix)]
fn how_to_create(directory: &std::path::Path) -> String {
    // The hint is a shell command to paste, so escape any quote that would end the argument.
    let url = Url::from_file_path(directory);
    let url = url.map_or("URL".into(), |url| url.as_str().replace('\'', "%27"));
    format!("run `leaselock --store '{url}' init`, or set the option create=true")
}

/// Explains file system errors that an operator can fix.
///
/// Missing permissions and a read-only file system fail the call immediately. The other errors
/// count as outages, because they may clear in time for a holder to renew. `is_full` identifies a
/// lack of space.
fn explain_io_error(error: &io::Error) -> Option<Error> {
    use ErrorKind::{PermissionDenied, Unavailable};

    // `io::ErrorKind` has no variants for these. The numbers are the same on Linux and macOS, but
    // mean something else on Windows.
    const EIO: i32 = 5;
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;

    let (kind, message, hint) = match (error.kind(), error.raw_os_error()) {
        (io::ErrorKind::StorageFull, _) => (
            Unavailable,
            "the disk is full",
            "free some space or inodes; `df -h` and `df -i` show both",
        ),
        (io::ErrorKind::QuotaExceeded, _) => {
            (Unavailable, "the disk quota is exceeded", "delete files, or ask for a larger quota")
        }
        (io::ErrorKind::ReadOnlyFilesystem, _) => (
            PermissionDenied,
            "the file system is read-only",
            "mount it read-write; after disk errors, Linux makes a file system read-only: see \
             `dmesg`",
        ),
        (io::ErrorKind::PermissionDenied, _) => (
            PermissionDenied,
            "this user has no permission in the store's directory",
            "allow this user to read, write and search the directory and its subdirectories; see \
             `ls -la` and `id`",
        ),
        (io::ErrorKind::StaleNetworkFileHandle, _) => {
            (Unavailable, "the network file system has lost the directory", "mount it again")
        }
        (_, Some(ENFILE | EMFILE)) if cfg!(unix) => return Some(too_many_open_files()),
        (_, Some(EIO)) if cfg!(unix) => {
            (Unavailable, "the disk reports an error", "see `dmesg` for its cause")
        }
        // We have no advice, so the caller reports the error with its original message and kind.
        _ => return None,
    };
    Some(Error::new(kind, message).with_hint(hint))
}

/// Returns the explanation for a process that has run out of file descriptors.
fn too_many_open_files() -> Error {
    let message = match platform::max_open_files() {
        Some(limit) => format!("too many files are open: this process's limit is {limit}"),
        None => "too many files are open".to_owned(),
    };
    let hint = "each file and each connection needs a file descriptor: close some, or raise the \
                limit with `ulimit -n`";
    Error::new(ErrorKind::Unavailable, message).with_hint(hint)
}

/// Explains a request that was sent to the wrong region, given the bucket's actual `region`.
///
/// Returns `None` if `region` isn't a valid region name, since the hint is meant to be pasted into
/// a shell.
pub(crate) fn wrong_region(region: &str) -> Option<Error> {
    let is_legal = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
    if region.is_empty() || !region.chars().all(is_legal) {
        return None;
    }
    let hint = format!("set AWS_REGION={region}, or add ?aws_region={region} to the URL");
    let message = format!("the bucket is in another region: {region}");
    Some(Error::new(ErrorKind::InvalidUrl, message).with_hint(hint))
}

/// Explains a 404 with this `body` for a request that doesn't need an existing object, such as a
/// listing.
#[cfg(feature = "__http")]
pub(crate) fn missing_bucket(body: &str) -> Error {
    let answer = io::Error::other(body);
    let explanation = explain_response(&answer).unwrap_or_else(|| {
        Error::new(ErrorKind::StoreNotFound, "no bucket was found at this address").with_hint(
            "check the bucket name, and that the path of the endpoint does not include the bucket",
        )
    });
    let gist = crate::transport::error_parsing::gist(&answer).unwrap_or_default();
    explanation.caused_by(format!("404 {gist}"))
}

/// Returns the error for a plain HTTP endpoint when HTTP isn't allowed. `variable` is the
/// provider's environment variable that would allow it, if known.
pub(crate) fn plain_http(endpoint: &str, variable: Option<&str>) -> Error {
    let as_variable = variable.map_or_default(|name| format!(" ({name}=true)"));
    let hint = format!("use https://, or allow it with the option allow_http=true{as_variable}");

    // This message may be logged, and an endpoint can have a secret before or after its host.
    let endpoint = match Url::parse(endpoint) {
        Ok(url) if url.has_host() => url.origin().ascii_serialization(),
        _ => shown_location(endpoint),
    };
    let message = format!("plain HTTP to {endpoint} is not allowed");
    Error::new(ErrorKind::InvalidUrl, message).with_hint(hint)
}

/// Explains a connection failure by matching its text, since the HTTP, TLS and DNS libraries don't
/// expose typed errors.
///
/// The order of the cases matters:
///
/// - Specific cases must precede general ones. `CaUsedAsEndEntity` is a specific certificate error,
///   and an unknown host is a specific DNS error.
/// - The proxy case must precede the network cases. With a proxy, a failed lookup or refused
///   connection concerns the proxy, not the store.
fn explain_no_connection(error: &NoConnection) -> Error {
    let NoConnection { store, proxy, responded_before, source } = error;
    let text = with_causes(&**source);
    let says = |phrases: &[&str]| contains_any(&text, phrases);

    // Before the store has responded, a bad certificate suggests a wrong URL, so fail immediately.
    // Once the address has worked, the error must be a transient network fault, and a holder has to
    // keep trying to renew.
    let address_error =
        if *responded_before { ErrorKind::Unavailable } else { ErrorKind::InvalidUrl };

    // The first case is our own client rejecting `http://`, which a retry can't fix. Cases that use
    // `Unavailable` directly are retried even if the store has never responded: a proxy, DNS
    // resolver or the store may be restarting, and a service's DNS name can disappear during a
    // restart.
    let (kind, message, hint) = if says(&["URL scheme is not allowed"]) {
        return plain_http(store, None);
    } else if says(&["Too many open files", "No file descriptors available"]) {
        return too_many_open_files();
    } else if says(&["CaUsedAsEndEntity"]) {
        let hint = "create a server certificate with `openssl req -x509 -addext \
                    basicConstraints=critical,CA:FALSE -addext extendedKeyUsage=serverAuth`";
        (address_error, format!("the TLS certificate of {store} is a CA certificate"), hint)
    } else if let Some(file) = chain(&**source).find_map(|it| it.downcast_ref::<UnusableCaFile>()) {
        let message = format!("{file}, and the TLS certificate of {store} is not trusted");
        let hint = "correct that path or file, which must hold the CA's certificate in PEM format \
                    (-----BEGIN CERTIFICATE-----)";
        (address_error, message, hint)
    } else if says(&["certificate", "CertExpired", "UnknownIssuer"]) {
        let hint = "check the store's host name and this host's clock; for a private store, set \
                    SSL_CERT_FILE to its CA certificate";
        (address_error, format!("the TLS certificate of {store} is not trusted"), hint)
    } else if says(&["InvalidContentType", "corrupt message"]) {
        let hint = "use http:// in the endpoint, with the option allow_http=true, or another port";
        (address_error, format!("{store} does not speak TLS"), hint)
    } else if proxy.is_some() && says(&["unsupported scheme"]) {
        let message = "the option proxy_url is not a proxy URL that leaselock can use".to_owned();
        (
            ErrorKind::InvalidUrl,
            message,
            "use a proxy whose address begins with http:// or https://",
        )
    } else if let Some(proxy) = proxy {
        let message = if says(&["tunnel error: unsuccessful"]) {
            format!("the proxy {proxy} did not open a tunnel to {store}")
        } else if says(&["proxy authorization required"]) {
            format!("the proxy {proxy} requires a username and password")
        } else {
            format!("the proxy {proxy} cannot be reached for a request to {store}")
        };
        let hint = "check HTTP_PROXY, HTTPS_PROXY and the option proxy_url; list hosts that need \
                    no proxy in NO_PROXY";
        (ErrorKind::Unavailable, message, hint)
    } else if says(platform::UNKNOWN_HOST) {
        let hint = "check the endpoint, the region and the account name for typos";
        (ErrorKind::Unavailable, format!("the host {store} does not exist"), hint)
    } else if says(&["failed to lookup address", "dns error"]) {
        let hint = platform::RESOLVER_HINT;
        (ErrorKind::Unavailable, format!("the host name of {store} cannot be resolved"), hint)
    } else if says(&[platform::CONNECTION_REFUSED]) {
        let hint = "check that the store is running and that the port is correct";
        (ErrorKind::Unavailable, format!("no connection to {store}: nothing listens there"), hint)
    } else {
        let hint = "check that this host can reach the store, and look for a firewall, a VPN or a \
                    proxy in between";
        (ErrorKind::Unavailable, format!("no connection to {store}"), hint)
    };
    Error::new(kind, message).with_hint(hint)
}

/// Explains an error that quotes a store's response. Returns `None` if the response isn't a known
/// error, in which case the error keeps its generic message and kind.
fn explain_response(error: &(dyn StdError + 'static)) -> Option<Error> {
    let known = error_codes::recognise(error)?;

    // Other responses can name a region too, but only this one names the region that the user
    // should set.
    if known.message == WRONG_REGION
        && let Some(explanation) = ErrorResponse::of(error).element("Region").and_then(wrong_region)
    {
        return Some(explanation);
    }

    let explanation = Error::new(known.retry_class.kind(), known.message).with_hint(known.hint);
    // A full store has the same kind as an outage. This marker lets `is_full` tell callers not to
    // wait.
    if known.retry_class == RetryClass::Full {
        return Some(explanation.with_detail(StoreFull));
    }
    Some(explanation)
}

/// Whether `text` contains any of `phrases`, matching case-sensitively. Used to recognise causes
/// that the HTTP client and `object_store` have no types for.
fn contains_any(text: &str, phrases: &[&str]) -> bool {
    phrases.iter().any(|phrase| text.contains(phrase))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(unix)]
    fn disk_errors_have_causes_of_their_own() {
        for (number, kind, message) in [
            (28, ErrorKind::Unavailable, "the disk is full"),
            (30, ErrorKind::PermissionDenied, "read-only"),
            (13, ErrorKind::PermissionDenied, "no permission"),
            (24, ErrorKind::Unavailable, "too many files"),
            (5, ErrorKind::Unavailable, "the disk reports an error"),
        ] {
            let source = Box::new(io::Error::from_raw_os_error(number));
            let cause =
                explain(&object_store::Error::Generic { store: "a directory", source }).unwrap();
            assert_eq!(cause.kind(), kind);
            assert!(cause.message().contains(message), "{cause:?}");
        }
        let source = Box::new(io::Error::from_raw_os_error(11));
        assert!(explain(&object_store::Error::Generic { store: "a directory", source }).is_none());
    }

    fn no_connection(cause: &str, responded_before: bool) -> Error {
        let store = "store.example".to_owned();
        explain(&NoConnection { store, proxy: None, responded_before, source: cause.into() })
            .unwrap()
    }

    #[test]
    fn url_is_not_blamed_once_the_store_has_responded() {
        assert_eq!(no_connection("UnknownIssuer", false).kind(), ErrorKind::InvalidUrl);
        assert_eq!(no_connection("UnknownIssuer", true).kind(), ErrorKind::Unavailable);
    }

    /// Apple's verifier refuses a certificate without this extended key usage.
    #[test]
    fn advised_certificate_is_one_for_a_server() {
        let error = no_connection("CaUsedAsEndEntity", false);
        assert!(error.hint().unwrap().contains("-addext extendedKeyUsage=serverAuth"));
    }

    #[test]
    fn unknown_host_is_an_outage() {
        let error = no_connection("dns error: Name or service not known", false);
        assert_eq!(error.kind(), ErrorKind::Unavailable);
    }

    #[test]
    #[cfg(unix)]
    fn lack_of_file_descriptors_is_not_blamed_on_the_network() {
        let error =
            no_connection(&format!("tcp open error: {}", io::Error::from_raw_os_error(24)), true);
        let limit = platform::max_open_files().unwrap();
        assert!(error.message().ends_with(&format!("limit is {limit}")), "{error}");
        assert!(error.hint().unwrap().contains("ulimit -n"));
    }

    #[test]
    fn refusal_of_plain_http_names_the_address_but_no_password() {
        let error = plain_http("http://me:secret@store.example:9000", None);
        assert!(error.message().contains("to http://store.example:9000 is"), "{error}");
    }

    #[test]
    fn azure_lease_of_another_tool_is_recognised() {
        let response = "412 Precondition Failed: <Error><Code>LeaseIdMissing</Code></Error>";
        let path = "x.lock".to_owned();
        let error = object_store::Error::Precondition { path, source: response.into() };
        assert!(explain(&error).unwrap().hint().unwrap().contains("lease break"));
    }

    #[test]
    fn key_named_like_an_error_code_does_not_match() {
        let path = "etl/ExpiredToken".to_owned();
        let error = object_store::Error::PermissionDenied { path, source: "403".into() };
        assert!(explain(&error).is_none());
    }
}
