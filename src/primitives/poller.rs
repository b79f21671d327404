//! Follows a record with conditional reads. No write is based on them.

use std::sync::Arc;
use std::time::Duration;

use object_store::path::Path;

use crate::machine::{Wait, unreadable};
use crate::record::{Kind, Record, key};
use crate::runtime::clock::BootTime;
use crate::storage::{Content, Polled, Read, RecordStore};
use crate::types::error::{Error, ErrorKind, Result};

pub(super) struct Poller {
    pub(super) store: Arc<RecordStore>,
    pub(super) name: String,
    key: Path,
    pub(super) last: Option<Read>,
}

impl Poller {
    /// # Errors
    /// The name is invalid.
    pub(super) fn new(store: &Arc<RecordStore>, kind: Kind, name: &str) -> Result<Self> {
        let key = key::key_of(kind, store.prefix(), name)?;
        Ok(Self { store: Arc::clone(store), name: name.to_owned(), key, last: None })
    }

    /// Reads the record within `limit`, unless it is unchanged. `None` if there is none.
    ///
    /// # Errors
    /// The store has failed, or the record is damaged.
    pub(super) async fn poll(&mut self, limit: Duration) -> Result<Option<&Record>> {
        if let Some(Read { content: Content::Record { version, .. }, now, .. }) = &mut self.last {
            match self.store.poll(&self.key, version, limit).await? {
                Polled::Unchanged { now: later } => *now = later,
                Polled::Changed(read) => self.last = Some(*read),
            }
        } else {
            self.last = Some(self.store.read(&self.key, limit).await?);
        }
        match self.last.as_ref().map(|read| &read.content) {
            None | Some(Content::Absent) => Ok(None),
            Some(Content::Record { record, .. }) => Ok(Some(record)),
            Some(Content::Unreadable { error, .. }) => Err(unreadable(&self.name, error.clone())),
        }
    }
}

/// Since when the store has not answered.
#[derive(Default)]
pub(crate) struct StoreOutage(Option<BootTime>);

impl StoreOutage {
    /// An unlimited wait reports an outage after this time.
    const LONGEST: Duration = Duration::from_secs(30);

    /// Notes a failure. Returns whether it is worth another attempt.
    pub(crate) fn allows_retry(&mut self, error: &Error, now: BootTime, wait: Wait) -> bool {
        error.kind() == ErrorKind::Unavailable
            && match wait {
                Wait::Forever => now.since(*self.0.get_or_insert(now)) < Self::LONGEST,
                limited => !limited.is_over(now),
            }
    }

    pub(crate) fn end(&mut self) {
        self.0 = None;
    }
}
