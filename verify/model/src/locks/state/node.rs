//! A *node* is the state machine for one record in one process, together with its acquisitions and
//! guards.
//!
//! A node changes only when the driver gives it an [`Input`], such as a new acquisition, a timer or
//! a response from the store. The result is a new node and a list of [`Output`]s, such as requests
//! to send.

use std::rc::Rc;
use std::time::Duration;

use proto::lease::LossReason;
use proto::machine::{OpId, Query, RecordMachine, Response, Role, TicketState};
use proto::record::{Mode, Ticket};
use proto::types::error::Result;
use proto::types::holder::HolderId;
use proto::types::time::{BootTime, ClockReading};
use proto::types::token::FencingToken;

use crate::locks::shared::Shared;
use crate::locks::state::past::Note;
use crate::locks::state::store::{Object, Operation};
use crate::locks::terms::action::Ending;
use crate::locks::terms::address::AcquisitionId;
use crate::locks::terms::invariant::Invariant;
use crate::locks::terms::milestone::Milestone;

#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub(crate) machine: RecordMachine,
    /// The number of random values that the machine has drawn.
    pub(crate) drawn: u64,
    pub(crate) wake: Option<BootTime>,
    pub(crate) is_reading: bool,
    pub(crate) acquisitions: Vec<(OpId, AcquisitionId, Role)>,
    pub(crate) guards: Vec<Guard>,
    pub(crate) finishing: Option<Finishing>,
    /// Acquisitions that ended without a guard, each with the time at which it ended. They stay
    /// here until the machine has cleaned up after them.
    pub(crate) abandoned: Vec<(AcquisitionId, BootTime)>,
    /// Lock nodes only: the tickets that the machine has asked about, with the results so far.
    pub(crate) query: Vec<(Ticket, Option<TicketState>)>,
    /// Lock nodes only: the tickets in the last listing. Only the `ListingIsProof` mutant sets
    /// this.
    pub(crate) listed: Option<Vec<HolderId>>,
    /// Ticket nodes only: the checks in progress.
    pub(crate) checks: Vec<(OpId, Purpose)>,
    /// Ticket nodes only: the extension in progress, with the TTL that it requests.
    pub(crate) extension: Option<(OpId, Duration)>,
    /// Ticket nodes only: set while the owner waits for the ticket's writes to finish.
    pub(crate) is_stopping: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Guard {
    pub(crate) number: OpId,
    pub(crate) entry: HolderId,
    pub(crate) token: FencingToken,
    pub(crate) mode: Mode,
    pub(crate) sent: ClockReading,
    /// For a ticket, this is the short TTL until the store has acknowledged an extension.
    pub(crate) ttl: Duration,
    /// The ticket whose renewals keep this guard valid.
    pub(crate) ticket: Option<AcquisitionId>,
    /// Whether a renewal after the deadline can still extend the lease.
    pub(crate) renews_late: bool,
    /// Whether this is a ticket that has never been renewed, and therefore can't be renewed late.
    pub(crate) is_new_ticket: bool,
    pub(crate) is_released: bool,
    /// The loss that the machine has reported.
    pub(crate) loss: Option<LossReason>,
    /// Ticket guards only: the broken entry under the ticket, and the last renewal that counts for
    /// that entry.
    pub(crate) broken: Option<(HolderId, ClockReading)>,
}

/// An attempt to replace a run's entry with its result.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Finishing {
    pub(crate) number: OpId,
    pub(crate) entry: HolderId,
    pub(crate) token: FencingToken,
}

/// The reason why a process checks a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The lock's machine asked about the ticket.
    Query,
    /// The ticket will be deleted if it's dead.
    Removal,
    /// The ticket's owner couldn't delete it, and is ending it with a write instead.
    Closing,
}

/// An input to a node's machine. Acquisitions and guards are identified by their index in the node.
#[derive(Clone, Hash)]
pub(crate) enum Input {
    Acquire(AcquisitionId, Shared<Role>),
    /// Create our ticket with this TTL. `ExtendTicket` later raises the TTL.
    OpenTicket(Duration),
    ExtendTicket(Duration),
    Cancel(u8),
    Submit(u8, u8),
    Release(u8, Ending),
    Poll,
    Wake,
    /// Check whether another process's ticket is alive.
    CheckTicket,
    /// Like `CheckTicket`, but in preparation for deleting the ticket.
    CheckForRemoval,
    /// End our ticket with a write, because deleting it failed.
    CloseByWrite,
    /// The result of checking the next ticket in [`Node::query`].
    Verdict(Shared<Result<TicketState>>),
    /// Stop renewing our ticket, because we're closing it.
    StopRenewals,
    /// Allow late renewals of this ticket, because a guard under it allows them.
    AllowLateRenewals,
    /// A read response.
    Read {
        found: Option<Object>,
        /// The tick at which the store read the object.
        served: u8,
        /// Whether the machine already has this version.
        is_known: bool,
    },
    ReadFailed,
    Applied(u64),
    Conflict(Option<Object>),
    Unknown,
    Failed,
    Response(Shared<Response>),
}

/// A request or report from a node to its world.
pub(crate) enum Output {
    Send(Operation),
    Query(Query),
    CheckTicket(AcquisitionId),
    /// The result of checking a ticket.
    Verdict(Purpose, Shared<Result<TicketState>>),
    OpenTicket(Shared<Ticket>),
    CloseTicket {
        id: HolderId,
        deletes: bool,
    },
    RemoveTicket(AcquisitionId),
    /// Whether [`Input::ExtendTicket`] succeeded.
    TicketExtended(bool),
    /// The reply to [`Input::StopRenewals`].
    RenewalsStopped,
    Granted(Box<Guard>),
    /// The ticket couldn't be created.
    NotOpened,
    /// A member's pre-vote result. `floor` is an upper bound on its tokens.
    PreVoted {
        floor: FencingToken,
        is_free: bool,
    },
    Note(Note),
    /// A caller has learned that the run with this token has a result.
    Reported(FencingToken, Invariant),
    Milestone(Milestone),
    Broke(Invariant),
}

/// The node that results from an input, and the outputs that it produced.
pub(crate) type Transition = (Shared<Node>, Rc<[Output]>);

impl Node {
    /// Returns the number of waiting acquisitions plus unreleased guards.
    pub(crate) fn tasks(&self) -> usize {
        self.acquisitions.len() + self.guards.iter().filter(|guard| !guard.is_released).count()
    }

    /// Returns whether the node has nothing more to do until its next acquisition.
    pub(crate) fn is_idle(&self) -> bool {
        self.acquisitions.is_empty()
            && self.guards.is_empty()
            && self.finishing.is_none()
            && self.wake.is_none()
            && !self.is_reading
            && !self.machine.has_unflushed_writes()
    }
}
