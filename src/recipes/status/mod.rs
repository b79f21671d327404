//! How all scheduled jobs and batches are doing: see [`Store::status`](crate::Store::status). It needs
//! the feature `schedule`.
//!
//! A store may have millions of payments and items, so we only list their names. A batch shows there by
//! its own record, and a scheduled job by the [marker](crate::once::JOB_MARKER) that its calls write.
//! Only these are read, and each is judged from its one record.

mod judge;
mod periods;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, SystemTime};

use futures::{StreamExt, TryStreamExt, stream};
use leaselock::inspect::{Kind, LockInfo, LockState};
use leaselock::once::{Forget, JOB_MARKER};
use leaselock::{Error, ErrorKind, Result, Store};

use crate::recipes::each::{BatchState, Each, Part, Standing};
use crate::recipes::output::Output;
use crate::recipes::readable::inspect_readable;
use crate::recipes::status::periods::DEFAULT_GRACE;
pub use crate::recipes::status::verdict::{
    Health, Overview, PeriodOutcome, PeriodVerdict, Verdict,
};

/// How many jobs are read at a time.
const CONCURRENT_JOBS: usize = 32;

/// For how long a complete batch is listed. Many batches have a new prefix each night, and would
/// otherwise bury the rest.
const COMPLETE_BATCH_LISTED_FOR: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// A question about jobs. Make one with [`Store::status`](crate::Store::status).
#[derive(Clone)]
#[must_use = "`read` asks the question"]
pub struct Status {
    store: Store,
    names: Vec<String>,
    grace: Option<Duration>,
    succeeded_within: Option<Duration>,
}

/// A job or a batch that a listing has shown.
struct Listed {
    name: String,
    /// `None` if it is [omitted](Overview::omitted).
    verdict: Option<Verdict>,
}

impl fmt::Debug for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Status").field("names", &self.names).finish_non_exhaustive()
    }
}

impl Status {
    pub(crate) fn new(store: Store) -> Self {
        Self { store, names: Vec::new(), grace: None, succeeded_within: None }
    }

    /// Asks only about these jobs, and not about all.
    ///
    /// A name stands for the job of that name and for all below it, and one that ends with a slash only
    /// for the latter. If it stands for nothing, its verdict is [`Absent`](Health::Absent).
    pub fn of(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.names.extend(names.into_iter().map(Into::into));
        self
    }

    /// For how long after a firing time a job may not have started yet, or may still run for the period
    /// before. The default is an hour, or half a period if that is less.
    ///
    /// A batch that is not finished counts as stopped after this time without a write.
    pub fn grace(mut self, time: Duration) -> Self {
        self.grace = Some(time);
        self
    }

    /// How old the last success of each [named](Self::of) job may be. A job without a schedule needs this,
    /// unless it is a batch. A name then stands for one job, and not for those below it.
    ///
    /// The success of a lock is a release that has reported no trouble, so call
    /// [`mark_failed`](crate::LockGuard::mark_failed) if your work returns an error. That of a key is
    /// a run whose result was recorded and not forgotten, and never a plain hold.
    pub fn succeeded_within(mut self, age: Duration) -> Self {
        self.succeeded_within = Some(age);
        self
    }

