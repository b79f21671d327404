//! How many reads a waiter may spend.

use std::time::Duration;

use crate::types::time::BootTime;

const MINUTE: Duration = Duration::from_secs(60);

/// A rate limit with a burst (the generic cell rate algorithm, ITU-T I.371). In the first minute, reads can be
/// borrowed.
#[derive(Clone, Debug)]
pub(super) struct ReadBudget {
    first_minute: u32,
    /// One more read is earned in this time.
    every: Duration,
    burst: u32,
    /// When all reads that were spent will have been earned.
    earned: BootTime,
    spent: Option<Usage>,
}

/// The reads that were spent.
#[derive(Clone, Debug)]
struct Usage {
    reads: u32,
    first: BootTime,
    last: BootTime,
}

impl ReadBudget {
    pub(super) fn new(first_minute: u32) -> Self {
        let burst = first_minute / 2;
        let every = MINUTE / (first_minute - burst);
        Self { first_minute, every, burst, earned: BootTime::default(), spent: None }
    }

    /// When the next read is available: earned again, or borrowed.
    pub(super) fn available_at(&self) -> BootTime {
        let credit = self.every * (self.burst - 1);
        let earned = BootTime::new(self.earned.since_origin().saturating_sub(credit));
        self.borrowed_at().map_or(earned, |borrowed| borrowed.min(earned))
    }

    /// When the next read of the first minute can be borrowed.
    ///
    /// The reads left divide the rest of that minute into pauses that grow by a constant factor. So a waiter is
    /// late by at most a fixed part of its wait: after one second by less than after ten.
    fn borrowed_at(&self) -> Option<BootTime> {
        let spent = self.spent.as_ref()?;
        let waited = spent.last.since(spent.first).max(Duration::from_millis(1));
        let reads = self.first_minute.checked_sub(spent.reads)?;
        if reads == 0 || waited >= MINUTE {
            return None;
        }
        let all = MINUTE.as_secs_f64() / waited.as_secs_f64();
        Some(spent.first.plus(waited.mul_f64(all.powf(f64::from(reads).recip()))))
    }

    /// How many reads of the burst are available now.
    pub(super) fn left(&self, now: BootTime) -> u32 {
        let owed = self.earned.since(now).as_nanos();
        let owed = u32::try_from(owed.div_ceil(self.every.as_nanos())).unwrap_or(u32::MAX);
        self.burst.saturating_sub(owed)
    }

    pub(super) fn spend(&mut self, now: BootTime) {
        self.earned = self.earned.max(now).plus(self.every);
        let spent = self.spent.get_or_insert(Usage { reads: 0, first: now, last: now });
        (spent.reads, spent.last) = (spent.reads.saturating_add(1), now);
    }
}
