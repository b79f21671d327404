//! Hand-off between the processes of one machine: how the leader of a process's queue gets the lease that
//! another process has left, or contends at the store for all of them.
//!
//! **Invariant.** A process that leaves a lease attends to it: it reports the release once another process has
//! taken the lease, or once it has released the lease at the store itself (hazard H34).

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::Duration;

use object_store::path::Path;
use tokio::sync::{oneshot, watch};

use crate::acquire::client::Client;
use crate::acquire::handoff::ShareKey;
use crate::acquire::handoff::queue::{QueueLeader, ReleaseReply};
use crate::acquire::{AcquireOutcome, AcquireRequest, HandoffPlan, HostLink, Wait, contend_for};
use crate::lease::guard::LockGuard;
use crate::lease::host::{HolderLock, HostQueue, HostQueues, LeftLease, SavedLease, SavedState};
use crate::lease::options::{LeaseConfig, LockOptions};
use crate::lease::renewal::{LeaseEntry, ReleaseOutcome, SeparateLease, until_renewal};
use crate::lease::state::LeaseState;
use crate::protocol::handoff::HandoffBatch;
use crate::protocol::lock::{OwnEntry, Renewal};
use crate::record::{Kind, Record};
use crate::runtime::clock::{BootTime, timeout};
use crate::runtime::metrics;
use crate::storage::Version;
use crate::types::error::{Result, shut_down};
use crate::types::holder::HolderId;

/// How long a process waits for others of its machine alone, and the same in round trips: the longer time counts.
/// Then it contends at the store as well, because one of them may be frozen.
const PATIENCE: (Duration, u32) = (Duration::from_secs(3), 12);
/// The largest number of threads of this process that wait in the kernel. They cannot be cancelled.
const MAX_THREADS: usize = 64;
/// How long a process keeps a lease for its own tasks while other processes of its machine wait.
const PROCESS_TURN: Duration = Duration::from_millis(5);
/// How long a lease without a waiter stays on the machine: a quarter of a request, within these bounds.
/// Processes that all want it may all be busy.
const LINGER: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(20));
/// The same with a waiter, which may be suspended.
const LINGER_FOR_WAITER: Duration = Duration::from_millis(50);
/// How long a release waits on its own thread for the next process.
const SPIN: Duration = Duration::from_micros(300);
/// The pause between two checks of a lease that was left.
const CHECK_LEFT: Duration = Duration::from_millis(1);
/// A process continues a lease that another one left within this time. It releases an older one.
const MAX_LEFT: Duration = Duration::from_millis(100);
static THREADS: AtomicUsize = AtomicUsize::new(0);

/// What this process needs to continue a lease of another one.
#[derive(Debug)]
struct HostLock {
    client: Arc<Client>,
    share_key: Arc<ShareKey>,
    name: String,
    config: LeaseConfig,
    queues: HostQueues,
}

/// The turn of this process among those of its machine: it holds the lock, or contends at the store.
#[derive(Debug)]
pub(super) struct HostTurn {
    lock: Option<HolderLock>,
    host: Arc<HostLock>,
    /// When the process got it.
    since: BootTime,
    /// What the last process left, until this one has used it.
    found: Option<SavedState>,
}

