//! The interval between two writes of one object, after the store has refused one with 429 or 503.
//!
//! Google takes one write of an object per second, and S3 some 15. Each refused write costs a read as well.
//! So the next writes keep a slightly longer gap than the refused one. Without another refusal, the
//! interval is gone after 12 writes and 3.6 s.

use std::collections::VecDeque;
use std::time::Duration;

use object_store::path::Path;

use crate::runtime::clock::BootTime;
use crate::storage::RecordStore;

/// The longest first interval. Each refused write may double it.
const FIRST: Duration = Duration::from_millis(100);
/// A store that refuses a write after this time has other reasons.
const LONGEST: Duration = Duration::from_secs(2);
/// The number of gaps that show a rate. Stores allow short bursts above their limit.
const GAPS: usize = 16;
/// An interval shrinks to nothing in this number of steps, each twice as large as the one before.
const STEPS: u32 = 12;
/// The shortest time between two steps.
const STEP_TIME: Duration = Duration::from_millis(300);
/// The largest number of throttled objects.
const CAPACITY: usize = 1024;

/// **Invariant.** The interval grows once per accepted write at most, and never beyond `ceiling`. So neither an
/// outage nor refusals for other reasons can keep driving it up (hazard H13).
#[derive(Debug, Default)]
pub(crate) struct WritePace {
    /// When the last accepted write was sent. `None` if another process has written since: where several take
    /// turns, a pause would delay all of them.
    last: Option<BootTime>,
    interval: Duration,
    /// The last gaps between accepted writes.
    gaps: VecDeque<Duration>,
    /// Their smallest average so far, plus 3 %.
    ceiling: Duration,
    /// The longest gap below that, after which the store has refused the present write.
    refused: Option<Duration>,
    /// The steps by which the interval has shrunk, and the time of the last one.
    steps: u32,
    stepped: BootTime,
}

impl RecordStore {
    /// Records that the store has refused a write with 429 or 503.
    pub(crate) fn throttled(&self, key: &Path, sent: BootTime) {
        let mut paces = self.paces.lock();
        if paces.len() >= CAPACITY {
            paces.clear();
        }
        let new = WritePace { ceiling: LONGEST, ..WritePace::default() };
        let pace = paces.entry(key.clone()).or_insert(new);
        let gap = pace.last.map(|last| sent.since(last));
        pace.refused = gap.filter(|gap| *gap < pace.ceiling).or(pace.refused);
    }

    /// Records that another process has written.
    pub(crate) fn overtaken(&self, key: &Path) {
        if let Some(pace) = self.paces.lock().get_mut(key) {
            (pace.last, pace.refused) = (None, None);
        }
    }

    /// Records that the store has accepted a write.
    pub(crate) fn accepted(&self, key: &Path, sent: BootTime) {
        let mut paces = self.paces.lock();
        let Some(pace) = paces.get_mut(key) else { return };
        pace.gaps.extend(pace.last.replace(sent).map(|last| sent.since(last)));
        if pace.gaps.len() == GAPS {
            let average = pace.gaps.iter().sum::<Duration>() / GAPS as u32;
            pace.ceiling = pace.ceiling.min(average / 32 * 33);
            pace.gaps.pop_front();
        }
        if let Some(gap) = pace.refused.take() {
            pace.interval = (gap / 16 * 17).min(FIRST.max(pace.interval * 2)).min(pace.ceiling);
            (pace.steps, pace.stepped) = (0, sent);
        } else if sent.since(pace.stepped) >= STEP_TIME {
            // The limit may have changed.
            (pace.steps, pace.stepped) = (pace.steps + 1, sent);
            pace.interval -= pace.interval / (1 << (STEPS - pace.steps));
            if pace.steps == STEPS {
                paces.remove(key);
            }
        }
    }
}

impl WritePace {
    /// When to send the next write at the earliest.
    pub(crate) fn next(&self) -> BootTime {
        self.last.map(|last| last.plus(self.interval)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_between_two_writes_gives_a_short_interval_that_is_forgotten() {
        let (store, _) = crate::storage::open::url("memory:///", Default::default()).unwrap();
        let (key, at) = (Path::from("x.lock"), |ms| BootTime::new(Duration::from_millis(ms)));
        store.throttled(&key, at(0));
        store.accepted(&key, at(50));
        (1..16).for_each(|tenth| store.throttled(&key, at(tenth * 100)));
        store.accepted(&key, at(1600));
        assert_eq!(store.paces.lock()[&key].next(), at(1700));
        (17..60).for_each(|tenth| store.accepted(&key, at(tenth * 100)));
        assert!(store.paces.lock().is_empty());
    }
}
