//! Hedged requests: sends a copy of an unusually slow request, and uses the first clear response.
//!
//! A store that normally responds in milliseconds occasionally takes seconds. If the slow request
//! is a release, or the poll of a waiter that has been admitted (given the lock), it delays the
//! whole queue. A copy will probably complete at normal speed, long before the original times out.
//! See Dean and Barroso, "The Tail at Scale" (2013).
//!
//! The copy can only shorten the wait. If it gets no clear response, the original runs to
//! completion with its own timeout, as if there were no copy. The slower request is dropped but may
//! still reach the store, so callers only hedge requests that are harmless if applied late (hazard
//! H71).
//!
//! Hedging must not double the load on a store that is slow because it's overloaded. Copies are
//! therefore limited by a [`Budget`], and aren't sent while other requests are waiting for a slot
//! in the request limiter.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{Either, poll_immediate, select};

use crate::runtime::clock::{self, Clock};
use crate::runtime::mutex::Mutex;

/// The minimum delay before hedging. Shorter stalls are more often caused by a busy host than by
/// the store.
const MIN_DELAY: Duration = Duration::from_millis(50);
/// The minimum delay for the first request of its class, which may also have to fetch credentials
/// and open a connection.
const FIRST_DELAY: Duration = Duration::from_millis(350);
/// A request is hedged after this percentage of the usual latency of its class. Less would hedge
/// many requests that are about to complete.
const DELAY_PERCENT: u32 = 250;
/// Until a class has been measured, its requests are hedged after this many round trips. Writes and
/// listings take about twice as long as reads, so this is twice [`DELAY_PERCENT`].
const FIRST_DELAY_ROUND_TRIPS: u32 = 2 * DELAY_PERCENT / 100;
/// On average, at most one in this many requests is hedged.
const REQUESTS_PER_COPY: u32 = 10;
/// How many consecutive requests can be hedged when the budget is full.
const BURST: u32 = 5;

/// A class of requests with its own latency estimate and hedging budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// A read of one object.
    Read,
    /// Includes deletes.
    Write,
    /// A listing of a lock's queue.
    Listing,
}

impl Class {
    /// Returns the `kind` label for the `leaselock_hedged_requests_total` metric.
    fn metric_label(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Listing => "listing",
        }
    }
}

/// How far one request's result can be trusted while the other request is still in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Certainty {
    /// The result is final, whatever happens to the other request.
    Clear,
    /// The result remains valid whatever happens to the other request, but that one may return a
    /// more definite result.
    Unclear,
    /// The result says that the write had no effect, which is only true if the other request has
    /// none either.
    NotApplied,
}

impl Certainty {
    pub(super) fn clear_if(is_clear: bool) -> Self {
        if is_clear { Self::Clear } else { Self::Unclear }
    }
}

/// Returns how long to wait before hedging a request. `usual` is the typical latency of its class,
/// if measured, and `round_trip` is the typical latency of a read.
pub(super) fn delay(usual: Option<Duration>, round_trip: Duration) -> Duration {
    match usual {
        Some(usual) => (usual.saturating_mul(DELAY_PERCENT) / 100).max(MIN_DELAY),
        None => round_trip.saturating_mul(FIRST_DELAY_ROUND_TRIPS).max(FIRST_DELAY),
    }
}

/// Rate-limits hedging for one class of requests, like a token bucket.
#[derive(Debug, Default)]
pub(super) struct Budget {
    /// How many more requests are needed to pay off the copies sent so far.
    debt: Mutex<u32>,
}

impl Budget {
    pub(super) fn on_request(&self) {
        let mut debt = self.debt.lock();
        *debt = debt.saturating_sub(1);
    }

    /// Charges one copy to the budget. Returns `false` if the budget is exhausted.
    pub(super) fn try_spend(&self) -> bool {
        let mut debt = self.debt.lock();
        if *debt + REQUESTS_PER_COPY > BURST * REQUESTS_PER_COPY {
            return false;
        }
        *debt += REQUESTS_PER_COPY;
        true
    }
}

