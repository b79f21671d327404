//! When a lease may pass to the next local waiter without a request to the store.
//!
//! A release and the next acquisition take two round trips. If the next waiter is in the same
//! process, we can save both and *hand off* the lease: the entry in the record stays as it is, and
//! only the guard changes. The hand-offs from an acquisition to its release form a *batch*.
//!
//! Two things must still hold:
//!
//! - Each holder needs a larger fencing token than the one before. So a write of the lease
//!   *reserves* tokens by raising the record's counter, and hand-offs use these up. Only an
//!   acknowledged write counts, or the next process to acquire the lock could be issued the same
//!   tokens (hazard H28).
//! - Waiters elsewhere must get their turn. So a batch ends after a bounded time, even if there are
//!   more local waiters (hazard H29).

use std::time::Duration;

use crate::types::time::BootTime;
use crate::types::token::FencingToken;

/// How many round trips a batch lasts. The lock is idle for two of them between batches, so with a
/// fixed time a high-latency store would leave it idle for most of the time.
const BATCH_ROUND_TRIPS: u32 = 6;
/// How long a batch lasts on a fast store.
const MIN_BATCH_TIME: Duration = Duration::from_millis(500);
/// How long a batch lasts on a very slow store.
const MAX_BATCH_TIME: Duration = Duration::from_secs(5);
/// The largest number of hand-offs in a batch while others wait in the lock's queue.
const MAX_CONTESTED_HANDOFFS: u64 = 1_000;

/// The smallest number of tokens that one write reserves.
const MIN_RESERVATION: u64 = 64;
/// The largest number of tokens that one write reserves.
const MAX_RESERVATION: u64 = 1 << 16;
/// A write reserves one token for each this many microseconds that it takes.
///
/// The counter must rise by less than one per microsecond. A deleted record starts again from the
/// store's time in microseconds, and would otherwise repeat tokens (hazard H9).
const MICROS_PER_RESERVED_TOKEN: u64 = 8;

/// The hand-offs of one lease since it was acquired at the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct HandoffBatch {
    started: BootTime,
    /// The token of the current holder.
    last_token: FencingToken,
    /// The largest token that an acknowledged write has reserved for this lease.
    reserved: FencingToken,
    handoffs: u64,
    /// How long a write to the store takes.
    round_trip: Duration,
    /// Whether the record shows that another process waits.
    contested: bool,
    /// Whether the last write left us without a spare token, because the lock has no more.
    exhausted: bool,
}

/// What to do with a lease that its holder no longer needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoffDecision {
    /// Hand it off with this token.
    HandOff(FencingToken),
    /// Reserve this number of tokens with a renewal, and decide again.
    Reserve(u64),
    /// Release it at the store, so that others can acquire it.
    Release,
}

impl HandoffBatch {
    /// Begins the batch of a lease that was acquired with the token `first`.
    ///
    /// `reserved` is the record's counter after that write, and `contested` says whether the record
    /// shows that another process waits.
    pub fn new(
        first: FencingToken,
        reserved: FencingToken,
        contested: bool,
        now: BootTime,
        round_trip: Duration,
    ) -> Self {
        Self {
            started: now,
            last_token: first,
            reserved,
            handoffs: 0,
            round_trip,
            contested,
            exhausted: false,
        }
    }

    /// Decides what becomes of the lease now that its holder is done and a local waiter wants it.
    ///
    /// If the decision is a hand-off, its token is used up.
    pub fn advance(&mut self, now: BootTime) -> HandoffDecision {
        if self.is_over(now) {
            return HandoffDecision::Release;
        }
        // A token above the record's counter would be issued again by the next acquisition.
        if self.last_token >= self.reserved {
            return HandoffDecision::Reserve(self.reservation_size());
        }

        self.last_token = self.last_token.next();
        self.handoffs += 1;
        HandoffDecision::HandOff(self.last_token)
    }

    /// Whether the lease has to be released, although there are local waiters.
    fn is_over(&self, now: BootTime) -> bool {
        // This applies even if the queue is empty, since a process that polls is invisible to us.
        let batch_time =
            self.round_trip.saturating_mul(BATCH_ROUND_TRIPS).clamp(MIN_BATCH_TIME, MAX_BATCH_TIME);
        let is_time_up = now.since(self.started) >= batch_time;
        let has_had_its_share = self.contested && self.handoffs >= MAX_CONTESTED_HANDOFFS;

        // Without `exhausted`, we would try again and again to reserve tokens that do not exist.
        is_time_up || has_had_its_share || self.exhausted
    }

