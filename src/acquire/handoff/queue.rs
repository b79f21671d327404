//! The queue of one lock inside this process, and the lease that its tasks hold one after the other.

use std::collections::VecDeque;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::acquire::client::Client;
use crate::acquire::handoff::holder::HandoffHolder;
use crate::acquire::handoff::host::HostTurn;
use crate::acquire::handoff::{HandoffQueues, ShareKey};
use crate::acquire::{HandoffPlan, Wait};
use crate::lease::guard::LockGuard;
use crate::lease::renewal::{Command, DropWhenDone, ReleaseOutcome, TokenRange, TokenRangeReply};
use crate::lease::state::{LeasePhase, LeaseState, LossReason};
use crate::lease::writer::LeaseWriter;
use crate::protocol::handoff::{HandoffBatch, HandoffDecision};
use crate::runtime::clock::BootTime;
use crate::runtime::metrics;
use crate::runtime::mutex::Mutex;
use crate::types::error::{Result, shut_down};
use crate::types::holder::HolderId;
use crate::types::token::FencingToken;

/// How long a process waits before it contends again for a lock that it released for others, give or take
/// half. Waiters elsewhere that expect the lock to be free now can acquire it meanwhile.
const YIELD: Duration = Duration::from_millis(50);

/// The queue of one lock and one set of options.
#[derive(Debug)]
pub(super) struct HandoffQueue {
    pub(super) key: Arc<ShareKey>,
    state: Mutex<QueueState>,
}

#[derive(Debug, Default)]
struct QueueState {
    waiters: VecDeque<Waiter>,
    /// The number of the last waiter.
    last_number: u64,
    /// Whether a task contends for the lock, holds it, or releases it.
    in_use: bool,
    /// The lease that the tasks share, while one of them holds it.
    lease: Option<SharedLease>,
    /// How many tokens the last lease needed.
    needed: u64,
    /// Whether the queue was removed, and no task may join it.
    retired: bool,
}

#[derive(Debug)]
struct Waiter {
    number: u64,
    wakeup: oneshot::Sender<Wakeup>,
}

/// A lease that several tasks hold, one after the other.
#[derive(Debug)]
struct SharedLease {
    /// Releases the lease when it is dropped.
    guard: LockGuard,
    lease: HandoffLease,
    batch: HandoffBatch,
    /// The turn of this process, if other processes of the machine may wait.
    turn: Option<HostTurn>,
    /// Whether a task waits for the loss of the lease.
    watched: bool,
}

/// A lease, and what writes for it.
#[derive(Clone, Debug)]
pub(super) struct HandoffLease {
    pub(super) hold: Arc<LeaseState>,
    writer: Arc<dyn LeaseWriter>,
}

/// What a task in the queue is woken for.
#[derive(Debug)]
pub(super) enum Wakeup {
    /// It holds the lock.
    Acquired(LockGuard),
    /// It contends at the store for the whole queue.
    Leads(Box<QueueLeader>),
    /// It contends at the store for itself.
    Alone,
}

/// The result of joining a queue.
#[derive(Debug)]
pub(super) enum Joined {
    Ready(Wakeup),
    Waits(QueuedTask),
}

/// What to do with a lease once the queue is unlocked.
enum Transition {
    /// Nothing: it has ended. It was removed from the queue now, or before.
    Ended(Option<SharedLease>),
    HandOff(Waiter, FencingToken),
    /// Leave it to another process of this machine.
    Leave(SharedLease),
    /// The same, after a write that gives the entry a lease of its own.
    Separate(SharedLease),
    Reserve(u64),
    /// Release it, and pause before the next attempt if tasks still wait here.
    Release(SharedLease, bool),
}

/// Where a releasing task receives the outcome.
#[derive(Debug, Default)]
pub(super) struct ReleaseReply {
    pub(super) to: Option<oneshot::Sender<Result<ReleaseOutcome>>>,
    /// Whether the task waits for it. The release then begins on its thread.
    pub(super) here: bool,
    /// Whether a renewal that the task ordered is not done yet.
    pub(super) busy: bool,
}

impl HandoffQueue {
    pub(super) fn new(key: Arc<ShareKey>) -> Self {
        Self { key, state: Mutex::default() }
    }