/// Tells our HTTP connector about one side of a race: the original or the copy.
#[derive(Clone, Debug, Default)]
pub(crate) struct HedgedAttempt {
    is_copy: bool,
    /// Shared by both attempts, and set once the race has a result.
    is_over: Arc<AtomicBool>,
}

tokio::task_local! {
    /// A task-local, because listings and unconditional deletes have no request extensions to carry
    /// this to the connector.
    static CURRENT_ATTEMPT: HedgedAttempt;
}

impl HedgedAttempt {
    /// Returns the attempt that the current request belongs to, or `None` if it isn't hedged.
    pub(crate) fn current() -> Option<Self> {
        CURRENT_ATTEMPT.try_with(Self::clone).ok()
    }

    pub(crate) fn is_copy(&self) -> bool {
        self.is_copy
    }

    /// Whether the other attempt has produced the result, so that this one is no longer awaited.
    #[cfg_attr(not(feature = "__http"), allow(dead_code))]
    pub(crate) fn is_needless(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }
}

/// Awaits `original`. If it takes longer than `delay`, calls `copy`, which may return a second
/// request to race against it.
///
/// The copy resolves to `None` if it learned nothing and definitely has no effect.
pub(super) async fn race<T, C: Future<Output = Option<T>>>(
    clock: &dyn Clock,
    class: Class,
    delay: Duration,
    original: impl Future<Output = T>,
    copy: impl FnOnce() -> Option<C>,
    certainty: impl Fn(&T) -> Certainty,
) -> T {
    let attempt = HedgedAttempt::default();
    let mut original = pin!(CURRENT_ATTEMPT.scope(attempt.clone(), original));
    // Skip the timer if the request completes immediately, as on a user-supplied in-memory store.
    if let Some(result) = poll_immediate(&mut original).await {
        return result;
    }
    if let Ok(result) = clock::timeout(clock, delay, &mut original).await {
        return result;
    }
    // Box the copy, so that this rare path doesn't enlarge every request's future.
    let copy = copy().map(|copy| {
        Box::pin(CURRENT_ATTEMPT.scope(HedgedAttempt { is_copy: true, ..attempt.clone() }, copy))
    });
    let Some(mut copy) = copy else { return original.await };

    let count = |winner: &'static str| {
        let kind = class.metric_label();
        metrics::counter!("leaselock_hedged_requests_total", "kind" => kind, "winner" => winner)
            .increment(1);
    };
    let result = match select(&mut original, &mut copy).await {
        Either::Right((Some(result), _)) if certainty(&result) == Certainty::Clear => {
            count("copy");
            result
        }
        Either::Right((of_copy, original)) => {
            count("original");
            let result = original.await;
            match certainty(&result) {
                Certainty::NotApplied => of_copy.unwrap_or(result),
                Certainty::Clear | Certainty::Unclear => result,
            }
        }
        Either::Left((result, copy)) => {
            count("original");
            match certainty(&result) {
                Certainty::NotApplied => copy.await.unwrap_or(result),
                Certainty::Clear | Certainty::Unclear => result,
            }
        }
    };

    // Returning drops the slower attempt. Its connector must not mistake that for a timeout.
    attempt.is_over.store(true, Ordering::Relaxed);
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn delay_follows_the_usual_time_and_is_cautious_without_one() {
        assert_eq!(delay(Some(60 * MS), 25 * MS), 150 * MS);
        assert_eq!(delay(Some(MS), MS), MIN_DELAY);
        assert_eq!(delay(None, 25 * MS), FIRST_DELAY);
        assert_eq!(delay(None, 400 * MS), 2000 * MS);
    }

    #[test]
    fn budget_allows_a_burst_and_then_a_tenth() {
        let budget = Budget::default();
        let request = |_: &u32| {
            budget.on_request();
            budget.try_spend()
        };
        assert_eq!((0..BURST).filter(request).count(), BURST as usize);
        assert_eq!((0..1000).filter(request).count(), 100);
    }
}
