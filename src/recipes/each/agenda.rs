//! [`Agenda`]: chooses a worker's next step. It performs no I/O.
//!
//! If every worker tried every key, the requests would grow with items × workers. So a worker goes
//! through three stages:
//!
//! 1. It *sweeps* through its queue. Neighbours in the list are probably as free as the last item
//!    was, so it walks on until it meets an item of another worker, and then jumps to a random place.
//!    After a few such collisions it lists the keys, and *skips* those that others have written. If the
//!    listing is too long, it learns the same from reads of its queue.
//! 2. A listing does not show whether the skipped items are done. If they are many, a [survey](super::survey)
//!    finds that out, with reads that all workers and later calls share. What is not done returns to the queue,
//!    and is swept in the same way. That shares out the rest, for example after a mass failure.
//! 3. It polls the items that were busy, or that it has [left to others](super::blame), until they are
//!    done, given up, or free for it. Those that must run alone come last. A worker that does not wait
//!    stops polling when it has found all of them held, one after the other.
//!
//! The stages cannot alternate for ever, because each sweep tries some items, and an item that was
//! tried is never skipped.

use std::collections::VecDeque;
use std::num::NonZeroU32;

use crate::recipes::each::items::Index;

/// Up to this many items, or a sixteenth of all, a worker reads them itself and needs no survey. A
/// first survey reads all items, so it is the cheaper way from about sixteen workers on.
pub(super) const FEW: usize = 16;

/// How many names a bucket lists with one request.
const NAMES_PER_PAGE: usize = 1000;

/// How many records of its queue a worker may read again for each collision, in place of a listing. At S3's
/// prices, they cost about as much as the one page of a listing that a collision would otherwise allow.
const READS_PER_COLLISION: usize = 16;

/// A hash of what a listing shows of one write of a record. If two writes get the same, that costs a read.
pub(super) type ListedWrite = NonZeroU32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Try to start the item with this index.
    Try(Index),
    List,
    Survey,
    /// Wait until no other worker of the team is running.
    AwaitTeam,
    End,
}

/// What a read has shown of an item, in place of a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Found {
    NoRecord,
    /// It has a record, but no valid success. For example, it is running or has failed.
    Begun(ListedWrite),
    Done,
}

/// What came of [`Step::Try`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TryOutcome {
    /// This worker runs it now.
    Claimed,
    Done,
    GivenUp,
    /// Another worker runs it.
    Held,
    /// We have lost a race for it.
    Outrun,
    /// Its next attempt is not due yet.
    NotDue,
    /// This worker leaves its next attempt to the others.
    Left,
    /// Its next attempt has to run alone.
    Postponed,
}

/// The items that are not known to be done or given up. Each is in one of the four lists, unless
/// this worker is running it.
#[derive(Debug)]
pub(super) struct Agenda {
    queue: VecDeque<Index>,
    skipped: Vec<Index>,
    busy: VecDeque<Index>,
    postponed: Vec<Index>,
    /// Whether the worker waits for items that others hold.
    waits: bool,
    /// How many polls in a row have found their item held.
    held_in_a_row: usize,

    /// For each item, what the last listing has shown. `None` if it had no record.
    listed: Vec<Option<ListedWrite>>,
    /// For each item, whether this worker has claimed it before.
    claimed: Vec<bool>,
    /// After how many more collisions to list again. `None` if the store refuses listings.
    collisions_until_listing: Option<usize>,
}

impl Agenda {
    /// An empty agenda for a list of `total` items.
    pub(super) fn new(total: usize, waits: bool) -> Self {
        Self {
            queue: VecDeque::new(),
            skipped: Vec::new(),
            busy: VecDeque::new(),
            postponed: Vec::new(),
            waits,
            held_in_a_row: 0,
            listed: vec![None; total],
            claimed: vec![false; total],
            collisions_until_listing: Some(0),
        }
    }

    /// Adds items that are not on the agenda, such as one whose run has not succeeded. The others
    /// come first, which gives a passing fault time to pass.
    pub(super) fn add(&mut self, indices: impl IntoIterator<Item = Index>) {
        self.queue.extend(indices);
        self.held_in_a_row = 0;
    }

    /// The next step. It stays the same until its outcome is reported.
    pub(super) fn next_step(&mut self) -> Step {
        if self.queue.is_empty() && !self.skipped.is_empty() {
            if self.are_many(self.skipped.len()) {
                return Step::Survey;
            }
            self.queue.extend(self.skipped.drain(..));
        }

        // Skipping only saves requests if a survey will follow.
        let may_survey = self.are_many(self.queue.len() + self.skipped.len());
        if self.collisions_until_listing == Some(0) && self.queue.len() > 2 && may_survey {
            return Step::List;
        }
        let must_poll = self.waits || self.held_in_a_row < self.busy.len();
        let to_poll = if must_poll { self.busy.front() } else { None };
        match self.queue.front().or(to_poll) {
            Some(&index) => Step::Try(index),
            None if self.postponed.is_empty() => Step::End,
            None => Step::AwaitTeam,
        }
    }

