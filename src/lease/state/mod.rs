//! Tracks whether a lease is still held, and when it ends.
//!
//! [`LeaseState`] is the state of one acquisition, and [`LeaseWatch`] follows its changes. See
//! [`phase`] for the state diagram, and [`lease_state`] for how it all fits together.
//!
//! The state is split into parts. Each has private fields, takes the time as an argument, and never
//! calls another part:
//!
//! - [`renewals`]: the last acknowledged write, from which the lease's validity is measured.
//! - [`hold_time`]: the maximum hold, which ends the lease of a hung job.
//! - [`overdue`]: whether a late renewal can restore a lease that is past its deadline.
//! - [`work_outcome`]: whether the work failed or was interrupted, which the release records.
//! - [`breaks`]: the leases that an operator has broken.
//! - [`members`]: the per-store leases that make up a quorum's lease.
//!
//! Only [`lease_state`] passes data between the parts.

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
mod running_work;
mod status;
#[cfg(test)]
pub(crate) mod testing;
mod watch;
mod watched;
mod work_outcome;

pub(crate) use errors::{lost, lost_or_ended, name_loss, not_held_error};
pub(crate) use lease_state::{BeginRelease, LeaseState};
pub(crate) use occupancy::Occupancy;
pub use phase::LeasePhase;
pub(crate) use running_work::mark_as_blocking;
pub use status::LeaseStatus;
pub use watch::LeaseWatch;
