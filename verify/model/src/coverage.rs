//! Events that the model has seen.

use std::sync::atomic::{AtomicU64, Ordering};

/// An interesting event. A property that always holds proves nothing if such events never happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Acquired,
    Released,
    Renewed,
    TakeoverTried,
    TakenOver,
    Lost,
    RenewedTooLate,
    Continued,
    Witnessed,
    AcquiredTooLate,
    FoundLanded,
    FoundRefused,
    StayedUnknown,
    LateWriteLanded,
    LateWriteRefused,
    LateWriteRecognised,
    AcquisitionUndone,
    AbandonedWriteRefused,
    Broken,
    Deleted,
    Crashed,
    Recorded,
    ResultFoundLanded,
    ResultRemembered,
    ResultRefused,
    ResultRedone,
    ResultPast,
    LearnedDone,
    Retried,
    HandedOver,
    AdmittedByDowngrade,
    AdmittedByWaiter,
    HandedToDeadWaiter,
    SessionEnded,
    EndRefused,
    LateRenewalRefused,
    TakenFromEndedSession,
    DeadWaiterSkipped,
    WaiterGaveUp,
    AdmittedTooLate,
    ReadTogether,
    PermitsTogether,
    HandedOn,
    HandedOnByRenewal,
    HandedOnWhileRenewing,
    AcquiredAfterHandoff,
    TakenFromProcess,
}

impl Event {
    /// All events, with a description.
    pub(crate) const ALL: [(Self, &'static str); 47] = [
        (Self::Acquired, "acquired"),
        (Self::Released, "released"),
        (Self::Renewed, "renewed"),
        (Self::TakeoverTried, "takeover tried"),
        (Self::TakenOver, "taken over"),
        (Self::Lost, "lost"),
        (Self::RenewedTooLate, "renewed too late"),
        (Self::Continued, "continued after a late renewal"),
        (Self::Witnessed, "freed by a watchdog"),
        (Self::AcquiredTooLate, "acquired too late, released"),
        (Self::FoundLanded, "unclear write had landed"),
        (Self::FoundRefused, "unclear write was refused"),
        (Self::StayedUnknown, "unclear write stayed unknown"),
        (Self::LateWriteLanded, "late write landed"),
        (Self::LateWriteRefused, "late write refused"),
        (Self::LateWriteRecognised, "late write recognised"),
        (Self::AcquisitionUndone, "abandoned acquisition undone"),
        (Self::AbandonedWriteRefused, "late write of an abandoned acquisition refused"),
        (Self::Broken, "broken by an operator"),
        (Self::Deleted, "record deleted"),
        (Self::Crashed, "crashed"),
        (Self::Recorded, "result recorded"),
        (Self::ResultFoundLanded, "unacknowledged result found on record"),
        (Self::ResultRemembered, "unacknowledged result found in the history"),
        (Self::ResultRefused, "result refused, the run was taken over"),
        (Self::ResultRedone, "result sent again after an own renewal"),
        (Self::ResultPast, "result expired, work run again"),
        (Self::LearnedDone, "learned that the work is done"),
        (Self::Retried, "failed run retried by another"),
        (Self::HandedOver, "handed over by a release"),
        (Self::AdmittedByDowngrade, "reader admitted by a downgrade"),
        (Self::AdmittedByWaiter, "admitted by another waiter"),
        (Self::HandedToDeadWaiter, "handed over to a dead waiter"),
        (Self::SessionEnded, "expired session ended"),
        (Self::EndRefused, "end of a renewed session refused"),
        (Self::LateRenewalRefused, "renewal of an ended session refused"),
        (Self::TakenFromEndedSession, "taken over from an ended session"),
        (Self::DeadWaiterSkipped, "dead waiter skipped"),
        (Self::WaiterGaveUp, "waiter left the queue"),
        (Self::AdmittedTooLate, "admitted after the session was lost"),
        (Self::ReadTogether, "two readers at once"),
        (Self::PermitsTogether, "two holders of permits at once"),
        (Self::HandedOn, "handed on inside a process"),
        (Self::HandedOnByRenewal, "handed on with tokens of a renewal"),
        (Self::HandedOnWhileRenewing, "handed on during a renewal"),
        (Self::AcquiredAfterHandoff, "acquired after hand-offs of another"),
        (Self::TakenFromProcess, "taken from another process of the machine"),
    ];
}

/// Event counters.
#[derive(Debug)]
pub(crate) struct Coverage([AtomicU64; Event::ALL.len()]);

impl Default for Coverage {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

impl Coverage {
    pub(crate) fn note(&self, event: Event) {
        self.0[event as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// How often the event happened.
    pub(crate) fn count(&self, event: Event) -> u64 {
        self.0[event as usize].load(Ordering::Relaxed)
    }
}
