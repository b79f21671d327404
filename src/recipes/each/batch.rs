//! [`Batch`]: one worker, which performs the steps that its [`Agenda`] chooses.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use leaselock::clock::{BootTime, ClockReading, WallTime};
use leaselock::inspect::{EndReason, LockInfo};
use leaselock::once::{Once, Run, Start};
use leaselock::{Error, ErrorKind, FencingToken, LockOptions, Result, Store};

use crate::recipes::each::agenda::{Agenda, Finding, ListedWrite, Step};
use crate::recipes::each::items::Items;
use crate::recipes::each::report::{Failure, Progress, Report};
use crate::recipes::each::survey::Survey;

/// The first pause of a worker that waits for others. Later ones are a quarter of the time that it has
/// waited. That is slower than a waiter of a lock, because all workers of a batch wait at once.
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);

/// About how long a survey takes for each item, on a fast store. Polling sooner would be in vain.
const SURVEY_TIME_PER_ITEM: Duration = Duration::from_micros(250);

/// For how long a worker tries again while the store fails, as a waiter of a lock does.
const MAX_OUTAGE: Duration = Duration::from_secs(30);

/// What an [`Each`](super::Each) was configured with, beside the options of the leases.
#[derive(Clone)]
pub(super) struct Settings {
    pub(super) store: Store,
    pub(super) max_attempts: Option<u32>,
    pub(super) retry_after: Option<Duration>,
    pub(super) retention: Option<Duration>,
    pub(super) record_timeout: Option<Duration>,
    pub(super) observer: Option<Arc<dyn Fn(Progress) + Send + Sync>>,
}

/// One worker's way through a list. Make one with [`Each::start`](super::Each::start).
#[must_use = "`next` claims the items"]
pub struct Batch {
    settings: Settings,
    options: LockOptions,
    items: Arc<Items>,
    agenda: Agenda,
    /// `None` until the first step, and in a short list.
    survey: Option<Survey>,
    started_at: WallTime,

    /// The item that the caller has got last, until we have looked at how its run has ended.
    running: Option<usize>,
    /// The token of our last run of each item that is still on the agenda.
    own_tokens: HashMap<usize, FencingToken>,
    done: usize,
    ran_here: usize,
    failures: BTreeMap<usize, Failure>,
    observed: Option<Progress>,

    waiting_since: Option<BootTime>,
    paused_until: Option<BootTime>,
}

/// An item that this worker is to run.
#[derive(Debug)]
#[must_use = "the run counts as interrupted if it is dropped"]
#[non_exhaustive]
pub struct Claim {
    /// The item, as it was in the list.
    pub item: String,
    /// Its key, for [`Store::once`](crate::Store::once).
    pub key: String,
    /// The lease under which its work runs. End it before you ask for the next item.
    pub run: Run,
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch")
            .field("folder", &self.items.folder)
            .field("progress", &self.progress())
            .finish_non_exhaustive()
    }
}

impl Settings {
    pub(super) fn new(store: Store) -> Self {
        Self {
            store,
            max_attempts: None,
            retry_after: None,
            retention: None,
            record_timeout: None,
            observer: None,
        }
    }

    /// The work of the item with this key, without a limit on attempts.
    fn once(&self, key: &str, options: &LockOptions) -> Once {
        // A file may well be called `None`. The prefix has been checked.
        let mut once = self.store.once(key).options(options.clone()).trust_key(true);
        if let Some(time) = self.retry_after {
            once = once.retry_after(time);
        }
        if let Some(time) = self.retention {
            once = once.retention(time);
        }
        if let Some(time) = self.record_timeout {
            once = once.record_timeout(time);
        }
        once
    }
}

impl Batch {
    pub(super) fn new(settings: Settings, options: LockOptions, items: Items) -> Self {
        Self {
            agenda: Agenda::new(items.list.len()),
            survey: None,
            started_at: settings.store.clock().now().wall,
            running: None,
            own_tokens: HashMap::new(),
            done: 0,
            ran_here: 0,
            failures: BTreeMap::new(),
            observed: None,
            waiting_since: None,
            paused_until: None,
            items: Arc::new(items),
            settings,
            options,
        }
    }

