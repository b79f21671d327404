//! The end of a guard, from the moment it lets go until its entry has left the record or has passed
//! to the next guard.
//!
//! ```text
//!  guard ends ─► Vacated ──── handed off ────► (the lease has a new guard)
//!                │  │  ▲
//!                │  ▼  │ applied
//!                │ ReservingTokens
//!  nobody waits, │  │ failed
//!  or a break    ▼  ▼
//!               Writing ── applied, refused for good, or too late ──► (gone)
//! ```
//!
//! There is no way back from `Writing`. Once a write that removes the entry has been sent, the
//! store may apply it at any time, so the lease must never be handed to another guard.

use crate::lease::{ReleaseKind, ReleaseOutcome};
use crate::machine::batch::Mutation;
use crate::machine::io::Reply;
use crate::machine::op::OpId;
use crate::machine::outbox::Outbox;
use crate::types::error::Result;
use crate::types::time::BootTime;

/// A release in progress.
#[derive(Clone, Debug)]
pub(super) struct Release {
    /// The operation to answer. `None` once it has been answered, which a hand-off does early.
    op: Option<OpId>,
    kind: ReleaseKind,
    stage: Stage,
    /// No write begins later. It is fixed once, because under a ticket it would otherwise move
    /// with every renewal of the ticket, and the caller could wait for ever.
    deadline: Option<BootTime>,
}

#[derive(Clone, Debug)]
enum Stage {
    /// We have not yet chosen between a hand-off and a release at the store.
    Vacated,
    /// A renewal has to reserve fencing tokens before the lease can be handed off.
    ReservingTokens { tokens: u64 },
    /// The release is being written, and is retried until its deadline.
    Writing {
        /// Whether an attempt has ended in any other way than a definite failure.
        may_be_applied: bool,
    },
}

impl Release {
    /// A release that has yet to choose between a hand-off and a write. `op` gets its outcome.
    pub(super) fn new(op: OpId, kind: ReleaseKind) -> Self {
        Self { op: Some(op), kind, stage: Stage::Vacated, deadline: None }
    }

    pub(super) fn kind(&self) -> &ReleaseKind {
        &self.kind
    }

    /// When we give the release up. `None` until the machine has first checked it for that.
    pub(super) fn deadline(&self) -> Option<BootTime> {
        self.deadline
    }

    /// Whether we have yet to choose between a hand-off and a release at the store.
    pub(super) fn is_vacated(&self) -> bool {
        matches!(self.stage, Stage::Vacated)
    }

    /// Whether the store may have applied one of our attempts to remove the entry.
    pub(super) fn may_be_applied(&self) -> bool {
        matches!(self.stage, Stage::Writing { may_be_applied: true })
    }

    /// What the next write has to do for this release. `None` while we are choosing, since a
    /// hand-off needs no write at all.
    pub(super) fn mutation(&self) -> Option<Mutation> {
        match self.stage {
            Stage::Vacated => None,
            Stage::ReservingTokens { tokens } => Some(Mutation::ReserveTokens(tokens)),
            Stage::Writing { .. } => Some(Mutation::Release),
        }
    }

    /// Fixes when we give the release up. The lease calls this again and again, but after the first
    /// time it passes the value that is stored here, so the deadline never moves.
    pub(super) fn set_deadline(&mut self, deadline: BootTime) {
        self.deadline = Some(deadline);
    }

    /// Takes over the duty to answer the release, unless that has been done. The new owner of the
    /// id has to reply, because `finish` then stays silent. A hand-off uses this to let the old
    /// guard's caller go on early, or to leave the answer to the driver.
    pub(super) fn take_op(&mut self) -> Option<OpId> {
        self.op.take()
    }

    /// Puts off the hand-off until a renewal has reserved `tokens` more fencing tokens.
    pub(super) fn reserve_tokens(&mut self, tokens: u64) {
        debug_assert!(self.is_vacated(), "only a lease that may be handed off needs tokens");
        self.stage = Stage::ReservingTokens { tokens };
    }

    /// The reservation has been applied, so the choice is made again. If a break has arrived in the
    /// meantime, the release stays on its way to the store.
    pub(super) fn on_tokens_reserved(&mut self) {
        if let Stage::ReservingTokens { .. } = self.stage {
            self.stage = Stage::Vacated;
        }
    }

    /// Decides that the entry leaves the record. A release that is being written already keeps its
    /// state, or we would forget that an attempt may have been applied.
    pub(super) fn write_to_store(&mut self) {
        if !matches!(self.stage, Stage::Writing { .. }) {
            self.stage = Stage::Writing { may_be_applied: false };
        }
    }

    /// A write of the release has ended without a definite failure. It can only have been sent in
    /// the stage `Writing`.
    pub(super) fn on_maybe_applied(&mut self) {
        if let Stage::Writing { may_be_applied } = &mut self.stage {
            *may_be_applied = true;
        }
    }

    /// Answers the release, unless that has been done.
    pub(super) fn finish(self, outcome: Result<ReleaseOutcome>, outbox: &mut Outbox) {
        if let Some(op) = self.op {
            outbox.reply(op, outcome.map(Reply::Released));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn release() -> Release {
        Release::new(OpId::FIRST, ReleaseKind::Release)
    }

    #[test]
    fn failed_reservation_ends_the_hand_off() {
        let mut release = release();
        release.reserve_tokens(64);

        release.write_to_store();

        assert_eq!(release.mutation(), Some(Mutation::Release));
    }

    #[test]
    fn reservation_does_not_undo_a_break_that_came_meanwhile() {
        let mut release = release();
        release.reserve_tokens(64);

        release.write_to_store();
        release.on_tokens_reserved();

        assert_eq!(release.mutation(), Some(Mutation::Release));
    }
}
