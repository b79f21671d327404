//! Locks that are held on a majority of several independent stores.
//!
//! See [`Quorum`] for an example, and for when this is worth the cost.

// A quorum lock consists of one ordinary record per store. These are its *members*. A contender
// holds the lock while it has live entries on a majority of them. Any two majorities share a
// member, and a member has one holder at a time, so there can't be two holders.
//
// All entries of one acquisition have the same token, which is chosen like a Paxos ballot. The
// contender first reads the members (the *pre-vote*), then proposes a token larger than any that
// they report. A member *votes* by admitting the contender with exactly that token, unless it has
// already issued one at least as large. The member shared by two majorities therefore ensures that
// the later holder has the larger token. See `docs/internals/protocol.md` for the full argument,
// and for the effect of deleted records.
//
// - `vote` handles one member, and `tally` counts the members' reports.
// - `round` is one attempt to win a majority, and `acquire` runs rounds until one is won.
// - `lease` then maintains that majority behind a single guard.
// - `view` combines the members' records for readers.
//
// This module never writes a record itself. Each member's entry is an ordinary lease, managed by
// its store's driver.

mod acquire;
mod context;
mod lease;
mod round;
mod tally;
mod view;
mod vote;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use leaselock_io::runtime::clock::Clock;
use proto::machine::Wait;
use proto::record::Kind;
use proto::types::error::{Error, ErrorKind, Result};

use crate::driver::client::Client;
use crate::driver::waiting_methods;
use crate::lease::events::Call;
use crate::lease::guard::LockGuard;
use crate::lease::holding::waits_for_itself;
use crate::lease::options::LockOptions;
use crate::lease::primitive::Primitive;
use crate::lease::setters::option_methods;
use crate::lock::methods::timeout_method;
use crate::quorum::context::QuorumContext;
pub use crate::quorum::view::{QuorumInfo, QuorumMember};
use crate::storage::{OnOutage, key};

/// An odd number of independent stores that grant locks by majority.
///
/// An outage of one store neither frees a lock nor blocks it. The design was inspired by Redlock,
/// but unlike Redlock it issues fencing tokens that always increase. A `Quorum` is cheap to clone.
///
/// **Use a quorum only if you can't tolerate an outage of one store.** Each acquisition sends its
/// requests to every store, and all processes must use the same set of stores. A
/// [fence](LockGuard::fence) still protects objects on only one store, and fails if that store
/// does.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leaselock::Result<()> {
/// # let [one, two, three] = ["memory:///"; 3];
/// // For example an S3 bucket, an Azure container and a Google bucket.
/// let stores = [
///     leaselock::open(one).await?,
///     leaselock::open(two).await?,
///     leaselock::open(three).await?,
/// ];
/// let quorum = leaselock::quorum::Quorum::new(stores)?;
/// let guard = quorum.lock("failover/primary").owner("db-2").acquire().await?;
/// // … an ordinary guard, held while two of three stores agree …
/// guard.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Quorum {
    members: Arc<[Arc<Client>]>,
}

impl fmt::Debug for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Quorum")
            .field("stores", &self.urls().collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}

impl Quorum {
    /// Implements [`new`](Self::new), which is defined in `store.rs` because that is a higher
    /// layer.
    pub(crate) fn of_clients(members: Vec<Arc<Client>>) -> Result<Self> {
        let count = members.len();
        if count.is_multiple_of(2) {
            let message = format!(
                "a quorum needs an odd number of stores: {count} tolerate no more failures than {}",
                count.saturating_sub(1)
            );
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }

        // Reject duplicates: a store listed twice would have two votes, and its outage would count
        // twice. In-memory stores have no address, so we recognise their clones by the shared
        // client.
        let mut addresses = BTreeSet::new();
        for (index, member) in members.iter().enumerate() {
            let is_same_client = members[..index].iter().any(|other| Arc::ptr_eq(other, member));
            let is_same_address = match member.store.identity {
                Some(identity) => !addresses.insert(identity.address),
                None => false,
            };
            if is_same_client || is_same_address {
                let message = format!("the store {:?} is listed twice in the quorum", member.url);
                let hint = "use another bucket: a different prefix or different credentials do \
                            not make a separate store";
                return Err(Error::new(ErrorKind::InvalidOptions, message).with_hint(hint));
            }
        }
        Ok(Self { members: members.into() })
    }

    /// Returns a handle for the lock called `name` across all the stores.
    ///
    /// Names follow the same rules as for [`Store::lock`](crate::Store::lock).
    pub fn lock(&self, name: impl Into<String>) -> QuorumLock {
        let quorum = self.clone();
        QuorumLock { quorum, name: name.into(), options: LockOptions::default(), timeout: None }
    }

    /// Returns how many stores must agree.
    pub fn majority(&self) -> usize {
        self.members.len() / 2 + 1
    }

    /// Returns the stores' URLs. Options and credentials are removed, so the URLs are safe to
    /// print.
    pub fn urls(&self) -> impl Iterator<Item = &str> {
        self.members.iter().map(|member| member.url.as_str())
    }
}

