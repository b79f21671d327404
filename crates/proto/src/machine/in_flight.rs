//! Tracks the requests for one record that the store has not answered yet.
//!
//! We send one write at a time, because each write is a compare-and-swap on the version that we
//! last saw: of two concurrent writes, one would be certain to fail (hazard H12). A write does not
//! wait for a read or a query, though, since a slow poll must never delay a renewal. They can
//! therefore overlap, and the store may answer them in either order. This module makes that safe.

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

/// At most one read, one write and one query.
#[derive(Clone, Debug, Default)]
pub(super) struct InFlight {
    read: ReadState,
    write: Option<Box<PendingWrite>>,
    query: Option<Box<PendingQuery>>,
    /// The precondition of an earlier write whose outcome we never learned.
    ///
    /// A write that timed out may still be on its way, and the store will apply it for as long as
    /// its precondition holds. During that time, a record without our entry does not prove that
    /// the write has failed (hazard H2).
    ambiguous_write: Option<Precondition>,
}

/// When a request was sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestStart {
    pub(super) at: ClockReading,
    /// The newest operation that existed then. The response may be stale for later operations, so
    /// its result, or its failure, applies only to operations up to this one.
    pub(super) last_op: OpId,
}

/// Whether a read may be answered with "not modified".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadMode {
    /// The store sends the record and its `Last-Modified` time in any case.
    Full,
    /// The store sends them only if the record has changed since the snapshot.
    IfChanged,
}

#[derive(Clone, Copy, Debug, Default)]
enum ReadState {
    #[default]
    Idle,
    Pending(RequestStart),
    /// The read is still on its way, but the record may have changed since it was sent.
    ///
    /// We discard its response. Otherwise a slow read could replace the record that we have just
    /// written with an older one, and a holder would conclude that it had lost its lease.
    Superseded(RequestStart),
}

/// A write that has been sent.
#[derive(Clone, Debug)]
pub(super) struct PendingWrite {
    pub(super) start: RequestStart,
    pub(super) source: WriteSource,
    pub(super) record: Arc<Record>,
    pub(super) mutations: Vec<(HolderId, Mutation)>,
    /// The rule by which a holder that it replaces has expired.
    pub(super) takeover: Option<ExpiryRule>,
}

/// The part of the machine that has made a write, and has to learn its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteSource {
    /// Held leases and cleanups, which share their writes.
    Leases,
    Acquirers,
    Update,
}

/// A query that has been sent.
#[derive(Clone, Debug)]
pub(super) struct PendingQuery {
    pub(super) start: RequestStart,
    pub(super) requester: Requester,
    pub(super) query: Query,
}

/// On whose behalf a query is sent.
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
    /// Whether a read has no response yet. A superseded one counts too: responses carry no id, so
    /// we would take its stale response for that of a second read.
    pub(super) fn is_reading(&self) -> bool {
        !matches!(self.read, ReadState::Idle)
    }

    pub(super) fn is_writing(&self) -> bool {
        self.write.is_some()
    }

    /// Whether the write in flight changes the entry of `id`. The snapshot is then
    /// about to be out of date for `id`, so its owner waits for the outcome before it concludes
    /// anything.
    pub(super) fn is_writing_for(&self, id: HolderId) -> bool {
        self.write.as_ref().is_some_and(|write| write.mutation_for(id).is_some())
    }

    pub(super) fn is_querying(&self) -> bool {
        self.query.is_some()
    }

    pub(super) fn is_checking_store(&self) -> bool {
        matches!(self.query.as_deref(), Some(PendingQuery { query: Query::CheckStore, .. }))
    }

    /// Whether a write that we have given up on may still be applied.
    pub(super) fn has_ambiguous_write(&self) -> bool {
        self.ambiguous_write.is_some()
    }

    /// When the request was sent that keeps acquisitions from sending their own, if there is one.
    /// They give up if it takes too long. If several are in flight, we name the write before the
    /// read and the read before the query, and the next one's turn comes when that has ended.
    ///
    /// The check of the store does not count. It can take longer than a caller's timeout, and a
    /// program with short timeouts would otherwise never get its first lock.
    pub(super) fn blocking_request(&self) -> Option<RequestStart> {
        if let Some(write) = &self.write {
            return Some(write.start);
        }
        // A superseded read blocks too: acquisitions send nothing until its response has arrived.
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

    /// Returns when the read was sent, or `None` if its response must be discarded. `Idle` is
    /// merely defensive, since each read is answered once.
    pub(super) fn on_read_finished(&mut self) -> Option<RequestStart> {
        match std::mem::take(&mut self.read) {
            ReadState::Pending(start) => Some(start),
            ReadState::Superseded(_) | ReadState::Idle => None,
        }
    }

    /// Marks the read in flight as stale, because we are about to know a newer record than it may
    /// return. With no read in flight, or one that is marked already, there is nothing to do.
    fn supersede_read(&mut self) {
        if let ReadState::Pending(start) = self.read {
            self.read = ReadState::Superseded(start);
        }
    }

    /// Notes the write. A read that is still in flight may now return the record from before it, so
    /// that read's response will be discarded.
    pub(super) fn on_write_sent(&mut self, write: PendingWrite) {
        debug_assert!(!self.is_writing(), "only one write may be in flight");
        self.supersede_read();
        self.write = Some(Box::new(write));
    }

    /// Returns the write that has been answered, which frees the way for the next. `None` would be
    /// a response without a write, which the driver never gives.
    pub(super) fn on_write_finished(&mut self) -> Option<Box<PendingWrite>> {
        self.write.take()
    }

    /// Remembers that a write over `expected` (`None` for a creation) may still be applied. One
    /// slot is enough: an earlier ambiguous write either has the same precondition, or was settled
    /// by the snapshot that showed another version.
    pub(super) fn on_write_ambiguous(&mut self, expected: Option<&Version>) {
        self.ambiguous_write = Some(match expected {
            Some(version) => Precondition::Matches(version.clone()),
            None => Precondition::Absent,
        });
    }

    /// Forgets the ambiguous write once the store has shown that its precondition no longer holds.
    ///
    /// Either that write has been applied, in which case the record shows it, or another one came
    /// first and the store will reject ours whenever it arrives. Forgetting it sooner would end
    /// cleanups while their entries can still appear. Keeping it longer would make them rewrite the
    /// record for nothing.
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

    /// Returns the query that has been answered. As with writes, there always is one.
    pub(super) fn on_query_finished(&mut self) -> Option<PendingQuery> {
        self.query.take().map(|query| *query)
    }
}

impl PendingWrite {
    /// What this write does for `id`, if anything.
    pub(super) fn mutation_for(&self, id: HolderId) -> Option<Mutation> {
        self.mutations.iter().find(|(owner, _)| *owner == id).map(|(_, mutation)| *mutation)
    }

    /// Whether it has a mutation of this kind, for any id.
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
