//! Classifies failed requests, mainly by whether the store may have applied them.
//!
//! The two ways to get this wrong have different costs. Treating an unapplied write as
//! indeterminate costs a read-back. Treating an applied write as "not applied" leaves an entry in
//! the record that is never released. So every error is indeterminate unless we have proof
//! otherwise.
//!
//! That proof has to account for *duplicates*. A client or proxy may send a request twice and
//! report only the second response, so even a clear rejection can hide an original that was applied
//! (hazard H1). For cloud stores, the [`Exchange`] records how many times our own connector sent
//! the request, but it can't see a proxy's duplicates. We accept that risk for rejections like 400
//! or 403, which the original would almost always have received too. At worst, an entry remains
//! until its lease expires. We never accept the risk for a failed precondition.
//!
//! Whether a retry can help is a separate question. The table in [`error_codes`] answers it in
//! cases where the status alone is misleading.

use std::error::Error as StdError;

#[cfg(unix)]
use leaselock_directory::DirectoryError;
use object_store::path::Path;
use proto::storage::{StoreFull, StoreTimeBounds, Throttled};
use proto::types::error::ErrorKind::{
    InvalidName, InvalidUrl, PermissionDenied, StoreNotFound, Unavailable, UnfitStore,
};
use proto::types::error::{Error, ErrorKind, Summary, chain, with_causes};

use crate::backend::{BoxError, Delivery};
use crate::runtime::clock::TimedOut;
use crate::transport::error_codes::{self, RetryClass};
use crate::transport::error_parsing::{ErrorResponse, bucket_address, gist};
use crate::transport::hints::{ExplainedFailure, NoConnection};
use crate::transport::response::Exchange;
use crate::transport::{client_errors, hints};

/// The error cause for a response that came from something other than the store.
pub(crate) const NOT_FROM_THE_STORE: &str =
    "the response is not from the store, but from something like a login page or a proxy";

const FOREIGN_404_HINT: &str = "check the endpoint; a proxy in front of the store needs a route to \
     it, and must neither replace nor cache its 404 responses";

const SLOW_CREDENTIALS: &str = "getting credentials for the store took too long";
const SLOW_CREDENTIALS_HINT: &str = "if the credential source is slow, wait longer for the lock; \
     in a container on EC2, check that the instance's hop limit is at least 2";

/// The errors that the S3, Azure and Google clients return for a conditional write without a
/// version.
const NO_VERSION: [&str; 3] = [
    "ETag required for conditional put",
    "ETag required for conditional update",
    "Version required for conditional update",
];

/// Why a request failed.
#[derive(Debug)]
pub enum RequestError {
    /// 304: the object still has the version given in the conditional read.
    NotModified {
        /// The store's time, if the response had a trustworthy date.
        now: Option<StoreTimeBounds>,
    },
    /// 404: the object doesn't exist.
    NotFound {
        /// The store's time, if the response had a trustworthy date.
        now: Option<StoreTimeBounds>,
        /// The response doesn't look like the store's, so it may be from a proxy (hazard H30).
        is_suspect: bool,
        /// The response lacks the error code for a missing object, so it's probably from a proxy.
        /// Implies `is_suspect`.
        is_bare: bool,
    },
    /// 412 or 409: the write's precondition failed. This may be the response to a duplicate that
    /// failed because the original was applied.
    ///
    /// `Transport::put` also returns this for the 404 from writing to a deleted object (hazard H5).
    PreconditionFailed(BoxError),
    /// There was no clear response. The request may have been applied, or may still be.
    Indeterminate(BoxError),
    /// The store rejected the request, and will keep doing so until someone intervenes. Covers 401
    /// and 403 (unless the error code marks them as transient), and any other response known to be
    /// permanent.
    Denied {
        /// The kind of error to report.
        kind: ErrorKind,
        /// Whether this may be the response to a duplicate. If so, the original may have been
        /// applied just before the credentials expired.
        may_be_duplicate: bool,
        /// The client's own error.
        cause: BoxError,
    },
    /// The request was not applied, and never will be.
    NotApplied {
        /// [`ErrorKind::Unavailable`] if the error is transient.
        kind: ErrorKind,
        /// What to tell the user.
        message: &'static str,
        /// The client's own error.
        cause: BoxError,
    },
}

