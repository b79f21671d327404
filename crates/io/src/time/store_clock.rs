//! Reads the store's clock.
//!
//! We need the store's time for two things, and can't use the local clock for either because hosts
//! disagree with each other:
//!
//! - A contender compares it with a record's `Last-Modified`, so that it can take over an abandoned
//!   lease without first watching it for a whole TTL.
//! - A new record's fencing tokens start from it, so that tokens keep rising after a deletion.
//!
//! The source of the time depends on the backend:
//!
//! | backend | source | cost |
//! | --- | --- | --- |
//! | cloud | the `Date` header, which our connector attaches to each result | none |
//! | memory | our wall clock, which also timestamps the objects | none |
//! | directory | the file system's timestamp on a temporary file | no object request |
//! | custom | a *probe*: we write a scratch object and read its `Last-Modified` | three requests |
//!
//! A proxy may write the `Date` header by its own clock, and a contender on the proxy's host shares
//! that clock. So unless a date comes from a cloud provider's own endpoint, it's *unconfirmed*: it
//! only suggests that something has expired, and a probe has to prove it (hazard H44).

use std::time::Duration;

use object_store::PutMode;
use proto::storage::StoreTimeBounds;
use proto::types::error::{Error, ErrorKind, Result};

use crate::backend::Backend;
use crate::backend::version::last_modified;
use crate::platform::DirectoryStore;
use crate::runtime::clock::{self, WallTime};
use crate::runtime::mutex::Mutex;
use crate::time::date_monitor::{DATE_MARGIN, DateMonitor, RESOLUTION};
use crate::transport::{Transport, uncached};

/// The resolution of our own wall clock.
const WALL_TICK: Duration = Duration::from_micros(1);
/// Maximum body size to download when reading a probe back, in bytes. Only the date matters, so any
/// small limit would do.
const MAX_PROBE_BYTES: usize = 1024;

/// The store's clock, as read by other means than the dates of responses. The connector reads and
/// monitors those.
#[derive(Debug, Default)]
pub struct StoreClock {
    /// Suppresses the time for an hour after the store's dates contradict each other.
    monitor: DateMonitor,
    /// The last probe, if it showed that our wall clock is ahead of the store's.
    ///
    /// Contenders ask for the store's time when a lease looks expired by their wall clock. If that
    /// clock is fast, live leases look expired too, and without this cache every poll would cost a
    /// probe. With an accurate clock probes are rare, and a fresh one is more precise than
    /// extrapolating.
    cached_probe: Mutex<Option<StoreTimeBounds>>,
}

impl StoreClock {
    /// Like [`fetch`](Self::fetch), but returns `None` instead of probing.
    pub async fn fetch_without_request(
        &self,
        transport: &Transport,
        timeout: Duration,
    ) -> Option<StoreTimeBounds> {
        match transport.backend() {
            // A probe writes an object, which a read-only caller may not be permitted to do.
            Backend::Custom => None,
            // Memory reads our clock, and clouds return `None`. A directory creates a temporary
            // file rather than an object, and returns `None` if that isn't permitted.
            _ => self.fetch(transport, timeout).await,
        }
    }

    /// Fetches the store's time.
    ///
    /// Returns `None` if that fails, if we distrust the store's clock, or if this store reports its
    /// time in responses instead. Contenders then fall back on their own timers, which is slower
    /// but still safe.
    pub async fn fetch(&self, transport: &Transport, timeout: Duration) -> Option<StoreTimeBounds> {
        let asked = transport.clock().now();
        let (date, max_lag) = match transport.backend() {
            // The caller already has the date from its own response, if it was trustworthy.
            Backend::Cloud { .. } => return None,
            Backend::Custom => return self.fetch_by_probe(transport, timeout).await.ok()?,
            Backend::Memory => (asked.wall, WALL_TICK),
            Backend::Directory(directory) => {
                // Get the lag after the date, because only a date reveals whether this file system
                // has sub-second timestamps.
                let date = directory_time(transport, directory, timeout).await?;
                (date, directory.max_lag())
            }
        };

        // Take a second timestamp even for memory. The thread may have been descheduled between
        // reading its two clocks, and the monitor would mistake that gap for a jump in the store's
        // clock.
        let now = StoreTimeBounds::from_date(date, max_lag, asked.boot, transport.now());
        self.monitor.observe(now).then_some(now)
    }

    /// Fetches the store's time from the `Last-Modified` of a new object.
    ///
    /// Returns `None` while we distrust the store's dates.
    ///
    /// # Errors
    /// Fails if the probe does, for example without write permission.
    pub async fn fetch_by_probe(
        &self,
        transport: &Transport,
        timeout: Duration,
    ) -> Result<Option<StoreTimeBounds>> {
        let asked = transport.clock().now();

        // Use the cached probe until it's too old to extrapolate from.
        let cached = *self.cached_probe.lock();
        if let Some(now) = cached.and_then(|cached| cached.extrapolate_to(asked.boot)) {
            return Ok(Some(now));
        }

        let probed = Box::pin(probe(transport, timeout)).await?;
        let now = self.monitor.observe(probed).then_some(probed);

        // Cache only if our wall clock is ahead of even the upper bound. An extrapolated time lags,
        // so on a host with an accurate clock it would only delay takeovers.
        let our_clock_is_ahead = probed.at_most < asked.wall;
        *self.cached_probe.lock() = if our_clock_is_ahead { now } else { None };
        Ok(now)
    }
}

