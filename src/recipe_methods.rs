//! The methods by which users reach the [recipes](crate::recipes), such as [`Store::election`].
//!
//! They are not in that folder, because it must also compile outside the library, where nobody can add
//! a method to `Store`. And they are not beside their types, so that the core knows of no recipe.

use std::sync::Arc;

use proto::types::error::Result;

use crate::admin::listing::Listing;
use crate::recipes::each::Each;
use crate::recipes::election::Election;
use crate::recipes::history::{self, History};
use crate::recipes::output::Output;
#[cfg(feature = "schedule")]
use crate::recipes::status::{self, Status};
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

    /// A question about how jobs are doing. It covers all work that runs
    /// [once in each period](Self::once_per), or the jobs that you name.
    /// It also notices a job that nobody starts, which no error of a job would tell you.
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
    pub fn status(&self) -> Status {
        Status::new(self.clone())
    }

    /// Takes a scheduled job off the list of [`status`](Self::status), until it runs again.
    /// Its results and its history stay.
    ///
    /// # Errors
    /// [`NotHeld`](crate::ErrorKind::NotHeld) if there is no such job on the list, or an error
    /// of the store.
    ///
    /// # Cancel safety
    /// If it is dropped, the job may or may not have been retired.
    #[cfg(feature = "schedule")]
    pub async fn retire(&self, name: &str) -> Result<()> {
        status::retire(self, name).await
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