    /// Ends the wait of all tasks: the store is shut down.
    pub(super) fn close(&self) {
        let waiters = std::mem::take(&mut self.state.lock().waiters);
        drop(waiters);
    }

    /// Retires the queue if no task uses it. Returns whether it did.
    pub(super) fn retire_if_idle(&self) -> bool {
        let mut state = self.state.lock();
        let idle = !state.retired && !state.in_use && state.waiters.is_empty();
        state.retired |= idle;
        idle
    }
}

/// A queue, and the store whose lock it is for.
#[derive(Clone, Debug)]
pub(super) struct QueueHandle {
    pub(super) client: Arc<Client>,
    pub(super) queue: Arc<HandoffQueue>,
}

impl QueueHandle {
    /// Joins the queue, unless it was retired.
    pub(super) fn join(&self, wait: Wait) -> Option<Joined> {
        let mut state = self.state();
        if state.retired {
            return None;
        }
        if !state.in_use {
            state.in_use = true;
            return Some(Joined::Ready(Wakeup::Leads(Box::new(self.leader(None)))));
        }
        if wait == Wait::No {
            return Some(Joined::Ready(Wakeup::Alone));
        }
        state.last_number += 1;
        let number = state.last_number;
        let (sender, wakeup) = oneshot::channel();
        state.waiters.push_back(Waiter { number, wakeup: sender });
        let unwatched = state.lease.as_mut().filter(|shared| !shared.watched).map(|shared| {
            shared.watched = true;
            shared.lease.clone()
        });
        drop(state);
        if let Some(lease) = unwatched {
            self.watch(lease);
        }
        Some(Joined::Waits(QueuedTask { queue: self.clone(), number, wakeup }))
    }

    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.queue.state.lock()
    }

    fn leader(&self, not_before: Option<BootTime>) -> QueueLeader {
        QueueLeader { queue: self.clone(), not_before, turn: None, batch: None, passed_on: false }
    }

    /// Wakes the next waiter when the lease is lost. Its holder may never notice.
    fn watch(&self, lease: HandoffLease) {
        let watcher = LossWatcher { queue: self.clone(), lease };
        self.client.spawn_untracked(async move {
            let ended = watcher.lease.hold.wait_for(|phase| match phase {
                LeasePhase::Lost(_) | LeasePhase::Released => Some(()),
                LeasePhase::Held | LeasePhase::AtRisk => None,
            });
            ended.await;
            drop(watcher);
        });
    }

    /// Continues after the holder of `lease` has released or lost it, or after tokens were reserved.
    pub(super) fn advance(&self, lease: &HandoffLease, mut reply: ReleaseReply) {
        let now = self.client.store.clock().now().boot;
        loop {
            match self.next(lease, now, reply.busy) {
                Transition::HandOff(waiter, token) => {
                    reply.send(ReleaseOutcome::Released);
                    let id = HolderId::from_random(self.client.store.rng().bits());
                    let guard = HandoffHolder::guard(self.clone(), lease.clone(), id, token);
                    match waiter.wakeup.send(Wakeup::Acquired(guard)) {
                        // The waiter has just gone. Its token stays unused.
                        Err(Wakeup::Acquired(guard)) => guard.writer().forfeit(),
                        _ => return,
                    }
                }
                Transition::Leave(shared) => match shared.leave(&mut reply) {
                    None => return self.promote_next(None),
                    Some(shared) => return shared.release(self.leader(None), reply),
                },
                Transition::Separate(shared) => {
                    let queue = self.clone();
                    return self.client.spawn(async move {
                        match shared.separate(&queue.client.handoffs).await {
                            Ok(shared) => {
                                let lease = shared.lease.clone();
                                queue.state().lease = Some(shared);
                                // A task that joined meanwhile found no lease to watch.
                                queue.watch(lease.clone());
                                queue.advance(&lease, reply);
                            }
                            Err(shared) => shared.release(queue.leader(None), reply),
                        }
                    });
                }
                Transition::Reserve(more) => {
                    if !self.state().waiters.is_empty() {
                        reply.send(ReleaseOutcome::Released);
                    }
                    let (queue, of, here) = (self.clone(), lease.clone(), reply.here);
                    let reply = ReleaseReply { here: false, busy: false, ..reply };
                    let done =
                        TokenRangeReply::new(move |range| queue.has_reserved(&of, range, reply));
                    return lease.submit(Command::Reserve { more, done }, here);
                }
                Transition::Release(shared, pauses) => {
                    let not_before = || now.plus(YIELD / 2 + self.client.store.rng().up_to(YIELD));
                    return shared.release(self.leader(pauses.then(not_before)), reply);
                }
                Transition::Ended(shared) => {
                    if lease.hold.is_broken() {
                        lease.submit(
                            Command::Release { done: reply.to.take(), after: None },
                            reply.here,
                        );
                    }
                    let reason = lease.hold.loss().unwrap_or(LossReason::Expired);
                    reply.send(ReleaseOutcome::AlreadyLost(reason));
                    if shared.is_some() {
                        self.promote_next(None);
                    }
                    return;
                }
            }
        }
    }

    fn next(&self, lease: &HandoffLease, now: BootTime, busy: bool) -> Transition {
        let mut state = self.state();
        let QueueState { waiters, lease: shared, needed, .. } = &mut *state;
        let Some(SharedLease { batch, turn, .. }) =
            shared.as_mut().filter(|shared| shared.is(lease))
        else {
            return Transition::Ended(None);
        };
        if !lease.hold.is_held() {
            return Transition::Ended(shared.take());
        }
        *needed = batch.to_reserve();
        // Without a waiter, one of the machine's processes may still want the lock again at once.
        let is_own = lease.writer.own().is_some();
        let leaves = turn.as_ref().is_some_and(|turn| match waiters.is_empty() {
            true => (is_own && batch.was_handed_off()) || turn.is_awaited(),
            false => turn.is_over(now) && turn.is_awaited(),
        });
        let decision = match waiters.is_empty() && !leaves {
            true => HandoffDecision::Release,
            // The next task holds the lock only after the renewal.
            false if busy => HandoffDecision::Reserve(*needed),
            false => batch.next(now),
        };
        match decision {
            HandoffDecision::HandOff(_) | HandoffDecision::Reserve(_)
                if leaves && !is_own && !busy =>
            {
                return shared.take().map_or(Transition::Ended(None), Transition::Separate);
            }
            HandoffDecision::HandOff(_) if leaves => {
                return shared.take().map_or(Transition::Ended(None), Transition::Leave);
            }
            HandoffDecision::Reserve(more) => return Transition::Reserve(more),
            HandoffDecision::HandOff(token) => {
                if let Some(waiter) = waiters.pop_front() {
                    return Transition::HandOff(waiter, token);
                }
            }
            HandoffDecision::Release => {}
        }
        // Waiters of other machines see each single hold on record, and queue.
        let pauses = !waiters.is_empty() || (leaves && batch.was_handed_off());
        shared.take().map_or(Transition::Ended(None), |shared| Transition::Release(shared, pauses))
    }

    /// Continues after the write that was to reserve tokens. `range` is `None` if it failed.
    fn has_reserved(&self, lease: &HandoffLease, range: Option<TokenRange>, reply: ReleaseReply) {
        let mut state = self.state();
        let may_leave = state.lease.as_ref().is_some_and(|shared| shared.turn.is_some());
        let failed = match (state.lease.as_mut().filter(|shared| shared.is(lease)), range) {
            (Some(shared), Some(range)) => {
                shared.batch.has_reserved(range.up_to, self.client.handoffs.is_contested(range));
                None
            }
            (Some(_), None) => state.lease.take(),
            (None, _) => None,
        };
        drop(state);
        match failed {
            Some(shared) => shared.release(self.leader(None), reply),
            None if may_leave => {
                let (queue, lease) = (self.clone(), lease.clone());
                self.client.spawn(async move {
                    // The lease can leave this process only after the write.
                    if let Some(own) = lease.writer.own() {
                        own.writes_end().await;
                    }
                    queue.advance(&lease, reply);
                });
            }
            None => self.advance(lease, reply),
        }
    }

    /// Makes the next waiter the leader. Without a waiter, the queue is removed.
    fn promote_next(&self, not_before: Option<BootTime>) {
        loop {
            let mut state = self.state();
            let Some(waiter) = state.waiters.pop_front() else {
                state.in_use = false;
                drop(state);
                return self.client.handoffs.remove_if_idle(&self.queue);
            };
            drop(state);
            match waiter.wakeup.send(Wakeup::Leads(Box::new(self.leader(not_before)))) {
                // The waiter has just gone.
                Err(Wakeup::Leads(mut leader)) => leader.passed_on = true,
                _ => return,
            }
        }
    }
}

