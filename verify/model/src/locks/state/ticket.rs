//! What a state knows of a ticket.

use proto::record::Ticket;

use crate::locks::shared::Shared;
use crate::locks::terms::address::AcquisitionId;

/// The ticket that all bystanders share. They are holders without a machine, which only serve to
/// make the record crowded.
pub(crate) const BYSTANDERS: AcquisitionId = AcquisitionId::ticket(3, 0);

/// What the world knows of one ticket, until nothing is left of it.
#[derive(Clone, Hash)]
pub(crate) struct KnownTicket {
    pub(crate) ticket: Shared<Ticket>,
    pub(crate) stage: TicketStage,
    /// The tickets with an earlier place that were open before this one existed. A listing that
    /// shows this one cannot have been too early for them.
    pub(crate) behind: Vec<AcquisitionId>,
    pub(crate) was_admitted: bool,
    /// The acquisitions of others while it has waited in the folder, if the world counts them.
    pub(crate) passes: u8,
    /// Whether its creation arrived when its owner no longer waited for that.
    pub(crate) is_late: bool,
    /// Whether it has ever been ended or deleted. A late write may have brought it back since.
    pub(crate) has_ended: bool,
}

impl KnownTicket {
    pub(crate) fn new(ticket: Shared<Ticket>, stage: TicketStage) -> Self {
        Self {
            ticket,
            stage,
            behind: Vec::new(),
            was_admitted: false,
            passes: 0,
            is_late: false,
            has_ended: false,
        }
    }
}

/// How far its owner has come with a ticket.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum TicketStage {
    /// Its creation began at this tick.
    Opening(u8),
    Open,
    /// Its owner has been told not to use it.
    Failed,
    /// Its owner waits for its renewals to stop, and then for its deletion.
    Closing {
        deletes: bool,
    },
    /// Its owner has finished with it, or has crashed.
    Closed,
}