/// What a reader will do if the object is absent. This determines which 404s it trusts, since a 404
/// may come from a proxy rather than the store (hazard H30).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnAbsence {
    /// The reader creates the object, which fails if it already exists. It therefore trusts every
    /// 404, so new locks work even behind a proxy that replaces the store's 404s.
    Create,
    /// The reader reports the absence to its caller. It trusts any 404 that isn't bare, because
    /// absence is a normal result here, and the store's own 404 may lack a header that its
    /// successful responses have.
    Report,
    /// The reader acts on the absence, for example by giving up a lease or ending the entries under
    /// a ticket. It never trusts a suspect 404.
    Act,
}

/// A successful response didn't include the object's version. It may have come from a proxy.
#[derive(Debug, thiserror::Error)]
#[error("the store's response has no ETag")]
pub struct MissingETag;

/// A response lacks the object's modification date, which the Azure and Google clients require.
#[derive(Debug, thiserror::Error)]
#[error("the store's response has no Last-Modified")]
pub(super) struct MissingLastModified;

/// Whether the HTTP status in `error` rejects the request itself, as opposed to its credentials,
/// precondition or timing.
pub fn is_refusal(error: &Error) -> bool {
    let status = error.find::<object_store::Error>().and_then(|it| ErrorResponse::of(it).status);
    matches!(status, Some(400 | 405 | 501))
}

/// Whether `error` is a denial that granting another permission might fix.
///
/// Denials with a known cause, such as a wrong signature or a legal hold, are excluded. They have
/// their own hints, which advice about permissions would obscure.
pub fn may_lack_permission(error: &Error) -> bool {
    let mut ours = chain(error).filter_map(|cause| cause.downcast_ref::<Error>());
    error.kind() == PermissionDenied && ours.any(|it| it.message().starts_with(error_codes::DENIED))
}

/// Whether `error` is Azure's refusal to delete a blob that has snapshots.
pub fn is_blocked_by_snapshots(error: &Error) -> bool {
    error.kind() == PermissionDenied && error.message().starts_with(error_codes::HAS_SNAPSHOTS)
}

impl RequestError {
    /// Returns the error for a response that came from something other than the store. The request
    /// may still have reached the store.
    pub fn not_from_the_store() -> Self {
        Self::Indeterminate(NOT_FROM_THE_STORE.into())
    }

