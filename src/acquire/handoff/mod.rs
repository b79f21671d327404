//! Hand-off inside a process. Tasks that want one lock through one opened store wait in one queue, and a lease
//! passes from one to the next without a request.
//!
//! **Invariants.** One task of a queue at a time contends at the store: its `QueueLeader`. A `HandoffHolder`
//! holds the lock exactly as long as the lease is held. One holder of a lease at a time has not released it.
//! While a queue is locked, no value is dropped or sent, and no write is ordered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use object_store::path::Path;

use crate::acquire::client::Client;
use crate::acquire::{AcquireOutcome, AcquireRequest, Wait, contend_for};
use crate::lease::guard::LockGuard;
use crate::lease::host::HostQueue;
use crate::lease::options::LockOptions;
use crate::lease::renewal::{TokenRange, Waiters};
use crate::record::key;
use crate::runtime::mutex::Mutex;
use crate::types::error::{Result, shut_down};

mod holder;
mod host;
mod queue;

use crate::acquire::handoff::queue::{HandoffQueue, Joined, QueueHandle, Wakeup};

/// The largest number of queues of the machine that stay open while this process does not wait.
const MAX_HOST_QUEUES: usize = 64;

/// The queues of one store.
#[derive(Debug, Default)]
pub(crate) struct HandoffQueues {
    queues: Mutex<BTreeMap<Arc<ShareKey>, Arc<HandoffQueue>>>,
    /// Queues of this machine's processes that this process has used.
    host_queues: Mutex<BTreeMap<Arc<ShareKey>, HostQueue>>,
    closed: AtomicBool,
    /// Whether other processes may use the same store, by the same clock.
    pub(super) between_processes: bool,
}

/// Tasks can share a lease if they want the same lock with the same options.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ShareKey {
    key: Path,
    ttl: Option<Duration>,
    renew_every: Option<Duration>,
    owner: String,
    note: Option<String>,
    polling: (Duration, Duration, Option<u32>),
    no_store_clock: bool,
    no_queue: bool,
}

impl ShareKey {
    fn new(key: Path, options: &LockOptions) -> Arc<Self> {
        Arc::new(Self {
            key,
            ttl: options.ttl,
            renew_every: options.renew_every,
            owner: options.owner.clone(),
            note: options.note.clone(),
            polling: options.polling.bounds(),
            no_store_clock: options.no_store_clock,
            no_queue: options.no_queue,
        })
    }
}

/// Whether a task with these options can share a lease. Some options belong to one holder alone: a payload, a
/// limit, or a minimum hold.
fn is_shareable(target: &AcquireRequest, options: &LockOptions) -> bool {
    let special = options.manual
        || options.payload.is_some()
        || options.identity.is_some()
        || options.min_hold.is_some()
        || options.max_hold.is_some()
        || options.heartbeat_every.is_some();
    target.is_plain_lock() && !special && !options.no_local_handoff
}

/// Acquires a lock after the tasks of this process that wait for it.
///
/// # Errors
/// As [`contend_for`].
pub(crate) async fn contend(
    target: &AcquireRequest,
    options: &LockOptions,
    wait: Wait,
) -> Result<AcquireOutcome> {
    if !is_shareable(target, options) {
        return contend_for(&target.queueing(options), options, wait).await;
    }
    let client = &target.client;
    let key = key::key_of(target.kind, client.store.prefix(), &target.name)?;
    let wakeup = match client.handoffs.join(client, &ShareKey::new(key, options), wait)? {
        Joined::Ready(wakeup) => Some(wakeup),
        Joined::Waits(task) => task.woken(wait).await?,
    };
    let mut leader = match wakeup {
        Some(Wakeup::Acquired(guard)) => return acquired(client, guard),
        Some(Wakeup::Leads(leader)) => leader,
        Some(Wakeup::Alone) => {
            return contend_for(&target.queueing(options), options, wait).await;
        }
        // The wait is over. A last attempt also reads the present record.
        None => return contend_for(&target.queueing(options), options, Wait::No).await,
    };
    match host::contend(&mut leader, target, options, wait).await {
        Ok(AcquireOutcome::Acquired(guard)) => acquired(client, leader.share(guard)),
        Ok(other) => Ok(other),
        Err(error) => {
            leader.release_waiters();
            Err(error)
        }
    }
}

/// A shutdown that began meanwhile may have missed the guard, which is then dropped.
fn acquired(client: &Client, guard: LockGuard) -> Result<AcquireOutcome> {
    client.ensure_open().map(|()| AcquireOutcome::Acquired(guard))
}

impl HandoffQueues {
    pub(super) fn new(between_processes: bool) -> Self {
        Self { between_processes, ..Self::default() }
    }

    fn join(&self, client: &Arc<Client>, key: &Arc<ShareKey>, wait: Wait) -> Result<Joined> {
        loop {
            let new = || Arc::new(HandoffQueue::new(Arc::clone(key)));
            let queue = Arc::clone(self.queues.lock().entry(Arc::clone(key)).or_insert_with(new));
            // A queue that was removed meanwhile is retired.
            let Some(joined) = QueueHandle { client: Arc::clone(client), queue }.join(wait) else {
                continue;
            };
            // Checked after joining: a task that joins after `close` would wait forever.
            let closed = self.closed.load(Ordering::SeqCst);
            return if closed { Err(shut_down()) } else { Ok(joined) };
        }
    }

