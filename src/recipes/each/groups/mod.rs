//! [`Groups`]: a worker that claims some hundreds of items with one lease.
//!
//! A digest assigns each item to a group. A group is a plain lock, whose payload is a *checkpoint* with
//! the digests of its finished items. A worker takes a free group, runs what is missing, and saves the
//! checkpoint every few seconds. It needs no listing, because it can afford to read every group.
//!
//! **Failures.** An item whose attempt goes wrong *moves* to a key of its own, so that attempts, reports
//! and `forget` work as they do without groups. Workers turn to those keys when all groups are finished.
//!
//! **Crashes.** Nobody knows which item a dead holder was running. So the next one is *careful* until it
//! has got past the lost stretch: it saves the name of each item before it runs it. If it dies too, that
//! item moves.
//!
//! **Pruning.** `prune` may be told to delete payloads, but it never deletes a result before the end of
//! its retention. So a group is first finished as a key of `once`, with no other purpose than that.

mod layout;
mod turn;

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

use futures::future::try_join_all;
use leaselock::clock::{BootTime, WallTime};
use leaselock::inspect::{LockInfo, LockState};
use leaselock::once::Start;
use leaselock::{Error, ErrorKind, Lock, LockGuard, Result};

use crate::recipes::each::blame::{Blame, Others, PATIENCE};
use crate::recipes::each::end::check_date;
pub(super) use crate::recipes::each::groups::layout::{Checkpoint, Layout, group_count};
use crate::recipes::each::groups::turn::Turn;
use crate::recipes::each::items::{Index, Items};
use crate::recipes::each::run::{Ending, GroupRun, deadlock};
use crate::recipes::each::settings::{CONCURRENT_READS, Settings};
use crate::recipes::readable::inspect_readable;

/// A worker needs some requests to get from one group to the next. For this long, others may thus be at
/// work although no group is held.
const BETWEEN_TURNS: Duration = Duration::from_secs(1);

pub(super) struct Groups {
    settings: Settings,
    items: Items,
    layout: Layout,
    /// The end of the batch, by the store's clock.
    ends_at: Option<WallTime>,

    /// The unfinished groups that may be free.
    queue: VecDeque<usize>,
    /// Those that we have found held.
    busy: VecDeque<usize>,
    /// How many polls in a row have found one of them still held.
    held_in_a_row: usize,
    /// How many groups of the queue the next look reads. It grows while they are all of no use.
    width: usize,
    turn: Option<Turn>,
    /// The group that we have acquired, until it has passed [`check_date`].
    unchecked: Option<usize>,

    /// How many free groups in a row a doubtful worker has left to the others.
    spared: usize,
    /// When it last found a group held by another.
    found_held_at: Option<BootTime>,
    /// Until when it takes groups all the same, because it has found no other worker. This needs less
    /// patience than [`Blame`] has, since a first attempt gives no item up.
    deserted_until: Option<BootTime>,
    /// Whether the turn ends as soon as the worker is doubtful.
    yields_turn: bool,

    /// For each group that we have read, how many of our items are done.
    done_in: HashMap<usize, usize>,
    done: usize,
    ran_here: usize,
    /// For each group that we have read, our items that were still to run in it.
    open_in: HashMap<usize, Vec<Index>>,
    /// Our items that have moved to keys of their own.
    moved: HashSet<Index>,
    /// Those of them that no [`Step::End`] has had yet.
    newly_moved: Vec<Index>,
}

/// What has come of [`Groups::step`].
pub(super) enum Step {
    Run(Index, GroupRun),
    /// Take the next step at once.
    Again,
    /// Take it after a pause, because others have the groups.
    Wait,
    /// All groups are finished, or held by others for whom we do not wait. These items have moved to keys.
    End(Vec<Index>),
}

impl Groups {
    pub(super) fn new(
        settings: Settings,
        items: &Items,
        layout: Layout,
        ends_at: Option<WallTime>,
    ) -> Self {
        // Each worker has an order of its own, or all would race for the same group.
        let mut queue: Vec<_> = layout.groups().collect();
        queue.sort_by_cached_key(|_| settings.store.random().to_bits());
        Self {
            settings,
            items: items.clone(),
            layout,
            ends_at,
            queue: queue.into(),
            busy: VecDeque::new(),
            held_in_a_row: 0,
            width: 1,
            turn: None,
            unchecked: None,
            spared: 0,
            found_held_at: None,
            deserted_until: None,
            yields_turn: true,
            done_in: HashMap::new(),
            done: 0,
            ran_here: 0,
            open_in: HashMap::new(),
            moved: HashSet::new(),
            newly_moved: Vec::new(),
        }
    }

    /// The items whose success we have seen in the store.
    pub(super) fn done(&self) -> usize {
        self.done
    }

    /// How many of those we have run.
    pub(super) fn ran_here(&self) -> usize {
        self.ran_here
    }

    pub(super) fn has_moved(&self, index: Index) -> bool {
        self.moved.contains(&index)
    }