    /// Classifies an `object_store` error. Only cloud stores have an `exchange`.
    pub(super) fn classify(
        error: object_store::Error,
        exchange: Option<Exchange>,
        delivery: Delivery,
    ) -> Self {
        use object_store::Error as E;

        let response = exchange.as_ref().and_then(|exchange| exchange.response.as_ref());
        let now = response.and_then(|response| response.now);

        // Our connector counts its sends. For other backends, assume a duplicate if anything
        // between us and the store could resend a request.
        let may_be_duplicate = match &exchange {
            Some(exchange) => exchange.sends > 1,
            None => delivery == Delivery::MayDuplicate,
        };

        // Check for permanent errors first, because their status can mislead. A missing bucket is a
        // 404, which would make every lock in it look free. An archived blob is a 409, which would
        // look like a race that we keep losing.
        if let Some(kind) = permanent_kind(&error) {
            return Self::Denied { kind, may_be_duplicate, cause: error.into() };
        }

        // An unreadable response may have acknowledged a write, so it proves nothing about that. A
        // login page is excluded, because it goes away.
        let is_html_page = response.is_some_and(|response| response.is_html_page);
        if !is_html_page && let Some(explanation) = client_errors::explain_unreadable(&error) {
            let kind = explanation.kind();
            return Self::Denied { kind, may_be_duplicate: true, cause: error.into() };
        }

        let says = |words: &str| with_causes(&error).contains(words);
        // Compare the whole message, because an error may quote a key, which can contain any text.
        let is_caused_by_text = |text: &str| chain(&error).any(|cause| cause.to_string() == text);

        // Arms that don't return early produce `NotApplied`, without checking for a duplicate. A
        // duplicate would only matter if the store's directory were damaged between the two
        // requests. In that case we couldn't remove the entry anyway, and it expires like a crashed
        // holder's.
        let (kind, message) = match error {
            E::NotModified { .. } => return Self::NotModified { now },
            // The S3 client reports a 404 on an update as a failed precondition.
            E::NotFound { .. } | E::Precondition { .. }
                if ErrorResponse::of(&error).is_bare_404() =>
            {
                return Self::NotFound { now, is_suspect: true, is_bare: true };
            }
            E::NotFound { .. } => {
                return Self::NotFound {
                    now,
                    // A cached 404 may predate the object's creation (hazard H67).
                    is_suspect: response.is_some_and(|response| {
                        !response.looks_authentic() || response.is_from_cache
                    }),
                    is_bare: false,
                };
            }

            // A create found an existing object, or an update found a different version.
            E::AlreadyExists { .. } | E::Precondition { .. } => {
                return Self::PreconditionFailed(error.into());
            }

            // The directory store rejects some requests itself, such as for a link that points
            // outside it. These aren't permission problems, and have their own error kinds.
            #[cfg(unix)]
            E::PermissionDenied { .. } | E::Generic { .. }
                if is_caused_by::<DirectoryError>(&error) =>
            {
                (explained_kind(&error, PermissionDenied), "the store's directory cannot be used")
            }
            // Some servers throttle with 403. Treating that as a denial would fail the call.
            E::PermissionDenied { .. } | E::Unauthenticated { .. }
                if retry_class(&error) == Some(RetryClass::Transient) =>
            {
                return Self::Indeterminate(error.into());
            }
            E::PermissionDenied { .. } | E::Unauthenticated { .. } => {
                // Ceph and Google use 403 for an exhausted quota, which needs a different error
                // kind.
                let kind = retry_class(&error).map_or(PermissionDenied, RetryClass::kind);
                return Self::Denied { kind, may_be_duplicate, cause: error.into() };
            }

            // In the next three arms, the client itself rejected the request, and would also reject
            // a retry.
            E::NotImplemented { .. } | E::NotSupported { .. } => {
                (UnfitStore, "the store cannot write conditionally")
            }
            E::InvalidPath { .. } => (InvalidName, "the store does not support such a key"),
            E::UnknownConfigurationKey { .. } => {
                (InvalidUrl, "the store does not recognise an option")
            }

            // The object lacks the kind of version that this store's preconditions need, such as
            // Google's generation, so the client can't build the request.
            _ if NO_VERSION.into_iter().any(is_caused_by_text) => {
                (UnfitStore, "the store does not report object versions")
            }

            // These missing headers count as store defects. HTML pages are excluded: a login page
            // lacks the headers too, but that isn't the store's fault.
            _ if says("ETag Header missing") && !is_html_page => {
                return Self::Indeterminate(MissingETag.into());
            }
            _ if says("Last-Modified Header missing") && !is_html_page => {
                return Self::Indeterminate(MissingLastModified.into());
            }
            // All other errors, such as a broken connection or an unexpected status.
            _ => return Self::classify_by_exchange(error.into(), exchange),
        };
        Self::NotApplied { kind, message, cause: error.into() }
    }

