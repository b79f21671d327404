//! The ticket objects that a holder has listed, to copy them into the record with its release.

use crate::protocol::admission::ListedTickets;

/// An acquisition starts its listing shortly before its turn, and passes it on to its lease.
#[derive(Clone, Debug, Default)]
pub(in crate::machine) enum Listing {
    #[default]
    NotStarted,
    InFlight,
    Done(Box<ListedTickets>),
}

impl Listing {
    /// Whether the listing has been sent and has no response yet. Only then can it be worth holding
    /// a release back for it.
    pub(in crate::machine) fn is_in_flight(&self) -> bool {
        matches!(self, Self::InFlight)
    }

    /// The listed tickets. `None` without a response, and the release then copies none. Their
    /// owners have to wait for a later holder, or write their tickets themselves.
    pub(in crate::machine) fn tickets(&self) -> Option<&ListedTickets> {
        match self {
            Self::Done(tickets) => Some(tickets),
            Self::NotStarted | Self::InFlight => None,
        }
    }

    /// Takes the response. If the listing was called off meanwhile, because its owner lost a race,
    /// the response is ignored: it would be out of date by the time that owner gets the lock.
    pub(in crate::machine) fn on_listed(&mut self, tickets: ListedTickets) {
        if !matches!(self, Self::NotStarted) {
            *self = Self::Done(Box::new(tickets));
        }
    }
}