    /// Takes the outcome of [`Step::Try`]. `random` draws a number from 0 to 1.
    pub(super) fn on_tried(&mut self, outcome: TryOutcome, random: impl FnOnce() -> f64) {
        let is_still_held = self.is_waiting() && outcome == TryOutcome::Held;
        self.held_in_a_row = if is_still_held { self.held_in_a_row + 1 } else { 0 };

        let index = self.queue.pop_front().or_else(|| self.busy.pop_front());
        let index = index.expect("the item that was tried is at the front");

        match outcome {
            TryOutcome::Claimed => {
                self.claimed[index as usize] = true;
                return;
            }
            TryOutcome::Held | TryOutcome::Outrun | TryOutcome::NotDue | TryOutcome::Left => {
                self.busy.push_back(index)
            }
            TryOutcome::Postponed => self.postponed.push(index),
            TryOutcome::Done | TryOutcome::GivenUp => {}
        }
        if self.was_claimed(index) {
            return;
        }

        // Every worker has to read a given-up item in order to name it, so no listing would help.
        if outcome != TryOutcome::GivenUp
            && let Some(collisions) = &mut self.collisions_until_listing
        {
            *collisions = collisions.saturating_sub(1);
        }
        // Workers that walked on together would race for every item, and so start one after the other.
        // Unless we have met one, a short queue keeps the caller's order, since reading it costs little.
        let has_met_worker = matches!(outcome, TryOutcome::Held | TryOutcome::Outrun);
        if has_met_worker || self.queue.len() > FEW {
            let distance = random() * self.queue.len() as f64;
            self.queue.rotate_left(distance as usize);
        }
    }

    /// Takes the outcome of [`Step::AwaitTeam`].
    pub(super) fn on_alone(&mut self) {
        self.queue.extend(self.postponed.drain(..));
    }

    /// Takes the outcome of [`Step::List`]: the write of each item, and the number of all names.
    pub(super) fn on_listed(&mut self, listed: Vec<Option<ListedWrite>>, names: usize) {
        let is_taken = |&index: &Index| {
            let (now, before) = (listed[index as usize], self.listed[index as usize]);
            now.is_some() && now != before && !self.was_claimed(index)
        };
        let (taken, left): (Vec<_>, Vec<_>) = self.queue.iter().copied().partition(is_taken);
        self.skipped.extend(taken);
        self.queue = left.into();
        self.listed = listed;

        // We list again when the collisions have cost a little more than a listing does.
        self.collisions_until_listing = Some(names / NAMES_PER_PAGE + 4);
    }

    /// The items to read for [`Step::List`], if the listing is too long. Those that this worker has claimed
    /// are left out, because it has to try them to learn whether a success is its own.
    pub(super) fn unclaimed(&self) -> Vec<Index> {
        self.queue.iter().copied().filter(|&index| !self.was_claimed(index)).collect()
    }

    /// Takes the outcome of those reads, and returns how many more items are now known to be done.
    ///
    /// The items without a record keep their order, so workers that have begun in different places stay apart.
    pub(super) fn on_read(&mut self, found: &[Option<Found>]) -> usize {
        let mut done = 0;
        for index in std::mem::take(&mut self.queue) {
            match found[index as usize] {
                Some(Found::Done) => done += 1,
                Some(Found::Begun(write)) if self.listed[index as usize] != Some(write) => {
                    self.listed[index as usize] = Some(write);
                    self.skipped.push(index);
                }
                _ => self.queue.push_back(index),
            }
        }

        // Without further such reads, we would try each item that others finish from now on, one after the other.
        self.collisions_until_listing = Some(self.queue.len() / READS_PER_COLLISION + 4);
        done
    }

    /// Goes on as if the listing had shown nothing new.
    pub(super) fn on_listing_failed(&mut self) {
        self.collisions_until_listing = Some(self.listed.len() / NAMES_PER_PAGE + FEW);
    }

    /// Goes on without listings, which only costs requests.
    pub(super) fn stop_listing(&mut self) {
        self.collisions_until_listing = None;
    }

    /// The items that [`Step::Survey`] may find done.
    pub(super) fn to_survey(&self) -> Vec<Index> {
        self.skipped.iter().chain(&self.busy).copied().collect()
    }

    /// Takes the outcome of [`Step::Survey`], and returns how many more items are now known to be done.
    pub(super) fn on_surveyed(&mut self, is_done: impl Fn(Index) -> bool) -> usize {
        let before = self.skipped.len() + self.busy.len();
        self.busy.retain(|&index| !is_done(index));
        self.skipped.retain(|&index| !is_done(index));
        let done = before - self.skipped.len() - self.busy.len();
        self.skipped.sort_unstable();
        self.queue.extend(self.skipped.drain(..));

        // Without this, a listing could skip the whole queue again before any of it was tried.
        if let Some(collisions) = &mut self.collisions_until_listing {
            *collisions = (*collisions).max(1);
        }
        done
    }

    /// Whether nothing is left but to poll busy items.
    pub(super) fn is_waiting(&self) -> bool {
        self.queue.is_empty() && self.skipped.is_empty()
    }

    pub(super) fn was_claimed(&self, index: Index) -> bool {
        self.claimed[index as usize]
    }

    /// The items that the worker polls.
    pub(super) fn polled(&self) -> &VecDeque<Index> {
        &self.busy
    }

    /// Whether a poll with this `outcome` is followed by a pause. Ask before [`on_tried`](Self::on_tried).
    pub(super) fn pauses_after(&self, outcome: TryOutcome) -> bool {
        match outcome {
            TryOutcome::Outrun | TryOutcome::NotDue => true,
            TryOutcome::Held => self.waits,
            // A worker that does not wait makes no pause after a held item. If another item keeps it from
            // leaving, it has to pause there, or it would poll the two without rest.
            TryOutcome::Left => !self.waits && self.held_in_a_row > 0,
            _ => false,
        }
    }

    /// Whether to look on for an item that nobody has tried, and leave the next one to others. We stop
    /// after a few, because in a repeated call all items have been tried, and we would read each of them
    /// before we ran one.
    pub(super) fn may_find_new(&self) -> bool {
        self.queue.len() > 1 && self.busy.len() < FEW
    }

    fn are_many(&self, count: usize) -> bool {
        count > FEW.max(self.listed.len() / FEW)
    }
}
