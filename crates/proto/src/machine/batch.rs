//! Combines several tasks' changes to the record into one write.
//!
//! A process has only one write per record in flight. To save a hundred readers of one lock from
//! needing a hundred round trips, each task adds its change, a *mutation*, to a shared write batch.
//! Each mutation is computed by a pure function in [`crate::protocol`], from the record with all
//! earlier mutations applied.
//!
//! No reply is ever based on a write batch, because the write may fail.

use crate::machine::op::OpId;
use crate::machine::snapshot::Snapshot;
use crate::protocol::expiry::ExpiryRule;
use crate::record::Record;
use crate::types::holder::HolderId;
use crate::types::time::BootTime;

/// What a write does for one id in the record. Once the write completes, this tells the id's owner
/// what succeeded or failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mutation {
    /// Adds an acquisition's entry, or renews the entry before its first guard is made.
    Acquire,
    /// Sets `wanted_since`, to show that there is a waiter.
    SetWantedSince,
    /// Removes other holders' expired entries, on behalf of a waiter whose turn hasn't come.
    RemoveExpired,
    /// An automatic renewal.
    Renew,
    /// A renewal that also reserves fencing tokens for hand-offs.
    ReserveTokens(u64),
    /// A renewal or downgrade requested by a guard.
    LeaseOp(OpId),
    /// Copies a break from the ticket's record, so that the entry expires.
    RecordBreak,
    /// Removes the entry of a guard that has ended.
    Release,
    /// Removes an unused entry, or clears the `wanted_since` of a waiter that has left.
    Cleanup,
}

/// The next write, under construction.
#[derive(Debug, Default)]
pub(super) struct WriteBatch {
    /// `None` until the first mutation.
    contents: Option<BatchContents>,
}

/// The contents of a non-empty write batch.
#[derive(Debug)]
pub(super) struct BatchContents {
    /// The record with all mutations applied, but without its new nonce.
    pub(super) record: Box<Record>,
    pub(super) mutations: Vec<(HolderId, Mutation)>,
    /// The driver doesn't start a retry of the write after this time.
    pub(super) deadline: BootTime,
    /// If this write replaces an expired holder, the rule that proved the expiry.
    pub(super) takeover: Option<ExpiryRule>,
}

impl WriteBatch {
    /// Creates a write that belongs to no id. Updates are sent this way.
    pub(super) fn replacing(record: Record, deadline: BootTime) -> Self {
        let record = Box::new(record);
        let contents = BatchContents { record, mutations: Vec::new(), deadline, takeover: None };
        Self { contents: Some(contents) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.contents.is_none()
    }

    /// Returns the record with all mutations so far applied. The next mutation must start from this
    /// record, or it would undo the earlier ones.
    pub(super) fn current<'a>(&'a self, snapshot: &'a Snapshot) -> Option<&'a Record> {
        match &self.contents {
            Some(contents) => Some(&contents.record),
            None => snapshot.record(),
        }
    }

    /// Adds a mutation for `id`. `record` is [`current`](Self::current) with that mutation applied.
    ///
    /// `deadline` is when the mutation stops being useful to its owner. The batch keeps the
    /// earliest deadline, so that no owner waits through retries that only a later deadline allows.
    pub(super) fn push(
        &mut self,
        record: Box<Record>,
        id: HolderId,
        mutation: Mutation,
        deadline: BootTime,
    ) {
        match &mut self.contents {
            Some(contents) => {
                contents.record = record;
                contents.mutations.push((id, mutation));
                contents.deadline = contents.deadline.min(deadline);
            }
            None => {
                let mutations = vec![(id, mutation)];
                self.contents = Some(BatchContents { record, mutations, deadline, takeover: None });
            }
        }
    }

    /// Notes that the last mutation replaced an expired holder. This is only for logs and metrics,
    /// which report the first takeover in each write batch.
    pub(super) fn on_takeover(&mut self, rule: ExpiryRule) {
        debug_assert!(!self.is_empty(), "a takeover is part of a mutation");
        if let Some(contents) = &mut self.contents {
            contents.takeover.get_or_insert(rule);
        }
    }

    /// Returns the record so far, or `None` if the write batch is empty.
    pub(super) fn record_mut(&mut self) -> Option<&mut Record> {
        Some(&mut self.contents.as_mut()?.record)
    }

    /// Returns the record so far, if a mutation has added or removed one of our holders. Such a
    /// write also admits waiters from the queue.
    ///
    /// [`Mutation::RemoveExpired`] admits nobody, because the first waiter just failed to act and
    /// may be dead. We can soon skip a dead waiter's ticket, but if we admitted it, we might have
    /// to watch its entry for another TTL.
    pub(super) fn record_with_new_holders(&mut self) -> Option<&mut Record> {
        let contents = self.contents.as_mut()?;
        let changes_holders = |(_, mutation): &(HolderId, Mutation)| {
            matches!(mutation, Mutation::Acquire | Mutation::Release | Mutation::Cleanup)
        };
        if contents.mutations.iter().any(changes_holders) {
            Some(&mut contents.record)
        } else {
            None
        }
    }

    /// Returns the contents to write, if any.
    pub(super) fn finish(self) -> Option<BatchContents> {
        self.contents
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::machine::testing::{START, found, id, token};
    use crate::record::Kind;

    fn record(counter: u64) -> Box<Record> {
        Record::free(Kind::Lock, 1, token(counter)).into()
    }

    #[test]
    fn each_mutation_starts_from_the_one_before() {
        let snapshot = Snapshot::default().after_read(found(*record(1), 1));
        let mut batch = WriteBatch::default();
        assert_eq!(batch.current(&snapshot).unwrap().token, token(1));

        batch.push(record(2), id(1), Mutation::Acquire, START.boot);

        assert_eq!(batch.current(&snapshot).unwrap().token, token(2));
    }

    #[test]
    fn least_patient_owner_sets_the_deadline() {
        let after = |seconds| START.boot.plus(Duration::from_secs(seconds));
        let mut batch = WriteBatch::default();

        batch.push(record(1), id(1), Mutation::Renew, after(20));
        batch.push(record(1), id(2), Mutation::Release, after(3));
        batch.push(record(1), id(3), Mutation::Renew, after(9));

        assert_eq!(batch.finish().unwrap().deadline, after(3));
    }
}
