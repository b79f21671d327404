//! [`BatchRecord`]: the one record that a batch has of its own, `PREFIX/=batch`.
//!
//! It is a key of `once`, whose result is the [`Plan`]. So the first worker decides whether the batch has
//! groups and how many, all others learn that, and the plan lasts as long as the batch's retention.
//!
//! Its payload has the [`Summary`] and the last [survey](super::survey). A worker changes that under a
//! plain hold of the key. Nothing decides by the summary whether an item runs.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leaselock::inspect::{Completed, LockInfo};
use leaselock::once::{Forget, Once, Start};
use leaselock::{Error, ErrorKind, FencingToken, Lock, LockGuard, LockOptions, Payload, Result};
use serde::{Deserialize, Serialize};

use crate::recipes::each::groups::{Layout, group_count};
use crate::recipes::each::items::Items;
use crate::recipes::each::names::batch_key;
use crate::recipes::each::report::{BatchState, Failure, Report, Summary};
use crate::recipes::each::settings::Settings;
use crate::recipes::readable::inspect_readable;

/// How much we keep of the text of a failed item, and of its reason.
pub(super) const MAX_FAILURE_CHARS: usize = 100;

pub(super) struct BatchRecord {
    settings: Settings,
    once: Once,
    lock: Lock,
}

/// What all workers of a batch have to agree on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    groups: Option<usize>,
    /// The token of the run that has made the plan.
    token: FencingToken,
    pub(super) retention: Option<Duration>,
}

/// The result of the key.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct StoredPlan {
    groups: Option<usize>,
}

/// The payload.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Contents {
    /// The id of the list that the numbers are about.
    list: String,
    total: usize,
    done: usize,
    failed: usize,
    /// The token of the hold that has written the numbers.
    token: u64,
    /// When they were written, in milliseconds since 1970 by the store's clock.
    updated_at: u64,
    /// When a list was last complete, in the same form.
    completed_at: Option<u64>,
    /// The token of the hold that has written that time.
    completed_by: u64,
    /// The first item of the list that has failed.
    first_failure: Option<StoredFailure>,
    /// Whether an operator has taken the batch off the list of `status` since the numbers were written.
    #[serde(default)]
    retired: bool,
    pub(super) survey: Option<Findings>,
}

/// A [`Failure`] whose texts are short enough to fit beside a survey.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct StoredFailure {
    item: String,
    /// The last part of its key.
    escaped: String,
    reason: String,
    token: Option<u64>,
}

/// All that the record of a batch says about how it is doing.
#[derive(Debug)]
#[cfg(feature = "schedule")]
pub(in crate::recipes) struct Standing {
    pub(in crate::recipes) summary: Summary,
    pub(in crate::recipes) first_failure: Option<FirstFailure>,
    pub(in crate::recipes) is_retired: bool,
    /// The store's time of the read.
    pub(in crate::recipes) now: SystemTime,
}

/// The first item of the list that has failed. Long texts are cut.
#[derive(Debug)]
#[cfg(feature = "schedule")]
pub(in crate::recipes) struct FirstFailure {
    pub(in crate::recipes) item: String,
    pub(in crate::recipes) key: String,
    pub(in crate::recipes) reason: String,
    pub(in crate::recipes) token: Option<FencingToken>,
}

/// What a survey has found.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Findings {
    /// The surveyor's token.
    pub(super) token: u64,
    /// The id of its list.
    pub(super) list: String,
    /// A bit for each item that was done, in base64.
    pub(super) done: String,
}

impl BatchRecord {
    pub(super) fn new(settings: &Settings) -> Self {
        // The caller's times are about the work of an item. A holder that dies here blocks all workers.
        let mut options = settings.options.clone().local_handoff(false);
        options.ttl = options.ttl.map(|ttl| ttl.min(LockOptions::DEFAULT_TTL));
        options.max_hold = None;
        options.renew_every = None;

        let key = batch_key(&settings.prefix);
        Self {
            once: settings.once(&key).options(options.clone()),
            lock: settings.store.lock(key).options(options),
            settings: settings.clone(),
        }
    }

    pub(super) async fn read(&self) -> Result<LockInfo> {
        inspect_readable(&self.lock).await
    }

