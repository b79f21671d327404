//! When a store answers "slow down". The bucket and the proxy both use this model, which rests
//! mostly on the clouds' documents and on our assumptions: see `docs/internals/clouds.md`.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use leaselock::clock::BootTime;

const SECOND: Duration = Duration::from_secs(1);

/// How many requests a store serves. Deletions count as writes, and listings as reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The time between two writes of one object, at the highest rate that it sustains. Zero means
    /// that there is no such limit.
    pub write_interval: Duration,
    /// The writes that an object takes at once after a rest, at least 1. [`Counted::All`] ignores it.
    pub burst: u32,
    /// The writes that count against `write_interval`.
    pub counted: Counted,
    /// The writes a second of all objects together. Those of a whole second may come at once.
    pub total_writes: Option<u32>,
    /// The same for reads.
    pub total_reads: Option<u32>,
    /// The HTTP status of a throttled request: 429 or 503.
    pub status: u16,
}

/// The writes that count against the limit of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counted {
    /// Those that change it.
    Applied,
    /// Also those whose condition fails.
    Served,
    /// All of the last second, even throttled ones. A crowd that keeps trying thus gets no write
    /// through. The interval must be at most a second.
    All,
}

impl Limits {
    /// Every request is served.
    pub const NONE: Self = Self {
        write_interval: Duration::ZERO,
        burst: 2,
        counted: Counted::Applied,
        total_writes: None,
        total_reads: None,
        status: 429,
    };
    /// Amazon documents the totals, for a prefix. We assume that an object takes 15 writes a second.
    pub const S3: Self = Self {
        write_interval: Duration::from_nanos(1_000_000_000 / 15),
        burst: 2,
        counted: Counted::Applied,
        total_writes: Some(3500),
        total_reads: Some(5500),
        status: 503,
    };
    /// The worst case for S3. We do not know whether the real one counts refused writes.
    pub const STRICT_S3: Self = Self { counted: Counted::All, ..Self::S3 };
    /// What Microsoft documents for a blob and for an account, where reads count too.
    pub const AZURE: Self = Self {
        write_interval: Duration::from_nanos(1_000_000_000 / 3000),
        burst: 3000,
        counted: Counted::Applied,
        total_writes: Some(20_000),
        total_reads: Some(20_000),
        status: 503,
    };
    /// What Google documents for a new bucket.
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

/// What a store remembers of recent requests, in order to enforce [`Limits`].
#[derive(Debug, Default)]
pub struct Limiter {
    total_reads: LeakyBucket,
    total_writes: LeakyBucket,
    object_writes: HashMap<String, LeakyBucket>,
    /// When each object got its writes of the last second, for [`Counted::All`].
    recent_writes: HashMap<String, VecDeque<BootTime>>,
}

impl Limiter {
    /// Counts a read, and returns whether the store serves it.
    pub fn admit_read(&mut self, limits: &Limits, now: BootTime) -> bool {
        self.total_reads.admit_rate(limits.total_reads, now)
    }

    /// Counts a write of `object`, and returns whether the store serves it.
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

    /// Takes note that an admitted write has left `object` as it was. We count each write before we
    /// know that, because concurrent writes would otherwise all find room.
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
    /// When the full allowance is back, from the origin of the clock.
    drained_at: Duration,
}

impl LeakyBucket {
    fn admit_rate(&mut self, per_second: Option<u32>, now: BootTime) -> bool {
        per_second.is_none_or(|rate| self.admit(SECOND / rate, SECOND, now))
    }

    /// `ahead` is how far the requests may run ahead of one for each interval.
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
        for (counted, has_room) in [(Counted::Applied, true), (Counted::Served, false)] {
            let (limits, mut limiter) = (Limits { counted, ..Limits::GCS }, Limiter::default());
            for _ in 0..2 {
                assert!(limiter.admit_write(&limits, "a", at(0)));
            }
            limiter.on_unchanged(&limits, "a");
            assert_eq!(limiter.admit_write(&limits, "a", at(0)), has_room);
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
