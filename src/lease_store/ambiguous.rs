//! Remembers the ids of acquisitions whose write may still be applied.
//!
//! A `LeaseStore` has no task that could clean up after a timeout or a dropped future. Such an
//! acquisition may leave an entry that nobody knows, and that blocks the lock for a TTL. So we keep
//! its id, and the next equal acquisition uses it again, and adopts the entry (hazard H2).
//!
//! An id is used by one acquisition at a time, and becomes at most one lease. Two acquisitions with
//! the same id would both take the entry for theirs, and both hold the lock.

use std::collections::HashMap;
use std::time::Duration;

use object_store::path::Path;

use crate::record::Mode;
use crate::runtime::mutex::Mutex;
use crate::storage::Version;
use crate::types::holder::HolderId;

/// The parts of an entry that no renewal changes. An acquisition can only adopt an entry that
/// agrees in these: a writer must not adopt a reader's, nor trust a longer TTL than contenders do.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct EntryShape {
    pub(super) key: Path,
    pub(super) mode: Mode,
    pub(super) ttl: Duration,
}

/// The ids that no acquisition is using now.
#[derive(Default)]
pub(super) struct AmbiguousIds {
    ids: Mutex<HashMap<EntryShape, UsedId>>,
}

struct UsedId {
    id: HolderId,
    /// The version that the last write with this id expected, or `None` if it was a creation.
    expected: Option<Version>,
}

impl AmbiguousIds {
    /// Begins an acquisition. It takes the id that an equal one has left, if any, out of the map.
    pub(super) fn check_out(&self, shape: EntryShape) -> AcquisitionId<'_> {
        let id = self.ids.lock().remove(&shape);
        AcquisitionId { pool: self, shape, id }
    }
}

/// The id of one acquisition. If it is dropped while it has one, the next acquisition gets it.
pub(super) struct AcquisitionId<'a> {
    pool: &'a AmbiguousIds,
    shape: EntryShape,
    id: Option<UsedId>,
}

impl AcquisitionId<'_> {
    pub(super) fn get(&self) -> Option<HolderId> {
        self.id.as_ref().map(|used| used.id)
    }

    /// The id for a write that expects `version`. It calls `new_id` if it has none.
    pub(super) fn for_write(
        &mut self,
        version: Option<&Version>,
        new_id: impl FnOnce() -> HolderId,
    ) -> HolderId {
        let id = self.get().unwrap_or_else(new_id);
        self.id = Some(UsedId { id, expected: version.cloned() });
        id
    }

    /// Whether the record, which now has `version`, has changed since the last write with this id
    /// was decided.
    pub(super) fn has_record_changed(&self, version: Option<&Version>) -> bool {
        match (self.id.as_ref().map(|used| &used.expected), version) {
            (None, _) | (Some(None), None) => false,
            (Some(Some(expected)), Some(version)) => !expected.is(version),
            (Some(_), _) => true,
        }
    }

    /// Makes sure that no acquisition uses the current id again.
    pub(super) fn retire(&mut self) {
        self.id = None;
    }
}

impl Drop for AcquisitionId<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id.take() {
            self.pool.ids.lock().insert(self.shape.clone(), id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: HolderId = HolderId::from_random(1);

    fn shape(mode: Mode) -> EntryShape {
        EntryShape { key: "x.lock".into(), mode, ttl: Duration::from_secs(30) }
    }

    #[test]
    fn id_of_a_dropped_acquisition_goes_to_exactly_one_equal_acquisition() {
        let pool = AmbiguousIds::default();
        pool.check_out(shape(Mode::Shared)).for_write(None, || ID);

        let writer = pool.check_out(shape(Mode::Exclusive));
        let first = pool.check_out(shape(Mode::Shared));
        let second = pool.check_out(shape(Mode::Shared));

        assert_eq!([writer.get(), first.get(), second.get()], [None, Some(ID), None]);
    }

    #[test]
    fn retired_id_is_not_used_again() {
        let pool = AmbiguousIds::default();
        let mut id = pool.check_out(shape(Mode::Shared));
        id.for_write(None, || ID);
        id.retire();
        drop(id);

        assert_eq!(pool.check_out(shape(Mode::Shared)).get(), None);
    }
}