    /// Classifies a timeout, or an error that `object_store` has no variant for, using the
    /// connector's observations.
    pub(super) fn classify_by_exchange(cause: BoxError, exchange: Option<Exchange>) -> Self {
        // Without our connector, we can't tell whether the request arrived. If the connector sent a
        // duplicate, we only know the duplicate's outcome, and the original may have been applied.
        let exchange = match exchange {
            Some(exchange) if exchange.sends <= 1 => exchange,
            _ => return Self::Indeterminate(cause),
        };

        let (kind, message) = match exchange.response.map(|response| response.status) {
            // No connection was made, so nothing was sent.
            None if is_caused_by::<NoConnection>(&*cause) => {
                (Unavailable, "no connection to the store")
            }
            // The request never reached the connector. The only earlier step that can be slow is
            // signing, which needs credentials.
            None if exchange.sends == 0 && cause.is::<TimedOut>() => {
                (Unavailable, SLOW_CREDENTIALS)
            }
            // Building or signing failed. If that will happen again, the cause supplies the kind.
            None if exchange.sends == 0 => (Unavailable, "the request could not be prepared"),

            // With the following statuses, the server rejected the request without applying it.
            Some(300..400) => {
                (InvalidUrl, "the store redirects requests: the region or endpoint is wrong")
            }
            // A 400 may be transient, for example if S3 timed out waiting for the body. Permanent
            // causes were handled earlier.
            Some(400) => (Unavailable, "the store rejected the request"),
            // These reject the request's method, size or route. An object store has no reason to
            // reject ours on those grounds, so retrying won't help.
            Some(402 | 405..=407 | 410 | 411 | 413..=417 | 421 | 426 | 431) => (
                InvalidUrl,
                "the response is not one that an object store sends: the endpoint is wrong, or a \
                 proxy rejects the request",
            ),
            Some(501) => (UnfitStore, "the store does not support a request that locks need"),

            // A missing response proves nothing, and a status like 500 or 503 can follow a commit.
            _ => return Self::Indeterminate(cause),
        };
        Self::NotApplied { kind: explained_kind(&*cause, kind), message, cause }
    }

    /// Classifies an error from a listing or delete.
    ///
    /// These requests have no [`Exchange`], so only the error itself can distinguish a permanent
    /// failure from an outage. The result doesn't say whether a delete was applied: after any
    /// error, the object may or may not exist.
    pub fn classify_unobserved(error: object_store::Error) -> Self {
        // `object_store` reports most of these failures as generic errors. Unless we inspect the
        // response, a missing bucket or a denial would look like an outage, and callers would keep
        // retrying.
        let is_denial = matches!(ErrorResponse::of(&error).status, Some(401 | 403))
            && retry_class(&error) != Some(RetryClass::Transient);
        let kind = match explained_kind(&error, Unavailable) {
            Unavailable if is_denial => PermissionDenied,
            Unavailable => return Self::classify(error, None, Delivery::AtMostOnce),
            permanent => permanent,
        };
        Self::Denied { kind, may_be_duplicate: false, cause: error.into() }
    }

    /// Whether this is a 404 that the reader should trust, given its `on_absence` action.
    pub fn shows_absence(&self, on_absence: OnAbsence) -> bool {
        let Self::NotFound { is_suspect, is_bare, .. } = self else { return false };
        match on_absence {
            OnAbsence::Create => true,
            OnAbsence::Report => !is_bare,
            OnAbsence::Act => !is_suspect,
        }
    }

    /// Whether a write that failed with this error may have been applied, or may still be.
    ///
    /// This is true for a failed precondition, which may be the response to a duplicate, and for a
    /// proxy's 404. A write shouldn't get a 304, so that returns true to be safe.
    pub fn may_have_been_applied(&self) -> bool {
        match self {
            Self::NotApplied { .. } => false,
            Self::Denied { may_be_duplicate, .. } => *may_be_duplicate,
            Self::PreconditionFailed(_)
            | Self::Indeterminate(_)
            | Self::NotModified { .. }
            | Self::NotFound { .. } => true,
        }
    }

