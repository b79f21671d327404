//! The methods by which users reach the [recipes](crate::recipes), such as [`Store::election`].
//!
//! They are not in that folder, because it must also compile outside the library, where nobody can add
//! a method to `Store`. And they are not beside their types, so that the core knows of no recipe.

use std::sync::Arc;

use proto::types::error::Result;

use crate::admin::listing::Listing;
use crate::recipes::check::Check;
use crate::recipes::each::Each;
use crate::recipes::election::Election;
use crate::recipes::history::{self, History};
use crate::recipes::output::Output;
use crate::store::Store;

impl Store {
    /// The election called `name`. It is the lock with that name, and the lock's holder leads. The
    /// first use checks the name.
    pub fn election(&self, name: impl Into<String>) -> Election {
        Election::new(self.clone(), name.into())
    }

    /// Work on a list of items that any number of workers share. Each item runs [once](Self::once),
    /// under a key below `prefix`. The first use checks the prefix.
    pub fn each(&self, prefix: impl Into<String>) -> Each {
        Each::new(self.clone(), prefix.into())
    }

    /// A check of whether the job called `name` has succeeded recently. It also fails for a job that has
    /// never started, which no error of a job would tell you.
    ///
    /// `name` may be the prefix of a [batch](Self::each), which succeeds when all its items are done.
    /// Otherwise it is a lock, or the key of work that runs [once](Self::once), also in each period. For a key, a
    /// success is a run that has finished and was not forgotten, and never a plain hold. For a lock,
    /// it is a release that reported no trouble, so call
    /// [`mark_failed`](crate::LockGuard::mark_failed) if your work returns an error.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> leaselock::Result<()> {
    /// # let store = leaselock::open("memory:///").await?;
    /// let day = Duration::from_secs(26 * 60 * 60);
    /// assert!(!store.check("nightly").succeeded_within(day).await?.is_ok);
    ///
    /// store.lock("nightly").with(async |_| println!("working")).await?;
    /// assert!(store.check("nightly").succeeded_within(day).await?.is_ok);
    /// # Ok(())
    /// # }
    /// ```
    pub fn check(&self, name: impl Into<String>) -> Check {
        Check::new(self.clone(), name.into())
    }

    /// The text that says why an attempt under the lock or key `name` has failed, such as the message of its
    /// error. `leaselock show` prints it below the last failure, on any host.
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
    /// let _failed = once.run(work).await?;
    ///
    /// let token = once.inspect().await?.last_failure().expect("it has failed").token;
    /// assert_eq!(output.read(token).await?.as_deref(), Some("the disk is full"));
    /// # Ok(())
    /// # }
    /// ```
    pub fn output(&self, name: impl Into<String>) -> Output {
        Output::new(self.clone(), name.into())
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
        let since = self.start_time();
        // The recipe only reads through this handle, so it needs no successes of the caller's.
        let store = Store { client: self.client(), unrecorded: Arc::default() };
        history::collect(store, self.records(), since).await
    }
}