impl SharedLease {
    fn is(&self, lease: &HandoffLease) -> bool {
        Arc::ptr_eq(&self.lease.hold, &lease.hold)
    }

    /// Gives the entry a lease of its own, or returns it unchanged.
    async fn separate(mut self, handoffs: &HandoffQueues) -> Result<Self, Self> {
        let Some(turn) = &self.turn else { return Err(self) };
        let (done, answer) = oneshot::channel();
        let with = turn.separation(self.batch.to_reserve());
        self.lease.submit(Command::Separate { with, done }, false);
        let Ok(separate) = answer.await else { return Err(self) };
        let reserved = TokenRange::of(&separate.0);
        let Some(guard) = turn.separated(separate, self.batch) else { return Err(self) };
        self.batch.has_reserved(reserved.up_to, handoffs.is_contested(reserved));
        let (hold, writer) = (Arc::clone(guard.state()), Arc::clone(guard.writer()));
        (self.lease, self.guard, self.watched) = (HandoffLease { hold, writer }, guard, true);
        Ok(self)
    }

    /// Leaves the lease to the next process of this machine, or returns it.
    fn leave(mut self, reply: &mut ReleaseReply) -> Option<Self> {
        self.turn = self.turn.take()?.leave(&self.guard, self.batch, reply);
        self.turn.is_some().then_some(self)
    }

