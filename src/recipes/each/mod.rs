//! A list of items that any number of workers share, so that each item succeeds once.
//!
//! Every item is a key of [`once`](crate::once), and that alone decides who runs it. The workers know
//! nothing of each other, so they can start, stop and die at any time. What this module adds is the order
//! in which a worker tries the items, and the rule for when it may stop.
//!
//! The items under one prefix form a *batch*. A batch never begins again under its prefix, and no
//! worker erases a success. A batch's status is not stored, but [counted](Each::inspect) from the
//! records of its items.

mod agenda;
mod batch;
mod blame;
mod inspect;
mod items;
mod names;
mod record;
mod report;
mod segments;
mod settings;
mod summary;
mod survey;
mod team;

use std::collections::HashMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, join_all};
use leaselock::inspect::Kind;
use leaselock::once::check_key;
use leaselock::{Error, ErrorKind, LockGuard, LockOptions, Result, Store, escape};

pub use crate::recipes::each::batch::{Batch, Claim};
pub use crate::recipes::each::inspect::{BatchInfo, RunningItem};
use crate::recipes::each::items::Index;
pub use crate::recipes::each::items::Items;
pub(crate) use crate::recipes::each::names::NEW_PREFIX_HINT;
pub use crate::recipes::each::names::Part;
use crate::recipes::each::record::BatchRecord;
pub use crate::recipes::each::record::Plan;
pub use crate::recipes::each::report::{Failure, Progress, Report, shorten};
use crate::recipes::each::settings::Settings;
use crate::recipes::each::team::Member;
pub use crate::recipes::each::team::Team;

/// What [`Once::retention`](crate::once::Once::retention) accepts.
const RETENTIONS: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(36_525 * 24 * 60 * 60);

/// Work on a list of items, shared by all processes that make the same call. Cheap to clone.
///
/// A worker runs one item at a time, in no guaranteed order. When nothing is left to begin, it
/// waits for the items of the others, and takes over those of workers that have died. So the call
/// ends only when every item is done or given up, and a later call runs only what is missing.
///
/// The key of an item is `PREFIX/` and its [escaped](crate::escape) text. As with
/// [`Once`](crate::once::Once), **a crash can repeat the work** of an item.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leaselock::Result<()> {
/// # let store = leaselock::open("memory:///").await?;
/// # async fn load(_file: &str) -> std::io::Result<()> { Ok(()) }
/// let files = ["in/a.csv", "in/b.csv", "in/c.csv"];
/// let each = store.each("import/2026-12-29").max_attempts(3);
/// let report = each.run(files, async |file, _guard| load(file).await).await?;
/// assert_eq!(report.done, 3);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Each {
    is_key_trusted: bool,
    settings: Settings,
}

impl fmt::Debug for Each {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Each")
            .field("prefix", &self.settings.prefix)
            .field("store", &self.settings.store.url())
            .finish_non_exhaustive()
    }
}

impl Each {
    pub(crate) fn new(store: Store, prefix: String) -> Self {
        Self { is_key_trusted: false, settings: Settings::new(store, prefix) }
    }

    /// What the keys of the items begin with, before their last slash.
    pub fn prefix(&self) -> &str {
        &self.settings.prefix
    }

    /// Replaces all options, also those that were set before, so call it first. [`LockOptions`] says
    /// which of them work here.
    #[must_use = "it returns the changed value"]
    pub fn options(mut self, options: LockOptions) -> Self {
        self.settings.options = options;
        self
    }

