//! Limits the number of requests that a store has in flight.
//!
//! Each request needs file descriptors for its connection or open files, and a process may have as
//! few as 256. Without a limit, a program that takes hundreds of locks at once would exhaust them
//! and be unable to open its own files.
//!
//! A request must get a *slot* before it is sent, and its timeout starts only once it has one. Each
//! class of request may use only a *share* of the slots, so that urgent requests never queue behind
//! a flood of less urgent ones:
//!
//! | request | share | reason |
//! | --- | --- | --- |
//! | from a holder, especially a renewal | all slots | a late renewal loses the lease |
//! | any other write | three quarters | time spent waiting here counts against a new lease |
//! | any other read | half | it starts new work, which can wait |
//! | a large upload | a third | it can take minutes, and must leave slots for lock requests |
//! | a read of a user's object | a third | it may be just as large, and we can't know in advance |
//!
//! Each share is a semaphore. A request takes a permit from its own share, and then from each
//! larger one. A flood of reads therefore queues at the smallest semaphore, and only the reads that
//! it lets through can be ahead of a write at the next one.
//!
//! This can't deadlock, because all requests take permits in the same order and none waits for a
//! second slot while holding one. Credentials are fetched by a separate client that needs no slot.
//! Simulations also stay deterministic, because tokio's semaphores serve waiters in order.

use std::pin::pin;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::platform;
use crate::runtime::clock::{self, Clock, TimedOut};
use crate::runtime::mutex::Mutex;

/// The minimum number of slots. It leaves four reserved for renewals.
pub(crate) const MIN_SLOTS: usize = 16;

/// Returns the default limit on a store's in-flight requests and idle connections. The
/// `max_requests` option overrides it.
///
/// The default is an eighth of the process's file descriptor limit, so that most descriptors stay
/// free even with the three stores of a quorum. It is capped at 256, because more connections would
/// mostly just get us throttled. These numbers are judgment calls.
pub fn max_in_flight() -> usize {
    let descriptors = platform::max_open_files().unwrap_or(u64::MAX);
    (descriptors / 8).clamp(MIN_SLOTS as u64, 256) as usize
}

/// Who a request is sent for, which determines the slots that it may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// Anyone else, such as a contender or an operator.
    Ordinary,
    /// A lease holder. This includes its reads, because a renewal may need to read the record back.
    Holder,
    /// The store check, which bypasses the slots and limits its own requests. If the limiter
    /// serialised its racing writes, a store that lets two writers win would pass the check.
    Check,
}

tokio::task_local! {
    /// A task-local rather than an argument, because the priority must apply to every request that
    /// an operation causes, such as the read-back after a write.
    static PRIORITY: Priority;
}

impl Priority {
    /// Applies this priority to every request that `work` sends.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        PRIORITY.scope(self, work)
    }

    fn current() -> Self {
        PRIORITY.try_with(|priority| *priority).unwrap_or(Self::Ordinary)
    }
}

/// The kind of request that needs a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
    /// A read of one of the user's objects.
    Download,
    /// A write of a large user object.
    Upload,
}

/// Hands out one store's slots, and queues the requests that are waiting for them.
#[derive(Debug)]
pub struct RequestLimiter {
    pub(crate) slots: usize,
    /// The shares for reads, for all ordinary requests, and for all requests, in that order.
    shares: [Semaphore; 3],
    downloads: Semaphore,
    uploads: Semaphore,
    finished: Mutex<Finished>,
}

/// Running totals of finished requests.
#[derive(Clone, Copy, Debug, Default)]
struct Finished {
    in_time: u64,
    timed_out: u64,
}

/// Permission to have one request in flight. Dropping it frees the slot.
#[derive(Debug, Default)]
pub(crate) struct Slot<'a> {
    permits: [Option<SemaphorePermit<'a>>; 4],
}

impl RequestLimiter {
    pub(crate) fn new(slots: usize) -> Self {
        let shares = [slots / 2, slots / 4 * 3, slots].map(Semaphore::new);
        Self {
            slots,
            shares,
            downloads: Semaphore::new(slots / 3),
            uploads: Semaphore::new(slots / 3),
            finished: Mutex::default(),
        }
    }