    /// Releases the lease at the store. The `leader` contends again when that is done.
    fn release(mut self, mut leader: QueueLeader, mut reply: ReleaseReply) {
        leader.turn = self.turn.take();
        if let Err(reason) = self.lease.hold.begin_release()
            && !self.lease.hold.is_broken()
        {
            return reply.send(ReleaseOutcome::AlreadyLost(reason));
        }
        let after = Some(DropWhenDone::new(leader));
        self.lease.submit(Command::Release { done: reply.to.take(), after }, reply.here);
    }
}

impl HandoffLease {
    /// Executes `command`. With `here`, it begins on this thread.
    pub(super) fn submit(&self, command: Command, here: bool) {
        Arc::clone(&self.writer).submit(command, here);
    }
}

impl ReleaseReply {
    pub(super) fn send(&mut self, outcome: ReleaseOutcome) {
        if let Some(to) = self.to.take() {
            // The task may have stopped waiting.
            let _ = to.send(Ok(outcome));
        }
    }
}

/// The right to contend at the store for the whole queue. When it is dropped, the next waiter gets it.
#[derive(Debug)]
pub(super) struct QueueLeader {
    queue: QueueHandle,
    not_before: Option<BootTime>,
    /// The turn of this process among those of its machine, and the lease that it continues.
    turn: Option<HostTurn>,
    batch: Option<HandoffBatch>,
    /// Whether another task, or no task, has the right now.
    passed_on: bool,
}

impl QueueLeader {
    pub(super) fn plan(&self) -> HandoffPlan {
        let state = self.queue.state();
        let reserve = if state.waiters.is_empty() { 0 } else { state.needed };
        HandoffPlan { reserve, not_before: self.not_before }
    }

    pub(super) fn share_key(&self) -> Arc<ShareKey> {
        Arc::clone(&self.queue.queue.key)
    }

    /// Notes the turn of this process, and the batch of a lease that it continues.
    pub(super) fn begin(&mut self, turn: Option<HostTurn>, batch: Option<HandoffBatch>) {
        (self.turn, self.batch) = (turn, batch);
    }

