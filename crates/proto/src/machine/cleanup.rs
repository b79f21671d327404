//! Removes entries that this process wrote to the record but no longer uses.
//!
//! A caller can stop waiting at any time, for example by dropping its future. By then its entry may
//! be in the record, or in a write that timed out but may still be applied. Left alone, the unused
//! entry would block the lock for a whole TTL (hazard H2). An entry under a ticket, which lasts as
//! long as that ticket is renewed, would block the lock for the life of the process (hazard H26).
//!
//! Each such id therefore gets a [`Cleanup`], which outlives the caller. A cleanup is done once the
//! store shows that the id is absent from the record and can't arrive later, or once the entry's
//! lease or ticket has ended anyway.

use std::sync::Arc;
use std::time::Duration;

use crate::lease::LeaseConfig;
use crate::machine::batch::{Mutation, WriteBatch};
use crate::machine::context::Context;
use crate::machine::in_flight::{InFlight, PendingWrite};
use crate::machine::io::AcquireRequest;
use crate::machine::retry::RetryState;
use crate::machine::snapshot::Snapshot;
use crate::protocol::expiry::takeover_delay;
use crate::protocol::lock::remove;
use crate::record::{EndReason, Explanation, HolderEntry, Kind, Record};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, WallTime};

/// The pending cleanups for one record.
#[derive(Clone, Debug, Default)]
pub(super) struct Cleanups {
    cleanups: Vec<Cleanup>,
}

/// One id that must be removed from the record.
#[derive(Clone, Debug)]
pub(super) struct Cleanup {
    id: HolderId,
    config: Arc<LeaseConfig>,
    /// The ticket that keeps the entry alive. Without one, the entry expires by itself.
    under_ticket: Option<HolderId>,
    /// When the id was given up.
    since: BootTime,
    origin: Origin,
    /// What to record in the history if the work under the lease didn't end well.
    explanation: Option<Box<Explanation>>,
}

/// What left the id behind.
#[derive(Clone, Copy, Debug)]
enum Origin {
    /// An acquisition that ended without a guard.
    Acquisition {
        /// The kind and limit of the record that the acquisition's write may still create.
        kind: Kind,
        limit: u32,
        side_effects: SideEffects,
    },
    /// A lease that was lost, or couldn't be released in time, while under a ticket.
    Lease,
}

/// An abandoned acquisition's effects that other processes can see, apart from writing its own id.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SideEffects {
    /// The acquisition's ticket. Its entry may have a different id, derived from this one.
    pub(super) ticket: Option<HolderId>,
    /// Whether the acquisition sent an entry with its own lease before sending one under a ticket.
    /// The earlier write may still arrive, and that entry wouldn't end with the ticket.
    pub(super) has_sent_own_lease: bool,
    /// The record's `wanted_since` value if it refers to this acquisition. The field has no id, so
    /// we recognise ours by its time.
    pub(super) wanted_since: Option<WallTime>,
    /// When the next waiter began waiting, if we know of one.
    pub(super) next_waiter: Option<WallTime>,
}

impl Cleanups {
    pub(super) fn is_empty(&self) -> bool {
        let Self { cleanups } = self;
        cleanups.is_empty()
    }

    /// Returns the request timeouts chosen by the original callers. The machine gives each request
    /// the shortest timeout of everything that may have to wait behind it.
    pub(super) fn request_timeouts(&self) -> impl Iterator<Item = Duration> {
        self.cleanups.iter().map(|cleanup| cleanup.config.request_timeout)
    }

    pub(super) fn extend(&mut self, cleanups: impl IntoIterator<Item = Cleanup>) {
        self.cleanups.extend(cleanups);
    }

