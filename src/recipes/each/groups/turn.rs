//! [`Turn`]: the time for which one worker holds a group.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use leaselock::clock::BootTime;
use leaselock::once::Start;
use leaselock::{ErrorKind, FencingToken, LockGuard, LockOptions, Result};

use crate::recipes::each::groups::layout::{Checkpoint, Layout};
use crate::recipes::each::items::{Index, Items};
use crate::recipes::each::run::{Ending, GroupRun, SharedEnding};
use crate::recipes::each::settings::Settings;
use crate::recipes::output::Output;

pub(super) struct Turn {
    pub(super) group: usize,
    guard: Arc<LockGuard>,
    items: Items,
    /// What the next save writes.
    checkpoint: Checkpoint,
    /// The items that have not begun.
    open: VecDeque<Index>,
    running: Option<Running>,
    /// An item whose attempt has gone wrong, until its key says so.
    unbooked: Option<Unbooked>,

    /// When the checkpoint has to be saved. `None` if the store has it.
    save_at: Option<BootTime>,
    /// The successes since the last save.
    unsaved: usize,
    save_interval: Duration,
    /// For how much more working time we name each item in the store before it runs.
    careful_for: Duration,
}

struct Running {
    index: Index,
    ending: SharedEnding,
    since: BootTime,
}

#[derive(Clone)]
struct Unbooked {
    index: Index,
    ending: Ending,
    output: Option<String>,
}

/// The text of a failure that has been written to the key of its item.
pub(super) struct UnkeptOutput {
    output: Output,
    token: FencingToken,
    text: String,
}

impl UnkeptOutput {
    pub(super) async fn keep(self) {
        self.output.keep_or_warn(self.token, &self.text).await;
    }
}

impl Turn {
    /// `checkpoint` is what the record had when we acquired `guard`.
    pub(super) fn new(
        settings: &Settings,
        items: &Items,
        layout: &Layout,
        group: usize,
        guard: LockGuard,
        mut checkpoint: Checkpoint,
    ) -> Self {
        // A save is a renewal too. It comes before the library would renew, and so replaces that write.
        let ttl = settings.options.ttl.unwrap_or(LockOptions::DEFAULT_TTL);
        let save_interval = ttl.min(LockOptions::DEFAULT_TTL) / 4;

        // The last holder has died within one interval after its last save, perhaps of an item.
        let has_crashed = guard.previous().is_some_and(|hold| hold.ended.may_be_half_done());
        let careful_for = if has_crashed { save_interval } else { Duration::ZERO };

        // If it was careful already, we know the item. From now on its key counts its crashes.
        let mut open: VecDeque<_> = layout.open_members(group, &checkpoint).collect();
        let current = checkpoint.current.take();
        let suspect = open.iter().position(|&index| Some(items.digest(index)) == current);
        let suspect = suspect.and_then(|position| open.remove(position));
        let crash = Ending::Interrupted("its worker has died".to_owned());

        Self {
            group,
            guard: Arc::new(guard),
            items: items.clone(),
            checkpoint,
            open,
            running: None,
            unbooked: suspect.map(|index| Unbooked { index, ending: crash, output: None }),
            save_at: None,
            unsaved: 0,
            save_interval,
            careful_for,
        }
    }

    pub(super) fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    pub(super) fn has_open_items(&self) -> bool {
        !self.open.is_empty()
    }

    pub(super) fn has_unbooked_failure(&self) -> bool {
        self.unbooked.is_some()
    }

    /// Whether the caller still has the run of an item.
    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Takes in how the caller's item has ended, if it has, and returns that.
    pub(super) fn settle(&mut self, now: BootTime) -> Option<(Index, Ending)> {
        let ending = self.running.as_ref()?.ending.get()?;
        let Running { index, since, ending: shared } = self.running.take()?;
        self.careful_for = self.careful_for.saturating_sub(now.since(since));

        match ending {
            Ending::Succeeded => {
                self.checkpoint.done.insert(self.items.digest(index));
                self.unsaved += 1;
                self.save_within_interval(since);
            }
            Ending::Unused => self.open.push_front(index),
            _ => {
                let output = shared.take_output();
                self.unbooked = Some(Unbooked { index, ending: ending.clone(), output });
            }
        }
        Some((index, ending))
    }