impl HostLock {
    fn new(
        target: &AcquireRequest,
        options: &LockOptions,
        share_key: Arc<ShareKey>,
    ) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            client: Arc::clone(&target.client),
            name: target.name.clone(),
            config: target.config(options).ok()?,
            // A copy of a store has the same ids on record.
            queues: HostQueues::new(&(&share_key, target.client.identity?))?,
            share_key,
        }))
    }

    /// Lets other processes of this machine find the lease `holder`, which this process has acquired.
    fn publish(self: &Arc<Self>, turn: Option<HostTurn>, holder: HolderId) -> Option<HostTurn> {
        match turn.as_ref().and_then(|turn| turn.lock.as_ref()) {
            Some(lock) => lock.rename(&self.queues, holder),
            None => {
                return HostQueue::create(&self.queues, holder).map(|lock| self.turn(lock, None));
            }
        }
        turn
    }

    fn key(&self) -> &Path {
        &self.share_key.key
    }

    fn turn(self: &Arc<Self>, lock: HolderLock, found: Option<SavedState>) -> HostTurn {
        let since = self.client.store.clock().now().boot;
        HostTurn { lock: Some(lock), host: Arc::clone(self), since, found }
    }

    /// Begins the turn of this process with what the last one left, and sends it to the waiter. Without a
    /// waiter, or if this process cannot read the lease, the lease stays for others.
    fn begin_turn(self: &Arc<Self>, lock: HolderLock, waiter: oneshot::Sender<HostTurn>) {
        if waiter.is_closed() {
            return;
        }
        let found = lock.take();
        if found.is_some() || !lock.offers() {
            drop(waiter.send(self.turn(lock, found)));
        }
    }

    /// Waits for the turn of this process. The answer is missing if the queue is gone.
    fn wait(self: &Arc<Self>, queue: HostQueue) -> oneshot::Receiver<HostTurn> {
        let (send, turn) = oneshot::channel();
        match queue.try_lock() {
            Ok(None) => {}
            Ok(Some(lock)) => self.begin_turn(lock, send),
            Err(_) if THREADS.load(Ordering::Relaxed) >= MAX_THREADS => {}
            Err(queue) => {
                THREADS.fetch_add(1, Ordering::Relaxed);
                let host = Arc::clone(self);
                let wait = move || {
                    let lock = queue.lock();
                    THREADS.fetch_sub(1, Ordering::Relaxed);
                    if let Some(lock) = lock {
                        host.begin_turn(lock, send);
                    }
                };
                // Threads of the runtime have to stay free: they look up addresses of stores.
                let thread = thread::Builder::new().name("leaselock-queue".to_owned());
                if thread.spawn(wait).is_err() {
                    THREADS.fetch_sub(1, Ordering::Relaxed);
                }
            }
        }
        turn
    }

    /// Waits until another process has taken the lease that this one `left`. After the time `linger`, releases it
    /// at the store.
    async fn attend(self: Arc<Self>, left: LeftLease, linger: Duration, mut reply: ReleaseReply) {
        let clock = self.client.store.clock();
        let began = clock.now().boot;
        let outcome = loop {
            let now = clock.now().boot;
            if left.is_taken() {
                break ReleaseOutcome::Released;
            }
            if now.since(began) >= self.config.ttl {
                break ReleaseOutcome::Unconfirmed;
            }
            if now.since(began) >= linger
                && let Some(lock) = left.lock()
            {
                break self.release(lock).await;
            }
            clock.sleep_until(now.plus(CHECK_LEFT)).await;
        };
        reply.send(outcome);
    }

    /// Releases the lease that was left in the queue of `lock` at the store, whichever process left it.
    async fn release(self: &Arc<Self>, lock: HolderLock) -> ReleaseOutcome {
        let Some(state) = lock.take() else { return ReleaseOutcome::Unconfirmed };
        let Some((state, lease)) = state.with_lease() else { return ReleaseOutcome::Released };
        let turn = self.turn(lock, None);
        let outcome = match self.resume(state.record, state.version, &lease) {
            Some(guard) => guard.release().await.unwrap_or(ReleaseOutcome::Unconfirmed),
            None => ReleaseOutcome::Unconfirmed,
        };
        turn.end(None, lease.batch.to_reserve());
        outcome
    }

    /// The guard of a lease that another process has left, unless it has expired.
    fn resume(&self, record: Record, version: Version, lease: &SavedLease) -> Option<LockGuard> {
        let token = record.lease(lease.id)?.token;
        let clock = Arc::clone(self.client.store.clock());
        let hold =
            LeaseState::new(self.name.clone(), lease.id, token, lease.sent, &self.config, clock);
        if !hold.is_held() {
            return None;
        }
        let (key, hold) = (self.key().clone(), Arc::new(hold.shared()));
        let entry = LeaseEntry::new(
            &self.client,
            key,
            hold,
            &self.config,
            lease.renews_in,
            record,
            version,
        );
        let own = OwnEntry { id: lease.id, renewals: lease.renewals, unresolved: false };
        Some(LockGuard::renewed(&self.client, Kind::Lock, LeaseEntry { own, ..entry }))
    }
}