    /// Whether the write's precondition failed, with 412, 409, or 404 for a deleted object.
    ///
    /// This usually means that we lost a race. The attempt that got this response wasn't applied,
    /// but it may have been a duplicate of one that was.
    pub fn is_precondition_failure(&self) -> bool {
        matches!(self, Self::PreconditionFailed(_))
    }

    /// Whether the store refused to overwrite an immutable object.
    ///
    /// If a proxy sent the write twice, the original may have created that object, so only a
    /// read-back can tell whether the write failed.
    pub fn is_object_immutable(&self) -> bool {
        matches!(self, Self::Denied { cause, .. } if retry_class(&**cause) == Some(RetryClass::Immutable))
    }

    /// Whether the store rejected the request because it's out of space.
    pub fn is_store_full(&self) -> bool {
        let (Self::NotApplied { cause, .. } | Self::Indeterminate(cause)) = self else {
            return false;
        };
        retry_class(&**cause) == Some(RetryClass::Full)
    }

    /// Whether the store throttled the request with 429 or 503. The writer then starts pacing its
    /// writes to that object.
    ///
    /// `classify_by_exchange` maps both statuses to `Indeterminate`, so no other variant is
    /// checked.
    pub fn is_throttled(&self) -> bool {
        let Self::Indeterminate(cause) = self else { return false };
        if let Some(status) = ErrorResponse::of(&**cause).status {
            return matches!(status, 429 | 503);
        }
        // A user-supplied store may quote only the status line.
        let text = with_causes(&**cause);
        text.contains("429 Too Many Requests") || text.contains("503 Service Unavailable")
    }

    /// Whether our own timeout ended the request, before or after it was sent. If so, the transport
    /// gives the next attempt more time.
    pub(super) fn is_timeout(&self) -> bool {
        match self {
            // A timeout is `NotApplied` if it fired while we were still fetching credentials. The
            // other variants are definite responses, so they can't be timeouts.
            Self::Indeterminate(cause) | Self::NotApplied { cause, .. } => cause.is::<TimedOut>(),
            _ => false,
        }
    }

