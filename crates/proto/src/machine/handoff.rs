//! Hand-off: a lease passes from one guard to the next without a request to the store.
//!
//! If a hundred tasks of one process want the same lock, racing each other at the store would cost
//! two round trips for every turn. Instead, acquisitions with an equal config wait in a queue in
//! memory, behind a *predecessor*: a lease that we hold, or the one acquisition that contends at
//! the store for them all. When a guard ends, its lease goes to the first in the queue. To the
//! store this looks like one long hold.
//!
//! This is for speed, but three rules make it safe (hazard H28). A lease passes only after its
//! guard has ended, and never after a write that may end it. It keeps its deadline. And each guard
//! gets a new fencing token that an acknowledged write has reserved.
//!
//! Hand-offs come in a *batch* of limited length, after which we release the lock and stay away
//! from it for a moment. Otherwise a busy process would keep it from all others for ever
//! (hazard H29).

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

/// How long we leave the lock to others after a batch, on average. The jitter is half of it. A
/// longer pause gives the polls of others a better chance, but the lock is idle if nobody wants it.
const YIELD_TIME: Duration = Duration::from_millis(50);

/// The acquisitions that wait for a hand-off, in one queue for each config.
#[derive(Clone, Debug, Default)]
pub(super) struct HandoffQueues {
    queues: Vec<HandoffQueue>,
    /// Until then we do not contend, so that other processes can get the lock.
    yield_until: BootTime,
    /// How many tokens the last batch needed, as a guess for the next one. It is zero until a guard
    /// has ended, so the very first hand-off takes a write to reserve tokens.
    tokens_needed: u64,
}

#[derive(Clone, Debug)]
struct HandoffQueue {
    config: Arc<LeaseConfig>,
    /// In the order of their ids.
    waiters: VecDeque<LocalWaiter>,
    /// No wait in this queue ends earlier. It saves looking at every waiter after every input.
    earliest_deadline: BootTime,
}

/// An acquisition in a queue. It has sent nothing, so dropping it needs no cleanup.
#[derive(Clone, Debug)]
pub(super) struct LocalWaiter {
    pub(super) op: OpId,
    pub(super) request: AcquireRequest,
}

/// How a lease whose guard has ended passes to the first waiter.
#[derive(Clone, Copy, Debug)]
pub(super) struct Successor {
    /// The batch after this hand-off. Unless it `needs_tokens`, its last token is the successor's.
    pub(super) batch: HandoffBatch,
    /// Whether the reserved tokens are used up, so that a renewal has to reserve more first.
    pub(super) needs_tokens: bool,
}

