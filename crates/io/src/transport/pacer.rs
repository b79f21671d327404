//! Spaces out writes to an object after the store throttles one with 429 or 503.
//!
//! Stores limit the write rate per object: once per second on Google Cloud Storage, and about 15
//! times per second on S3. A process that acquires and releases a lock in a loop hits that limit.
//! Each throttled write also costs a read-back and a backoff, so staying just below the limit is
//! faster than repeatedly hitting it (hazard H13).
//!
//! We don't know the limit in advance, so we estimate it. A *gap* is the time from an accepted
//! write to the next attempt, and the *interval* is the minimum gap that we enforce. After a
//! throttled write, the interval is set slightly above the gap that was too short. If there's no
//! more throttling, it shrinks in increasing steps and reaches zero after 12 writes and at least
//! 3.6 s. It's dropped after 30 s even without those writes.
//!
//! A 503 can also mean an outage, which pacing can't fix. To keep an outage from slowing the lock
//! down afterwards, the interval grows at most once per *accepted* write. It also has a *ceiling*,
//! based on a rate that the store has been seen to sustain.
//!
//! Pacing only affects performance. No guarantee depends on it.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use object_store::path::Path;

use crate::runtime::clock::BootTime;
use crate::runtime::mutex::Mutex;

/// The maximum initial interval. Each further throttled write can double it. This is enough for
/// S3's limit straight away, and costs little if the cause was just an outage.
const MAX_FIRST_INTERVAL: Duration = Duration::from_millis(100);
/// The initial ceiling: twice the gap that Google requires. If a write is throttled after this long
/// a gap, our rate isn't the cause.
const MAX_INTERVAL: Duration = Duration::from_secs(2);
/// How many gaps are averaged to measure a sustained rate. Fewer could be a short burst, which
/// stores allow.
const GAPS_PER_AVERAGE: usize = 16;
/// The interval decays to zero in this many steps, each about twice as large as the previous one.
const DECAY_STEPS: u32 = 12;
/// The minimum time between decay steps. A lower value would remove an unnecessary interval sooner,
/// but hit a real limit more often.
const DECAY_STEP_TIME: Duration = Duration::from_millis(300);
/// Pacing stops this long after the last throttled write, however few writes have followed. A
/// writer that is really at the limit gets throttled again before then, within [`DECAY_STEPS`]
/// times [`MAX_INTERVAL`].
const LIFETIME: Duration = Duration::from_secs(30);
/// The maximum number of paced objects. This only exists to bound memory use.
const MAX_OBJECTS: usize = 1024;

/// Pacing state for the objects whose writes were recently throttled.
#[derive(Debug, Default)]
pub struct Pacer {
    paces: Mutex<HashMap<Path, Pace>>,
}

impl Pacer {
    /// Returns the earliest time to send the next write to `key`, which may be in the past. Returns
    /// `None` if the object isn't being paced.
    pub fn earliest_write(&self, key: &Path, now: BootTime) -> Option<BootTime> {
        let mut paces = self.paces.lock();
        let pace = paces.get(key)?;
        // Expire old state, or an outage from hours ago would delay the next burst of writes.
        if now.since(pace.throttled_at) >= LIFETIME {
            paces.remove(key);
            return None;
        }
        Some(pace.earliest_write())
    }

    /// Called when the store throttles a write that was sent at `sent`. Starts pacing the object.
    pub fn on_throttled(&self, key: &Path, sent: BootTime) {
        let mut paces = self.paces.lock();
        // Entries are only removed by later writes, so objects that are never written again would
        // accumulate. Dropping an entry that's still needed only costs another throttled write.
        if paces.len() >= MAX_OBJECTS {
            paces.clear();
        }
        paces.entry(key.clone()).or_insert_with(Pace::new).on_throttled(sent);
    }

    /// Called when the store accepts a write that was sent at `sent`.
    pub fn on_accepted(&self, key: &Path, sent: BootTime) {
        let mut paces = self.paces.lock();
        // Only a throttled write creates an entry, so other objects use no memory.
        let Some(pace) = paces.get_mut(key) else { return };

        pace.on_accepted(sent);
        // Stop pacing the object once its interval has decayed to zero.
        if pace.has_decayed() {
            paces.remove(key);
        }
    }

