//! A node: the state machine of one record in one process, with its acquisitions and guards.
//!
//! A node changes only when the driver gives it an [`Input`], such as a new acquisition, a timer or
//! the store's answer. The result is a new node and a list of [`Output`]s, such as requests to
//! send.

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
    /// How many random numbers it has drawn.
    pub(crate) drawn: u64,
    pub(crate) wake: Option<BootTime>,
    pub(crate) is_reading: bool,
    pub(crate) acquisitions: Vec<(OpId, AcquisitionId, Role)>,
    pub(crate) guards: Vec<Guard>,
    pub(crate) finishing: Option<Finishing>,
    /// Acquisitions that ended without a guard, until the machine has undone them. Each has the
    /// time of its end.
    pub(crate) abandoned: Vec<(AcquisitionId, BootTime)>,
    /// For the lock: the tickets that its machine has asked about, with the answers so far.
    pub(crate) query: Vec<(Ticket, Option<TicketState>)>,
    /// For the lock: the tickets in the last listing. Only a mutant keeps them.
    pub(crate) listed: Option<Vec<HolderId>>,
    /// For a ticket: the checks that are under way.
    pub(crate) checks: Vec<(OpId, Purpose)>,
    /// For a ticket: the extension that is under way, with the TTL that it asks for.
    pub(crate) extension: Option<(OpId, Duration)>,
    /// For a ticket: set while its owner waits for its writes to end.
    pub(crate) is_stopping: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Guard {
    pub(crate) number: OpId,
    pub(crate) entry: HolderId,
    pub(crate) token: FencingToken,
    pub(crate) mode: Mode,
    pub(crate) sent: ClockReading,
    /// That of a ticket is short until the store has acknowledged its extension.
    pub(crate) ttl: Duration,
    /// The ticket whose renewals count for it.
    pub(crate) ticket: Option<AcquisitionId>,
    /// Whether a renewal after its deadline continues it.
    pub(crate) renews_late: bool,
    /// Whether it is a ticket that has never been renewed, and so cannot be renewed late.
    pub(crate) is_new_ticket: bool,
    pub(crate) is_released: bool,
    /// The loss that the machine has reported.
    pub(crate) loss: Option<LossReason>,
    /// For a ticket: the broken entry under it, and the last renewal that counts for that entry.
    pub(crate) broken: Option<(HolderId, ClockReading)>,
}

/// An attempt to replace the entry of a run by its result.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Finishing {
    pub(crate) number: OpId,
    pub(crate) entry: HolderId,
    pub(crate) token: FencingToken,
}

/// Why a process checks a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The machine of the lock has asked.
    Query,
    /// It is to be deleted if it is dead.
    Removal,
    /// Its owner could not delete it, and ends it by a write instead.
    Closing,
}

/// An input for a machine. Acquisitions and guards are named by their index in the node.
#[derive(Clone, Hash)]
pub(crate) enum Input {
    Acquire(AcquisitionId, Shared<Role>),
    /// A process creates its ticket with this TTL, or extends it to this one.
    OpenTicket(Duration),
    ExtendTicket(Duration),
    Cancel(u8),
    Submit(u8, u8),
    Release(u8, Ending),
    Poll,
    Wake,
    /// The process wants to know whether this ticket of another one is alive.
    CheckTicket,
    /// The same, before it deletes the ticket.
    CheckForRemoval,
    /// The owner of a ticket could not delete it.
    CloseByWrite,
    /// What the check of the next ticket in [`Node::query`] has shown.
    Verdict(Shared<Result<TicketState>>),
    /// The owner of a ticket closes it.
    StopRenewals,
    /// A guard under this ticket allows late renewals, and so the ticket does too.
    AllowLateRenewals,
    /// The object, the tick at which the store read it, and whether the machine has this version.
    Read(Option<Object>, u8, bool),
    ReadFailed,
    Applied(u64),
    Conflict(Option<Object>),
    Unknown,
    Failed,
    Response(Shared<Response>),
}

/// What a node asks of its world, or reports to it.
pub(crate) enum Output {
    Send(Operation),
    Query(Query),
    CheckTicket(AcquisitionId),
    /// What the check of a ticket has shown.
    Verdict(Purpose, Shared<Result<TicketState>>),
    OpenTicket(Shared<Ticket>),
    CloseTicket {
        id: HolderId,
        deletes: bool,
    },
    RemoveTicket(AcquisitionId),
    /// Whether [`Input::ExtendTicket`] has succeeded.
    TicketExtended(bool),
    /// The answer to [`Input::StopRenewals`].
    RenewalsStopped,
    Granted(Box<Guard>),
    /// The creation of a ticket has failed.
    NotOpened,
    /// The tokens of a member are not larger than this one. It may be free.
    PreVoted(FencingToken, bool),
    Note(Note),
    /// A caller has learned that the run with this token has a result.
    Reported(FencingToken, Invariant),
    Milestone(Milestone),
    Broke(Invariant),
}

/// A node after an input, with its outputs.
pub(crate) type Transition = (Shared<Node>, Rc<[Output]>);

impl Node {
    /// The acquisitions that wait, and the guards in use.
    pub(crate) fn tasks(&self) -> usize {
        self.acquisitions.len() + self.guards.iter().filter(|guard| !guard.is_released).count()
    }

    /// Whether it does nothing more without a new acquisition.
    pub(crate) fn is_idle(&self) -> bool {
        self.acquisitions.is_empty()
            && self.guards.is_empty()
            && self.finishing.is_none()
            && self.wake.is_none()
            && !self.is_reading
            && !self.machine.has_unflushed_writes()
    }
}
