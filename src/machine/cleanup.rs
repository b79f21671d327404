//! Removes from the record what this process has put there, but no longer uses.
//!
//! A caller can stop waiting at any moment, for example because its future is dropped. By then its
//! entry or ticket may be in the record, or in a write that has timed out and may still be applied.
//! If we did nothing, an entry would block the lock for a whole TTL with nobody behind it (hazard
//! H2). Under a session it would block it for as long as the process lives (hazard H26).
//!
//! So each such id gets a [`Cleanup`], which outlives the caller:
//!
//! ```text
//!            a write that we know to be applied has removed the id,
//!            or the store shows that it is not there and cannot arrive
//!  Pending ─────────────────────────────────────────────────► Watching ──► done
//!     │  ▲                                                       │
//!     │  └── another process has copied in its ticket object ────┘
//!     └── its lease or its session is over anyway ──► done
//! ```
//!
//! Only an acquisition that had a ticket object stays in `Watching`. Another process may have
//! listed that object before we deleted it, and may still copy it into the record (hazard H33).

use std::sync::Arc;
use std::time::Duration;

use crate::lease::options::LeaseConfig;
use crate::machine::batch::{Mutation, WriteBatch};
use crate::machine::context::Context;
use crate::machine::in_flight::InFlight;
use crate::machine::io::AcquireRequest;
use crate::machine::retry::RetryState;
use crate::machine::snapshot::Snapshot;
use crate::protocol::admission::LIST_LIFETIME;
use crate::protocol::expiry::takeover_delay;
use crate::protocol::lock::remove;
use crate::record::{EndReason, Kind, Record};
use crate::types::holder::HolderId;
use crate::types::time::{BootTime, WallTime};

/// The first delay between two reads while a cleanup is watching. The delays double. A shorter one
/// would remove a ticket that has come back sooner, at the price of more reads.
const FIRST_WATCH_DELAY: Duration = Duration::from_millis(100);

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
    /// The session that keeps the entry or ticket alive. Without one, the entry expires by itself.
    session: Option<HolderId>,
    /// When the removal is due. That is at once, unless the entry has a minimum hold to serve.
    due: BootTime,
    origin: Origin,
    status: Status,
}

/// What has left the id behind.
#[derive(Clone, Copy, Debug)]
enum Origin {
    /// An acquisition that ended without a guard.
    Acquisition {
        /// The kind and the permits of the record that its write may still create.
        kind: Kind,
        limit: u32,
        /// The value of the hint by which it told the holder that it was waiting.
        waiter_hint: Option<WallTime>,
        had_ticket_object: bool,
    },
    /// A lease under a session, which was lost or could not be released in time.
    Lease,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    /// The id is in the record, or may be, or a write of ours may still put it there.
    Pending,
    /// The id is not in the record, and no write of ours can put it there.
    Watching,
    Done,
}

/// What an abandoned acquisition has done that others can see, beside writing its own id.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traces {
    pub(super) sent_waiter_hint: bool,
    pub(super) had_ticket_object: bool,
}

impl Cleanups {
    pub(super) fn is_empty(&self) -> bool {
        self.cleanups.is_empty()
    }

    /// Whether something still has to be removed. A shutdown waits for that, but not for a cleanup
    /// that is only watching.
    pub(super) fn has_pending(&self) -> bool {
        self.cleanups.iter().any(|cleanup| cleanup.status == Status::Pending)
    }

    /// The timeouts that the callers behind these cleanups had chosen. The machine gives a request
    /// the shortest of all that may have to wait for it.
    pub(super) fn request_timeouts(&self) -> impl Iterator<Item = Duration> {
        self.cleanups.iter().map(|cleanup| cleanup.config.request_timeout)
    }

    pub(super) fn extend(&mut self, cleanups: impl IntoIterator<Item = Cleanup>) {
        self.cleanups.extend(cleanups);
    }

