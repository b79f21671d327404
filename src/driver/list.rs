//! Lists records and record names, for [`Listing`](crate::Listing). Also lists a lock's queue, in
//! which each waiter has a *ticket*.
//!
//! A library task does the listing and reading, and sends the results to the caller's stream. A
//! shutdown or a panic can end that task early, and the closed channel would look like a complete
//! listing. So the task sends an explicit end marker, and the stream ends with an error if the
//! marker is missing.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use leaselock_io::runtime::log_queue;
use object_store::path::Path;
use proto::lease::DEFAULT_REQUEST_TIMEOUT;
use proto::protocol::admission::queue::{ListedTicket, Listing};
use proto::record::{Kind, Record, Ticket};
use proto::storage::{Read, StoreTimeBounds};
use proto::types::error::{Error, ErrorKind, Result, shut_down};
use proto::types::holder::HolderId;
use proto::types::time::WallTime;
use tokio::sync::mpsc;

use crate::driver::services::Services;
use crate::inspect::{ListedName, LockInfo, LockState};
use crate::storage::key::internal::is_internal_name;
use crate::storage::{ListedRecord, OnAbsence, OnOutage, RecordStore, key};

/// Maximum number of concurrent ticket reads per record.
const CONCURRENT_TICKET_READS: usize = 16;

/// One item from the store's listing.
type Listed = Result<ListedRecord>;

/// Selects the records to include in a listing.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    /// Only include records whose names start with this.
    pub(crate) prefix: String,
    /// Only include records last written at most this long ago.
    pub(crate) since: Option<Duration>,
    /// Whether to include the library's own records.
    pub(crate) has_internal_names: bool,
}

/// A message from the listing task to the caller's stream.
enum Message<T> {
    Item(Result<T>),
    End,
}

/// Reads the records of one listing. This includes free locks, since records outlive a release.
#[derive(Clone)]
pub(crate) struct Reader {
    services: Arc<Services>,
    /// Once one read has exhausted its retries, the listing is incomplete anyway, so we stop
    /// retrying. If every remaining read retried through the outage, a large store would take hours
    /// to report it.
    has_given_up: Arc<AtomicBool>,
}

impl Reader {
    pub(super) fn new(services: &Arc<Services>) -> Self {
        Self { services: Arc::clone(services), has_given_up: Arc::default() }
    }

    /// Lists the selected records, and reads them.
    pub(super) fn selected(&self, selection: Selection) -> BoxStream<'static, Result<LockInfo>> {
        self.read_all(|store| select(store, selection).map_ok(|listed| listed.name).boxed())
    }

    /// Reads the records of `names`, which the caller has listed.
    pub(crate) fn named(&self, names: Vec<String>) -> BoxStream<'static, Result<LockInfo>> {
        self.read_all(|_| stream::iter(names).map(Ok).boxed())
    }

    fn read_all(
        &self,
        names: impl FnOnce(&RecordStore) -> BoxStream<'static, Result<String>> + Send + 'static,
    ) -> BoxStream<'static, Result<LockInfo>> {
        let reader = self.clone();
        let records = listing(&self.services, names, move |name| reader.clone().read_one(name));
        // Skip records that were deleted after being listed. A later listing wouldn't include them
        // either.
        records.try_filter(|info| ready(info.state != LockState::Absent)).boxed()
    }

    async fn read_one(self, name: Result<String>) -> Result<LockInfo> {
        let (name, store) = (name?, Arc::clone(&self.services.store));
        let key = key::key_of(Kind::Lock, &store.prefix, &name)?;
        let has_given_up = self.has_given_up.load(Ordering::Relaxed);
        let on_outage = if has_given_up { OnOutage::Fail } else { OnOutage::Retry };
        let result = read(store, name, key, on_outage).await;
        if result.as_ref().is_err_and(Error::is_transient) {
            self.has_given_up.store(true, Ordering::Relaxed);
        }
        result
    }
}

/// Lists the names of the selected records, without reading the records.
pub(super) fn names(
    services: &Arc<Services>,
    selection: Selection,
) -> BoxStream<'static, Result<ListedName>> {
    let to_name = |listed: Listed| ready(listed.map(ListedName::from_listed));
    listing(services, |store| select(store, selection), to_name)
}

/// Reads one record for display. A corrupt record is reported as unreadable rather than as an
/// error, so that an operator can find it in a listing.
pub(crate) async fn read(
    store: Arc<RecordStore>,
    name: String,
    key: Path,
    on_outage: OnOutage,
) -> Result<LockInfo> {
    let mut read = read_record(&store, &key, on_outage).await?;
    store.count_inspection();
    // The caller may not have write permission, so don't create an object to learn the store's
    // time. A directory store needs a temporary file even for this, so skip it for the many locks
    // that are free.
    let mut store_time = None;
    if read.record.as_deref().is_some_and(can_expire) {
        store_time = store.time().without_request(read.now, DEFAULT_REQUEST_TIMEOUT).await;
    }

    // The record alone can be misleading: it doesn't contain the waiters, and holders in a crowd
    // (more than four holders) release by deleting their tickets, without writing to it. A caller
    // without permission to list just sees the record as stored.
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
    // A holder also deletes its ticket when it switches to a lease of its own, so read the record
    // again. An entry has ended only if it's still under the deleted ticket.
    if !gone.is_empty() {
        read = read_record(&store, &key, on_outage).await?;
    }

    if let Some(corruption) = read.corruption {
        let (error, _salvaged) = *corruption;
        return Ok(LockInfo::unreadable(&name, &error));
    }
    // The lock has never been used, or its record was deleted, possibly after being listed.
    let Some(record) = read.record else { return Ok(LockInfo::absent(&name)) };

    let mut record = Arc::unwrap_or_clone(record);
    if let Some(listing) = &mut listing {
        listing.compare_with(&record);
    }
    record.holders.retain(|entry| entry.ticket_id().is_none_or(|id| !gone.contains(&id)));

    let now = store.clock.now();
    let margin = store.time().margin();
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

/// Whether the displayed state of `record` may depend on the store's time.
fn can_expire(record: &Record) -> bool {
    !record.holders.is_empty() || record.done.is_some() || record.wanted_since.is_some()
}

/// Whether `record` shows a waiter or a holder under a ticket, so that its queue is worth listing.
fn mentions_tickets(record: &Record) -> bool {
    let has_holder_under_ticket = record.holders.iter().any(|entry| entry.ticket.is_some());
    record.wanted_since.is_some() || has_holder_under_ticket
}

/// Returns the ids of the holders' tickets in `record` that no longer exist.
///
/// Each ticket that's missing from `listed` is read to confirm that it's gone. Otherwise an
/// out-of-date listing would make a held lock look free.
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
            // A caller that may only read records sees the holder as stored in the record.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(None),
            Err(error) => Err(error),
        }
    };
    let reads = stream::iter(unlisted).map(id_if_deleted).buffered(CONCURRENT_TICKET_READS);
    reads.try_filter_map(|id| ready(Ok(id))).try_collect().await
}

