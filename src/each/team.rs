//! [`Team`]: coordinates the workers of one call, all of which can be killed by a single crash.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use crate::each::bulletin::Bulletin;
use crate::each::lister::words_for_listing;

/// A worker's link to the other workers in the same call.
///
/// Workers share items through the store, and need a team only for these things:
/// - starting at different items;
/// - not repeating each other's listings, or their reads of finished items;
/// - counting their successes and [failures](super::Each::max_failures) together;
/// - not repeating an item that already failed on their host;
/// - finding out which item crashed them all.
///
/// [`Each::start_many`](super::Each::start_many) creates a team of workers in this process.
/// Implement this trait for workers that are separate processes. A worker drops its link when it
/// ends.
#[doc(hidden)]
pub trait Team: Send + Sync {
    /// Returns the number of workers that the team started with.
    fn size(&self) -> usize;

    /// Returns this worker's number, which is less than [`size`](Self::size).
    fn number(&self) -> usize;

    /// Counts an unsuccessful attempt by this worker. `item` is an index below the [list's
    /// length](super::Items::len), and refers to the same item in all workers.
    fn count_failure(&self, item: usize);

    /// Counts this worker's success with `item`. Returns `false` if the team has already counted
    /// one.
    fn count_success(&self, item: usize) -> bool;

    /// Returns whether any worker in the team has counted a failure for `item`.
    fn has_failed(&self, item: usize) -> bool;

    /// Returns whether any worker in the team has counted a success for `item`.
    fn has_succeeded(&self, item: usize) -> bool;

    /// Notes that this worker has read `item`, and found a success from before this call.
    fn note_done_earlier(&self, item: usize);

    /// Returns whether any worker in the team has noted that `item` was done before this call.
    fn was_done_earlier(&self, item: usize) -> bool;

    /// Returns the bulletin for the team's listings, which has [`words_for_listing`] words.
    fn listing(&self) -> Bulletin<'_>;

    /// Returns the number of unsuccessful attempts across the team.
    fn failures(&self) -> usize;

    /// Called when all of this worker's remaining items must run alone. Returns whether it may
    /// proceed.
    ///
    /// It may proceed once every other worker has ended or is also waiting to run alone. The
    /// waiting workers must then keep waiting until this one has ended.
    ///
    /// This method must not block. If it returns `false`, it's called again after a pause.
    fn try_run_alone(&mut self) -> bool;
}

/// A member of a team whose workers are all in this process.
pub(super) struct Member {
    counts: Arc<Counts>,
    number: usize,
    is_working: bool,
}

struct Counts {
    size: usize,
    failures: AtomicUsize,
    /// This and the next two have one flag per item.
    has_failed: Vec<AtomicBool>,
    has_succeeded: Vec<AtomicBool>,
    was_done_earlier: Vec<AtomicBool>,
    listing: Vec<AtomicUsize>,
    /// The number of workers that haven't ended and aren't waiting to run alone.
    working: AtomicUsize,
}

impl Member {
    pub(super) fn team_of(size: usize, items: usize) -> Vec<Self> {
        let flags = || (0..items).map(|_| AtomicBool::new(false)).collect();
        let counts = Arc::new(Counts {
            size,
            failures: 0.into(),
            has_failed: flags(),
            has_succeeded: flags(),
            was_done_earlier: flags(),
            listing: (0..words_for_listing(items)).map(|_| AtomicUsize::new(0)).collect(),
            working: size.into(),
        });
        (0..size)
            .map(|number| Self { counts: Arc::clone(&counts), number, is_working: true })
            .collect()
    }

    fn stop_working(&mut self) {
        if self.is_working {
            self.is_working = false;
            self.counts.working.fetch_sub(1, SeqCst);
        }
    }
}

impl Team for Member {
    fn size(&self) -> usize {
        self.counts.size
    }

    fn number(&self) -> usize {
        self.number
    }

    fn count_failure(&self, item: usize) {
        self.counts.failures.fetch_add(1, SeqCst);
        self.counts.has_failed[item].store(true, SeqCst);
    }

    fn count_success(&self, item: usize) -> bool {
        !self.counts.has_succeeded[item].swap(true, SeqCst)
    }

    fn has_failed(&self, item: usize) -> bool {
        self.counts.has_failed[item].load(SeqCst)
    }

    fn has_succeeded(&self, item: usize) -> bool {
        self.counts.has_succeeded[item].load(SeqCst)
    }

    fn note_done_earlier(&self, item: usize) {
        self.counts.was_done_earlier[item].store(true, SeqCst);
    }

    fn was_done_earlier(&self, item: usize) -> bool {
        self.counts.was_done_earlier[item].load(SeqCst)
    }

    fn listing(&self) -> Bulletin<'_> {
        Bulletin::new(&self.counts.listing)
    }

    fn failures(&self) -> usize {
        self.counts.failures.load(SeqCst)
    }

    fn try_run_alone(&mut self) -> bool {
        self.stop_working();
        self.is_working = self.counts.working.compare_exchange(0, 1, SeqCst, SeqCst).is_ok();
        self.is_working
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.stop_working();
    }
}
