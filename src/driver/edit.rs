//! Changes of a record that need no lease: breaks, arrivals at a latch, assignments of shards.

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::driver::notices::Caller;
use crate::driver::{AcquireRequest, RecordHandle};
use crate::lease::options::{DEFAULT_TTL, UNHURRIED};
use crate::machine::{Edit, Known};
use crate::record::Record;
use crate::runtime::clock::{ClockReading, WallTime};
use crate::types::error::{Result, ended_early};
use crate::types::holder::HolderId;

pub(super) type Decide = Box<dyn FnMut(&Known, WallTime) -> Result<Option<Record>> + Send>;

/// A record after an edit.
pub(crate) struct Edited {
    pub(crate) known: Known,
    /// A reading before the write. `None` if the edit has changed nothing.
    pub(crate) sent: Option<ClockReading>,
}

impl Edited {
    /// The record that the edit wrote, and a reading before the write.
    pub(crate) fn written(self) -> Option<(Arc<Record>, ClockReading)> {
        self.known.record.zip(self.sent)
    }
}

impl Edit {
    /// For a change on which no lease depends.
    pub(crate) const UNHURRIED: Self =
        Self { reads_first: true, existed: false, request: UNHURRIED, total: DEFAULT_TTL };
}

impl AcquireRequest {
    /// As [`RecordHandle::edit`], but a damaged record is an error. Returns the record if it was written.
    pub(crate) async fn rewrite(
        &self,
        edit: Edit,
        decide: impl Fn(Option<&Record>, WallTime) -> Result<Option<Record>> + Send + 'static,
    ) -> Result<Option<Record>> {
        let name = self.name.clone();
        let decide = move |known: &Known, now| decide(known.readable(&name)?, now);
        let written = self.record()?.edit(edit, decide).await?.written();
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
    pub(crate) async fn edit(
        &self,
        edit: Edit,
        decide: impl FnMut(&Known, WallTime) -> Result<Option<Record>> + Send + 'static,
    ) -> Result<Edited> {
        let (send, answer) = oneshot::channel();
        self.update(true, |locked| {
            let caller = Caller::Edit(Box::new(decide), send);
            locked.process.attached.callers.insert(locked.local.edit(edit), caller);
        });
        answer.await.unwrap_or_else(|_| Err(ended_early()))
    }

    /// Reads the record, with one request.
    pub(crate) async fn read(&self, edit: Edit) -> Result<Known> {
        Ok(self.edit(edit, |_, _| Ok(None)).await?.known)
    }

    /// Writes `record` over the version that was `judged`. Returns false if there is another version.
    pub(crate) async fn replace(&self, judged: &Known, record: Record, edit: Edit) -> Result<bool> {
        let version = judged.version.clone();
        let decide =
            move |known: &Known, _| Ok(known.has_version(version.as_ref()).then(|| record.clone()));
        Ok(self.edit(Edit { reads_first: false, ..edit }, decide).await?.sent.is_some())
    }
}

/// Reads and writes of one record: through its machine, or in the futures of a `LeaseStore`.
pub(crate) trait RecordAccess: Sized {
    /// The record of a session on the same store.
    fn of_session(&self, id: HolderId) -> Result<Self>;
    /// As [`RecordHandle::read`].
    async fn load(&self) -> Result<Known>;
    /// As [`RecordHandle::replace`].
    async fn save(&self, judged: &Known, record: &Record) -> Result<bool>;
}

impl RecordAccess for RecordHandle {
    fn of_session(&self, id: HolderId) -> Result<Self> {
        self.client.session_record(id)
    }

    async fn load(&self) -> Result<Known> {
        self.read(Edit::UNHURRIED).await
    }

    async fn save(&self, judged: &Known, record: &Record) -> Result<bool> {
        self.replace(judged, record.clone(), Edit::UNHURRIED).await
    }
}
