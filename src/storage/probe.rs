//! The sources of a store's time.

use std::time::Duration;

use bytes::Bytes;
use leaselock_directory::DirectoryStore;

use crate::runtime::clock::{BootTime, WallTime, timeout};
use crate::runtime::mutex::Mutex;
use crate::storage::response::StoreNow;
use crate::storage::time::{RESOLUTION, StoreClock, TOLERANCE};
use crate::storage::{RecordStore, json_attributes, last_modified};
use crate::types::error::{Error, ErrorKind, Result};

/// Readings of our wall clock are rounded to a microsecond.
const WALL_TICK: Duration = Duration::from_micros(1);

/// The source of the store's time.
#[derive(Debug)]
pub(crate) enum TimeSource {
    /// The `Date` of every response. It costs no request.
    #[cfg_attr(
        not(any(feature = "aws-base", feature = "azure-base", feature = "gcp-base")),
        expect(dead_code, reason = "only connectors observe responses")
    )]
    Answers,
    /// Our wall clock: the store is in this process.
    OwnWallClock(StoreClock),
    /// The file system's clock, which may be another machine's.
    Directory(DirectoryStore, StoreClock),
    /// The `Last-Modified` of a scratch object.
    Probe(LastProbe),
}

/// The result of the last probe of the store's time.
#[derive(Debug, Default)]
pub(crate) struct LastProbe {
    last: Mutex<Option<StoreNow>>,
    clock: StoreClock,
}

/// How long our clock extrapolates the result of a probe, which gets less exact with every second.
const PROBE_VALID_FOR: Duration = Duration::from_secs(30);

impl TimeSource {
    /// How much to add to an age by this clock, because of the resolution of its timestamps and the
    /// differences between the store's machines.
    pub(super) fn margin(&self) -> Duration {
        match self {
            Self::Answers | Self::Probe(_) => RESOLUTION + TOLERANCE,
            Self::OwnWallClock(_) => Duration::ZERO,
            // Timestamps with fractions of a second are all rounded down alike, by a negligible time.
            Self::Directory(directory, _) if directory.tick() < RESOLUTION => Duration::ZERO,
            Self::Directory(directory, _) => directory.tick(),
        }
    }

    /// Whether [`ask`](Self::ask) costs no request.
    pub(super) fn is_free(&self) -> bool {
        !matches!(self, Self::Probe(_))
    }

    pub(super) async fn ask(&self, store: &RecordStore, limit: Duration) -> Option<StoreNow> {
        let asked = store.clock.now();
        match self {
            Self::Answers => None,
            Self::OwnWallClock(clock) => {
                // The wall clock was read between these two readings, and the thread may have been
                // interrupted there.
                clock.note(asked.wall, WALL_TICK, asked.boot, store.clock.now().boot)
            }
            Self::Directory(directory, clock) => {
                let time = timeout(&*store.clock, limit, directory.store_time()).await.ok()?;
                let time = time.inspect_err(
                    |error| tracing::debug!(%error, "the file system's clock could not be read"),
                );
                let stamp = WallTime::from_micros(time.ok()?.timestamp_micros());
                clock.note(stamp, directory.tick(), asked.boot, store.clock.now().boot)
            }
            Self::Probe(probe) => match probe.extrapolate_to(asked.boot) {
                Some(now) => Some(now),
                None => {
                    let now = probe_time(store, limit).await.ok();
                    let trusted = now.and_then(|now| {
                        probe.clock.note(now.at_least, RESOLUTION, asked.boot, now.at)
                    });
                    *probe.last.lock() = trusted;
                    trusted
                }
            },
        }
    }
}

impl LastProbe {
    /// Extrapolates the last probe by our clock, unless it is too old.
    ///
    /// **Invariant.** The store's time lies between the bounds as long as the rates of our clock and the
    /// store's clock differ by at most 13 %, as promise 3 requires. The lower bound runs slower than that, by
    /// an eighth, and the upper bound faster, by a seventh. A lower bound ahead of the store's time would end
    /// leases early.
    fn extrapolate_to(&self, now: BootTime) -> Option<StoreNow> {
        let last = (*self.last.lock())?;
        let passed = now.since(last.at);
        (passed < PROBE_VALID_FOR).then(|| StoreNow {
            at_least: last.at_least.plus(passed - passed / 8),
            at_most: last.at_most.plus(passed + passed / 7),
            at: now,
        })
    }
}

/// Writes a scratch object, and returns the store's time from its `Last-Modified`.
///
/// # Errors
/// The object cannot be written or read, or has no `Last-Modified`.
pub(super) async fn probe_time(store: &RecordStore, limit: Duration) -> Result<StoreNow> {
    let key = store.scratch().join(format!("time-{:032x}", store.rng.bits()));
    let sent = store.clock.now().boot;
    let body = Bytes::from_static(b"what time is it?\n");
    // The read decides, whatever the write returned: no other process writes this object (hazard H1).
    let written = store.put(&key, None, body, json_attributes(), limit).await;
    let read = store.requests.get(&key, None, 1024, limit).await;
    let received = store.clock.now().boot;
    store.requests.delete(&key, limit).await;
    // If both requests failed, the failed write is the reason.
    let (object, _) = read.map_err(|failure| written.err().unwrap_or(failure).into_error(&key))?;
    let written_at = last_modified(&object.meta).ok_or_else(|| {
        Error::new(ErrorKind::Unavailable, "the store does not say when an object was written")
    })?;
    Ok(StoreNow {
        at_least: written_at,
        at_most: written_at.plus(RESOLUTION).plus(received.since(sent)),
        at: received,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extrapolated_probe_bounds_a_clock_that_differs_by_13_percent() {
        let (stamp, at) =
            (WallTime::from_micros(1_795_000_000_000_000), BootTime::new(PROBE_VALID_FOR));
        let probe = LastProbe::default();
        *probe.last.lock() = Some(StoreNow { at_least: stamp, at_most: stamp, at });
        let passed = PROBE_VALID_FOR - Duration::from_millis(1);
        let now = probe.extrapolate_to(at.plus(passed)).unwrap();
        assert!(now.at_least <= stamp.plus(passed.mul_f64(0.9 / 1.02)), "{now:?}");
        assert!(now.at_most >= stamp.plus(passed.mul_f64(1.02 / 0.9)), "{now:?}");
        assert_eq!(probe.extrapolate_to(at.plus(PROBE_VALID_FOR)), None);
    }
}
