//! Spaces out the writes of an object after the store has throttled one with 429 or 503.
//!
//! Stores limit how often one object may be written: Google to once a second, and S3 to some 15
//! times. A process that acquires and releases a lock in a loop runs into that limit. Each
//! throttled write then costs a read-back and a backoff as well, so it is faster to stay just below
//! the limit than to keep hitting it (hazard H13).
//!
//! We do not know the limit, so we learn it. A *gap* is the time from one accepted write to the
//! next attempt, and the *interval* is the gap that we keep on purpose. After a throttled write,
//! the interval becomes slightly longer than the gap that was too short. Without another one, it
//! shrinks in growing steps, and is gone after 12 writes and 3.6 s, or after 30 s without them.
//!
//! A 503 may also mean an outage, which no interval cures. So that an outage cannot slow a lock
//! down afterwards, the interval grows at most once for each *accepted* write, and never beyond a
//! rate that the store has been seen to sustain.
//!
//! All this only affects speed. No guarantee depends on it.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use object_store::path::Path;

use crate::runtime::clock::BootTime;
use crate::runtime::mutex::Mutex;

/// The longest first interval. From there, each throttled write may double it. It is enough for
/// S3's limit at once, and costs little if the cause was only an outage.
const MAX_FIRST_INTERVAL: Duration = Duration::from_millis(100);
/// The first ceiling: twice the gap that Google asks for. A store that throttles a write after such
/// a gap has other reasons than our rate.
const MAX_INTERVAL: Duration = Duration::from_secs(2);
/// How many gaps show a sustained rate. Fewer would not, because stores allow short bursts.
const GAPS_PER_AVERAGE: usize = 16;
/// An interval shrinks to nothing in this many steps, each about twice as large as the one before.
const DECAY_STEPS: u32 = 12;
/// The shortest time between two of those steps. A shorter one gets rid of a needless interval
/// sooner, but also runs into a real limit more often.
const DECAY_STEP_TIME: Duration = Duration::from_millis(300);
/// A pace ends this long after the last throttled write, however few writes have followed. A writer
/// that is really at a limit is throttled again sooner: after [`DECAY_STEPS`] times [`MAX_INTERVAL`].
const LIFETIME: Duration = Duration::from_secs(30);
/// The largest number of objects that we pace. It only bounds the memory.
const MAX_OBJECTS: usize = 1024;

/// The paces of those objects whose writes the store has lately throttled.
#[derive(Debug, Default)]
pub(in crate::storage) struct Pacer {
    paces: Mutex<HashMap<Path, Pace>>,
}

impl Pacer {
    /// When to send the next write of `key` at the earliest, which may be in the past. `None` if
    /// the object is not paced.
    pub(in crate::storage) fn earliest_write(&self, key: &Path, now: BootTime) -> Option<BootTime> {
        let mut paces = self.paces.lock();
        let pace = paces.get(key)?;
        // Otherwise an outage of hours ago would delay the next burst of writes.
        if now.since(pace.throttled_at) >= LIFETIME {
            paces.remove(key);
            return None;
        }
        Some(pace.earliest_write())
    }

    /// Takes in that the store has throttled the write that was `sent` then, and begins to pace.
    pub(in crate::storage) fn on_throttled(&self, key: &Path, sent: BootTime) {
        let mut paces = self.paces.lock();
        // A pace is only removed by later writes, so those of objects that are never written again
        // would pile up. To forget one that is still needed merely costs another throttled write.
        if paces.len() >= MAX_OBJECTS {
            paces.clear();
        }
        paces.entry(key.clone()).or_insert_with(Pace::new).on_throttled(sent);
    }

    /// Takes in that the store has accepted the write that was `sent` then.
    pub(in crate::storage) fn on_accepted(&self, key: &Path, sent: BootTime) {
        let mut paces = self.paces.lock();
        // Only a throttled write begins a pace, so other objects cost no memory.
        let Some(pace) = paces.get_mut(key) else { return };

        pace.on_accepted(sent);
        // The interval has shrunk to nothing, and the object is like any other again.
        if pace.has_decayed() {
            paces.remove(key);
        }
    }

    /// Takes in that another process has written the object. Our next write then goes without a
    /// pause, which would only delay the processes that take turns with us. An object that is not
    /// paced has no pause to drop.
    pub(in crate::storage) fn on_foreign_write(&self, key: &Path) {
        if let Some(pace) = self.paces.lock().get_mut(key) {
            pace.on_foreign_write();
        }
    }
}

