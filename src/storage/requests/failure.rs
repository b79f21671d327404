//! The meaning of a failed request: above all, whether the store may have applied it.

use std::error::Error as StdError;

use leaselock_directory::DirectoryError;
use object_store::path::Path;

use crate::runtime::clock::TimedOut;
use crate::storage::StoreTimeBounds;
use crate::storage::requests::cause::{self, NoConnection};
use crate::storage::requests::response::Exchange;
use crate::types::error::ErrorKind::{
    InvalidName, InvalidUrl, PermissionDenied, StoreAbsent, Unavailable, UnfitStore,
};
use crate::types::error::{Error, ErrorKind, Summary, chain, with_causes};

pub(crate) const NOT_THE_STORE: &str =
    "the response is not from the store, but from something like a login page or a proxy";

pub(crate) type BoxError = Box<dyn StdError + Send + Sync>;

/// Why a request did not succeed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// A conditional read found the known version.
    NotModified { now: Option<StoreTimeBounds> },
    /// There is no such object.
    Absent {
        now: Option<StoreTimeBounds>,
        /// The response does not look like the store's.
        doubtful: bool,
        /// Whether the object may exist all the same: MinIO denies it while too few of its drives have it.
        may_exist: bool,
    },
    /// The store refused the condition. The refusal may be about a second copy of the request.
    Refused(BoxError),
    /// No clear response: the request may have been applied, or may still be.
    Unclear(BoxError),
    /// The store denies access.
    Denied {
        /// Whether an earlier copy of the request may have been applied.
        applied_before: bool,
        cause: BoxError,
    },
    /// The request was not applied and never will be.
    NotApplied {
        /// [`Unavailable`](ErrorKind::Unavailable) if a retry may soon help.
        kind: ErrorKind,
        message: &'static str,
        cause: BoxError,
    },
}

/// A successful response without an ETag, so its version is unknown. A proxy may have sent it.
#[derive(Debug, thiserror::Error)]
#[error("the store's response has no ETag")]
pub(crate) struct WithoutETag;

impl Failure {
    /// Classifies an error. Only our connector gives an `exchange`, and a direct store gets no request twice.
    pub(crate) fn of(
        error: object_store::Error,
        exchange: Option<Exchange>,
        is_direct: bool,
    ) -> Self {
        use object_store::Error as E;
        let response = exchange.as_ref().and_then(|exchange| exchange.response.as_ref());
        let now = response.and_then(|response| response.now);
        let (kind, message) = match error {
            E::NotModified { .. } => return Self::NotModified { now },
            E::NotFound { .. } if mentions(&error, cause::BUCKET_ABSENT) => {
                (StoreAbsent, "the bucket or container does not exist")
            }
            E::NotFound { .. } => {
                let doubtful = response.is_some_and(|response| !response.is_usual());
                let may_exist = response.is_some_and(|response| response.server == "MinIO");
                return Self::Absent { now, doubtful, may_exist };
            }
            // An Azure lease refuses the write, whether the condition holds or not.
            E::Precondition { .. } if mentions(&error, cause::LEASED) => {
                (PermissionDenied, "another tool holds a lease on the blob")
            }
            E::AlreadyExists { .. } | E::Precondition { .. } => return Self::Refused(error.into()),
            E::PermissionDenied { .. } if chain(&error).any(|it| it.is::<DirectoryError>()) => {
                let kind = cause::of(&error).map_or(PermissionDenied, |known| known.kind());
                (kind, "the store's directory cannot be used")
            }
            E::PermissionDenied { .. } | E::Unauthenticated { .. } => {
                let applied_before = exchange.map_or(!is_direct, |exchange| exchange.sends > 1);
                return Self::Denied { applied_before, cause: error.into() };
            }
            E::NotImplemented { .. } | E::NotSupported { .. } => {
                (UnfitStore, "the store cannot write conditionally")
            }
            E::InvalidPath { .. } => (InvalidName, "the store does not support such a key"),
            E::UnknownConfigurationKey { .. } => (InvalidUrl, "the store does not know an option"),
            _ if mentions(&error, &["ETag Header missing"])
                && response.is_none_or(|response| !response.is_page) =>
            {
                return Self::Unclear(WithoutETag.into());
            }
            _ => return Self::unanswered(error.into(), exchange),
        };
        Self::NotApplied { kind, message, cause: error.into() }
    }