    /// Writes an attempt that has gone wrong to the key of its item, under which all further ones run. Its
    /// output is left to the caller, who may have to release the group first.
    pub(super) async fn book_failure(
        &mut self,
        settings: &Settings,
    ) -> Result<Option<UnkeptOutput>> {
        let Some(Unbooked { index, ending, output: text }) = self.unbooked.clone() else {
            return Ok(None);
        };
        let once = settings.once(&self.items.key(&settings.prefix, index));
        let run = match once.try_start().await {
            Ok(Start::Run(run)) => Some(run),
            // We have lost the group, and a later holder has moved the item and succeeded with it.
            Ok(Start::Done(_)) => None,
            Err(error) => match error.kind() {
                // The item then has no attempt on record, and whoever tries its key meets the same.
                ErrorKind::Busy | ErrorKind::UnreadableRecord | ErrorKind::WrongKind => None,
                _ => return Err(error),
            },
        };
        // This comes before the next `await`, or a cancellation would book the attempt twice.
        self.unbooked = None;
        self.checkpoint.moved.insert(self.items.digest(index));
        self.save_within_interval(settings.now());

        let Some(run) = run else { return Ok(None) };
        let token = run.guard().token();
        match ending {
            Ending::Failed(reason) => run.guard().mark_failed(reason),
            Ending::Interrupted(reason) => run.guard().mark_interrupted(reason),
            Ending::Succeeded | Ending::Unused => unreachable!("nothing has gone wrong"),
        }
        // If the release fails, the lease expires, which counts as an attempt too.
        let _ = run.abandon().await;

        let output = Output::new(settings.store.clone(), once.key().to_owned());
        Ok(text.map(|text| UnkeptOutput { output, token, text }))
    }

    /// Prepares the checkpoint for the next item, and says whether it has to be saved before that runs.
    pub(super) fn prepare_next(&mut self, now: BootTime) -> bool {
        let next = self.open.front().map(|&index| self.items.digest(index));
        let current = if self.careful_for.is_zero() { None } else { next };
        if self.checkpoint.current != current {
            // This includes the end of our care, or its last item would be blamed for a later crash.
            self.checkpoint.current = current;
            self.save_at = Some(now);
        }
        // A save also finds out whether a lease that is overdue can go on.
        self.save_at.is_some_and(|due| due <= now) || !self.guard.is_held()
    }

    /// Prepares the last checkpoint of this turn, and says whether it has to be saved.
    pub(super) fn prepare_end(&mut self, now: BootTime) -> bool {
        if !self.is_running() && self.checkpoint.current.is_some() {
            self.checkpoint.current = None;
            self.save_at = Some(now);
        }
        self.save_at.is_some()
    }

    /// Saves the checkpoint, and returns the number of successes that are new in it.
    pub(super) async fn save(&mut self) -> Result<usize> {
        self.guard.set_payload(self.checkpoint.to_payload()?).await?;
        self.save_at = None;
        Ok(std::mem::take(&mut self.unsaved))
    }

    /// Begins the item that was [prepared](Self::prepare_next).
    pub(super) fn begin_next(&mut self, now: BootTime) -> (Index, GroupRun) {
        let index = self.open.pop_front().expect("the turn ends with its last item");
        let (run, ending) = GroupRun::new(Arc::clone(&self.guard));
        self.running = Some(Running { index, ending, since: now });
        (index, run)
    }

    /// Releases the group. If an item is still running, that happens when its run ends.
    pub(super) async fn release(self) {
        if let Some(guard) = Arc::into_inner(self.guard) {
            // If this fails, the lease expires, and the checkpoint can be read meanwhile.
            let _ = guard.release().await;
        }
    }

    /// Begins a last save for a worker that cannot wait for it. The write goes on in the background.
    pub(super) fn save_in_background(&mut self, now: BootTime) {
        self.settle(now);
        if self.prepare_end(now) {
            let _ = self.save().now_or_never();
        }
    }

    /// Notes a change of the checkpoint, which is due one interval from `now` at the latest.
    fn save_within_interval(&mut self, now: BootTime) {
        self.save_at.get_or_insert(now.plus(self.save_interval));
    }
}
