//! How all scheduled jobs and batches are doing: see [`Store::status`](crate::Store::status). It needs
//! the feature `schedule`.
//!
//! A store may have millions of payments and items, so we only list their names. A batch shows there by
//! its own record, and a scheduled job by the [marker](crate::once::JOB_MARKER) that its calls write.
//! Only these are read, and each is judged from its one record.

mod judge;
mod periods;
mod verdict;

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, SystemTime};

use futures::{StreamExt, TryStreamExt, stream};
use leaselock::inspect::{LockInfo, LockState};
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

/// What has become of a job that a listing has shown.
enum Listed {
    Judged(Box<Verdict>),
    Retired(String),
    /// It is an old batch, or its record has gone.
    Omitted,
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
    /// A name that ends with a slash stands for the jobs below it, and so does one that has no record
    /// of its own, unless you give an [age](Self::succeeded_within). If a name stands for nothing, its verdict is [`Absent`](Health::Absent).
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

    /// How old the last success of a [named](Self::of) job may be if it has no schedule. A lock and a
    /// key of `once` need this, and a batch may have it.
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
    /// It sends up to three requests for each job. Unless every name is that of a job, it also lists
    /// names, which takes a request for each thousand, so in a large store ask about a prefix.
    ///
    /// # Errors
    /// A job that needs attention is no error: look at [`Overview::is_ok`].
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): a named job needs
    ///   [`succeeded_within`](Self::succeeded_within), or that is zero.
    /// - [`UnreadableRecord`](ErrorKind::UnreadableRecord), only for a named job.
    /// - [`InvalidName`](ErrorKind::InvalidName), or an error of the store.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn read(&self) -> Result<Overview> {
        if self.succeeded_within.is_some_and(|age| age.is_zero()) {
            let message = "no job can have succeeded within a time of zero";
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }

        let mut jobs = BTreeMap::new();
        let mut retired = Vec::new();
        let everything = [String::new()];
        let names = if self.names.is_empty() { &everything } else { self.names.as_slice() };
        for name in names {
            let is_prefix = name.is_empty() || name.ends_with('/');
            if !is_prefix && let Some(verdict) = self.judge_named(name).await? {
                add(&mut jobs, verdict);
                continue;
            }

            let listed = match (is_prefix, self.succeeded_within) {
                (true, _) => self.judge_folder(name.clone()).await?,
                (false, None) => self.judge_folder(format!("{name}/")).await?,
                // The caller means one job, for which others below its name must not stand in.
                (false, Some(_)) => Vec::new(),
            };
            if listed.is_empty() && !name.is_empty() {
                add(&mut jobs, judge::absent(name, self.succeeded_within));
            }
            for job in listed {
                match job {
                    Listed::Judged(verdict) => add(&mut jobs, *verdict),
                    Listed::Retired(name) => retired.push(name),
                    Listed::Omitted => {}
                }
            }
        }

        retired.retain(|name| !jobs.contains_key(name));
        retired.sort();
        retired.dedup();
        let mut jobs: Vec<_> = jobs.into_values().collect();
        jobs.sort_by_key(|job| (job.is_ok, job.health == Health::Ok));
        Ok(Overview { is_ok: jobs.iter().all(|job| job.is_ok), jobs, retired })
    }

    /// `None` if no lock, key or batch has this name.
    async fn judge_named(&self, name: &str) -> Result<Option<Verdict>> {
        let (info, now) = self.read_record(name).await?;
        if info.state == LockState::Absent {
            let Some(batch) = standing_of(&self.store, name).await? else { return Ok(None) };
            return self.judge_batch(batch, self.succeeded_within).await.map(Some);
        }

        let verdict = match self.succeeded_within {
            Some(within) if info.period.is_none() => judge::by_age(&info, within, now),
            // `forget` erases the schedule of a job until its next call.
            None if info.period.is_none() && !is_marked(&self.store, name).await? => {
                let message = format!("{name:?} has no schedule that would say when it is late");
                let hint = "say how old its last success may be, in the option succeeded_within \
                            (--succeeded-within for the command)";
                return Err(Error::new(ErrorKind::InvalidOptions, message).with_hint(hint));
            }
            _ => judge::by_schedule(&info, self.grace, now),
        };
        Ok(Some(self.with_output(verdict, &info).await))
    }

    async fn judge_folder(&self, folder: String) -> Result<Vec<Listed>> {
        let mut names = self.store.listing(folder).names();
        let mut signs = Vec::new();
        while let Some(listed) = names.try_next().await? {
            let is_batch = matches!(Part::of(&listed.name), Some((_, Part::Batch)));
            if let Some((name, last)) = listed.name.rsplit_once('/')
                && (is_batch || last == JOB_MARKER)
            {
                signs.push((name.to_owned(), is_batch));
            }
        }

        let judge = |(name, is_batch)| {
            let status = self.clone();
            async move { status.judge_listed(name, is_batch).await }
        };
        stream::iter(signs).map(judge).buffered(CONCURRENT_JOBS).boxed().try_collect().await
    }

    async fn judge_listed(&self, name: String, is_batch: bool) -> Result<Listed> {
        let outcome = if is_batch {
            self.judge_listed_batch(&name).await
        } else {
            self.judge_listed_job(&name).await
        };
        match outcome {
            // One bad record must not hide how the other jobs are doing.
            Err(error) if error.kind() == ErrorKind::UnreadableRecord => {
                Ok(Listed::Judged(Box::new(judge::unreadable(&name, &error))))
            }
            outcome => outcome,
        }
    }

    async fn judge_listed_job(&self, name: &str) -> Result<Listed> {
        if !is_marked(&self.store, name).await? {
            return Ok(Listed::Retired(name.to_owned()));
        }
        let (info, now) = self.read_record(name).await?;
        if info.state == LockState::Absent {
            return Ok(Listed::Judged(Box::new(judge::absent(name, None))));
        }
        let verdict = judge::by_schedule(&info, self.grace, now);
        Ok(Listed::Judged(Box::new(self.with_output(verdict, &info).await)))
    }

    async fn judge_listed_batch(&self, prefix: &str) -> Result<Listed> {
        let Some(batch) = standing_of(&self.store, prefix).await? else {
            return Ok(Listed::Omitted);
        };
        if batch.is_retired {
            return Ok(Listed::Retired(prefix.to_owned()));
        }
        let age = judge::between(batch.summary.updated_at, batch.now);
        if batch.summary.state == BatchState::Complete && age > COMPLETE_BATCH_LISTED_FOR {
            return Ok(Listed::Omitted);
        }
        Ok(Listed::Judged(Box::new(self.judge_batch(batch, None).await?)))
    }

    async fn judge_batch(&self, batch: Standing, within: Option<Duration>) -> Result<Verdict> {
        // Workers write the batch's own record only at their start and end. In between they write
        // those of items or groups, and a listing shows when.
        let grace = self.grace.unwrap_or(DEFAULT_GRACE);
        let mut is_active = false;
        if batch.summary.state == BatchState::Unfinished {
            let listing = self.store.listing(format!("{}/", batch.summary.prefix));
            is_active = listing.since(grace).names().try_next().await?.is_some();
        }

        let mut verdict = judge::batch(&batch, is_active, within);
        if let Some(failure) = batch.first_failure
            && let Some(token) = failure.token
        {
            let output = Output::new(self.store.clone(), failure.key);
            verdict.output = output.read(token).await.ok().flatten();
        }
        Ok(verdict)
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
    if jobs.get(&verdict.name).is_none_or(|earlier| earlier.is_ok) {
        jobs.insert(verdict.name.clone(), verdict);
    }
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
