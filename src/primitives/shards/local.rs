//! The shards that one worker has handed to its user.
//!
//! ```text
//! assigned to us ──► held ── guard ends ──► finished ── a write gives it up ──► gone
//!                     └───── no longer assigned to us: the guard is lost ─────► gone
//! ```
//!
//! A held shard may be *revoked*, which only asks the user to end its guard. The shard stays ours
//! in the record until that has happened, so no two workers ever work on it together.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::{mpsc, watch};

use crate::lease::guard::{LockGuard, ReleaseKind, ReleaseOutcome};
use crate::lease::state::{LeaseState, LossReason};
use crate::primitives::shards::commands::{GuardId, ReleaseReply};
use crate::primitives::shards::handles::{Shard, Undelivered};
use crate::protocol::shards::ShardHold;
use crate::types::holder::HolderId;
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// The worker's side of its shards. Shards are keyed by their numbers.
pub(super) struct LocalShards {
    held: BTreeMap<u32, HeldShard>,
    /// With the callers that wait until the record shows the release.
    finished: BTreeMap<u32, ReleaseReply>,
    /// How the work on the finished shards has ended, as far as any was begun.
    finished_holds: Vec<ShardHold>,
    /// Delivers new shards to the user. `None` once there will be no more.
    deliveries: Option<mpsc::UnboundedSender<Undelivered>>,
    /// Tells the user that a shard is new or revoked.
    changes: watch::Sender<()>,
}

struct HeldShard {
    state: Arc<LeaseState>,
    since: WallTime,
    revoked: watch::Sender<bool>,
}

impl LocalShards {
    pub(super) fn new(
        deliveries: mpsc::UnboundedSender<Undelivered>,
        changes: watch::Sender<()>,
    ) -> Self {
        Self {
            held: BTreeMap::new(),
            finished: BTreeMap::new(),
            finished_holds: Vec::new(),
            deliveries: Some(deliveries),
            changes,
        }
    }

    /// Whether the user may still be working on some shard.
    pub(super) fn holds_any(&self) -> bool {
        !self.held.is_empty()
    }

    /// The numbers of the shards that the user may still be working on.
    pub(super) fn held_numbers(&self) -> impl Iterator<Item = u32> {
        self.held.keys().copied()
    }

    pub(super) fn holds(&self, shard: u32) -> bool {
        self.held.contains_key(&shard)
    }

    /// Whether `guard` is the current guard of its shard, and not one that has lost it.
    pub(super) fn is_current(&self, guard: GuardId) -> bool {
        self.held.get(&guard.shard).is_some_and(|held| held.state.id == guard.id)
    }

    pub(super) fn has_finished(&self) -> bool {
        !self.finished.is_empty()
    }

    /// The shards that the next write should give up.
    pub(super) fn finished(&self) -> BTreeSet<u32> {
        self.finished.keys().copied().collect()
    }

    pub(super) fn finished_holds(&self) -> Vec<ShardHold> {
        self.finished_holds.clone()
    }

    /// Hands a newly assigned shard to the user.
    pub(super) fn deliver(&mut self, number: u32, guard: LockGuard, now: WallTime) {
        debug_assert!(!self.holds(number), "a shard has one guard at a time");
        let (revoked, receiver) = watch::channel(false);
        self.held
            .insert(number, HeldShard { state: Arc::clone(&guard.state), since: now, revoked });

        // If nobody receives the shard, it is dropped, which gives it up again.
        let shard = Undelivered::new(Shard::new(guard, number, receiver));
        if let Some(deliveries) = &self.deliveries {
            let _ = deliveries.send(shard);
        }
        self.changes.send_replace(());
    }

    /// Asks the user to finish a shard that another member should get. Only the first request
    /// counts as a change, or each read of the record would wake the user again.
    pub(super) fn revoke(&mut self, number: u32) {
        let Some(shard) = self.held.get(&number) else { return };
        let was_revoked = shard.revoked.send_replace(true);
        if !was_revoked {
            self.changes.send_replace(());
        }
    }

    /// Delivers no more shards, and asks the user to finish all that are held.
    pub(super) fn revoke_all(&mut self) {
        self.deliveries = None;
        for shard in self.held.values() {
            shard.revoked.send_replace(true);
        }
    }

    /// Ends the guards of the held shards that are not among those `assigned` to us. That only
    /// happens if the record was changed against the rules of the group, for example by an
    /// operator. Another member may then be working on these shards already.
    pub(super) fn lose_unassigned(&mut self, assigned: &BTreeMap<u32, FencingToken>) {
        let held = self.held.keys().copied();
        let unassigned: Vec<u32> = held.filter(|number| !assigned.contains_key(number)).collect();
        for number in unassigned {
            if let Some(shard) = self.held.remove(&number) {
                shard.state.end(LossReason::TakenOver { by: None });
                shard.revoked.send_replace(true);
                self.changes.send_replace(());
            }
        }
    }

    /// Ends the guards of all held shards, although the user has not finished them.
    pub(super) fn end_guards(&self) {
        for shard in self.held.values() {
            let _ = shard.state.begin_release();
        }
    }

    /// Notes that a guard has ended, so that the next write gives its shard up.
    pub(super) fn on_guard_ended(
        &mut self,
        guard: GuardId,
        kind: ReleaseKind,
        reply: ReleaseReply,
    ) {
        // A guard that had lost its shard must not give it up: a newer guard may have it by now.
        if self.is_current(guard)
            && let Some(held) = self.held.remove(&guard.shard)
        {
            // A task that shares the guard may be working until the shard is revoked.
            held.revoked.send_replace(true);
            self.finished.insert(guard.shard, reply);
            let explanation = match kind {
                ReleaseKind::Abandon => return,
                ReleaseKind::Explained(explanation) => Some(*explanation),
                ReleaseKind::Release => None,
            };
            self.finished_holds.push(ShardHold {
                id: guard.id,
                shard: guard.shard,
                token: held.state.token,
                from: held.since,
                explanation,
            });
        } else if let Some(reply) = reply {
            let reason = LossReason::TakenOver { by: None };
            let _ = reply.send(Err(reason.into()));
        }
    }

    /// Forgets a guard of a broken worker. Its shard needs no write of its own, because the
    /// worker's departure frees all of them.
    pub(super) fn forget_guard(&mut self, id: HolderId) {
        self.held.retain(|_, shard| shard.state.id != id);
    }

    /// Reports `outcome` to all callers that wait for finished shards, and forgets those shards.
    pub(super) fn complete_releases(&mut self, outcome: ReleaseOutcome) {
        self.finished_holds.clear();
        for reply in std::mem::take(&mut self.finished).into_values().flatten() {
            let _ = reply.send(Ok(outcome.clone()));
        }
    }

    /// Closes all channels to the user, which completes `next`, `changed` and `revoked`. The task
    /// may go on to wait for the guards, and a user who waited for one of these would never drop
    /// them.
    pub(super) fn disconnect(&mut self) {
        self.deliveries = None;

        // Replacing a sender drops it. The new ones have no receivers.
        self.changes = watch::Sender::default();
        for shard in self.held.values_mut() {
            shard.revoked = watch::Sender::default();
        }
    }
}
