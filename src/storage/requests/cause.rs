//! Why a request failed, and what a person can do about it.
//!
//! `object_store` distinguishes errors only as far as programs act on them. A full disk, a wrong clock and a
//! closed proxy are all "generic" there. This file reads the causes behind an error.

use std::error::Error as StdError;
use std::io;

use leaselock_directory::DirectoryError;

use crate::types::error::{Error, ErrorKind, chain, with_causes};

/// No connection to the store was made. The connector knows more about the reason than `object_store`.
#[derive(Debug, thiserror::Error)]
#[error("no connection to {store}: {source}")]
pub(crate) struct NoConnection {
    /// The store's host and port.
    pub(crate) store: String,
    /// The proxy that the connection would use.
    pub(crate) proxy: Option<String>,
    /// Whether the store has responded to this process before: then its address is right.
    pub(crate) responded_before: bool,
    pub(crate) source: Box<dyn StdError + Send + Sync>,
}

/// The cause of a failed request, if a person can do something about it. Its kind is
/// [`Unavailable`](ErrorKind::Unavailable) if it may soon pass. Its source, if any, replaces the whole `error`.
pub(crate) fn of(error: &(dyn StdError + 'static)) -> Option<Error> {
    let known = chain(error).find_map(|error| {
        (error.downcast_ref().map(of_connection))
            .or_else(|| error.downcast_ref().map(of_directory))
            .or_else(|| error.downcast_ref().and_then(of_file))
            // Errors of this library pass through `object_store`, such as missing credentials.
            .or_else(|| error.downcast_ref::<Error>().filter(|it| it.hint().is_some()).cloned())
    });
    known.or_else(|| of_response(&with_causes(error)))
}

/// Whether the request failed because the disk or the quota is full. That seldom passes by itself.
pub(crate) fn is_full(error: &Error) -> bool {
    let full = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded];
    let mut of_files = chain(error).filter_map(|error| error.downcast_ref::<io::Error>());
    of_files.any(|error| full.contains(&error.kind())) || error.to_string().starts_with(FULL)
}

fn of_directory(error: &DirectoryError) -> Error {
    use ErrorKind::{OutsideRoot, StoreAbsent, UnfitStore, UnreadableRecord};
    let known = |kind, hint: &str| Error::new(kind, error.to_string()).with_hint(hint);
    match error {
        DirectoryError::Absent(path) => {
            let url = url::Url::from_file_path(path);
            let url = url.map_or("URL".into(), |url| url.as_str().replace('\'', "%27"));
            let create =
                format!("run `leaselock --store '{url}' init`, or set the option create=true");
            let hint = format!("if it belongs to a share, mount that. To create it, {create}");
            known(StoreAbsent, &hint)
        }
        DirectoryError::MountedBucket(..) => {
            known(UnfitStore, "use the bucket directly, by its s3://, gs:// or az:// URL")
        }
        DirectoryError::OutsideRoot(_) => {
            known(OutsideRoot, "remove the link, or name the real directory")
        }
        DirectoryError::Obstacle(_) => {
            known(UnreadableRecord, "move it out of the store's directory")
        }
        DirectoryError::Damaged(..) => known(
            UnreadableRecord,
            "stop all processes that use it before you change anything there",
        ),
    }
}

fn of_file(error: &io::Error) -> Option<Error> {
    use ErrorKind::{PermissionDenied, Unavailable};
    // Linux and macOS use the same numbers for these errors.
    let (kind, message, hint) = match (error.kind(), error.raw_os_error()) {
        (io::ErrorKind::StorageFull, _) => (
            Unavailable,
            "the disk is full",
            "free some space or inodes; `df -h` and `df -i` show both",
        ),
        (io::ErrorKind::QuotaExceeded, _) => {
            (Unavailable, "the disk quota is used up", "delete files, or ask for a larger quota")
        }
        (io::ErrorKind::ReadOnlyFilesystem, _) => (
            PermissionDenied,
            "the file system is read-only",
            "mount it for writing; after disk errors, Linux makes a file system read-only: see `dmesg`",
        ),
        (io::ErrorKind::PermissionDenied, _) => (
            PermissionDenied,
            "this user has no permission in the store's directory",
            "allow this user to read, write and search it and all directories in it; see `ls -la` and `id`",
        ),
        (io::ErrorKind::StaleNetworkFileHandle, _) => {
            (Unavailable, "the network file system has lost the directory", "mount it again")
        }
        (_, Some(23 | 24)) => {
            (Unavailable, "too many files are open", "raise the limit: `ulimit -n` shows it")
        }
        (_, Some(5)) => (Unavailable, "the disk reports an error", "see `dmesg` for its cause"),
        _ => return None,
    };
    Some(Error::new(kind, message).with_hint(hint))
}