    /// How long the lease of an item lasts without renewal, 30 s by default: see [`LockOptions::ttl()`].
    #[must_use = "it returns the changed value"]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.settings.options = self.settings.options.ttl(ttl);
        self
    }

    /// A label that shows others who this is: see [`LockOptions::owner()`].
    #[must_use = "it returns the changed value"]
    pub fn owner(mut self, label: impl Into<String>) -> Self {
        self.settings.options = self.settings.options.owner(label);
        self
    }

    /// Free text for the record: see [`LockOptions::note()`].
    #[must_use = "it returns the changed value"]
    pub fn note(mut self, text: impl Into<String>) -> Self {
        self.settings.options = self.settings.options.note(text);
        self
    }

    /// Whether the store's clock may prove that another holder's lease has expired: see
    /// [`LockOptions::store_clock()`].
    #[must_use = "it returns the changed value"]
    pub fn store_clock(mut self, on: bool) -> Self {
        self.settings.options = self.settings.options.store_clock(on);
        self
    }

    /// Gives up on an item after this many attempts of all workers together, crashes included: see
    /// [`Once::max_attempts`](crate::once::Once::max_attempts). Later calls leave it alone too, unless
    /// they have a higher limit or you [forget](crate::once::Once::forget) its key.
    ///
    /// While others take part, a worker whose attempts fail leaves the last one of each item to them.
    /// If it sees nobody, it takes that attempt after about 5 s. An item that has crashed makes its
    /// last attempt while no other item of [its call](Self::run_concurrently) is running.
    ///
    /// Without a limit, a worker tries each item at most once, and a call whose items succeed gives up none
    /// that it has not tried. So a bad item gets an attempt or two from each such call, in turn. Workers
    /// still take over after a crash or an interruption, and a later call tries the failed items again.
    #[must_use = "it returns the changed value"]
    pub fn max_attempts(mut self, limit: u32) -> Self {
        self.settings.max_attempts = Some(limit);
        self
    }

    /// Starts no further item once this many attempts of this call have gone wrong, as GNU parallel
    /// does with `--halt soon,fail=N`. Running items continue, and so do other calls. The report
    /// then [says so](Report::is_halted).
    #[must_use = "it returns the changed value"]
    pub fn max_failures(mut self, limit: u32) -> Self {
        self.settings.max_failures = Some(limit);
        self
    }

    /// Whether a worker waits when others hold all remaining items. Default: yes.
    ///
    /// Without that, it ends, and its report says how many are [open](Report::open). It still stays for an
    /// item that nobody holds, such as one whose next attempt is not due. It leaves a
    /// [last attempt](Self::max_attempts) to others only if it has had no success, or three failures since.
    ///
    /// At least one worker has to wait, or nobody takes over from one that dies.
    ///
    /// **Do not turn it off inside [`once`](crate::once).** An `Ok` may then have open items, and the key
    /// would count as done even if they fail later.
    #[must_use = "it returns the changed value"]
    pub fn wait(mut self, on: bool) -> Self {
        self.settings.waits = on;
        self
    }

    /// The minimum delay between two attempts at an item: see
    /// [`Once::retry_after`](crate::once::Once::retry_after). Workers run other items meanwhile.
    #[must_use = "it returns the changed value"]
    pub fn retry_after(mut self, time: Duration) -> Self {
        self.settings.retry_after = Some(time);
        self
    }

    /// How long an item counts as done: see [`Once::retention`](crate::once::Once::retention).
    /// Default: forever. Make it longer than the batch and all its reruns.
    #[must_use = "it returns the changed value"]
    pub fn retention(mut self, time: Duration) -> Self {
        self.settings.retention = Some(time);
        self
    }

    /// How long to retry recording a success if the store fails: see
    /// [`Once::record_timeout`](crate::once::Once::record_timeout).
    #[must_use = "it returns the changed value"]
    pub fn record_timeout(mut self, time: Duration) -> Self {
        self.settings.record_timeout = Some(time);
        self
    }

    /// Accepts a prefix with a word such as `null` or `None`: see
    /// [`Once::trust_key`](crate::once::Once::trust_key). Items may always have such words.
    #[must_use = "it returns the changed value"]
    pub fn trust_key(mut self, is_trusted: bool) -> Self {
        self.is_key_trusted = is_trusted;
        self
    }

    /// Calls `observe` whenever a worker's [`Progress`] changes, also while it waits for others. It
    /// runs in the worker's task, so it must not block.
    #[must_use = "it returns the changed value"]
    pub fn on_progress(mut self, observe: impl Fn(Progress) + Send + Sync + 'static) -> Self {
        self.settings.observer = Some(Arc::new(observe));
        self
    }

    /// Runs `work` for the items that this worker claims, and returns when all are done or given
    /// up. If an item fails, the others continue, and the call fails at its end.
    ///
    /// A loss of an item's lease drops its work, and counts as an attempt. The store gets only the
    /// type of an error that `work` returns, because its message may contain secrets. The message
    /// goes into the log, and into this worker's report.
    ///
    /// Each item gets a clone of `work`. To change a variable from it, put that into a `Mutex`, or write
    /// the loop yourself with [`start`](Self::start).
    ///
    /// # Errors
    /// - [`GaveUp`](ErrorKind::GaveUp): items have failed, or were left undone at the
    ///   [limit on failures](Self::max_failures). `error.find::<Report>()` returns the report.
    /// - [`Unconfirmed`](ErrorKind::Unconfirmed), as [`Once::run`](crate::once::Once::run).
    /// - Others as [`start`](Self::start) and [`Batch::next`].
    ///
    /// # Cancel safety
    /// Dropping the future drops the work of the current item, which another worker then takes over.
    /// If the work has returned, its success is recorded anyway. [Tasks that the work spawned keep
    /// running](crate#work-that-outlives-its-call).
    pub async fn run<E: fmt::Display>(
        &self,
        items: impl IntoIterator<Item = impl AsRef<str>>,
        work: impl AsyncFn(&str, &LockGuard) -> Result<(), E> + Clone,
    ) -> Result<Report> {
        // A worker takes some kilobytes, which the box keeps out of the caller's future.
        conclude(vec![Box::pin(work_through(self.start(items)?, work)).await?])
    }

    /// [Runs](Self::run) `work` on up to `concurrency` items at a time, all in the caller's task.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn fetch(_url: &str) -> std::io::Result<()> { Ok(()) }
    /// let urls = ["https://example.com/a", "https://example.com/b"];
    /// let each = store.each("fetch");
    /// each.run_concurrently(urls, 8, async |url, _| fetch(url).await).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`run`](Self::run), and [`InvalidOptions`](ErrorKind::InvalidOptions) if `concurrency` is 0.
    /// It returns when no work is running any more.
    ///
    /// # Cancel safety
    /// As [`run`](Self::run).
    pub async fn run_concurrently<E: fmt::Display>(
        &self,
        items: impl IntoIterator<Item = impl AsRef<str>>,
        concurrency: usize,
        work: impl AsyncFn(&str, &LockGuard) -> Result<(), E> + Clone,
    ) -> Result<Report> {
        let mut workers = Vec::new();
        for batch in self.start_many(items, concurrency)? {
            workers.push(work_through(batch, work.clone()));
        }
        conclude(join_all(workers).await.into_iter().collect::<Result<_>>()?)
    }

    /// Creates a worker for work that is not a closure. It sends no request. An item is any
    /// non-empty string, and equal items count once.
    ///
    /// # Errors
    /// [`InvalidName`](ErrorKind::InvalidName): an item is empty, or the prefix is not a valid name, is too
    /// long, or seems to be made from a missing value. [`InvalidOptions`](ErrorKind::InvalidOptions): a
    /// limit is 0, or the retention is invalid.
    ///
    /// # Examples
    /// ```
    /// use leaselock::each::Claim;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn load(_file: &str) -> std::io::Result<()> { Ok(()) }
    /// let mut batch = store.each("import/2026-12-29").start(["a.csv", "b.csv"])?;
    /// while let Some(Claim { item, run, .. }) = batch.next().await? {
    ///     match run.guard().run(load(&item)).await? {
    ///         Ok(()) => run.finish(&()).await?,
    ///         Err(error) => {
    ///             run.fail(error.to_string()).await?;
    ///         }
    ///     }
    /// }
    /// batch.report().into_result()?; // fails if an item has failed
    /// # Ok(())
    /// # }
    /// ```
    pub fn start(&self, items: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Batch> {
        let items = Items::new(items)?;
        self.validate(&items)?;
        Ok(Batch::new(self.settings.clone(), items, None))
    }

    /// As [`start`](Self::start), for `count` workers in this process, or one for each item if those are
    /// fewer. They share the list, and are a [`Team`]. Drive or drop all of them, since one may wait
    /// for the end of the others, and [merge](Report::merge) their reports.
    ///
    /// # Errors
    /// As [`start`](Self::start), also if `count` is 0.
    #[doc(hidden)]
    pub fn start_many(
        &self,
        items: impl IntoIterator<Item = impl AsRef<str>>,
        count: usize,
    ) -> Result<Vec<Batch>> {
        if count == 0 {
            return Err(invalid_options("a batch needs at least one worker, not 0"));
        }
        let items = Items::new(items)?;
        self.validate(&items)?;

        let start = |team| Batch::new(self.settings.clone(), items.clone(), team);
        Ok(match count.min(items.len()) {
            0 | 1 => vec![start(None)],
            size => {
                let team = Member::team_of(size, items.len());
                team.into_iter().map(|member| start(Some(Box::new(member)))).collect()
            }
        })
    }

    /// As [`start`](Self::start), for a list that was prepared before, and for a worker that may be one
    /// of a `team` of processes.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    #[doc(hidden)]
    pub fn start_in(&self, items: &Items, team: Option<Box<dyn Team>>) -> Result<Batch> {
        self.validate(items)?;
        Ok(Batch::new(self.settings.clone(), items.clone(), team))
    }

    /// A dry run: the items that are neither done nor given up, in the order of the list. It skips the
    /// reads that a real call would skip, and writes nothing.
    ///
    /// # Errors
    /// As [`start`](Self::start) and [`Batch::next`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    #[doc(hidden)]
    pub async fn pending<'a>(&self, items: &'a Items) -> Result<Vec<&'a str>> {
        self.validate(items)?;
        let pending = self.boxed_pending(items).await?;
        Ok(pending.into_iter().map(|index| items.text(index)).collect())
    }

    /// Counts the items that have succeeded, are running or have failed. `None` if the batch has never begun.
    ///
    /// It lists the names below the prefix. Every key directly below it counts as an item and costs one
    /// read.
    ///
    /// # Errors
    /// [`InvalidName`](ErrorKind::InvalidName), [`UnreadableRecord`](ErrorKind::UnreadableRecord), or a
    /// storage error. The unreadable record of an item is only a [`Failure`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn inspect(&self) -> Result<Option<BatchInfo>> {
        self.boxed_count().await
    }

    /// Reads the plan of the batch, with one request. `None` if the batch has never begun.
    ///
    /// # Errors
    /// [`InvalidName`](ErrorKind::InvalidName), [`UnreadableRecord`](ErrorKind::UnreadableRecord), or an
    /// error of the store.
    ///
    /// # Cancel safety
    /// Cancel safe.
    #[doc(hidden)]
    pub async fn plan(&self) -> Result<Option<Plan>> {
        Plan::of(&BatchRecord::new(&self.settings).read().await?)
    }

    fn boxed_pending<'a>(&'a self, items: &'a Items) -> BoxFuture<'a, Result<Vec<Index>>> {
        inspect::pending(&self.settings, items).boxed()
    }

    fn boxed_count(&self) -> BoxFuture<'_, Result<Option<BatchInfo>>> {
        inspect::count(&self.settings).boxed()
    }

    /// Checks all that can be checked now, so that a bad item does not end the batch after hours of work.
    fn validate(&self, items: &Items) -> Result<()> {
        let Settings { store, prefix, options, .. } = &self.settings;
        if !self.is_key_trusted {
            check_key(prefix, &[])?;
        }
        store.validate_name(Kind::Once, prefix)?;
        store.validate_name(Kind::Once, &names::batch_key(prefix))?;
        // An escaped item can only be too long, which under most prefixes not even the longest is.
        let longest = format!("{prefix}/{}", escape([0xFF; 200])?);
        if store.validate_name(Kind::Once, &longest).is_err() {
            for index in items.indices() {
                store.validate_name(Kind::Once, &items.key(prefix, index))?;
            }
        }

        if self.settings.max_attempts == Some(0) {
            return Err(invalid_options("the limit on attempts must be at least 1, not 0"));
        }
        if self.settings.max_failures == Some(0) {
            return Err(invalid_options("the limit on failures must be at least 1, not 0"));
        }
        // The first key would refuse it too, but only after the batch had begun, and a dry run never.
        if let Some(retention) = self.settings.retention {
            if !RETENTIONS.contains(&retention) {
                let message = format!("the retention must be 1 s to 100 years, not {retention:?}");
                return Err(invalid_options(&message));
            }
            if !options.store_clock {
                return Err(invalid_options("a retention needs the store's clock")
                    .with_hint("leave out the retention, or leave `store_clock` on"));
            }
        }
        Ok(())
    }
}

