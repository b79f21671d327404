//! Decides when a lease can pass to the next local waiter without a request to the store.
//!
//! Releasing and reacquiring a lock takes two round trips. If the next waiter is in the same
//! process, we can save both by *handing off* the lease: the entry in the record stays as it is,
//! and only the guard changes. All the hand-offs between acquiring the lease at the store and
//! releasing it form a *hand-off batch*.
//!
//! Hand-offs must preserve two properties:
//!
//! - **Increasing fencing tokens.** Each holder needs a larger token than the previous one. A write
//!   of the lease therefore *reserves* tokens by raising the record's counter, and each hand-off
//!   uses one of them. Tokens can be used only once that write is acknowledged. Otherwise the next
//!   process to acquire the lock could be issued the same tokens (hazard H28).
//! - **No starvation.** Waiters in other processes must get a turn, so a batch ends after a bounded
//!   time even if local waiters remain (hazard H29).

use std::time::Duration;

use crate::types::time::BootTime;
use crate::types::token::FencingToken;

/// The duration of a batch, in round trips. The lock is idle for two round trips between batches,
/// so with a fixed duration it would be idle most of the time on a high-latency store.
const BATCH_ROUND_TRIPS: u32 = 6;
/// Minimum duration of a batch, which applies on a fast store.
const MIN_BATCH_TIME: Duration = Duration::from_millis(500);
/// Maximum duration of a batch, which applies on a very slow store.
const MAX_BATCH_TIME: Duration = Duration::from_secs(5);
/// Maximum number of hand-offs per batch while other processes are queued for the lock.
const MAX_CONTESTED_HANDOFFS: u64 = 1_000;

/// Minimum number of tokens reserved per write.
const MIN_RESERVATION: u64 = 64;
/// Maximum number of tokens reserved per write.
const MAX_RESERVATION: u64 = 1 << 16;
/// Scales reservations with latency: one token per this many microseconds of round-trip time.
///
/// The counter must rise by less than one per microsecond. If the record is deleted, its counter
/// restarts from the store's time in microseconds, so a faster rise would repeat tokens (hazard
/// H9).
const MICROS_PER_RESERVED_TOKEN: u64 = 8;

/// Tracks the hand-offs of one lease since it was acquired at the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct HandoffBatch {
    started: BootTime,
    /// The current holder's token.
    last_token: FencingToken,
    /// The largest token reserved for this lease by an acknowledged write.
    reserved: FencingToken,
    handoffs: u64,
    /// How long a write to the store takes.
    round_trip: Duration,
    /// Whether the record shows that another process is waiting.
    contested: bool,
    /// Whether the last write failed to reserve a spare token because the lock has run out of
    /// tokens.
    exhausted: bool,
}

/// What to do with a lease that its holder no longer needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoffDecision {
    /// Hand it off to the next local waiter, with this token.
    HandOff(FencingToken),
    /// Reserve this many tokens with a renewal, then decide again.
    Reserve(u64),
    /// Release it at the store, so that other processes can acquire it.
    Release,
}

impl HandoffBatch {
    /// Starts a batch for a lease that was acquired with the token `first`.
    ///
    /// `reserved` is the record's counter after the acquiring write. `contested` is whether the
    /// record shows that another process is waiting.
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

    /// Decides what to do with the lease when its holder is done and a local waiter wants it.
    ///
    /// A `HandOff` decision consumes the token that it returns.
    pub fn advance(&mut self, now: BootTime) -> HandoffDecision {
        if self.is_over(now) {
            return HandoffDecision::Release;
        }
        // Never exceed the reservation: the next acquisition would issue the same token again.
        if self.last_token >= self.reserved {
            return HandoffDecision::Reserve(self.reservation_size());
        }

        self.last_token = self.last_token.next();
        self.handoffs += 1;
        HandoffDecision::HandOff(self.last_token)
    }

    /// Returns whether the lease must be released even though there are local waiters.
    fn is_over(&self, now: BootTime) -> bool {
        // The time limit applies even if the queue is empty, since we can't see waiters that only
        // poll.
        let batch_time =
            self.round_trip.saturating_mul(BATCH_ROUND_TRIPS).clamp(MIN_BATCH_TIME, MAX_BATCH_TIME);
        let is_time_up = now.since(self.started) >= batch_time;
        let is_at_handoff_limit = self.contested && self.handoffs >= MAX_CONTESTED_HANDOFFS;

        // Without `exhausted`, we'd keep trying to reserve tokens when there are none left.
        is_time_up || is_at_handoff_limit || self.exhausted
    }

    /// Returns whether the lease has had more than one holder.
    pub fn was_handed_off(&self) -> bool {
        self.handoffs > 0
    }

    /// Returns the current holder's token.
    pub fn last_token(&self) -> FencingToken {
        self.last_token
    }

    /// Returns how many tokens the next write should reserve.
    ///
    /// Each reservation stalls the local waiters, while unused tokens cost nothing. We therefore
    /// reserve several times what this batch has used so far, and more if writes are slow.
    pub fn reservation_size(&self) -> u64 {
        let by_demand = self.handoffs.saturating_mul(4);
        let round_trip_micros = u64::try_from(self.round_trip.as_micros()).unwrap_or(u64::MAX);
        let by_latency = round_trip_micros / MICROS_PER_RESERVED_TOKEN;
        by_demand.max(by_latency).clamp(MIN_RESERVATION, MAX_RESERVATION)
    }

    /// Called when a write that reserves tokens is acknowledged.
    ///
    /// `reserved` is the record's counter after that write. See [`new`](Self::new) for `contested`.
    pub fn on_tokens_reserved(&mut self, reserved: FencingToken, contested: bool) {
        // A late response must not shrink a reservation that a newer response has confirmed.
        self.reserved = self.reserved.max(reserved);
        self.exhausted = self.reserved <= self.last_token;
        self.contested = contested;
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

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
        // A late response with a smaller counter doesn't shrink the reservation.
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
                assert_matches!(batch.advance(START), HandoffDecision::HandOff(_));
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
            assert_matches!(alone.advance(early), HandoffDecision::HandOff(_));
        }
        assert_eq!(alone.advance(START.plus(MIN_BATCH_TIME)), HandoffDecision::Release);
        let mut contested = batch(10_000);
        contested.on_tokens_reserved(token(0), true);
        for _ in 0..MAX_CONTESTED_HANDOFFS {
            assert_matches!(contested.advance(early), HandoffDecision::HandOff(_));
        }
        assert_eq!(contested.advance(early), HandoffDecision::Release);
    }
}
