//! Changes to a record outside of acquisitions and renewals: read, decide, write, and start over after a
//! conflict.

use std::sync::Arc;
use std::time::Duration;

use object_store::path::Path;

use crate::acquire::client::Client;
use crate::acquire::{AcquireRequest, unreadable};
use crate::lease::host::Bell;
use crate::lease::options::{DEFAULT_TTL, UNHURRIED};
use crate::record::key;
use crate::record::{Record, RecordError};
use crate::runtime::clock::{ClockReading, WallTime};
use crate::storage::{CasOutcome, Content, Read, RetryPolicy, Version};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::Nonce;

/// How often a change starts over because another write came first.
pub(super) const CONFLICTS: usize = 8;

/// A record that was rewritten.
pub(super) struct Rewritten {
    pub(super) record: Record,
    pub(super) version: Version,
    /// The time of the decision, before the write was sent.
    pub(super) decided: ClockReading,
}

/// The record that was found, if any, or the reason why it is unreadable.
pub(super) type Found<'a> = Result<Option<&'a Record>, &'a RecordError>;

/// Replaces the record of `target` by what `decide` returns; `None` leaves it as it is.
///
/// # Errors
/// An error of `decide`, a damaged record, or an error of the store.
pub(super) async fn rewrite(
    target: &AcquireRequest,
    decide: impl Fn(Option<&Record>, Nonce, WallTime) -> Result<Option<Record>> + Send + Sync + 'static,
) -> Result<Option<Rewritten>> {
    let (client, name) = (Arc::clone(&target.client), target.name.clone());
    let key = key::key_of(target.kind, client.store.prefix(), &name)?;
    let work = async move {
        let decide = |found: Found<'_>, nonce, now| {
            decide(found.map_err(|error| unreadable(&name, error.clone()))?, nonce, now)
        };
        rewrite_at(&client, &key, &name, decide).await
    };
    target.client.call(work).await
}

/// Limits for the write of a change.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteLimits {
    /// The timeout of each request.
    pub(super) request: Duration,
    /// How long attempts may begin.
    pub(super) total: Duration,
}

impl WriteLimits {
    /// For a write on which no lease depends.
    pub(super) const UNHURRIED: Self = Self { request: UNHURRIED, total: DEFAULT_TTL };
}

/// As [`rewrite`], within a task of the library. `decide` also gets damaged records.
pub(super) async fn rewrite_at(
    client: &Client,
    key: &Path,
    name: &str,
    decide: impl Fn(Found<'_>, Nonce, WallTime) -> Result<Option<Record>>,
) -> Result<Option<Rewritten>> {
    let mut read = client.store.beside_note(UNHURRIED, client.store.read(key, UNHURRIED)).await?;
    client.store.ensure_rewritable().await?;
    rewrite_read(client, key, name, &mut read, WriteLimits::UNHURRIED, decide).await
}

/// As [`rewrite_at`], but begins with a former read. If another write came first, `read` becomes that one, so a
/// conflict costs no other read.
pub(super) async fn rewrite_read(
    client: &Client,
    key: &Path,
    name: &str,
    read: &mut Read,
    limits: WriteLimits,
    decide: impl Fn(Found<'_>, Nonce, WallTime) -> Result<Option<Record>>,
) -> Result<Option<Rewritten>> {
    for _ in 0..CONFLICTS {
        let (nonce, decided) = (client.store.nonce(), client.store.clock().now());
        let found = match &read.content {
            Content::Absent => Ok(None),
            Content::Record { record, .. } => Ok(Some(&**record)),
            Content::Unreadable { error, .. } => Err(error),
        };
        let Some(record) = decide(found, nonce, decided.wall)? else { return Ok(None) };
        match replace(client, key, read, &record, decided, limits).await? {
            Ok(version) => return Ok(Some(Rewritten { record, version, decided })),
            Err(other) => *read = *other,
        }
    }
    Err(too_many_conflicts(name))
}

/// Writes `record` over what was read, or returns the write that came first.
pub(super) async fn replace(
    client: &Client,
    key: &Path,
    read: &Read,
    record: &Record,
    decided: ClockReading,
    limits: WriteLimits,
) -> Result<Result<Version, Box<Read>>> {
    let until = decided.boot.plus(limits.total);
    let policy = RetryPolicy { request: limits.request, until, attempts: 5 };
    match client.store.swap(key, version(read), record, policy).await? {
        CasOutcome::Applied { version } => {
            if let Content::Record { record: before, .. } = &read.content {
                Bell::ring(client, key, before, record);
            }
            Ok(Ok(version))
        }
        CasOutcome::Conflict(other) => Ok(Err(other)),
        CasOutcome::Unknown(error) => Err(error),
    }
}

/// The version that was read, if there was an object.
pub(super) fn version(read: &Read) -> Option<&Version> {
    match &read.content {
        Content::Absent => None,
        Content::Record { version, .. } | Content::Unreadable { version, .. } => Some(version),
    }
}

pub(super) fn too_many_conflicts(name: &str) -> Error {
    let message = format!("other processes kept changing the record of {name:?}");
    Error::new(ErrorKind::Unavailable, message)
}