    /// Whether a retry may succeed soon without a configuration change.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::NotApplied { kind, .. } => *kind == Unavailable,
            // A retry would be denied too, and would only delay reporting the error.
            Self::Denied { .. } => false,
            // A retry may get a definite response. Failed preconditions count as transient too,
            // because two racing writes can both be rejected with 409. Callers handle a 304 or a
            // trusted 404 before they call this.
            _ => true,
        }
    }

    /// Converts this to the user-facing error for a request on `key`.
    ///
    /// A recognised cause determines the message and hint. It never changes the kind, which callers
    /// use to decide whether to retry.
    pub fn into_error(self, key: &Path) -> Error {
        let is_throttled = self.is_throttled();
        let error = self.explain(key);
        if is_throttled { error.with_detail(Throttled) } else { error }
    }

    /// Like [`into_error`](Self::into_error), for a write that had no competing write.
    ///
    /// A failed precondition is then the store's fault. It's still reported as an outage, because a
    /// store may reject both of two racing writes, in which case the next attempt succeeds.
    pub fn into_error_of_unopposed_write(self, key: &Path) -> Error {
        let Self::PreconditionFailed(cause) = self else { return self.into_error(key) };

        let message = "the store refuses a conditional write although its condition holds";
        let hint = "run `leaselock doctor`: the server, or a proxy in front of it, may have \
                    changed; if the check passes, a cache may be serving an old copy of the \
                    object, which then needs the header `Cache-Control: no-store`";
        Self::NotApplied { kind: Unavailable, message, cause }.into_error(key).with_hint(hint)
    }

    /// Like [`into_error`](Self::into_error), for a listing of `folder`.
    ///
    /// An invalid key gets a different hint here. It came from the store's response, so advice
    /// about the caller's names would be misleading.
    pub(super) fn into_error_of_listing(self, folder: &Path) -> Error {
        let error = self.into_error(folder);
        match error.find() {
            Some(object_store::Error::InvalidPath { .. }) => error.with_hint(
                "another program has written this key, which breaks listings; rename or delete that \
                 object, or give the locks a prefix of their own",
            ),
            _ => error,
        }
    }

    fn explain(self, key: &Path) -> Error {
        let (kind, message, cause) = match self {
            Self::NotApplied { kind, message, cause } => (kind, message, cause),
            Self::Denied { kind, cause, .. } => (kind, error_codes::DENIED, cause),
            Self::Indeterminate(cause) | Self::PreconditionFailed(cause) => {
                (Unavailable, "no clear response from the store", cause)
            }
            Self::NotFound { is_suspect: true, .. } => {
                let message = format!("no clear response from the store ({key})");
                return Error::new(Unavailable, message)
                    .with_hint(FOREIGN_404_HINT)
                    .caused_by(format!("404 Not Found: {NOT_FROM_THE_STORE}"));
            }
            // Callers that expect a 304 or 404 have already handled it. Other callers get a
            // transient error, for example when reading a scratch object that they just wrote.
            Self::NotModified { .. } | Self::NotFound { .. } => {
                return Error::new(Unavailable, format!("the store has nothing at {key}"));
            }
        };

        // If the bucket is missing, show its address, since the key would only distract from the
        // real problem. The key is empty when listing the whole store.
        let location = match bucket_address(&*cause, key.as_ref()) {
            Some(bucket) if kind == StoreNotFound => format!(" ({bucket})"),
            _ if key.as_ref().is_empty() => String::new(),
            _ => format!(" ({key})"),
        };

        // The store's response is a long XML document. Display a summary, and keep the full error
        // available to `Error::find`.
        let explanation = match kind {
            // A login page may be unreadable too, but then the store isn't at fault.
            Unavailable => hints::explain(&*cause),
            _ => hints::explain(&*cause).or_else(|| client_errors::explain_unreadable(&*cause)),
        };
        let own_words = explanation.as_ref().and_then(StdError::source).map(with_causes);
        let cause = match own_words.or_else(|| gist(&*cause)) {
            Some(text) => Summary { text, whole: cause }.into(),
            None => cause,
        };

        let Some(explanation) = explanation else {
            let error = Error::new(kind, format!("{message}{location}")).caused_by(cause);
            return match message {
                SLOW_CREDENTIALS => error.with_hint(SLOW_CREDENTIALS_HINT),
                _ => error,
            };
        };
        let error = Error::new(kind, format!("{}{location}", explanation.message()))
            .with_hint(explanation.hint().unwrap_or_default())
            .caused_by(cause);

        // Copy the marker, because `proto::storage::is_full` looks for it on the error itself.
        // Without it, a full store would look like an outage and callers would keep retrying.
        match explanation.detail::<StoreFull>() {
            Some(StoreFull) => error.with_detail(StoreFull),
            None => error,
        }
    }

    /// Returns the `outcome` label for the `leaselock_store_requests_total` metric.
    pub(super) fn metric_label(&self) -> &'static str {
        match self {
            Self::NotModified { .. } => "not_modified",
            Self::NotFound { .. } => "absent",
            Self::PreconditionFailed(_) => "refused",
            Self::Indeterminate(_) => "unclear",
            Self::Denied { kind: PermissionDenied, .. } => "denied",
            Self::Denied { may_be_duplicate: true, .. } => "unclear",
            Self::Denied { .. } | Self::NotApplied { .. } => "not_applied",
        }
    }
}