    /// Claims an item to run. If others are running all that are left, it waits until one of those
    /// is free again, because its work has failed or its worker has died. Returns `None` when every
    /// item is done or given up.
    ///
    /// The batch sees for itself how you have ended the previous [`Run`].
    ///
    /// # Errors
    /// As [`Once::start`](crate::once::Once::start), for example after the store has failed for 30 s.
    /// You can call it again afterwards. An unreadable record is only a [`Failure`] of its item.
    /// [`Deadlock`](ErrorKind::Deadlock) if you call it within work that holds one of its items.
    ///
    /// # Cancel safety
    /// Cancel safe: no item gets lost. But a check of all items, which takes a read for each, starts
    /// again. So use [`on_progress`](super::Each::on_progress), and not a timeout, to show progress.
    pub async fn next(&mut self) -> Result<Option<Claim>> {
        self.settle_running_item();
        let mut failing_since = None;

        loop {
            self.tell_observer();
            if let Some(until) = self.paused_until {
                self.settings.store.sleep(until.since(self.now().boot)).await?;
                self.paused_until = None;
            }

            let outcome = match self.agenda.next_step() {
                Step::Try(index) => self.try_item(index).await,
                Step::List => self.list().await.map(|()| None),
                Step::Survey => self.poll_survey().await.map(|()| None),
                Step::End => return Ok(None),
            };
            match outcome {
                Ok(Some(claim)) => return Ok(Some(claim)),
                Ok(None) => failing_since = None,
                Err(error) => {
                    let now = self.now().boot;
                    let outage = now.since(*failing_since.get_or_insert(now));
                    if !error.is_transient() || outage >= MAX_OUTAGE {
                        return Err(error);
                    }
                    self.pause(SHORTEST_PAUSE);
                }
            }
        }
    }

    /// How far the batch has come. It sends no request.
    pub fn progress(&self) -> Progress {
        let done = self.done + self.agenda.skipped() + usize::from(self.has_running_succeeded());
        Progress { total: self.items.list.len(), done, failed: self.failures.len() }
    }

    /// What this worker knows for certain. It sends no request. Until [`next`](Self::next) has
    /// returned `None`, some items may be neither done nor failures.
    pub fn report(&self) -> Report {
        let last = usize::from(self.has_running_succeeded());
        Report {
            total: self.items.list.len(),
            done: self.done + last,
            ran_here: self.ran_here + last,
            failures: self.failures.values().cloned().collect(),
        }
    }

    /// Counts the caller's last item as done, or else puts it back on the agenda.
    fn settle_running_item(&mut self) {
        let has_succeeded = self.has_running_succeeded();
        let Some(index) = self.running.take() else { return };
        if has_succeeded {
            self.own_tokens.remove(&index);
            self.done += 1;
            self.ran_here += 1;
        } else {
            self.agenda.on_unfinished(index, self.settings.max_attempts.is_some());
        }
    }

    /// Whether the store has acknowledged the success of the caller's last item.
    fn has_running_succeeded(&self) -> bool {
        let Some(index) = self.running else { return false };
        let record = self.settings.store.last_seen(&self.items.list[index].key);
        let token = record.and_then(|record| record.done).map(|done| done.token);
        token.is_some() && token == self.own_tokens.get(&index).copied()
    }

    async fn try_item(&mut self, index: usize) -> Result<Option<Claim>> {
        let items = Arc::clone(&self.items);
        let item = &items.list[index];
        let failure = |attempts, reason| Failure {
            item: item.text.clone(),
            key: item.key.clone(),
            attempts,
            reason,
        };

        let mut claim = None;
        let finding = match self.try_start(index).await {
            Ok(Start::Run(run)) => {
                self.own_tokens.insert(index, run.guard().token());
                self.running = Some(index);
                self.waiting_since = None;
                claim = Some(Claim { item: item.text.clone(), key: item.key.clone(), run });
                Finding::Claimed
            }
            Ok(Start::Done(done)) => {
                // Our own success may have been recorded in the background.
                if self.own_tokens.remove(&index) == Some(done.token) {
                    self.ran_here += 1;
                }
                self.done += 1;
                Finding::Done
            }
            Err(error) => match (error.kind(), error.lock_info()) {
                (ErrorKind::Busy, Some(info)) if self.settings.store.is_held_by_caller(info) => {
                    let message = format!(
                        "{:?} is held by the work that this batch runs under, so it would wait for \
                         itself",
                        item.key
                    );
                    return Err(Error::new(ErrorKind::Deadlock, message)
                        .with_hint("give the inner batch another prefix"));
                }
                (ErrorKind::Busy, _) => Finding::Busy,
                (ErrorKind::GaveUp, Some(info)) => {
                    self.failures.insert(index, failure(info.attempts, last_reason(info)));
                    Finding::GivenUp
                }
                // One bad record must not keep the other items from running.
                (ErrorKind::UnreadableRecord | ErrorKind::WrongKind, _) => {
                    self.failures.insert(index, failure(0, format!("{error:#}")));
                    Finding::GivenUp
                }
                _ => return Err(error),
            },
        };

        let was_waiting = self.agenda.is_waiting();
        self.agenda.on_tried(finding, || self.settings.store.random());
        if finding == Finding::Busy && was_waiting {
            self.pause(SHORTEST_PAUSE);
        }
        Ok(claim)
    }

