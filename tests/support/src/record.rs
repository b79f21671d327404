//! Reads records and tickets of a store in memory, without the library's client.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{FutureExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use proto::record::{Record, Ticket};

use crate::bucket::Bucket;

/// The record at `key`. `None` when there is no object.
///
/// # Panics
/// When the object is not a record.
pub fn record_in(raw: &InMemory, key: &str) -> Option<Record> {
    // A store in memory responds at once.
    let object = raw.get(&key.into()).now_or_never().expect("at once").ok()?;
    let bytes = object.bytes().now_or_never().expect("at once").expect("is readable");
    Some(Record::decode(&bytes).expect("is a record"))
}

/// The tickets of all locks, in the order of their places.
///
/// # Panics
/// When an object in a queue is not a ticket.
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

/// Counts the later writes of the object at `key` that are sent on this `connection`.
pub fn count_writes(connection: &Bucket, key: &'static str) -> Arc<AtomicU64> {
    let writes = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&writes);
    connection.on_put(move |path, _, _| {
        counter.fetch_add(u64::from(path.as_ref() == key), Ordering::Relaxed);
    });
    writes
}