    /// Notes that the cleanups in `write` have cleared their `wanted_since`.
    ///
    /// If the record still has the same time, that time now refers to another waiter. We must stop
    /// clearing it, or we would loop: each of our writes would restore it from the listing.
    pub(super) fn on_write_applied(&mut self, write: &PendingWrite) {
        for cleanup in &mut self.cleanups {
            if write.mutation_for(cleanup.id) == Some(Mutation::Cleanup) {
                cleanup.forget_wanted_since();
            }
        }
    }

    /// Drops finished cleanups, and sets the timer for the rest.
    pub(super) fn advance(
        &mut self,
        snapshot: &Snapshot,
        in_flight: &InFlight,
        retry: &RetryState,
        cx: &mut Context<'_>,
    ) {
        for index in (0..self.cleanups.len()).rev() {
            if self.cleanups[index].poll_is_done(snapshot, in_flight, retry, cx) {
                self.cleanups.remove(index);
            }
        }
    }

    /// Whether a cleanup needs an initial fencing token before it can write.
    ///
    /// This happens when an abandoned acquisition's write to create the record may still arrive.
    /// The only way to make that write fail is to create the record ourselves, without a holder.
    /// Like any new record, ours needs an initial token from the store's clock (hazards H2, H9).
    pub(super) fn need_initial_token(&self, snapshot: &Snapshot, in_flight: &InFlight) -> bool {
        let creation_may_arrive = snapshot.version().is_none() && in_flight.has_ambiguous_write();
        !self.is_empty() && creation_may_arrive && !snapshot.has_initial_token()
    }

    /// Whether a cleanup is about to clear its `wanted_since` in `record`, and knows of no other waiter.
    pub(super) fn clears_wanted_since(&self, record: &Record) -> bool {
        let clears = |it: &Cleanup| {
            it.owns_wanted_since_in(record) && it.side_effects().next_waiter.is_none()
        };
        self.cleanups.iter().any(clears)
    }

    /// Whether the cleanup for `id` has an entry to remove from `record`. The entry has a different
    /// id if another process admitted the acquisition's ticket.
    pub(super) fn has_entry_in(&self, id: HolderId, record: &Record) -> bool {
        self.cleanups.iter().any(|cleanup| cleanup.id == id && cleanup.entry_in(record).is_some())
    }

    /// Like [`has_entry_in`](Self::has_entry_in), but for any cleanup.
    pub(super) fn has_any_entry_in(&self, record: &Record) -> bool {
        self.cleanups.iter().any(|cleanup| cleanup.entry_in(record).is_some())
    }

    /// Adds the removals to `batch`. Returns whether a cleanup needs a read instead.
    pub(super) fn add_to_batch(
        &self,
        batch: &mut WriteBatch,
        snapshot: &Snapshot,
        cx: &mut Context<'_>,
    ) -> bool {
        let mut needs_read = false;
        for cleanup in &self.cleanups {
            // A compare-and-swap needs a known version.
            if snapshot.is_unknown() {
                needs_read = true;
                continue;
            }

            if let Some(record) = cleanup.cleaned(batch.current(snapshot), snapshot, cx) {
                let deadline = cx.after(cleanup.config.request_timeout);
                batch.push(record.into(), cleanup.id, Mutation::Cleanup, deadline);
            }
        }
        needs_read
    }
}

impl Cleanup {
    /// Creates the cleanup for an acquisition that ended without a guard. `under_ticket` is the
    /// ticket that its entry may have been written under.
    pub(super) fn for_acquisition(
        request: &AcquireRequest,
        under_ticket: Option<HolderId>,
        side_effects: SideEffects,
        now: BootTime,
    ) -> Self {
        let origin =
            Origin::Acquisition { kind: request.kind, limit: request.access.limit, side_effects };
        let config = Arc::clone(&request.config);
        Self { id: request.id, config, under_ticket, since: now, origin, explanation: None }
    }

