//! [`Lookahead`]: reads items before their turn, so that a worker doesn't wait one round trip for
//! each.
//!
//! - The next item is read together with the running item's success.
//! - While one item after another turns out to need no work, the following ones are read
//!   concurrently. The *window* grows exponentially, like a file system's readahead, so few reads
//!   are wasted when such a series ends.
//!
//! Nothing is claimed or skipped here. Each read only replaces the first read of the item's own
//! `once` call, and is used for one try at most. Sending the next claim with a success would save a
//! round trip, but a worker that then stops would leave a claim on an item that it never started,
//! which counts as a crash.

use std::collections::BTreeMap;

use futures::channel::oneshot;
use futures::future::{join, join_all};
use proto::types::error::Result;

use crate::each::items::{Index, Items};
use crate::each::settings::{CONCURRENT_READS, Settings};
use crate::each::shared_reads::SharedReads;
use crate::once::{Once, Run, Seen};

pub(super) struct Lookahead {
    settings: Settings,
    items: Items,
    shared: SharedReads,
    reads: BTreeMap<Index, Seen>,
    /// The read that goes out with the running item's success.
    with_success: Option<(Index, oneshot::Receiver<Seen>)>,
    window: usize,
    last_claimed: Option<Index>,
    /// Whether another worker has been in our way. It may take any item that we've found free.
    has_met_worker: bool,
}

impl Lookahead {
    pub(super) fn new(settings: &Settings, items: &Items, shared: SharedReads) -> Self {
        Self {
            settings: settings.clone(),
            items: items.clone(),
            shared,
            reads: BTreeMap::new(),
            with_success: None,
            window: 1,
            last_claimed: None,
            has_met_worker: false,
        }
    }

    /// Returns a recent read of the item at `index`. If that takes a request, also reads
    /// `following`.
    pub(super) async fn take(&mut self, index: Index, following: Vec<Index>) -> Result<Seen> {
        if let Some((next, read)) = &mut self.with_success {
            if let Ok(seen) = read.await {
                self.reads.insert(*next, seen);
            }
            self.with_success = None;
        }
        self.reads.retain(|_, seen| seen.is_recent());
        if let Some(seen) = self.reads.remove(&index) {
            return Ok(seen);
        }

        let mut others = Vec::new();
        for other in following.into_iter().filter(|&other| !self.has_read(other)) {
            let read = self.shared.read(other, self.once(other));
            others.push(async move { (other, read.await) });
        }
        let read = self.shared.read(index, self.once(index));
        let (seen, others) = join(read, join_all(others)).await;
        for (other, read) in others {
            // After an error, the item is read again in its turn.
            if let Ok(seen) = read {
                self.reads.insert(other, seen);
            }
        }
        seen
    }

    /// Returns how many items to read when the next one hasn't been read yet.
    pub(super) fn window(&self) -> usize {
        self.window
    }

    pub(super) fn discard(&mut self, index: Index) {
        self.reads.remove(&index);
    }

    pub(super) fn has_read(&self, index: Index) -> bool {
        self.reads.contains_key(&index)
    }

    /// Called when the item at `index` needed no work, and the following ones probably need none
    /// either. The window grows by `factor` once its reads are used up.
    pub(super) fn widen(&mut self, index: Index, factor: usize) {
        // That the item we've just run needs no more work says nothing about the others.
        if self.reads.is_empty() && self.last_claimed != Some(index) {
            self.window = (self.window * factor).min(CONCURRENT_READS);
        }
    }

    /// Called when another worker is running an item, or has won a race for it.
    pub(super) fn on_worker_met(&mut self) {
        self.has_met_worker = true;
        self.reads.retain(|_, seen| seen.has_record());
    }

    /// Called when the worker has claimed the item at `index`, and will try `next` afterwards.
    pub(super) fn on_claimed(&mut self, index: Index, run: &mut Run, next: Option<Index>) {
        self.last_claimed = Some(index);
        self.window = 1;
        self.reads.retain(|_, seen| !seen.has_record() && !self.has_met_worker);
        self.with_success = match next {
            Some(next) if !self.has_read(next) => Some((next, self.once(next).read_with(run))),
            _ => None,
        };
    }

    /// Called when no success has been acknowledged for the running item. The caller may still have
    /// its run, so the read that goes with the success might never be sent.
    pub(super) fn on_no_success(&mut self) {
        self.with_success = None;
    }

    /// Called when the store has acknowledged this worker's failure with the item at `index`. That
    /// write is as good as a read.
    pub(super) fn on_failure_recorded(&mut self, index: Index) {
        if let Some(seen) = self.once(index).last_seen() {
            self.reads.insert(index, seen);
        }
    }

    /// Called before a pause, which is meant to let the records change.
    pub(super) fn reset(&mut self) {
        self.window = 1;
        self.reads.clear();
    }

    fn once(&self, index: Index) -> Once {
        self.settings.once(&self.items.key(&self.settings.prefix, index))
    }
}
