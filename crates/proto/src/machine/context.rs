//! The machine's view of the world outside its record.
//!
//! The machine never reads a clock or generates random numbers itself. Instead, every call gets a
//! [`Context`] with the current time and an [`Environment`]. The driver provides the real
//! environment and the model checker provides small stand-ins, so both can run the same code.

use std::time::Duration;

use crate::lease::LossReason;
use crate::machine::op::OpId;
use crate::machine::snapshot::Snapshot;
use crate::record::Record;
use crate::types::error::Result;
use crate::types::holder::HolderId;
use crate::types::rng::Randomness;
use crate::types::time::{BootTime, ClockReading};

/// A time that never comes.
pub const NEVER: BootTime = BootTime::new(Duration::MAX);

/// Passed to every call into the machine. Supplies the current time and the environment, and
/// collects the earliest time at which the driver must call again.
#[allow(missing_debug_implementations, reason = "it only borrows the environment")]
pub struct Context<'a> {
    /// The time of this call. It does not advance during the call.
    pub now: ClockReading,
    pub(super) env: &'a mut dyn Environment,
    timeout: Option<BootTime>,
}

impl<'a> Context<'a> {
    /// Creates the context for one call at time `now`.
    pub fn new(now: ClockReading, env: &'a mut dyn Environment) -> Self {
        Self { now, env, timeout: None }
    }

    /// Returns when to call `poll_action` again, if no other input arrives first.
    ///
    /// Call this after `poll_action` has returned `None`. A time that isn't in the future means
    /// "immediately".
    pub fn poll_timeout(&self) -> Option<BootTime> {
        self.timeout
    }

    /// Returns whether `deadline` has been reached. If not, asks the driver to call again at
    /// `deadline`.
    ///
    /// As with polling a future, checking and registering the wake-up are one step, so a decision
    /// that depends on time can't forget to set its timer.
    pub(super) fn poll_deadline(&mut self, deadline: BootTime) -> bool {
        let has_come = self.now.boot >= deadline;
        if !has_come {
            self.wake_at(deadline);
        }
        has_come
    }

    /// Asks the driver to call again at `time` or earlier.
    pub(super) fn wake_at(&mut self, time: BootTime) {
        self.timeout = Some(self.timeout.map_or(time, |timeout| timeout.min(time)));
    }

    /// Clears the wake-ups requested so far.
    ///
    /// `poll_action` calls this first, and then requests the wake-ups that still matter. Otherwise
    /// a time that has already passed would wake the driver needlessly.
    pub(super) fn clear_timeout(&mut self) {
        self.timeout = None;
    }

    /// Returns the time `delay` from now.
    pub(super) fn after(&self, delay: Duration) -> BootTime {
        self.now.boot.plus(delay)
    }

    /// Whether this process may trust `ticket` right now. Returns `false` if the ticket is overdue,
    /// has ended, or belongs to another process.
    pub(super) fn is_ticket_held(&self, ticket: HolderId) -> bool {
        self.env.ticket_end(ticket).is_some_and(|end| self.now.boot < end)
    }
}

/// The services that the machine needs from its process. No method waits or sends a request.
pub trait Environment {
    /// Returns the source of randomness for ids, nonces and jitter.
    fn rng(&self) -> &dyn Randomness;

    /// Returns what the process has learned about the store.
    fn store(&self) -> StoreProfile;

    /// Returns why `guard` lost its lease, if it has.
    ///
    /// The guard tracks its own deadline, because it must notice an expiry even while the machine
    /// isn't running. The machine asks the guard, so that the two can never disagree.
    fn loss(&self, guard: OpId) -> Option<LossReason>;

    /// Returns the time until which this process may trust one of its own tickets.
    ///
    /// The time is in the past for an overdue ticket, which a late renewal may still continue.
    /// Returns `None` if the ticket has ended for good, or belongs to another process.
    fn ticket_end(&self, ticket: HolderId) -> Option<BootTime>;

    /// Returns when the last acknowledged write of one of our own tickets was sent. No other
    /// process can end the ticket until a TTL after that.
    ///
    /// Returns `None` in the same cases as [`ticket_end`](Self::ticket_end).
    fn ticket_valid_from(&self, ticket: HolderId) -> Option<ClockReading>;

    /// Runs update `op` on `snapshot`. Returns the record to write, or `None` to leave the record
    /// unchanged. Called again after each conflict.
    fn apply_update(
        &mut self,
        op: OpId,
        snapshot: &Snapshot,
        now: ClockReading,
    ) -> Result<Option<Record>>;
}

/// What a process has learned about its store.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreProfile {
    /// How long a read usually takes.
    pub round_trip: Duration,
    /// How long a write usually takes.
    pub write_time: Duration,
    /// The maximum error of the store's `Last-Modified` times.
    pub margin: Duration,
    /// Whether the store passed the store check, which tests that conditional writes are atomic.
    pub is_verified: bool,
}
