//! Encodes and decodes records, rejecting any that would be unsafe to use.
//!
//! The JSON format belongs to `record/`. This module adds `place`, the only field that depends on
//! the path by which a process reaches the record.
//!
//! A record can have several names. Lock `a/x` under prefix `p` is also lock `x` under prefix
//! `p/a`, and in a directory store a symlink can make `current/x` the same as `v2/x`. But each
//! process keeps its tickets (its places in the queue) under its own prefix and its own name for
//! the lock. A contender using a different path would look for the holder's ticket in the wrong
//! folder, conclude that it had ended, and become a second holder. So a record that refers to
//! tickets also stores its writer's path, and readers with a different path reject it (hazard H56).

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use leaselock_io::backend::Backend;
use leaselock_io::runtime::clock;
use leaselock_io::transport::Transport;
use leaselock_io::transport::error::RequestError;
use object_store::path::Path;
use proto::record::{Record, RecordError};
use proto::types::error::{Error, ErrorKind, Result};
use proto::types::token::FencingToken;

use crate::storage::key;

/// Decodes the record at `key`. The inner error means that the body is corrupt, or refers to
/// tickets that we wouldn't find.
///
/// # Errors
/// Fails if our own place can't be determined within `timeout`.
pub(super) async fn decode(
    transport: &Transport,
    key: &Path,
    body: &[u8],
    timeout: Duration,
) -> Result<Result<Record, RecordError>> {
    let mut record = match Record::decode_of(key::kind_of(key), body) {
        Ok(record) => record,
        Err(error) => return Ok(Err(error)),
    };

    // A record without `place` refers to no tickets, so it's valid from any path. Remove the field
    // so that it doesn't outlive the tickets it was written for.
    if let Some(writers_place) = record.place.take() {
        let our_place = Box::pin(place(transport, key, timeout)).await?;
        if *writers_place != our_place {
            return Ok(Err(RecordError::other_place(&writers_place, &our_place)));
        }
    }
    Ok(Ok(record))
}

/// Encodes the record for `key`.
///
/// # Errors
/// Fails if readers would reject the result. An unreadable record counts as held, so writing one
/// would block the lock. Also fails if our place can't be determined within `timeout`.
pub(super) async fn encode(
    transport: &Transport,
    key: &Path,
    record: &Record,
    timeout: Duration,
) -> Result<Bytes> {
    let mut record = Cow::Borrowed(record);
    // Set `place` only when needed. Otherwise processes with a different prefix would be rejected
    // even when they can safely share the lock.
    if record.depends_on_prefix() {
        let our_place = Box::pin(place(transport, key, timeout)).await?;
        record.to_mut().place = Some(our_place.into());
    }

    check_counter(key, record.token)?;

    let unreadable = |error: RecordError| {
        let message = format!("{key} was not changed: the new record would be unreadable");
        Error::new(ErrorKind::InvalidOptions, message).caused_by(error)
    };
    let body = record.encode().map_err(unreadable)?;
    // Decoding costs as much as a whole in-memory write, so release builds skip this. We rely on
    // the tests, the simulation and the model to catch records that we can write but not read.
    if cfg!(debug_assertions) {
        Record::decode_of(key::kind_of(key), &body).map_err(unreadable)?;
    }
    Ok(Bytes::from(body))
}

/// Rejects a fencing token `counter` that is past the last valid token.
///
/// No process could read such a record, and the counter can't wrap because tokens must never
/// decrease.
///
/// # Errors
/// Returns [`UnreadableRecord`](ErrorKind::UnreadableRecord), with a hint on how to recover.
pub(crate) fn check_counter(key: &Path, counter: FencingToken) -> Result<()> {
    if counter <= FencingToken::LAST {
        return Ok(());
    }
    let message = format!(
        "{key} has run out of fencing tokens: its counter is at the end of the range, probably \
         because another program changed the record"
    );
    let hint = format!(
        "use another name, or delete {key}: new tokens then start from the store's time, and \
         fenced storage rejects them if it has seen a larger token"
    );
    Err(Error::new(ErrorKind::UnreadableRecord, message).with_hint(hint))
}

/// Returns the path by which this process reaches the record at `key`: the key relative to our
/// prefix, plus the resolved path if it goes through a symlink. Processes with the same place have
/// the same prefix and lock name, so they find each other's tickets.
///
/// The name alone isn't enough. If `v2` links to `inner/v2`, then `v2/x` names the same record in a
/// directory and in its subdirectory `inner`, although those are two different stores.
async fn place(transport: &Transport, key: &Path, timeout: Duration) -> Result<String> {
    let below_prefix: Path = key.prefix_match(transport.prefix()).into_iter().flatten().collect();

    // Only a directory can be a symlink, so a key without a slash needs no resolving.
    if let Backend::Directory(directory) = transport.backend()
        && key.as_ref().contains('/')
    {
        let real = match clock::timeout(&**transport.clock(), timeout, directory.resolve(key)).await
        {
            Ok(resolved) => resolved.map_err(RequestError::classify_unobserved),
            Err(timed_out) => Err(RequestError::Indeterminate(timed_out.into())),
        };
        let real = real.map_err(|error| error.into_error(key))?;
        if real.as_os_str() != key.as_ref() {
            return Ok(format!("{below_prefix} -> {}", real.display()));
        }
    }
    Ok(below_prefix.into())
}