    /// Shares the lease of `guard`, which the leader acquired, with the queue. Returns the guard of the lease's
    /// first holder.
    pub(super) fn share(mut self, guard: LockGuard) -> LockGuard {
        let (hold, writer) = (Arc::clone(guard.state()), Arc::clone(guard.writer()));
        let Some(reserved) = writer.reserved() else { return guard };
        // No task checks the clocks for an entry under a session.
        let is_checked = writer.own().is_some();
        let lease = HandoffLease { hold, writer };
        let (mut id, mut token, queue) = (guard.id(), guard.token(), self.queue.clone());
        let client = &queue.client;
        let (now, contested) =
            (client.store.clock().now().boot, client.handoffs.is_contested(reserved));
        let new =
            || HandoffBatch::new(token, reserved.up_to, contested, now, client.store.write_time());
        let batch = self.batch.unwrap_or_else(new);
        if self.batch.is_some() {
            // Another process of this machine has held the lease before.
            (id, token) =
                (HolderId::from_random(queue.client.store.rng().bits()), batch.last_token());
            queue.client.unlist(guard.id());
        }
        let mut state = queue.state();
        let watched = !is_checked || !state.waiters.is_empty();
        let (turn, lease_of) = (self.turn.take(), lease.clone());
        state.lease = Some(SharedLease { guard, lease: lease_of, batch, turn, watched });
        drop(state);
        self.passed_on = true;
        if watched {
            queue.watch(lease.clone());
        }
        HandoffHolder::guard(queue, lease, id, token)
    }

    /// Wakes all waiters at once, because the store has failed: each contends for itself.
    pub(super) fn release_waiters(mut self) {
        self.passed_on = true;
        let mut state = self.queue.state();
        state.in_use = false;
        let waiters = std::mem::take(&mut state.waiters);
        drop(state);
        for waiter in waiters {
            let _ = waiter.wakeup.send(Wakeup::Alone);
        }
        self.queue.client.handoffs.remove_if_idle(&self.queue.queue);
    }
}

impl Drop for QueueLeader {
    fn drop(&mut self) {
        if let Some(turn) = self.turn.take() {
            let needed = self.queue.state().needed;
            turn.end(self.not_before, needed);
        }
        if !self.passed_on {
            self.queue.promote_next(self.not_before);
        }
    }
}

/// The place of a task in the queue, until it is dropped.
#[derive(Debug)]
pub(super) struct QueuedTask {
    queue: QueueHandle,
    number: u64,
    pub(super) wakeup: oneshot::Receiver<Wakeup>,
}

impl QueuedTask {
    /// Waits to be woken. `None` if the wait ends before.
    ///
    /// # Errors
    /// The store is shut down.
    pub(super) async fn woken(mut self, wait: Wait) -> Result<Option<Wakeup>> {
        let clock = Arc::clone(self.queue.client.store.clock());
        let began = clock.now();
        let woken = if let Wait::Until(end) = wait {
            // The caller may be in no runtime, so a task of the library waits for the timer.
            let (mut timer, rung) = oneshot::channel::<()>();
            let timer_clock = Arc::clone(&clock);
            self.queue.client.spawn_untracked(async move {
                tokio::select! {
                    biased;
                    () = timer.closed() => {}
                    () = timer_clock.sleep_until(end) => {}
                }
            });
            tokio::select! {
                biased;
                woken = &mut self.wakeup => woken.map(Some),
                _ = rung => Ok(None),
            }
        } else {
            (&mut self.wakeup).await.map(Some)
        };
        let woken = woken.map_err(|_| shut_down())?;
        if matches!(woken, Some(Wakeup::Acquired(_))) {
            metrics::attempt();
            metrics::handed_off();
            metrics::acquired(clock.now().since(began));
        }
        Ok(woken)
    }
}

impl Drop for QueuedTask {
    fn drop(&mut self) {
        let mut state = self.queue.state();
        // Numbers only rise.
        let place = state.waiters.binary_search_by_key(&self.number, |waiter| waiter.number);
        let waiter = place.ok().and_then(|place| state.waiters.remove(place));
        drop(state);
        drop(waiter);
    }
}

/// Continues with a lease after its end. If the runtime ends first, it ends the lease: no other task would
/// wake the waiters.
struct LossWatcher {
    queue: QueueHandle,
    lease: HandoffLease,
}

impl Drop for LossWatcher {
    fn drop(&mut self) {
        self.lease.hold.end(LossReason::KeeperStopped);
        // Only its holder releases a broken lease (hazard H47).
        let ended = self.queue.state().lease.take_if(|shared| shared.is(&self.lease));
        if ended.is_some() {
            self.queue.promote_next(None);
        }
    }
}