/// Looks up the retry class of the response quoted in `error`, if it's a known error.
fn retry_class(error: &(dyn StdError + 'static)) -> Option<RetryClass> {
    error_codes::recognise(error).map(|known| known.retry_class)
}

/// Returns the error kind to report if the failure is permanent, and `None` otherwise.
fn permanent_kind(error: &(dyn StdError + 'static)) -> Option<ErrorKind> {
    if let Some(ExplainedFailure(explanation)) = chain(error).find_map(|cause| cause.downcast_ref())
    {
        return Some(explanation.kind());
    }
    match retry_class(error)? {
        RetryClass::Transient | RetryClass::Full => None,
        permanent => Some(permanent.kind()),
    }
}

/// Returns the error kind for the cause of `error`, or `fallback` if we don't recognise the cause.
/// This keeps an untrusted certificate, for example, from being retried like an outage.
fn explained_kind(error: &(dyn StdError + 'static), fallback: ErrorKind) -> ErrorKind {
    hints::explain(error).map_or(fallback, |explanation| explanation.kind())
}

/// Whether `error` or any of its causes is an `E`. We search the whole chain because `object_store`
/// and the HTTP client wrap our errors in their own.
fn is_caused_by<E: StdError + 'static>(error: &(dyn StdError + 'static)) -> bool {
    chain(error).any(|cause| cause.is::<E>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::response::ObservedResponse;

    fn generic(text: &str) -> object_store::Error {
        object_store::Error::Generic { store: "S3", source: text.into() }
    }

    /// Returns the error for a request that was sent `sends` times and last received `status`.
    fn answered(status: u16, sends: u32) -> RequestError {
        let response = Some(ObservedResponse { status, ..ObservedResponse::default() });
        let exchange = Exchange { sends, response };
        RequestError::classify(generic("it failed"), Some(exchange), Delivery::MayDuplicate)
    }

    #[test]
    fn rejection_is_proof_only_if_no_duplicate_was_sent() {
        assert!(!answered(400, 1).may_have_been_applied());
        assert!(answered(400, 2).may_have_been_applied());
    }

    #[test]
    fn permanent_answer_is_proof_only_if_no_duplicate_was_sent() {
        let archived = |sends| {
            let source = "status code: 409 Conflict: <Code>BlobArchived</Code>".into();
            let error = object_store::Error::AlreadyExists { path: "x".into(), source };
            let exchange = Exchange { sends, response: None };
            RequestError::classify(error, Some(exchange), Delivery::MayDuplicate)
        };
        assert!(!archived(1).is_transient() && !archived(1).may_have_been_applied());
        assert!(!archived(2).is_transient() && archived(2).may_have_been_applied());
    }

    #[test]
    fn unreadable_acknowledgement_is_permanent_but_proves_nothing() {
        let response = Some(ObservedResponse { status: 200, ..ObservedResponse::default() });
        let error = generic("Received header containing non-ASCII data");
        let exchange = Some(Exchange { sends: 1, response });

        let error = RequestError::classify(error, exchange, Delivery::MayDuplicate);

        assert!(!error.is_transient() && error.may_have_been_applied());
    }

    #[test]
    fn server_error_may_come_after_the_commit() {
        assert!(answered(500, 1).may_have_been_applied());
    }

    #[test]
    fn denial_by_a_custom_store_may_hide_an_applied_write() {
        let denied = |delivery| {
            let error =
                object_store::Error::PermissionDenied { path: "x".into(), source: "403".into() };
            RequestError::classify(error, None, delivery)
        };
        assert!(denied(Delivery::MayDuplicate).may_have_been_applied());
        assert!(!denied(Delivery::AtMostOnce).may_have_been_applied());
    }

    #[test]
    fn full_store_can_be_told_from_an_outage() {
        let is_full = |text| {
            let error = RequestError::classify(generic(text), None, Delivery::MayDuplicate);
            proto::storage::is_full(&error.into_error(&Path::from("x.lock")))
        };
        assert!(is_full("507: <Code>XMinioStorageFull</Code>"));
        assert!(!is_full("503 Service Unavailable"));
    }
}
