//! Sessions: one lease of a process for any number of locks and permits.
//!
//! A session is a lease on a record of its own, like a session in Chubby or a lease in etcd. A lock
//! *under* it has the session's id in its entry and is not renewed itself. Contenders may remove
//! that entry once the session has ended, so the lock's guard is never held for longer than the
//! session.
//!
//! Each session has a new random name, and an ended one never comes back. Otherwise a late renewal
//! could revive locks that others have already taken over (hazard H25).

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, Shared};

use crate::driver::LockTarget;
use crate::driver::client::Client;
use crate::driver::sessions::SessionHandle;
use crate::lease::guard::{ReleaseKind, ReleaseOutcome};
use crate::lease::options::LockOptions;
use crate::lease::setters::option_methods;
use crate::lease::state::{LeaseWatch, LossReason};
use crate::machine::Wait;
use crate::primitives::lock::Lock;
use crate::primitives::rwlock::RwLock;
use crate::primitives::semaphore::Semaphore;
use crate::record::Kind;
use crate::types::error::Result;
use crate::types::holder::HolderId;

/// Options for opening a [`Session`]: see [`Store::session`](crate::Store::session).
#[derive(Clone)]
#[must_use = "`open` opens the session"]
pub struct SessionBuilder {
    client: Arc<Client>,
    options: LockOptions,
}

impl fmt::Debug for SessionBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionBuilder").field("store", &self.client.url).finish_non_exhaustive()
    }
}

/// One lease of this process for any number of locks and permits. Ten thousand of them cost one
/// write per renewal. Cheap to clone.
///
/// A lock under a session waits in the same queue as any other. If it gets its turn there, it needs
/// one more write, which puts it under the session.
///
/// If the session's lease is lost, all its locks are lost. The session ends when it is
/// [closed](Self::close), or when its last handle and its last guard are dropped.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leaselock::Result<()> {
/// # let store = leaselock::open("memory:///").await?;
/// let session = store.session().open().await?;
/// let mut shards = Vec::new();
/// for number in 0..100 {
///     shards.push(session.lock(format!("shards/{number}")).acquire().await?);
/// }
/// assert!(shards.iter().all(|guard| guard.is_held())); // and one lease is renewed
/// session.close().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "the session ends with its last handle and its last guard"]
pub struct Session {
    client: Arc<Client>,
    handle: Arc<SessionHandle>,
    /// The first call of `close`, whose outcome all later ones share.
    closing: Arc<OnceLock<Closing>>,
}

type Closing = Shared<BoxFuture<'static, Result<ReleaseOutcome>>>;

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("id", &self.id())
            .field("held", &self.is_held())
            .finish_non_exhaustive()
    }
}

impl SessionBuilder {
    pub(crate) fn new(client: Arc<Client>) -> Self {
        Self { client, options: LockOptions::default() }
    }

    option_methods!("let builder = store.session()");

    /// Opens the session, with one write.
    ///
    /// # Errors
    /// As [`Lock::acquire`].
    ///
    /// # Cancel safety
    /// Cancel safe. A write that has begun is completed in the background, and undone.
    pub async fn open(self) -> Result<Session> {
        let handle = self.client.open_session(&self.options, Wait::Forever).await?;
        Ok(Session { client: self.client, handle, closing: Arc::default() })
    }
}

impl Session {
    /// The session's id. It is in the record of each lock under the session.
    pub fn id(&self) -> HolderId {
        self.handle.id
    }

    /// The lock called `name`, under this session. Its TTL is the session's.
    pub fn lock(&self, name: impl Into<String>) -> Lock {
        Lock::new(self.target(Kind::Lock, name))
    }

    /// The read-write lock called `name`, under this session.
    pub fn rwlock(&self, name: impl Into<String>) -> RwLock {
        RwLock::new(self.target(Kind::RwLock, name))
    }

    /// The semaphore called `name` with `limit` permits, under this session.
    pub fn semaphore(&self, name: impl Into<String>, limit: u32) -> Semaphore {
        Semaphore::new(self.target(Kind::Semaphore, name), limit)
    }

    /// What to acquire for a primitive under this session. It keeps the session open.
    fn target(&self, kind: Kind, name: impl Into<String>) -> LockTarget {
        LockTarget { session: Some(Arc::clone(&self.handle)), ..self.client.target(kind, name) }
    }

    /// Whether the lease is held now, by this process's clocks.
    ///
    /// Once false, it stays false, except with [late renewals](crate::StoreBuilder::late_renewals).
    pub fn is_held(&self) -> bool {
        self.handle.state.is_held()
    }

    /// The time for which the session certainly lasts without a renewal. Zero once it has ended.
    pub fn remaining(&self) -> Duration {
        self.handle.state.remaining()
    }

    /// Completes with the reason when the lease is lost. Never completes if the session is closed
    /// first.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn lost(&self) -> impl Future<Output = LossReason> + Send + 'static {
        self.handle.guard.lost()
    }

    /// Follows the lease: each renewal, the warning, and the end.
    pub fn watch(&self) -> LeaseWatch {
        LeaseWatch::new(&self.handle.state)
    }

    /// Releases everything under the session, with one write each, and ends the session. All guards
    /// are invalid at once. Every call, on any clone, returns the outcome of the first.
    ///
    /// # Errors
    /// As [`LockGuard::release`](crate::LockGuard::release), for the lease of the session.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop it.
    pub async fn close(&self) -> Result<ReleaseOutcome> {
        self.closing.get_or_init(|| self.new_closing()).clone().await
    }

    /// Whether [`close`](Self::close) has been called on any clone.
    pub fn is_closed(&self) -> bool {
        self.closing.get().is_some()
    }

    fn new_closing(&self) -> Closing {
        let client = Arc::clone(&self.client);
        let task_client = Arc::clone(&client);
        let handle = Arc::clone(&self.handle);
        let work = async move {
            // The locks come first. Once the session has ended they count as lost, and their
            // entries would stay until a contender removes them as expired.
            task_client.release_all(|_, state| state.is_under(&handle.state)).await;
            handle.guard.release_as(ReleaseKind::Release).await
        };
        async move { client.call(work).await }.boxed().shared()
    }
}
