//! Tracks a release from the end of the guard until the entry has left the record, or the lease has
//! been handed off to the next guard in this process.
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
//! `Writing` is irreversible. Once a write that removes the entry has been sent, the store may
//! apply it at any time, so the lease must never be handed to another guard.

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
    /// The operation to answer. `None` once `take_op` has passed that duty on, as in a hand-off.
    op: Option<OpId>,
    kind: ReleaseKind,
    stage: Stage,
    /// No write starts after this. It is set only once: for an entry under a ticket, it would
    /// otherwise move with every renewal of the ticket, and the caller could wait forever.
    deadline: Option<BootTime>,
}

#[derive(Clone, Debug)]
enum Stage {
    /// We haven't yet chosen between a hand-off and a release at the store.
    Vacated,
    /// A renewal has to reserve fencing tokens before the lease can be handed off.
    ReservingTokens { tokens: u64 },
    /// The release is being written, and is retried until its deadline.
    Writing {
        /// Whether any attempt has ended in something other than a definite failure.
        may_be_applied: bool,
    },
}

impl Release {
    /// Starts a release in the `Vacated` stage. Its outcome is reported to `op`.
    pub(super) fn new(op: OpId, kind: ReleaseKind) -> Self {
        Self { op: Some(op), kind, stage: Stage::Vacated, deadline: None }
    }

    pub(super) fn kind(&self) -> &ReleaseKind {
        &self.kind
    }

    /// When we give up on the release. `None` until the machine first checks for a timeout.
    pub(super) fn deadline(&self) -> Option<BootTime> {
        self.deadline
    }

    /// Whether we still have to choose between a hand-off and a release at the store.
    pub(super) fn is_vacated(&self) -> bool {
        matches!(self.stage, Stage::Vacated)
    }

    /// Whether the store may have applied one of our attempts to remove the entry.
    pub(super) fn may_be_applied(&self) -> bool {
        matches!(self.stage, Stage::Writing { may_be_applied: true })
    }

    /// Returns the mutation that this release needs in the next write. `None` while `Vacated`,
    /// since a hand-off needs no write at all.
    pub(super) fn mutation(&self) -> Option<Mutation> {
        match self.stage {
            Stage::Vacated => None,
            Stage::ReservingTokens { tokens } => Some(Mutation::ReserveTokens(tokens)),
            Stage::Writing { .. } => Some(Mutation::Release),
        }
    }

    /// Sets the deadline. The lease calls this repeatedly, but passes the stored value back after
    /// the first call, so the deadline never moves.
    pub(super) fn set_deadline(&mut self, deadline: BootTime) {
        self.deadline = Some(deadline);
    }

    /// Takes the operation to answer, unless it has already been taken. The caller must reply to
    /// it, because `finish` no longer will.
    ///
    /// A hand-off uses this to reply early. A lease with a ticket uses it to delay the reply until
    /// that ticket is closed, unless other tasks still need the ticket.
    pub(super) fn take_op(&mut self) -> Option<OpId> {
        self.op.take()
    }

    /// Postpones the hand-off until a renewal has reserved `tokens` more fencing tokens.
    pub(super) fn reserve_tokens(&mut self, tokens: u64) {
        debug_assert!(self.is_vacated(), "only a lease that may be handed off needs tokens");
        self.stage = Stage::ReservingTokens { tokens };
    }

    /// Returns to `Vacated` after the reservation was applied. If a break has moved the release to
    /// `Writing` in the meantime, it stays there.
    pub(super) fn on_tokens_reserved(&mut self) {
        if let Stage::ReservingTokens { .. } = self.stage {
            self.stage = Stage::Vacated;
        }
    }

    /// Commits to removing the entry from the record. Does nothing if already `Writing`, so as not
    /// to forget that an attempt may have been applied.
    pub(super) fn write_to_store(&mut self) {
        if !matches!(self.stage, Stage::Writing { .. }) {
            self.stage = Stage::Writing { may_be_applied: false };
        }
    }

    /// Called when a release write ends without a definite failure. Such writes are only sent in
    /// the `Writing` stage.
    pub(super) fn on_maybe_applied(&mut self) {
        if let Stage::Writing { may_be_applied } = &mut self.stage {
            *may_be_applied = true;
        }
    }

    /// Replies with `outcome`, unless `take_op` has taken the operation.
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