    /// Brings the status of each cleanup up to date, and forgets those that are done.
    pub(super) fn advance(
        &mut self,
        snapshot: &Snapshot,
        in_flight: &InFlight,
        retry: &RetryState,
        cx: &mut Context<'_>,
    ) {
        for cleanup in &mut self.cleanups {
            cleanup.status = cleanup.poll_status(snapshot, in_flight, retry, cx);
        }
        self.cleanups.retain(|cleanup| cleanup.status != Status::Done);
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

    /// Adds the removals that are due to `batch`. Returns whether a cleanup needs a read instead.
    pub(super) fn add_to_batch(
        &self,
        batch: &mut WriteBatch,
        snapshot: &Snapshot,
        cx: &mut Context<'_>,
    ) -> bool {
        let mut needs_read = false;
        for cleanup in &self.cleanups {
            // The entry is still serving its minimum hold, which removing it now would cut short.
            if !cx.poll_deadline(cleanup.due) {
                continue;
            }

            // There is nothing to remove, or we have no version to write over.
            if cleanup.status == Status::Watching || snapshot.is_unknown() {
                needs_read |= cleanup.poll_next_read(snapshot, cx);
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
    /// For an acquisition that has ended without a guard. The removal is due at once. `session` is
    /// that of its ticket or entry, if it had one. A waiter's hint holds the time at which it began
    /// to wait, so that is the value to look for.
    pub(super) fn for_acquisition(
        request: &AcquireRequest,
        session: Option<HolderId>,
        traces: Traces,
        now: BootTime,
    ) -> Self {
        let origin = Origin::Acquisition {
            kind: request.kind,
            limit: request.access.limit,
            waiter_hint: traces.sent_waiter_hint.then_some(request.since.wall),
            had_ticket_object: traces.had_ticket_object,
        };
        let config = Arc::clone(&request.config);
        Self { id: request.id, config, session, due: now, origin, status: Status::Pending }
    }

    /// For the entry `id` of a lease that has ended, while its `session` goes on. The session would
    /// keep that entry alive, so we remove it at `due`.
    pub(super) fn for_lease(
        id: HolderId,
        config: Arc<LeaseConfig>,
        session: HolderId,
        due: BootTime,
    ) -> Self {
        let session = Some(session);
        Self { id, config, session, due, origin: Origin::Lease, status: Status::Pending }
    }

    /// The status that follows from the snapshot, whatever it was before. So a cleanup that is
    /// watching becomes pending again if its ticket turns up in the record.
    fn poll_status(
        &self,
        snapshot: &Snapshot,
        in_flight: &InFlight,
        retry: &RetryState,
        cx: &mut Context<'_>,
    ) -> Status {
        let is_in_record = snapshot.record().is_some_and(|record| self.is_in(record));
        if !self.poll_is_worthwhile(is_in_record, retry, cx) {
            return Status::Done;
        }

        // A record without the id proves nothing while a write of ours may still be applied, and an
        // unknown snapshot proves nothing at all. Stopping then could leave the entry behind.
        if is_in_record || in_flight.has_ambiguous_write() || snapshot.is_unknown() {
            return Status::Pending;
        }

        // Holders use a listing of ticket objects for `LIST_LIFETIME`, and we allow as much again
        // for their write. A ticket that comes in even later ends with its provisional lease
        // (hazard H46). We measure up to the last response and not up to now, so that the watch
        // ends with a look at the record.
        let had_ticket_object =
            matches!(self.origin, Origin::Acquisition { had_ticket_object: true, .. });
        if had_ticket_object && snapshot.last_seen().since(self.due) < LIST_LIFETIME * 2 {
            return Status::Watching;
        }
        Status::Done
    }

    /// Whether removing the id would still help anybody. This also bounds how long we keep trying
    /// while the store is down.
    fn poll_is_worthwhile(
        &self,
        is_in_record: bool,
        retry: &RetryState,
        cx: &mut Context<'_>,
    ) -> bool {
        let Some(session) = self.session else {
            // After this time, others may take the lock over without our help.
            return !cx.poll_deadline(self.due.plus(takeover_delay(self.config.ttl)));
        };

        // The id stays valid for as long as its session does. An overdue session counts too,
        // because a late renewal may continue it.
        if cx.env.session_end(session).is_some() {
            return true;
        }

        // The session has ended for good. That happens in a shutdown, for example, while its
        // acquisitions are still leaving the queue. Others would find out that their tickets are
        // dead, but only after a delay. So we remove them, for as long as the store answers. The
        // entry of a lease is not worth that: its release has failed or it was lost, and it ends
        // with the session.
        let is_acquisition = matches!(self.origin, Origin::Acquisition { .. });
        is_acquisition && is_in_record && retry.failures() == 0
    }

    /// Whether it is time to look at the record again. We read once when the cleanup is due, and
    /// then wait each time for as long as we have watched so far.
    fn poll_next_read(&self, snapshot: &Snapshot, cx: &mut Context<'_>) -> bool {
        let last_read = snapshot.last_seen();
        if last_read < self.due {
            return true;
        }
        let delay = last_read.since(self.due).max(FIRST_WATCH_DELAY);
        cx.poll_deadline(last_read.plus(delay))
    }

    /// The record to write over `current`, or `None` if we cannot write one yet.
    fn cleaned(
        &self,
        current: Option<&Record>,
        snapshot: &Snapshot,
        cx: &Context<'_>,
    ) -> Option<Record> {
        let mut record = match (current, self.origin) {
            (Some(current), _) if self.is_in(current) => {
                remove(current, self.id, self.end_reason(), cx.now.wall)
            }

            // The id is not there, but an ambiguous write may still bring it. Writing the same
            // record again changes its version, so the store will reject that write.
            (Some(current), _) => current.clone(),

            // The same for an ambiguous creation. The tokens of a session need not rise, so it can
            // do without an initial token.
            (None, Origin::Acquisition { kind, limit, .. })
                if snapshot.has_initial_token() || kind == Kind::Session =>
            {
                Record::free(kind, limit, snapshot.token_floor())
            }
            // We still lack the initial token, which the machine then queries. Or this is the
            // cleanup of a lease, whose entry has gone with the record.
            (None, _) => return None,
        };

        // Only our own hint is removed. That of another waiter is what protects it from newcomers.
        if self.owns_waiter_hint(&record) {
            record.wanted_since = None;
        }
        Some(record)
    }

    /// Whether the record has something of ours to remove. An entry that was released, and only
    /// stays for its minimum hold, is meant to be there and ends by itself.
    fn is_in(&self, record: &Record) -> bool {
        record.entry(self.id).is_some_and(|entry| entry.released_at.is_none())
            || record.ticket(self.id).is_some()
            || self.owns_waiter_hint(record)
    }

    /// Whether the record still says that we are waiting. Newcomers would leave the free lock to us
    /// in vain. The hint carries no id, so we recognise ours by its time.
    fn owns_waiter_hint(&self, record: &Record) -> bool {
        match self.origin {
            Origin::Acquisition { waiter_hint: Some(since), .. } => {
                record.wanted_since == Some(since)
            }
            Origin::Acquisition { waiter_hint: None, .. } | Origin::Lease => false,
        }
    }

    /// What the history says about the entry. The next holder skips abandoned holds when it asks
    /// how the last one ended, because no work has run under them.
    fn end_reason(&self) -> EndReason {
        match self.origin {
            Origin::Acquisition { .. } => EndReason::Abandoned,
            Origin::Lease => EndReason::Released,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::io::Wait;
    use crate::machine::op::OpId;
    use crate::machine::testing::{START, TTL, TestEnv, found, later, request, token, version};

    fn free_lock() -> Snapshot {
        let read = found(Record::free(Kind::Lock, 1, token(1)), 1);
        let mut snapshot = Snapshot::default().after_read(read);
        snapshot.set_position(Some(OpId::FIRST), OpId::FIRST);
        snapshot
    }

    fn status(traces: Traces, in_flight: &InFlight, after: Duration) -> Status {
        let cleanup = Cleanup::for_acquisition(&request(1, Wait::Try), None, traces, START.boot);
        let mut env = TestEnv::new();
        let mut cx = Context::new(later(after), &mut env);
        cleanup.poll_status(&free_lock(), in_flight, &RetryState::default(), &mut cx)
    }

    #[test]
    fn record_without_the_id_ends_the_cleanup() {
        assert_eq!(status(Traces::default(), &InFlight::default(), Duration::ZERO), Status::Done);
    }

    #[test]
    fn ambiguous_write_keeps_the_cleanup_pending_until_its_lease_would_have_expired() {
        let mut in_flight = InFlight::default();
        in_flight.on_write_ambiguous(Some(&version(1)));

        assert_eq!(status(Traces::default(), &in_flight, TTL), Status::Pending);
        assert_eq!(status(Traces::default(), &in_flight, takeover_delay(TTL)), Status::Done);
    }

    #[test]
    fn ticket_object_may_still_be_copied_in() {
        let traces = Traces { had_ticket_object: true, ..Traces::default() };

        assert_eq!(status(traces, &InFlight::default(), Duration::ZERO), Status::Watching);
    }
}
