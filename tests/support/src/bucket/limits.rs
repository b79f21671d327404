//! A model of how stores throttle requests, shared by the bucket and the proxy.
//!
//! It's based mostly on the clouds' documentation and our own assumptions.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use leaselock::clock::BootTime;

const SECOND: Duration = Duration::from_secs(1);

/// A store's rate limits. Deletes count as writes, and listings count as reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The time between writes to one object, at the highest sustainable rate. Zero means no limit.
    pub write_interval: Duration,
    /// How many writes an idle object accepts in a burst. Must be at least 1. Ignored with
    /// [`Counted::All`].
    pub burst: u32,
    /// Which writes count against `write_interval`.
    pub counted: Counted,
    /// The maximum writes per second across all objects. A full second's worth may arrive at once.
    pub total_writes: Option<u32>,
    /// Like `total_writes`, but for reads.
    pub total_reads: Option<u32>,
    /// The HTTP status of a throttled request: 429 or 503.
    pub status: u16,
}

/// Which writes count against the per-object limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counted {
    /// Only writes that change the object.
    Applied,
    /// Applied writes, plus those whose precondition fails.
    Served,
    /// All writes in the last second, even throttled ones. Many clients that keep retrying
    /// therefore get no writes through. The write interval must be at most one second.
    All,
}

impl Limits {
    /// No limits: every request is served.
    pub const NONE: Self = Self {
        write_interval: Duration::ZERO,
        burst: 2,
        counted: Counted::Applied,
        total_writes: None,
        total_reads: None,
        status: 429,
    };
    /// The totals are Amazon's documented limits per prefix. The 15 writes per second to one object
    /// are our assumption.
    ///
    /// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/optimizing-performance.html>
    pub const S3: Self = Self {
        write_interval: Duration::from_nanos(1_000_000_000 / 15),
        burst: 2,
        counted: Counted::Applied,
        total_writes: Some(3500),
        total_reads: Some(5500),
        status: 503,
    };
    /// The worst case for S3. We don't know whether the real S3 counts refused writes.
    pub const STRICT_S3: Self = Self { counted: Counted::All, ..Self::S3 };
    /// Microsoft's documented limits for a blob and for an account. Azure counts reads against them
    /// too.
    ///
    /// <https://learn.microsoft.com/azure/storage/blobs/scalability-targets>
    pub const AZURE: Self = Self {
        write_interval: Duration::from_nanos(1_000_000_000 / 3000),
        burst: 3000,
        counted: Counted::Applied,
        total_writes: Some(20_000),
        total_reads: Some(20_000),
        status: 503,
    };
    /// Google's documented limits for a new bucket.
    ///
    /// <https://cloud.google.com/storage/quotas>
    pub const GCS: Self = Self {
        write_interval: SECOND,
        burst: 2,
        counted: Counted::Applied,
        total_writes: Some(1000),
        total_reads: Some(5000),
        status: 429,
    };
}

impl Default for Limits {
    fn default() -> Self {
        Self::NONE
    }
}

/// Tracks recent requests in order to enforce [`Limits`].
#[derive(Debug, Default)]
pub struct Limiter {
    total_reads: LeakyBucket,
    total_writes: LeakyBucket,
    object_writes: HashMap<String, LeakyBucket>,
    /// The times of each object's writes in the last second, for [`Counted::All`].
    recent_writes: HashMap<String, VecDeque<BootTime>>,
}

impl Limiter {
    /// Counts a read, and returns whether the store serves it.
    pub fn admit_read(&mut self, limits: &Limits, now: BootTime) -> bool {
        self.total_reads.admit_rate(limits.total_reads, now)
    }

