//! Removes from the record what this process has put there, but no longer uses.
//!
//! A caller can stop waiting at any moment, for example because its future is dropped. By then its
//! entry may be in the record, or in a write that has timed out and may still be applied. If we did
//! nothing, the entry would block the lock for a whole TTL with nobody behind it (hazard H2). Under
//! a ticket it would block it for as long as the process lives (hazard H26).
//!
//! So each such id gets a [`Cleanup`], which outlives the caller. It is done when the store shows
//! that the id is not in the record and cannot arrive there, or when its lease or its ticket is
//! over anyway.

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

/// All cleanups of one record.
#[derive(Clone, Debug, Default)]
pub(super) struct Cleanups {
    cleanups: Vec<Cleanup>,
}

/// One id that has to leave the record.
#[derive(Clone, Debug)]
pub(super) struct Cleanup {
    id: HolderId,
    config: Arc<LeaseConfig>,
    /// The ticket that keeps the entry alive. Without one, the entry expires by itself.
    under_ticket: Option<HolderId>,
    /// When the id was given up.
    since: BootTime,
    origin: Origin,
    /// What the history has to say about the work under a lease, if that did not end well.
    explanation: Option<Box<Explanation>>,
}

/// What has left the id behind.
#[derive(Clone, Copy, Debug)]
enum Origin {
    /// An acquisition that ended without a guard.
    Acquisition {
        /// The kind and the permits of the record that its write may still create.
        kind: Kind,
        limit: u32,
        side_effects: SideEffects,
    },
    /// A lease under a ticket, which was lost or could not be released in time.
    Lease,
}

/// What an abandoned acquisition has done that others can see, beside writing its own id.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SideEffects {
    /// Its ticket, from which its entry may have got another id.
    pub(super) ticket: Option<HolderId>,
    /// Whether it had sent its entry with a lease of its own before it sent one under a ticket. That
    /// earlier write may still arrive, and its entry would not end with the ticket.
    pub(super) has_sent_own_lease: bool,
    /// The value of the record's `wanted_since` that stands for it. That field carries no id, so we
    /// recognise ours by its time.
    pub(super) wanted_since: Option<WallTime>,
    /// Since when the next waiter has waited, if we know of one.
    pub(super) next_waiter: Option<WallTime>,
}

impl Cleanups {
    pub(super) fn is_empty(&self) -> bool {
        let Self { cleanups } = self;
        cleanups.is_empty()
    }

    /// The timeouts that the callers behind these cleanups had chosen. The machine gives a request
    /// the shortest of all that may have to wait for it.
    pub(super) fn request_timeouts(&self) -> impl Iterator<Item = Duration> {
        self.cleanups.iter().map(|cleanup| cleanup.config.request_timeout)
    }

    pub(super) fn extend(&mut self, cleanups: impl IntoIterator<Item = Cleanup>) {
        self.cleanups.extend(cleanups);
    }

    /// Notes that the cleanups in `write` have cleared their `wanted_since`. If the record still has the
    /// same time, it now stands for another waiter. We would otherwise remove it again and again, and each
    /// of those writes would put it back from the listing.
    pub(super) fn on_write_applied(&mut self, write: &PendingWrite) {
        for cleanup in &mut self.cleanups {
            if write.mutation_for(cleanup.id) == Some(Mutation::Cleanup) {
                cleanup.forget_wanted_since();
            }
        }
    }

    /// Forgets the cleanups that are done, and sets the timer for the others.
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

    /// Whether a cleanup cannot write until we have asked for an initial fencing token.
    ///
    /// An abandoned acquisition has sent a creation that may still arrive. The only way to make
    /// that fail is to create the record ourselves, without a holder. Like any new record, this one
    /// needs an initial token from the store's clock (hazards H2, H9).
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

    /// Whether the cleanup of `id` has an entry to remove from `record`. If others have admitted its
    /// ticket, that entry has another id.
    pub(super) fn has_entry_in(&self, id: HolderId, record: &Record) -> bool {
        self.cleanups.iter().any(|cleanup| cleanup.id == id && cleanup.entry_in(record).is_some())
    }

    /// As [`has_entry_in`](Self::has_entry_in), for any cleanup.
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
            // We have no version to write over.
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
    /// For an acquisition that has ended without a guard. `under_ticket` is the one under which it may
    /// have written its entry.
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

