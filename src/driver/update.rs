//! Changes of a record that need no lease: breaks, arrivals at a latch, assignments of shards.

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::driver::events::Caller;
use crate::driver::{LockTarget, RecordHandle};
use crate::lease::options::{DEFAULT_REQUEST_TIMEOUT, DEFAULT_TTL};
use crate::machine::{Snapshot, Update};
use crate::record::Record;
use crate::runtime::clock::{ClockReading, WallTime};
use crate::types::error::{Result, ended_early};
use crate::types::holder::HolderId;

pub(super) type Decide = Box<dyn FnMut(&Snapshot, WallTime) -> Result<Option<Record>> + Send>;

/// A record after an edit.
pub(crate) struct Updated {
    pub(crate) snapshot: Snapshot,
    /// A reading before the write. `None` if the edit has changed nothing.
    pub(crate) sent: Option<ClockReading>,
}

impl Updated {
    /// The record that the edit wrote, and a reading before the write.
    pub(crate) fn written(self) -> Option<(Arc<Record>, ClockReading)> {
        self.snapshot.shared_record().cloned().zip(self.sent)
    }
}

impl Update {
    /// For a change on which no lease depends.
    pub(crate) const DEFAULT: Self = Self {
        needs_fresh_read: true,
        expect_present: false,
        request_timeout: DEFAULT_REQUEST_TIMEOUT,
        total_timeout: DEFAULT_TTL,
    };
}

impl LockTarget {
    /// As [`RecordHandle::edit`], but a damaged record is an error. Returns the record if it was written.
    pub(crate) async fn rewrite(
        &self,
        edit: Update,
        decide: impl Fn(Option<&Record>, WallTime) -> Result<Option<Record>> + Send + 'static,
    ) -> Result<Option<Record>> {
        let name = self.name.clone();
        let decide = move |known: &Snapshot, now| decide(known.readable(&name)?, now);
        let written = self.record()?.update(edit, decide).await?.written();
        Ok(written.map(|(record, _)| Arc::unwrap_or_clone(record)))
    }
}

impl RecordHandle {
    /// Writes what `decide` makes of the record, and decides again after a conflict. `None` writes nothing.
    ///
    /// # Errors
    /// Those of `decide` and of the store. A write may have landed, also one before a conflict.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the edit.
    pub(crate) async fn update(
        &self,
        edit: Update,
        decide: impl FnMut(&Snapshot, WallTime) -> Result<Option<Record>> + Send + 'static,
    ) -> Result<Updated> {
        let (send, answer) = oneshot::channel();
        self.drive(true, |locked| {
            let caller = Caller::Edit(Box::new(decide), send);
            locked.process.attached.callers.insert(locked.local.update(edit), caller);
        });
        answer.await.unwrap_or_else(|_| Err(ended_early()))
    }

    /// Reads the record, with one request.
    pub(crate) async fn read(&self, edit: Update) -> Result<Snapshot> {
        Ok(self.update(edit, |_, _| Ok(None)).await?.snapshot)
    }

    /// Writes `record` over the version that was `judged`. Returns false if there is another version.
    pub(crate) async fn replace(
        &self,
        judged: &Snapshot,
        record: Record,
        edit: Update,
    ) -> Result<bool> {
        let version = judged.version().cloned();
        let decide = move |known: &Snapshot, _| {
            Ok(known.has_version(version.as_ref()).then(|| record.clone()))
        };
        Ok(self.update(Update { needs_fresh_read: false, ..edit }, decide).await?.sent.is_some())
    }
}

/// Reads and writes of one record: through its machine, or in the futures of a `LeaseStore`.
pub(crate) trait RecordAccess: Sized {
    /// The record of a session on the same store.
    fn session_record(&self, id: HolderId) -> Result<Self>;
    /// As [`RecordHandle::read`].
    async fn load(&self) -> Result<Snapshot>;
    /// As [`RecordHandle::replace`].
    async fn save(&self, judged: &Snapshot, record: &Record) -> Result<bool>;
}

impl RecordAccess for RecordHandle {
    fn session_record(&self, id: HolderId) -> Result<Self> {
        self.client.session_record(id)
    }

    async fn load(&self) -> Result<Snapshot> {
        self.read(Update::DEFAULT).await
    }

    async fn save(&self, judged: &Snapshot, record: &Record) -> Result<bool> {
        self.replace(judged, record.clone(), Update::DEFAULT).await
    }
}
