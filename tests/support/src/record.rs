//! Reads records and tickets directly from an in-memory store, bypassing the library's client.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{FutureExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use proto::record::{Record, Ticket};

use crate::bucket::Bucket;

/// Returns the record at `key`, or `None` if the object doesn't exist.
///
/// # Panics
/// Panics if the object isn't a record.
pub fn record_in(raw: &InMemory, key: &str) -> Option<Record> {
    // An in-memory store responds immediately.
    let object = raw.get(&key.into()).now_or_never().expect("at once").ok()?;
    let bytes = object.bytes().now_or_never().expect("at once").expect("is readable");
    Some(Record::decode(&bytes).expect("is a record"))
}

/// Returns the tickets of all locks, sorted by their place in the queue.
///
/// # Panics
/// Panics if an object in a queue isn't a ticket.
pub fn tickets_in(raw: &InMemory) -> Vec<Ticket> {
    let listing = raw.list(Some(&".leaselock/queue".into())).try_collect::<Vec<_>>();
    let objects = listing.now_or_never().expect("at once").expect("lists");
    let parse = |object: &ObjectMeta| {
        let name = object.location.filename().and_then(|name| name.strip_suffix(".ticket"));
        name.and_then(Ticket::from_name).expect("is a ticket")
    };
    let mut tickets: Vec<_> = objects.iter().map(parse).collect();
    tickets.sort_by_key(Ticket::place);
    tickets
}

/// Returns a counter of the writes to `key` that are sent on `connection` from now on.
pub fn count_writes(connection: &Bucket, key: &'static str) -> Arc<AtomicU64> {
    let writes = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&writes);
    connection.on_put(move |path, _, _| {
        counter.fetch_add(u64::from(path.as_ref() == key), Ordering::Relaxed);
    });
    writes
}
