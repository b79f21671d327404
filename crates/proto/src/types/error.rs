//! The error type of the library.
//!
//! There is one [`Error`] for all operations. Its [`ErrorKind`] is for programs, and there is a
//! kind of its own only where a caller would react differently. Its message, its causes and its
//! hint are for people. An error can be cloned, because one failed request may be the answer to
//! several callers.

use std::any::Any;
use std::error::Error as StdError;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::types::token::FencingToken;

/// The result of the library's fallible functions.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The kind of an error. Each kind calls for a different reaction from the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The lock's name cannot be a key on every store.
    InvalidName,
    /// An option is out of its range, contradicts another, or cannot work for this kind of lock.
    InvalidOptions,
    /// The store's URL or one of its options is invalid.
    InvalidUrl,
    /// No credentials for the store were found.
    MissingCredentials,
    /// The bucket or container does not exist.
    StoreNotFound,
    /// The store refuses the request, and will do so until a person acts. Usually the credentials
    /// are wrong or do not permit it. The account or its encryption key may also be disabled, or the
    /// object archived or immutable. The [hint](Error::hint) says what to do.
    PermissionDenied,
    /// The store did not respond, or responded with errors until the timeout. A later attempt may
    /// succeed, unless the store is full: see [`Error::is_transient`].
    Unavailable,
    /// The store does not honour conditional writes, so a lock on it could have several holders.
    /// For work with a schedule, also: the store's clock and the host's disagree about the period,
    /// or two hosts do, because they have different rules for the time zone.
    UnfitStore,
    /// The lock's record is corrupt, too large, or from a newer version. The lock counts as held,
    /// and the record stays unchanged. A `Break` can replace it, so first make sure that no newer
    /// version and no other tool holds it.
    ///
    /// For work with a schedule, also: the record's period lies in the future. A break does not fix
    /// that, and the error's hint says what does.
    UnreadableRecord,
    /// The name belongs to another primitive, for example if a lock was opened as a semaphore.
    /// Nothing was changed.
    WrongKind,
    /// A semaphore has a different limit than the caller expects. Nothing was changed.
    LimitMismatch,
    /// A symbolic link or a mount leads out of the directory of a `file://` store.
    OutsideRoot,
    /// The call gave up waiting: somebody else holds the lock, another process runs the work of a
    /// `Once`, or it is too early for its next attempt. Only calls that
    /// do not wait, or wait for a limited time or for a period of a schedule, fail in this way.
    /// [`Error::holder`] says who was in the way.
    Busy,
    /// Work that holds a lock or a key has asked for the same name again, and would wait for itself
    /// forever.
    Deadlock,
    /// The work of a `Once` **is done** and will not run again, but its result could
    /// not be stored, or does not fit the caller's type.
    ResultMissing,
    /// The work of a `Once` was done for a request with a different fingerprint, so its result is
    /// not the answer to this one.
    FingerprintMismatch,
    /// The work of a `Once` has gone wrong as often as
    /// `max_attempts` allows, and was not run again.
    /// [`Error::lock_info`] has the number of attempts and the last failure.
    ///
    /// For a batch: some of its items have failed, and [`Error::find`] returns its `Report`.
    GaveUp,
    /// The lease was lost while the work ran, or before its release.
    Lost,
    /// The store refused a fenced write: a holder with a larger token has claimed the object.
    Fenced,
    /// A writer without a fence has changed or deleted the object. For an optimistic update: other
    /// writers were faster each time.
    Conflict,
    /// The object to create already exists.
    AlreadyExists,
    /// The outcome of a write is unknown: the store did not respond, or later writes have removed
    /// its traces. The write may have been applied. Without a later write, it may still be applied.
    Unconfirmed,
    /// The holder has a different fencing token than the break expected.
    TokenMismatch,
    /// There is no holder to break, or no result or failed attempt to forget.
    NotHeld,
    /// The store handle was shut down, or the program itself has released the lock under its work.
    ShutDown,
    /// A bug in this library.
    Internal,
}

impl ErrorKind {
    /// The machine-readable name, such as `limit_mismatch`. Unlike the output of `Debug`, it is
    /// stable.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::InvalidName => "invalid_name",
            Self::InvalidOptions => "invalid_options",
            Self::InvalidUrl => "invalid_url",
            Self::MissingCredentials => "missing_credentials",
            Self::StoreNotFound => "store_not_found",
            Self::PermissionDenied => "permission_denied",
            Self::Unavailable => "unavailable",
            Self::UnfitStore => "unfit_store",
            Self::UnreadableRecord => "unreadable_record",
            Self::WrongKind => "wrong_kind",
            Self::LimitMismatch => "limit_mismatch",
            Self::OutsideRoot => "outside_root",
            Self::Busy => "busy",
            Self::Deadlock => "deadlock",
            Self::ResultMissing => "result_missing",
            Self::FingerprintMismatch => "fingerprint_mismatch",
            Self::GaveUp => "gave_up",
            Self::Lost => "lost",
            Self::Fenced => "fenced",
            Self::Conflict => "conflict",
            Self::AlreadyExists => "already_exists",
            Self::Unconfirmed => "unconfirmed",
            Self::TokenMismatch => "token_mismatch",
            Self::NotHeld => "not_held",
            Self::ShutDown => "shut_down",
            Self::Internal => "internal",
        }
    }
}