/// A named lock on a [`Quorum`].
///
/// A [payload](LockOptions::payload) is set on every store. [`LockGuard::set_payload`] replaces it
/// on a majority, and on the remaining stores if possible.
///
/// A `QuorumLock` is cheap to clone, and sends no requests until the first acquisition.
#[derive(Clone)]
pub struct QuorumLock {
    quorum: Quorum,
    name: String,
    options: LockOptions,
    timeout: Option<Duration>,
}

impl fmt::Debug for QuorumLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuorumLock")
            .field("name", &self.name)
            .field("quorum", &self.quorum)
            .finish_non_exhaustive()
    }
}

impl QuorumLock {
    /// Returns the lock's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    option_methods!(r#"let lock = quorum.lock("failover/primary")"#);
    timeout_method!(r#"let lock = quorum.lock("failover/primary")"#);

    waiting_methods! {
        /// Acquires the lock, waiting until it's available.
        ///
        /// Returns as soon as the lock is held on a majority of the stores. The remaining stores
        /// are acquired in the background, with at most one attempt per renewal.
        ///
        /// If several callers try at once without waiting, it's possible that none acquires the
        /// lock.
        ///
        /// # Errors
        /// Any error from [`Lock::acquire`](crate::Lock::acquire), or
        /// [`Unavailable`](ErrorKind::Unavailable) if no majority has responded for 30 s. A failing
        /// store is tolerated as long as a majority responds.
        ///
        /// # Cancel safety
        /// Cancel safe. Any writes already made are undone in the background.
        acquire() -> LockGuard
    }

    /// Acquires the lock, runs `work`, and releases the lock, like
    /// [`Lock::with`](crate::Lock::with).
    ///
    /// # Errors
    /// Any error from [`acquire`](Self::acquire) or, once the lock is held, from
    /// [`LockGuard::with`].
    ///
    /// # Cancel safety
    /// Dropping the future drops the work and releases the lock in the background.
    /// [Tasks spawned by the work keep running](crate#work-that-outlives-its-call).
    pub fn with<T, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(&LockGuard) -> Result<T, E>,
    ) -> impl Future<Output = Result<T, E>> {
        // Boxing keeps the caller's future small, however much the closure captures.
        Box::pin(async move { self.acquire().await?.with(work).await })
    }

    /// Reads the lock's record once from each store, and compares the results.
    ///
    /// # Errors
    /// Fails if the name is invalid, or no majority has responded for 30 s. Other failures are
    /// reported in [`QuorumInfo::members`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn inspect(&self) -> Result<QuorumInfo> {
        self.read_with_retries().await
    }

    fn read_with_retries(&self) -> BoxFuture<'_, Result<QuorumInfo>> {
        Box::pin(async move {
            // Retry the whole round rather than each read, or one unavailable store would delay
            // every call.
            let client = &self.quorum.members[0];
            let mut attempts = client.store.retrier().begin(OnOutage::Retry);
            loop {
                match self.try_inspect().await {
                    Ok(info) => return Ok(info),
                    Err(error) => client.sleep_until(attempts.on_failure(error)?).await?,
                }
            }
        })
    }

    /// Like [`inspect`](Self::inspect), but without retries. Intended for callers that poll.
    ///
    /// # Errors
    /// Same as `inspect`, except that the first failure is returned.
    ///
    /// # Cancel safety
    /// Cancel safe.
    #[doc(hidden)]
    pub async fn try_inspect(&self) -> Result<QuorumInfo> {
        self.read_members().await
    }

    fn read_members(&self) -> BoxFuture<'_, Result<QuorumInfo>> {
        Box::pin(async move {
            self.check_name()?;
            let reads = self.quorum.members.iter().map(|member| async {
                let result = member.try_inspect(Kind::Lock, &self.name).await;
                QuorumMember { url: member.url.clone(), result }
            });
            QuorumInfo::from_members(&self.name, join_all(reads).await, self.quorum.majority())
        })
    }

    fn contend(&self, wait: Wait) -> BoxFuture<'_, Result<LockGuard>> {
        Box::pin(async move {
            Primitive::Quorum.ensure_supports(&self.options)?;
            let config = self.options.check()?;
            self.check_name()?;

            if wait == Wait::Forever && self.is_blocked_by_caller() {
                return Err(waits_for_itself(&self.name));
            }

            let members = Arc::clone(&self.quorum.members);
            let context =
                QuorumContext::new(self.name.clone(), members, self.quorum.majority(), config);
            let call = Call::begin(&**self.clock());
            let guard = acquire::acquire(context, wait, call.clone()).await?;
            if let Some(call) = &call {
                guard.state.report_acquired(call);
            }
            Ok(guard)
        })
    }

    /// Whether the calling code already holds the lock on so many stores that the rest can't form a
    /// majority.
    fn is_blocked_by_caller(&self) -> bool {
        let targets =
            self.quorum.members.iter().map(|member| member.target(Kind::Lock, &self.name));
        targets.filter(|target| target.nesting().is_none()).count() < self.quorum.majority()
    }

    fn clock(&self) -> &Arc<dyn Clock> {
        &self.quorum.members[0].store.clock
    }

    /// Validates the name against every member before sending any request. Otherwise a name that is
    /// too long for just one member's prefix would work until another member failed.
    fn check_name(&self) -> Result<()> {
        for member in self.quorum.members.iter() {
            key::key_of(Kind::Lock, &member.store.prefix, &self.name)?;
        }
        Ok(())
    }
}