/// The error for an endpoint that uses plain HTTP without permission.
pub(crate) fn plain_http(endpoint: &str) -> Error {
    let hint = "use https://, or allow it with the option allow_http=true (AWS_ALLOW_HTTP=true)";
    let message = format!("plain HTTP to {endpoint} is not allowed");
    Error::new(ErrorKind::InvalidUrl, message).with_hint(hint)
}

fn of_connection(failure: &NoConnection) -> Error {
    let NoConnection { store, proxy, responded_before, source } = failure;
    let text = with_causes(&**source);
    let says = |words: &[&str]| words.iter().any(|word| text.contains(word));
    // An address that worked before is right: the fault lies in the network, and may pass.
    let address_error =
        if *responded_before { ErrorKind::Unavailable } else { ErrorKind::InvalidUrl };
    let (kind, message, hint) = if says(&["URL scheme is not allowed"]) {
        return plain_http(store);
    } else if says(&["CaUsedAsEndEntity"]) {
        let hint = "make one with `openssl req -x509 -addext basicConstraints=critical,CA:FALSE`";
        (address_error, format!("the TLS certificate of {store} is that of an authority"), hint)
    } else if says(&["certificate", "CertExpired", "UnknownIssuer"]) {
        let hint = "check the host name and this machine's clock; for a private store, set SSL_CERT_FILE to \
                    the certificate of its authority";
        (address_error, format!("the TLS certificate of {store} is not trusted"), hint)
    } else if says(&["InvalidContentType", "corrupt message"]) {
        let hint = "use http:// in the endpoint, with the option allow_http=true, or another port";
        (address_error, format!("{store} does not speak TLS"), hint)
    } else if let Some(proxy) = proxy {
        let message = if says(&["tunnel error: unsuccessful"]) {
            format!("the proxy {proxy} does not connect to {store}")
        } else if says(&["proxy authorization required"]) {
            format!("the proxy {proxy} requires a user and a password")
        } else {
            format!("the proxy {proxy} cannot be reached")
        };
        let hint = "check HTTP_PROXY, HTTPS_PROXY and the option proxy_url; list hosts without a proxy in \
                    NO_PROXY";
        (ErrorKind::Unavailable, message, hint)
    } else if says(UNKNOWN_HOST) {
        let hint = "check the endpoint, the region and the account name for typing errors";
        (address_error, format!("the host {store} does not exist"), hint)
    } else if says(&["failed to lookup address", "dns error"]) {
        let hint = "is this machine online? Its DNS servers are in /etc/resolv.conf";
        (ErrorKind::Unavailable, format!("the host name of {store} cannot be resolved"), hint)
    } else if says(&["Connection refused"]) {
        let hint = "is the store running, and is the port right?";
        (ErrorKind::Unavailable, format!("no connection to {store}: nothing listens there"), hint)
    } else {
        let hint = "can this machine reach it? Check for a firewall, a VPN or a proxy in between";
        (ErrorKind::Unavailable, format!("no connection to {store}"), hint)
    };
    Error::new(kind, message).with_hint(hint)
}

/// The resolver says this if the name does not exist. An outage of the resolver reads differently.
const UNKNOWN_HOST: &[&str] =
    &["Name or service not known", "Name does not resolve", "nodename nor servname"];

