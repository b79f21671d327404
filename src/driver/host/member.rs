//! The place of this process in its host's queue for one lock.
//!
//! ```text
//!  Outside or     joins a busy queue              gets the holder lock
//!  BetweenTurns ─────────────────────► Waiting ───────────────────────► First
//!       └───────────── creates a queue, or joins a free one ──────────────┘
//!
//!  First ── makes an offer ──► BetweenTurns       First ── has nothing to offer ──► Outside
//! ```
//!
//! A *turn* is the time for which a process is first. Every failure leads to `Outside`, where the
//! process contends at the store like any other. That is always safe, and only slower.

use std::any::Any;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::driver::bindings::{Bindings, HostState};
use crate::driver::host::queue::{
    HolderLock, HostQueue, PendingOffer, QueueId, QueueRemover, TryLock,
};
use crate::driver::host::queue_dir::HostQueueDir;
use crate::driver::record::RecordHandle;
use crate::lease::options::LeaseConfig;
use crate::machine::{HandoffOffer, HostWaiters, OpId, RecordMachine};
use crate::record::Record;
use crate::runtime::clock::BootTime;
use crate::runtime::tasks::Spawn;
use crate::storage::Version;
use crate::types::holder::{HolderId, Owner};

/// How long a process keeps a lease for its own tasks while other processes of its host wait. The
/// value is a judgment call: a hand-off between tasks is cheaper, but the others wait meanwhile.
const MAX_TURN: Duration = Duration::from_millis(5);

/// Limits the threads that wait for a kernel lock, because such a wait cannot be cancelled. Beyond
/// the limit, acquisitions contend at the store. Both limits are judgment calls.
static WAITING_THREADS: Semaphore = Semaphore::const_new(64);
/// Limits the queues whose files stay open between two turns. Each has two, and a process that uses
/// many locks would run out of descriptors.
static IDLE_QUEUES: Semaphore = Semaphore::const_new(64);

/// This process among those of its host that want one lock with one config.
pub(super) struct QueueMember {
    config: Arc<LeaseConfig>,
    dir: HostQueueDir,
    state: QueueState,
    last_lookup: Lookup,
}

/// For what we last looked for a queue. A lookup costs a system call for each id in the record, so
/// it is only repeated for another acquisition or another version.
#[derive(Default)]
struct Lookup {
    acquisition: Option<OpId>,
    version: Option<Version>,
}

#[derive(Default)]
enum QueueState {
    #[default]
    Outside,
    /// We have made an offer, and keep the queue open, so that our next acquisition can join it
    /// without a lookup.
    BetweenTurns { queue: HostQueue, _permit: SemaphorePermit<'static> },
    /// A thread of ours waits for the holder lock.
    Waiting { queue_id: Option<QueueId>, remover: QueueRemover },
    /// We have the lease, or contend for it at the store on behalf of the whole queue.
    First(Turn),
}

struct Turn {
    lock: HolderLock,
    since: BootTime,
    /// Whether we have looked for an offer of the process before us.
    has_checked_offer: bool,
    /// Whether we had the lease at the last poll of the machine.
    had_lease: bool,
}

impl QueueState {
    fn first(lock: HolderLock, since: BootTime) -> Self {
        Self::First(Turn { lock, since, has_checked_offer: false, had_lease: false })
    }
}

impl QueueMember {
    /// A member that is still outside. `None` if this store or this host can have no queues.
    pub(super) fn new(record: &RecordHandle, config: &Arc<LeaseConfig>) -> Option<Self> {
        // The processes share one entry, so they must agree on everything but their pids.
        let owner = Owner { pid: None, ..config.owner.clone() };
        let common_config = LeaseConfig { owner, ..LeaseConfig::clone(config) };
        // A copy of a store has the same ids in its records. Without the store's identity, a lease
        // on the original could be handed to a process that uses the copy.
        let dir = HostQueueDir::new(&(record.store().identity?, record.key(), common_config))?;

        Some(Self {
            config: Arc::clone(config),
            dir,
            state: QueueState::Outside,
            last_lookup: Lookup::default(),
        })
    }

