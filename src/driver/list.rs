//! Listings of records and of their names, for [`Listing`](crate::Listing).
//!
//! A task of the library lists and reads, and sends the results to the caller's stream. That task
//! can end early, by a shutdown or a panic, and a closed channel would then look like a complete
//! listing. So the task marks the real end with a message. Without it, the stream ends in an error.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use object_store::path::Path;
use proto::lease::DEFAULT_REQUEST_TIMEOUT;
use proto::protocol::admission::queue::{ListedTicket, Listing};
use proto::record::{Record, Ticket};
use proto::storage::{Read, StoreTimeBounds};
use proto::types::error::{Error, ErrorKind, Result, shut_down};
use proto::types::holder::HolderId;
use proto::types::time::WallTime;
use tokio::sync::mpsc;

use crate::driver::services::Services;
use crate::inspect::{ListedName, LockInfo, LockState};
use crate::storage::key;
use crate::storage::{ListedRecord, OnAbsence, OnOutage, RecordStore};

/// How many tickets of one record we read at a time.
const CONCURRENT_TICKET_READS: usize = 16;

/// A record, or the error of the store's listing.
type Listed = Result<ListedRecord>;

/// Which records a listing is about.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    /// What their names start with.
    pub(crate) prefix: String,
    /// How long ago they were last written at most.
    pub(crate) since: Option<Duration>,
}

/// What the task of a listing sends.
enum Message<T> {
    Item(Result<T>),
    End,
}

/// Reads the selected records. Records stay after a release, so free locks are listed too.
pub(super) fn records(
    services: &Arc<Services>,
    selection: Selection,
) -> BoxStream<'static, Result<LockInfo>> {
    let store = Arc::clone(&services.store);
    // Once a read has failed for good, the listing is incomplete anyway. If each of the others tolerated the
    // outage anew, a large store would take hours to report it.
    let has_given_up = Arc::new(AtomicBool::new(false));
    let records = listing(services, selection, move |listed| {
        let store = Arc::clone(&store);
        let has_given_up = Arc::clone(&has_given_up);
        async move {
            let listed = listed?;
            let on_outage =
                if has_given_up.load(Ordering::Relaxed) { OnOutage::Fail } else { OnOutage::Retry };
            let result = read(store, listed.name, listed.object.location, on_outage).await;
            if result.as_ref().is_err_and(Error::is_transient) {
                has_given_up.store(true, Ordering::Relaxed);
            }
            result
        }
    });
    // Such a record was deleted after it was listed, and a later listing would not have it either.
    records.try_filter(|info| ready(info.state != LockState::Absent)).boxed()
}

/// The names of the selected records. This reads none of them.
pub(super) fn names(
    services: &Arc<Services>,
    selection: Selection,
) -> BoxStream<'static, Result<ListedName>> {
    listing(services, selection, |listed| ready(listed.map(ListedName::from_listed)))
}

/// Reads one record for display. A corrupt record is no error, but is shown as unreadable, so that
/// an operator can find it in a listing.
pub(crate) async fn read(
    store: Arc<RecordStore>,
    name: String,
    key: Path,
    on_outage: OnOutage,
) -> Result<LockInfo> {
    let mut read = read_record(&store, &key, on_outage).await?;
    store.count_inspection();
    // A reader may have no right to write, so we do not create an object to learn the store's time.
    // Even so, a directory needs a temporary file for it, which we spare the many free locks.
    let mut store_time = None;
    if read.record.as_deref().is_some_and(can_expire) {
        store_time = store.time_without_request(read.now, DEFAULT_REQUEST_TIMEOUT).await;
    }

    // Waiters are not in the record, and holders in a crowd leave it without a write. A reader that
    // may not list sees the record as it is.
    let mut listing = None;
    let mut gone = BTreeSet::new();
    if let Some(record) = read.record.clone()
        && mentions_tickets(&record)
    {
        let list = || tickets(&store, &key, record.queue_from, store_time, DEFAULT_REQUEST_TIMEOUT);
        if let Ok(listed) = store.retrier().read(on_outage, list).await {
            gone = deleted_tickets(&store, &key, &record, &listed, on_outage).await?;
            listing = Some(Listing::new(listed, record.token));
        }
    }
    // A holder also deletes its ticket once it has a lease of its own. Only an entry that is still
    // under the ticket afterwards has ended.
    if !gone.is_empty() {
        read = read_record(&store, &key, on_outage).await?;
    }

    if let Some(corruption) = read.corruption {
        let (error, _salvaged) = *corruption;
        return Ok(LockInfo::unreadable(&name, &error));
    }
    // The lock has never been used, or its record was deleted, perhaps since it was listed.
    let Some(record) = read.record else { return Ok(LockInfo::absent(&name)) };

    let mut record = Arc::unwrap_or_clone(record);
    if let Some(listing) = &mut listing {
        listing.compare_with(&record);
    }
    record.holders.retain(|entry| entry.ticket_id().is_none_or(|id| !gone.contains(&id)));

    let now = store.clock.now();
    let margin = store.time_margin();
    let mut info =
        LockInfo::with_expiry_checked(&name, &record, read.last_modified, store_time, now, margin);
    info.read_at = read.now.or(store_time).map(|now| now.at_least);
    if let Some(listing) = listing {
        info.add_queue(&record, &listing);
    }
    Ok(info)
}