    /// Whether others wait at the store. Processes of this machine get the lease without it.
    fn is_contested(&self, reserved: TokenRange) -> bool {
        match reserved.waiters {
            Waiters::Nowhere => false,
            Waiters::OnThisHost => !self.between_processes,
            Waiters::Elsewhere => true,
        }
    }

    /// The queue of this machine's processes, if this process has used it lately.
    fn known(&self, key: &Arc<ShareKey>) -> Option<HostQueue> {
        self.host_queues.lock().remove(key)
    }

    fn remember(&self, key: &Arc<ShareKey>, queue: HostQueue) {
        let mut queues = self.host_queues.lock();
        let forgotten = if queues.len() < MAX_HOST_QUEUES || queues.contains_key(key) {
            queues.insert(Arc::clone(key), queue)
        } else {
            Some(queue)
        };
        drop(queues);
        drop(forgotten);
    }

    fn remove_if_idle(&self, queue: &HandoffQueue) {
        let mut queues = self.queues.lock();
        if queue.retire_if_idle() {
            queues.remove(&queue.key);
        }
    }

    /// Ends all waits, now and later.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        let queues: Vec<_> = self.queues.lock().values().cloned().collect();
        for queue in queues {
            queue.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::queue::QueuedTask;
    use super::*;
    use crate::record::Kind;
    use crate::runtime::tasks::TaskRuntime;
    use crate::store::Store;
    use crate::types::error::ErrorKind;

    async fn open() -> (Arc<Client>, AcquireRequest, Arc<ShareKey>) {
        let store = Store::builder("memory:///").runtime(TaskRuntime::Current);
        let client = store.open().await.unwrap().into_client();
        let lock = AcquireRequest::alone(Arc::clone(&client), Kind::Lock, "x".to_owned());
        let key = key::key_of(lock.kind, client.store.prefix(), &lock.name).unwrap();
        (client, lock, ShareKey::new(key, &LockOptions::default()))
    }

    fn join(client: &Arc<Client>, key: &Arc<ShareKey>) -> QueuedTask {
        match client.handoffs.join(client, key, Wait::Forever).unwrap() {
            Joined::Waits(task) => task,
            other => panic!("{other:?}"),
        }
    }

    /// Two waiters whose threads drop them between their removal from the queue and their wake-up.
    fn join_and_leave(client: &Arc<Client>, key: &Arc<ShareKey>) -> [QueuedTask; 2] {
        [(), ()].map(|()| {
            let mut task = join(client, key);
            task.wakeup.close();
            task
        })
    }

    async fn woken(task: QueuedTask, client: &Client) -> Wakeup {
        let end = client.store.clock().now().boot.plus(Duration::from_secs(30));
        task.woken(Wait::Until(end)).await.unwrap().expect("is woken")
    }

    #[tokio::test]
    async fn dropped_waiters_are_skipped() {
        let (client, lock, key) = open().await;
        let first = contend(&lock, &LockOptions::default(), Wait::Forever).await.unwrap();
        let AcquireOutcome::Acquired(first) = first else { panic!("{first:?}") };
        let _dropped = join_and_leave(&client, &key);
        let waiter = join(&client, &key);
        let token = first.token();
        // The first release reserves tokens for the waiters.
        drop(first);
        match woken(waiter, &client).await {
            Wakeup::Acquired(guard) => assert_eq!(guard.token().get(), token.get() + 3),
            other => panic!("{other:?}"),
        }
    }

    /// Otherwise, the clean-up of the first acquisition would free the lock.
    #[tokio::test]
    async fn lease_on_record_is_in_use_after_a_handoff() {
        let (client, lock, key) = open().await;
        let first = contend(&lock, &LockOptions::default(), Wait::Forever).await.unwrap();
        let AcquireOutcome::Acquired(first) = first else { panic!("{first:?}") };
        let (id, waiter) = (first.id(), join(&client, &key));
        drop(first);
        let next = woken(waiter, &client).await;
        assert!(matches!(&next, Wakeup::Acquired(guard) if guard.id() != id), "{next:?}");
        assert!(client.holds(id));
        drop(next);
        assert!(!client.holds(id));
    }

    #[tokio::test]
    async fn dropped_waiter_does_not_lead() {
        let (client, _, key) = open().await;
        let leader = client.handoffs.join(&client, &key, Wait::Forever).unwrap();
        assert!(matches!(leader, Joined::Ready(Wakeup::Leads(_))), "{leader:?}");
        let _dropped = join_and_leave(&client, &key);
        let waiter = join(&client, &key);
        drop(leader);
        let woken = woken(waiter, &client).await;
        assert!(matches!(woken, Wakeup::Leads(_)), "{woken:?}");
    }

    #[tokio::test]
    async fn closed_queues_refuse_tasks_and_are_removed() {
        let (client, lock, _) = open().await;
        let options = LockOptions::default();
        let first = contend(&lock, &options, Wait::Forever).await.unwrap();
        assert_eq!(client.handoffs.queues.lock().len(), 1);
        client.handoffs.close();
        let late = contend(&lock, &options, Wait::Forever).await.unwrap_err();
        assert_eq!(late.kind(), ErrorKind::ShutDown);
        drop(first);
        let other = AcquireRequest { name: "y".to_owned(), ..lock };
        contend(&other, &options, Wait::No).await.unwrap_err();
        Arc::clone(&client).shutdown().await;
        assert!(client.handoffs.queues.lock().is_empty());
    }
}