/// The texts of the errors that the work has returned here, by the item and the number of its attempt.
type OwnErrors = HashMap<(String, u32), String>;

/// Keeps the errors of the work apart from ours, also if the work uses this library itself.
enum AttemptError {
    Work(String),
    Library(Error),
}

impl From<Error> for AttemptError {
    fn from(error: Error) -> Self {
        Self::Library(error)
    }
}

/// Calls `work` by value. The compiler cannot prove that the future of a call by reference is `Send`.
async fn call_once<T>(
    work: impl AsyncFnOnce(&str, &LockGuard) -> T,
    item: &str,
    guard: &LockGuard,
) -> T {
    work(item, guard).await
}

/// Runs `work` for each item that `batch` claims.
async fn work_through<E: fmt::Display>(
    mut batch: Batch,
    work: impl AsyncFn(&str, &LockGuard) -> Result<(), E> + Clone,
) -> Result<(Report, OwnErrors)> {
    let mut own_errors = HashMap::new();

    while let Some(Claim { item, key, run }) = batch.next().await? {
        let attempt = run.attempt();
        let work = work.clone();
        let attempted = async |guard: &LockGuard| {
            call_once(work, &item, guard).await.map_err(|error| {
                guard.mark_failed_with::<E>();
                AttemptError::Work(format!("{error:#}"))
            })
        };
        if let Err(error) = run.with(attempted).await {
            on_attempt_failed(error, &key, (item, attempt), &mut own_errors)?;
        }
    }

    Ok((batch.report(), own_errors))
}

