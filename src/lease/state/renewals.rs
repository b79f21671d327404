//! What a holder knows about the writes that keep its lease alive.
//!
//! A lease is valid from the time at which its last acknowledged write was *sent*. The store may
//! have applied that write at any moment afterwards, and from then on contenders may have been
//! timing it. If we measured from the response instead, a slow response would let the holder
//! outlast a takeover.

use std::time::Duration;

use proto::lease::LossReason;
use proto::types::error::{Error, ErrorKind, with_causes};

use crate::runtime::clock::ClockReading;

/// The outcome of a lease's renewals so far.
#[derive(Debug)]
pub(super) struct Renewals {
    /// A timestamp from before we sent the write that established or last renewed the lease.
    valid_from: ClockReading,
    count: u64,
    /// Why the last renewal failed, if it did. It is boxed because few leases ever have one, and a
    /// process may hold thousands.
    last_failure: Option<Box<Failure>>,
}

/// A failed renewal, with the text of its error.
#[derive(Debug)]
enum Failure {
    Denied(String),
    Unreachable(String),
}

impl Renewals {
    /// A lease that is valid from `valid_from` and was never renewed.
    pub(super) fn new(valid_from: ClockReading) -> Self {
        Self { valid_from, count: 0, last_failure: None }
    }

    /// Continues from an entry that was last written at `valid_from`, after `count` renewals. This
    /// replaces the time at which the state was made, which is after the store's response, and
    /// would let the holder trust its lease for too long.
    pub(super) fn adopt_entry(&mut self, valid_from: ClockReading, count: u64) {
        self.valid_from = valid_from;
        self.count = count;
    }

    /// Records that the store has acknowledged a renewal that was sent at `sent`. The validity
    /// starts again from there, and an earlier failure is forgotten, so that it is not blamed for a
    /// later expiry.
    pub(super) fn on_acknowledged(&mut self, sent: ClockReading) {
        self.valid_from = sent;
        self.count += 1;
        self.last_failure = None;
    }

    /// Remembers why a renewal failed, to explain the loss if no later one succeeds in time.
    ///
    /// The kind of error only chooses the reason that the holder is told. A denial points to
    /// credentials or permissions, which the user has to repair. Everything else, such as a timeout
    /// or an error of the server, counts as an unreachable store.
    pub(super) fn on_failed(&mut self, error: &Error) {
        let cause = with_causes(error);
        let failure = match error.kind() {
            ErrorKind::PermissionDenied | ErrorKind::MissingCredentials => Failure::Denied(cause),
            _ => Failure::Unreachable(cause),
        };
        self.last_failure = Some(Box::new(failure));
    }

    /// Adopts the start of validity that the members of a quorum give its lease.
    ///
    /// Such a lease sends no writes of its own, so a move forward counts as a renewal. The start
    /// moves backward when a recently renewed member is lost, which is no renewal. The count only
    /// informs watchers. We adopt the start in both cases, or the quorum's lease could outlast its
    /// majority.
    pub(super) fn on_members_moved(&mut self, valid_from: ClockReading, now: ClockReading) {
        if now.since(valid_from) < self.age(now) {
            self.count += 1;
        }
        self.valid_from = valid_from;
    }

    /// The time from which the lease's own validity is measured. Under a ticket, regular renewals
    /// do not move it, because they are the ticket's.
    pub(super) fn valid_from(&self) -> ClockReading {
        self.valid_from
    }

    /// The time since the last acknowledged write was sent, by whichever of the two clocks has
    /// moved further.
    pub(super) fn age(&self, now: ClockReading) -> Duration {
        now.since(self.valid_from)
    }

    /// The number of acknowledged renewals, including those that the entry had before we adopted
    /// it. It only informs watchers.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// The error of the last renewal. `None` if that renewal succeeded, or there was none.
    pub(super) fn last_error(&self) -> Option<&str> {
        match self.last_failure.as_deref()? {
            Failure::Denied(cause) | Failure::Unreachable(cause) => Some(cause),
        }
    }

    /// The reason to report if the lease runs out now. If the last renewal failed, its error
    /// explains the loss. Otherwise none was sent or answered in time, as when the process was
    /// frozen, and all we know is that the lease has expired.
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
