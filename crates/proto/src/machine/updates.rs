//! Read-modify-write of the record without a lease, such as a break.
//!
//! Updates go through the machine, rather than straight to the store, so that they cannot race the
//! renewals of this same process. They run one at a time, in their order. Each is decided on the
//! snapshot and written by compare-and-swap. After a conflict, it is decided again on the record
//! that has won.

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

/// How many times [`MAX_CONFLICTS`] an update tolerates while it waits for others to pause. They may go by a
/// listing for 2 s, in which a writer that is 50 ms from the store has 20 conflicts.
const ROUNDS_WITH_PRIORITY: u32 = 4;

/// The updates that have not been answered. Only the first one is ever in progress.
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

    /// The timeouts of all updates, including those that only wait. The machine gives a request the
    /// shortest, because they all have to sit it out.
    pub(super) fn request_timeouts(&self) -> impl Iterator<Item = Duration> {
        self.queue.iter().map(|pending| pending.update.request_timeout)
    }

    /// Whether an update would act on the absence of the record, and not create it. A read then believes a
    /// 404 only if it looks like the store's. One from a proxy would make the update decide on a
    /// record that seems to be gone.
    pub(super) fn doubt_bare_404(&self) -> bool {
        self.queue.iter().any(|pending| pending.update.doubts_bare_404)
    }

    /// Whether the update in progress may ask others to pause.
    pub(super) fn may_take_priority(&self) -> bool {
        self.queue.front().is_some_and(|first| first.update.may_take_priority)
    }

    /// Queues an update behind the others. The ids must rise, because `on_read_failed` stops at the
    /// first update that is newer than the read.
    pub(super) fn push(&mut self, op: OpId, update: Update) {
        debug_assert!(
            self.queue.back().is_none_or(|last| last.op < op),
            "updates keep their order"
        );
        self.queue.push_back(PendingUpdate { op, update, conflicts: 0 });
    }

    /// Answers updates for as long as they need no request, and returns the request of the first
    /// one that does.
    pub(super) fn poll_request(
        &mut self,
        snapshot: &Snapshot,
        outbox: &mut Outbox,
        cx: &mut Context<'_>,
    ) -> Option<UpdateRequest> {
        while let Some(&PendingUpdate { op, update, .. }) = self.queue.front() {
            // An update that writes nothing is answered from the snapshot alone, and no
            // compare-and-swap would reveal that this was stale. A caller that has just read the
            // record itself turns `needs_fresh_read` off, to save the second read.
            let is_stale = update.needs_fresh_read && !snapshot.was_requested_after(op);
            // An unknown snapshot would look to the update like a record that does not exist.
            if snapshot.is_unknown() || is_stale {
                // We do not know the `Last-Modified` time of a version that we wrote ourselves, and
                // "not modified" would not tell it. The update may need it to prove an expiry.
                let mode =
                    if snapshot.is_written_by_us() { ReadMode::Full } else { ReadMode::IfChanged };
                return Some(UpdateRequest::Read(mode));
            }

            match cx.env.apply_update(op, snapshot, cx.now) {
                Ok(Some(record)) => {
                    let deadline = cx.after(update.total_timeout);
                    return Some(UpdateRequest::Write(WriteBatch::replacing(record, deadline)));
                }
                // It has nothing to change, or refuses to. Either way the next update can decide at
                // once.
                Ok(None) => self.finish_first(Ok(None), snapshot, outbox),
                Err(error) => self.finish_first(Err(error), snapshot, outbox),
            }
        }
        None
    }

    /// Counts a conflict of the first update, which is then decided again. On a record that other
    /// processes change all the time, it eventually fails rather than keeping its caller for ever.
    /// With a priority ticket it gets more attempts, because others take a while to notice that.
    pub(super) fn on_conflict(&mut self, name: &str, snapshot: &Snapshot, outbox: &mut Outbox) {
        let has_queue = snapshot.record().is_some_and(|record| record.kind.has_queue());
        let rounds = if has_queue && self.may_take_priority() { ROUNDS_WITH_PRIORITY } else { 1 };

        // Merely defensive: an update stays in the queue while its write is in flight.
        let Some(first) = self.queue.front_mut() else { return };
        first.conflicts += 1;
        if first.conflicts >= MAX_CONFLICTS * rounds {
            self.finish_first(Err(too_many_conflicts(name)), snapshot, outbox);
        }
    }

    /// Fails the updates that the read was sent for. A later update gets a read of its own, because
    /// the store may have recovered by the time it was submitted.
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

    /// Answers the first update. `written` says when its write was sent, or `None` if it needed
    /// none. An `Err` fails it instead. The check for an empty queue is merely defensive, since
    /// every caller has an update in progress.
    pub(super) fn finish_first(
        &mut self,
        written: Result<Option<ClockReading>>,
        snapshot: &Snapshot,
        outbox: &mut Outbox,
    ) {
        if let Some(first) = self.queue.pop_front() {
            let reply = written.map(|sent| Reply::Updated(snapshot.clone().into(), sent));
            outbox.reply(first.op, reply);
        }
    }
}

#[cfg(test)]
mod tests {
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
        assert!(matches!(outbox.take_events()[..], [Event::Reply(_, Err(_))]));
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

        assert!(matches!(outbox.take_events()[..], [Event::Reply(op, Err(_))] if op == earlier));
        assert!(!updates.is_empty());
    }
}
