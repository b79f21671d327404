//! A node: the state machine of one record in one process, with its acquisitions and guards.
//!
//! A node changes only when the driver gives it an [`Input`], such as a new acquisition, a timer or
//! the store's answer. The result is a new node and a list of [`Output`]s, such as requests to
//! send. An [`Address`] names a node by its process and its record.

use std::fmt;
use std::rc::Rc;

use leaselock::clock::BootTime;
use leaselock::internals::machine::{OpId, Query, RecordMachine, Response, Role, SessionState};
use leaselock::internals::record::{SessionAddress, Ticket};
use leaselock::{FencingToken, HolderId, Result};

use crate::locks::guard::{Guard, Judge};
use crate::locks::invariants::{Invariant, Note};
use crate::locks::milestones::Milestone;
use crate::locks::shared::Shared;
use crate::locks::store::{Object, Operation};

/// A record: the lock at one store, or a session. A ticket is a session too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Key {
    Lock(u8),
    Session(AcquisitionId),
}

/// The machine of one record in one process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Address {
    pub(super) process: u8,
    pub(super) key: Key,
}

/// An acquisition, a session or a ticket. All of its ids begin with these numbers, and so do those
/// of the entries that are made from a ticket.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct AcquisitionId {
    pub(super) process: u8,
    pub(super) serial: u8,
    /// Distinguishes the votes and joins of a round, or the tickets of a process.
    pub(super) part: u8,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    pub(super) machine: RecordMachine,
    /// How many random numbers it has drawn.
    pub(super) drawn: u64,
    pub(super) wake: Option<BootTime>,
    pub(super) is_reading: bool,
    pub(super) acquisitions: Vec<(OpId, AcquisitionId, Role)>,
    pub(super) guards: Vec<Guard>,
    pub(super) finishing: Option<Finishing>,
    /// Acquisitions that ended without a guard, until the machine has undone them. Each has the
    /// time of its end.
    pub(super) abandoned: Vec<(AcquisitionId, BootTime)>,
    /// For the lock: the sessions that its machine has asked about, with the answers so far.
    pub(super) query: Vec<(SessionAddress, Option<SessionState>)>,
    /// For the lock: the tickets in the last listing. Only a mutant keeps them.
    pub(super) listed: Option<Vec<HolderId>>,
    /// For a session: the checks that are under way.
    pub(super) checks: Vec<(OpId, Purpose)>,
    /// For a ticket: set while its owner waits for its writes to end.
    pub(super) is_stopping: bool,
}

/// An attempt to replace the entry of a run by its result.
#[derive(Clone, Copy, Debug)]
pub(super) struct Finishing {
    pub(super) number: OpId,
    pub(super) entry: HolderId,
    pub(super) token: FencingToken,
}

/// Why a process checks a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The machine of the lock has asked.
    Query,
    /// It is a ticket that is to be deleted if it is dead.
    Removal,
}

/// How a guard ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Ending {
    Release,
    Abandon,
    Finish,
}

/// An input for a machine. Acquisitions and guards are named by their index in the node.
#[derive(Clone, Hash)]
pub(super) enum Input {
    Acquire(AcquisitionId, Shared<Role>),
    Cancel(u8),
    Submit(u8, u8),
    Release(u8, Ending),
    Poll,
    Wake,
    /// The process wants to know whether this session of another one is alive.
    CheckSession,
    /// The same, before it deletes a ticket.
    CheckForRemoval,
    /// What the check of the next session in [`Node::query`] has shown.
    Verdict(Shared<Result<SessionState>>),
    /// The owner of a ticket closes it.
    StopRenewals,
    /// A guard under this session allows late renewals, and so the session does too.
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
pub(super) enum Output {
    Send(Operation),
    Query(Query),
    CheckSession(AcquisitionId),
    /// What the check of a session has shown.
    Verdict(Purpose, Shared<Result<SessionState>>),
    OpenTicket(Shared<Ticket>),
    CloseTicket {
        id: HolderId,
        deletes: bool,
    },
    RemoveTicket(AcquisitionId),
    /// The answer to [`Input::StopRenewals`].
    RenewalsStopped,
    Granted(Box<Guard>),
    /// The creation of a session has failed.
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
pub(super) type Transition = (Shared<Node>, Rc<[Output]>);

impl Key {
    pub(super) fn session(self) -> Option<AcquisitionId> {
        match self {
            Self::Lock(_) => None,
            Self::Session(id) => Some(id),
        }
    }

