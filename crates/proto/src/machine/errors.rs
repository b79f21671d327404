//! The errors about a record that the machine reports. The primitives that change a record without
//! a lease report the same ones, so each message is worded once.

use crate::record::{Kind, RecordError};
use crate::types::error::{Error, ErrorKind};

/// The error after a long run of lost compare-and-swaps. It is `Unavailable`, and so counts as
/// transient, because another attempt may find the record quiet.
pub fn too_many_conflicts(name: &str) -> Error {
    let message = format!("other processes kept changing the record of {name:?}");
    Error::new(ErrorKind::Unavailable, message)
}

/// The caller has `wanted` one kind of record under `name`, and has `found` another.
pub fn wrong_kind(name: &str, wanted: Kind, found: Kind) -> Error {
    // Only a quorum asks for a lock and cannot make do with a key.
    if found.accepts(wanted) {
        let message = format!("{name:?} is {}, which a quorum cannot hold", found.described());
        return Error::new(ErrorKind::WrongKind, message)
            .with_hint("lock it on the one store that has the key, or choose another name");
    }

    let message = format!("{name:?} is {}, not {}", found.described(), wanted.described());
    // With a new name alone, old and new programs would overlap.
    let hint = "choose another name; if both are for the same work, hold both until no program uses \
                only the old one";
    Error::new(ErrorKind::WrongKind, message).with_hint(hint)
}

/// The caller has asked for a semaphore with `limit` permits, but its record says `stored`.
pub fn limit_mismatch(name: &str, limit: u32, stored: u32) -> Error {
    let message = format!("the semaphore {name:?} has {stored} permits, not {limit}");
    Error::new(ErrorKind::LimitMismatch, message).with_detail(stored).with_hint(format!(
        "use the limit {stored} and no more permits than that, or change it for everybody with `leaselock \
         resize {name} {limit}` or the method `resize`; processes with the old number keep working"
    ))
}

/// It is `Unavailable`, and so counts as transient, because a ticket with a new id may fare better.
pub(crate) fn ticket_ended_while_opening(ticket: &str) -> Error {
    let message = format!("the ticket {ticket} ended before its creation was confirmed");
    Error::new(ErrorKind::Unavailable, message)
}

/// The error of an acquisition that needs the queue of `name`, if a listing or the creation of a
/// ticket has failed with `error`.
pub(crate) fn queue_failed(name: &str, error: &Error) -> Error {
    if error.kind() != ErrorKind::PermissionDenied {
        return error.clone();
    }
    let message = format!("cannot join the queue of {name:?}");
    Error::new(error.kind(), message).caused_by(error.clone()).with_hint(
        "fair locks, read-write locks and semaphores need permission to list, create and delete \
         objects below .leaselock/queue/; a plain lock works without them",
    )
}

/// The object is corrupt, or in a format that this version does not know. It may describe a live
/// holder, which is why we do not overwrite it.
pub fn unreadable(name: &str, error: RecordError) -> Error {
    let message = format!("the record of {name:?} cannot be parsed; it is left untouched");
    Error::new(ErrorKind::UnreadableRecord, message).with_hint(error.hint()).caused_by(error)
}
