//! The logs and metrics of acquisitions and releases.
//!
//! The subscriber and the recorder are code of the user, and may panic (hazard H31). Tickets are
//! leases too, but a program does not ask for them as locks, so they are not counted as such.

use proto::machine::AcquireRequest;
use proto::protocol::expiry::ExpiryRule;
use proto::record::{Kind, Record};
use proto::types::error::Error;
use proto::types::holder::HolderId;
use proto::types::token::FencingToken;

use crate::driver::outcome::AcquireOutcome;
use crate::runtime::clock::ClockReading;

/// Counts an attempt to acquire.
pub(super) fn report_attempt() {
    metrics::counter!("leaselock_acquire_attempts_total").increment(1);
}

/// Counts an acquisition that has ended because the lock was busy.
pub(super) fn report_if_busy(outcome: &AcquireOutcome) {
    if matches!(outcome, AcquireOutcome::Busy(..)) {
        metrics::counter!("leaselock_busy_total").increment(1);
    }
}

/// Reports that `request` has got a lease, whose entry in the record has the id `entry`.
pub(super) fn report_acquired(
    lock: &str,
    request: &AcquireRequest,
    entry: HolderId,
    token: FencingToken,
    now: ClockReading,
) {
    if request.kind != Kind::Ticket {
        metrics::counter!("leaselock_acquired_total").increment(1);
        metrics::histogram!("leaselock_wait_seconds").record(now.since(request.since));
    }

    // After a hand-off, the entry still has the id of an earlier request. There can be thousands of
    // hand-offs a second, so they are counted instead of logged.
    if entry == request.id {
        tracing::info!(%lock, %token, holder = %request.id, "acquired");
    } else {
        metrics::counter!("leaselock_local_handovers_total").increment(1);
    }
}

/// Warns if `request` has got permits of a semaphore whose limit is no longer the one that it
/// expects. A user who goes back to an earlier number would otherwise believe that it applies.
pub(super) fn report_if_resized(lock: &str, request: &AcquireRequest, record: &Record) {
    let (expected, limit) = (request.access.limit, record.limit);
    if record.former_limits.contains(&expected) {
        tracing::warn!(
            target: "leaselock::resized",
            "the semaphore {lock:?} was resized, so its limit is {limit} and not {expected}"
        );
    }
}

/// Reports that we have replaced a holder whose lease had expired. `rule` says how we knew that.
pub(super) fn report_takeover(lock: &str, rule: ExpiryRule) {
    tracing::info!(%lock, rule = rule.as_str(), "took over an expired lease");
    metrics::counter!("leaselock_takeovers_total", "rule" => rule.as_str()).increment(1);
}

/// Logs a release whose outcome the store has left open. If the guard was dropped, nobody else would
/// ever learn of it.
pub(super) fn report_unconfirmed_release(lock: &str) {
    tracing::warn!(%lock, "the release is not confirmed");
}

/// Logs why the store has refused a release. No call returns this error, so the command and the
/// package for Node.js print it, and rely on the name of the target.
pub(super) fn report_refused_release(lock: &str, error: &Error) {
    tracing::warn!(
        target: "leaselock::release",
        "{lock}: the store refused the release, so others have to wait until the lease expires: \
         {error:#}"
    );
}