async fn read_record(store: &RecordStore, key: &Path, on_outage: OnOutage) -> Result<Read> {
    let read = || store.read(key, None, OnAbsence::Report, DEFAULT_REQUEST_TIMEOUT);
    store.retrier().read(on_outage, read).await
}

/// Whether what we show of `record` may depend on the store's time.
fn can_expire(record: &Record) -> bool {
    !record.holders.is_empty() || record.done.is_some() || record.wanted_since.is_some()
}

/// Whether `record` gives a reason to list its queue.
fn mentions_tickets(record: &Record) -> bool {
    let has_holder_under_ticket = record.holders.iter().any(|entry| entry.ticket.is_some());
    record.wanted_since.is_some() || has_holder_under_ticket
}

/// The tickets of the holders in `record` that no longer exist. We read each one that is not among
/// the `listed`, or a listing that is out of date would make a held lock look free.
async fn deleted_tickets(
    store: &RecordStore,
    key: &Path,
    record: &Record,
    listed: &[ListedTicket],
    on_outage: OnOutage,
) -> Result<BTreeSet<HolderId>> {
    let listed: BTreeSet<_> = listed.iter().map(|listed| listed.ticket.id).collect();
    let tickets = record.holders.iter().filter_map(|entry| entry.ticket.clone());
    let unlisted: BTreeSet<_> = tickets.filter(|ticket| !listed.contains(&ticket.id)).collect();

    let id_if_deleted = |ticket: Ticket| async move {
        let key = key::ticket_key(&store.prefix, key, &ticket);
        // A proxy's 404 would make a held lock look free (hazard H67).
        let read = || store.read(&key, None, OnAbsence::Act, DEFAULT_REQUEST_TIMEOUT);
        match store.retrier().read(on_outage, read).await {
            Ok(read) => Ok(if read.version.is_none() { Some(ticket.id) } else { None }),
            // A reader that may only read records sees the holder as the record has it.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(None),
            Err(error) => Err(error),
        }
    };
    let reads = stream::iter(unlisted).map(id_if_deleted).buffered(CONCURRENT_TICKET_READS);
    reads.try_filter_map(|id| ready(Ok(id))).try_collect().await
}

/// Lists the queue of the lock at `key`, for a caller that has just read its `record`. A listing that
/// fails counts as empty.
pub(crate) async fn queue_or_empty(
    store: &RecordStore,
    key: &Path,
    record: &Record,
    store_time: Option<StoreTimeBounds>,
) -> Listing {
    let listed = tickets(store, key, record.queue_from, store_time, DEFAULT_REQUEST_TIMEOUT).await;
    let mut listing = Listing::new(listed.unwrap_or_default(), record.token);
    listing.compare_with(record);
    listing
}

/// Lists the queue of the lock at `key`, and works out for how long each ticket has not been
/// renewed. Tickets from before the time `from` may be left out. `store_time` is what the caller has
/// learned of the store's clock.
///
/// # Errors
/// The listing failed.
pub(crate) async fn tickets(
    store: &RecordStore,
    key: &Path,
    from: Option<WallTime>,
    store_time: Option<StoreTimeBounds>,
    timeout: Duration,
) -> Result<Vec<ListedTicket>> {
    let tickets = store.list_tickets(key, from, timeout).await?;
    // Most listings are empty, and a directory would need a file to tell its time.
    if tickets.is_empty() {
        return Ok(Vec::new());
    }

    // Our own clock is no measure, because one that is ahead would pass over every waiter. If the
    // store does not tell its time, it is at least that of the latest write in the listing.
    let known = store_time.and_then(|time| time.extrapolate_to(store.clock.now().boot));
    let now = match store.time_without_request(known, timeout).await {
        Some(time) => Some(time.at_least),
        None => tickets.iter().filter_map(|(_, written)| *written).max(),
    };

    let with_age = |(ticket, written): (Ticket, Option<WallTime>)| {
        let age = now.zip(written).map(|(now, written)| now.since(written));
        ListedTicket { ticket, age: age.map(|age| age.saturating_sub(store.time_margin())) }
    };
    Ok(tickets.into_iter().map(with_age).collect())
}

