//! Limits on how often, and how soon, unsuccessful work is retried.
//!
//! The record stores only the number of failed attempts, and whether the last one was *permanent*,
//! meaning that its runner expects a retry to end the same way. The limits belong to the caller,
//! which checks them twice:
//!
//! 1. Before acquiring the key, it reads the record, so that a refusal costs no write.
//! 2. After acquiring the key, it checks its guard. Another attempt may have failed while it
//!    waited, or its own takeover may have recorded a crash.
//!
//! If the second check fails, the caller abandons the hold and reads the record again. An abandoned
//! hold doesn't count as an attempt, and doesn't hide the failure from the next run.

use std::sync::Arc;
use std::time::Duration;

use leaselock_io::runtime::clock::{ClockReading, WallTime};
use proto::lease::DEFAULT_REQUEST_TIMEOUT;
use proto::machine::{Snapshot, Update, Wait};
use proto::record::PastHolder;
use proto::types::error::{Error, ErrorKind, Result};

use crate::driver::LockTarget;
use crate::lease::guard::LockGuard;
use crate::lease::options::LockOptions;
use crate::lock::outage::{AfterFailure, StoreOutage};

/// The maximum interval between reads while waiting out `retry_after`. We keep reading because an
/// operator may reset the key, or a caller without that limit may succeed.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How many store failures make a caller with `Wait::Try` give up. This matches the limit for its
/// acquisition.
const FAILURES_OF_A_TRY: u32 = 4;

/// A caller's limits on attempts. The default is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AttemptLimits {
    pub(crate) max_attempts: Option<u32>,
    pub(crate) retry_after: Duration,
    /// How long a permanent failure uses up the attempts, if there's no `max_attempts`.
    pub(crate) permanent_for: Duration,
}

impl AttemptLimits {
    /// Rejects a limit that would never let the work run.
    pub(super) fn check(self) -> Result<()> {
        if self.max_attempts == Some(0) {
            let message = "the limit on attempts must be at least 1, not 0";
            return Err(Error::new(ErrorKind::InvalidOptions, message)
                .with_hint("omit the limit to allow any number of attempts"));
        }
        Ok(())
    }

    /// Waits until the record allows another attempt, and returns the snapshot that showed it.
    ///
    /// Pass a fresh snapshot as `seen` to skip the first read. If no limits are set, this returns
    /// `seen` without reading.
    ///
    /// # Errors
    /// Fails if the attempts are used up, if `wait` ends before the retry delay does, or if a read
    /// fails.
    pub(super) async fn wait_until_allowed(
        self,
        target: &LockTarget,
        options: &LockOptions,
        wait: Wait,
        mut seen: Option<Snapshot>,
    ) -> Result<Option<Snapshot>> {
        if self == Self::default() {
            return Ok(seen);
        }
        let store = &target.client.store;
        loop {
            let mut snapshot = match seen.take() {
                Some(snapshot) => snapshot,
                None => read_record(target, options, wait).await?,
            };
            let info = snapshot.info(&target.name);
            if self.is_used_up(info.attempts, info.last_failure(), store.clock.now().wall) {
                return Err(Error::gave_up(*info));
            }
            if info.attempts == 0 || self.retry_after.is_zero() {
                return Ok(Some(snapshot));
            }

            // A directory store's reads don't include its time, so fetch that separately.
            let (store_of_task, known) = (Arc::clone(store), snapshot.store_time());
            let time = async move {
                Ok(store_of_task.time().without_request(known, DEFAULT_REQUEST_TIMEOUT).await)
            };
            snapshot.on_store_time(target.client.call_cancellable(time).await?);

            let now = store.clock.now();
            let margin = options.store_clock.then(|| store.time().margin());
            let retry_in = match age_of_failure(&snapshot, now, margin) {
                Some(age) if age < self.retry_after => self.retry_after - age,
                _ => return Ok(Some(snapshot)),
            };
            if wait.is_over(now.boot) {
                let mut info = *snapshot.info(&target.name);
                info.retry_in = Some(retry_in);
                return Err(Error::busy(info));
            }
            let next_poll = now.boot.plus(retry_in.min(POLL_INTERVAL));
            target.client.sleep_until(wait.clamp_to_deadline(next_poll)).await?;
        }
    }

