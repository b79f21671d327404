//! The facts that an invariant needs and that the records no longer show.
//!
//! A [`Past`] also keeps the first invariant that was broken, where the search finds it.

use proto::types::holder::HolderId;
use proto::types::token::FencingToken;

use crate::locks::terms::address::AcquisitionId;
use crate::locks::terms::invariant::Invariant;

/// A fact about the past that an invariant needs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Note {
    Left(HolderId),
    /// An operator has removed the entry, and its holder may not know.
    Overridden(HolderId),
    /// The machine has finished with an acquisition that ended without a guard.
    Undone(AcquisitionId),
    /// This process may have stopped waiting for a listing, because time has passed meanwhile.
    ListingMissed(u8),
    /// The run with this token has had its result in the record, or has reported that it never
    /// will.
    Recorded(FencingToken),
    Refused(FencingToken),
}

#[derive(Clone, Default, Hash)]
pub(crate) struct Past {
    pub(crate) notes: Vec<Note>,
    /// The largest token of an exclusive guard, and the largest counter of the lock's record.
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