    /// Takes the member out of a record's bindings, if they have one. The caller has to put it
    /// back, or this process leaves its queue. No other type is stored there, so the downcast
    /// succeeds.
    pub(super) fn take_from(bindings: &mut Bindings) -> Option<Box<Self>> {
        let state: Box<dyn Any> = bindings.host_state().take()?;
        state.downcast().ok()
    }

    /// The member in a record's bindings, if they have one.
    pub(super) fn find_in(bindings: &mut Bindings) -> Option<&mut Self> {
        let state: &mut dyn Any = bindings.host_state().as_deref_mut()?;
        state.downcast_mut()
    }

    pub(super) fn config(&self) -> &Arc<LeaseConfig> {
        &self.config
    }

    /// Whether we are behind another process of this host, and a thread of ours waits for our turn.
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.state, QueueState::Waiting { .. })
    }

    /// Whether to keep this member, given the config of the oldest acquisition that could take a
    /// lease from another process. A record has only one member, so a useless one has to make room.
    pub(super) fn is_needed(&self, wanted: Option<&Arc<LeaseConfig>>) -> bool {
        match self.state {
            // It has only its last lookup, which is of use to an acquisition with the same config.
            QueueState::Outside => wanted == Some(&self.config),
            // It keeps the queue open for our next acquisition, unless another config needs the
            // room.
            QueueState::BetweenTurns { .. } => wanted.is_none_or(|wanted| *wanted == self.config),
            // We have the holder lock or will get it, perhaps with a lease that we must pass on.
            QueueState::Waiting { .. } | QueueState::First(_) => true,
        }
    }

    /// Ends our turn if it is over, and lets the next process go on. `acquisition` is ours that
    /// wants the lease, if there is one.
    pub(super) fn end_turn_if_over(
        &mut self,
        machine: &RecordMachine,
        acquisition: Option<OpId>,
        now: BootTime,
    ) {
        let QueueState::First(turn) = &self.state else { return };

        // The turn goes on while we have the lease, or contend for it on behalf of the queue. But
        // once a lease of this turn has ended, a further acquisition of ours has to queue again.
        // Otherwise a busy process would starve the others.
        let is_contending = acquisition.is_some() && !turn.had_lease;
        if machine.has_lease_for(&self.config) || is_contending {
            return;
        }

        // If we have just released the lock at the store, our snapshot saves the next process a
        // read. If we never had the lease, it may be old. If it shows a holder, the next process
        // could not acquire from it, and without a waiter nobody would use it.
        let is_snapshot_useful =
            turn.had_lease && machine.snapshot().holder().is_none() && turn.lock.has_waiter();
        if is_snapshot_useful && let Some(offer) = machine.snapshot_offer(now) {
            // This offer has no lease, so we need not watch whether it is taken.
            self.end_turn_with_offer(&offer);
        } else {
            // This drops the holder lock, which lets the next process go on.
            self.state = QueueState::Outside;
        }
    }

    /// Ends our turn, and leaves `offer` to the next process. Returns `None` if the offer could not
    /// be published, in which case we are outside, and a lease in it is still the caller's.
    pub(super) fn end_turn_with_offer(&mut self, offer: &HandoffOffer) -> Option<PendingOffer> {
        // This is defensive: `waiters` reports nobody unless we are first, so the machine makes no
        // offer then. Without the holder lock we must not write the file.
        let QueueState::First(Turn { mut lock, .. }) = std::mem::take(&mut self.state) else {
            return None;
        };
        // An offer can be taken only once it is published, so a crash never offers half of one.
        lock.write_offer(offer).ok()?;
        let pending = lock.publish()?;

        // Without a permit we close the queue and stay outside. Our next acquisition then has to
        // look for it again. `unlock` returns no queue only in a forked child, whose files are its
        // parent's, and `publish` has ruled that out already.
        if let Some(queue) = lock.unlock()
            && let Ok(permit) = IDLE_QUEUES.try_acquire()
        {
            self.state = QueueState::BetweenTurns { queue, _permit: permit };
        }
        Some(pending)
    }

    /// Joins the queue again that we have kept open since our last turn. In any other state we have
    /// a place already, which we would lose, or have no queue until `follow_record` finds one.
    pub(super) fn rejoin(&mut self, record: &RecordHandle, now: BootTime) {
        self.state = match std::mem::take(&mut self.state) {
            QueueState::BetweenTurns { queue, .. } => join(record, queue, now),
            unchanged => unchanged,
        };
    }

    /// Removes the queue in which we wait, because we have got the lease from the store instead.
    /// Its first process is probably frozen, and would delay each later process too (hazard H53).
    /// If it was only slow, we lose nothing but speed: it cannot publish an offer in a removed
    /// queue, and releases at the store.
    pub(super) fn remove_stalled_queue(&mut self) {
        debug_assert!(self.is_waiting(), "only a waiter can tell that a queue has stalled");
        if let QueueState::Waiting { remover, .. } = std::mem::take(&mut self.state) {
            remover.remove();
        }
    }

    /// Keeps us in the queue that the record leads to. `seeker` is our acquisition that needs a
    /// place in it, if there is one.
    ///
    /// Processes find a queue by the ids of the record's holders and history. So a seeker joins the
    /// queue that has such a name, or creates one. The first process renames its queue after each
    /// new holder, because older ids drop out of the history.
    pub(super) fn follow_record(
        &mut self,
        handle: &RecordHandle,
        machine: &RecordMachine,
        seeker: Option<OpId>,
        now: BootTime,
    ) {
        let snapshot = machine.snapshot();
        // Without a record we know no id by which to find or name a queue.
        let Some(record) = snapshot.record() else { return };

        let is_new_seeker = seeker.is_some() && seeker != self.last_lookup.acquisition;
        let is_new_version = snapshot.version() != self.last_lookup.version.as_ref();
        // This runs before every poll of the machine, and the same lookup would find the same.
        if !is_new_seeker && !is_new_version {
            return;
        }

        let own_queue = match &self.state {
            // The offer may have a newer record than ours, and we would go back to an older name,
            // under which other processes may no longer look.
            QueueState::First(turn) if !turn.has_checked_offer => return,
            QueueState::First(turn) => turn.lock.queue_id(),
            // A further acquisition shares the place that we already have.
            QueueState::Waiting { .. } if !is_new_version => return,
            QueueState::Waiting { queue_id, .. } => *queue_id,
            QueueState::Outside | QueueState::BetweenTurns { .. } => None,
        };
        self.last_lookup = Lookup { acquisition: seeker, version: snapshot.version().cloned() };
        // A record that has never had a holder has no id to name a queue after.
        let Some(newest) = recent_holders(record).next() else { return };

        let mut found = None;
        // Without a seeker we join nothing, and at most rename the queue that we lead.
        if seeker.is_some() {
            found = self.find_queue(record);

            // A queue is only worth its files if we have to wait for another process. If we are in
            // one already, we keep it, since a second would split the host's processes.
            if found.is_none() && own_queue.is_none() && machine.remote_holder().is_some() {
                if let Some(lock) = HostQueue::create(&self.dir, newest) {
                    self.state = QueueState::first(lock, now);
                    return;
                }
                // Another process has probably created it at the same moment.
                found = self.find_queue(record);
            }
        }

        match (found, &self.state) {
            // We join the queue that we have found, unless it is ours, where we would lose our
            // place. If we are in another, there are two for one lock, and this merges them. Even
            // as the first we may leave ours, because with a seeker we have no lease to pass on.
            (Some(queue), _) if queue.id() != own_queue => self.state = join(handle, queue, now),
            // We lead the queue, so we keep its name up to date.
            (_, QueueState::First(turn)) => turn.lock.rename(&self.dir, newest),
            // We wait in a queue, which only its first process renames, or we stay outside.
            _ => {}
        }
    }

    /// Opens the queue that is named after the most recent holder that has one. Older ids count
    /// too, because a queue is renamed only after its first process has seen the new holder. `None`
    /// if no process of this host with our config has a queue under any of these ids.
    fn find_queue(&self, record: &Record) -> Option<HostQueue> {
        recent_holders(record).find_map(|holder| HostQueue::find(&self.dir, holder))
    }

    /// Takes what the process before us has offered. We look only once in a turn, because nobody
    /// else can write the file while we have the holder lock.
    pub(super) fn take_offer(&mut self) -> Option<HandoffOffer> {
        match &mut self.state {
            QueueState::First(turn) if !turn.has_checked_offer => {
                turn.has_checked_offer = true;
                turn.lock.take_offer()
            }
            // We have looked already, or it is not our turn.
            _ => None,
        }
    }

    /// Notes whether we have the lease now, so that `end_turn_if_over` can tell later that it has
    /// ended. Outside a turn there is nothing to end.
    pub(super) fn observe_lease(&mut self, machine: &RecordMachine) {
        if let QueueState::First(turn) = &mut self.state {
            turn.had_lease = machine.has_lease_for(&self.config);
        }
    }

    /// A thread has finished waiting in the queue `waited_in`, with or without its holder lock.
    fn on_wait_finished(
        &mut self,
        waited_in: Option<QueueId>,
        lock: Option<HolderLock>,
        now: BootTime,
    ) {
        // The wait could not be cancelled, and we may have left that queue long ago. To become
        // first in it would give up our present place. Dropping the lock passes the turn on
        // instead.
        if !matches!(self.state, QueueState::Waiting { queue_id, .. } if queue_id == waited_in) {
            return;
        }

        self.state = match lock {
            Some(lock) => QueueState::first(lock, now),
            None => QueueState::Outside,
        };
        // If the queue was removed, the same acquisition has to look for another.
        self.last_lookup.acquisition = None;
    }
}