/// Lists the queue of the lock at `key`, treating a failed listing as empty. The caller must have
/// just read the lock's `record`.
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

/// Lists the queue of the lock at `key`, along with the time since each ticket was last renewed.
///
/// Tickets from before `from` may be omitted. `store_time` is the caller's reading of the store's
/// clock, if it has one.
///
/// # Errors
/// Fails if the listing request fails.
pub(crate) async fn tickets(
    store: &RecordStore,
    key: &Path,
    from: Option<WallTime>,
    store_time: Option<StoreTimeBounds>,
    timeout: Duration,
) -> Result<Vec<ListedTicket>> {
    let tickets = store.list_tickets(key, from, timeout).await?;
    // Most listings are empty. Return early, since a directory store would have to create a file to
    // get its time.
    if tickets.is_empty() {
        return Ok(Vec::new());
    }

    // Don't use the local clock: if it were ahead, every waiter would look expired and be skipped.
    // If the store's time is unknown, use the latest write in the listing as a lower bound.
    let known = store_time.and_then(|time| time.extrapolate_to(store.clock.now().boot));
    let now = match store.time().without_request(known, timeout).await {
        Some(time) => Some(time.at_least),
        None => tickets.iter().filter_map(|(_, written)| *written).max(),
    };

    let with_age = |(ticket, written): (Ticket, Option<WallTime>)| {
        let age = now.zip(written).map(|(now, written)| now.since(written));
        ListedTicket { ticket, age: age.map(|age| age.saturating_sub(store.time().margin())) }
    };
    Ok(tickets.into_iter().map(with_age).collect())
}

/// Spawns `task` and returns a stream of the items that it sends, buffering at most `capacity` of
/// them.
///
/// The task is cancelled when the stream is dropped. It's also cancelled when a shutdown begins, or
/// the shutdown could be stuck waiting for a stream that is never read.
pub(super) fn stream_from_task<T: Send + 'static, F: Future<Output = ()> + Send + 'static>(
    services: &Arc<Services>,
    capacity: usize,
    task: impl FnOnce(mpsc::Sender<T>) -> F,
) -> BoxStream<'static, T> {
    let (sender, mut receiver) = mpsc::channel(capacity);
    let work = task(sender.clone());

    // The stream may outlive every handle to its store. Keep `services` alive, because dropping it
    // would close the `closing` channel, which looks like a shutdown.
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

    stream::poll_fn(move |cx| receiver.poll_recv(cx)).inspect(|_| log_queue::flush()).boxed()
}

/// Spawns a task that calls `list`, and returns a stream of its output mapped through `to_item`.
fn listing<L: Send + 'static, T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
    services: &Arc<Services>,
    list: impl FnOnce(&RecordStore) -> BoxStream<'static, L> + Send + 'static,
    to_item: impl Fn(L) -> F + Send + 'static,
) -> BoxStream<'static, Result<T>> {
    let store = Arc::clone(&services.store);
    let closing = services.closing();

    // The maximum number of records that are being read or are buffered for the caller.
    let read_ahead = store.concurrent_records();
    let messages = stream_from_task(services, read_ahead, |sender| async move {
        send_all(list(&store), to_item, sender).await;
    });

    // The stream stops at `Message::End`, so this is only reached if the task never sent it.
    let incomplete = stream::once(async move {
        // If there was no shutdown, the task panicked or its runtime is gone.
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

/// Lists the store once, keeping only the records that match `selection`.
fn select(store: &RecordStore, selection: Selection) -> BoxStream<'static, Listed> {
    // A listing doesn't report the store's time. The local clock is good enough here, because this
    // comparison only filters the output.
    let earliest = selection.since.map(|since| store.clock.now().wall.minus(since));

    let records = store.list_records(&selection.prefix).try_filter(move |record| {
        // Keep a record that has no timestamp, since it may be recent.
        let is_recent = match (earliest, record.last_modified()) {
            (Some(earliest), Some(written)) => written >= earliest,
            _ => true,
        };
        ready(is_recent && (selection.has_internal_names || !is_internal_name(&record.name)))
    });
    records.boxed()
}

/// Sends the item for each listed record in order, and then [`Message::End`].
async fn send_all<L, T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
    listed: BoxStream<'static, L>,
    to_item: impl Fn(L) -> F + Send + 'static,
    sender: mpsc::Sender<Message<T>>,
) {
    // Reserve channel capacity before each read. If we waited for capacity afterwards, a slow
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