/// The items that a new task sends, at most `capacity` ahead of the reader.
///
/// The task ends when the stream is dropped. It also ends when a shutdown begins, which would
/// otherwise wait for a reader that may never come.
pub(super) fn stream_from_task<T: Send + 'static, F: Future<Output = ()> + Send + 'static>(
    services: &Arc<Services>,
    capacity: usize,
    task: impl FnOnce(mpsc::Sender<T>) -> F,
) -> BoxStream<'static, T> {
    let (sender, mut receiver) = mpsc::channel(capacity);
    let work = task(sender.clone());

    // The stream may outlive all handles of its store. The task keeps the services alive, since
    // their end would close the channel of `closing`, and look like a shutdown.
    let kept_services = Arc::clone(services);
    services.spawn(async move {
        let mut closing = kept_services.closing();
        tokio::select! {
            biased;
            _ = closing.wait_for(|closing| *closing) => {}
            () = sender.closed() => {}
            () = work => {}
        }
    });

    stream::poll_fn(move |cx| receiver.poll_recv(cx)).boxed()
}

/// Starts a task that lists the records, and returns what `to_item` makes of each.
fn listing<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
    services: &Arc<Services>,
    selection: Selection,
    to_item: impl Fn(Listed) -> F + Send + 'static,
) -> BoxStream<'static, Result<T>> {
    let store = Arc::clone(&services.store);
    let closing = services.closing();

    // This many records are being read, or wait for the caller.
    let read_ahead = store.concurrent_records();
    let messages = stream_from_task(services, read_ahead, |sender| async move {
        send_all(select(&store, selection), to_item, sender).await;
    });

    // The stream stops at `Message::End`, so it only gets here if the task has not sent that.
    let incomplete = stream::once(async move {
        // Without a shutdown, the task has panicked or its runtime has gone.
        let error = if *closing.borrow() {
            shut_down()
        } else {
            Error::new(ErrorKind::Internal, "the listing is incomplete: its task ended early")
        };
        Message::Item(Err(error))
    });

    let until_end = messages.chain(incomplete).scan((), |(), message| match message {
        Message::Item(item) => ready(Some(item)),
        Message::End => ready(None),
    });
    until_end.boxed()
}

/// Lists the store once, and keeps the selected records.
fn select(store: &RecordStore, selection: Selection) -> BoxStream<'static, Listed> {
    // A listing does not tell the store's time, and nothing is decided by this comparison, so our
    // own clock is good enough.
    let earliest = selection.since.map(|since| store.clock.now().wall.minus(since));

    let records = store.list_records(&selection.prefix).try_filter(move |record| {
        // A record without a time may be recent, so we keep it.
        let is_recent = match (earliest, record.last_modified()) {
            (Some(earliest), Some(written)) => written >= earliest,
            _ => true,
        };
        ready(is_recent)
    });
    records.boxed()
}

/// Sends the item for each listed record in order, and then [`Message::End`].
async fn send_all<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
    listed: BoxStream<'static, Listed>,
    to_item: impl Fn(Listed) -> F + Send + 'static,
    sender: mpsc::Sender<Message<T>>,
) {
    // We reserve room in the channel before each read. If we waited for room afterwards, a slow
    // caller would keep us from polling the other reads in flight, and they would time out.
    let reserving = sender.clone();
    listed
        .then(move |listed| reserving.clone().reserve_owned().map(|permit| (permit, listed)))
        .map(move |(permit, listed)| to_item(listed).map(|item| (permit, item)))
        .buffered(sender.max_capacity())
        .for_each(|(permit, item)| {
            // There is no permit if the caller has dropped the stream.
            if let Ok(permit) = permit {
                permit.send(Message::Item(item));
            }
            ready(())
        })
        .await;

    let _ = sender.send(Message::End).await;
}