/// An error of the library, with a [kind](Error::kind), a message, and the cause as
/// [`source`](StdError::source). `{error}` shows the message, and `{error:#}` its causes too. Both end
/// with the [hint](Error::hint), if there is one.
#[derive(Clone)]
pub struct Error {
    kind: ErrorKind,
    message: String,
    hint: Option<String>,
    source: Option<Arc<dyn StdError + Send + Sync>>,
    /// What the failed operation saw, such as the record of a busy lock. The type is erased because
    /// it belongs to a higher layer, which also defines the public method that returns it.
    detail: Option<Arc<dyn Any + Send + Sync>>,
}

impl Error {
    /// Creates an error of this kind, without a cause or a hint.
    ///
    /// Use it when your own code reports failures in the library's terms, such as a supervisor that
    /// wraps a guard, or a test double. Like the library's messages, `message` should begin in
    /// lower case and end without a full stop. Control characters in it are replaced.
    ///
    /// The error has no details, whatever its kind: [`loss_reason`](Self::loss_reason),
    /// [`holder`](Self::holder) and [`lock_info`](Self::lock_info) return `None`.
    ///
    /// ```
    /// # use leaselock_proto as leaselock;
    /// use leaselock::{Error, ErrorKind};
    ///
    /// let error = Error::new(ErrorKind::Unavailable, "the store is down for maintenance");
    /// assert_eq!(error.kind(), ErrorKind::Unavailable);
    /// assert_eq!(error.to_string(), "the store is down for maintenance");
    /// ```
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        let message = printable(&message.into());
        Self { kind, message, hint: None, source: None, detail: None }
    }

    /// The kind, which tells the caller how to react.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// What went wrong, without the causes and the hint.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// The message and the causes, for those who show the hint elsewhere or not at all.
    #[doc(hidden)]
    pub fn without_hint(&self) -> String {
        printable(&with_causes(self))
    }

    /// The suggested fix, if the library knows the cause: a full disk, a wrong clock, a missing
    /// option.
    pub fn hint(&self) -> Option<&str> {
        // The layer that knows the remedy is often a low one, whose error has been wrapped since.
        chain(self).find_map(|error| error.downcast_ref::<Self>()?.hint.as_deref())
    }

    /// The first cause of type `E`, such as the error of your store's client.
    pub fn find<E: StdError + 'static>(&self) -> Option<&E> {
        // A summary hides its original error from `source`, so we have to look behind it ourselves.
        let summaries = chain(self).filter_map(|error| error.downcast_ref::<Summary>());
        let hidden = summaries.flat_map(|summary| chain(&*summary.whole));

        chain(self).chain(hidden).find_map(|error| error.downcast_ref())
    }

    /// Attaches a value for [`detail`](Self::detail). An error has at most one.
    #[doc(hidden)]
    pub fn with_detail(self, detail: impl Any + Send + Sync) -> Self {
        Self { detail: Some(Arc::new(detail)), ..self }
    }

    /// The attached value, if it is a `T`. Values that are attached to a cause do not count.
    #[doc(hidden)]
    pub fn detail<T: Any>(&self) -> Option<&T> {
        self.detail.as_deref()?.downcast_ref()
    }

    /// Attaches the suggested fix for [`hint`](Self::hint).
    #[must_use]
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(printable(&hint.into())), ..self }
    }

    /// Sets the cause, which [`source`](StdError::source) returns.
    #[must_use]
    pub fn caused_by(self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        let mut source = source.into();
        // Otherwise a reporter that prints each cause, such as anyhow, would show the hint twice.
        let inner_hint = source.downcast_mut::<Self>().and_then(|inner| inner.hint.take());
        Self { hint: self.hint.or(inner_hint), source: Some(Arc::from(source)), ..self }
    }

    /// What `Display` ends with.
    fn hint_suffix(&self) -> String {
        self.hint().map(|hint| format!(" (hint: {hint})")).unwrap_or_default()
    }
}

// `unwrap`, and a `main` that returns an error, show this form to people. So it is a sentence, and
// not a list of fields.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {self:#}", self.kind)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Most programs show only this form, and their users would never learn the remedy.
        if f.alternate() {
            write!(f, "{}{}", self.without_hint(), self.hint_suffix())
        } else {
            write!(f, "{}{}", self.message, self.hint_suffix())
        }
    }
}

/// Lets work that returns [`std::io::Result`] run under a lock. [`std::io::Error::downcast`] gives the
/// original back.
impl From<Error> for std::io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.source.as_deref().map(|source| source as _)
    }
}