    /// Called when another process has written the object. Our next write is then sent immediately,
    /// since a pause would only delay the processes that are alternating with us. Does nothing if
    /// the object isn't being paced.
    pub fn on_foreign_write(&self, key: &Path) {
        if let Some(pace) = self.paces.lock().get_mut(key) {
            pace.on_foreign_write();
        }
    }
}

/// Pacing state for one object.
#[derive(Debug)]
struct Pace {
    /// When our last accepted write was sent. `None` if another process has written since.
    last_accepted: Option<BootTime>,
    /// The minimum gap that we currently enforce.
    interval: Duration,
    /// The most recent gaps between accepted writes.
    recent_gaps: VecDeque<Duration>,
    /// The interval never grows beyond this. It's the lowest average of `recent_gaps` so far, plus
    /// 3%.
    ceiling: Duration,
    /// When the last throttled write was sent.
    throttled_at: BootTime,
    /// The longest gap at which the current write was throttled, ignoring gaps at or above the
    /// ceiling.
    throttled_gap: Option<Duration>,
    /// How many decay steps have been applied since the interval was set.
    decay_steps: u32,
    /// When the interval was last set or shrunk.
    adjusted_at: BootTime,
}

impl Pace {
    /// Creates the state for an object that has just been throttled for the first time.
    ///
    /// Writes aren't delayed yet. To measure a gap, we first need an accepted write followed by a
    /// throttled one.
    fn new() -> Self {
        Self {
            last_accepted: None,
            interval: Duration::ZERO,
            recent_gaps: VecDeque::new(),
            ceiling: MAX_INTERVAL,
            throttled_at: BootTime::default(),
            throttled_gap: None,
            decay_steps: 0,
            adjusted_at: BootTime::default(),
        }
    }

    /// Returns the time one interval after our last accepted write was sent. Writing earlier risks
    /// being throttled.
    fn earliest_write(&self) -> BootTime {
        match self.last_accepted {
            Some(last_accepted) => last_accepted.plus(self.interval),
            // There's no write of ours to measure from. Return a time in the past, so that the
            // write is sent immediately.
            None => BootTime::default(),
        }
    }

    /// Whether the interval has decayed to zero without being reset by a throttled write. The pacer
    /// then forgets the object.
    fn has_decayed(&self) -> bool {
        self.decay_steps == DECAY_STEPS
    }

    /// Records the gap before a throttled write. The interval only changes once a write is
    /// accepted, so the many failed attempts during an outage count as one.
    fn on_throttled(&mut self, sent: BootTime) {
        self.throttled_at = sent;

        // There's no gap to measure if pacing has just started or another process wrote last.
        let Some(last_accepted) = self.last_accepted else { return };

        // Ignore gaps at or above the ceiling, where our rate can't be the cause. Otherwise every
        // outage would lengthen the interval. The gap grows with each retry, so the last one
        // recorded is the longest.
        let gap = sent.since(last_accepted);
        if gap < self.ceiling {
            self.throttled_gap = Some(gap);
        }
    }

    /// Lets our next write go out immediately. Our own gaps no longer reflect the rate that the
    /// store sees, and if several processes are alternating, a pause would delay all of them.
    fn on_foreign_write(&mut self) {
        self.last_accepted = None;
        self.throttled_gap = None;
    }

    /// Records an accepted write that was sent at `sent`. This is the only event that changes the
    /// interval.
    fn on_accepted(&mut self, sent: BootTime) {
        // A gap only indicates a rate if no other process wrote in between.
        if let Some(previous) = self.last_accepted {
            self.lower_ceiling(sent.since(previous));
        }
        self.last_accepted = Some(sent);

        // Set the interval if this write was throttled before being accepted, and otherwise shrink
        // it. Without a minimum time between steps, a fast writer would lose its interval after a
        // dozen writes and be throttled again.
        if let Some(throttled_gap) = self.throttled_gap.take() {
            self.set_interval_above(throttled_gap, sent);
        } else if sent.since(self.adjusted_at) >= DECAY_STEP_TIME {
            self.shrink_interval(sent);
        }
    }

