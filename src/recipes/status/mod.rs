//! Reports the status of scheduled jobs. See [`Store::status`](crate::Store::status). Requires the
//! `schedule` feature.
//!
//! A store may have millions of keys for payments and batch items, so we never list them all.
//! Instead, calls to a scheduled job write a *marker*: the key `=jobs/NAME`. We list only the
//! markers, and evaluate each job from its own record.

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

/// The maximum number of jobs to read concurrently.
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
    /// A name matches the job with that name and all jobs under it. A name that ends with a slash
    /// matches only the jobs under it. A name that matches nothing is reported as
    /// [`Absent`](Health::Absent).
    pub fn of(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.names.extend(names.into_iter().map(Into::into));
        self
    }

    /// Sets the grace period after each firing time.
    ///
    /// During the grace period, it's fine if the job hasn't started yet, or if the previous
    /// period's run is still going. Defaults to an hour, or half a period if that's shorter.
    pub fn grace(mut self, time: Duration) -> Self {
        self.grace = Some(time);
        self
    }

    /// Sets the maximum age of each [named](Self::of) job's last success.
    ///
    /// This is required for a job without a schedule. When it's set, each name matches only that
    /// job, and not the jobs under it.
    ///
    /// The age is then the only criterion, even for a scheduled job, so occasional failures are
    /// tolerated. The [grace period](Self::grace) is ignored.
    ///
    /// What counts as a success depends on the job:
    /// - For a lock, it's a release that reported no problem, so call
    ///   [`mark_failed`](crate::LockGuard::mark_failed) if your work returns an error.
    /// - For a key, it's a run whose result was recorded and hasn't been forgotten. Holding the key
    ///   as a plain lock never counts.
    pub fn succeeded_within(mut self, age: Duration) -> Self {
        self.succeeded_within = Some(age);
        self
    }

    /// Evaluates the jobs, without writing anything.
    ///
    /// This lists the scheduled jobs, once per name if you gave names, and reads a few records per
    /// job. Other keys in the store don't add any requests.
    ///
    /// # Errors
    /// It isn't an error if a job needs attention or if the store has no jobs. Check
    /// [`Overview::is_ok`] for those cases.
    /// - [`InvalidOptions`](ErrorKind::InvalidOptions) if:
    ///   - a named job needs [`succeeded_within`](Self::succeeded_within), but it isn't set;
    ///   - `succeeded_within` is zero, or is used with a prefix; or
    ///   - a name refers to a batch. Use [`Each::inspect`] for batches.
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
        // Finding no jobs is a problem, or a monitor with a mistyped store URL would never alert.
        let is_ok = !jobs.is_empty() && jobs.iter().all(|job| job.is_ok);
        Ok(Overview { is_ok, jobs })
    }

    fn check_age(&self, names: &[String]) -> Result<()> {
        let Some(age) = self.succeeded_within else { return Ok(()) };
        let message = if age.is_zero() {
            "the maximum age of the last success must be more than zero"
        } else if names.iter().any(|name| is_prefix(name)) {
            "jobs without a schedule cannot be listed, so a maximum age needs each job's name, \
             not a prefix"
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorKind::InvalidOptions, message))
    }

    /// Fails if `name` is the prefix of a batch. Called for names that aren't scheduled jobs.
    async fn refuse_batch(&self, name: &str) -> Result<()> {
        let prefix = name.strip_suffix('/').unwrap_or(name);
        // This lookup is only a guess, so treat an error as "no batch". The caller reports a
        // problem with the name either way.
        let Ok(Some(_)) = Each::new(self.store.clone(), prefix.to_owned()).plan().await else {
            return Ok(());
        };
        let message = format!("{prefix:?} is a batch, and `status` judges only jobs");
        let hint = format!(
            "`leaselock show {}` or the batch's `inspect` shows its progress; to monitor it, \
             run it from a scheduled job",
            leaselock::text::operand(prefix)
        );
        Err(Error::new(ErrorKind::InvalidOptions, message).with_hint(hint))
    }

    /// Returns the status of the lock or key called `name`, or `None` if it has no record.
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
        // Check the marker too: `forget` erases a job's schedule until its next call, but keeps the
        // marker.
        if info.period.is_some() || is_marked(&self.store, &info.name).await? {
            return Ok(judge::by_schedule(info, self.grace, now));
        }
        self.refuse_batch(&info.name).await?;
        let message =
            format!("{:?} has no schedule, so `status` cannot tell whether it is late", info.name);
        let hint = "set the maximum age of its last success in the option succeeded_within \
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

    /// Returns the status of a job whose marker was listed, or `None` if the job is retired.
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

    /// Reads a job's record, and returns it with the time to use as "now" when evaluating it.
    async fn read_record(&self, name: &str) -> Result<(LockInfo, SystemTime)> {
        let mut info = inspect_readable(&self.store.lock(name)).await?;
        let now = self.store.time_of_read(&info).await?;
        judge::refuse_future_write(&info, now)?;
        // If `now` fell back to the local clock, it may be slightly behind the store's.
        let now = info.last_modified.map_or(now, |written| now.max(written));

        if info.seems_expired(now) {
            info.state = LockState::Expired;
        }
        Ok((info, now))
    }

    /// Adds the stored output of the last failure, unless the job has succeeded since. Ignores read
    /// errors, because the status is still useful without the output.
    async fn with_output(&self, mut verdict: JobStatus, info: &LockInfo) -> JobStatus {
        if let Some(failure) = judge::open_failure(info) {
            let output = Output::new(self.store.clone(), info.name.clone());
            verdict.output = output.read(failure.token).await.ok().flatten();
        }
        verdict
    }
}

/// Removes the scheduled job `name` from the status list by forgetting its marker.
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

/// Converts an `UnreadableRecord` error into a status, so that one bad record doesn't hide the
/// status of the other jobs.
fn or_unreadable(name: &str, outcome: Result<Option<JobStatus>>) -> Result<Option<JobStatus>> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::UnreadableRecord => {
            Ok(Some(judge::unreadable(name, &error)))
        }
        outcome => outcome,
    }
}

/// Returns the sort key for the overview. The most important jobs have the lowest rank.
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

/// Whether `name` is a scheduled job that hasn't been retired.
async fn is_marked(store: &Store, name: &str) -> Result<bool> {
    match inspect_readable(&store.lock(marker_of(name))).await {
        Ok(marker) => Ok(marker.done.is_some()),
        // The name is too long to have a marker.
        Err(error) if error.kind() == ErrorKind::InvalidName => Ok(false),
        Err(error) => Err(error),
    }
}
