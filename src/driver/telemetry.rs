//! Metrics and diagnostic logs for acquisitions and releases. A lock's four events are in
//! [`events`](crate::lease::events).
//!
//! The `tracing` subscriber and the metrics recorder are user code, and may panic (hazard H31).
//! Tickets (places in a lock's queue) are leases too, but the program didn't ask for them, so they
//! aren't counted as acquired locks.

use leaselock_io::runtime::clock::ClockReading;
use leaselock_io::runtime::log_queue::{displayed, log_later};
use proto::machine::AcquireRequest;
use proto::protocol::expiry::ExpiryRule;
use proto::record::{Kind, Record};
use proto::types::error::Error;
use proto::types::holder::HolderId;

use crate::driver::outcome::AcquireOutcome;

/// Counts an acquisition attempt.
pub(super) fn report_attempt() {
    metrics::counter!("leaselock_acquire_attempts_total").increment(1);
}

/// Counts `outcome` if the acquisition ended because the lock was busy.
pub(super) fn report_if_busy(outcome: &AcquireOutcome) {
    if matches!(outcome, AcquireOutcome::Busy { .. }) {
        metrics::counter!("leaselock_busy_total").increment(1);
    }
}

/// Reports that `request` was granted a lease. `entry` is the id of the lease's entry in the
/// record.
pub(super) fn report_grant(request: &AcquireRequest, entry: HolderId, now: ClockReading) {
    if request.kind != Kind::Ticket {
        metrics::counter!("leaselock_acquired_total").increment(1);
        metrics::histogram!("leaselock_wait_seconds").record(now.since(request.since));
    }

    // After a hand-off, the entry still has an earlier request's id.
    if entry != request.id {
        metrics::counter!("leaselock_local_handovers_total").increment(1);
    }
}

/// Warns if `request` was granted permits on a semaphore that has been resized from the limit that
/// the request expects. Otherwise a user who goes back to an earlier limit would think that it was
/// in effect.
pub(super) fn report_if_resized(lock: &str, request: &AcquireRequest, record: &Record) {
    let (expected, limit) = (request.access.limit, record.limit);
    if record.former_limits.contains(&expected) {
        log_later!(
            WARN,
            target: "leaselock::resized",
            "the semaphore {lock:?} was resized, so its limit is {limit} and not {expected}"
        );
    }
}

/// Reports that we replaced a holder whose lease had expired. `rule` is how we proved the expiry.
pub(super) fn report_takeover(name: &str, rule: ExpiryRule) {
    log_later!(
        INFO,
        record = displayed(name),
        rule = displayed(rule.as_str()),
        "took over an expired lease"
    );
    metrics::counter!("leaselock_takeovers_total", "rule" => rule.as_str()).increment(1);
}

/// Logs a release that the store didn't confirm. If the guard was dropped, this is the only sign of
/// the problem.
pub(super) fn report_unconfirmed_release(name: &str) {
    log_later!(WARN, record = displayed(name), "the release is not confirmed");
}

/// Logs why the store refused a release. No API call returns this error, so the CLI and the Node.js
/// package print it from the log. Both depend on the target name.
pub(super) fn report_refused_release(lock: &str, error: &Error) {
    log_later!(
        WARN,
        target: "leaselock::release",
        "{lock}: the store refused the release, so waiters are blocked until the lease expires: \
         {error:#}"
    );
}
