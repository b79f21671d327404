//! Tracks the requests in flight for one record.
//!
//! We send one write at a time. Each write is a compare-and-swap on the last version we saw, so one
//! of two concurrent writes would be certain to fail (hazard H12).
//!
//! A write doesn't wait for a read or a query, though, because a slow poll must never delay a
//! renewal. Requests can therefore overlap, and their responses can arrive in either order. This
//! module makes that safe by discarding the response to any read that a write has overtaken.

use std::sync::Arc;

use crate::machine::batch::Mutation;
use crate::machine::io::Query;
use crate::machine::op::OpId;
use crate::machine::snapshot::Snapshot;
use crate::protocol::expiry::ExpiryRule;
use crate::record::Record;
use crate::storage::Version;
use crate::types::holder::HolderId;
use crate::types::time::ClockReading;

/// The requests in flight: at most one read, one write and one query.
#[derive(Clone, Debug, Default)]
pub(super) struct InFlight {
    read: ReadState,
    write: Option<Box<PendingWrite>>,
    query: Option<Box<PendingQuery>>,
    /// The precondition of an earlier write whose outcome we never learned.
    ///
    /// A write that timed out may still be on its way, and the store will apply it as long as its
    /// precondition holds. Until that changes, a record without our entry doesn't prove that the
    /// write failed (hazard H2).
    ambiguous_write: Option<Precondition>,
}

/// When a request was sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestStart {
    pub(super) at: ClockReading,
    /// The newest operation at that time. The response may be stale for later operations, so its
    /// result or error applies only to operations up to this one.
    pub(super) last_op: OpId,
}

/// Whether a read may be answered with "not modified".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadMode {
    /// The store always returns the record and its `Last-Modified` time.
    Full,
    /// The store returns the record and that time only if the record has changed since the
    /// snapshot.
    IfChanged,
}

#[derive(Clone, Copy, Debug, Default)]
enum ReadState {
    #[default]
    Idle,
    Pending(RequestStart),
    /// The read is still in flight, but the record may have changed since it was sent.
    ///
    /// We discard the response. Otherwise a slow read could replace the record we just wrote with
    /// an older one, and a holder would conclude that it had lost its lease.
    Superseded(RequestStart),
}

/// A write in flight.
#[derive(Clone, Debug)]
pub(super) struct PendingWrite {
    pub(super) start: RequestStart,
    pub(super) source: WriteSource,
    pub(super) record: Arc<Record>,
    pub(super) mutations: Vec<(HolderId, Mutation)>,
    /// If this write replaces an expired holder, the rule that proved the expiry.
    pub(super) takeover: Option<ExpiryRule>,
}

/// The part of the machine that made a write, and must be told its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteSource {
    /// Held leases and cleanups, which share their writes.
    Leases,
    Acquirers,
    Update,
}

/// A query in flight.
#[derive(Clone, Debug)]
pub(super) struct PendingQuery {
    pub(super) start: RequestStart,
    pub(super) requester: Requester,
    pub(super) query: Query,
}

/// The part of the machine that a query is sent for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requester {
    Acquire(OpId),
    Cleanup,
}

/// The condition under which the store applies a write.
#[derive(Clone, Debug)]
enum Precondition {
    /// `If-None-Match: *`
    Absent,
    /// `If-Match: <version>`
    Matches(Version),
}

impl InFlight {
    /// Whether a read is in flight. A superseded read counts too: responses carry no id, so if we
    /// sent a second read, we would mistake the first one's stale response for it.
    pub(super) fn is_reading(&self) -> bool {
        !matches!(self.read, ReadState::Idle)
    }

    pub(super) fn is_writing(&self) -> bool {
        self.write.is_some()
    }

    /// Whether the write in flight changes the entry for `id`. If so, the snapshot is about to be
    /// outdated for `id`, and its owner waits for the write's outcome before drawing any
    /// conclusion.
    pub(super) fn is_writing_for(&self, id: HolderId) -> bool {
        self.write.as_ref().is_some_and(|write| write.mutation_for(id).is_some())
    }

    pub(super) fn is_querying(&self) -> bool {
        self.query.is_some()
    }

    pub(super) fn is_checking_store(&self) -> bool {
        matches!(self.query.as_deref(), Some(PendingQuery { query: Query::CheckStore, .. }))
    }

    /// Whether a write that we gave up on may still be applied.
    pub(super) fn has_ambiguous_write(&self) -> bool {
        self.ambiguous_write.is_some()
    }

    /// Returns the start of the request that is blocking acquisitions, if any. Acquisitions give up
    /// if that request takes too long.
    ///
    /// If several requests are in flight, this reports the write until it completes, then the read,
    /// and then the query.
    ///
    /// The store check doesn't count. It can take longer than a caller's timeout, so a program with
    /// short timeouts would never get its first lock.
    pub(super) fn blocking_request(&self) -> Option<RequestStart> {
        if let Some(write) = &self.write {
            return Some(write.start);
        }
        // A superseded read also blocks: acquisitions send nothing until its response arrives.
        if let ReadState::Pending(start) | ReadState::Superseded(start) = self.read {
            return Some(start);
        }
        match self.query.as_deref()? {
            PendingQuery { query: Query::CheckStore, .. } => None,
            PendingQuery { start, .. } => Some(*start),
        }
    }

