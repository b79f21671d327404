//! Hand-off: passing a lease from one guard to the next without a request to the store.
//!
//! If a hundred tasks in one process raced for the same lock at the store, every turn would cost
//! two round trips. Instead, acquisitions with equal configs wait in an in-memory queue behind a
//! *predecessor*: either a lease that we hold, or the one acquisition that contends at the store
//! for all of them. When a guard ends, its lease passes to the first waiter. The store sees one
//! long hold.
//!
//! Hand-off is an optimisation, and three rules keep it safe (hazard H28):
//!
//! - A lease is handed off only after its guard has ended, and never after a write that may end the
//!   lease.
//! - The lease keeps its deadline.
//! - Each guard gets a new fencing token, reserved by an acknowledged write.
//!
//! Consecutive hand-offs form a *hand-off batch* of limited length. After each batch we release the
//! lock and pause briefly. Otherwise a busy process would starve all others (hazard H29).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::lease::LeaseConfig;
use crate::machine::context::{Context, NEVER};
use crate::machine::io::{AcquireRequest, Wait};
use crate::machine::leases::{HeldLease, is_same_config};
use crate::machine::op::OpId;
use crate::protocol::admission::handoff::{HandoffBatch, HandoffDecision};
use crate::types::time::BootTime;

/// The average pause after a hand-off batch, with jitter of up to half this in either direction. A
/// longer pause gives other processes' polls a better chance, but leaves the lock idle if nobody
/// else wants it.
const YIELD_TIME: Duration = Duration::from_millis(50);

/// The acquisitions waiting for a hand-off, in one queue per config.
#[derive(Clone, Debug, Default)]
pub(super) struct HandoffQueues {
    queues: Vec<HandoffQueue>,
    /// We don't contend before this time, so that other processes can get the lock.
    yield_until: BootTime,
    /// How many tokens to reserve, estimated from the last hand-off batch. Zero until a guard has
    /// ended, so the very first hand-off needs a write to reserve tokens.
    tokens_needed: u64,
}

#[derive(Clone, Debug)]
struct HandoffQueue {
    config: Arc<LeaseConfig>,
    /// Sorted by operation id.
    waiters: VecDeque<LocalWaiter>,
    /// A lower bound on the waiters' deadlines, which avoids scanning the queue after every input.
    earliest_deadline: BootTime,
}

/// An acquisition in a hand-off queue. It has sent nothing, so dropping it needs no cleanup.
#[derive(Clone, Debug)]
pub(super) struct LocalWaiter {
    pub(super) op: OpId,
    pub(super) request: AcquireRequest,
}

/// The plan for handing a lease to the first waiter, after its guard has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Successor {
    /// The hand-off batch after this hand-off. Unless `needs_tokens` is set, the batch's last token
    /// is the successor's.
    pub(super) batch: HandoffBatch,
    /// Whether the reserved tokens are used up, so a renewal must reserve more first.
    pub(super) needs_tokens: bool,
}

