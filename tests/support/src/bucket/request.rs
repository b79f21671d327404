//! A request as a hook sees it, what can become of it, and the counts of requests.

use std::io;
use std::ops::Sub;
use std::time::Duration;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{Error, PutMode, PutOptions};

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verb {
    /// Reads an object, or a part of it.
    Get,
    /// Writes an object.
    Put,
    /// Deletes one object.
    Delete,
    /// Asks for one page of a listing.
    List,
}

/// One request to the bucket.
#[derive(Clone, Debug)]
pub struct Request {
    /// Its kind.
    pub verb: Verb,
    /// The object, or the folder of a listing.
    pub key: Path,
    /// Whether it depends on the version or the date of the object.
    pub is_conditional: bool,
    /// The body of a write. Other requests have an empty one.
    pub body: Bytes,
    /// The options of a write. Other requests have the default ones.
    pub options: PutOptions,
}

impl Request {
    pub(super) fn new(verb: Verb, key: &Path) -> Self {
        let (body, options) = Default::default();
        Self { verb, key: key.clone(), is_conditional: false, body, options }
    }
}

/// What becomes of one request.
///
/// `Unanswered`, `Late` and `Doubled` need a tokio runtime. They send the request from a task of
/// its own, so that it arrives even if its caller has gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It is served, unless its caller is dropped while it is on its way.
    Plain,
    /// It is answered with an error.
    Fails(FailKind),
    /// It never arrives.
    Lost,
    /// It is served, but the answer never arrives.
    Unanswered,
    /// It arrives this much later than usual.
    Late(Duration),
    /// It is served, and a copy arrives this much later.
    Doubled(Duration),
}

impl Fate {
    /// The store answers 503, and applies nothing.
    pub const THROTTLED: Self = Self::Fails(FailKind::BeforeThrottled);
    /// The store answers 403, and applies nothing.
    pub const DENIED: Self = Self::Fails(FailKind::BeforeDenied);
}

/// The way in which a request fails: before it is applied, or after that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailKind {
    /// Writes nothing and returns a generic error, as after a timeout.
    BeforeGeneric,
    /// Writes if the condition holds, and returns a generic error all the same.
    AfterGeneric,
    /// Writes if the condition holds, and returns "already exists". A client that retries by itself gets
    /// that about its own write.
    AfterAlreadyExists,
    /// Writes if the condition holds, and returns "precondition failed". A client that retries by itself
    /// gets that about its own write.
    AfterPrecondition,
    /// Writes nothing and returns "already exists". object_store makes that of a 409 from S3, although
    /// there may be no object.
    BeforeConflict409,
    /// Writes nothing and returns "permission denied".
    BeforeDenied,
    /// Writes nothing and returns "not supported".
    BeforeNotSupported,
    /// Writes nothing and returns the error of a full disk.
    BeforeFull,
    /// Writes nothing and returns 503, as a store does that gets too many requests.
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

/// The name of the store in errors.
pub(super) const STORE: &str = "Bucket";

/// The library recognises throttling by this text, which is that of `object_store`'s client.
pub(super) fn throttled(status: u16) -> Error {
    let reason = if status == 429 { "Too Many Requests" } else { "Service Unavailable" };
    let source = format!("Server returned non-2xx status code: {status} {reason}").into();
    Error::Generic { store: STORE, source }
}

/// The error that `object_store`'s client makes of a 400 with this code.
pub(super) fn bad_request(code: &str) -> Error {
    let status = "Server returned non-2xx status code: 400 Bad Request";
    let source = format!("{status}: <Error><Code>{code}</Code></Error>").into();
    Error::Generic { store: STORE, source }
}

/// The number of requests of each kind. Refused and failed requests count as well.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Reads without a condition (ranges and heads too).
    pub gets: u64,
    /// Reads with `if_none_match`, `if_match` or a date.
    pub conditional_gets: u64,
    /// Conditional reads answered with "not modified".
    pub not_modified: u64,
    /// Writes that may only create.
    pub creates: u64,
    /// Writes that may only replace one version.
    pub updates: u64,
    /// Writes without a condition.
    pub overwrites: u64,
    /// Deleted keys.
    pub deletes: u64,
    /// Pages of listings.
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

    /// The number of all reads.
    pub fn reads(&self) -> u64 {
        self.gets + self.conditional_gets
    }

    /// The number of all writes, without deletions.
    pub fn writes(&self) -> u64 {
        self.creates + self.updates + self.overwrites
    }

    /// The number of all requests.
    pub fn total(&self) -> u64 {
        self.reads() + self.writes() + self.deletes + self.lists
    }
}

impl Sub for Counts {
    type Output = Self;

    /// The requests between two readings of the counters. A reset in between makes them 0.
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
