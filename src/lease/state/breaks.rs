//! Breaks, as the process that holds the lease knows them.
//!
//! An operator *breaks* a lease to take a lock away from its holder. The break ends the guard, but
//! the entry stays in the record until the holder has stopped its work or the lease has expired.
//! Otherwise the next holder could start while the old one is still working (hazard H47).
//!
//! A lease with its own renewals finds the break in its record at the next renewal. A lease under a
//! ticket does not, because only the ticket's record is renewed. The operator therefore writes
//! the break into the ticket's record too. The ticket's state keeps these breaks, and each lease
//! under it looks its own entry up (hazard H48).

use std::collections::BTreeMap;

use proto::lease::LossReason;
use proto::types::holder::HolderId;

use crate::runtime::clock::ClockReading;

/// What one lease knows about breaks: its own, and for a ticket those of the entries under it.
#[derive(Debug, Default)]
pub(super) struct Breaks {
    /// Allocated at the first use, because few leases ever need it and a process may hold
    /// thousands.
    known: Option<Box<KnownBreaks>>,
}

#[derive(Debug, Default)]
struct KnownBreaks {
    /// The broken entries under this ticket. We keep them because the break of an entry may arrive
    /// before its guard is made.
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
    /// Later renewals of the ticket do not count for this entry. Contenders let a broken entry
    /// expire one TTL after the break, however long its ticket lives on.
    pub(super) valid_from: ClockReading,
}

impl Breaks {
    /// Records that the entry `id` under this ticket is broken.
    ///
    /// If we see the same break again, the first sighting counts, so that the entry's deadline
    /// never moves.
    pub(super) fn on_entry_broken(&mut self, id: HolderId, broken: BrokenEntry) {
        self.known.get_or_insert_default().entries.entry(id).or_insert(broken);
    }

    /// The break of the entry `id` under this ticket, if we have seen one. The lease of that entry
    /// asks at each refresh, and is lost if there is one.
    pub(super) fn broken_entry(&self, id: HolderId) -> Option<&BrokenEntry> {
        self.known.as_ref()?.entries.get(&id)
    }

    /// Records that the holder of this broken lease has stopped. Only the first call returns true.
    /// Its caller releases the entry, so a release and the drop of the guard after it send only
    /// one.
    pub(super) fn acknowledge(&mut self) -> bool {
        let known = self.known.get_or_insert_default();
        let is_first = !known.is_acknowledged;
        known.is_acknowledged = true;
        is_first
    }

    /// Whether the holder of this broken lease has stopped. Until then its entry has to stay.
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