    /// Counts a write to `object`, and returns whether the store serves it.
    pub fn admit_write(&mut self, limits: &Limits, object: &str, now: BootTime) -> bool {
        if !self.total_writes.admit_rate(limits.total_writes, now) {
            return false;
        }
        let interval = limits.write_interval;
        if interval.is_zero() {
            return true;
        }

        if limits.counted == Counted::All {
            let recent = self.recent_writes.entry(object.to_owned()).or_default();
            while recent.front().is_some_and(|at| now.since(*at) >= SECOND) {
                recent.pop_front();
            }
            recent.push_back(now);
            return recent.len() as u128 <= SECOND.as_nanos() / interval.as_nanos();
        }
        let ahead = interval * (limits.burst - 1);
        self.object_writes.entry(object.to_owned()).or_default().admit(interval, ahead, now)
    }

    /// Called when an admitted write turns out to have left `object` unchanged. We have to count
    /// each write before we know its outcome, or concurrent writes would all be admitted.
    pub fn on_unchanged(&mut self, limits: &Limits, object: &str) {
        if limits.counted == Counted::Applied
            && let Some(writes) = self.object_writes.get_mut(object)
        {
            writes.drained_at = writes.drained_at.saturating_sub(limits.write_interval);
        }
    }
}

#[derive(Debug, Default)]
struct LeakyBucket {
    /// When the full allowance becomes available again, measured from the clock's origin.
    drained_at: Duration,
}

impl LeakyBucket {
    fn admit_rate(&mut self, per_second: Option<u32>, now: BootTime) -> bool {
        per_second.is_none_or(|rate| self.admit(SECOND / rate, SECOND, now))
    }

    /// Returns whether a request is admitted. `ahead` is how far requests may run ahead of the
    /// steady rate of one per `interval`.
    fn admit(&mut self, interval: Duration, ahead: Duration, now: BootTime) -> bool {
        let now = now.since_origin();
        if self.drained_at > now + ahead {
            return false;
        }
        self.drained_at = self.drained_at.max(now) + interval;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> BootTime {
        BootTime::new(Duration::from_millis(millis))
    }

    #[test]
    fn object_takes_two_writes_at_once_and_then_one_per_interval() {
        let mut limiter = Limiter::default();
        let mut admit = |object, millis| limiter.admit_write(&Limits::GCS, object, at(millis));
        assert_eq!([admit("a", 0), admit("a", 0), admit("a", 0)], [true, true, false]);
        assert!(admit("b", 0));
        assert_eq!([admit("a", 999), admit("a", 1000), admit("a", 1000)], [false, true, false]);
    }

    #[test]
    fn object_takes_its_burst_at_once() {
        for burst in [1, 4] {
            let (limits, mut limiter) = (Limits { burst, ..Limits::GCS }, Limiter::default());
            let admitted = (0..9).filter(|_| limiter.admit_write(&limits, "a", at(0))).count();
            assert_eq!(admitted, burst as usize);
        }
    }

    #[test]
    fn refused_write_counts_unless_only_applied_ones_do() {
        for (counted, has_capacity) in [(Counted::Applied, true), (Counted::Served, false)] {
            let (limits, mut limiter) = (Limits { counted, ..Limits::GCS }, Limiter::default());
            for _ in 0..2 {
                assert!(limiter.admit_write(&limits, "a", at(0)));
            }
            limiter.on_unchanged(&limits, "a");
            assert_eq!(limiter.admit_write(&limits, "a", at(0)), has_capacity);
            assert!(!limiter.admit_write(&limits, "a", at(0)));
        }
    }

    #[test]
    fn strict_store_serves_no_more_writes_while_they_keep_coming_too_fast() {
        let mut limiter = Limiter::default();
        let mut admit = |millis| limiter.admit_write(&Limits::STRICT_S3, "a", at(millis));
        assert_eq!((0..100).filter(|number| admit(number * 50)).count(), 15);
        assert!(admit(6000));
    }

    #[test]
    fn totals_allow_the_requests_of_a_second_at_once() {
        let limits = Limits { total_writes: Some(10), total_reads: Some(20), ..Limits::NONE };
        let mut limiter = Limiter::default();
        assert_eq!((0..99).filter(|_| limiter.admit_read(&limits, at(0))).count(), 21);
        assert_eq!((0..99).filter(|_| limiter.admit_write(&limits, "a", at(0))).count(), 11);
    }
}
