//! The methods by which users reach the [recipes](crate::recipes), such as [`Store::election`].
//!
//! They are not in that folder, because it must also compile outside the library, where nobody can add
//! a method to `Store`. And they are not beside their types, so that the core knows of no recipe.

use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt};
use proto::types::error::{Error, ErrorKind, Result};

use crate::admin::forget::{Forget, Forgotten};
use crate::admin::listing::Listing;
use crate::driver::client::Client;
use crate::primitives::once::Once;
use crate::recipes::each::{Each, NEW_PREFIX_HINT, Part};
use crate::recipes::election::Election;
use crate::recipes::history::{self, History};
use crate::recipes::output::Output;
#[cfg(feature = "schedule")]
use crate::recipes::status::{self, StatusQuery};
use crate::store::Store;

impl Store {
    /// The leader election called `name`. It is the lock with that name, and the lock's holder
    /// leads. The first use checks the name.
    pub fn election(&self, name: impl Into<String>) -> Election {
        Election::new(self.clone(), name.into())
    }

    /// Work on a list of items that any number of workers share. Each item runs [once](Self::once),
    /// under a key below `prefix`. The first use checks the prefix.
    pub fn each(&self, prefix: impl Into<String>) -> Each {
        Each::new(self.clone(), prefix.into())
    }

    /// Creates a query for the status of jobs. It covers all work that runs [once in each
    /// period](Self::once_per), or the jobs that you name. It also notices a job that nobody
    /// starts, which no error of a job would tell you.
    ///
    /// This method needs the feature `schedule`.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// let overview = store.status().of(["nightly"]).read().await?;
    /// for job in overview.jobs.iter().filter(|job| !job.is_ok) {
    ///     println!("{} is {}", job.name, job.health);
    /// }
    /// assert!(!overview.is_ok, "it has never started");
    /// # Ok(())
    /// # }
    /// ```
    #[cfg(feature = "schedule")]
    pub fn status(&self) -> StatusQuery {
        StatusQuery::new(self.clone())
    }

    /// Takes a scheduled job off the list of [`status`](Self::status), until it runs again.
    /// Its results and its history stay.
    ///
    /// This method needs the feature `schedule`.
    ///
    /// # Errors
    /// [`NotHeld`](crate::ErrorKind::NotHeld) if there is no such job on the list, or a storage
    /// error.
    ///
    /// # Cancel safety
    /// If it is dropped, the job may or may not have been retired.
    #[cfg(feature = "schedule")]
    pub async fn retire(&self, name: &str) -> Result<()> {
        status::retire(self, name).await
    }

    /// The stored output that explains why an attempt under the lock or key `name` failed, such as its error
    /// message. `leaselock show` prints it below the last failure, on any host.
    ///
    /// Nothing is kept unless you ask for it, because everybody who can read the store can read the text.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// # async fn report() -> std::io::Result<()> { Err(std::io::Error::other("the disk is full")) }
    /// let (once, output) = (store.once("report"), store.output("report"));
    /// let work = async |guard: &leaselock::LockGuard| {
    ///     let result = report().await;
    ///     if let Err(error) = &result {
    ///         output.keep(guard.token(), error.to_string()).await.ok();
    ///     }
    ///     result
    /// };
    /// assert!(once.run(work).await.is_err());
    ///
    /// let token = once.inspect().await?.last_failure().expect("it has failed").token;
    /// assert_eq!(output.read(token).await?.as_deref(), Some("the disk is full"));
    /// # Ok(())
    /// # }
    /// ```
    #[doc(hidden)]
    pub fn output(&self, name: impl Into<String>) -> Output {
        Output::new(self.clone(), name.into())
    }
}

impl Once {
    /// Erases the result, so that **the next caller runs the work again**, and returns what was
    /// erased. Of a key that has failed, it resets the count of [attempts](Self::max_attempts).
    ///
    /// The history gets a line `forgotten` or `reset` with the operator and the reason. The token
    /// counter stays, and so does a plain holder. A run that is in progress is never touched:
    /// [`break_lease`](Self::break_lease) stops one. Work with a schedule also loses its period, and
    /// its count of missed periods.
    ///
    /// # Errors
    /// - [`NotHeld`](ErrorKind::NotHeld): the record still has a run, even one that has crashed, or
    ///   it has no result, failed attempts or period.
    /// - [`TokenMismatch`](ErrorKind::TokenMismatch): the result or last failure is another run's.
    /// - [`UnreadableRecord`](ErrorKind::UnreadableRecord): the record is corrupt. A forced break
    ///   replaces it.
    /// - [`InvalidName`](ErrorKind::InvalidName): it is a [batch](Store::each)'s own record.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop a write that has begun.
    ///
    /// # Examples
    /// ```
    /// use leaselock::once::{Forget, Outcome};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// let once = store.once("reports/2026-11");
    /// # let _ = once.run(async |_guard| Ok::<_, leaselock::Error>(1)).await?;
    /// let erased = once.forget(Forget::force().reason("the input was wrong")).await?;
    /// assert!(erased.done.is_some());
    ///
    /// let again = once.run(async |_guard| Ok::<_, leaselock::Error>(2)).await?;
    /// assert!(matches!(again, Outcome::Ran(2)));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn forget(&self, order: Forget) -> Result<Forgotten> {
        self.boxed_forget(order).await
    }

    fn boxed_forget(&self, order: Forget) -> BoxFuture<'_, Result<Forgotten>> {
        self.forget_unless_batch(order).boxed()
    }

    async fn forget_unless_batch(&self, order: Forget) -> Result<Forgotten> {
        let key = self.key();
        // Whoever asks for this expects the items to run again, which they would not.
        if let Some((prefix, Part::Batch)) = Part::of(key) {
            let message = format!("{key:?} cannot be forgotten: the batch {prefix:?} needs it");
            return Err(Error::new(ErrorKind::InvalidName, message).with_hint(NEW_PREFIX_HINT));
        }

        match self.forget_any(order).await {
            Err(error) if error.kind() == ErrorKind::NotHeld && error.hint().is_none() => {
                let Ok(Some(_)) = store_for_reading(self.client()).each(key).plan().await else {
                    return Err(error);
                };
                let message = format!("{key:?} is a batch, which cannot be forgotten as a whole");
                Err(Error::new(ErrorKind::NotHeld, message).with_hint(NEW_PREFIX_HINT))
            }
            outcome => outcome,
        }
    }
}

impl Listing {
    /// Reads each record, and merges their histories: what ran and what failed within the time that
    /// was given to [`since`](Self::since). The result is kept in memory. A [batch](Store::each)
    /// has one entry for all its successes.
    ///
    /// A record remembers 16 holds, among them its last failure and its last success.
    /// [`History::incomplete`] names the records for which that is not enough. A record that was
    /// [pruned](crate::Store::prune) has lost its history, and is not named.
    ///
    /// # Errors
    /// The first error of [`records`](Self::records).
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn history(self) -> Result<History> {
        self.boxed_history().await
    }

    fn boxed_history(self) -> BoxFuture<'static, Result<History>> {
        let since = self.start_time();
        history::collect(store_for_reading(self.client()), self.records(), since).boxed()
    }
}

/// A handle through which a recipe only reads, so that it needs no unrecorded successes of the caller's.
fn store_for_reading(client: Arc<Client>) -> Store {
    Store { client, unrecorded: Arc::default() }
}