    /// Creates the cleanup for entry `id`, whose lease has ended while its `ticket` lives on. The
    /// ticket would otherwise keep the entry alive.
    pub(super) fn for_lease(
        id: HolderId,
        config: Arc<LeaseConfig>,
        ticket: HolderId,
        now: BootTime,
        explanation: Option<Box<Explanation>>,
    ) -> Self {
        let under_ticket = Some(ticket);
        Self { id, config, under_ticket, since: now, origin: Origin::Lease, explanation }
    }

    /// Stops this cleanup from changing the record's `wanted_since`.
    pub(super) fn forget_wanted_since(&mut self) {
        if let Origin::Acquisition { side_effects, .. } = &mut self.origin {
            side_effects.wanted_since = None;
        }
    }

    /// Whether the cleanup is complete or no longer worthwhile.
    fn poll_is_done(
        &self,
        snapshot: &Snapshot,
        in_flight: &InFlight,
        retry: &RetryState,
        cx: &mut Context<'_>,
    ) -> bool {
        let is_in_record = snapshot.record().is_some_and(|record| self.is_in(record));
        if !self.poll_is_worthwhile(is_in_record, retry, cx) {
            return true;
        }

        // The id's absence proves nothing while one of our writes may still be applied, or while
        // the snapshot is unknown. Stopping then could leave the entry behind.
        !(is_in_record || in_flight.has_ambiguous_write() || snapshot.is_unknown())
    }

    /// Whether removing the id is still useful. This also limits how long we keep retrying while
    /// the store is down.
    fn poll_is_worthwhile(
        &self,
        is_in_record: bool,
        retry: &RetryState,
        cx: &mut Context<'_>,
    ) -> bool {
        // After the takeover delay, contenders can replace an entry with its own lease by
        // themselves.
        let may_have_own_lease =
            self.under_ticket.is_none() || self.side_effects().has_sent_own_lease;
        if may_have_own_lease && !cx.poll_deadline(self.since.plus(takeover_delay(self.config.ttl)))
        {
            return true;
        }
        let Some(ticket) = self.under_ticket else { return false };

        // The entry lasts as long as its ticket. An overdue ticket counts too, because a late
        // renewal may still continue it.
        if cx.env.ticket_end(ticket).is_some() {
            return true;
        }

        // The ticket has ended for good, for example during a shutdown while its acquisitions are
        // still being undone. Other processes would discover that the entries are dead, but only
        // after a delay, so we keep removing them as long as the store responds.
        //
        // A lease's entry isn't worth that effort: the lease was lost or its release already
        // failed, and the entry ends with the ticket.
        let is_acquisition = matches!(self.origin, Origin::Acquisition { .. });
        is_acquisition && is_in_record && retry.failures() == 0
    }

    /// Returns the record to write over `current`, or `None` if we can't write one yet.
    fn cleaned(
        &self,
        current: Option<&Record>,
        snapshot: &Snapshot,
        cx: &Context<'_>,
    ) -> Option<Record> {
        let mut record = match (current, self.origin) {
            (Some(current), _) => match self.entry_in(current) {
                Some(entry) => self.without_entry(current, entry.id, cx.now.wall),
                // The id is absent, but an ambiguous write may still add it. Rewriting the record
                // changes its version, so the store will reject that write.
                None => current.clone(),
            },

            // Likewise, creating the record makes an ambiguous creation fail. A ticket needs no
            // initial token, because its tokens don't have to increase.
            (None, Origin::Acquisition { kind, limit, .. })
                if snapshot.has_initial_token() || kind == Kind::Ticket =>
            {
                Record::free(kind, limit, snapshot.token_floor())
            }
            // Either we have no initial token yet, and the machine will query one, or this is a
            // lease's cleanup and the entry disappeared with the record.
            (None, _) => return None,
        };

        // Change `wanted_since` only if it refers to us.
        if self.owns_wanted_since_in(&record) {
            record.wanted_since = self.side_effects().next_waiter;
        }
        Some(record)
    }

    /// Whether `record` still contains our entry or our `wanted_since`.
    fn is_in(&self, record: &Record) -> bool {
        self.entry_in(record).is_some() || self.owns_wanted_since_in(record)
    }