    /// Starts the item without waiting, unless it is given up.
    async fn try_start(&self, index: usize) -> Result<Start> {
        let once = self.settings.once(&self.items.list[index].key, &self.options);
        if let Some(limit) = self.settings.max_attempts {
            return once.max_attempts(limit).try_start().await;
        }

        // We have to judge each earlier attempt before we add one. So the limit is always just one
        // above the attempts that we have seen, and `once` refuses the key if there was another.
        let mut limit = 1;
        loop {
            let error = match once.clone().max_attempts(limit).try_start().await {
                Err(error) if error.kind() == ErrorKind::GaveUp => error,
                outcome => return outcome,
            };
            match error.lock_info() {
                Some(info) if info.attempts < u32::MAX && self.deserves_attempt(index, info) => {
                    limit = info.attempts + 1;
                }
                _ => return Err(error),
            }
        }
    }

    /// Whether a worker without a limit tries an item whose last attempt has gone wrong.
    fn deserves_attempt(&self, index: usize, info: &LockInfo) -> bool {
        // Another attempt is under way. A higher limit lets us wait for it, or find its lease expired.
        if info.run().is_some() {
            return true;
        }
        // This compares the clocks of two hosts. If they differ, the item gets one attempt more or
        // less, and is still reported as what it is.
        let has_failed_during_call = info.last_failure().is_some_and(|attempt| {
            let ended_at = WallTime::from(attempt.to);
            let is_recent = self.started_at < ended_at && ended_at <= self.now().wall;
            attempt.ended == EndReason::Failed && is_recent
        });
        !has_failed_during_call && !self.agenda.was_claimed(index)
    }

    async fn list(&mut self) -> Result<()> {
        match self.listed_writes().await {
            Ok(mut writes) => {
                let names = writes.len();
                let listed = self.items.list.iter().map(|item| writes.remove(&item.key)).collect();
                self.agenda.on_listed(listed, names);
            }
            // If the store is down, the next item shows that. We list again later.
            Err(error) if error.is_transient() => self.agenda.on_listing_failed(),
            Err(error) if error.kind() == ErrorKind::ShutDown => return Err(error),
            Err(error) => {
                let message = "the keys of a batch cannot be listed, so this worker reads each one";
                tracing::warn!(folder = self.items.folder, %error, "{message}");
                self.agenda.on_listing_refused();
            }
        }
        Ok(())
    }

    async fn listed_writes(&mut self) -> Result<HashMap<String, ListedWrite>> {
        let store = &self.settings.store;
        // Only a listing skips items, and only skipped items need a survey. The first listing is
        // the first step, so this is early enough to share the survey of the other workers.
        if self.survey.is_none() {
            let items = Arc::clone(&self.items);
            self.survey = Some(Survey::begin(store, &self.options, items).await?);
        }

        let mut names = store.listing(&self.items.folder).names();
        let mut writes = HashMap::new();
        while let Some(listed) = names.try_next().await? {
            writes.insert(listed.name, (listed.etag, listed.last_modified));
        }
        Ok(writes)
    }

    async fn poll_survey(&mut self) -> Result<()> {
        let now = self.now().boot;
        let waited = now.since(self.waiting_since.unwrap_or(now));
        let survey = self.survey.as_mut().expect("it has begun before the first listing");

        match survey.poll(waited).await {
            Ok(Some(done)) => {
                self.done += self.agenda.on_surveyed(|index| survey.is_among(&done, index));
                self.waiting_since = None;
            }
            Ok(None) => {
                let total = u32::try_from(self.items.list.len()).unwrap_or(u32::MAX);
                self.pause(SHORTEST_PAUSE.max(SURVEY_TIME_PER_ITEM * total));
            }
            Err(error) if error.is_transient() || error.kind() == ErrorKind::ShutDown => {
                return Err(error);
            }
            Err(error) => {
                let message = "the survey of a batch has failed, so this worker reads each key";
                tracing::warn!(folder = self.items.folder, %error, "{message}");
                self.agenda.on_listing_refused();
                self.agenda.on_surveyed(|_| false);
            }
        }
        Ok(())
    }

    /// Delays the next step, the more the longer this worker has had nothing to do.
    fn pause(&mut self, at_least: Duration) {
        let now = self.now().boot;
        let waited = now.since(*self.waiting_since.get_or_insert(now));
        let (shortest, longest) = self.options.polling.bounds();
        let pause = (waited / 4).max(at_least).max(shortest).min(longest);
        self.paused_until = Some(now.plus(pause));
    }

    fn tell_observer(&mut self) {
        let Some(observer) = &self.settings.observer else { return };
        let progress = self.progress();
        if self.observed != Some(progress) {
            observer(progress);
            self.observed = Some(progress);
        }
    }

    fn now(&self) -> ClockReading {
        self.settings.store.clock().now()
    }
}

/// How the last attempt at a given-up item has ended.
fn last_reason(info: &LockInfo) -> String {
    let Some(attempt) = info.last_failure() else { return EndReason::Failed.to_string() };
    match (&attempt.ended, &attempt.reason) {
        (EndReason::Failed, Some(reason)) => reason.clone(),
        (ended, Some(reason)) => format!("{ended}: {reason}"),
        (ended, None) => ended.to_string(),
    }
}
