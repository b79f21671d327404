//! Tracks the writes that keep a lease alive.
//!
//! A lease is valid from when its last acknowledged write was *sent*. The store may have applied
//! that write at any later moment, and contenders may have started timing the lease from then. If
//! we measured from the response instead, a slow response would let the holder keep working after a
//! takeover.

use std::time::Duration;

use leaselock_io::runtime::clock::ClockReading;
use proto::lease::LossReason;
use proto::types::error::{Error, ErrorKind, with_causes};

/// The outcome of a lease's renewals so far.
#[derive(Debug)]
pub(super) struct Renewals {
    /// A timestamp taken before we sent the write that acquired or last renewed the lease.
    valid_from: ClockReading,
    count: u64,
    /// Why the last renewal failed, if it did. Boxed because failures are rare, and a process may
    /// hold thousands of leases.
    last_failure: Option<Box<Failure>>,
}

/// A failed renewal, with its error message.
#[derive(Debug)]
enum Failure {
    Denied(String),
    Unreachable(String),
}

impl Renewals {
    /// Creates the state for a lease that is valid from `valid_from` and hasn't been renewed yet.
    pub(super) fn new(valid_from: ClockReading) -> Self {
        Self { valid_from, count: 0, last_failure: None }
    }

    /// Continues from an entry that was last written at `valid_from` and has had `count` renewals.
    ///
    /// This overwrites the time given to `new`. That time is after the store's response, so it
    /// would let the holder trust its lease for too long.
    pub(super) fn adopt_entry(&mut self, valid_from: ClockReading, count: u64) {
        self.valid_from = valid_from;
        self.count = count;
    }

    /// Called when the store acknowledges a renewal that was sent at `sent`. Restarts the validity
    /// from that time, and clears any earlier failure so that it isn't blamed for a later expiry.
    pub(super) fn on_acknowledged(&mut self, sent: ClockReading) {
        self.valid_from = sent;
        self.count += 1;
        self.last_failure = None;
    }

    /// Records why a renewal failed, to explain the loss if no later renewal succeeds in time.
    ///
    /// The error's kind affects only the reported reason. A denial means that the user has to fix
    /// credentials or permissions. Anything else, such as a timeout or a server error, is reported
    /// as an unreachable store.
    pub(super) fn on_failed(&mut self, error: &Error) {
        let cause = with_causes(error);
        let failure = match error.kind() {
            ErrorKind::PermissionDenied | ErrorKind::MissingCredentials => Failure::Denied(cause),
            _ => Failure::Unreachable(cause),
        };
        self.last_failure = Some(Box::new(failure));
    }

    /// Sets the start of validity of a quorum's lease, as computed from its members.
    ///
    /// The start moves backward when a recently renewed member is lost. We must adopt it then too,
    /// or the lease could outlast its majority.
    ///
    /// A quorum's lease sends no writes of its own, so each move forward counts as a renewal. This
    /// count is only informational, for watchers.
    pub(super) fn on_members_moved(&mut self, valid_from: ClockReading, now: ClockReading) {
        if now.since(valid_from) < self.age(now) {
            self.count += 1;
        }
        self.valid_from = valid_from;
    }

    /// Returns the time from which the lease's own validity is measured. Under a ticket, regular
    /// renewals go to the ticket and don't move this time.
    pub(super) fn valid_from(&self) -> ClockReading {
        self.valid_from
    }

    /// Returns the time since the last acknowledged write was sent, according to whichever clock
    /// has advanced further.
    pub(super) fn age(&self, now: ClockReading) -> Duration {
        now.since(self.valid_from)
    }

    /// Returns the number of acknowledged renewals, including those that the entry had before we
    /// adopted it. Watchers see this count, and a ticket can be renewed late only if it isn't zero.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Returns the last renewal's error, or `None` if it succeeded or there hasn't been a renewal.
    pub(super) fn last_error(&self) -> Option<&str> {
        match self.last_failure.as_deref()? {
            Failure::Denied(cause) | Failure::Unreachable(cause) => Some(cause),
        }
    }

    /// Returns the reason to report if the lease runs out now.
    ///
    /// If the last renewal failed, its error is the reason. Otherwise no renewal was sent or
    /// answered in time (for example, the process was frozen), and all we know is that the lease
    /// expired.
    pub(super) fn reason_for_expiry(&self) -> LossReason {
        match self.last_failure.as_deref() {
            None => LossReason::Expired,
            Some(Failure::Denied(cause)) => LossReason::Denied { cause: Some(cause.clone()) },
            Some(Failure::Unreachable(cause)) => {
                LossReason::Unreachable { cause: Some(cause.clone()) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::state::testing::at;

    #[test]
    fn failure_explains_an_expiry_until_a_renewal_succeeds() {
        let mut renewals = Renewals::new(at(100));

        renewals.on_failed(&Error::new(ErrorKind::PermissionDenied, "403"));
        assert_eq!(renewals.reason_for_expiry(), LossReason::Denied { cause: Some("403".into()) });
        assert_eq!(renewals.last_error(), Some("403"));

        renewals.on_acknowledged(at(110));
        assert_eq!(renewals.reason_for_expiry(), LossReason::Expired);
        assert_eq!(renewals.last_error(), None);
    }

    #[test]
    fn only_a_move_forward_counts_as_a_renewal_of_a_quorum() {
        let mut renewals = Renewals::new(at(100));

        renewals.on_members_moved(at(95), at(110));
        assert_eq!(renewals.count(), 0);

        renewals.on_members_moved(at(108), at(110));
        assert_eq!(renewals.count(), 1);
    }
}
