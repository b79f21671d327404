//! `run --shards`: one child for all the shards that this worker has.
//!
//! The library divides the shards of a group among its live workers, hands them out one by one, and
//! *revokes* a shard that another worker should get. A child, however, learns its shards only when
//! it starts. So [`ShardGroup`] collects them into a [`ShardSet`], and the child is restarted
//! whenever that set changes.
//!
//! The group keeps the guards from one child to the next, and gives a revoked shard up only when no
//! child runs. Otherwise two workers could work on the same shard.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use leaselock::inspect::{LockInfo, PastHolder};
use leaselock::shards::{Shard, ShardWorker, Shards};
use leaselock::{FencingToken, LeaseWatch, Lock, LockGuard};
use tokio::sync::{Mutex, watch};

use crate::acquire::work_end::WorkEnd;
use crate::clock::{self, Timestamp};

/// This process as a worker in a group. It joins when it first asks for shards.
#[derive(Debug)]
pub(crate) struct ShardGroup {
    shards: Shards,
    /// The group's record seen as a lock, which is only used to inspect it.
    members: Lock,
    membership: Mutex<Option<Membership>>,
    /// How the last child has ended. A shard is marked with that only when it is given up, because
    /// a later child may still finish the work on it.
    last_end: watch::Sender<WorkEnd>,
}

#[derive(Debug)]
struct Membership {
    worker: ShardWorker,
    /// The guards of our shards. Dropping one releases its shard.
    held: Vec<Arc<Shard>>,
}

/// The shards with which one child starts. There is at least one.
pub(crate) struct ShardSet {
    tokens: Vec<(u32, FencingToken)>,
    watch: LeaseWatch,
    /// The shard with the lowest number.
    first: Arc<Shard>,
    changed: Shared<BoxFuture<'static, ()>>,
    previous: Option<Box<PastHolder>>,
    last_end: watch::Sender<WorkEnd>,
}

impl ShardSet {
    /// The number and the fencing token of each shard, sorted by number.
    pub(crate) fn tokens(&self) -> &[(u32, FencingToken)] {
        &self.tokens
    }

    /// The hold before ours of one of the shards, if possible of one whose work may be half done.
    pub(crate) fn previous(&self) -> Option<PastHolder> {
        self.previous.as_deref().cloned()
    }

    /// How the last child of this worker has ended. It is a success if there was none.
    pub(crate) fn last_end(&self) -> WorkEnd {
        self.last_end.borrow().clone()
    }

    /// Notes how the child of these shards has ended.
    pub(crate) fn on_child_ended(&self, end: WorkEnd) {
        self.last_end.send_replace(end);
    }

    /// Follows the worker's lease, under which it has all its shards.
    pub(crate) fn watch(&self) -> &LeaseWatch {
        &self.watch
    }

    /// Completes when the child should work on other shards. That is when a shard is new or
    /// revoked, or the worker has left its group. It counts from when the set was made, so a late
    /// caller misses no change.
    pub(crate) fn changed(&self) -> BoxFuture<'static, ()> {
        Box::pin(self.changed.clone())
    }

    /// The guard of one of the shards. To confirm it is to confirm them all, because they are held
    /// under the same lease.
    pub(crate) fn first_guard(&self) -> &LockGuard {
        self.first.guard()
    }
}

impl std::fmt::Debug for ShardSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShardSet").field("tokens", &self.tokens).finish_non_exhaustive()
    }
}

impl ShardGroup {
    pub(crate) fn new(shards: Shards, members: Lock) -> Self {
        Self { shards, members, membership: Mutex::default(), last_end: watch::Sender::default() }
    }

    pub(crate) fn name(&self) -> &str {
        self.shards.name()
    }

    /// Reads the group's record, whose holders are the workers, for the messages of a worker that
    /// has no shard yet. It does not join the group.
    pub(crate) async fn inspect(&self) -> leaselock::Result<LockInfo> {
        self.members.inspect().await
    }

    /// Gives up all shards, and leaves the group. Call it only while no child runs. A shutdown of the
    /// store would do that too, but would tell the next workers that the work was interrupted.
    pub(crate) async fn leave(&self) {
        let Some(Membership { worker, held }) = self.membership.lock().await.take() else { return };
        for shard in held {
            self.last_end.borrow().mark(shard.guard());
        }
        // After a failure, the worker's lease expires by itself.
        let _ = worker.leave().await;
    }

    /// Gives up the shards that other workers should get, and waits until this one has any. Returns
    /// `None` if it has none after `timeout`.
    ///
    /// Call it only while no child runs, because that child may be working on a revoked shard. Drop
    /// the previous set first, or its `first` would keep that shard from being released.
    pub(crate) async fn next_set(
        &self,
        timeout: Option<Duration>,
    ) -> leaselock::Result<Option<ShardSet>> {
        let mut membership = self.membership.lock().await;
        let deadline = timeout.map(|timeout| Timestamp::now().plus(timeout));
        loop {
            // We join on the first call, and anew if the worker's lease is no longer valid by our
            // clocks. After a loss it would never get a shard again. If it is only overdue, other
            // workers may have its shards by now, so no child must start on them.
            if membership.as_ref().is_none_or(|current| !current.worker.is_member()) {
                let worker = self.shards.join().await?;
                *membership = Some(Membership { worker, held: Vec::new() });
            }
            // It is always `Some` by now, so the `else` is never taken.
            let Some(Membership { worker, held }) = &mut *membership else { return Ok(None) };

            // We subscribe before we look at the shards. A change in between would otherwise be
            // missed, and the child would keep a revoked shard.
            let changed = worker.changed();
            // Dropping a revoked shard releases it, which its next worker is waiting for. One that
            // is no longer held may be another worker's already.
            for shard in held.extract_if(.., |shard| !shard.guard().is_held() || shard.is_revoked())
            {
                self.last_end.borrow().mark(shard.guard());
            }
            while let Some(shard) = worker.try_next() {
                held.push(Arc::new(shard));
            }

            // A child without shards would have nothing to do, so we wait for one below.
            if !held.is_empty() {
                held.sort_by_key(|shard| shard.number());
                let previous = held.iter().filter_map(|shard| shard.guard().previous());
                return Ok(Some(ShardSet {
                    previous: previous
                        .max_by_key(|past| past.ended.may_be_half_done())
                        .map(Box::new),
                    last_end: self.last_end.clone(),
                    tokens: held
                        .iter()
                        .map(|shard| (shard.number(), shard.guard().token()))
                        .collect(),
                    watch: worker.watch(),
                    first: Arc::clone(&held[0]),
                    changed: changed.boxed().shared(),
                }));
            }

            let left = deadline.map_or(Duration::MAX, |deadline| deadline.left(Timestamp::now()));
            match clock::timeout(left, worker.next()).await {
                // More shards may have come with this one. The next round collects them.
                Some(Some(shard)) => held.push(Arc::new(shard)),
                // The worker is no longer a member. The next round joins again.
                Some(None) => {}
                // The timeout has passed.
                None => return Ok(None),
            }
        }
    }
}
