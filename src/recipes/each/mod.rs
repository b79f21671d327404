//! A list of items that any number of workers share, so that each item succeeds once.
//!
//! Every item is a key of [`once`](crate::once), and that alone decides who runs it. The workers know
//! nothing of each other, so they can start, stop and die at any time. All that this module adds is
//! the order in which a worker tries the keys, and the knowledge of when it may stop.

mod agenda;
mod batch;
mod items;
mod report;
mod survey;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leaselock::once::{Outcome, check_key};
use leaselock::{ErrorKind, LockGuard, LockOptions, Result, Store};

use crate::recipes::each::batch::Settings;
pub use crate::recipes::each::batch::{Batch, Claim};
use crate::recipes::each::items::Items;
pub use crate::recipes::each::report::{Failure, Progress, Report};

/// Work on a list of items, shared by all processes that make the same call. Cheap to clone.
///
/// A worker runs one item at a time, in no promised order. When nothing is left to begin, it waits
/// for the items of the others, and takes over those of workers that have died. So the call ends
/// only when every item is done or given up, and a later call runs only what is missing.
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
/// for failure in &report.failures {
///     eprintln!("{failure}");
/// }
/// assert!(report.is_success());
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Each {
    prefix: String,
    is_key_trusted: bool,
    options: LockOptions,
    settings: Settings,
}

impl fmt::Debug for Each {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Each")
            .field("prefix", &self.prefix)
            .field("store", &self.settings.store.url())
            .finish_non_exhaustive()
    }
}

impl Each {
    pub(crate) fn new(store: Store, prefix: String) -> Self {
        let settings = Settings::new(store);
        Self { prefix, is_key_trusted: false, options: LockOptions::default(), settings }
    }

    /// What the keys of the items begin with, before their last slash.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Replaces all options, also those that were set before, so call it first. [`LockOptions`] says
    /// which of them work here.
    #[must_use = "it returns the changed value"]
    pub fn options(mut self, options: LockOptions) -> Self {
        self.options = options;
        self
    }