    /// For the entry `id` of a lease that has ended, while its `ticket` goes on. The ticket would
    /// keep that entry alive.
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

    /// Leaves the record's `wanted_since` alone from now on.
    pub(super) fn forget_wanted_since(&mut self) {
        if let Origin::Acquisition { side_effects, .. } = &mut self.origin {
            side_effects.wanted_since = None;
        }
    }

    /// Whether there is nothing more to do.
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

        // A record without the id proves nothing while a write of ours may still be applied, and an
        // unknown snapshot proves nothing at all. Stopping then could leave the entry behind.
        !(is_in_record || in_flight.has_ambiguous_write() || snapshot.is_unknown())
    }

    /// Whether removing the id would still help anybody. This also bounds how long we keep trying
    /// while the store is down.
    fn poll_is_worthwhile(
        &self,
        is_in_record: bool,
        retry: &RetryState,
        cx: &mut Context<'_>,
    ) -> bool {
        // After this time, others may take over from an entry with its own lease without our help.
        let may_have_own_lease =
            self.under_ticket.is_none() || self.side_effects().has_sent_own_lease;
        if may_have_own_lease && !cx.poll_deadline(self.since.plus(takeover_delay(self.config.ttl)))
        {
            return true;
        }
        let Some(ticket) = self.under_ticket else { return false };

        // The id stays valid for as long as its ticket does. An overdue ticket counts too,
        // because a late renewal may continue it.
        if cx.env.ticket_end(ticket).is_some() {
            return true;
        }

        // The ticket has ended for good. That happens in a shutdown, for example, while its
        // acquisitions are still being undone. Others would find out that their entries are dead,
        // but only after a delay. So we remove them, for as long as the store answers. The entry of
        // a lease is not worth that: its release has failed or it was lost, and it ends with the
        // ticket.
        let is_acquisition = matches!(self.origin, Origin::Acquisition { .. });
        is_acquisition && is_in_record && retry.failures() == 0
    }

    /// The record to write over `current`, or `None` if we cannot write one yet.
    fn cleaned(
        &self,
        current: Option<&Record>,
        snapshot: &Snapshot,
        cx: &Context<'_>,
    ) -> Option<Record> {
        let mut record = match (current, self.origin) {
            (Some(current), _) => match self.entry_in(current) {
                Some(entry) => self.without_entry(current, entry.id, cx.now.wall),
                // The id is not there, but an ambiguous write may still bring it. Writing the same
                // record again changes its version, so the store will reject that write.
                None => current.clone(),
            },

            // The same for an ambiguous creation. The tokens of a ticket need not rise, so it can
            // do without an initial token.
            (None, Origin::Acquisition { kind, limit, .. })
                if snapshot.has_initial_token() || kind == Kind::Ticket =>
            {
                Record::free(kind, limit, snapshot.token_floor())
            }
            // We still lack the initial token, which the machine then queries. Or this is the
            // cleanup of a lease, whose entry has gone with the record.
            (None, _) => return None,
        };

        // `wanted_since` stays, unless it stands for us.
        if self.owns_wanted_since_in(&record) {
            record.wanted_since = self.side_effects().next_waiter;
        }
        Some(record)
    }

    /// Whether the record has something of ours to remove.
    fn is_in(&self, record: &Record) -> bool {
        self.entry_in(record).is_some() || self.owns_wanted_since_in(record)
    }

    /// Our entry in `record`.
    fn entry_in<'r>(&self, record: &'r Record) -> Option<&'r HolderEntry> {
        let from_ticket = || record.entry_from_ticket(self.side_effects().ticket?);
        record.entry(self.id).or_else(from_ticket)
    }

    /// Whether the record still says that we are the first waiter. Its holders would feel wanted in
    /// vain, and the next waiter would not learn that it has moved up.
    fn owns_wanted_since_in(&self, record: &Record) -> bool {
        let SideEffects { wanted_since, next_waiter, .. } = self.side_effects();
        // If the next waiter has the same time, the value stands for it just as well.
        wanted_since.is_some() && wanted_since != next_waiter && record.wanted_since == wanted_since
    }

    fn side_effects(&self) -> SideEffects {
        match self.origin {
            Origin::Acquisition { side_effects, .. } => side_effects,
            Origin::Lease => SideEffects::default(),
        }
    }

    /// `current` after our entry `id` has moved to the history. The next holder skips abandoned holds
    /// when it asks how the last one ended, because no work has run under them.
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