impl HandoffQueues {
    pub(super) fn len(&self) -> usize {
        self.queues.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// The config of the queue at `index`.
    pub(super) fn config(&self, index: usize) -> &Arc<LeaseConfig> {
        &self.queues[index].config
    }

    /// How many fencing tokens to reserve for the coming hand-offs, judging by the last batch.
    pub(super) fn tokens_needed(&self) -> u64 {
        self.tokens_needed
    }

    /// Until when acquisitions that can hand off must not contend.
    pub(super) fn yield_until(&self) -> BootTime {
        self.yield_until
    }

    /// Whether a task of this process waits in memory for a lease with this config. Acquisitions
    /// that contend at the store are not counted.
    pub(super) fn has_waiters(&self, config: &Arc<LeaseConfig>) -> bool {
        self.index_of(config).is_some()
    }

    /// The requests that wait with this config.
    pub(super) fn waiters(
        &self,
        config: &Arc<LeaseConfig>,
    ) -> impl Iterator<Item = &AcquireRequest> {
        let queue = self.index_of(config).map(|index| &self.queues[index].waiters);
        queue.into_iter().flatten().map(|waiter| &waiter.request)
    }

    /// Whether `op` is the last in its queue, and others wait ahead of it. The driver then skips
    /// running the machine. The first in a queue does not qualify, since it may have to go to the
    /// store.
    pub(super) fn is_queued_behind_another(&self, op: OpId) -> bool {
        self.queues.iter().any(|queue| {
            queue.waiters.len() > 1 && queue.waiters.back().is_some_and(|last| last.op == op)
        })
    }

    /// How many tokens an acquisition should reserve with its entry. Without anybody to hand off
    /// to, it reserves none, so that the tokens of an uncontended lock rise one by one.
    pub(super) fn tokens_to_reserve(&self, request: &AcquireRequest) -> u64 {
        // Its lease never passes on, and a quorum's vote must raise the counter by exactly one.
        if !request.can_hand_off() {
            return 0;
        }
        // If a task waits, reserving now saves a write before the first hand-off.
        if self.has_waiters(&request.config) { self.tokens_needed } else { 0 }
    }

    /// The queue that has waiters with this config. An empty one is about to be removed.
    fn index_of(&self, config: &Arc<LeaseConfig>) -> Option<usize> {
        let has_waiters = |queue: &HandoffQueue| {
            is_same_config(&queue.config, config) && !queue.waiters.is_empty()
        };
        self.queues.iter().position(has_waiters)
    }

    /// Puts an acquisition at the end of the queue for its config, which is created if nobody waits
    /// with that config. If its wait has a deadline, the queue's timer must not be later than that.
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

    /// Drops the waiter `op` without a reply, because its caller has gone. It is in no queue if it
    /// has been answered already. `earliest_deadline` may now be too early, which only costs a
    /// wake-up.
    pub(super) fn cancel(&mut self, op: OpId) {
        for queue in &mut self.queues {
            if let Ok(index) = queue.waiters.binary_search_by_key(&op, |waiter| waiter.op) {
                queue.waiters.remove(index);
            }
        }
    }

    /// The store has passed a check that began at `began`, which does not count as waiting. As after
    /// `cancel`, `earliest_deadline` may now be too early.
    pub(super) fn on_store_checked(&mut self, began: BootTime, now: BootTime) {
        for waiter in self.queues.iter_mut().flat_map(|queue| &mut queue.waiters) {
            waiter.request.exclude_from_wait(began, now);
        }
    }

    /// Takes out the task that has waited longest with this config, to give it a lease. `None` if
    /// there is none. A queue that this empties stays until `remove_empty_queues`.
    pub(super) fn pop_first(&mut self, config: &Arc<LeaseConfig>) -> Option<LocalWaiter> {
        let index = self.index_of(config)?;
        self.queues[index].waiters.pop_front()
    }

    /// Takes those waiters out of the queue at `index` that now have to go to the store themselves.
    pub(super) fn take_contenders(
        &mut self,
        index: usize,
        has_predecessor: bool,
        cx: &mut Context<'_>,
    ) -> VecDeque<LocalWaiter> {
        let queue = &mut self.queues[index];

        // A wait that has reached its deadline ends with one attempt at the store, so that "busy"
        // is what the store says, and can name the holder.
        let mut contenders = VecDeque::new();
        if cx.poll_deadline(queue.earliest_deadline) {
            contenders = queue.take(|request| request.wait.is_over(cx.now.boot));
            // `take` has moved this on to the earliest deadline among those who stay.
            cx.wake_at(queue.earliest_deadline);
        }

        // Without a predecessor, nobody would ever hand off to this queue. So the first waiter
        // contends for all, unless one is going to the store anyway and becomes their predecessor.
        if !has_predecessor && contenders.is_empty() {
            contenders.extend(queue.waiters.pop_front());
        }
        contenders
    }

    /// Takes the waiters out that fail together with their `predecessor`, as far as `gives_up`
    /// says.
    ///
    /// They have waited through the same outage. If each became the next contender and began to
    /// count from the start, the last of a long queue would hear of it only hours later. A
    /// predecessor with a deadline of its own proves no long outage, so then nobody fails with it.
    pub(super) fn take_failed(
        &mut self,
        predecessor: &AcquireRequest,
        gives_up: impl Fn(&AcquireRequest) -> bool,
    ) -> VecDeque<LocalWaiter> {
        // Nobody waits behind an acquisition that cannot hand off, even if the config is the same.
        if !predecessor.can_hand_off() || predecessor.wait != Wait::Forever {
            return VecDeque::new();
        }
        match self.index_of(&predecessor.config) {
            Some(index) => self.queues[index].take(gives_up),
            None => VecDeque::new(),
        }
    }

    /// Drops the queues whose last waiter has left. That is a step of its own, so that indexes stay
    /// valid while the machine goes through the queues. Without it, `is_empty` would go on
    /// reporting waiters.
    pub(super) fn remove_empty_queues(&mut self) {
        self.queues.retain(|queue| !queue.waiters.is_empty());
    }

    /// Chooses who gets a `lease` whose guard has ended. `None` means that it is released at the
    /// store; if that ends a batch, this also begins the time in which we yield to others.
    pub(super) fn choose_successor(
        &mut self,
        lease: &HeldLease,
        cx: &Context<'_>,
    ) -> Option<Successor> {
        // A lease that is broken or at risk, or whose release has something to write, is not passed
        // on.
        let mut batch = lease.batch_for_handoff(cx)?;
        self.tokens_needed = batch.reservation_size();
        if !self.has_waiters(lease.config()) {
            return None;
        }

        match batch.advance(cx.now.boot) {
            HandoffDecision::HandOff(_) => Some(Successor { batch, needs_tokens: false }),
            // The batch may go on, but its tokens are used up. The machine reserves more by a
            // renewal, and then asks again.
            HandoffDecision::Reserve(_) => Some(Successor { batch, needs_tokens: true }),
            HandoffDecision::Release => {
                // The batch is over. Our next waiter knows of the release first, and would win
                // every race against other processes, so we pause.
                self.yield_until = cx.after(YIELD_TIME / 2 + cx.env.rng().up_to(YIELD_TIME));
                None
            }
        }
    }
}

impl HandoffQueue {
    /// Takes out the waiters that are `chosen`, and keeps the others in their order. It also
    /// computes `earliest_deadline` anew from those who stay. With the deadline of one that has
    /// left, we would search the queue again after every input.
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

    /// A queue of a waiter without a deadline, and behind it one that waits for a second.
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
