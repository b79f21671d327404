//! Tracks breaks on the holder's side.
//!
//! An operator *breaks* a lease to take the lock away from its holder. The break ends the guard,
//! but the entry stays in the record until the holder has stopped its work or the lease has
//! expired. Otherwise the next holder could start while the old one is still working (hazard H47).
//!
//! A lease that renews its own entry sees the break at its next renewal. A lease *under a ticket*
//! doesn't, because it renews only its ticket (its place in the lock's queue), which is a separate
//! record. So the operator also writes the break into the ticket's record. The ticket's state
//! collects these breaks, and each lease under it looks up its own entry there (hazard H48).

use std::collections::BTreeMap;

use leaselock_io::runtime::clock::ClockReading;
use proto::lease::LossReason;
use proto::types::holder::HolderId;

/// The break state of one lease. For a ticket, this includes the breaks of the entries under it.
#[derive(Debug, Default)]
pub(super) struct Breaks {
    /// Allocated lazily, because breaks are rare and a process may hold thousands of leases.
    known: Option<Box<KnownBreaks>>,
}

#[derive(Debug, Default)]
struct KnownBreaks {
    /// The broken entries under this ticket. They are kept here because a break may arrive before
    /// the entry's guard is created.
    entries: BTreeMap<HolderId, BrokenEntry>,
    /// Whether the holder of this lease has stopped its work after a break.
    is_acknowledged: bool,
}

/// The break of an entry under a ticket.
#[derive(Debug)]
pub(super) struct BrokenEntry {
    pub(super) reason: LossReason,
    /// The start of the ticket's validity when we first saw the break.
    ///
    /// Later ticket renewals don't extend this entry. Contenders treat a broken entry as expired
    /// one TTL after the break, no matter how long its ticket lasts.
    pub(super) valid_from: ClockReading,
}

impl Breaks {
    /// Records that the entry `id` under this ticket is broken.
    ///
    /// A repeated report of the same break is ignored, so that the entry's deadline never moves.
    pub(super) fn on_entry_broken(&mut self, id: HolderId, broken: BrokenEntry) {
        self.known.get_or_insert_default().entries.entry(id).or_insert(broken);
    }

    /// Returns the break of the entry `id` under this ticket, if we've seen one. The entry's lease
    /// calls this on every refresh, and is lost if there is a break.
    pub(super) fn broken_entry(&self, id: HolderId) -> Option<&BrokenEntry> {
        self.known.as_ref()?.entries.get(&id)
    }

    /// Records that the holder of this broken lease has stopped.
    ///
    /// Returns true if the caller should release the entry. Only the first call does, so releasing
    /// the guard and then dropping it sends only one release.
    pub(super) fn acknowledge(&mut self) -> bool {
        let known = self.known.get_or_insert_default();
        let is_first = !known.is_acknowledged;
        known.is_acknowledged = true;
        is_first
    }

    /// Whether the holder of this broken lease has stopped. Until then, we must not remove its
    /// entry.
    pub(super) fn is_acknowledged(&self) -> bool {
        self.known.as_ref().is_some_and(|known| known.is_acknowledged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::state::testing::{at, id};

    fn broken(valid_from: ClockReading) -> BrokenEntry {
        BrokenEntry { reason: LossReason::Broken { by: None, reason: None }, valid_from }
    }

    #[test]
    fn first_sighting_of_a_break_fixes_the_deadline() {
        let mut breaks = Breaks::default();

        breaks.on_entry_broken(id(1), broken(at(100)));
        breaks.on_entry_broken(id(1), broken(at(110)));

        assert_eq!(breaks.broken_entry(id(1)).unwrap().valid_from, at(100));
        assert!(breaks.broken_entry(id(2)).is_none());
    }

    #[test]
    fn break_is_acknowledged_once() {
        let mut breaks = Breaks::default();

        assert!(breaks.acknowledge());
        assert!(!breaks.acknowledge());
        assert!(breaks.is_acknowledged());
    }
}