    /// Separates requests that the store certainly did not apply from those that it may have applied.
    pub(crate) fn unanswered(cause: BoxError, exchange: Option<Exchange>) -> Self {
        let Some(Exchange { sends: sends @ 0..=1, response }) = exchange else {
            return Self::Unclear(cause);
        };
        let never_connected = chain(&*cause).any(|it| it.is::<NoConnection>());
        let (kind, message) = match response.map(|response| response.status) {
            None if never_connected => (Unavailable, "no connection to the store"),
            None if sends == 0 => (Unavailable, "getting credentials for the store took too long"),
            Some(300..400) => {
                (InvalidUrl, "the store redirects requests: region or endpoint are wrong")
            }
            Some(400) => (Unavailable, "the store rejected the request"),
            // With these statuses, a server refuses the request itself, and applies nothing.
            Some(402 | 405..=407 | 410 | 411 | 413..=417 | 421 | 426 | 431) => {
                (InvalidUrl, "no object store responds like this: the endpoint is wrong")
            }
            Some(501) => (UnfitStore, "the store does not know a request that locks need"),
            _ => return Self::Unclear(cause),
        };
        let kind = cause::of(&*cause).map_or(kind, |known| known.kind());
        Self::NotApplied { kind, message, cause }
    }

    /// Classifies the error of a listing. Listings have no [`Exchange`], but they write nothing.
    pub(crate) fn of_listing(error: object_store::Error) -> Self {
        match cause::of(&error).map(|known| known.kind()) {
            Some(kind) if kind != Unavailable => {
                Self::NotApplied { kind, message: "the store cannot list", cause: error.into() }
            }
            // `object_store` has no kind for it.
            _ if mentions(&error, cause::FORBIDDEN) => {
                Self::Denied { applied_before: false, cause: error.into() }
            }
            _ => Self::of(error, None, true),
        }
    }

    /// Whether the store may have applied a write that failed like this.
    pub(crate) fn may_have_been_applied(&self) -> bool {
        match self {
            Self::NotApplied { .. } => false,
            Self::Denied { applied_before, .. } => *applied_before,
            _ => true,
        }
    }

    /// Whether the store refused the condition.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused(_))
    }

    /// Whether the store takes fewer requests.
    pub(crate) fn is_throttled(&self) -> bool {
        matches!(self, Self::Unclear(cause) if mentions(&**cause, cause::THROTTLED))
    }

    pub(crate) fn timed_out(&self) -> bool {
        let (Self::Unclear(cause) | Self::NotApplied { cause, .. }) = self else { return false };
        cause.is::<TimedOut>()
    }

    /// Whether a retry may soon help.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::NotApplied { kind, .. } => *kind == Unavailable,
            Self::Denied { .. } => false,
            _ => true,
        }
    }

    /// The error for a caller. A known cause decides its message and hint.
    pub(crate) fn into_error(self, key: &Path) -> Error {
        let (kind, message, cause) = match self {
            Self::NotApplied { kind, message, cause } => (kind, message, cause),
            Self::Denied { cause, .. } => (PermissionDenied, "the store denied access", cause),
            Self::Unclear(cause) | Self::Refused(cause) => {
                (Unavailable, "no clear answer from the store", cause)
            }
            Self::NotModified { .. } | Self::Absent { .. } => {
                let message = format!("the store has nothing at {key}");
                return Error::new(Unavailable, message);
            }
        };
        let at = if key.as_ref().is_empty() { String::new() } else { format!(" ({key})") };
        let Some(known) = cause::of(&*cause) else {
            return Error::new(kind, format!("{message}{at}")).caused_by(cause);
        };
        let (message, hint) = (format!("{known}{at}"), known.hint().unwrap_or_default());
        let cause = match known.source().map(with_causes) {
            Some(text) => Summary { text, whole: cause }.into(),
            None => cause,
        };
        Error::new(kind, message).with_hint(hint).caused_by(cause)
    }

    pub(crate) fn metric_label(&self) -> &'static str {
        match self {
            Self::NotModified { .. } => "not_modified",
            Self::Absent { .. } => "absent",
            Self::Refused(_) => "refused",
            Self::Unclear(_) => "unclear",
            Self::Denied { .. } => "denied",
            Self::NotApplied { .. } => "not_applied",
        }
    }
}

fn mentions(error: &(dyn StdError + 'static), words: &[&str]) -> bool {
    chain(error).map(ToString::to_string).any(|text| words.iter().any(|word| text.contains(word)))
}