impl HostTurn {
    /// Lets other processes find the queue by the lease `holder`.
    fn rename(&self, holder: HolderId) {
        if let Some(lock) = &self.lock {
            lock.rename(&self.host.queues, holder);
        }
    }

    fn number(&self) -> Option<u64> {
        self.lock.as_ref()?.number()
    }

    /// Whether another process of this machine waits.
    pub(super) fn is_awaited(&self) -> bool {
        self.lock.as_ref().is_some_and(HolderLock::is_awaited)
    }

    /// The write by which an entry leaves its session.
    pub(super) fn separation(&self, reserve: u64) -> Renewal<'static> {
        let rng = self.host.client.store.rng();
        let next_in = self.host.config.renew_every.map(|every| until_renewal(every, &**rng));
        Renewal { payload: None, reserve, next_in, leaves_session: true }
    }

    /// The guard of an entry that has left its session, unless its lease has expired.
    pub(super) fn separated(
        &self,
        (record, version, own, sent): SeparateLease,
        batch: HandoffBatch,
    ) -> Option<LockGuard> {
        let entry = record.lease(own.id)?;
        let renews_in = entry.renews_at.map(|at| at.since(entry.renewed_at));
        let lease = SavedLease { id: own.id, sent, renewals: own.renewals, renews_in, batch };
        self.host.resume(record, version, &lease)
    }

    /// Begins the turn with the lease that the last process left. Without one, `plan` learns how to contend.
    fn begin(&mut self, plan: &mut HandoffPlan) -> Option<(LockGuard, HandoffBatch)> {
        let state = self.found.take()?;
        if let Some(lease) = state.lease {
            let guard = self.host.resume(state.record, state.version, &lease)?;
            let now = self.host.client.store.clock().now().boot;
            // An older one may have ended on record since. Its guard releases it.
            return (now.since(state.known) < MAX_LEFT).then_some((guard, lease.batch));
        }
        plan.not_before = plan.not_before.max(state.not_before);
        plan.reserve = plan.reserve.max(state.reserve);
        let (cache, key) = (&self.host.client.cache, self.host.key());
        if state.record.holders.is_empty() {
            cache.released(key, state.record, state.version, state.known);
        } else {
            // The last holder has crashed. Its lease counts from when it was seen alive.
            cache.seen(key, &state.record, state.known);
        }
        None
    }

    /// Leaves the lease of `guard` to the next process. Returns the turn if that is not possible now.
    pub(super) fn leave(
        mut self,
        guard: &LockGuard,
        batch: HandoffBatch,
        reply: &mut ReleaseReply,
    ) -> Option<Self> {
        let Some((lock, own)) = self.lock.as_ref().zip(guard.writer().own()) else {
            return Some(self);
        };
        let known = self.host.client.store.clock().now().boot;
        let linger = match lock.is_awaited() {
            true => LINGER_FOR_WAITER,
            false => (self.host.client.store.round_trip() / 4).clamp(LINGER.0, LINGER.1),
        };
        let saved = own.hand_over(|entry, sent| {
            lock.save(&SavedState {
                record: entry.record.clone(),
                version: entry.version.clone(),
                known,
                lease: Some(SavedLease {
                    id: entry.own.id,
                    sent,
                    renewals: entry.own.renewals,
                    renews_in: entry.renews_in,
                    batch,
                }),
                not_before: None,
                reserve: 0,
            })
        });
        if !saved {
            return Some(self);
        }
        let Some(left) = lock.offer() else { return Some(self) };
        let host = Arc::clone(&self.host);
        self.unlock();
        // A process that waits takes the lease in less time than a task needs to start.
        let end = known.plus(SPIN);
        while reply.to.is_some() && host.client.store.clock().now().boot < end {
            if left.is_taken() {
                reply.send(ReleaseOutcome::Released);
                return None;
            }
            thread::yield_now();
        }
        host.client.spawn(Arc::clone(&host).attend(left, linger, std::mem::take(reply)));
        None
    }

    /// Whether it is the turn of another process that waits.
    pub(super) fn is_over(&self, now: BootTime) -> bool {
        now.since(self.since) >= PROCESS_TURN
    }

    /// Ends the turn after the lease was released at the store. The next process contends there.
    pub(super) fn end(mut self, not_before: Option<BootTime>, reserve: u64) {
        let now = self.host.client.store.clock().now().boot;
        if !self.is_awaited() {
            return;
        }
        // A record with another holder is of no use to the next process.
        let free = self.host.client.cache.take_released(self.host.key(), now, Duration::ZERO);
        if let Some(((record, version, _), lock)) = free.zip(self.lock.as_ref()) {
            let (record, known) = (*record, now);
            let state = SavedState { record, version, known, lease: None, not_before, reserve };
            if lock.save(&state).is_ok() && lock.offer().is_some() {
                self.unlock();
            }
        }
    }

    fn unlock(&mut self) {
        if let Some(queue) = self.lock.take().and_then(|mut lock| lock.unlock()) {
            self.host.client.handoffs.remember(&self.host.share_key, queue);
        }
    }
}