impl HostState for QueueMember {
    fn waiters(&self, config: &LeaseConfig, now: BootTime) -> HostWaiters {
        // Only the first process can make an offer, and only of a lease with the queue's config.
        // The next process would otherwise renew it with another TTL or owner than the entry has.
        // With `None`, the machine hands off to our own tasks or releases at the store.
        let QueueState::First(turn) = &self.state else { return HostWaiters::None };
        if *self.config != *config {
            return HostWaiters::None;
        }

        // `Recent` lets the machine offer a lease in case another process comes back. With
        // `Waiting` it offers the lease once our own tasks are served, and with `Next` before
        // them, or they could starve the other process.
        if !turn.lock.has_waiter() {
            HostWaiters::Recent
        } else if now.since(turn.since) >= MAX_TURN {
            HostWaiters::Next
        } else {
            HostWaiters::Waiting
        }
    }
}

/// The ids that a queue may be named after: the holders, and then the history from its newest
/// entry.
fn recent_holders(record: &Record) -> impl Iterator<Item = HolderId> {
    let current = record.holders.iter().map(|entry| entry.id);
    current.chain(record.history.iter().rev().map(|entry| entry.id))
}

/// Joins `queue` at its end, and returns our state in it. If the queue was removed, or if we can
/// have no thread to wait in it, we stay outside and contend at the store.
fn join(record: &RecordHandle, queue: HostQueue, now: BootTime) -> QueueState {
    let queue = match queue.try_lock() {
        TryLock::Locked(lock) => return QueueState::first(lock, now),
        TryLock::Removed => return QueueState::Outside,
        TryLock::Busy(queue) => queue,
    };
    let Ok(permit) = WAITING_THREADS.try_acquire() else { return QueueState::Outside };

    let queue_id = queue.id();
    let remover = queue.remover();
    let record = record.clone();
    let wait = move || {
        let lock = queue.lock();
        drop(permit);
        // Our caller has the record locked, so this cannot run before it has stored `Waiting`.
        record.drive(Spawn::Background, |locked| {
            let now = locked.now();
            // If the member has gone or the record has stopped, the lock is dropped, and the next
            // process goes on.
            if let Some(member) = QueueMember::find_in(locked.bindings()) {
                member.on_wait_finished(queue_id, lock, now);
            }
        });
    };

    // The runtime's own blocking threads have to stay free, because they look up the addresses of
    // stores, on which renewals depend.
    match thread::Builder::new().name("leaselock-line".to_owned()).spawn(wait) {
        Ok(_detached) => QueueState::Waiting { queue_id, remover },
        Err(_) => QueueState::Outside,
    }
}