    /// Waits for a slot. Keeps waiting as long as the requests ahead of us are getting responses.
    ///
    /// # Errors
    /// Fails if, during a whole `timeout` interval, some requests timed out and none finished in
    /// any other way. That means the store is down. If we kept waiting, every request ahead of us
    /// would use up its full timeout, and our caller wouldn't learn of the outage for minutes.
    pub(crate) async fn wait_for_slot(
        &self,
        access: Access,
        clock: &dyn Clock,
        timeout: Duration,
    ) -> Result<Slot<'_>, TimedOut> {
        let mut slot = Slot::default();
        for (permit, share) in slot.permits.iter_mut().zip(self.shares_for(access)) {
            // `try_acquire` can't jump the queue, because the semaphore gives freed permits to its
            // waiters first. The slow path is boxed so that it doesn't enlarge every request's
            // future.
            *permit = match share.try_acquire() {
                Ok(permit) => Some(permit),
                Err(_) => Some(Box::pin(self.wait_for_permit(share, clock, timeout)).await?),
            };
        }
        Ok(slot)
    }

    /// Whether the current task could get a slot for this kind of request without waiting.
    pub(crate) fn has_free_slot(&self, access: Access) -> bool {
        self.shares_for(access).all(|share| share.available_permits() > 0)
    }

    /// Returns the shares from which the current task needs a permit for this kind of request.
    fn shares_for(&self, access: Access) -> impl Iterator<Item = &Semaphore> {
        let (own, common) = match (Priority::current(), access) {
            (Priority::Ordinary, Access::Download) => (Some(&self.downloads), &self.shares[..]),
            (Priority::Ordinary, Access::Read) => (None, &self.shares[..]),
            (Priority::Ordinary, Access::Upload) => (Some(&self.uploads), &self.shares[1..]),
            (Priority::Ordinary, Access::Write) => (None, &self.shares[1..]),
            (Priority::Holder, _) => (None, &self.shares[2..]),
            (Priority::Check, _) => (None, &self.shares[..0]),
        };
        own.into_iter().chain(common)
    }

    async fn wait_for_permit<'a>(
        &self,
        share: &'a Semaphore,
        clock: &dyn Clock,
        timeout: Duration,
    ) -> Result<SemaphorePermit<'a>, TimedOut> {
        // Enforce a minimum, or a zero timeout would turn this into a busy loop.
        let interval = timeout.max(Duration::from_millis(100));

        // Reuse the same future across intervals, so that we keep our place in the queue.
        let mut acquire = pin!(share.acquire());
        loop {
            let before = *self.finished.lock();
            let timed_out = match clock::timeout(clock, interval, &mut acquire).await {
                Ok(permit) => return Ok(permit.expect("the semaphore is never closed")),
                Err(timed_out) => timed_out,
            };

            let after = *self.finished.lock();
            if after.timed_out > before.timed_out && after.in_time == before.in_time {
                return Err(timed_out);
            }
        }
    }

    /// Called when a request finishes before its timeout, with any result, or when a chunk of a
    /// large download arrives.
    pub(crate) fn on_finished_in_time(&self) {
        self.finished.lock().in_time += 1;
    }

    pub(crate) fn on_timed_out(&self) {
        self.finished.lock().timed_out += 1;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::BoxFuture;

    use super::*;
    use crate::runtime::clock::{BootTime, ClockReading, SystemClock};

    const TIMEOUT: Duration = Duration::from_secs(5);

    /// A clock whose sleeps complete on their second poll.
    #[derive(Debug)]
    struct HastyClock;

    impl Clock for HastyClock {
        fn now(&self) -> ClockReading {
            SystemClock.now()
        }

        fn sleep_until(&self, _: BootTime) -> BoxFuture<'static, ()> {
            tokio::task::yield_now().boxed()
        }
    }

    fn request(
        limiter: &RequestLimiter,
        priority: Priority,
        access: Access,
    ) -> BoxFuture<'_, Result<Slot<'_>, TimedOut>> {
        priority.scope(limiter.wait_for_slot(access, &HastyClock, TIMEOUT)).boxed()
    }

    /// Takes every slot that this kind of request can get without waiting, up to 100.
    fn fill(limiter: &RequestLimiter, priority: Priority, access: Access) -> Vec<Slot<'_>> {
        let take = || request(limiter, priority, access).now_or_never().map(Result::unwrap);
        std::iter::from_fn(take).take(100).collect()
    }

    #[test]
    fn more_urgent_requests_find_slots_that_others_cannot_take() {
        let limiter = RequestLimiter::new(16);

        let reads = fill(&limiter, Priority::Ordinary, Access::Read);
        let writes = fill(&limiter, Priority::Ordinary, Access::Write);
        let renewals = fill(&limiter, Priority::Holder, Access::Write);
        let racers = fill(&limiter, Priority::Check, Access::Write);

        assert_eq!([reads.len(), writes.len(), renewals.len(), racers.len()], [8, 4, 4, 100]);
    }

    #[test]
    fn request_waits_through_any_number_of_timeouts_while_the_store_answers() {
        let limiter = RequestLimiter::new(16);
        let ahead = fill(&limiter, Priority::Ordinary, Access::Read);
        let mut waiting = request(&limiter, Priority::Ordinary, Access::Read);

        for _ in 0..10 {
            assert!((&mut waiting).now_or_never().is_none());
            limiter.on_timed_out();
            limiter.on_finished_in_time();
        }

        drop(ahead);
        assert!(waiting.now_or_never().unwrap().is_ok());
    }

    #[test]
    fn request_gives_up_when_all_ahead_of_it_time_out() {
        let limiter = RequestLimiter::new(16);
        let _ahead = fill(&limiter, Priority::Ordinary, Access::Read);
        let mut waiting = request(&limiter, Priority::Ordinary, Access::Read);
        assert!((&mut waiting).now_or_never().is_none());

        limiter.on_timed_out();

        assert!(waiting.now_or_never().unwrap().is_err());
    }
}