/// Notes the `error` of an attempt, and returns it if the worker cannot go on.
fn on_attempt_failed(
    error: AttemptError,
    key: &str,
    (item, attempt): (String, u32),
    own_errors: &mut OwnErrors,
) -> Result<()> {
    match error {
        AttemptError::Work(error) => {
            tracing::warn!(key, attempt, %error, "the work of an item failed");
            own_errors.insert((item, attempt), error);
        }
        // The batch finds out what has become of the item.
        AttemptError::Library(error) if error.kind() == ErrorKind::Lost => {
            tracing::warn!(key, attempt, %error, "the lease of an item was lost");
        }
        AttemptError::Library(error) => return Err(error),
    }
    Ok(())
}

/// The result of a call whose `workers` have all ended.
fn conclude(workers: Vec<(Report, OwnErrors)>) -> Result<Report> {
    let (reports, own_errors): (Vec<_>, Vec<_>) = workers.into_iter().unzip();
    let mut report = reports.into_iter().reduce(Report::merge).unwrap_or_default();

    // The store has only the type of an error. Its text is with the worker that has made the attempt.
    let mut texts: OwnErrors = own_errors.into_iter().flatten().collect();
    for failure in &mut report.failures {
        if let Some(text) = texts.remove(&(failure.item.clone(), failure.attempts)) {
            failure.reason = text;
        }
    }
    report.into_result()
}

fn invalid_options(message: &str) -> Error {
    Error::new(ErrorKind::InvalidOptions, message)
}
