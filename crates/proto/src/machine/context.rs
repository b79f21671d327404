//! What the machine may know about the world outside its record.
//!
//! The machine reads no clock and draws no random numbers itself. Every call into it gets a
//! [`Context`] with the time and with an [`Environment`], which the driver implements for real and
//! the model checker by small stand-ins. That is why the same code can run in both.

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

/// Passed to every call into the machine. It supplies the current time and the environment, and it
/// collects the earliest time at which the driver has to call again.
#[allow(missing_debug_implementations, reason = "it only borrows the environment")]
pub struct Context<'a> {
    /// The time of this call. It does not advance during the call.
    pub now: ClockReading,
    pub(super) env: &'a mut dyn Environment,
    timeout: Option<BootTime>,
}

impl<'a> Context<'a> {
    /// The context for one call at the time `now`.
    pub fn new(now: ClockReading, env: &'a mut dyn Environment) -> Self {
        Self { now, env, timeout: None }
    }

    /// When to call `poll_action` again, unless another input arrives before. Ask after
    /// `poll_action` has returned `None`. A time that is not in the future means "at once".
    pub fn poll_timeout(&self) -> Option<BootTime> {
        self.timeout
    }

    /// Returns whether `deadline` has come. If it has not, the driver is asked to call again then.
    ///
    /// Like polling a future, the question and the wake-up are one step. A decision that depends on
    /// time therefore cannot forget to set its timer.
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

    /// Forgets the wake-ups that were asked for so far. Each `poll_action` begins with this and
    /// asks again for those that still matter, or a time that has passed would wake the driver for
    /// nothing.
    pub(super) fn clear_timeout(&mut self) {
        self.timeout = None;
    }

    /// The time that lies `delay` in the future.
    pub(super) fn after(&self, delay: Duration) -> BootTime {
        self.now.boot.plus(delay)
    }

    /// Whether this process may trust the ticket now. An overdue ticket does not count. Nor does
    /// one that has ended, or one of another process.
    pub(super) fn is_ticket_held(&self, ticket: HolderId) -> bool {
        self.env.ticket_end(ticket).is_some_and(|end| self.now.boot < end)
    }
}

/// What the machine asks of the process in which it runs. No method waits or sends a request.
pub trait Environment {
    /// The source of ids, nonces and jitter.
    fn rng(&self) -> &dyn Randomness;

    /// What the process has learned about the store.
    fn store(&self) -> StoreProfile;

    /// Why this guard has lost its lease, if it has.
    ///
    /// The guard watches its own deadline, because it has to notice an expiry even while the
    /// machine does not run. The machine asks, so that the two can never disagree.
    fn loss(&self, guard: OpId) -> Option<LossReason>;

    /// Until when this process may trust one of its own tickets.
    ///
    /// The time is in the past for an overdue ticket, which a late renewal may still continue. The
    /// answer is `None` once the ticket has ended for good, and for a ticket of another process.
    fn ticket_end(&self, ticket: HolderId) -> Option<BootTime>;

    /// When the last acknowledged write of one of our own tickets was sent. Nobody can end the
    /// ticket sooner than a TTL after that. `None` as for [`ticket_end`](Self::ticket_end).
    fn ticket_valid_from(&self, ticket: HolderId) -> Option<ClockReading>;

    /// Decides the update `op`: returns the record to write over `snapshot`, or `None` to leave the
    /// record as it is. It is called again after each conflict.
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
    /// By how much its `Last-Modified` times may be off.
    pub margin: Duration,
    /// Whether it has passed the check that its conditional writes are atomic.
    pub is_verified: bool,
}
