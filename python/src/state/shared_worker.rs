//! Lets several Python threads share one shard worker of the library.
//!
//! The library's worker needs `&mut self` to wait for the next shard, and `self` to leave its
//! group. In Python, one thread usually sits in `for shard in worker` while another calls
//! `set_payload` or `leave`. If the first held a mutex for its whole wait, the second would never
//! get its turn. So we lock the worker only for one poll at a time.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future;
use leaselock::clock::{Clock as _, SystemClock};
use leaselock::shards::{Shard, ShardWorker};
use leaselock::{LeaseWatch, Payload};
use tokio::sync::{Mutex, watch};

use crate::interpreter::threads;

/// How long a leaving worker waits for the program to release its shards before it warns.
const RELEASE_GRACE: Duration = Duration::from_secs(2);

/// How long [`SharedWorker::leave`] waits for the program to release its shards.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LeaveWait {
    UntilReleased,
    /// At most [`RELEASE_GRACE`]. The worker then finishes leaving in the background.
    Briefly,
}

#[derive(Debug)]
pub(crate) struct SharedWorker {
    /// `None` once the worker has begun to leave. The channel serves as a lock around the worker,
    /// and tells a waiting [`next_shard`](Self::next_shard) of that one change.
    worker: watch::Sender<Option<ShardWorker>>,
    /// The leases of the shards that we have handed out, by number, for the warning.
    ///
    /// `next_shard` holds this mutex while it waits. The worker remembers only one waker, so of two
    /// concurrent waits, one might never be woken.
    handed_out: Mutex<BTreeMap<u32, LeaseWatch>>,
}

impl SharedWorker {
    pub(crate) fn new(worker: ShardWorker) -> Arc<Self> {
        Arc::new(Self { worker: watch::Sender::new(Some(worker)), handed_out: Mutex::default() })
    }

    /// Whether the program has asked the worker to leave.
    pub(crate) fn is_leaving(&self) -> bool {
        self.worker.borrow().is_none()
    }

    /// Begins to write the payload. Returns `None` if the worker is leaving.
    pub(crate) fn set_payload(
        &self,
        payload: Payload,
    ) -> Option<impl Future<Output = leaselock::Result<()>> + use<>> {
        self.worker.borrow().as_ref().map(|worker| worker.set_payload(payload))
    }

    /// Waits for the next shard. Returns `None` if the worker leaves or has lost its lease.
    pub(crate) async fn next_shard(self: Arc<Self>) -> Option<Shard> {
        let mut handed_out = self.handed_out.lock().await;
        let mut leaving = self.worker.subscribe();
        loop {
            let shard = tokio::select! {
                // `leave` takes the worker away and then needs `handed_out`. Without this branch,
                // we would keep that mutex and wait for a worker that is no longer ours to poll.
                _ = leaving.changed() => return None,
                shard = future::poll_fn(|context| self.poll_next_shard(context)) => shard?,
            };

            // A shard can be revoked before the program asks for it. No work has begun on it, so
            // we drop it, which passes it on to the worker that should have it.
            if !shard.is_revoked() {
                handed_out.insert(shard.number(), shard.guard().watch());
                return Some(shard);
            }
            drop(shard.guard().release_unused());
        }
    }

    fn poll_next_shard(&self, context: &mut Context<'_>) -> Poll<Option<Shard>> {
        let mut poll = Poll::Ready(None);
        // This is the only way to borrow the value of a channel mutably without notifying anyone.
        self.worker.send_if_modified(|worker| {
            if let Some(worker) = worker {
                // `next` is cancel safe, so a new future for each poll loses no shard.
                poll = pin!(worker.next()).poll(context);
            }
            false
        });
        poll
    }

    /// Revokes all shards, waits until the program has released them, and leaves the group. A
    /// second call does nothing.
    ///
    /// # Errors
    /// The store has not confirmed it. The worker's lease then expires.
    pub(crate) async fn leave(self: Arc<Self>, wait: LeaveWait) -> leaselock::Result<()> {
        let Some(worker) = self.worker.send_replace(None) else { return Ok(()) };
        let mut left = pin!(worker.leave());
        let handed_out = self.handed_out.lock().await.clone();

        // This completes after `RELEASE_GRACE`, so it also serves as the timeout of a brief wait.
        let warned = threads::on_own_thread(warn_of_unreleased_shards(handed_out));
        tokio::select! {
            biased;
            result = &mut left => result,
            _ = warned => match wait {
                LeaveWait::UntilReleased => left.await,
                LeaveWait::Briefly => Ok(()),
            },
        }
    }
}

/// Sleeps for [`RELEASE_GRACE`], and then logs which shards are still held. A program that forgot
/// to release one would otherwise hang without a hint.
async fn warn_of_unreleased_shards(handed_out: BTreeMap<u32, LeaseWatch>) {
    SystemClock.sleep_until(SystemClock.now().boot.plus(RELEASE_GRACE)).await;

    let held: Vec<_> = handed_out
        .iter()
        .filter(|(_, watch)| watch.is_held())
        .map(|(number, _)| number.to_string())
        .collect();
    if !held.is_empty() {
        let held = held.join(", ");
        tracing::warn!(
            target: "leaselock",
            "the worker leaves when the program has released its shards: it still has {held}"
        );
    }
}