    /// Whether the lease has had more than one holder.
    pub fn was_handed_off(&self) -> bool {
        self.handoffs > 0
    }

    /// The token of the current holder.
    pub fn last_token(&self) -> FencingToken {
        self.last_token
    }

    /// The number of tokens that the next write should reserve.
    ///
    /// Local waiters stand still during each reservation, while unused tokens cost nothing. So we
    /// ask for several times what this batch has used, and for more if writes are slow.
    pub fn reservation_size(&self) -> u64 {
        let by_demand = self.handoffs.saturating_mul(4);
        let round_trip_micros = u64::try_from(self.round_trip.as_micros()).unwrap_or(u64::MAX);
        let by_latency = round_trip_micros / MICROS_PER_RESERVED_TOKEN;
        by_demand.max(by_latency).clamp(MIN_RESERVATION, MAX_RESERVATION)
    }

    /// Takes in an acknowledged write that was to reserve tokens, and has left the record's counter
    /// at `reserved`. `contested` is as for [`new`](Self::new).
    pub fn on_tokens_reserved(&mut self, reserved: FencingToken, contested: bool) {
        // A late response must not take back tokens that a newer one has given us.
        self.reserved = self.reserved.max(reserved);
        self.exhausted = self.reserved <= self.last_token;
        self.contested = contested;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::testing::token;

    const START: BootTime = BootTime::new(Duration::from_secs(7));

    fn batch(reserved: u64) -> HandoffBatch {
        HandoffBatch::new(token(10), token(10 + reserved), false, START, Duration::ZERO)
    }

    #[test]
    fn reserved_tokens_are_used_once_and_in_order() {
        let mut batch = batch(3);
        let handed: Vec<_> = (0..4).map(|_| batch.advance(START)).collect();
        let with = |value| HandoffDecision::HandOff(token(value));
        assert_eq!(handed, [with(11), with(12), with(13), HandoffDecision::Reserve(64)]);
        batch.on_tokens_reserved(token(77), false);
        assert_eq!(batch.advance(START), with(14));
        // A late response reports fewer tokens than are known.
        batch.on_tokens_reserved(token(13), false);
        assert_eq!(batch.advance(START), with(15));
    }

    #[test]
    fn lease_is_released_when_no_tokens_are_left() {
        let mut batch = batch(0);
        assert_eq!(batch.advance(START), HandoffDecision::Reserve(64));
        batch.on_tokens_reserved(token(10), false);
        assert_eq!(batch.advance(START), HandoffDecision::Release);
    }

    #[test]
    fn reservation_grows_with_the_number_of_handoffs() {
        let mut batch = batch(1_000_000);
        assert_eq!(batch.reservation_size(), 64);
        for (handed, reserved) in [(100, 400), (70_000, 1 << 16)] {
            while batch.handoffs < handed {
                assert!(matches!(batch.advance(START), HandoffDecision::HandOff(_)));
            }
            assert_eq!(batch.reservation_size(), reserved);
        }
    }

    #[test]
    fn high_latency_store_gets_longer_batches_and_larger_reservations() {
        for (ms, lasts, reserves) in
            [(60, 500, 7_500), (400, 2_400, 50_000), (9_000, 5_000, 1 << 16)]
        {
            let round_trip = Duration::from_millis(ms);
            let mut batch = HandoffBatch::new(token(10), token(99), false, START, round_trip);
            assert_eq!(batch.reservation_size(), reserves);
            let early = START.plus(Duration::from_millis(lasts - 1));
            assert_eq!(batch.advance(early), HandoffDecision::HandOff(token(11)));
            assert_eq!(
                batch.advance(START.plus(Duration::from_millis(lasts))),
                HandoffDecision::Release
            );
        }
    }

    #[test]
    fn lease_is_released_after_a_while_and_sooner_if_contested() {
        let mut alone = batch(10_000);
        let early = START.plus(MIN_BATCH_TIME - Duration::from_nanos(1));
        for _ in 0..5_000 {
            assert!(matches!(alone.advance(early), HandoffDecision::HandOff(_)));
        }
        assert_eq!(alone.advance(START.plus(MIN_BATCH_TIME)), HandoffDecision::Release);
        let mut contested = batch(10_000);
        contested.on_tokens_reserved(token(0), true);
        for _ in 0..MAX_CONTESTED_HANDOFFS {
            assert!(matches!(contested.advance(early), HandoffDecision::HandOff(_)));
        }
        assert_eq!(contested.advance(early), HandoffDecision::Release);
    }
}