/// The guard of a lease that the caller did not wait for releases it.
impl Drop for HostTurn {
    fn drop(&mut self) {
        drop(self.begin(&mut HandoffPlan::default()));
    }
}

/// Acquires the lock for the queue of `leader`: from another process of this machine, or at the store.
///
/// # Errors
/// As [`contend_for`].
pub(super) async fn contend(
    leader: &mut QueueLeader,
    target: &AcquireRequest,
    options: &LockOptions,
    wait: Wait,
) -> Result<AcquireOutcome> {
    let (client, mut plan) = (&target.client, leader.plan());
    let request =
        |plan, host| AcquireRequest { sharing: Some(plan), host, ..target.queueing(options) };
    if !client.handoffs.between_processes || wait == Wait::No {
        return contend_for(&request(plan, None), options, wait).await;
    }
    let share_key = leader.share_key();
    let mut queue = client.handoffs.known(&share_key);
    let target_key = share_key.key.clone();
    // An acquisition without a rival needs none of it.
    let host = LazyLock::new(|| HostLock::new(target, options, share_key));
    let mut may_be_behind = queue.is_some() || HostQueues::exist();
    if queue.is_none() && may_be_behind {
        // A process that acquires the lock again and again reads no record, and would never see a waiter.
        let past = client.cache.past_holders(&target_key);
        let host = host.as_ref();
        queue = host.and_then(|host| past.iter().find_map(|id| HostQueue::find(&host.queues, *id)));
    }
    let clock = client.store.clock();
    let began = clock.now();
    let mut closing = client.closing();
    loop {
        let mut number = queue.as_ref().and_then(HostQueue::number);
        let remove_queue = queue.as_ref().map(HostQueue::remover);
        let (mut waits, mut turn) = (None, None);
        if let Some((host, queue)) = queue.take().and_then(|queue| Some((host.as_ref()?, queue))) {
            let mut waiting = host.wait(queue);
            let now = clock.now().boot;
            let patience = PATIENCE.0.max(client.store.round_trip().saturating_mul(PATIENCE.1));
            let patience = wait.cut(now.plus(patience)).since(now);
            tokio::select! {
                biased;
                _ = closing.wait_for(|closing| *closing) => return Err(shut_down()),
                own = timeout(&**clock, patience, &mut waiting) => match own {
                    Ok(own) => turn = own.ok(),
                    Err(_) => waits = Some(waiting),
                }
            }
        }
        let (report, mut holders) = watch::channel(Vec::new());
        let queues = may_be_behind.then(|| host.as_ref().map(|host| host.queues));
        let ahead = watch::Sender::new(queues.flatten());
        may_be_behind = true;
        let mut at_store = None;
        queue = loop {
            let left = turn.as_mut().and_then(|turn: &mut HostTurn| turn.begin(&mut plan));
            if let Some((guard, batch)) = left {
                metrics::attempt();
                metrics::handed_off();
                metrics::acquired(clock.now().since(began));
                leader.begin(turn, Some(batch));
                return Ok(AcquireOutcome::Acquired(guard));
            }
            if turn.is_some() {
                ahead.send_replace(None);
            }
            let at_store = at_store.get_or_insert_with(|| {
                let link = HostLink {
                    has_turn: turn.is_some(),
                    ahead: ahead.subscribe(),
                    holders: report.clone(),
                };
                let request = request(plan, Some(link));
                Box::pin(async move { contend_for(&request, options, wait).await })
            });
            tokio::select! {
                biased;
                own = next_turn(&mut waits), if waits.is_some() => {
                    (waits, turn) = (None, own);
                    if turn.is_none() {
                        ahead.send_replace(None);
                    }
                }
                outcome = at_store => {
                    let outcome = outcome?;
                    if let AcquireOutcome::Acquired(guard) = &outcome {
                        if let Some(remove) = remove_queue.filter(|_| waits.is_some()) {
                            // Hazard H53: the queue has stalled, and would delay each later process too.
                            remove();
                        }
                        if turn.is_some() || waits.is_some() {
                            turn = host.as_ref().and_then(|host| host.publish(turn, guard.id()));
                        }
                        leader.begin(turn, None);
                    }
                    return Ok(outcome);
                }
                Ok(()) = holders.changed() => {
                    let ids = holders.borrow_and_update().clone();
                    let Some((host, newest)) = host.as_ref().zip(ids.first()) else { continue };
                    let find = || ids.iter().find_map(|id| HostQueue::find(&host.queues, *id));
                    let mut found = find();
                    if found.is_none() && turn.is_none() && waits.is_none() {
                        // The first process that waits contends for all of them.
                        turn = HostQueue::create(&host.queues, *newest).map(|lock| host.turn(lock, None));
                        number = turn.as_ref().and_then(HostTurn::number);
                        found = if turn.is_none() { find() } else { None };
                    }
                    match found {
                        Some(found) if found.number() != number => break Some(found),
                        _ => turn.iter().for_each(|turn| turn.rename(*newest)),
                    }
                }
            }
        };
    }
}

