//! Reads records of a store in memory, without the library's client.

use futures::FutureExt;
use leaselock::internals::record::Record;
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;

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
