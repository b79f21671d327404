//! Updates: read-modify-write operations on the record that need no lease, such as a break.
//!
//! Updates go through the machine rather than straight to the store, so that they can't race this
//! process's own renewals. They run one at a time, in order. Each is computed from the snapshot and
//! written with a compare-and-swap. After a conflict, it is recomputed from the winning record.

use std::collections::VecDeque;
use std::time::Duration;

use crate::machine::batch::WriteBatch;
use crate::machine::context::Context;
use crate::machine::errors::too_many_conflicts;
use crate::machine::in_flight::{ReadMode, RequestStart};
use crate::machine::io::{Reply, Update};
use crate::machine::op::OpId;
use crate::machine::outbox::Outbox;
use crate::machine::retry::MAX_CONFLICTS;
use crate::machine::snapshot::Snapshot;
use crate::types::error::{Error, Result};
use crate::types::time::ClockReading;

/// An update that may take a priority ticket, which asks other processes to pause, tolerates this
/// multiple of [`MAX_CONFLICTS`]. Those processes may rely on an older queue listing for 2 s,
/// during which a writer 50 ms from the store has 20 conflicts.
const ROUNDS_WITH_PRIORITY: u32 = 4;

/// The queue of unanswered updates. Only the first is ever in progress.
#[derive(Clone, Debug, Default)]
pub(super) struct Updates {
    queue: VecDeque<PendingUpdate>,
}

#[derive(Clone, Copy, Debug)]
struct PendingUpdate {
    op: OpId,
    update: Update,
    conflicts: u32,
}

/// The request that the first update needs.
pub(super) enum UpdateRequest {
    Read(ReadMode),
    Write(WriteBatch),
}

impl Updates {
    pub(super) fn is_empty(&self) -> bool {
        let Self { queue } = self;
        queue.is_empty()
    }

    /// Returns the request timeouts of all updates, including queued ones. The machine uses the
    /// shortest, because they all wait behind the same request.
    pub(super) fn request_timeouts(&self) -> impl Iterator<Item = Duration> {
        self.queue.iter().map(|pending| pending.update.request_timeout)
    }

    /// Whether some update would act on a missing record without creating it.
    ///
    /// If so, reads accept a 404 only if it looks like the store's. A 404 from a proxy would make
    /// the update act as if the record were gone.
    pub(super) fn doubt_bare_404(&self) -> bool {
        self.queue.iter().any(|pending| pending.update.doubts_bare_404)
    }

    /// Whether the update in progress may take a priority ticket.
    pub(super) fn may_take_priority(&self) -> bool {
        self.queue.front().is_some_and(|first| first.update.may_take_priority)
    }

    /// Appends an update to the queue. Ids must be increasing, because `on_read_failed` stops at
    /// the first update that is newer than the read.
    pub(super) fn push(&mut self, op: OpId, update: Update) {
        debug_assert!(
            self.queue.back().is_none_or(|last| last.op < op),
            "updates keep their order"
        );
        self.queue.push_back(PendingUpdate { op, update, conflicts: 0 });
    }

    /// Answers the updates at the front that need no request, and returns the request for the first
    /// update that needs one.
    pub(super) fn poll_request(
        &mut self,
        snapshot: &Snapshot,
        outbox: &mut Outbox,
        cx: &mut Context<'_>,
    ) -> Option<UpdateRequest> {
        while let Some(&PendingUpdate { op, update, .. }) = self.queue.front() {
            // An update that writes nothing is answered from the snapshot alone, with no
            // compare-and-swap to reveal that the snapshot was stale. A caller that has just read
            // the record turns `needs_fresh_read` off to save a second read.
            let is_stale = update.needs_fresh_read && !snapshot.was_requested_after(op);
            // The update would mistake an unknown snapshot for a missing record.
            if snapshot.is_unknown() || is_stale {
                // The update may need `Last-Modified` to prove an expiry. We don't have it for a
                // version that we wrote, and a "not modified" response wouldn't provide it.
                let mode =
                    if snapshot.is_written_by_us() { ReadMode::Full } else { ReadMode::IfChanged };
                return Some(UpdateRequest::Read(mode));
            }

            match cx.env.apply_update(op, snapshot, cx.now) {
                Ok(Some(record)) => {
                    let deadline = cx.after(update.total_timeout);
                    return Some(UpdateRequest::Write(WriteBatch::replacing(record, deadline)));
                }
                // The update has nothing to change, or refuses. Either way, go on to the next one.
                Ok(None) => self.finish_first(Ok(None), snapshot, outbox),
                Err(error) => self.finish_first(Err(error), snapshot, outbox),
            }
        }
        None
    }

