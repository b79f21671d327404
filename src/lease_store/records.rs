//! Reads and writes records directly, in the caller's future.
//!
//! This takes the place of the driver for a `LeaseStore`. There are no tasks and no timers, so each
//! request is tried once, and the caller decides about timeouts and retries.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use object_store::ObjectStore;
use object_store::path::Path;

use crate::driver::client::IDLE_RECORDS;
use crate::driver::update::RecordAccess;
use crate::lease::options::DEFAULT_REQUEST_TIMEOUT;
use crate::machine::Snapshot;
use crate::record::SessionAddress;
use crate::record::{Kind, Record, key};
use crate::runtime::clock::{BootTime, Clock, ClockReading};
use crate::runtime::mutex::Mutex;
use crate::runtime::rng::Randomness;
use crate::storage::{Read, RecordStore, RetryPolicy, WriteOutcome, open};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::Nonce;

/// The records below one prefix, and what we have seen of them.
pub(super) struct DirectRecords {
    store: Arc<RecordStore>,
    /// The last snapshot of each record. It says for how long an entry has not changed, which lets
    /// a later acquisition take over from a dead holder without the store's clock.
    snapshots: Mutex<HashMap<Path, Snapshot>>,
}

impl DirectRecords {
    pub(super) fn new(
        objects: Arc<dyn ObjectStore>,
        prefix: Path,
        now: impl Fn() -> ClockReading + Send + Sync + 'static,
        rng: Arc<dyn Randomness>,
    ) -> Self {
        let store = open::without_timers(objects, prefix, Arc::new(CallersClock { now }), rng);
        Self { store: Arc::new(store), snapshots: Mutex::default() }
    }

    pub(super) fn store(&self) -> &Arc<RecordStore> {
        &self.store
    }

    /// # Errors
    /// The name is invalid.
    pub(super) fn record(&self, kind: Kind, name: &str) -> Result<DirectRecord<'_>> {
        Ok(DirectRecord { records: self, key: key::key_of(kind, &self.store.prefix, name)? })
    }

    /// Adds a read of `key` to what earlier ones have shown.
    fn remember(&self, key: &Path, read: Read) -> Snapshot {
        let mut snapshots = self.snapshots.lock();
        let snapshot = snapshots.remove(key).unwrap_or_default().after_read(read);

        // A program that uses ever new names must not grow for ever. Forgetting a snapshot only
        // restarts the wait for a dead holder.
        if snapshots.len() >= IDLE_RECORDS {
            snapshots.clear();
        }
        snapshots.insert(key.clone(), snapshot.clone());
        snapshot
    }
}

/// One record.
pub(super) struct DirectRecord<'a> {
    records: &'a DirectRecords,
    key: Path,
}

/// The known outcome of a compare-and-swap.
pub(super) enum Swap {
    Applied,
    /// The store has this other version. The write had to read it to find out whether it was
    /// applied, so the next attempt needs no read.
    Conflict(Box<Snapshot>),
}

impl DirectRecord<'_> {
    pub(super) fn key(&self) -> &Path {
        &self.key
    }

    /// Writes `record` over the version in `expected`, with one attempt.
    ///
    /// # Errors
    /// [`Unconfirmed`](ErrorKind::Unconfirmed): the write may have been applied, or may still be.
    /// After any other error, it never will.
    pub(super) async fn compare_and_swap(
        &self,
        expected: &Snapshot,
        record: &Record,
    ) -> Result<Swap> {
        let Self { records, key } = self;
        let store = &records.store;
        let policy = RetryPolicy {
            request: DEFAULT_REQUEST_TIMEOUT,
            until: store.clock.now().boot,
            attempts: 1,
            throttling_patience: Duration::ZERO,
        };

        // A new nonce gives the body a new ETag, and lets the write recognise itself (hazards H1,
        // H3).
        let mut record = record.clone();
        record.nonce = Nonce::from_random(store.rng.bits());

        match store.compare_and_swap(key, expected.version(), &record, policy).await {
            WriteOutcome::Applied(_) => Ok(Swap::Applied),
            WriteOutcome::Conflict(read) => {
                Ok(Swap::Conflict(Box::new(records.remember(key, *read))))
            }
            WriteOutcome::Failed(error) => Err(error),
            WriteOutcome::Unknown(error) => {
                let message = format!("the store did not confirm a write of {key}: call again");
                Err(Error::new(ErrorKind::Unconfirmed, message).caused_by(error))
            }
        }
    }
}

impl RecordAccess for DirectRecord<'_> {
    fn session_record(&self, session: &SessionAddress) -> Self {
        let key = key::session_key(&self.records.store.prefix, &self.key, session);
        Self { records: self.records, key }
    }

    async fn load(&self) -> Result<Snapshot> {
        let read = self.records.store.read(&self.key, None, false, DEFAULT_REQUEST_TIMEOUT).await?;
        Ok(self.records.remember(&self.key, read))
    }

    async fn save(&self, expected: &Snapshot, record: &Record) -> Result<bool> {
        Ok(matches!(self.compare_and_swap(expected, record).await?, Swap::Applied))
    }

    /// We have no clock that can sleep, so it is for the caller to try again.
    async fn back_off(&self, _failures: u32) -> bool {
        false
    }
}

/// The caller's clock. It cannot sleep, because we have no runtime. The timeouts inside the library
/// therefore never fire.
struct CallersClock<F> {
    now: F,
}

impl<F> fmt::Debug for CallersClock<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CallersClock")
    }
}

impl<F: Fn() -> ClockReading + Send + Sync + 'static> Clock for CallersClock<F> {
    fn now(&self) -> ClockReading {
        (self.now)()
    }

    fn sleep_until(&self, _: BootTime) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }
}