/// Returns how much the store's clock may overstate an age.
///
/// `Last-Modified` is rounded down. It may also come from a stalled clock, or from a different
/// store host than the current time does. A contender must wait this much longer, or it could end a
/// lease early.
pub fn margin(backend: &Backend) -> Duration {
    match backend {
        // Dates have one-second resolution and may come from several hosts. Assume the same for an
        // unknown store.
        Backend::Cloud { .. } | Backend::Custom => DATE_MARGIN,
        Backend::Directory(directory) => directory.max_lag(),
        Backend::Memory => Duration::ZERO,
    }
}

/// Returns the file system's timestamp for a new temporary file. On a network share, this comes
/// from the clock that timestamps the records, rather than ours.
///
/// Returns `None` if the file can't be created in time, for example in a read-only directory.
async fn directory_time(
    transport: &Transport,
    directory: &DirectoryStore,
    timeout: Duration,
) -> Option<WallTime> {
    // Use a timeout, since a network file system can hang forever (hazard H32). Errors aren't
    // propagated, because callers can manage without the store's time.
    match clock::timeout(&**transport.clock(), timeout, directory.store_time()).await {
        Ok(Ok(time)) => Some(WallTime::from_micros(time.timestamp_micros())),
        Ok(Err(error)) => {
            tracing::debug!(%error, "could not read the store's time");
            None
        }
        Err(_timed_out) => None,
    }
}

/// Writes a scratch object, and derives the store's time from its `Last-Modified`.
///
/// The object has a random name, so no cache can return an older one. `timeout` applies to each of
/// the three requests.
///
/// The result hasn't been validated by the [`DateMonitor`]. [`StoreClock`] does that before the
/// time can be used to end a lease. A record's first token uses it unvalidated, since there is no
/// other source.
///
/// # Errors
/// Fails if the object can't be written or read, or has no `Last-Modified`.
pub async fn probe(transport: &Transport, timeout: Duration) -> Result<StoreTimeBounds> {
    let key = transport.scratch_folder().join(format!("time-{:032x}", transport.rng().bits()));
    let body = "what time is it?\n".into();

    // Read even if the write reports an error, since it may have been applied anyway (hazard H1).
    // No other process writes this key, so whatever we find is ours.
    let sent = transport.now();
    let written = transport.put(&key, body, PutMode::Create, uncached("text/plain"), timeout).await;
    let read = transport.get_hedged(&key, None, MAX_PROBE_BYTES, timeout).await;
    let received = transport.now();
    transport.delete_best_effort(&key, timeout).await;

    let object = match (written, read) {
        (_, Ok(object)) => object,
        // If both failed, report the write's error. The read just found nothing as a result.
        (Err(error), Err(_)) => return Err(error.into_error_of_unopposed_write(&key)),
        (Ok(_), Err(error)) => return Err(error.into_error(&key)),
    };
    let written_at = last_modified(&object.meta).ok_or_else(|| {
        Error::new(ErrorKind::Unavailable, "the store does not report when an object was written")
    })?;

    // The in-memory store has a zero margin but still rounds its dates down, so the upper bound
    // could fall before its true time. One second covers that, and only makes a lock's first token
    // larger.
    let margin = margin(transport.backend()).max(RESOLUTION);
    Ok(StoreTimeBounds::from_date(written_at, margin, sent, received))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    #[test]
    fn time_margin_covers_whole_seconds_and_several_hosts() {
        assert_eq!(margin(&Backend::Custom), Duration::from_secs(4));
        assert_eq!(margin(&Backend::Memory), Duration::ZERO);
    }

    /// On Linux 7.3 in a busy virtual machine, two dates disagreed by 19 ms. Treating that as a
    /// contradiction would stop retention expiry and pruning for an hour.
    #[cfg(unix)]
    #[tokio::test]
    async fn directory_stays_trusted_when_the_clock_of_its_files_stalls() {
        const LONGEST_STALL: Duration = Duration::from_millis(60);
        let root = tempfile::tempdir().unwrap();
        let directory = DirectoryStore::open(root.path()).unwrap();
        let transport = Transport::in_memory(Backend::Directory(directory.clone()));
        let clock = StoreClock::default();
        // This creates a real file, which can take longer than `TIMEOUT` on a busy host.
        let now = clock.fetch(&transport, Duration::from_mins(10)).await.unwrap();

        let late_date = now.at_least.minus(LONGEST_STALL);
        let late = StoreTimeBounds::from_date(late_date, directory.max_lag(), now.at, now.at);

        assert!(clock.monitor.observe(late));
        assert!(margin(transport.backend()) >= LONGEST_STALL);
    }

    #[tokio::test]
    async fn custom_store_tells_its_time_only_by_a_probe() {
        let transport = Transport::in_memory(Backend::Custom);
        let clock = StoreClock::default();

        assert_eq!(clock.fetch_without_request(&transport, TIMEOUT).await, None);

        let now = clock.fetch(&transport, TIMEOUT).await.unwrap();
        assert!(now.at_least.plus(DATE_MARGIN) <= now.at_most);
    }
}
