//! [`Shards`]: numbered parts of some work, spread over the live workers of a group.

mod liveness;
mod worker;
mod writer;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::SystemTime;

use futures::future::try_join_all;
use tokio::sync::{mpsc, oneshot, watch};

use crate::driver::client::Client;
use crate::driver::sessions::SessionHandle;
use crate::lease::guard::{LeaseOp, LockGuard, ReleaseOutcome};
use crate::lease::options::LockOptions;
use crate::lease::state::LeaseWatch;
use crate::primitives::methods::common_setters;
use crate::primitives::shards::worker::WorkerTask;
use crate::primitives::shards::writer::WorkerCommand;
use crate::protocol::shards::{Assignment, MAX_SHARDS};
use crate::record::{Kind, Payload};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::{HolderId, Owner};

/// The largest number of simultaneous requests of one worker for the sessions of the others.
const AT_ONCE: usize = 16;

/// A group of workers that share numbered parts of some work, such as the partitions of a table. Cheap to clone.
/// Nothing is sent before the first [`join`](Self::join).
///
/// Every live worker has its fair share, to within one shard. When a worker joins, the others finish some shards
/// and give them up. When one dies, the others get its shards as soon as its lease has ended. There is no coordinator.
///
/// A worker costs one write and one read in a third of the TTL, whatever the number of shards. A group has up to 128
/// workers and 4,096 shards.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> leaselock::Result<()> {
/// # let store = leaselock::open("memory:///").await?;
/// # async fn work_on(shard: u32, token: u64) {}
/// let mut worker = store.shards("ingest", 4).join().await?;
/// for _ in 0..4 {
///     let shard = worker.next().await.expect("the worker has not left");
///     tokio::spawn(async move {
///         while shard.is_held() && !shard.is_revoked() {
///             work_on(shard.number(), shard.token().get()).await;
/// #           break;
///         }
///     }); // another worker may get the shard after its guard was dropped
/// }
/// worker.leave().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Shards {
    client: Arc<Client>,
    name: String,
    count: u32,
    options: LockOptions,
}

impl fmt::Debug for Shards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shards")
            .field("name", &self.name)
            .field("store", &self.client.url)
            .field("count", &self.count)
            .finish_non_exhaustive()
    }
}

/// A live worker of a group.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Member {
    /// The identity of the worker.
    pub id: HolderId,
    /// The owner.
    pub owner: Owner,
    /// Since when it has been a member, by its wall clock.
    pub since: SystemTime,
    /// What it last [told the others](ShardWorker::set_payload).
    pub payload: Option<Payload>,
    /// The shards that it has.
    pub shards: BTreeSet<u32>,
}

impl Shards {
    pub(crate) fn new(client: Arc<Client>, name: String, count: u32) -> Self {
        Self { client, name, count, options: LockOptions::default() }
    }

    /// The group's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    common_setters!(ttl owner);

    /// Joins the group as another worker.
    ///
    /// # Errors
    /// As [`Lock::acquire`](crate::Lock::acquire). [`InvalidOptions`](ErrorKind::InvalidOptions) also means that the
    /// number of shards is not 1 to 4,096, and [`LimitMismatch`](ErrorKind::LimitMismatch) that the group has another
    /// number.
    ///
    /// # Cancel safety
    /// Cancel safe: the worker leaves in the background.
    pub async fn join(&self) -> Result<ShardWorker> {
        if !(1..=MAX_SHARDS).contains(&self.count) {
            let message = format!("a group has 1 to {MAX_SHARDS} shards, not {}", self.count);
            return Err(Error::new(ErrorKind::InvalidOptions, message));
        }
        WorkerTask::start(self).await
    }

    /// The live workers, the first to join first. Reads the record of the group, and one for each worker.
    ///
    /// # Errors
    /// The name is invalid, the store does not answer, or a record is damaged.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn members(&self) -> Result<Vec<Member>> {
        let (client, name) = (Arc::clone(&self.client), self.name.clone());
        let work = async move {
            let group = client.record(Kind::Semaphore, &name)?.read_once().await?;
            let Some(record) = group.readable(&name)? else { return Ok(Vec::new()) };
            let assignment = Assignment::on_record(record).unwrap_or_default();
            let members = record.holders.iter().filter_map(|lease| Some((lease, lease.session?)));
            let members = members.map(|(lease, session)| {
                let (client, name) = (&client, session.to_string());
                let shards = assignment.shards_of(lease.id).into_keys().collect();
                async move {
                    let session = client.session_record(session)?.read_once().await?;
                    let open = session.readable(&name)?.filter(|record| !record.holders.is_empty());
                    Ok::<_, Error>(open.map(|record| Member {
                        id: lease.id,
                        owner: lease.owner.known.clone(),
                        since: lease.acquired_at.into(),
                        payload: record.payload.clone(),
                        shards,
                    }))
                }
            });
            Ok(try_join_all(members).await?.into_iter().flatten().collect())
        };
        self.client.call(work).await
    }
}

