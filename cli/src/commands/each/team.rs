//! State shared by the worker processes of one `each` call. Implements the library's [`Team`] in
//! shared memory.

use std::io;
use std::num::NonZeroUsize;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use leaselock::each::{Bulletin, Team, words_for_listing};

use crate::sys::process;

/// Worker states. A worker only ever moves forward through them.
const WORKING: usize = 0;
const WANTS_TO_RUN_ALONE: usize = 1;
const ENDED: usize = 2;

/// Bit flags for an item.
const HAS_FAILED: usize = 1;
const HAS_SUCCEEDED: usize = 2;
const WAS_DONE_EARLIER: usize = 4;

#[derive(Clone, Copy)]
pub(super) struct SharedState {
    failures: &'static AtomicUsize,
    states: &'static [AtomicUsize],
    /// One set of flags per item. Only the pages that are touched use memory.
    flags: &'static [AtomicUsize],
    listing: Bulletin<'static>,
}

struct Member {
    shared: SharedState,
    worker: usize,
}

impl SharedState {
    /// Allocates the shared memory. Must be called before the workers are forked.
    pub(super) fn new(workers: usize, items: usize) -> io::Result<Self> {
        let count = NonZeroUsize::MIN.saturating_add(workers + items + words_for_listing(items));
        let numbers = process::shared_atomics(count)?;
        let (states, rest) = numbers[1..].split_at(workers);
        let (flags, listing) = rest.split_at(items);
        Ok(Self { failures: &numbers[0], states, flags, listing: Bulletin::new(listing) })
    }

    /// Returns `worker`'s handle to the team, or `None` if it's the only worker.
    pub(super) fn team_of(self, worker: usize) -> Option<Box<dyn Team>> {
        if self.states.len() > 1 { Some(Box::new(Member { shared: self, worker })) } else { None }
    }

    /// Marks `worker` as ended. The parent calls this too, because a killed worker can't.
    pub(super) fn on_ended(self, worker: usize) {
        self.states[worker].store(ENDED, SeqCst);
    }
}

impl Team for Member {
    fn size(&self) -> usize {
        self.shared.states.len()
    }

    fn number(&self) -> usize {
        self.worker
    }

    fn count_failure(&self, item: usize) {
        self.shared.failures.fetch_add(1, SeqCst);
        self.shared.flags[item].fetch_or(HAS_FAILED, SeqCst);
    }

    fn count_success(&self, item: usize) -> bool {
        let before = self.shared.flags[item].fetch_or(HAS_SUCCEEDED, SeqCst);
        before & HAS_SUCCEEDED == 0
    }

    fn has_failed(&self, item: usize) -> bool {
        self.shared.flags[item].load(SeqCst) & HAS_FAILED != 0
    }

    fn has_succeeded(&self, item: usize) -> bool {
        self.shared.flags[item].load(SeqCst) & HAS_SUCCEEDED != 0
    }

    fn note_done_earlier(&self, item: usize) {
        self.shared.flags[item].fetch_or(WAS_DONE_EARLIER, SeqCst);
    }

    fn was_done_earlier(&self, item: usize) -> bool {
        self.shared.flags[item].load(SeqCst) & WAS_DONE_EARLIER != 0
    }

    fn listing(&self) -> Bulletin<'_> {
        self.shared.listing
    }

    fn failures(&self) -> usize {
        self.shared.failures.load(SeqCst)
    }

    /// If several workers want to run alone, the lowest-numbered one goes first.
    fn try_run_alone(&mut self) -> bool {
        let (earlier, rest) = self.shared.states.split_at(self.worker);
        rest[0].store(WANTS_TO_RUN_ALONE, SeqCst);
        earlier.iter().all(|state| state.load(SeqCst) == ENDED)
            && rest.iter().all(|state| state.load(SeqCst) != WORKING)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.shared.on_ended(self.worker);
    }
}
