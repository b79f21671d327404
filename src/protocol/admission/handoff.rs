//! Decisions about hand-offs of a lease inside a process, which need no request.
//!
//! **Invariants.** Each hand-off has a new token. An acknowledged write has reserved it for this lease, and
//! it is larger than all issued tokens (hazard H28). A process keeps a lock for a bounded time, so that other
//! processes get it too (hazard H29).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::time::BootTime;
use crate::types::token::FencingToken;

/// How long a process hands off a lease before it releases the lock, even if it has more waiters: six round
/// trips, within these bounds. The release and the next acquisition take two of them.
const BATCH_TIME: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(5));
/// The largest number of hand-offs while other processes wait in the queue.
const MAX_CONTESTED_HANDOFFS: u64 = 1_000;
/// The smallest and the largest number of tokens that one write reserves. It grows with the round trip and with
/// the number that was needed, and stays below one token per microsecond (hazard H9).
const RESERVATION: (u64, u64) = (64, 1 << 16);

/// The hand-offs of one lease since its process acquired it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HandoffBatch {
    started: BootTime,
    last_token: FencingToken,
    reserved: FencingToken,
    handoffs: u64,
    /// How long a write to the store takes. The last read may have been slow, and long ago.
    round_trip: Duration,
    /// Whether other processes are known to wait in the queue.
    contested: bool,
    /// Whether a write found no tokens left to reserve.
    exhausted: bool,
}

/// What to do with a lease that its holder no longer needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoffDecision {
    /// Hand it off with this token.
    HandOff(FencingToken),
    /// Reserve this number of tokens with a renewal, and decide again.
    Reserve(u64),
    /// Release it, so that other processes can acquire it.
    Release,
}

impl HandoffBatch {
    /// A lease with the token `first`. Its write has reserved all later tokens up to `reserved`. The store
    /// answers after a `round_trip`.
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

    /// Decides for a lease that has a waiter in this process.
    pub fn advance(&mut self, now: BootTime) -> HandoffDecision {
        let (shortest, longest) = BATCH_TIME;
        let lasts = self.round_trip.saturating_mul(6).clamp(shortest, longest);
        let over = now.since(self.started) >= lasts;
        if over || self.exhausted || (self.contested && self.handoffs >= MAX_CONTESTED_HANDOFFS) {
            return HandoffDecision::Release;
        }
        if self.last_token >= self.reserved {
            return HandoffDecision::Reserve(self.to_reserve());
        }
        self.last_token = self.last_token.next();
        self.handoffs += 1;
        HandoffDecision::HandOff(self.last_token)
    }

    /// Whether the lease had more than one holder.
    pub fn was_handed_off(&self) -> bool {
        self.handoffs > 0
    }

    /// The token that was issued last.
    pub fn last_token(&self) -> FencingToken {
        self.last_token
    }

    /// The number of tokens that the next write should reserve: more than this batch had hand-offs, because a distant
    /// store may have ended it by a late reservation.
    pub fn to_reserve(&self) -> u64 {
        let during_a_write = u64::try_from(self.round_trip.as_micros()).unwrap_or(u64::MAX) / 8;
        self.handoffs.saturating_mul(4).max(during_a_write).clamp(RESERVATION.0, RESERVATION.1)
    }

    /// Notes an acknowledged write of the lease, after which the record's counter is `reserved`.
    pub fn on_tokens_reserved(&mut self, reserved: FencingToken, contested: bool) {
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
        let over = |value| HandoffDecision::HandOff(token(value));
        assert_eq!(handed, [over(11), over(12), over(13), HandoffDecision::Reserve(64)]);
        batch.on_tokens_reserved(token(77), false);
        assert_eq!(batch.advance(START), over(14));
        // A late response reports fewer tokens than are known.
        batch.on_tokens_reserved(token(13), false);
        assert_eq!(batch.advance(START), over(15));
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
        assert_eq!(batch.to_reserve(), 64);
        for (handed, reserved) in [(100, 400), (70_000, 1 << 16)] {
            while batch.handoffs < handed {
                assert!(matches!(batch.advance(START), HandoffDecision::HandOff(_)));
            }
            assert_eq!(batch.to_reserve(), reserved);
        }
    }

    #[test]
    fn distant_store_gets_longer_batches_and_larger_reservations() {
        for (ms, lasts, reserves) in
            [(60, 500, 7_500), (400, 2_400, 50_000), (9_000, 5_000, 1 << 16)]
        {
            let round_trip = Duration::from_millis(ms);
            let mut batch = HandoffBatch::new(token(10), token(99), false, START, round_trip);
            assert_eq!(batch.to_reserve(), reserves);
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
        let early = START.plus(BATCH_TIME.0 - Duration::from_nanos(1));
        for _ in 0..5_000 {
            assert!(matches!(alone.advance(early), HandoffDecision::HandOff(_)));
        }
        assert_eq!(alone.advance(START.plus(BATCH_TIME.0)), HandoffDecision::Release);
        let mut contested = batch(10_000);
        contested.on_tokens_reserved(token(0), true);
        for _ in 0..MAX_CONTESTED_HANDOFFS {
            assert!(matches!(contested.advance(early), HandoffDecision::HandOff(_)));
        }
        assert_eq!(contested.advance(early), HandoffDecision::Release);
    }
}