    pub(super) fn is_ticket(self) -> bool {
        self.session().is_some_and(AcquisitionId::is_ticket)
    }
}

impl Address {
    pub(super) const fn lock(process: u8) -> Self {
        Self::member(process, 0)
    }

    pub(super) const fn member(process: u8, member: u8) -> Self {
        Self { process, key: Key::Lock(member) }
    }

    /// The machine that opens and renews a session.
    pub(super) const fn owner_of(session: AcquisitionId) -> Self {
        Self { process: session.process, key: Key::Session(session) }
    }

    pub(super) fn is_lock(self) -> bool {
        matches!(self.key, Key::Lock(_))
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {} at {:?}", self.process, self.key)
    }
}

impl fmt::Debug for AcquisitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { process, serial, part } = self;
        match *serial {
            Self::SESSION => write!(f, "session of {process}"),
            Self::TICKET => write!(f, "ticket {process}.{part}"),
            _ => write!(f, "acquisition {process}.{serial}.{part}"),
        }
    }
}

impl AcquisitionId {
    /// The serial numbers that stand for the session of a process, and for its tickets.
    const SESSION: u8 = u8::MAX;
    const TICKET: u8 = u8::MAX - 1;

    /// The only session that a process opens itself.
    pub(super) const fn session(process: u8) -> Self {
        Self { process, serial: Self::SESSION, part: 0 }
    }

    pub(super) const fn ticket(process: u8, number: u8) -> Self {
        Self { process, serial: Self::TICKET, part: number }
    }

    pub(super) fn is_ticket(self) -> bool {
        self.serial == Self::TICKET
    }

    pub(super) fn of(id: HolderId) -> Self {
        let text = id.to_string();
        let bits = u32::from_str_radix(&text[..8], 16).expect("an id is hexadecimal");
        let [process, serial, part, _] = bits.to_be_bytes();
        Self { process, serial, part }
    }

    pub(super) fn first_id(self) -> HolderId {
        HolderId::from_random(self.bits())
    }

    /// The bits with which its ids begin. All others are zero.
    pub(super) fn bits(self) -> u128 {
        u128::from(u32::from_be_bytes([self.process, self.serial, self.part, 0])) << 96
    }
}

impl Node {
    /// The acquisitions that wait, and the guards in use.
    pub(super) fn tasks(&self) -> usize {
        self.acquisitions.len() + self.guards.iter().filter(|guard| !guard.is_released).count()
    }

    /// Whether it does nothing more without a new acquisition.
    pub(super) fn is_idle(&self) -> bool {
        self.acquisitions.is_empty()
            && self.guards.is_empty()
            && self.finishing.is_none()
            && self.wake.is_none()
            && !self.is_reading
            && !self.machine.has_unflushed_writes()
    }

    /// Whether the timer of its process has a reason to run it.
    pub(super) fn is_due(&self, judge: &Judge<'_>) -> bool {
        let tickets = judge.state.tickets.iter().map(|(id, known)| (*id, known.ticket.id));
        let own = AcquisitionId::session(judge.process);
        let mut sessions = tickets.chain([(own, own.first_id())]);
        self.wake.is_some_and(|wake| wake <= judge.now.boot)
            || self.guards.iter().any(|guard| judge.loss(guard) != guard.loss)
            || sessions.any(|(key, id)| self.machine.uses_session(id) && !judge.holds_session(key))
    }
}
