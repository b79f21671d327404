//! Lists a lock's tickets, each of which is one waiter's place in the queue.
//!
//! A ticket is created, renewed and ended like any other record. Only its name is special: it
//! identifies the waiter, so a single listing shows the whole queue. Callers must expect a listing
//! to be arbitrarily out of date (hazard H33).

use std::pin::pin;
use std::sync::LazyLock;
use std::time::Duration;

use futures::TryStreamExt;
use leaselock_io::backend::version::last_modified;
use leaselock_io::runtime::clock;
use leaselock_io::runtime::log_queue::{displayed, log_later};
use leaselock_io::transport::Transport;
use leaselock_io::transport::error::RequestError;
use object_store::path::Path;
use proto::record::{Record, Ticket};
use proto::storage::USUAL_REQUEST;
use proto::types::error::Result;
use proto::types::time::WallTime;

use crate::storage::key;

/// The size in bytes of a closed ticket, which is equivalent to a deleted one. A ticket with a
/// holder is several times larger.
static CLOSED_SIZE: LazyLock<Option<u64>> =
    LazyLock::new(|| Some(Record::closed_ticket().encode().ok()?.len() as u64));

/// Lists the tickets of the lock record at `lock`, in no particular order. Each comes with the time
/// of its last write by the store's clock, if the listing includes it.
///
/// Skips closed tickets and unrelated objects, and may skip tickets older than `from`.
///
/// # Errors
/// Fails if the listing fails or exceeds `timeout`.
pub(super) async fn list(
    transport: &Transport,
    lock: &Path,
    from: Option<WallTime>,
    timeout: Duration,
) -> Result<Vec<(Ticket, Option<WallTime>)>> {
    let folder = key::ticket_folder(transport.prefix(), lock);
    let offset = from.map(|from| folder.clone().join(Ticket::names_from(from)));
    let tickets = transport.list_after(&folder, offset.as_ref()).try_filter_map(|object| {
        // Closed tickets pile up while the store throttles deletes. Once their turns had dropped
        // out of the lock's history, each would be admitted again and block the queue until some
        // process read it.
        let is_closed = Some(object.size) == *CLOSED_SIZE;
        let ticket = if is_closed { None } else { key::ticket_at(&object.location) };
        std::future::ready(Ok(ticket.map(|ticket| (ticket, last_modified(&object)))))
    });

    let clock = &**transport.clock();
    let mut tickets = pin!(tickets.try_collect());
    let usual = USUAL_REQUEST.min(timeout);
    if let Ok(tickets) = clock::timeout(clock, usual, &mut tickets).await {
        return tickets;
    }
    log_later!(
        WARN,
        folder = displayed(&folder),
        "listing the queue takes very long, so waiters may be served out of order; if the bucket has \
         versioning, the delete markers under this prefix can be the cause"
    );

    // The transport's timeout applies per page, so enforce the overall timeout here.
    match clock::timeout(clock, timeout - usual, tickets).await {
        Ok(tickets) => tickets,
        Err(timed_out) => Err(RequestError::Indeterminate(timed_out.into()).into_error(&folder)),
    }
}