    /// Judges the jobs, and writes nothing.
    ///
    /// It sends a few requests for each job. Without an [age](Self::succeeded_within) it also lists
    /// names, which takes a request for each thousand, so in a large store ask about a prefix.
    ///
    /// # Errors
    /// A job that needs attention is no error: look at [`Overview::is_ok`].
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): a named job needs
    ///   [`succeeded_within`](Self::succeeded_within), or that is zero, or is given for a prefix.
    /// - [`UnreadableRecord`](ErrorKind::UnreadableRecord), only for a named job.
    /// - [`InvalidName`](ErrorKind::InvalidName), or an error of the store.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn read(&self) -> Result<Overview> {
        let everything = [String::new()];
        let names = if self.names.is_empty() { &everything } else { self.names.as_slice() };
        self.check_age(names)?;

        let mut jobs = BTreeMap::new();
        let mut omitted = BTreeSet::new();
        for name in names {
            let named = if is_prefix(name) { Vec::new() } else { self.judge_named(name).await? };
            let listed = match self.succeeded_within {
                Some(_) => Vec::new(),
                None if is_prefix(name) => self.judge_folder(name.clone()).await?,
                None => self.judge_folder(format!("{name}/")).await?,
            };
            if !name.is_empty() && named.is_empty() && listed.iter().all(|it| it.name == *name) {
                add(&mut jobs, judge::absent(name, self.succeeded_within));
            }

            for verdict in named {
                add(&mut jobs, verdict);
            }
            for Listed { name, verdict } in listed {
                if let Some(verdict) = verdict {
                    add(&mut jobs, verdict);
                } else {
                    omitted.insert(name);
                }
            }
        }

        let omitted = omitted.into_iter().filter(|name| !jobs.contains_key(name)).collect();
        let mut jobs: Vec<_> = jobs.into_values().collect();
        jobs.sort_by_key(rank);
        Ok(Overview { is_ok: jobs.iter().all(|job| job.is_ok), jobs, omitted })
    }

    fn check_age(&self, names: &[String]) -> Result<()> {
        let Some(age) = self.succeeded_within else { return Ok(()) };
        let message = if age.is_zero() {
            "no job can have succeeded within a time of zero"
        } else if names.iter().any(|name| is_prefix(name)) {
            "jobs without a schedule cannot be listed, so an age needs the name of each, not a prefix"
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorKind::InvalidOptions, message))
    }

    /// The verdicts on the lock or key, and on the batch, that have this name.
    async fn judge_named(&self, name: &str) -> Result<Vec<Verdict>> {
        let mut verdicts = Vec::new();
        let (info, now) = self.read_record(name).await?;
        if info.state != LockState::Absent {
            let verdict = self.judge_named_record(&info, now).await?;
            verdicts.push(self.with_output(verdict, &info).await);
        }
        if let Some(batch) = standing_of(&self.store, name).await? {
            verdicts.push(self.judge_batch(batch, self.succeeded_within).await?);
        }
        Ok(verdicts)
    }

    async fn judge_named_record(&self, info: &LockInfo, now: SystemTime) -> Result<Verdict> {
        if let Some(within) = self.succeeded_within {
            let by_age = judge::by_age(info, within, now);
            if info.period.is_none() || !by_age.is_ok {
                return Ok(by_age);
            }
        }
        // `forget` erases the schedule of a job until its next call, but not its marker.
        if info.period.is_some() || is_marked(&self.store, &info.name).await? {
            return Ok(judge::by_schedule(info, self.grace, now));
        }
        let message = format!("{:?} has no schedule that would say when it is late", info.name);
        let hint = "say how old its last success may be, in the option succeeded_within \
                    (--succeeded-within for the command)";
        Err(Error::new(ErrorKind::InvalidOptions, message).with_hint(hint))
    }

    async fn judge_folder(&self, folder: String) -> Result<Vec<Listed>> {
        let mut names = self.store.listing(folder).names();
        let mut found = Vec::new();
        while let Some(listed) = names.try_next().await? {
            let is_batch = matches!(Part::of(&listed.name), Some((_, Part::Batch)));
            if let Some((name, last)) = listed.name.rsplit_once('/')
                && (is_batch || last == JOB_MARKER)
            {
                found.push((name.to_owned(), is_batch));
            }
        }

        let judge = |(name, is_batch)| {
            let status = self.clone();
            async move { status.judge_listed(name, is_batch).await }
        };
        stream::iter(found).map(judge).buffered(CONCURRENT_JOBS).boxed().try_collect().await
    }

    async fn judge_listed(&self, name: String, is_batch: bool) -> Result<Listed> {
        let outcome = if is_batch {
            self.judge_listed_batch(&name).await
        } else {
            self.judge_listed_job(&name).await
        };
        let verdict = match outcome {
            // One bad record must not hide how the other jobs are doing.
            Err(error) if error.kind() == ErrorKind::UnreadableRecord => {
                Some(judge::unreadable(&name, &error))
            }
            outcome => outcome?,
        };
        Ok(Listed { name, verdict })
    }

    async fn judge_listed_job(&self, name: &str) -> Result<Option<Verdict>> {
        if !is_marked(&self.store, name).await? {
            return Ok(None);
        }
        let (info, now) = self.read_record(name).await?;
        if info.state == LockState::Absent {
            return Ok(Some(judge::absent(name, None)));
        }
        let verdict = judge::by_schedule(&info, self.grace, now);
        Ok(Some(self.with_output(verdict, &info).await))
    }

    async fn judge_listed_batch(&self, prefix: &str) -> Result<Option<Verdict>> {
        let Some(batch) = standing_of(&self.store, prefix).await? else { return Ok(None) };
        let age = judge::between(batch.summary.updated_at, batch.now);
        let is_old = batch.summary.state == BatchState::Complete && age > COMPLETE_BATCH_LISTED_FOR;
        if batch.is_retired || is_old {
            return Ok(None);
        }
        self.judge_batch(batch, None).await.map(Some)
    }

    async fn judge_batch(&self, batch: Standing, within: Option<Duration>) -> Result<Verdict> {
        let is_unfinished = batch.summary.state == BatchState::Unfinished;
        let is_active = is_unfinished && self.has_recent_writes(&batch.summary.prefix).await?;

        let mut verdict = judge::batch(&batch, is_active, within);
        if let Some(failure) = batch.first_failure
            && let Some(token) = failure.token
        {
            let output = Output::new(self.store.clone(), failure.key);
            verdict.output = output.read(token).await.ok().flatten();
        }
        Ok(verdict)
    }

    /// Whether workers of the batch have written within the grace. They write its own record only at their
    /// start and end. In between they write those of items or groups, and a listing shows when.
    async fn has_recent_writes(&self, prefix: &str) -> Result<bool> {
        let listing = self.store.listing(format!("{prefix}/"));
        let mut names = listing.since(self.grace.unwrap_or(DEFAULT_GRACE)).names();
        while let Some(listed) = names.try_next().await? {
            if listed.name.rsplit_once('/').is_some_and(|(folder, _)| folder == prefix) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The record of a job, and the time by which to judge it.
    async fn read_record(&self, name: &str) -> Result<(LockInfo, SystemTime)> {
        let mut info = inspect_readable(&self.store.lock(name)).await?;
        let now = self.store.time_of_read(&info).await?;
        // If we have had to use our own clock, it may be behind.
        let now = info.last_modified.map_or(now, |written| now.max(written));

        // Without the store's time, no reader is told that a lease has expired. The clocks of the hosts
        // prove nothing, but they are good enough to tell people of a crash.
        if let [holder] = info.holders.as_slice()
            && holder.remaining.is_none()
            && holder.ticket.is_none()
            && judge::between(holder.expires_at, now) > judge::USUAL_SKEW
        {
            info.state = LockState::Expired;
        }
        Ok((info, now))
    }

    /// Adds the output of a failure after which the job has not succeeded. If that cannot be read, the
    /// verdict is still worth having.
    async fn with_output(&self, mut verdict: Verdict, info: &LockInfo) -> Verdict {
        if let Some(failure) = judge::open_failure(info) {
            let output = Output::new(self.store.clone(), info.name.clone());
            verdict.output = output.read(failure.token).await.ok().flatten();
        }
        verdict
    }
}

/// Takes the scheduled job or the batch `name` off the list.
pub(crate) async fn retire(store: &Store, name: &str) -> Result<()> {
    store.validate_name(Kind::Once, name)?;
    let marker = store.once(marker_of(name));
    let is_job = is_marked(store, name).await?;
    if is_job {
        marker.forget(Forget::force()).await?;
    }
    let is_batch = Each::new(store.clone(), name.to_owned()).retire().await?;
    if is_job || is_batch {
        return Ok(());
    }
    let message = format!("{name:?} is not on the list of scheduled jobs and batches");
    Err(Error::new(ErrorKind::NotHeld, message))
}

/// A name can be judged twice, for example as a scheduled job and as the batch that this job runs. It
/// gets one verdict, which must not hide a fault.
fn add(jobs: &mut BTreeMap<String, Verdict>, verdict: Verdict) {
    if jobs.get(&verdict.name).is_none_or(|earlier| rank(&verdict) < rank(earlier)) {
        jobs.insert(verdict.name.clone(), verdict);
    }
}

/// The lower it is, the more a job matters to the reader.
fn rank(job: &Verdict) -> u8 {
    match (job.is_ok, job.health) {
        (false, _) => 0,
        (true, Health::Running | Health::Paused) => 1,
        (true, _) => 2,
    }
}

fn is_prefix(name: &str) -> bool {
    name.is_empty() || name.ends_with('/')
}

fn marker_of(name: &str) -> String {
    format!("{name}/{JOB_MARKER}")
}

/// Whether `name` is that of a scheduled job that has not been retired.
async fn is_marked(store: &Store, name: &str) -> Result<bool> {
    match inspect_readable(&store.lock(marker_of(name))).await {
        Ok(marker) => Ok(marker.done.is_some()),
        // The name is too long to have a marker.
        Err(error) if error.kind() == ErrorKind::InvalidName => Ok(false),
        Err(error) => Err(error),
    }
}

async fn standing_of(store: &Store, prefix: &str) -> Result<Option<Standing>> {
    match Each::new(store.clone(), prefix.to_owned()).standing().await {
        // The name is too long to be a prefix.
        Err(error) if error.kind() == ErrorKind::InvalidName => Ok(None),
        outcome => outcome,
    }
}
