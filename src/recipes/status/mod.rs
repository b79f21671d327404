//! The status of all scheduled jobs: see [`Store::status`](crate::Store::status). It needs the
//! feature `schedule`.
//!
//! A store may have millions of payments and items, so we never list its keys. Instead, a
//! scheduled job's calls write a *marker*, the key `=jobs/NAME`. We list only the markers, and
//! evaluate each job from its one record.

mod judge;
mod periods;
mod verdict;

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, SystemTime};

use futures::future::{BoxFuture, FutureExt};
use futures::{StreamExt, TryStreamExt, stream};
use leaselock::inspect::{Kind, LockInfo, LockState};
use leaselock::once::{Forget, JOBS_FOLDER};
use leaselock::{Error, ErrorKind, Result, Store};

use crate::recipes::each::Each;
use crate::recipes::output::Output;
use crate::recipes::readable::inspect_readable;
pub use crate::recipes::status::verdict::{
    Health, JobStatus, Overview, PeriodOutcome, PeriodVerdict,
};

/// How many jobs are read at a time.
const CONCURRENT_JOBS: usize = 64;

/// A query for the status of jobs. Create one with [`Store::status`](crate::Store::status).
#[derive(Clone)]
#[must_use = "`read` asks the question"]
pub struct StatusQuery {
    store: Store,
    names: Vec<String>,
    grace: Option<Duration>,
    succeeded_within: Option<Duration>,
}

impl fmt::Debug for StatusQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StatusQuery").field("names", &self.names).finish_non_exhaustive()
    }
}

impl StatusQuery {
    pub(crate) fn new(store: Store) -> Self {
        Self { store, names: Vec::new(), grace: None, succeeded_within: None }
    }

    /// Limits the query to these jobs.
    ///
    /// A name stands for the job of that name and for all below it, and one that ends with a slash only
    /// for the latter. If it stands for nothing, its verdict is [`Absent`](Health::Absent).
    pub fn of(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.names.extend(names.into_iter().map(Into::into));
        self
    }

    /// The grace period: how long after a firing time a job may not have started yet, or may still run
    /// for the period before. The default is an hour, or half a period if that is less.
    pub fn grace(mut self, time: Duration) -> Self {
        self.grace = Some(time);
        self
    }

    /// How old the last success of each [named](Self::of) job may be. A job without a schedule needs this.
    /// A name then stands for one job, and not for those below it.
    ///
    /// Only this age then decides, also for a scheduled job, which may therefore fail now and then.
    /// The [grace](Self::grace) is ignored.
    ///
    /// The success of a lock is a release that has reported no trouble, so call
    /// [`mark_failed`](crate::LockGuard::mark_failed) if your work returns an error. That of a key is
    /// a run whose result was recorded and not forgotten, and never a plain hold.
    pub fn succeeded_within(mut self, age: Duration) -> Self {
        self.succeeded_within = Some(age);
        self
    }

