//! Sends a conditional write of a record or a user object, and determines its outcome.
//!
//! Start with [`attempt`], which sends the write once. If the store doesn't acknowledge it,
//! [`read_back`] finds out whether it was applied, and resends it if necessary.

pub(super) mod attempt;
pub(super) mod read_back;