    /// Counts a conflict for the first update, which is then recomputed.
    ///
    /// If other processes keep changing the record, the update eventually fails rather than block
    /// its caller forever. It gets more attempts with a priority ticket, because other processes
    /// take a while to notice the ticket.
    pub(super) fn on_conflict(&mut self, name: &str, snapshot: &Snapshot, outbox: &mut Outbox) {
        let has_queue = snapshot.record().is_some_and(|record| record.kind.has_queue());
        let rounds = if has_queue && self.may_take_priority() { ROUNDS_WITH_PRIORITY } else { 1 };

        // Defensive: an update stays in the queue while its write is in flight.
        let Some(first) = self.queue.front_mut() else { return };
        first.conflicts += 1;
        if first.conflicts >= MAX_CONFLICTS * rounds {
            self.finish_first(Err(too_many_conflicts(name)), snapshot, outbox);
        }
    }

    /// Fails the updates that were already queued when the read was sent. Later updates get their
    /// own read, because the store may have recovered by the time they were submitted.
    pub(super) fn on_read_failed(
        &mut self,
        start: RequestStart,
        error: &Error,
        snapshot: &Snapshot,
        outbox: &mut Outbox,
    ) {
        while self.queue.front().is_some_and(|first| first.op <= start.last_op) {
            self.finish_first(Err(error.clone()), snapshot, outbox);
        }
    }

    /// Removes the first update and replies to it.
    ///
    /// `written` is when its write was sent, `Ok(None)` if it needed no write, or the error to fail
    /// it with. Every caller has an update in progress, so the check for an empty queue is
    /// defensive.
    pub(super) fn finish_first(
        &mut self,
        written: Result<Option<ClockReading>>,
        snapshot: &Snapshot,
        outbox: &mut Outbox,
    ) {
        if let Some(first) = self.queue.pop_front() {
            let reply =
                written.map(|sent| Reply::Updated { snapshot: snapshot.clone().into(), sent });
            outbox.reply(first.op, reply);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::machine::io::Event;
    use crate::machine::testing::{START, UPDATE, unavailable};

    #[test]
    fn update_gives_up_after_too_many_conflicts() {
        let mut outbox = Outbox::default();
        let mut updates = Updates::default();
        updates.push(outbox.next_op(), UPDATE);

        for _ in 1..MAX_CONFLICTS {
            updates.on_conflict("x", &Snapshot::default(), &mut outbox);
        }
        assert!(outbox.take_events().is_empty());

        updates.on_conflict("x", &Snapshot::default(), &mut outbox);
        assert_matches!(outbox.take_events()[..], [Event::Reply(_, Err(_))]);
    }

    #[test]
    fn failed_read_spares_an_update_that_came_after_it() {
        let mut outbox = Outbox::default();
        let mut updates = Updates::default();
        let earlier = outbox.next_op();
        updates.push(earlier, UPDATE);
        let start = RequestStart { at: START, last_op: earlier };
        updates.push(outbox.next_op(), UPDATE);

        updates.on_read_failed(start, &unavailable(), &Snapshot::default(), &mut outbox);

        assert_matches!(outbox.take_events()[..], [Event::Reply(op, Err(_))] if op == earlier);
        assert!(!updates.is_empty());
    }
}