    /// Learns the plan of the batch, or makes one for `items`.
    ///
    /// # Errors
    /// [`InvalidOptions`](ErrorKind::InvalidOptions) if the plan and the caller disagree about groups.
    pub(super) async fn join(&self, items: &Items) -> Result<Plan> {
        let run = match self.once.start().await? {
            Start::Done(done) => return self.plan_in(&done),
            Start::Run(run) => run,
        };
        let beginning = Report { total: items.len(), ..Report::default() };
        self.write(run.guard(), items, &beginning).await?;

        let groups = self.settings.is_in_groups.then(|| group_count(items.len()));
        let token = run.guard().token();
        run.finish(&StoredPlan { groups }).await?;
        Ok(Plan { groups, token, retention: self.settings.retention })
    }

    /// The plan that is the result `done`. We refuse one that the caller has not asked for, because
    /// items in groups and items with keys do not see each other, so all would run again.
    pub(super) fn plan_in(&self, done: &Completed) -> Result<Plan> {
        let StoredPlan { groups } = done.require_result(self.once.key())?.deserialize()?;
        if groups.is_some() == self.settings.is_in_groups {
            return Ok(Plan { groups, token: done.token, retention: done.retention });
        }
        let (was, advice) = if groups.is_some() { ("in", "add") } else { ("without", "leave out") };
        let message = format!("the batch {:?} has begun {was} groups", self.settings.prefix);
        Err(Error::new(ErrorKind::InvalidOptions, message).with_hint(format!(
            "{advice} the option for groups; to run all items again, choose another prefix"
        )))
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

    /// Writes `report` into the summary, unless the record, which was just `seen`, knows as much.
    /// `at_start` is its token when this worker began. Returns `false` if another worker has the record.
    pub(super) async fn try_publish(
        &self,
        seen: &LockInfo,
        items: &Items,
        report: &Report,
        at_start: Option<FencingToken>,
    ) -> Result<bool> {
        let is_news = |info: &LockInfo| Contents::of(info).lacks(items, report, at_start);
        if !is_news(seen) {
            return Ok(true);
        }
        let Some(guard) = self.try_hold().await? else { return Ok(false) };
        if is_news(&self.last_seen()) {
            self.write(&guard, items, report).await?;
        }
        // If the release fails, the lease expires, and the summary can be read meanwhile.
        let _ = guard.release().await;
        Ok(true)
    }

    /// Erases the summary and the plan.
    pub(super) async fn forget(&self, order: Forget) -> Result<()> {
        self.lock.clone().payload(Payload::from_json_str("{}")?).with(async |_| ()).await?;
        match self.once.forget(order).await {
            // The first worker has died before it had made the plan.
            Err(error) if error.kind() == ErrorKind::NotHeld => Ok(()),
            outcome => outcome.map(drop),
        }
    }

    async fn write(&self, guard: &LockGuard, items: &Items, report: &Report) -> Result<()> {
        let seen = self.last_seen();
        let now = self.settings.store.time_of_read(&seen).await?;
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;

        let earlier = Contents::of(&seen);
        // A call that had nothing to do is no new success. Otherwise a prefix that was not changed for
        // tonight's batch, or a list that is empty by mistake, would never raise an alert.
        let is_first = earlier.completed_at.is_none() && report.total > 0;
        let has_completed = report.is_success() && (report.ran_here > 0 || is_first);
        let token = guard.token().get();
        let contents = Contents {
            list: items.id().to_owned(),
            total: report.total,
            done: report.done,
            failed: report.failures.len(),
            token,
            updated_at: now,
            completed_at: if has_completed { Some(now) } else { earlier.completed_at },
            completed_by: if has_completed { token } else { earlier.completed_by },
            first_failure: report.failures.first().map(StoredFailure::of),
            retired: false,
            survey: earlier.survey,
        };
        guard.set_payload(Payload::from_serialize(&contents)?).await
    }
}

// What `status` needs.
#[cfg(feature = "schedule")]
impl BatchRecord {
    /// `None` if the batch has not begun, or was forgotten.
    pub(super) async fn standing(&self) -> Result<Option<Standing>> {
        let (prefix, info) = (&self.settings.prefix, self.read().await?);
        let Some(summary) = summary_in(prefix, &info) else { return Ok(None) };
        let contents = Contents::of(&info);
        let first_failure = contents.first_failure.map(|stored| FirstFailure {
            item: stored.item,
            key: format!("{prefix}/{}", stored.escaped),
            reason: stored.reason,
            token: stored.token.and_then(FencingToken::new),
        });
        let now = self.settings.store.time_of_read(&info).await?;
        Ok(Some(Standing { summary, first_failure, is_retired: contents.retired, now }))
    }

