//! [`BatchRecord`]: the one record that a batch has of its own, `PREFIX/=batch`.
//!
//! The record is a `once` key. Its result is the [`Plan`], which the batch's first call records and
//! which never changes. The plan never expires either, because it is how `show`, `history` and
//! `status` tell a batch from other keys with a common prefix.
//!
//! Its payload has the [`Notes`], which a worker changes under a plain hold of the key.

use leaselock::inspect::LockInfo;
use leaselock::once::{Once, Start};
use leaselock::{ErrorKind, Lock, LockGuard, LockOptions, Payload, Result};
use serde::{Deserialize, Serialize};

use crate::recipes::each::items::Items;
use crate::recipes::each::names::batch_key;
use crate::recipes::each::settings::Settings;
use crate::recipes::readable::inspect_readable;

/// What the first call of a batch has recorded about it. It never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct Plan {
    /// The number of different items in the list of that call. Later lists may have others.
    pub first_list_length: usize,
}

pub(super) struct BatchRecord {
    settings: Settings,
    once: Once,
    lock: Lock,
}

/// What workers leave for each other. It only saves requests and time, so it may be lost.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Notes {
    /// The id of a list whose end a call has reached with items left to [repair](super::blame).
    pub(super) list_to_repair: Option<String>,
    /// What [surveys](super::survey) have read, newest first, and [encoded](super::summary).
    #[serde(default)]
    pub(super) summaries: String,
}

impl Plan {
    /// The plan in `info`, the record of a batch. `None` if the batch has not begun.
    pub(in crate::recipes) fn of(info: &LockInfo) -> Result<Option<Self>> {
        let Some(done) = &info.done else { return Ok(None) };
        done.require_result(&info.name)?.deserialize().map(Some)
    }
}

impl BatchRecord {
    pub(super) fn new(settings: &Settings) -> Self {
        // The caller's times are about the work of an item. A holder that dies here blocks all workers.
        let mut options = settings.options.clone().local_handoff(false);
        options.ttl = options.ttl.map(|ttl| ttl.min(LockOptions::DEFAULT_TTL));
        options.max_hold = None;
        options.renew_every = None;

        let key = batch_key(&settings.prefix);
        let forever = Settings { retention: None, ..settings.clone() };
        Self {
            once: forever.once(&key).options(options.clone()),
            lock: settings.store.lock(key).options(options),
            settings: settings.clone(),
        }
    }

    pub(super) async fn read(&self) -> Result<LockInfo> {
        inspect_readable(&self.lock).await
    }

    /// Begins the batch with a plan for `items`, unless it has begun.
    pub(super) async fn join(&self, items: &Items) -> Result<()> {
        match self.once.start().await? {
            Start::Run(run) => run.finish(&Plan { first_list_length: items.len() }).await,
            Start::Done(_) => Ok(()),
        }
    }

    /// Takes the record for a change of its payload. `None` if another worker has it.
    pub(super) async fn try_hold(&self) -> Result<Option<LockGuard>> {
        match self.lock.try_acquire().await {
            Ok(guard) => Ok(Some(guard)),
            Err(error) if error.kind() == ErrorKind::Busy => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The record as this process has seen it last, which is how it stays while we hold it.
    pub(super) fn last_seen(&self) -> LockInfo {
        self.settings.store.last_seen(self.lock.name()).unwrap_or_default()
    }

    /// Writes [`Notes::list_to_repair`], unless another worker has the record.
    pub(super) async fn set_list_to_repair(&self, list_to_repair: Option<String>) -> Result<()> {
        let Some(guard) = self.try_hold().await? else { return Ok(()) };
        let notes = Notes { list_to_repair, ..Notes::of(&self.last_seen()) };
        guard.set_payload(Payload::from_serialize(&notes)?).await?;
        // If the release fails, the lease expires, and the notes can be read meanwhile.
        let _ = guard.release().await;
        Ok(())
    }
}

impl Notes {
    pub(super) fn of(info: &LockInfo) -> Self {
        let stored = info.payload.as_ref().and_then(|payload| payload.deserialize().ok());
        stored.unwrap_or_default()
    }
}
