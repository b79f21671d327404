//! History that the invariants need, but that the records no longer show.
//!
//! A [`Past`] also stores the first violated invariant, for the search to pick up.

use proto::types::holder::HolderId;
use proto::types::token::FencingToken;

use crate::locks::terms::address::AcquisitionId;
use crate::locks::terms::invariant::Invariant;

/// One fact about the past that an invariant needs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Note {
    Left(HolderId),
    /// An operator removed this entry, possibly without its holder knowing.
    Overridden(HolderId),
    /// The machine has finished cleaning up after an acquisition that ended without a guard.
    Undone(AcquisitionId),
    /// Time passed while this process's listing was in flight, so it may have stopped waiting for
    /// the listing.
    ListingMissed(u8),
    /// The result of the run with this token has been in the record. `Refused` means that the run
    /// has reported that its result never will be.
    Recorded(FencingToken),
    Refused(FencingToken),
}

#[derive(Clone, Default, Hash)]
pub(crate) struct Past {
    pub(crate) notes: Vec<Note>,
    /// The largest token granted to an exclusive guard. `counter` is the largest counter that the
    /// lock's record has had.
    pub(crate) granted: Option<FencingToken>,
    pub(crate) counter: Option<FencingToken>,
    pub(crate) broken: Option<Invariant>,
}

impl Past {
    pub(crate) fn add(&mut self, note: Note) {
        if let Err(index) = self.notes.binary_search(&note) {
            self.notes.insert(index, note);
        }
        if let Note::Recorded(token) | Note::Refused(token) = note {
            let is_both = self.has(Note::Recorded(token)) && self.has(Note::Refused(token));
            self.check(!is_both, Invariant::RefusedIsNeverRecorded);
        }
    }

    pub(crate) fn has(&self, note: Note) -> bool {
        self.notes.contains(&note)
    }

    pub(crate) fn is_undone(&self, acquisition: AcquisitionId) -> bool {
        self.has(Note::Undone(acquisition))
    }

    pub(crate) fn check(&mut self, holds: bool, invariant: Invariant) {
        self.broken = self.broken.or((!holds).then_some(invariant));
    }
}
