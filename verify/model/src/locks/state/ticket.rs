//! The model's bookkeeping for each ticket.

use proto::record::Ticket;

use crate::locks::shared::Shared;
use crate::locks::terms::address::AcquisitionId;

/// The ticket that all bystanders share. Bystanders are holders without a state machine, which
/// exist only to make the record crowded.
pub(crate) const BYSTANDERS: AcquisitionId = AcquisitionId::ticket(3, 0);

/// What the world knows about one ticket. Kept until no trace of the ticket remains.
#[derive(Clone, Hash)]
pub(crate) struct KnownTicket {
    pub(crate) ticket: Shared<Ticket>,
    pub(crate) stage: TicketStage,
    /// The tickets ahead of this one that were already open before it existed. Any listing that
    /// shows this ticket was made late enough to show those too.
    pub(crate) behind: Vec<AcquisitionId>,
    pub(crate) was_admitted: bool,
    /// How many other acquisitions have overtaken this ticket while it waited in the queue, if the
    /// world counts them.
    pub(crate) passes: u8,
    /// Whether the ticket's creation was applied after its owner had stopped waiting for it.
    pub(crate) is_late: bool,
    /// Whether the ticket has ever been ended or deleted. A late write may have revived it since.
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

/// Where a ticket is in its life cycle, from its owner's point of view.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum TicketStage {
    /// The owner began to create the ticket at this tick.
    Opening(u8),
    Open,
    /// The owner has been told not to use the ticket.
    Failed,
    /// The owner is waiting for renewals to stop, and then for the ticket to be deleted.
    Closing {
        deletes: bool,
    },
    /// The owner has finished with the ticket, or has crashed.
    Closed,
}