    /// Evaluates the jobs, and writes nothing.
    ///
    /// It lists the scheduled jobs, once for each name if there are names, and reads a few records for each
    /// job. The store's other keys add no requests.
    ///
    /// # Errors
    /// A job that needs attention is not an error, nor is a store without jobs: look at
    /// [`Overview::is_ok`].
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions): a named job needs
    ///   [`succeeded_within`](Self::succeeded_within), or that is zero, or is given for a prefix. Or a
    ///   name is that of a batch, which [`Each::inspect`] shows.
    /// - [`InvalidName`](ErrorKind::InvalidName), or a storage error.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn read(&self) -> Result<Overview> {
        self.boxed_judge_all().await
    }

    fn boxed_judge_all(&self) -> BoxFuture<'_, Result<Overview>> {
        self.judge_all().boxed()
    }

    async fn judge_all(&self) -> Result<Overview> {
        let everything = [String::new()];
        let names = if self.names.is_empty() { &everything } else { self.names.as_slice() };
        self.check_age(names)?;

        let mut jobs = BTreeMap::new();
        for name in names {
            let mut found = Vec::new();
            if !is_prefix(name) {
                found.extend(or_unreadable(name, self.judge_named(name).await)?);
            }
            if self.succeeded_within.is_none() {
                let folder = if is_prefix(name) { name.clone() } else { format!("{name}/") };
                found.extend(self.judge_folder(&folder).await?);
            }
            if found.is_empty() && !name.is_empty() {
                self.refuse_batch(name).await?;
                found.push(judge::absent(name, self.succeeded_within));
            }
            jobs.extend(found.into_iter().map(|job| (job.name.clone(), job)));
        }

        let mut jobs: Vec<_> = jobs.into_values().collect();
        jobs.sort_by_key(rank);
        // A monitor with a mistyped address would otherwise stay calm for ever.
        let is_ok = !jobs.is_empty() && jobs.iter().all(|job| job.is_ok);
        Ok(Overview { is_ok, jobs })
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

    /// Fails if `name`, which is no scheduled job, is the prefix of a batch.
    async fn refuse_batch(&self, name: &str) -> Result<()> {
        let prefix = name.strip_suffix('/').unwrap_or(name);
        // We only guess that there is one, so an error counts as none. The caller is told of a fault anyway.
        let Ok(Some(_)) = Each::new(self.store.clone(), prefix.to_owned()).plan().await else {
            return Ok(());
        };
        let message = format!("{prefix:?} is a batch, and `status` judges only jobs");
        let hint = format!(
            "`leaselock show {prefix}` or the batch's `inspect` shows its progress; to monitor it, \
             run it from a scheduled job"
        );
        Err(Error::new(ErrorKind::InvalidOptions, message).with_hint(hint))
    }

    /// The verdict on the lock or key that has this name, if there is one.
    async fn judge_named(&self, name: &str) -> Result<Option<JobStatus>> {
        let (info, now) = self.read_record(name).await?;
        if info.state == LockState::Absent {
            return Ok(None);
        }
        let verdict = self.judge_named_record(&info, now).await?;
        Ok(Some(self.with_output(verdict, &info).await))
    }

    async fn judge_named_record(&self, info: &LockInfo, now: SystemTime) -> Result<JobStatus> {
        if let Some(within) = self.succeeded_within {
            return Ok(judge::by_age(info, within, now));
        }
        // `forget` erases the schedule of a job until its next call, but not its marker.
        if info.period.is_some() || is_marked(&self.store, &info.name).await? {
            return Ok(judge::by_schedule(info, self.grace, now));
        }
        self.refuse_batch(&info.name).await?;
        let message = format!("{:?} has no schedule that would say when it is late", info.name);
        let hint = "say how old its last success may be, in the option succeeded_within \
                    (--succeeded-within in the CLI)";
        Err(Error::new(ErrorKind::InvalidOptions, message).with_hint(hint))
    }

    async fn judge_folder(&self, folder: &str) -> Result<Vec<JobStatus>> {
        let markers = self.store.listing(marker_of(folder)).names();
        let names = markers.map_ok(|marker| marker.name[JOBS_FOLDER.len()..].to_owned());
        let found: Vec<_> = names.try_collect().await?;

        let judge = |name: String| {
            let status = self.clone();
            async move { or_unreadable(&name, status.judge_listed(&name).await) }
        };
        let verdicts: Vec<_> =
            stream::iter(found).map(judge).buffered(CONCURRENT_JOBS).boxed().try_collect().await?;
        Ok(verdicts.into_iter().flatten().collect())
    }

    /// `None` if the job is retired.
    async fn judge_listed(&self, name: &str) -> Result<Option<JobStatus>> {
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

    /// The record of a job, and the time by which to judge it.
    async fn read_record(&self, name: &str) -> Result<(LockInfo, SystemTime)> {
        let mut info = inspect_readable(&self.store.lock(name)).await?;
        let now = self.store.time_of_read(&info).await?;
        judge::refuse_future_write(&info, now)?;
        // If we have had to use our own clock, it may be a little behind.
        let now = info.last_modified.map_or(now, |written| now.max(written));

        if info.seems_expired(now) {
            info.state = LockState::Expired;
        }
        Ok((info, now))
    }

    /// Adds the output of a failure after which the job has not succeeded. If that cannot be read, the
    /// verdict is still worth having.
    async fn with_output(&self, mut verdict: JobStatus, info: &LockInfo) -> JobStatus {
        if let Some(failure) = judge::open_failure(info) {
            let output = Output::new(self.store.clone(), info.name.clone());
            verdict.output = output.read(failure.token).await.ok().flatten();
        }
        verdict
    }
}

/// Takes the scheduled job `name` off the list.
pub(crate) fn retire<'a>(store: &'a Store, name: &'a str) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        store.validate_name(Kind::Once, name)?;
        if !is_marked(store, name).await? {
            let message = format!("{name:?} is not on the list of scheduled jobs");
            return Err(Error::new(ErrorKind::NotHeld, message));
        }
        store.once(marker_of(name)).forget(Forget::force()).await?;
        Ok(())
    })
}

/// Makes a verdict of an unreadable record, which must not hide how the other jobs are doing.
fn or_unreadable(name: &str, outcome: Result<Option<JobStatus>>) -> Result<Option<JobStatus>> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::UnreadableRecord => {
            Ok(Some(judge::unreadable(name, &error)))
        }
        outcome => outcome,
    }
}

/// The lower it is, the more a job matters to the reader.
fn rank(job: &JobStatus) -> u8 {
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
    format!("{JOBS_FOLDER}{name}")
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