    pub(super) fn on_read_sent(&mut self, start: RequestStart) {
        debug_assert!(!self.is_reading(), "only one read may be in flight");
        debug_assert!(!self.is_writing(), "a read beside our own write could see either version");
        self.read = ReadState::Pending(start);
    }

    /// Returns when the read was sent, or `None` if its response must be discarded. The `Idle` case
    /// is only defensive, because each read gets exactly one response.
    pub(super) fn on_read_finished(&mut self) -> Option<RequestStart> {
        match std::mem::take(&mut self.read) {
            ReadState::Pending(start) => Some(start),
            ReadState::Superseded(_) | ReadState::Idle => None,
        }
    }

    /// Marks any read in flight as superseded, because we're about to learn of a newer record than
    /// that read may return.
    fn supersede_read(&mut self) {
        if let ReadState::Pending(start) = self.read {
            self.read = ReadState::Superseded(start);
        }
    }

    /// Tracks a new write. A read that is still in flight could return the record from before this
    /// write, so its response will be discarded.
    pub(super) fn on_write_sent(&mut self, write: PendingWrite) {
        debug_assert!(!self.is_writing(), "only one write may be in flight");
        self.supersede_read();
        self.write = Some(Box::new(write));
    }

    /// Returns the completed write, which allows the next one to be sent. `None` would mean a
    /// response without a write, which the driver never delivers.
    pub(super) fn on_write_finished(&mut self) -> Option<Box<PendingWrite>> {
        self.write.take()
    }

    /// Remembers that a write over `expected` (`None` for a creation) may still be applied.
    ///
    /// One slot is enough. An earlier ambiguous write either has the same precondition, or was
    /// settled when a snapshot showed a different version.
    pub(super) fn on_write_ambiguous(&mut self, expected: Option<&Version>) {
        self.ambiguous_write = Some(match expected {
            Some(version) => Precondition::Matches(version.clone()),
            None => Precondition::Absent,
        });
    }

    /// Forgets the ambiguous write once a snapshot shows that its precondition no longer holds.
    ///
    /// By then, either the write was applied and the record shows it, or another write won and the
    /// store will reject ours whenever it arrives. Forgetting it sooner would end cleanups while
    /// their entries could still appear. Keeping it longer would make cleanups rewrite the record
    /// needlessly.
    pub(super) fn on_snapshot(&mut self, snapshot: &Snapshot) {
        let may_still_apply = match &self.ambiguous_write {
            Some(Precondition::Absent) => snapshot.has_version(None),
            Some(Precondition::Matches(expected)) => snapshot.has_version(Some(expected)),
            None => false,
        };
        if !may_still_apply {
            self.ambiguous_write = None;
        }
    }

    pub(super) fn on_query_sent(&mut self, query: PendingQuery) {
        debug_assert!(!self.is_querying(), "only one query may be in flight");
        self.query = Some(Box::new(query));
    }

    /// Returns the completed query. As with writes, this is never `None` in practice.
    pub(super) fn on_query_finished(&mut self) -> Option<PendingQuery> {
        self.query.take().map(|query| *query)
    }
}

impl PendingWrite {
    /// Returns this write's mutation for `id`, if any.
    pub(super) fn mutation_for(&self, id: HolderId) -> Option<Mutation> {
        self.mutations.iter().find(|(owner, _)| *owner == id).map(|(_, mutation)| *mutation)
    }

    /// Whether this write contains the `wanted` mutation for any id.
    pub(super) fn contains(&self, wanted: Mutation) -> bool {
        self.mutations.iter().any(|(_, mutation)| *mutation == wanted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::testing::{START, absent, found, token, version};
    use crate::record::Kind;

    const SENT: RequestStart = RequestStart { at: START, last_op: OpId::FIRST };

    fn record() -> Record {
        Record::free(Kind::Lock, 1, token(1))
    }

    #[test]
    fn read_that_a_write_has_overtaken_is_discarded() {
        let mut in_flight = InFlight::default();
        in_flight.on_read_sent(SENT);

        in_flight.on_write_sent(PendingWrite {
            start: SENT,
            source: WriteSource::Leases,
            record: record().into(),
            mutations: Vec::new(),
            takeover: None,
        });

        assert!(in_flight.is_reading(), "no second read may be sent yet");
        assert!(in_flight.on_read_finished().is_none());
        assert!(!in_flight.is_reading());
    }

    #[test]
    fn timed_out_creation_stays_ambiguous_while_the_record_is_absent() {
        let mut in_flight = InFlight::default();
        in_flight.on_write_ambiguous(None);

        in_flight.on_snapshot(&Snapshot::default().after_read(absent()));

        assert!(in_flight.has_ambiguous_write(), "the creation may still arrive");
    }

    #[test]
    fn timed_out_write_is_settled_by_any_other_version() {
        let mut in_flight = InFlight::default();
        in_flight.on_write_ambiguous(Some(&version(1)));

        in_flight.on_snapshot(&Snapshot::default().after_read(found(record(), 1)));
        assert!(in_flight.has_ambiguous_write());

        in_flight.on_snapshot(&Snapshot::default().after_read(found(record(), 2)));
        assert!(!in_flight.has_ambiguous_write());
    }

    #[test]
    fn check_of_the_store_counts_against_no_timeout() {
        let mut in_flight = InFlight::default();
        let requester = Requester::Acquire(OpId::FIRST);

        in_flight.on_query_sent(PendingQuery { start: SENT, requester, query: Query::CheckStore });

        assert!(in_flight.blocking_request().is_none());
    }
}