/// The pace of one object.
#[derive(Debug)]
struct Pace {
    /// When our last accepted write was sent. `None` if another process has written since.
    last_accepted: Option<BootTime>,
    /// The gap that we keep.
    interval: Duration,
    /// The latest gaps between accepted writes.
    recent_gaps: VecDeque<Duration>,
    /// The interval never grows beyond this: the smallest average of those gaps so far, plus 3 %.
    ceiling: Duration,
    /// When the last throttled write was sent.
    throttled_at: BootTime,
    /// The longest gap below the ceiling at which the store has throttled the current write.
    throttled_gap: Option<Duration>,
    /// How many steps the interval has shrunk since it was set.
    decay_steps: u32,
    /// When the interval was last set or shrunk.
    adjusted_at: BootTime,
}

impl Pace {
    /// The pace of an object that has just been throttled for the first time. It imposes no pause
    /// yet: that takes an accepted write, and then a throttled one whose gap we can measure.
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

    /// One interval after we sent our last accepted write. An earlier write would risk being
    /// throttled.
    fn earliest_write(&self) -> BootTime {
        match self.last_accepted {
            Some(last_accepted) => last_accepted.plus(self.interval),
            // There is no write of ours to keep a gap from. This time is in the past, so the write
            // goes at once.
            None => BootTime::default(),
        }
    }

    /// Whether the interval has shrunk to zero, without a throttled write that set it anew. The
    /// pacer then forgets the object.
    fn has_decayed(&self) -> bool {
        self.decay_steps == DECAY_STEPS
    }

    /// Only remembers the gap. The interval changes when a write is accepted, so that the many
    /// failed attempts during an outage count as one.
    fn on_throttled(&mut self, sent: BootTime) {
        self.throttled_at = sent;

        // The pace is new, or another process has written last. Then there is no gap to measure.
        let Some(last_accepted) = self.last_accepted else { return };

        // At or above the ceiling, our rate cannot be the reason. If such a gap counted, each
        // outage would lengthen the interval. Each retry has a longer gap than the one before, so
        // the last one that we keep is the longest.
        let gap = sent.since(last_accepted);
        if gap < self.ceiling {
            self.throttled_gap = Some(gap);
        }
    }

    /// Lets our next write go without a pause. Our own gaps no longer show the rate that the store
    /// sees, and where several processes take turns, a pause would delay all of them.
    fn on_foreign_write(&mut self) {
        self.last_accepted = None;
        self.throttled_gap = None;
    }

    /// Takes in that the store has accepted the write that was `sent` then. Only here does the
    /// interval change.
    fn on_accepted(&mut self, sent: BootTime) {
        // Only a gap between two writes of ours, with no other in between, shows a rate.
        if let Some(previous) = self.last_accepted {
            self.lower_ceiling(sent.since(previous));
        }
        self.last_accepted = Some(sent);

        // A write that was throttled first sets the interval, and one that went straight through
        // shrinks it. Without the time between steps, a quick writer would lose its interval after
        // a dozen writes, and be throttled again.
        if let Some(throttled_gap) = self.throttled_gap.take() {
            self.set_interval_above(throttled_gap, sent);
        } else if sent.since(self.adjusted_at) >= DECAY_STEP_TIME {
            self.shrink_interval(sent);
        }
    }

    /// Takes in the `gap` between two accepted writes. A rate that the store has sustained is about
    /// within its limit, so we never need to be much slower than that. Without the ceiling, 503s
    /// that have other causes would drive the interval up to `MAX_INTERVAL`.
    fn lower_ceiling(&mut self, gap: Duration) {
        self.recent_gaps.push_back(gap);
        // Fewer gaps may be a burst, which would pin the ceiling below the real limit.
        if self.recent_gaps.len() == GAPS_PER_AVERAGE {
            let average = self.recent_gaps.iter().sum::<Duration>() / GAPS_PER_AVERAGE as u32;
            // Even this average may be a little too quick for the store, and the ceiling never
            // rises again. Without a margin, we could then never slow down enough to avoid being
            // throttled. The 3 % (33/32) is a judgment call: it is also how much of the rate we may
            // lose when the 503s have another cause.
            self.ceiling = self.ceiling.min(average / 32 * 33);
            self.recent_gaps.pop_front();
        }
    }

    /// Aims for a sixteenth more than the gap that was too short, since the same gap would be
    /// throttled again. A larger step would find the limit sooner, but overshoot it by more.
    fn set_interval_above(&mut self, throttled_gap: Duration, now: BootTime) {
        // After an outage, the gap is as long as the outage was. We therefore go no further than
        // twice the interval so far, and a real limit has to show itself several times.
        let max_growth = MAX_FIRST_INTERVAL.max(self.interval * 2);
        self.interval = (throttled_gap / 16 * 17).min(max_growth).min(self.ceiling);
        self.decay_steps = 0;
        self.adjusted_at = now;
    }

    /// Tries a shorter interval, since the limit may have changed or may never have existed.
    ///
    /// The first step takes off 1/2048, the next 1/1024, and the last one everything. So we stay
    /// close to a real limit for most of the time, and still get rid of a needless one soon.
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

    /// A pacer that has seen a throttled write of `key`, and an accepted one at 50 ms.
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