async fn next_turn(waits: &mut Option<oneshot::Receiver<HostTurn>>) -> Option<HostTurn> {
    match waits {
        Some(waits) => waits.await.ok(),
        None => None,
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use url::Url;

    use super::*;
    use crate::acquire::LeaseSource;
    use crate::acquire::handoff::queue::{Joined, QueuedTask, Wakeup};
    use crate::lease::options::UNHURRIED;
    use crate::lease::renewal::TokenRange;
    use crate::record::key;
    use crate::runtime::tasks::TaskRuntime;
    use crate::storage::Content;
    use crate::store::{Store, StoreBuilder};

    /// A lock that this process holds in its turn, as after a wait for another process of the machine.
    struct Held {
        folder: tempfile::TempDir,
        client: Arc<Client>,
        host: Arc<HostLock>,
        /// The lease on record.
        id: HolderId,
        guard: Option<LockGuard>,
    }

    fn builder(folder: &tempfile::TempDir) -> StoreBuilder {
        Store::builder(Url::from_directory_path(folder.path()).unwrap().to_string())
    }

    async fn open(folder: &tempfile::TempDir) -> (Arc<Client>, AcquireRequest, Arc<HostLock>) {
        let client = builder(folder).open().await.unwrap().into_client();
        let target = AcquireRequest::alone(Arc::clone(&client), Kind::Lock, "x".to_owned());
        let key = key::key_of(Kind::Lock, client.store.prefix(), &target.name).unwrap();
        let options = LockOptions::default();
        let host = HostLock::new(&target, &options, ShareKey::new(key, &options));
        (client, target, host.expect("the machine has a private folder"))
    }

    async fn acquire(request: &AcquireRequest) -> LockGuard {
        match contend_for(request, &LockOptions::default(), Wait::Forever).await.unwrap() {
            AcquireOutcome::Acquired(guard) => guard,
            other => panic!("{other:?}"),
        }
    }

    impl Held {
        async fn new(under: LeaseSource) -> Self {
            let folder = tempfile::tempdir().unwrap();
            let (client, target, host) = open(&folder).await;
            let joined = client.handoffs.join(&client, &host.share_key, Wait::Forever).unwrap();
            let Joined::Ready(Wakeup::Leads(mut leader)) = joined else { panic!("{joined:?}") };
            let sharing = Some(HandoffPlan { reserve: 100, not_before: None });
            let guard = acquire(&AcquireRequest { sharing, under, ..target }).await;
            let id = guard.id();
            leader.begin(host.publish(None, id), None);
            Self { folder, client, host, id, guard: Some(leader.share(guard)) }
        }

        /// Another process that is next, and was suspended.
        fn suspended_waiter(&self) -> HostQueue {
            let waiter = HostQueue::find(&self.host.queues, self.id).expect("a queue");
            assert!(waiter.become_next());
            waiter
        }

        /// A released lock whose lease another process has just taken, and the turn of that process.
        async fn taken() -> (Self, HostTurn) {
            loop {
                let mut held = Self::new(LeaseSource::Itself).await;
                let find = || HostQueue::find(&held.host.queues, held.id).expect("a queue");
                let turn = held.host.wait(find());
                while find().become_next() {
                    std::thread::yield_now();
                }
                held.release().await;
                let turn = turn.await.expect("a queue");
                // On a busy machine, the waiter can come too late.
                if turn.found.as_ref().is_some_and(|state| state.lease.is_some()) {
                    return (held, turn);
                }
            }
        }

        async fn release(&mut self) -> ReleaseOutcome {
            self.guard.take().expect("is held").release().await.unwrap()
        }

        async fn is_free(&self) -> bool {
            let store = builder(&self.folder).open().await.unwrap();
            store.lock("x").try_acquire().await.unwrap().acquired().is_some()
        }

        fn join(&self) -> QueuedTask {
            match self.client.handoffs.join(&self.client, &self.host.share_key, Wait::Forever) {
                Ok(Joined::Waits(task)) => task,
                other => panic!("{other:?}"),
            }
        }

        async fn woken(&self, task: QueuedTask) -> Option<Wakeup> {
            let end = self.client.store.clock().now().boot.plus(Duration::from_secs(10));
            task.woken(Wait::Until(end)).await.unwrap()
        }
    }

    #[tokio::test]
    async fn released_lock_is_free_although_the_next_process_is_suspended() {
        let mut held = Held::new(LeaseSource::Itself).await;
        let _suspended = held.suspended_waiter();
        assert_eq!(held.release().await, ReleaseOutcome::Released);
        assert!(held.is_free().await);
    }

    #[tokio::test]
    async fn released_lock_is_free_although_its_queue_was_deleted() {
        let mut held = Held::new(LeaseSource::Itself).await;
        let _suspended = held.suspended_waiter();
        std::fs::remove_dir_all(held.host.queues.folder(held.id)).unwrap();
        assert_eq!(held.release().await, ReleaseOutcome::Released);
        assert!(held.is_free().await);
    }

    /// Between two checks of the first process, another one has taken the lease and left it again.
    #[tokio::test]
    async fn lease_is_released_whichever_process_left_it() {
        let (held, mut turn) = Held::taken().await;
        let mut state = turn.found.take().expect("a state");
        state.lease.as_mut().expect("a lease").batch.next(state.known);
        let lock = turn.lock.as_ref().expect("a lock");
        lock.save(&state).unwrap();
        let left = lock.offer().expect("a queue");
        turn.unlock();
        let (to, outcome) = oneshot::channel();
        let reply = ReleaseReply { to: Some(to), ..ReleaseReply::default() };
        Arc::clone(&held.host).attend(left, Duration::ZERO, reply).await;
        assert_eq!(outcome.await.unwrap().unwrap(), ReleaseOutcome::Released);
        assert!(held.is_free().await);
    }

    /// Those of this machine get the lease without the store.
    #[tokio::test]
    async fn only_waiters_of_other_machines_shorten_a_batch() {
        let held = Held::new(LeaseSource::Itself).await;
        let store = builder(&held.folder).open().await.unwrap();
        let waiter = tokio::spawn(async move { store.lock("x").fair().acquire().await });
        let is_contested =
            |record: &Record| held.client.handoffs.is_contested(TokenRange::of(record));
        let mut record = loop {
            let read = held.client.store.read(held.host.key(), UNHURRIED).await.unwrap();
            match read.content {
                Content::Record { record, .. } if !record.waiters.is_empty() => break record,
                _ => tokio::task::yield_now().await,
            }
        };
        assert!(!is_contested(&record));
        record.waiters[0].owner.host = "elsewhere".to_owned();
        assert!(is_contested(&record));
        waiter.abort();
    }

    #[tokio::test]
    async fn another_process_continues_a_lease_only_if_it_was_left_just_now() {
        for (age, continues) in [(Duration::ZERO, true), (MAX_LEFT, false)] {
            let (held, mut turn) = Held::taken().await;
            let found = turn.found.as_mut().expect("a state");
            found.known = BootTime::new(now(&held).since_origin().saturating_sub(age));
            let begun = turn.begin(&mut HandoffPlan::default());
            assert_eq!(begun.is_some(), continues);
            drop((begun, turn));
            held.client.tasks_end().await;
            assert!(held.is_free().await);
        }
    }

    #[tokio::test]
    async fn stores_with_equal_records_have_different_queues() {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let id = HolderId::from_random(1);
        let (_, _, one) = open(&folders[0]).await;
        let (_, _, copy) = open(&folders[1]).await;
        let (_, _, again) = open(&folders[0]).await;
        assert_eq!(one.queues.folder(id), again.queues.folder(id));
        assert_ne!(one.queues.folder(id), copy.queues.folder(id));
    }

    #[tokio::test]
    async fn waiters_are_woken_when_a_lease_that_has_left_its_session_is_lost() {
        let mut held = Held::new(LeaseSource::SharedSession).await;
        let (first, second) = (held.join(), held.join());
        let suspended = held.suspended_waiter();
        held.client.store.clock().sleep_until(now(&held).plus(PROCESS_TURN)).await;
        // The lease leaves its session for the other process, which then gives up.
        drop(held.guard.take());
        drop(suspended);
        let Some(Wakeup::Acquired(guard)) = held.woken(first).await else { panic!("no guard") };
        assert!(guard.writer().own().is_none());
        held.client.store.delete(held.host.key(), UNHURRIED).await;
        guard.renew().await.unwrap_err();
        assert!(matches!(held.woken(second).await, Some(Wakeup::Leads(_))));
    }

    fn now(held: &Held) -> BootTime {
        held.client.store.clock().now().boot
    }

    #[tokio::test]
    async fn program_that_may_block_the_runtime_leaves_no_lease() {
        let folder = tempfile::tempdir().unwrap();
        for (runtime, shares) in [(TaskRuntime::Current, false), (TaskRuntime::Dedicated, true)] {
            let store = builder(&folder).runtime(runtime).open().await.unwrap();
            assert_eq!(store.into_client().handoffs.between_processes, shares);
        }
    }
}
