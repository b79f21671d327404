//! Takes the place of `wakeup.rs` on Windows, which has no wake-up pipes. Waiters find a release by
//! their ordinary polls, as they do when the holder is on another host.

use object_store::path::Path;

use crate::record::Record;
use crate::runtime::clock::Clock;
use crate::storage::RecordStore;

/// A subscription that never gets a listener.
#[derive(Default)]
pub(super) struct Subscription;

impl Subscription {
    pub(super) fn has_begun(&self) -> bool {
        false
    }

    pub(super) fn begin(&mut self, _store: &RecordStore, _key: &Path) -> Option<Listener> {
        None
    }

    pub(super) fn end(&mut self) {}
}

pub(super) struct Listener;

impl Listener {
    pub(super) async fn run(self, _clock: &dyn Clock, _poll_now: impl Fn()) {}
}

pub(super) struct WakePipes;

impl WakePipes {
    pub(super) fn for_record(_store: &RecordStore, _key: &Path) -> Option<Self> {
        None
    }

    pub(super) fn notify_waiters(&self, _before: &Record, _after: &Record) {}

    pub(super) fn notify_all(&self) {}
}
