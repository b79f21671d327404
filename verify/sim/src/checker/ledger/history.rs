//! Records what the users of one lock saw, for the linearizability check at the end of a run.
//!
//! That check, in `leaselock_history`, knows nothing about the protocol, so it gives a second
//! opinion on the rest of the checker. It needs events in the order in which they happened, but a
//! holder learns of a loss only after the fact. We therefore reserve a slot for the end of each
//! hold, and fill it in later.

use leaselock_history::{History, NotLinearizable};

/// The events so far, in order. `None` is a slot reserved for the end of a hold.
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

    /// Reserves a slot for the end of a hold that will be reported later. If a holder loses its
    /// lease, its hold counts as ending from its last check.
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
