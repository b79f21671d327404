//! The members that have arrived at a latch.

use serde::Serialize;

use crate::record::{UnknownFields, key};
use crate::types::time::WallTime;

/// The largest number of members of a latch.
pub const MAX_MEMBERS: u32 = 1024;
/// The longest name of a member in bytes.
pub const MAX_MEMBER: usize = 128;

/// A member that has arrived.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Arrival {
    /// Its name: 1 to 128 bytes without control characters.
    pub member: String,
    /// The time of the arrival by the member's wall clock, for people.
    pub at: WallTime,
    #[serde(flatten)]
    pub(super) unknown: UnknownFields,
}

impl Arrival {
    pub(crate) fn new(member: String, at: WallTime) -> Self {
        Self { member, at, unknown: UnknownFields::new() }
    }

    /// The fault in a member's name, if there is one.
    pub(crate) fn fault(member: &str) -> Option<&'static str> {
        match member.len() {
            0 => Some("an empty text"),
            bytes if bytes > MAX_MEMBER => Some("more than 128 bytes"),
            _ if member.contains(char::is_control) => Some("a control character"),
            _ => key::look_alike(member),
        }
    }
}