/// A cause that shows a short text in place of a long error.
///
/// The original is deliberately not its `source`, or every printed chain of causes would include
/// it. Only [`Error::find`] reaches it.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct Summary {
    /// The short text.
    pub text: String,
    /// The original error.
    pub whole: Box<dyn StdError + Send + Sync>,
}

/// Iterates over an error, its cause, the cause of that, and so on.
pub fn chain<'a>(
    error: &'a (dyn StdError + 'static),
) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// The messages of an error and of its causes, joined by colons, and without hints.
pub fn with_causes(error: &(dyn StdError + 'static)) -> String {
    // An error of another crate may have quoted one of ours with its hint.
    let ours = chain(error).filter_map(|cause| cause.downcast_ref::<Error>());
    let suffixes: Vec<_> = ours.map(Error::hint_suffix).collect();
    let message_of = |cause: &dyn StdError| {
        suffixes.iter().fold(cause.to_string(), |text, suffix| text.replace(suffix, ""))
    };

    let mut text = message_of(error);
    for cause in chain(error).skip(1) {
        // Many errors include the message of their cause in their own, and we say it only once.
        let message = message_of(cause);
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
    }
    text
}

/// `text` on one line, and without other control characters. Messages quote what other clients have
/// stored and what servers have answered, which could otherwise forge a line of a log, or control a terminal.
pub fn printable(text: &str) -> String {
    text.replace(['\n', '\r', '\t'], " ").replace(char::is_control, "\u{fffd}")
}

/// The error for a caller whose reply channel was closed without a reply. The task behind it has
/// panicked, or its runtime has shut down.
pub fn ended_early() -> Error {
    Error::new(ErrorKind::Internal, "an internal task ended early")
}

/// The error for an operation that `Store::shutdown` has ended or
/// refused.
pub fn shut_down() -> Error {
    Error::new(ErrorKind::ShutDown, "the store handle was shut down")
}

// This is here and not beside the type, because errors contain tokens and so come after them.
impl FromStr for FencingToken {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().ok().and_then(Self::new).ok_or_else(|| {
            let message =
                format!("{text:?} is not a fencing token (an integer from 0 to 2^53 - 1)");
            Error::new(ErrorKind::InvalidOptions, message)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_of_a_cause_is_found() {
        let cause = Error::new(ErrorKind::Unavailable, "no space").with_hint("free some space");
        let error = Error::new(ErrorKind::Unavailable, "the write failed").caused_by(cause);

        assert_eq!(error.hint(), Some("free some space"));
    }

    #[test]
    fn every_way_to_print_an_error_shows_its_hint_once() {
        #[derive(Debug, thiserror::Error)]
        #[error("the client has failed: {0}")]
        struct Quoting(#[source] Error);

        let cause = Error::new(ErrorKind::MissingCredentials, "no keys").with_hint("log in");
        let outer = || Error::new(ErrorKind::MissingCredentials, "cannot read");
        let direct = outer().caused_by(cause.clone());
        let each_cause: Vec<_> = chain(&direct).map(ToString::to_string).collect();
        assert_eq!(each_cause, ["cannot read (hint: log in)", "no keys"]);

        let quoted = outer().caused_by(Quoting(cause));
        assert_eq!(quoted.to_string(), "cannot read (hint: log in)");
        assert_eq!(quoted.without_hint(), "cannot read: the client has failed: no keys");
        assert_eq!(format!("{quoted:#}"), quoted.without_hint() + " (hint: log in)");
        assert_eq!(format!("{quoted:?}"), format!("MissingCredentials: {quoted:#}"));
    }

    #[test]
    fn no_part_of_an_error_has_a_control_character() {
        let error = Error::new(ErrorKind::Busy, "a\nb").with_hint("c\u{1b}").caused_by("d\u{9b}");

        assert_eq!(format!("{error:#}"), "a b: d\u{fffd} (hint: c\u{fffd})");
    }

    #[test]
    fn summarised_cause_is_not_printed_but_can_be_found() {
        let whole = Box::new(std::io::Error::other("a very long response"));
        let summary = Summary { text: "HTTP 500".to_owned(), whole };
        let error = Error::new(ErrorKind::Unavailable, "the write failed").caused_by(summary);

        assert_eq!(format!("{error:#}"), "the write failed: HTTP 500");
        assert!(error.find::<std::io::Error>().is_some());
    }

    #[test]
    fn repeated_causes_are_shown_once() {
        let inner = Error::new(ErrorKind::Unavailable, "connection refused");
        let middle = Error::new(ErrorKind::Unavailable, "no answer: connection refused");
        let outer = Error::new(ErrorKind::Unavailable, "nobody is there");
        let error = outer.caused_by(middle.caused_by(inner));
        assert_eq!(
            format!("{error:?}"),
            "Unavailable: nobody is there: no answer: connection refused"
        );
        assert_eq!(format!("{error:#}"), "nobody is there: no answer: connection refused");
        assert_eq!(error.to_string(), "nobody is there");
    }
}