    /// How long the lease of an item lasts without renewal, 30 s by default: see [`LockOptions::ttl()`].
    #[must_use = "it returns the changed value"]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.options = self.options.ttl(ttl);
        self
    }

    /// A label that shows others who this is: see [`LockOptions::owner()`].
    #[must_use = "it returns the changed value"]
    pub fn owner(mut self, label: impl Into<String>) -> Self {
        self.options = self.options.owner(label);
        self
    }

    /// Free text for the record: see [`LockOptions::note()`].
    #[must_use = "it returns the changed value"]
    pub fn note(mut self, text: impl Into<String>) -> Self {
        self.options = self.options.note(text);
        self
    }

    /// Whether the store's clock may prove that the lease of another has expired: see
    /// [`LockOptions::store_clock()`].
    #[must_use = "it returns the changed value"]
    pub fn store_clock(mut self, on: bool) -> Self {
        self.options = self.options.store_clock(on);
        self
    }

    /// Gives an item up after this many attempts of all workers together, crashes included: see
    /// [`Once::max_attempts`](crate::once::Once::max_attempts). Later calls leave it alone too, unless
    /// they have a higher limit or you [forget](crate::once::Once::forget) its key.
    ///
    /// Without a limit, a worker tries each item at most once, and not at all if its work has failed
    /// elsewhere since this worker began. It still takes over after a crash or an interruption, and
    /// a later call tries the failed items again.
    #[must_use = "it returns the changed value"]
    pub fn max_attempts(mut self, limit: u32) -> Self {
        self.settings.max_attempts = Some(limit);
        self
    }

    /// The least time between two attempts at an item: see
    /// [`Once::retry_after`](crate::once::Once::retry_after). Workers run other items meanwhile.
    #[must_use = "it returns the changed value"]
    pub fn retry_after(mut self, time: Duration) -> Self {
        self.settings.retry_after = Some(time);
        self
    }

    /// How long an item counts as done: see [`Once::retention`](crate::once::Once::retention).
    /// Default: forever. Choose it longer than the batch and all its repetitions.
    #[must_use = "it returns the changed value"]
    pub fn retention(mut self, time: Duration) -> Self {
        self.settings.retention = Some(time);
        self
    }

    /// For how long a success is tried again if the store fails: see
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

    /// Runs `work` for the items that fall to this worker, and returns when all are done or given
    /// up. **Failed items are no error**, so look at [`Report::is_success`].
    ///
    /// A loss of an item's lease drops its work, and counts as an attempt. The store gets only the
    /// type of an error that `work` returns, because its text may have secrets. The text goes into
    /// the log, and into this worker's report.
    ///
    /// # Errors
    /// As [`start`](Self::start) and [`Batch::next`], and
    /// [`Unconfirmed`](ErrorKind::Unconfirmed) as [`Once::run`](crate::once::Once::run).
    ///
    /// # Cancel safety
    /// Dropping the future drops the work of the current item, which another worker then takes over.
    /// If the work has returned, its success is recorded all the same.
    pub async fn run<E: fmt::Display>(
        &self,
        items: impl IntoIterator<Item = impl Into<String>>,
        mut work: impl AsyncFnMut(&str, &LockGuard) -> Result<(), E>,
    ) -> Result<Report> {
        let mut batch = self.start(items)?;
        // For each item, the number and the error of the last attempt that has failed here.
        let mut own_errors = HashMap::new();

        while let Some(Claim { item, key, run }) = batch.next().await? {
            let attempt = run.attempt();
            let attempted = async |guard: &LockGuard| work(&item, guard).await;
            match run.with(attempted).await {
                Ok(Outcome::Failed(error)) => {
                    tracing::warn!(key, attempt, %error, "the work of an item has failed");
                    own_errors.insert(item, (attempt, error.to_string()));
                }
                Ok(_) => {}
                // The batch finds out what has become of the item.
                Err(error) if error.kind() == ErrorKind::Lost => {
                    tracing::warn!(key, attempt, %error, "the lease of an item was lost");
                }
                Err(error) => return Err(error),
            }
        }

        let mut report = batch.report();
        for failure in &mut report.failures {
            if let Some((attempt, text)) = own_errors.remove(&failure.item)
                && attempt == failure.attempts
            {
                failure.reason = text;
            }
        }
        Ok(report)
    }

    /// Makes a worker for work that is not a closure. It sends no request. An item is any text that
    /// is not empty, and equal items count once.
    ///
    /// # Errors
    /// [`InvalidName`](ErrorKind::InvalidName): an item is empty, or the prefix is no valid name, is
    /// too long, or seems to be made from a missing value.
    ///
    /// # Examples
    /// ```
    /// use leaselock::each::Claim;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn load(_file: &str) -> std::io::Result<u32> { Ok(7) }
    /// let mut batch = store.each("import/2026-12-29").start(["a.csv", "b.csv"])?;
    /// while let Some(Claim { item, run, .. }) = batch.next().await? {
    ///     match run.guard().run(load(&item)).await? {
    ///         Ok(rows) => run.finish(&rows).await?,
    ///         Err(error) => {
    ///             run.fail(error.to_string()).await?;
    ///         }
    ///     }
    /// }
    /// assert_eq!(batch.report().done, 2);
    /// # Ok(())
    /// # }
    /// ```
    pub fn start(&self, items: impl IntoIterator<Item = impl Into<String>>) -> Result<Batch> {
        if !self.is_key_trusted {
            check_key(&self.prefix, &[])?;
        }
        let texts = items.into_iter().map(Into::into);
        let items = Items::new(&self.settings.store, &self.prefix, texts)?;
        Ok(Batch::new(self.settings.clone(), self.options.clone(), items))
    }
}
