//! The state of a latch or a barrier in its record.

use crate::record::UnknownFields;
use crate::types::holder::Nonce;
use crate::types::time::WallTime;
use crate::types::token::FencingToken;

/// The largest number of members of a latch or a barrier.
pub const MAX_MEMBERS: u32 = 1024;
/// The longest name of a member in bytes.
pub const MAX_MEMBER: usize = 128;

/// The epoch of a latch or a barrier, and its arrivals.
#[derive(Clone, Debug, PartialEq)]
pub struct RendezvousState {
    /// The series of epochs, named by the nonce of its first write. A record that was deleted and created
    /// again has a new series, so its epochs are not taken for the old ones.
    pub series: Nonce,
    /// The number of epochs that have ended. The first epoch is 0.
    pub epoch: u64,
    /// The members that have arrived in this epoch, in their order, each once. A latch has at most as many as
    /// it waits for, a barrier fewer.
    pub arrived: Vec<Arrival>,
}

/// A member that has arrived.
#[derive(Clone, Debug, PartialEq)]
pub struct Arrival {
    /// Its name: 1 to 128 bytes without control characters.
    pub member: String,
    /// The time of the arrival by the member's wall clock, for people.
    pub at: WallTime,
    pub(super) unknown: UnknownFields,
}

impl RendezvousState {
    /// The largest epoch. Every reader of JSON keeps it exactly.
    pub const LAST_EPOCH: u64 = FencingToken::MAX.get() - 1;

    /// The first epoch of a new series.
    pub(super) fn new(series: Nonce) -> Self {
        Self { series, epoch: 0, arrived: Vec::new() }
    }

    /// Starts the next epoch, without arrivals.
    pub(crate) fn begin_next(&mut self) {
        self.epoch += 1;
        self.arrived.clear();
    }

    /// Whether this member has arrived in this epoch.
    pub fn has(&self, member: &str) -> bool {
        self.arrived.iter().any(|arrived| arrived.member == member)
    }

    /// The number of arrivals in this epoch.
    pub(crate) fn count(&self) -> u32 {
        u32::try_from(self.arrived.len()).unwrap_or(u32::MAX)
    }
}

impl Arrival {
    /// A member that arrived at `at`.
    pub(crate) fn new(member: String, at: WallTime) -> Self {
        Self { member, at, unknown: UnknownFields::new() }
    }

    /// The fault in a member's name, if there is one.
    pub(crate) fn fault(member: &str) -> Option<&'static str> {
        if member.is_empty() {
            return Some("an empty text");
        }
        if member.len() > MAX_MEMBER {
            return Some("more than 128 bytes");
        }
        member
            .chars()
            .any(char::is_control)
            .then_some("a control character")
            .or_else(|| super::key::look_alike(member))
    }
}
