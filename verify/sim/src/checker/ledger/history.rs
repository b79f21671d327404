//! Records what the users of one lock saw, for the linearizability check at the end of a run.
//!
//! That check, in `leaselock_history`, knows nothing of the protocol, so it is a second opinion on
//! the rest of the checker. It needs the events in the order in which they happened. A holder
//! learns of a loss only afterwards, so a slot is reserved for that end and filled later.

use leaselock_history::{History, NotLinearizable};

/// Recorded events, with reserved slots for ends whose time becomes known later.
#[derive(Debug, Default)]
pub(crate) struct Recording(Vec<Option<(usize, UserEvent)>>);

#[derive(Clone, Copy, Debug)]
pub(crate) enum UserEvent {
    Acquiring,
    Acquired(Option<u64>),
    Trusted(u64),
    Ending(u64),
    Ended,
}

impl Recording {
    pub(crate) fn add(&mut self, user: usize, seen: UserEvent) {
        self.0.push(Some((user, seen)));
    }

    /// Reserves a slot for an end that is reported later. A holder that loses its lease begins to
    /// end at its last check.
    pub(crate) fn reserve_slot(&mut self) -> usize {
        self.0.push(None);
        self.0.len() - 1
    }

    pub(crate) fn fill_slot(&mut self, place: usize, user: usize, seen: UserEvent) {
        self.0[place] = Some((user, seen));
    }

    pub(crate) fn check(&self) -> Result<(), NotLinearizable> {
        let mut history = History::default();
        for (user, seen) in self.0.iter().flatten() {
            match *seen {
                UserEvent::Acquiring => history.acquiring(*user),
                UserEvent::Acquired(token) => history.acquired(*user, token),
                UserEvent::Trusted(token) => history.trusted(*user, token),
                UserEvent::Ending(token) => history.ending(*user, token),
                UserEvent::Ended => history.ended(*user),
            }
        }
        history.check()
    }
}
