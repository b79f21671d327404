//! `run --shards`: one CMD for all shards that this worker has.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use leaselock::{FencingToken, LeaseWatch, LockInfo, Semaphore, Shard, ShardWorker, Shards};
use tokio::sync::Mutex;

use crate::clock::{self, Timestamp};

/// A worker that joins at the first request.
#[derive(Debug)]
pub(crate) struct ShardGroup {
    shards: Shards,
    /// The same record.
    members: Semaphore,
    joined: Mutex<Option<(ShardWorker, Vec<Arc<Shard>>)>>,
}

/// The shards with which CMD starts. The group keeps their guards for the next CMD.
pub(crate) struct ShardSet {
    pub(crate) tokens: Vec<(u32, FencingToken)>,
    pub(crate) watch: LeaseWatch,
    /// One of the shards. Its confirmation also shows whether the worker is still in the group's record.
    pub(crate) first: Arc<Shard>,
    /// Completes when CMD should work on other shards.
    pub(crate) changed: Shared<BoxFuture<'static, ()>>,
}

impl std::fmt::Debug for ShardSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShardSet").field("tokens", &self.tokens).finish_non_exhaustive()
    }
}

impl ShardGroup {
    pub(crate) fn new(shards: Shards, members: Semaphore) -> Self {
        Self { shards, members, joined: Mutex::default() }
    }

    pub(crate) fn name(&self) -> &str {
        self.shards.name()
    }

    pub(crate) async fn inspect(&self) -> leaselock::Result<LockInfo> {
        self.members.inspect().await
    }

    /// Gives up the shards that other workers should get, and waits until this one has any. `None` after `limit`.
    pub(crate) async fn next_set(
        &self,
        limit: Option<Duration>,
    ) -> leaselock::Result<Option<ShardSet>> {
        let mut joined = self.joined.lock().await;
        let end = limit.map(|limit| Timestamp::now().plus(limit));
        loop {
            if joined.as_ref().is_none_or(|(worker, _)| !worker.is_member()) {
                *joined = Some((self.shards.join().await?, Vec::new()));
            }
            let Some((worker, held)) = &mut *joined else { return Ok(None) };
            let changed = worker.changed();
            held.retain(|shard| shard.is_held() && !shard.is_revoked());
            held.extend(std::iter::from_fn(|| worker.try_next()).map(Arc::new));
            if !held.is_empty() {
                held.sort_by_key(|shard| shard.number());
                let tokens = held.iter().map(|shard| (shard.number(), shard.token())).collect();
                let (watch, changed) = (worker.watch(), changed.boxed().shared());
                let first = Arc::clone(&held[0]);
                return Ok(Some(ShardSet { tokens, watch, first, changed }));
            }
            let left = end.map_or(Duration::MAX, |end| end.left(Timestamp::now()));
            match clock::timeout(left, worker.next()).await {
                // This worker is not a member any more if there is no next shard.
                Some(next) => held.extend(next.map(Arc::new)),
                None => return Ok(None),
            }
        }
    }
}
