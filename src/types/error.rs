//! The error type of the library.

use std::any::Any;
use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;

use crate::types::token::FencingToken;

/// The result of the library's fallible functions.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The kind of an error. Each kind calls for another reaction of the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The lock's name cannot be a key on every store.
    InvalidName,
    /// A duration is out of its range, or two options contradict each other.
    InvalidOptions,
    /// The store's URL or one of its options is invalid.
    InvalidUrl,
    /// No credentials for the store were found.
    MissingCredentials,
    /// The bucket or container does not exist.
    StoreAbsent,
    /// The store refused the credentials, or they do not permit the request.
    PermissionDenied,
    /// The store did not respond, or responded with errors until the timeout. A later attempt may succeed.
    Unavailable,
    /// The store does not honour conditional writes, so a lock on it could have several holders.
    UnfitStore,
    /// The lock's record is damaged, too large, or from a newer version. The lock counts as held, and the
    /// record stays unchanged. A [`Break`](crate::Break::unreadable) can replace it.
    UnreadableRecord,
    /// The name belongs to another primitive, for example if a lock was opened as a semaphore. Nothing was
    /// changed.
    WrongKind,
    /// A semaphore has another limit than the caller expects, or a latch or barrier waits for another number
    /// of members. Nothing was changed.
    LimitMismatch {
        /// The number on record.
        stored: u32,
    },
    /// A symbolic link leads out of the directory of a `file://` store.
    OutsideRoot,
    /// The call gave up waiting: another owner holds the lock, another process runs the work of a
    /// [`Once`](crate::Once), or members of a [`Latch`](crate::Latch) are missing. Only calls that do not wait, or
    /// wait for a limited time, fail in this way. [`Error::holder`] says who was in the way.
    Busy,
    /// The work of a [`Once`](crate::Once) has called the same key again, and would wait for itself forever.
    Deadlock,
    /// The work of a [`Once`](crate::Once) **is done** and will not run again, but its result could not be stored.
    ResultMissing,
    /// The work of a [`Once`](crate::Once) was done for a request with another
    /// [fingerprint](crate::Once::fingerprint), so its result is not the answer to this one.
    FingerprintMismatch,
    /// The lease was lost while the work ran.
    Lost,
    /// The store refused a fenced write: a holder with a larger token has claimed the object.
    Fenced {
        /// The token of that holder.
        by_token: FencingToken,
    },
    /// A writer without a fence has changed or deleted the object. For an optimistic update: other writers
    /// were faster each time.
    Conflict,
    /// The object to create exists already.
    AlreadyExists,
    /// The outcome of a write is unknown: the store did not respond, or later writes have removed its traces.
    /// The write may have landed. Without a later write, it may still land.
    Unconfirmed,
    /// The holder has another fencing token than the break expected.
    TokenMismatch {
        /// The token of the oldest holder.
        found: FencingToken,
    },
    /// There is no holder to break, or no result to forget.
    NotHeld,
    /// The store handle was shut down.
    ShutDown,
    /// A fault in this library.
    Internal,
}

/// An error of the library, with a [kind](Error::kind), a message, and the cause as
/// [`source`](StdError::source). `{error:#}` shows the message and its causes. Some errors have a
/// [hint](Error::hint).
#[derive(Clone)]
pub struct Error {
    kind: ErrorKind,
    message: String,
    hint: Option<String>,
    source: Option<Arc<dyn StdError + Send + Sync>>,
    /// What the call saw, such as the record of a busy lock. Its types belong to higher layers, which also
    /// define the public methods that return them.
    detail: Option<Arc<dyn Any + Send + Sync>>,
}

impl Error {
    /// The kind, which tells the caller how to react.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The remedy, if the library knows the cause: a full disk, a wrong clock, a missing option.
    pub fn hint(&self) -> Option<&str> {
        chain(self).find_map(|error| error.downcast_ref::<Self>()?.hint.as_deref())
    }

    /// The first cause of type `E`, such as the error of your store's client.
    pub fn find<E: StdError + 'static>(&self) -> Option<&E> {
        let summarised = chain(self).filter_map(|error| error.downcast_ref::<Summary>());
        let hidden = summarised.flat_map(|summary| chain(&*summary.whole));
        chain(self).chain(hidden).find_map(|error| error.downcast_ref())
    }

    // For the model checker.
    #[doc(hidden)]
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), hint: None, source: None, detail: None }
    }

    pub(crate) fn with_detail(self, detail: impl Any + Send + Sync) -> Self {
        Self { detail: Some(Arc::new(detail)), ..self }
    }

    pub(crate) fn detail<T: Any>(&self) -> Option<&T> {
        self.detail.as_deref()?.downcast_ref()
    }

    pub(crate) fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    pub(crate) fn caused_by(self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self { source: Some(source.into().into()), ..self }
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {self:#}", self.kind)?;
        self.hint().map_or(Ok(()), |hint| write!(f, " (hint: {hint})"))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&if f.alternate() { with_causes(self) } else { self.message.clone() })
    }
}

/// A short text in place of a long cause, which only [`Error::find`] shows.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct Summary {
    pub(crate) text: String,
    pub(crate) whole: Box<dyn StdError + Send + Sync>,
}

/// An error and everything behind it.
pub(crate) fn chain<'a>(
    error: &'a (dyn StdError + 'static),
) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// The message of an error and its causes.
pub(crate) fn with_causes(error: &dyn StdError) -> String {
    let mut text = error.to_string();
    for error in error.source().into_iter().flat_map(chain) {
        // Many errors repeat the message of their cause.
        let said = error.to_string();
        if !text.contains(&said) {
            text = format!("{text}: {said}");
        }
    }
    text
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.source.as_deref().map(|source| source as _)
    }
}

pub(crate) fn ended_early() -> Error {
    Error::new(ErrorKind::Internal, "a task of the library has ended early")
}

pub(crate) fn shut_down() -> Error {
    Error::new(ErrorKind::ShutDown, "the store handle was shut down")
}

#[cfg(test)]
mod tests {
    use super::*;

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
