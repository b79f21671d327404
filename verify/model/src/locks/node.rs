//! A node: the state machine of one record in one process, with its acquisitions and guards.
//!
//! A node changes only when the driver gives it an [`Input`], such as a new acquisition, a timer or
//! the store's answer. The result is a new node and a list of [`Output`]s, such as requests to
//! send. An [`Address`] names a node by its process and its record.

use std::fmt;
use std::rc::Rc;

use leaselock::clock::BootTime;
use leaselock::internals::machine::{HandoffOffer, OpId, Query, RecordMachine, Response, Role};
use leaselock::{FencingToken, HolderId};

use crate::locks::guard::{Guard, Judge};
use crate::locks::invariants::{Invariant, Note};
use crate::locks::milestones::Milestone;
use crate::locks::shared::Shared;
use crate::locks::store::{Object, Operation};

/// A record: the lock at one store, or the session of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Key {
    Lock(u8),
    Session(u8),
}

/// The machine of one record in one process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Address {
    pub(super) process: u8,
    pub(super) key: Key,
}

/// An acquisition. All of its ids begin with these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct AcquisitionId {
    pub(super) process: u8,
    pub(super) serial: u8,
    /// Distinguishes the votes and joins of a round.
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
    /// The operation that records a result, with the token of its run.
    pub(super) finishing: Option<(OpId, FencingToken)>,
    /// Acquisitions that ended without a guard, until the machine has undone them. Each has the
    /// time of its end.
    pub(super) abandoned: Vec<(AcquisitionId, BootTime)>,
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
    AcceptOffer(Shared<HandoffOffer>),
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
    /// The answer to [`Input::CheckSession`].
    Verdict(Shared<Response>),
    Granted(Box<Guard>),
    /// The tokens of a member are not larger than this one. It may be free.
    PreVoted(FencingToken, bool),
    Offered(Shared<HandoffOffer>),
    Note(Note),
    /// A caller has learned that the run with this token has a result.
    Reported(FencingToken, Invariant),
    Milestone(Milestone),
    Broke(Invariant),
}

/// A node after an input, with its outputs.
pub(super) type Transition = (Shared<Node>, Rc<[Output]>);

impl Address {
    pub(super) const fn lock(process: u8) -> Self {
        Self::member(process, 0)
    }

    pub(super) const fn member(process: u8, member: u8) -> Self {
        Self { process, key: Key::Lock(member) }
    }

    pub(super) const fn session(process: u8) -> Self {
        Self { process, key: Key::Session(process) }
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

impl AcquisitionId {
    /// The acquisition that opens the only session of a process.
    pub(super) const fn session(process: u8) -> Self {
        Self { process, serial: u8::MAX, part: 0 }
    }

    pub(super) fn of(id: HolderId) -> Self {
        let text = id.to_string();
        let bits = u32::from_str_radix(&text[..8], 16).expect("an id is hexadecimal");
        let [process, serial, part, _] = bits.to_be_bytes();
        Self { process, serial, part }
    }

    pub(super) fn first_id(self) -> HolderId {
        let bits = u32::from_be_bytes([self.process, self.serial, self.part, 0]);
        HolderId::from_random(u128::from(bits) << 96)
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
            && self.wake.is_none()
            && !self.is_reading
            && !self.machine.has_unflushed_writes()
    }

    /// Whether the timer of its process has a reason to run it.
    pub(super) fn is_due(&self, process: u8, judge: &Judge<'_>) -> bool {
        let session = AcquisitionId::session(process).first_id();
        self.wake.is_some_and(|wake| wake <= judge.now.boot)
            || self.guards.iter().any(|guard| judge.loss(guard) != guard.loss)
            || (self.machine.uses_session(session) && judge.held_session().is_none())
    }
}
