//! Plain data types shared by the state machine and the library's guards: lease options, operations
//! and loss reasons.

pub mod bounds;
mod config;
mod loss;
mod ops;
mod poll_policy;

pub use config::{
    DEFAULT_REQUEST_TIMEOUT, DEFAULT_TTL, LeaseConfig, RENEWALS_PER_TTL, REQUEST_TIMEOUTS_PER_TTL,
    request_allowance, until_renewal,
};
pub use loss::LossReason;
pub(crate) use loss::lost;
pub use ops::{LeaseOp, ReleaseKind, ReleaseOutcome};
pub use poll_policy::PollPolicy;
