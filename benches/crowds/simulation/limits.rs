//! When a store answers "slow down". These are models of the limits, not measurements of a cloud.

use std::collections::{HashMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::clock::now;

/// How often an object of the strict store can be written or deleted in a second.
const STRICT_WRITES: usize = 15;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum StoreModel {
    /// Each object accepts 15 writes a second. A write whose condition fails does not count.
    S3,
    /// The same with one write a second.
    Gcs,
    /// Like `S3`, but every write of the last second counts, even a throttled one. So a crowd that
    /// keeps trying gets no write through. We do not know whether the real S3 is like that.
    Strict,
}

impl StoreModel {
    pub(crate) const ALL: [Self; 3] = [Self::S3, Self::Gcs, Self::Strict];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Gcs => "gcs",
            Self::Strict => "strict",
        }
    }

    /// The seconds between two writes of one object, at the highest rate that it sustains.
    pub(crate) fn write_interval(self) -> f64 {
        match self {
            Self::S3 | Self::Strict => 1.0 / 15.0,
            Self::Gcs => 1.0,
        }
    }
}

/// The limits of each object, and of the prefix that all objects share.
#[derive(Debug)]
pub(super) struct Limits {
    model: StoreModel,
    prefix_reads: RateLimit,
    prefix_writes: RateLimit,
    object_writes: HashMap<String, RateLimit>,
    /// When each object of the strict store got its writes of the last second.
    recent_writes: HashMap<String, VecDeque<f64>>,
}

impl Limits {
    pub(super) fn new(model: StoreModel) -> Self {
        // The rates that Amazon documents for a prefix, and Google for a new bucket. The requests
        // of a whole second may come at once.
        let per_second = |rate: f64| RateLimit::new(1.0 / rate, 1.0);
        let is_gcs = model == StoreModel::Gcs;
        Self {
            model,
            prefix_reads: per_second(if is_gcs { 5000.0 } else { 5500.0 }),
            prefix_writes: per_second(if is_gcs { 1000.0 } else { 3500.0 }),
            object_writes: HashMap::new(),
            recent_writes: HashMap::new(),
        }
    }

    /// Counts a read or a listing, and returns whether the store serves it.
    pub(super) fn admit_read(&mut self) -> bool {
        self.prefix_reads.admit()
    }

    /// Counts a write or a deletion, and returns whether the store serves it. `would_change` says
    /// whether it then changes the object.
    pub(super) fn admit_write(&mut self, key: &str, would_change: bool) -> bool {
        if !self.prefix_writes.admit() {
            return false;
        }

        if self.model == StoreModel::Strict {
            let recent = self.recent_writes.entry(key.to_owned()).or_default();
            while recent.front().is_some_and(|at| at + 1.0 <= now()) {
                recent.pop_front();
            }
            recent.push_back(now());
            return recent.len() <= STRICT_WRITES;
        }

        // One write may come early.
        let interval = self.model.write_interval();
        let unused = RateLimit::new(interval, interval);
        let limit = self.object_writes.entry(key.to_owned()).or_insert(unused);
        if would_change { limit.admit() } else { limit.has_room() }
    }
}

/// A leaky bucket. All times are in seconds.
#[derive(Debug)]
struct RateLimit {
    interval: f64,
    /// How far the requests may run ahead of one for each interval.
    burst: f64,
    drained_at: f64,
}

impl RateLimit {
    fn new(interval: f64, burst: f64) -> Self {
        Self { interval, burst, drained_at: 0.0 }
    }

    fn has_room(&self) -> bool {
        self.drained_at <= now() + self.burst
    }

    fn admit(&mut self) -> bool {
        if !self.has_room() {
            return false;
        }
        self.drained_at = self.drained_at.max(now()) + self.interval;
        true
    }
}