/// A worker of a group. Dropping it leaves the group in the background, once all its shards are dropped.
#[must_use = "the worker leaves the group when it is dropped"]
pub struct ShardWorker {
    shards: mpsc::UnboundedReceiver<Shard>,
    commands: mpsc::UnboundedSender<WorkerCommand>,
    session: Arc<SessionHandle>,
    changed: watch::Receiver<()>,
}

impl fmt::Debug for ShardWorker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardWorker")
            .field("session", &self.session.id)
            .field("member", &self.is_member())
            .finish_non_exhaustive()
    }
}

impl ShardWorker {
    /// The next shard for this worker. `None` after the worker has left, or has lost its lease.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<Shard> {
        self.shards.recv().await
    }

    /// A new shard, if one is there without a wait.
    pub fn try_next(&mut self) -> Option<Shard> {
        self.shards.try_recv().ok()
    }

    /// Completes when a shard is new or revoked after this call, or when the worker has left.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn changed(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut changed = self.changed.clone();
        changed.mark_unchanged();
        async move {
            let _ = changed.changed().await;
        }
    }

    /// Follows the lease of the worker, under which it has all its shards.
    pub fn watch(&self) -> LeaseWatch {
        self.session.state.watch()
    }

    /// Whether the worker is a member now, by the clocks of this process.
    pub fn is_member(&self) -> bool {
        self.session.state.is_held()
    }

    /// Tells the others something about this worker, such as its address or load: up to 16 KiB. They find it in
    /// [`members`](Shards::members).
    ///
    /// # Errors
    /// [`Lost`](ErrorKind::Lost) if the worker has lost its lease, or the store does not answer.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the write.
    pub fn set_payload(&self, payload: Payload) -> impl Future<Output = Result<()>> + use<> {
        self.session.guard.execute(LeaseOp::Renew(Some(Box::new(payload))))
    }

    /// Revokes all shards, waits until their guards are dropped, and leaves the group.
    ///
    /// # Errors
    /// The store did not confirm it. The worker's lease expires.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop it.
    pub async fn leave(mut self) -> Result<()> {
        let (done, left) = oneshot::channel();
        let _ = self.commands.send(WorkerCommand::Leave { done: Some(done) });
        // Shards that nobody has taken need no work.
        while self.shards.recv().await.is_some() {}
        left.await.unwrap_or(Ok(()))
    }
}

impl Drop for ShardWorker {
    fn drop(&mut self) {
        let _ = self.commands.send(WorkerCommand::Leave { done: None });
    }
}

/// A shard that this worker has, as the guard of a lock. Dropping or releasing it gives the shard up: then it may go
/// to any worker, also to this one again.
#[must_use = "the shard is given up when the guard is dropped"]
pub struct Shard {
    guard: LockGuard,
    number: u32,
    revoked: watch::Receiver<bool>,
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shard")
            .field("number", &self.number)
            .field("guard", &self.guard)
            .finish_non_exhaustive()
    }
}

impl Shard {
    /// The number of the shard, from 0.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// Whether another worker should get the shard. Finish what you have begun, and drop the guard.
    pub fn is_revoked(&self) -> bool {
        *self.revoked.borrow()
    }

    /// Completes when another worker should get the shard, or when the lease is lost.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn revoked(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut revoked = self.revoked.clone();
        async move {
            // An error means that the worker has ended.
            let _ = revoked.wait_for(|revoked| *revoked).await;
        }
    }

    /// Gives the shard up, and waits until that is on record.
    ///
    /// # Errors
    /// As [`LockGuard::release`].
    ///
    /// # Cancel safety
    /// Dropping the future does not stop it.
    pub async fn release(self) -> Result<ReleaseOutcome> {
        self.guard.release().await
    }
}

impl Deref for Shard {
    type Target = LockGuard;

    fn deref(&self) -> &LockGuard {
        &self.guard
    }
}