/// A store's error response, recognised by words in it. Codes include their markup, so that a key with the
/// same name does not match.
struct KnownResponse {
    words: &'static [&'static str],
    kind: ErrorKind,
    message: &'static str,
    hint: &'static str,
}

/// Azure's response if another tool holds an Azure lease on the blob.
pub(crate) const LEASED: &[&str] = &[">LeaseIdMissing<"];

/// The responses of stores if the bucket is missing, and not only the object.
pub(crate) const BUCKET_ABSENT: &[&str] = &[">NoSuchBucket<", ">ContainerNotFound<"];

/// How `object_store` names the responses to requests beyond a limit.
pub(crate) const THROTTLED: &[&str] = &["429 Too Many Requests", "503 Service Unavailable"];

/// How it names the denial of a listing.
pub(crate) const FORBIDDEN: &[&str] = &["403 Forbidden"];

const FULL: &str = "the store is full";

const RESPONSES: &[KnownResponse] = &[
    KnownResponse {
        words: BUCKET_ABSENT,
        kind: ErrorKind::StoreAbsent,
        message: "the bucket or container does not exist",
        hint: "create it, or correct the store's URL",
    },
    KnownResponse {
        words: LEASED,
        kind: ErrorKind::PermissionDenied,
        message: "another tool holds an Azure lease on the blob, so nothing else can write it",
        hint: "release it with that tool, or with `az storage blob lease break`",
    },
    KnownResponse {
        words: &[">RequestTimeTooSkewed<", ">RequestExpired<", "Request date header too old"],
        kind: ErrorKind::PermissionDenied,
        message: "this machine's clock is wrong: the store refuses its signatures",
        hint: "correct the clock, for example with NTP; `date -u` shows it",
    },
    KnownResponse {
        words: &[
            ">ExpiredToken<",
            ">TokenRefreshRequired<",
            "Signature not valid in the specified time frame",
        ],
        kind: ErrorKind::PermissionDenied,
        message: "the credentials have expired",
        hint: "log in again, or set new ones",
    },
    KnownResponse {
        words: &[">InvalidToken<"],
        kind: ErrorKind::PermissionDenied,
        message: "the session token does not belong to the access key",
        hint: "set all of AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN from one login; \
               long-lived keys have no token",
    },
    KnownResponse {
        words: &[">InvalidAccessKeyId<"],
        kind: ErrorKind::PermissionDenied,
        message: "the store does not know the access key",
        hint: "check AWS_ACCESS_KEY_ID and the endpoint; a key that begins with ASIA needs AWS_SESSION_TOKEN",
    },
    KnownResponse {
        words: &[">SignatureDoesNotMatch<"],
        kind: ErrorKind::PermissionDenied,
        message: "the secret key is wrong",
        hint: "copy the whole key again",
    },
    KnownResponse {
        words: &[
            ">PermanentRedirect<",
            ">AuthorizationHeaderMalformed<",
            ">IllegalLocationConstraintException<",
            "Received redirect without LOCATION",
        ],
        kind: ErrorKind::InvalidUrl,
        message: "the bucket is in another region",
        hint: "set AWS_REGION, or add ?aws_region=REGION to the URL",
    },
    KnownResponse {
        words: &["Content-MD5 OR x-amz-checksum", ">MissingContentMD5<"],
        kind: ErrorKind::InvalidUrl,
        message: "the bucket requires a checksum with every write, as Object Lock does",
        hint: "add ?aws_checksum_algorithm=sha256 to the URL",
    },
    KnownResponse {
        words: &["<Code>KMS.", ">InvalidArgument<", ">InvalidRequest<"],
        kind: ErrorKind::InvalidUrl,
        message: "the store refuses an option of the request",
        hint: "check the options of the store, such as encryption and checksums",
    },
    KnownResponse {
        words: &[">InvalidBucketName<", ">InvalidResourceName<"],
        kind: ErrorKind::InvalidUrl,
        message: "the name of the bucket or container is invalid",
        hint: "correct the URL: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX",
    },
    KnownResponse {
        words: &["S3 API Requests must be made to API port"],
        kind: ErrorKind::InvalidUrl,
        message: "the endpoint is the store's web console",
        hint: "use the port of its S3 API",
    },
    KnownResponse {
        words: &["HTTP request to an HTTPS server", "plain HTTP request was sent to HTTPS port"],
        kind: ErrorKind::InvalidUrl,
        message: "the endpoint speaks TLS",
        hint: "use https:// in the endpoint",
    },
    KnownResponse {
        words: &["407 Proxy Authentication Required"],
        kind: ErrorKind::InvalidUrl,
        message: "the proxy requires a user and a password",
        hint: "set them in HTTP_PROXY: http://USER:PASSWORD@HOST:PORT",
    },
    KnownResponse {
        words: &[">NotImplemented<"],
        kind: ErrorKind::UnfitStore,
        message: "the store does not know a request that locks need",
        hint: "`leaselock doctor` shows what a store can do",
    },
    KnownResponse {
        words: &[
            ">XMinioStorageFull<",
            ">XMinioAdminBucketQuotaExceeded<",
            ">QuotaExceeded<",
            ">InsufficientStorage<",
        ],
        kind: ErrorKind::Unavailable,
        message: FULL,
        hint: "delete objects, or ask for a larger quota",
    },
];