    /// Our unfinished items in the groups that others hold.
    pub(super) fn held_items(&self) -> impl Iterator<Item = Index> {
        self.busy.iter().flat_map(|group| &self.open_in[group]).copied()
    }

    /// Takes in how the caller's item has ended, if it has, and returns that.
    pub(super) fn settle(&mut self) -> Option<(Index, Ending)> {
        self.turn.as_mut()?.settle(self.settings.now())
    }

    /// Goes on with our group, or looks for one. `waited` is for how long we have found none.
    ///
    /// It is cancel safe, since each change of the state follows its request without another `await`.
    pub(super) async fn step(&mut self, blame: &mut Blame, waited: Duration) -> Result<Step> {
        if let (Some(group), Some(end)) = (self.unchecked, self.ends_at) {
            let checked = check_date(&self.settings, &self.layout.key(group), end).await;
            if checked.as_ref().is_err_and(|error| error.kind() == ErrorKind::InvalidOptions) {
                self.end_turn().await?;
            }
            checked?;
            self.unchecked = None;
            return Ok(Step::Again);
        }

        let may_leave = !self.settings.waits && self.held_in_a_row >= self.busy.len();
        if self.turn.is_some() {
            self.held_in_a_row = 0;
            self.go_on(blame).await
        } else if self.queue.is_empty() && (self.busy.is_empty() || may_leave) {
            self.held_in_a_row = 0;
            Ok(Step::End(std::mem::take(&mut self.newly_moved)))
        } else {
            self.search(blame, waited).await
        }
    }

    /// Saves and releases our group, if we have one.
    pub(super) async fn end_turn(&mut self) -> Result<()> {
        let Some(turn) = &mut self.turn else { return Ok(()) };
        let output = turn.book_failure(&self.settings).await?;
        if turn.prepare_end(self.settings.now()) {
            self.save().await?;
        }

        // The save may have found the lease lost.
        if let Some(turn) = self.turn.take() {
            if !self.note(turn.group, turn.checkpoint()) {
                self.queue.push_back(turn.group);
            }
            turn.release().await;
        }
        if let Some(output) = output {
            output.keep().await;
        }
        Ok(())
    }

    async fn go_on(&mut self, blame: &Blame) -> Result<Step> {
        let turn = self.turn.as_mut().expect("we have a group");
        if turn.is_running() {
            let message = "a worker in groups has to end its item before it asks for the next";
            return Err(Error::new(ErrorKind::InvalidOptions, message)
                .with_hint("start several workers to run several items at a time"));
        }
        if turn.has_unbooked_failure() {
            if let Some(output) = turn.book_failure(&self.settings).await? {
                output.keep().await;
            }
            // That may have taken long, so the batch has to see whether another item may still start.
            return Ok(Step::Again);
        }

        let now = self.settings.now();
        // A broken worker would move each item to a key, which costs what the groups are to save.
        if !turn.has_open_items() || (self.yields_turn && blame.must_spare(now)) {
            self.end_turn().await?;
        } else if turn.prepare_next(now) {
            self.save().await?;
        } else {
            let (index, run) = turn.begin_next(now);
            return Ok(Step::Run(index, run));
        }
        Ok(Step::Again)
    }