    /// Returns our entry in `record`, under either our own id or one derived from our ticket.
    fn entry_in<'r>(&self, record: &'r Record) -> Option<&'r HolderEntry> {
        let from_ticket = || record.entry_from_ticket(self.side_effects().ticket?);
        record.entry(self.id).or_else(from_ticket)
    }

    /// Whether `record` still names us as the first waiter. If it stayed that way, holders would
    /// wrongly believe that we're waiting, and the next waiter wouldn't learn that it has moved up.
    fn owns_wanted_since_in(&self, record: &Record) -> bool {
        let SideEffects { wanted_since, next_waiter, .. } = self.side_effects();
        // If the next waiter has the same time, the value is equally correct for that waiter.
        wanted_since.is_some() && wanted_since != next_waiter && record.wanted_since == wanted_since
    }

    fn side_effects(&self) -> SideEffects {
        match self.origin {
            Origin::Acquisition { side_effects, .. } => side_effects,
            Origin::Lease => SideEffects::default(),
        }
    }

    /// Returns `current` with our entry `id` moved to the history.
    ///
    /// An acquisition's entry is recorded as abandoned. No work ran under it, so the next holder
    /// skips it when checking how the previous hold ended.
    fn without_entry(&self, current: &Record, id: HolderId, now: WallTime) -> Record {
        match self.origin {
            Origin::Acquisition { .. } => remove(current, id, EndReason::Abandoned, now),
            Origin::Lease => {
                let mut record = current.clone();
                record.move_released_holder_to_history(id, self.explanation.as_deref(), now);
                record
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::io::Wait;
    use crate::machine::op::OpId;
    use crate::machine::testing::{START, TTL, TestEnv, found, later, request, token, version};
    use crate::protocol::testing::wall;

    fn free_lock() -> Snapshot {
        let read = found(Record::free(Kind::Lock, 1, token(1)), 1);
        let mut snapshot = Snapshot::default().after_read(read);
        snapshot.set_position(OpId::FIRST, OpId::FIRST);
        snapshot
    }

    fn cleanup(side_effects: SideEffects) -> Cleanup {
        Cleanup::for_acquisition(&request(1, Wait::Try), None, side_effects, START.boot)
    }

    fn is_done(in_flight: &InFlight, after: Duration) -> bool {
        let mut env = TestEnv::new();
        let mut cx = Context::new(later(after), &mut env);
        let retry = RetryState::default();
        cleanup(SideEffects::default()).poll_is_done(&free_lock(), in_flight, &retry, &mut cx)
    }

    #[test]
    fn record_without_the_id_ends_the_cleanup() {
        assert!(is_done(&InFlight::default(), Duration::ZERO));
    }

    #[test]
    fn ambiguous_write_keeps_the_cleanup_pending_until_its_lease_would_have_expired() {
        let mut in_flight = InFlight::default();
        in_flight.on_write_ambiguous(Some(&version(1)));

        assert!(!is_done(&in_flight, TTL));
        assert!(is_done(&in_flight, takeover_delay(TTL)));
    }

    #[test]
    fn only_our_own_wanted_since_passes_to_the_next_waiter() {
        let side_effects = SideEffects {
            wanted_since: Some(wall(2)),
            next_waiter: Some(wall(3)),
            ..SideEffects::default()
        };
        let after_cleanup = |since| {
            let mut record = Record::free(Kind::Lock, 1, token(1));
            record.wanted_since = Some(since);
            let mut env = TestEnv::new();
            let cx = Context::new(START, &mut env);
            cleanup(side_effects).cleaned(Some(&record), &free_lock(), &cx).unwrap().wanted_since
        };

        assert_eq!(after_cleanup(wall(2)), Some(wall(3)));
        assert_eq!(after_cleanup(wall(1)), Some(wall(1)));
    }
}