    /// Updates the ceiling with the `gap` between two accepted writes.
    ///
    /// A rate that the store has sustained is roughly within its limit, so we never need to go much
    /// slower. Without the ceiling, unrelated 503s would push the interval up to `MAX_INTERVAL`.
    fn lower_ceiling(&mut self, gap: Duration) {
        self.recent_gaps.push_back(gap);
        // Wait for a full window. Fewer gaps could be a burst, which would pin the ceiling below
        // the gap that the store really needs.
        if self.recent_gaps.len() == GAPS_PER_AVERAGE {
            let average = self.recent_gaps.iter().sum::<Duration>() / GAPS_PER_AVERAGE as u32;
            // Add a margin, because even this average may be slightly too fast and the ceiling
            // never rises again. Without one, we might never slow down enough to avoid throttling.
            // 3% (33/32) is a judgment call: it's also the throughput that we can lose to unrelated
            // 503s.
            self.ceiling = self.ceiling.min(average / 32 * 33);
            self.recent_gaps.pop_front();
        }
    }

    /// Aims for an interval 1/16 longer than `throttled_gap`, since the same gap would be throttled
    /// again. A larger step would find the limit sooner, but overshoot it by more.
    fn set_interval_above(&mut self, throttled_gap: Duration, now: BootTime) {
        // After an outage, the gap is as long as the outage. So at most double the interval, which
        // means that a real limit has to be hit several times before we reach it.
        let max_growth = MAX_FIRST_INTERVAL.max(self.interval * 2);
        self.interval = (throttled_gap / 16 * 17).min(max_growth).min(self.ceiling);
        self.decay_steps = 0;
        self.adjusted_at = now;
    }

    /// Probes a shorter interval, since the limit may have changed or never existed.
    ///
    /// The first step removes 1/2048 of the interval, the next 1/1024, and the last all of it. This
    /// keeps us close to a real limit most of the time, but still removes an unnecessary interval
    /// quickly.
    fn shrink_interval(&mut self, now: BootTime) {
        debug_assert!(!self.has_decayed(), "a pace that has decayed is removed");
        self.decay_steps += 1;
        self.adjusted_at = now;
        self.interval -= self.interval / (1 << (DECAY_STEPS - self.decay_steps));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> BootTime {
        BootTime::new(Duration::from_millis(millis))
    }

    /// Returns a pacer that has seen a throttled write to `key`, then an accepted one at 50 ms.
    fn pacing(key: &Path) -> Pacer {
        let pacer = Pacer::default();
        pacer.on_throttled(key, at(0));
        pacer.on_accepted(key, at(50));
        pacer
    }

    #[test]
    fn interval_is_slightly_longer_than_the_throttled_gap() {
        let key = Path::from("x.lock");
        let pacer = pacing(&key);

        pacer.on_throttled(&key, at(50 + 64));
        pacer.on_accepted(&key, at(200));

        assert_eq!(pacer.earliest_write(&key, at(200)), Some(at(200 + 68)));
    }

    #[test]
    fn write_after_that_of_another_process_does_not_wait() {
        let key = Path::from("x.lock");
        let pacer = pacing(&key);
        pacer.on_throttled(&key, at(100));
        pacer.on_accepted(&key, at(200));

        pacer.on_foreign_write(&key);

        assert_eq!(pacer.earliest_write(&key, at(200)), Some(at(0)));
    }

    #[test]
    fn outage_between_two_writes_gives_a_short_interval_that_is_forgotten() {
        let key = Path::from("x.lock");
        let pacer = pacing(&key);

        for tenth in 1..16 {
            pacer.on_throttled(&key, at(tenth * 100));
        }
        pacer.on_accepted(&key, at(1600));
        assert_eq!(pacer.earliest_write(&key, at(1600)), Some(at(1700)));

        for tenth in 17..60 {
            pacer.on_accepted(&key, at(tenth * 100));
        }
        assert_eq!(pacer.earliest_write(&key, at(6000)), None);
    }

    #[test]
    fn interval_is_forgotten_in_time_even_without_writes() {
        let key = Path::from("x.lock");
        let pacer = pacing(&key);
        pacer.on_throttled(&key, at(100));
        pacer.on_accepted(&key, at(200));

        assert!(pacer.earliest_write(&key, at(30_099)).is_some());
        assert_eq!(pacer.earliest_write(&key, at(30_100)), None);
    }
}
