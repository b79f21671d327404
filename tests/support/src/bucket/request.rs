//! Requests as hooks see them, their possible outcomes, and request counts.

use std::io;
use std::ops::Sub;
use std::time::Duration;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{Error, PutMode, PutOptions};

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verb {
    /// Reads an object, or part of one.
    Get,
    /// Writes an object.
    Put,
    /// Deletes one object.
    Delete,
    /// Fetches one page of a listing.
    List,
}

/// One request to the bucket.
#[derive(Clone, Debug)]
pub struct Request {
    /// The kind of request.
    pub verb: Verb,
    /// The object's key, or the folder being listed.
    pub key: Path,
    /// Whether the request has a precondition on the object's version or date.
    pub is_conditional: bool,
    /// The body of a write. Empty for other requests.
    pub body: Bytes,
    /// The options of a write. Other requests have the defaults.
    pub options: PutOptions,
}

impl Request {
    pub(super) fn new(verb: Verb, key: &Path) -> Self {
        let (body, options) = Default::default();
        Self { verb, key: key.clone(), is_conditional: false, body, options }
    }
}

/// What happens to one request.
///
/// `Unanswered`, `Late` and `Doubled` need a tokio runtime. They send the request from a separate
/// task, so that it arrives even if its caller has been dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestOutcome {
    /// The request is served, unless its caller is dropped while it's in transit.
    Plain,
    /// The caller gets an error.
    Fails(FailKind),
    /// The request never arrives.
    Lost,
    /// The request is served, but the response never arrives.
    Unanswered,
    /// The request arrives this much later than usual.
    Late(Duration),
    /// The request is served, and a duplicate arrives this much later.
    Doubled(Duration),
}

impl RequestOutcome {
    /// The store responds with 503, and applies nothing.
    pub const THROTTLED: Self = Self::Fails(FailKind::BeforeThrottled);
    /// The store responds with 403, and applies nothing.
    pub const DENIED: Self = Self::Fails(FailKind::BeforeDenied);
}

/// How a request fails, and whether it does so before or after being applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailKind {
    /// Writes nothing and returns a generic error, as after a timeout.
    BeforeGeneric,
    /// Writes if the precondition holds, but returns a generic error anyway.
    AfterGeneric,
    /// Writes if the precondition holds, and returns "already exists". A client with automatic
    /// retries gets this error when a retry conflicts with its own write.
    AfterAlreadyExists,
    /// Writes if the precondition holds, and returns "precondition failed". A client with automatic
    /// retries gets this error when a retry conflicts with its own write.
    AfterPrecondition,
    /// Writes nothing and returns "already exists". object_store maps a 409 from S3 to this error,
    /// even though the object may not exist.
    BeforeConflict409,
    /// Writes nothing and returns "permission denied".
    BeforeDenied,
    /// Writes nothing and returns "not supported".
    BeforeNotSupported,
    /// Writes nothing and returns a "disk full" error.
    BeforeFull,
    /// Writes nothing and returns 503, like a store that is throttling requests.
    BeforeThrottled,
}

impl FailKind {
    /// Whether the store serves the request before the caller gets the error.
    pub(super) fn is_applied(self) -> bool {
        matches!(self, Self::AfterGeneric | Self::AfterAlreadyExists | Self::AfterPrecondition)
    }

    pub(super) fn error(self, request: &Request) -> Error {
        let when = if self.is_applied() { "after" } else { "before" };
        let what = match request.verb {
            Verb::Get => "read",
            Verb::Put => "write",
            Verb::Delete => "deletion",
            Verb::List => "listing",
        };
        let path = request.key.to_string();
        let source = format!("a failure {when} the {what}").into();
        match self {
            Self::BeforeGeneric | Self::AfterGeneric => Error::Generic { store: STORE, source },
            Self::BeforeConflict409 | Self::AfterAlreadyExists => {
                Error::AlreadyExists { path, source }
            }
            Self::AfterPrecondition => Error::Precondition { path, source },
            Self::BeforeDenied => Error::PermissionDenied { path, source },
            Self::BeforeNotSupported => Error::NotSupported { source },
            Self::BeforeFull => {
                let source = Box::new(io::Error::from(io::ErrorKind::StorageFull));
                Error::Generic { store: STORE, source }
            }
            Self::BeforeThrottled => throttled(503),
        }
    }
}

/// The store name that appears in errors.
pub(super) const STORE: &str = "Bucket";

/// Returns a throttling error worded like that of `object_store`'s client. The library recognises
/// throttling by this text.
pub(super) fn throttled(status: u16) -> Error {
    let reason = if status == 429 { "Too Many Requests" } else { "Service Unavailable" };
    let source = format!("Server returned non-2xx status code: {status} {reason}").into();
    Error::Generic { store: STORE, source }
}

/// Returns the error that `object_store`'s client produces for a 400 with the given code.
pub(super) fn bad_request(code: &str) -> Error {
    let status = "Server returned non-2xx status code: 400 Bad Request";
    let source = format!("{status}: <Error><Code>{code}</Code></Error>").into();
    Error::Generic { store: STORE, source }
}

/// The number of requests of each kind, including refused and failed ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Unconditional reads, including range reads and heads.
    pub gets: u64,
    /// Reads with `if_none_match`, `if_match` or a date.
    pub conditional_gets: u64,
    /// Conditional reads answered with "not modified".
    pub not_modified: u64,
    /// Writes that may only create a new object.
    pub creates: u64,
    /// Writes that may only replace a specific version.
    pub updates: u64,
    /// Unconditional writes.
    pub overwrites: u64,
    /// Deleted keys.
    pub deletes: u64,
    /// Listing pages.
    pub lists: u64,
}

impl Counts {
    pub(super) fn add(&mut self, request: &Request) {
        let count = match (request.verb, &request.options.mode) {
            (Verb::Get, _) if request.is_conditional => &mut self.conditional_gets,
            (Verb::Get, _) => &mut self.gets,
            (Verb::Put, PutMode::Create) => &mut self.creates,
            (Verb::Put, PutMode::Update(_)) => &mut self.updates,
            (Verb::Put, PutMode::Overwrite) => &mut self.overwrites,
            (Verb::Delete, _) => &mut self.deletes,
            (Verb::List, _) => &mut self.lists,
        };
        *count += 1;
    }

    /// Returns the total number of reads.
    pub fn reads(&self) -> u64 {
        self.gets + self.conditional_gets
    }

    /// Returns the total number of writes, excluding deletes.
    pub fn writes(&self) -> u64 {
        self.creates + self.updates + self.overwrites
    }

    /// Returns the total number of requests.
    pub fn total(&self) -> u64 {
        self.reads() + self.writes() + self.deletes + self.lists
    }
}

impl Sub for Counts {
    type Output = Self;

    /// Returns the requests made between two readings of the counters. Saturates at 0, which
    /// matters if there was a reset in between.
    fn sub(self, earlier: Self) -> Self {
        Self {
            gets: self.gets.saturating_sub(earlier.gets),
            conditional_gets: self.conditional_gets.saturating_sub(earlier.conditional_gets),
            not_modified: self.not_modified.saturating_sub(earlier.not_modified),
            creates: self.creates.saturating_sub(earlier.creates),
            updates: self.updates.saturating_sub(earlier.updates),
            overwrites: self.overwrites.saturating_sub(earlier.overwrites),
            deletes: self.deletes.saturating_sub(earlier.deletes),
            lists: self.lists.saturating_sub(earlier.lists),
        }
    }
}