    /// Whether the work may start under `guard`. `seen` is the snapshot that
    /// [`wait_until_allowed`](Self::wait_until_allowed) returned before the acquisition.
    pub(super) fn allow(self, guard: &LockGuard, seen: Option<&Snapshot>, now: WallTime) -> bool {
        let failed = guard.attempt() - 1;
        if self.is_used_up(failed, guard.previous().as_ref(), now) {
            return false;
        }
        if failed == 0 || self.retry_after.is_zero() {
            return true;
        }
        // Only the failure in `seen` is known to be old enough, so it must still be the latest.
        let previous_then =
            seen.and_then(Snapshot::record).and_then(|record| record.previous_run());
        previous_then.map(|hold| hold.id) == guard.state.previous().map(|hold| hold.id)
    }

    /// Whether to give up after `failed` unsuccessful attempts, the latest of which was `last`.
    ///
    /// `now` is by this host's clock. Skew only moves the time at which a permanent failure is retried.
    pub(crate) fn is_used_up(self, failed: u32, last: Option<&PastHolder>, now: WallTime) -> bool {
        if let Some(limit) = self.max_attempts {
            return failed >= limit;
        }
        // After `forget`, or in a new period, the history still has the failure.
        failed > 0
            && last.is_some_and(|it| {
                it.is_permanent && now.since(it.ended_at().into()) < self.permanent_for
            })
    }
}

/// Reads the record through its state machine, so that [`LockTarget::acquire_after_read`] can skip
/// its own read. Retries store failures just as an acquisition with this `wait` would.
///
/// # Errors
/// Fails if the options are invalid, the store fails or was shut down, or the record is corrupt.
pub(super) async fn read_record(
    target: &LockTarget,
    options: &LockOptions,
    wait: Wait,
) -> Result<Snapshot> {
    let request_timeout = target.lease_config(options)?.request_timeout;
    let handle = target.record()?;
    // A bare 404 can be trusted here, because our caller creates the record if it's missing.
    let update = Update { request_timeout, doubts_bare_404: false, ..Update::DEFAULT };
    let read = || handle.read(update);
    let snapshot = retrying(target, wait, read).await?;
    snapshot.readable(&target.name)?;
    Ok(snapshot)
}

/// Retries `request` for as long as an acquisition with this `wait` would tolerate store failures.
pub(super) async fn retrying<T, F: Future<Output = Result<T>>>(
    target: &LockTarget,
    wait: Wait,
    request: impl Fn() -> F,
) -> Result<T> {
    let store = &target.client.store;
    let mut outage = StoreOutage::default();
    let mut backoff = store.latency().backoff();
    let mut failures = 0;
    loop {
        target.client.ensure_open()?;
        let error = match request().await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };

        failures += 1;
        let now = store.clock.now().boot;
        let may_retry = match wait {
            Wait::Try => error.is_transient() && failures < FAILURES_OF_A_TRY,
            _ => outage.on_failure(&error, now, wait) == AfterFailure::Retry,
        };
        if !may_retry {
            return Err(error);
        }
        target.client.sleep_until(wait.clamp_to_deadline(now.plus(backoff.next_delay()))).await?;
    }
}

/// Returns how long ago the last attempt failed, or `None` if the history doesn't say.
///
/// The failure was timestamped by another host's clock, so we correct the age using two independent
/// sources: the store's timestamps, which may be off by `margin`, and how long we've been observing
/// the record. If `margin` is `None`, the store's timestamps aren't used.
fn age_of_failure(
    snapshot: &Snapshot,
    now: ClockReading,
    margin: Option<Duration>,
) -> Option<Duration> {
    let failure = snapshot.record()?.last_failure()?;
    let mut age = now.wall.since(failure.to);

    if let (Some(written), Some(margin)) = (failure.stamped_at, margin) {
        let (earliest, latest) = match snapshot.store_time() {
            Some(time) => (time.at_least, time.at_most.plus(now.boot.since(time.at))),
            None => (now.wall, now.wall),
        };
        age = age.max(earliest.since(written).saturating_sub(margin));
        age = age.min(latest.since(written).saturating_add(margin));
    }
    Some(age.max(now.boot.since(snapshot.first_seen())))
}