fn of_response(text: &str) -> Option<Error> {
    let says = |words: &[&str]| words.iter().any(|word| text.contains(word));
    let known = RESPONSES.iter().find(|known| says(known.words))?;
    let region =
        between(text, "<Region>", "</Region>").filter(|_| known.message.ends_with("region"));
    let message = match region {
        Some(region) => format!("{}: {region}", known.message),
        None => known.message.to_owned(),
    };
    let said = between(text, "<Code>", "</Code>").zip(between(text, "<Message>", "</Message>"));
    let error = Error::new(known.kind, message).with_hint(known.hint);
    let Some((code, said)) = said else { return Some(error) };
    Some(error.caused_by(format!("{code}: {}", said.replace('\n', " "))))
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(start)?;
    rest.split_once(end).map(|(inside, _)| inside)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_errors_have_causes_of_their_own() {
        for (number, kind, message) in [
            (28, ErrorKind::Unavailable, "the disk is full"),
            (30, ErrorKind::PermissionDenied, "read-only"),
            (13, ErrorKind::PermissionDenied, "no permission"),
            (24, ErrorKind::Unavailable, "too many files"),
            (5, ErrorKind::Unavailable, "the disk reports an error"),
        ] {
            let source = Box::new(io::Error::from_raw_os_error(number));
            let cause = of(&object_store::Error::Generic { store: "a directory", source }).unwrap();
            assert_eq!(cause.kind(), kind);
            assert!(cause.to_string().contains(message), "{cause:?}");
        }
        let source = Box::new(io::Error::from_raw_os_error(11));
        assert!(of(&object_store::Error::Generic { store: "a directory", source }).is_none());
    }

    #[test]
    fn url_is_not_blamed_once_the_store_has_responded() {
        let failure = |responded_before| NoConnection {
            store: "store.example".to_owned(),
            proxy: None,
            responded_before,
            source: "dns error: Name or service not known".into(),
        };
        assert_eq!(of(&failure(false)).unwrap().kind(), ErrorKind::InvalidUrl);
        assert_eq!(of(&failure(true)).unwrap().kind(), ErrorKind::Unavailable);
    }

    #[test]
    fn azure_lease_of_another_tool_is_recognised() {
        let response = "412 Precondition Failed: <Error><Code>LeaseIdMissing</Code></Error>";
        let path = "x.lock".to_owned();
        let error = object_store::Error::Precondition { path, source: response.into() };
        assert!(of(&error).unwrap().hint().unwrap().contains("lease break"));
    }

    #[test]
    fn key_named_like_an_error_code_does_not_match() {
        let path = "etl/ExpiredToken".to_owned();
        let error = object_store::Error::PermissionDenied { path, source: "403".into() };
        assert!(of(&error).is_none());
    }
}