    /// Marks the batch as retired. Returns `false` if there is none, or if it is retired already.
    pub(super) async fn retire(&self) -> Result<bool> {
        if self.standing().await?.is_none_or(|standing| standing.is_retired) {
            return Ok(false);
        }
        let guard = self.lock.acquire().await?;
        let contents = Contents { retired: true, ..Contents::of(&self.last_seen()) };
        guard.set_payload(Payload::from_serialize(&contents)?).await?;
        // If the release fails, the lease expires, and the mark can be read meanwhile.
        let _ = guard.release().await;
        Ok(true)
    }
}

impl StoredFailure {
    fn of(failure: &Failure) -> Self {
        Self {
            item: shorten(&failure.item),
            escaped: failure.key.rsplit_once('/').unwrap_or_default().1.to_owned(),
            reason: shorten(&failure.reason),
            token: failure.token.map(FencingToken::get),
        }
    }
}

fn shorten(text: &str) -> String {
    match text.char_indices().nth(MAX_FAILURE_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

impl Plan {
    /// How `items` are divided, if the batch has groups.
    pub(super) fn layout(&self, prefix: &str, items: &Items) -> Result<Option<Layout>> {
        self.groups.map(|count| Layout::new(prefix, items, self.token, count)).transpose()
    }
}

impl Contents {
    /// They are empty if the batch has not begun, or was forgotten.
    pub(super) fn of(info: &LockInfo) -> Self {
        let stored = info.payload.as_ref().and_then(|payload| payload.deserialize().ok());
        stored.unwrap_or_default()
    }

    /// Whether `report` says more than these numbers do. Most workers find that it does not, so a
    /// batch has a few writes here, however many workers it has.
    fn lacks(&self, items: &Items, report: &Report, at_start: Option<FencingToken>) -> bool {
        if self.list != items.id() {
            // An empty list must not hide the failures of the last one.
            return !items.is_empty();
        }
        // A batch that runs again returns to the list of `status`.
        if self.retired {
            return true;
        }
        let is_from_this_call = |token| FencingToken::new(token) > at_start;
        if report.is_success() && report.ran_here > 0 && !is_from_this_call(self.completed_by) {
            return true;
        }

        let (stored, ours) = ((self.done, self.failed), (report.done, report.failures.len()));
        // The same item has failed again, perhaps for another reason.
        let stored_token = self.first_failure.as_ref().and_then(|failure| failure.token);
        let our_token = report.failures.first().and_then(|failure| failure.token);
        if ours == stored && our_token.map(FencingToken::get) > stored_token {
            return true;
        }
        let has_seen_all = report.done + report.failures.len() == report.total;
        if is_from_this_call(self.token) || !has_seen_all {
            // Another worker may have finished an item after we gave it up. So the numbers with more
            // successes win, and among equals those with more failures.
            return ours > stored;
        }
        ours != stored
    }
}

/// What `info`, the record of the batch `prefix`, says for readers.
pub(in crate::recipes) fn summary_in(prefix: &str, info: &LockInfo) -> Option<Summary> {
    let Contents { list, total, done, failed, updated_at, completed_at, .. } = Contents::of(info);
    if list.is_empty() {
        return None;
    }
    let state = if done == total {
        BatchState::Complete
    } else if done.saturating_add(failed) == total {
        BatchState::Failed
    } else {
        BatchState::Unfinished
    };
    let result = info.done.as_ref().and_then(|done| done.result.as_ref());
    let plan: Option<StoredPlan> = result.and_then(|result| result.deserialize().ok());

    Some(Summary {
        prefix: prefix.to_owned(),
        state,
        total,
        done,
        failed,
        groups: plan.and_then(|plan| plan.groups),
        updated_at: time_of(updated_at)?,
        completed_at: completed_at.and_then(time_of),
    })
}

/// `None` after the year 9999, which cannot be printed.
fn time_of(millis: u64) -> Option<SystemTime> {
    const YEAR_10000: u64 = 253_402_300_800_000;
    (millis < YEAR_10000).then(|| UNIX_EPOCH + Duration::from_millis(millis))
}
