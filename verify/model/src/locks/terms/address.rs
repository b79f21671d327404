//! Identifiers for records, acquisitions and state machines.

use std::fmt;

use proto::types::holder::HolderId;

/// Identifies a record: either the lock at one store, or a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Key {
    Lock(u8),
    Ticket(AcquisitionId),
}

/// Identifies the state machine for one record in one process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Address {
    pub(crate) process: u8,
    pub(crate) key: Key,
}

/// Identifies an acquisition or a ticket. Each of its `HolderId`s begins with these numbers, as
/// does the id of every entry created from the ticket.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct AcquisitionId {
    pub(crate) process: u8,
    pub(crate) serial: u8,
    /// Distinguishes the votes and joins within a quorum round, or the tickets of one process.
    pub(crate) part: u8,
}

impl Key {
    pub(crate) fn ticket(self) -> Option<AcquisitionId> {
        match self {
            Self::Lock(_) => None,
            Self::Ticket(id) => Some(id),
        }
    }

    pub(crate) fn is_ticket(self) -> bool {
        matches!(self, Self::Ticket(_))
    }
}

impl Address {
    pub(crate) const fn lock(process: u8) -> Self {
        Self::member(process, 0)
    }

    pub(crate) const fn member(process: u8, member: u8) -> Self {
        Self { process, key: Key::Lock(member) }
    }

    /// Returns the address of the machine that opens and renews `ticket`.
    pub(crate) const fn owner_of(ticket: AcquisitionId) -> Self {
        Self { process: ticket.process, key: Key::Ticket(ticket) }
    }

    pub(crate) fn is_lock(self) -> bool {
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
            Self::TICKET => write!(f, "ticket {process}.{part}"),
            _ => write!(f, "acquisition {process}.{serial}.{part}"),
        }
    }
}

impl AcquisitionId {
    /// The value of `serial` that marks an id as a ticket's.
    const TICKET: u8 = u8::MAX;

    pub(crate) const fn ticket(process: u8, number: u8) -> Self {
        Self { process, serial: Self::TICKET, part: number }
    }

    pub(crate) fn is_ticket(self) -> bool {
        self.serial == Self::TICKET
    }

    pub(crate) fn of(id: HolderId) -> Self {
        let text = id.to_string();
        let bits = u32::from_str_radix(&text[..8], 16).expect("an id is hexadecimal");
        let [process, serial, part, _] = bits.to_be_bytes();
        Self { process, serial, part }
    }

    pub(crate) fn first_id(self) -> HolderId {
        HolderId::from_random(self.bits())
    }

    /// Returns the leading bits that all of this acquisition's ids share, padded with zeros.
    pub(crate) fn bits(self) -> u128 {
        u128::from(u32::from_be_bytes([self.process, self.serial, self.part, 0])) << 96
    }
}
