//! Whether a lease is still held, and when it ends.
//!
//! [`LeaseState`] is the state of one acquisition, and [`LeaseWatch`] follows its changes. The
//! [`phase`] module has the state diagram, and [`lease_state`] explains how it all fits together.
//!
//! The state is made of parts. Each has private fields, is told the time, and calls no other part:
//!
//! - [`renewals`]: the last acknowledged write, from which the lease's validity is measured.
//! - [`hold_time`]: the maximum hold, which ends the lease of a job that hangs.
//! - [`overdue`]: which renewal ends the wait of a lease that has outlasted its deadline.
//! - [`work_outcome`]: whether the work has failed or was interrupted, for the release to say.
//! - [`breaks`]: the leases that an operator has broken.
//! - [`members`]: the leases of which a quorum's lease consists.
//!
//! Only [`lease_state`] moves things between them.

mod breaks;
mod deadline;
mod errors;
mod hold_time;
mod lease_state;
mod members;
mod occupancy;
mod overdue;
mod phase;
mod renewals;
mod status;
#[cfg(test)]
pub(super) mod testing;
mod watch;
mod watched;
mod work_outcome;

pub(crate) use errors::{lost_or_ended, not_held_error};
pub(crate) use lease_state::{BeginRelease, LeaseState};
pub(crate) use occupancy::Occupancy;
pub use phase::LeasePhase;
pub use status::LeaseStatus;
pub use watch::LeaseWatch;