impl HandoffQueues {
    pub(super) fn len(&self) -> usize {
        self.queues.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Returns the config of the queue at `index`.
    pub(super) fn config(&self, index: usize) -> &Arc<LeaseConfig> {
        &self.queues[index].config
    }

    /// Returns how many fencing tokens to reserve for upcoming hand-offs, based on the last batch.
    pub(super) fn tokens_needed(&self) -> u64 {
        self.tokens_needed
    }

    /// Returns the time before which acquisitions that can hand off must not contend.
    pub(super) fn yield_until(&self) -> BootTime {
        self.yield_until
    }

    /// Whether any task is waiting in memory for a lease with `config`. Acquisitions that contend
    /// at the store don't count.
    pub(super) fn has_waiters(&self, config: &Arc<LeaseConfig>) -> bool {
        self.index_of(config).is_some()
    }

    /// Returns the requests waiting with `config`.
    pub(super) fn waiters(
        &self,
        config: &Arc<LeaseConfig>,
    ) -> impl Iterator<Item = &AcquireRequest> {
        let queue = self.index_of(config).map(|index| &self.queues[index].waiters);
        queue.into_iter().flatten().map(|waiter| &waiter.request)
    }

    /// Whether `op` is last in its queue, behind at least one other waiter. If so, the driver skips
    /// running the machine. It can't skip for the first waiter, which may need to contend at the
    /// store.
    pub(super) fn is_queued_behind_another(&self, op: OpId) -> bool {
        self.queues.iter().any(|queue| {
            queue.waiters.len() > 1 && queue.waiters.back().is_some_and(|last| last.op == op)
        })
    }

    /// Returns how many tokens an acquisition should reserve along with its entry. This is zero if
    /// no task is waiting for a hand-off, so that an uncontended lock's tokens increase by one.
    pub(super) fn tokens_to_reserve(&self, request: &AcquireRequest) -> u64 {
        // This lease is never handed off, and a quorum's vote must raise the counter by exactly
        // one.
        if !request.can_hand_off() {
            return 0;
        }
        // If a task is waiting, reserving now saves a write before the first hand-off.
        if self.has_waiters(&request.config) { self.tokens_needed } else { 0 }
    }

    /// Returns the index of the queue for `config`. Skips empty queues, which are about to be
    /// removed.
    fn index_of(&self, config: &Arc<LeaseConfig>) -> Option<usize> {
        let has_waiters = |queue: &HandoffQueue| {
            is_same_config(&queue.config, config) && !queue.waiters.is_empty()
        };
        self.queues.iter().position(has_waiters)
    }

    /// Appends an acquisition to the queue for its config, creating the queue if necessary. Lowers
    /// `earliest_deadline` if the acquisition's deadline is earlier.
    pub(super) fn enqueue(&mut self, op: OpId, request: AcquireRequest) {
        let index = match self.index_of(&request.config) {
            Some(index) => index,
            None => {
                let config = Arc::clone(&request.config);
                let waiters = VecDeque::new();
                self.queues.push(HandoffQueue { config, waiters, earliest_deadline: NEVER });
                self.queues.len() - 1
            }
        };

        let queue = &mut self.queues[index];
        debug_assert!(queue.waiters.back().is_none_or(|last| last.op < op), "`cancel` bisects");
        queue.earliest_deadline = request.wait.clamp_to_deadline(queue.earliest_deadline);
        queue.waiters.push_back(LocalWaiter { op, request });
    }

    /// Drops waiter `op` without a reply, because its caller is gone. Does nothing if the waiter
    /// has already been answered.
    ///
    /// This may leave `earliest_deadline` too early, which only costs a wake-up.
    pub(super) fn cancel(&mut self, op: OpId) {
        for queue in &mut self.queues {
            if let Ok(index) = queue.waiters.binary_search_by_key(&op, |waiter| waiter.op) {
                queue.waiters.remove(index);
            }
        }
    }

    /// Called when the store passes a check that started at `began`. The check's duration doesn't
    /// count as waiting. Like `cancel`, this may leave `earliest_deadline` too early.
    pub(super) fn on_store_checked(&mut self, began: BootTime, now: BootTime) {
        for waiter in self.queues.iter_mut().flat_map(|queue| &mut queue.waiters) {
            waiter.request.exclude_from_wait(began, now);
        }
    }

    /// Removes and returns the longest-waiting task with `config`, so that it can be given a lease.
    /// If that empties the queue, the queue stays until `remove_empty_queues`.
    pub(super) fn pop_first(&mut self, config: &Arc<LeaseConfig>) -> Option<LocalWaiter> {
        let index = self.index_of(config)?;
        self.queues[index].waiters.pop_front()
    }

    /// Removes and returns the waiters in the queue at `index` that must now contend at the store.
    pub(super) fn take_contenders(
        &mut self,
        index: usize,
        has_predecessor: bool,
        cx: &mut Context<'_>,
    ) -> VecDeque<LocalWaiter> {
        let queue = &mut self.queues[index];

        // A waiter that reaches its deadline makes one attempt at the store, so that a "busy" reply
        // comes from the store and can name the holder.
        let mut contenders = VecDeque::new();
        if cx.poll_deadline(queue.earliest_deadline) {
            contenders = queue.take(|request| request.wait.is_over(cx.now.boot));
            // `take` has recomputed `earliest_deadline` for the remaining waiters.
            cx.wake_at(queue.earliest_deadline);
        }

        // A queue without a predecessor would never get a hand-off, so its first waiter contends
        // for all of them. If another waiter is going to the store anyway, that one becomes the
        // predecessor.
        if !has_predecessor && contenders.is_empty() {
            contenders.extend(queue.waiters.pop_front());
        }
        contenders
    }

    /// Removes and returns the waiters that fail along with their `predecessor`, as selected by
    /// `gives_up`.
    ///
    /// These waiters have sat through the same outage. If each became the next contender and timed
    /// the outage afresh, the last in a long queue wouldn't get its error for hours. No waiter
    /// fails with a predecessor that has a deadline, because that failure doesn't prove a long
    /// outage.
    pub(super) fn take_failed(
        &mut self,
        predecessor: &AcquireRequest,
        gives_up: impl Fn(&AcquireRequest) -> bool,
    ) -> VecDeque<LocalWaiter> {
        // No task waits behind an acquisition that can't hand off, even with the same config.
        if !predecessor.can_hand_off() || predecessor.wait != Wait::Forever {
            return VecDeque::new();
        }
        match self.index_of(&predecessor.config) {
            Some(index) => self.queues[index].take(gives_up),
            None => VecDeque::new(),
        }
    }

    /// Drops empty queues, which `is_empty` would otherwise count as having waiters. This is a
    /// separate step so that indexes stay valid while the machine iterates over the queues.
    pub(super) fn remove_empty_queues(&mut self) {
        self.queues.retain(|queue| !queue.waiters.is_empty());
    }

    /// Chooses the successor for `lease`, whose guard has ended.
    ///
    /// Returns `None` if the lease should be released at the store. If that's because the hand-off
    /// batch is over, this also starts the pause for other processes.
    pub(super) fn choose_successor(
        &mut self,
        lease: &HeldLease,
        cx: &Context<'_>,
    ) -> Option<Successor> {
        // Don't hand off a lease that is broken or at risk, or whose release has something to
        // write.
        let mut batch = lease.batch_for_handoff(cx)?;
        self.tokens_needed = batch.reservation_size();
        if !self.has_waiters(lease.config()) {
            return None;
        }

        match batch.advance(cx.now.boot) {
            HandoffDecision::HandOff(_) => Some(Successor { batch, needs_tokens: false }),
            // The batch may continue, but is out of tokens. The machine reserves more with a
            // renewal, and then calls this again.
            HandoffDecision::Reserve(_) => Some(Successor { batch, needs_tokens: true }),
            HandoffDecision::Release => {
                // The batch is over. Pause, because our next waiter learns of the release first,
                // and would win every race against other processes.
                self.yield_until = cx.after(YIELD_TIME / 2 + cx.env.rng().up_to(YIELD_TIME));
                None
            }
        }
    }
}

impl HandoffQueue {
    /// Removes and returns the `chosen` waiters, keeping the rest in order.
    ///
    /// Also recomputes `earliest_deadline`. If it kept a removed waiter's deadline, we would scan
    /// the queue again after every input.
    fn take(&mut self, chosen: impl Fn(&AcquireRequest) -> bool) -> VecDeque<LocalWaiter> {
        let waiters = std::mem::take(&mut self.waiters);
        let (taken, kept) = waiters.into_iter().partition(|waiter| chosen(&waiter.request));
        self.waiters = kept;

        self.earliest_deadline = NEVER;
        for waiter in &self.waiters {
            self.earliest_deadline = waiter.request.wait.clamp_to_deadline(self.earliest_deadline);
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::testing::{START, TestEnv, later, request};

    const SECOND: Duration = Duration::from_secs(1);

    /// Builds a queue of two waiters: the first has no deadline, and the second waits for a second.
    fn two_waiters() -> (HandoffQueues, [OpId; 2]) {
        let ops = [OpId::FIRST, OpId::FIRST.next()];
        let mut queues = HandoffQueues::default();
        queues.enqueue(ops[0], request(1, Wait::Forever));
        queues.enqueue(ops[1], request(2, Wait::Until(START.boot.plus(SECOND))));
        (queues, ops)
    }

    fn contenders(queues: &mut HandoffQueues, has_predecessor: bool, after: Duration) -> Vec<OpId> {
        let mut env = TestEnv::new();
        let mut cx = Context::new(later(after), &mut env);
        queues.take_contenders(0, has_predecessor, &mut cx).iter().map(|waiter| waiter.op).collect()
    }

    #[test]
    fn only_the_first_waiter_contends_and_only_without_a_predecessor() {
        let (mut queues, [first, _]) = two_waiters();

        assert_eq!(contenders(&mut queues, true, Duration::ZERO), []);
        assert_eq!(contenders(&mut queues, false, Duration::ZERO), [first]);
    }

    #[test]
    fn waiter_goes_to_the_store_at_its_deadline() {
        let (mut queues, [_, second]) = two_waiters();

        assert_eq!(contenders(&mut queues, true, SECOND), [second]);
    }

    #[test]
    fn cancelled_waiter_gets_no_lease() {
        let (mut queues, [first, second]) = two_waiters();
        let config = Arc::clone(queues.config(0));

        queues.cancel(first);

        assert_eq!(queues.pop_first(&config).unwrap().op, second);
        assert!(!queues.has_waiters(&config));
    }
}
