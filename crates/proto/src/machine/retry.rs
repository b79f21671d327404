//! Backoff after failed requests and write conflicts.

use std::time::Duration;

use crate::machine::context::Context;
use crate::machine::in_flight::PendingWrite;
use crate::types::backoff::RETRYING;
use crate::types::error::{Error, ErrorKind};
use crate::types::time::BootTime;

/// After this many consecutive conflicts, a lease or a cleanup backs off and an update fails,
/// rather than racing other processes forever.
///
/// The value is a judgment call: a few conflicts are normal on a busy record, and must not fail a
/// caller.
pub const MAX_CONFLICTS: u32 = 8;

/// Tracks the failures and conflicts of one group of writers since its last success.
///
/// Leases and acquisitions have separate instances, so that a waiter's backoff never delays a
/// renewal.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RetryState {
    failures: u32,
    conflicts: u32,
    /// When the first write counted by [`Self::on_write_failed`] was sent.
    first_failed_write: Option<BootTime>,
    /// The end of the current backoff.
    retry_at: Option<BootTime>,
    /// Whether each mutation is sent in a separate write. See [`Self::disable_batching_after`].
    unbatched: bool,
    /// Whether these failures have been logged.
    is_reported: bool,
}

impl RetryState {
    /// Clears all state. Called after a success, or when there is nothing left to retry.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    /// The number of failed requests since the last reset. Conflicts don't count, unless the caller
    /// reports a run of them as a failure.
    pub(super) fn failures(&self) -> u32 {
        self.failures
    }

    /// Returns `true` once: on the first call after at least `failures` failures.
    pub(super) fn take_report_after(&mut self, failures: u32) -> bool {
        let is_due = !self.is_reported && self.failures >= failures;
        self.is_reported |= is_due;
        is_due
    }

    /// The number of conflicts since the last reset.
    pub(super) fn conflicts(&self) -> u32 {
        self.conflicts
    }

    pub(super) fn is_unbatched(&self) -> bool {
        self.unbatched
    }

    /// Returns whether a request may be sent now. If not, sets the timer for the end of the
    /// backoff.
    pub(super) fn poll_ready(&self, cx: &mut Context<'_>) -> bool {
        self.retry_at.is_none_or(|retry_at| cx.poll_deadline(retry_at))
    }

    /// Counts a failure and starts an exponential backoff with full jitter. Returns when it ends.
    ///
    /// Even the first delay may be as long as a round trip. High-latency stores limit the write
    /// rate per object, so a faster retry would just be rejected again.
    pub(super) fn on_failure(&mut self, cx: &Context<'_>) -> BootTime {
        let range = RETRYING.at_least(cx.env.store().round_trip);
        let delay = range.pause(self.failures, cx.env.rng());
        self.failures = self.failures.saturating_add(1);
        self.back_off(delay, cx)
    }

    /// Like [`on_failure`](Self::on_failure), but also records when writes started failing.
    pub(super) fn on_write_failed(&mut self, write: &PendingWrite, cx: &Context<'_>) {
        self.first_failed_write.get_or_insert(write.start.at.boot);
        self.on_failure(cx);
    }

    pub(super) fn first_failed_write(&self) -> Option<BootTime> {
        self.first_failed_write
    }

    /// Counts a conflict and returns the number of consecutive conflicts. This doesn't start a
    /// backoff: the caller decides that from the count.
    pub(super) fn on_conflict(&mut self) -> u32 {
        self.conflicts += 1;
        self.conflicts
    }

    /// Holds back requests for `delay`. Returns when the backoff ends.
    pub(super) fn back_off(&mut self, delay: Duration, cx: &Context<'_>) -> BootTime {
        *self.retry_at.insert(cx.after(delay))
    }

    /// Allows the next request immediately. The counts are kept, so another failure backs off for
    /// longer.
    pub(super) fn cancel_backoff(&mut self) {
        self.retry_at = None;
    }

    /// Turns batching off if `error` may have been caused by a single mutation in `write`. Returns
    /// whether it did.
    ///
    /// For example, one task's payload can make the record too large. Rather than fail every task
    /// in the write batch, we retry each alone, so that only the culprit gets the error.
    pub(super) fn disable_batching_after(&mut self, write: &PendingWrite, error: &Error) -> bool {
        // Encoding the new record fails with `InvalidOptions` if it is too large, and with
        // `UnreadableRecord` if its counter has passed the last token.
        let is_invalid_record =
            matches!(error.kind(), ErrorKind::InvalidOptions | ErrorKind::UnreadableRecord);
        // Other errors, such as timeouts, would hit separate writes just the same. And if the write
        // had only one mutation, that is the culprit: retrying it would loop without ever reporting
        // the error.
        if is_invalid_record && write.mutations.len() > 1 {
            self.unbatched = true;
            return true;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::testing::{START, TestEnv};

    #[test]
    fn longest_delay_doubles_up_to_its_cap() {
        let mut env = TestEnv::with_longest_delays();
        let cx = Context::new(START, &mut env);
        let mut retry = RetryState::default();

        let delays: Vec<_> =
            (0..8).map(|_| retry.on_failure(&cx).since(START.boot).as_millis()).collect();

        assert_eq!(delays, [50, 100, 200, 400, 800, 1600, 2000, 2000]);
    }

    #[test]
    fn backoff_sets_the_timer_until_it_is_cancelled() {
        let mut env = TestEnv::with_longest_delays();
        let mut cx = Context::new(START, &mut env);
        let mut retry = RetryState::default();
        let retry_at = retry.on_failure(&cx);

        assert!(!retry.poll_ready(&mut cx));
        assert_eq!(cx.poll_timeout(), Some(retry_at));

        retry.cancel_backoff();
        assert!(retry.poll_ready(&mut cx));
        assert_eq!(retry.failures(), 1);
    }
}