    /// Saves the checkpoint of our group. If its lease is lost, the turn ends without that.
    async fn save(&mut self) -> Result<()> {
        let turn = self.turn.as_mut().expect("we have a group");
        match turn.save().await {
            Ok(successes) => {
                self.ran_here += successes;
                self.done += successes;
                *self.done_in.entry(turn.group).or_default() += successes;
            }
            Err(error) if error.kind() == ErrorKind::Lost => {
                let message = "the lease of a group was lost, so its latest items will run again";
                tracing::warn!(group = self.layout.key(turn.group), %error, "{message}");
                self.queue.push_back(turn.group);
                self.turn = None;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Reads some groups, and takes one if it can.
    async fn search(&mut self, blame: &mut Blame, waited: Duration) -> Result<Step> {
        let now = self.settings.now();
        let is_deserted = self.deserted_until.is_some_and(|until| now < until);
        let may_take = is_deserted || !blame.must_spare(now);
        // A doubtful worker only needs to know that somebody else is at work.
        let is_polling = self.queue.is_empty() || (!may_take && !self.busy.is_empty());
        let is_leaving = !self.settings.waits && self.queue.is_empty();

        let mut free = Vec::new();
        let mut overdue = None;
        let mut has_found_held = false;
        for (group, info) in self.look(is_polling).await? {
            if info.state != LockState::Held {
                free.push((group, info));
                continue;
            }
            if self.settings.store.is_held_by_caller(&info) {
                self.queue.push_back(group);
                return Err(deadlock(&info.name));
            }
            blame.on_others_acting(Others::Working, now);
            has_found_held = true;
            self.found_held_at = Some(now);
            self.busy.push_back(group);
            // If the store does not tell its time, only attempts to acquire show that a holder is dead.
            let is_try_due = is_leaving || info.holders.iter().all(|holder| waited >= holder.ttl);
            if is_polling && is_try_due {
                overdue = Some((group, info));
            }
        }
        // The group that we were waiting for is neither free nor held any more, so it is finished.
        if is_polling && free.is_empty() && !has_found_held {
            blame.on_others_acting(Others::Succeeding, now);
        }

        if may_take {
            for (group, _) in free.iter().rev() {
                self.queue.push_front(*group);
            }
            if let Some((group, info)) = free.into_iter().next().or(overdue) {
                self.width = 1;
                self.yields_turn = !is_deserted;
                self.take(group, &info).await?;
            }
        } else {
            self.queue.extend(free.iter().map(|(group, _)| group));
            self.spared = if self.busy.is_empty() { self.spared + free.len() } else { 0 };
            if self.spared >= self.queue.len() && self.busy.is_empty() {
                self.spared = 0;
                if self.found_held_at.is_some_and(|time| now.since(time) < BETWEEN_TURNS) {
                    return Ok(Step::Wait);
                }
                self.deserted_until = Some(now.plus(PATIENCE));
            }
        }
        self.held_in_a_row = if is_leaving && has_found_held { self.held_in_a_row + 1 } else { 0 };
        let must_wait = is_polling && has_found_held && !is_leaving && self.turn.is_none();
        Ok(if must_wait { Step::Wait } else { Step::Again })
    }

    /// Reads the first busy group, or else the first ones of the queue. It takes them off their list,
    /// and returns those that are unfinished.
    async fn look(&mut self, at_busy: bool) -> Result<Vec<(usize, LockInfo)>> {
        let (list, width) = if at_busy { (&self.busy, 1) } else { (&self.queue, self.width) };
        let reads = list.iter().take(width).map(|&group| {
            let (lock, layout) = (self.lock(group), &self.layout);
            async move {
                let info = inspect_readable(&lock).await?;
                Ok::<_, Error>((group, layout.checkpoint(group, &info)?, info))
            }
        });
        let records = try_join_all(reads).await?;

        if at_busy {
            self.busy.pop_front();
        } else {
            self.queue.drain(..records.len());
            self.width = (2 * width).min(CONCURRENT_READS);
        }
        let mut unfinished = Vec::new();
        for (group, checkpoint, info) in records {
            if !self.note(group, &checkpoint) {
                unfinished.push((group, info));
            }
        }
        Ok(unfinished)
    }

    /// Begins a turn with `group`, unless another worker has it. `info` is its record.
    async fn take(&mut self, group: usize, info: &LockInfo) -> Result<()> {
        let guard = match self.try_acquire(group, info).await {
            Ok(guard) => Some(guard),
            // `Lost` says that our run of its key has taken too long.
            Err(error) if matches!(error.kind(), ErrorKind::Busy | ErrorKind::Lost) => None,
            Err(error) => return Err(error),
        };

        if let Some(guard) = guard {
            // Another worker may have had a turn between our read and our acquisition.
            let Some(info) = self.settings.store.last_seen(guard.name()) else { return Ok(()) };
            let checkpoint = self.layout.checkpoint(group, &info)?;
            self.count_done(group, &checkpoint);
            let Self { settings, items, layout, .. } = self;
            self.turn = Some(Turn::new(settings, items, layout, group, guard, checkpoint));
            self.unchecked = Some(group);
        }
        self.queue.retain(|&other| other != group);
        self.busy.retain(|&other| other != group);
        if self.turn.is_none() {
            self.busy.push_back(group);
        }
        Ok(())
    }

    async fn try_acquire(&self, group: usize, info: &LockInfo) -> Result<LockGuard> {
        // Only a result keeps `prune` from deleting the checkpoint.
        if info.done.is_none()
            && let Start::Run(run) = self.settings.once(&info.name).try_start().await?
        {
            run.finish(&()).await?;
        }
        self.lock(group).try_acquire().await
    }

    /// Counts the progress in a `checkpoint` that the store has, and returns whether `group` is finished.
    fn note(&mut self, group: usize, checkpoint: &Checkpoint) -> bool {
        self.count_done(group, checkpoint);
        for index in self.layout.members_among(group, &checkpoint.moved) {
            if self.moved.insert(index) {
                self.newly_moved.push(index);
            }
        }
        self.open_in.insert(group, self.layout.open_members(group, checkpoint).collect());
        self.open_in[&group].is_empty()
    }

    fn count_done(&mut self, group: usize, checkpoint: &Checkpoint) {
        let done = self.layout.members_among(group, &checkpoint.done).count();
        self.done -= self.done_in.insert(group, done).unwrap_or(0);
        self.done += done;
    }

    fn lock(&self, group: usize) -> Lock {
        let options = self.settings.options.clone().local_handoff(false);
        self.settings.store.lock(self.layout.key(group)).options(options)
    }
}

impl Drop for Groups {
    fn drop(&mut self) {
        if let Some(turn) = &mut self.turn {
            turn.save_in_background(self.settings.now());
        }
    }
}
