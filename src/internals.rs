//! The inside of the library, for the project's own verifiers.
//!
//! The model checker, the simulation, the fuzz targets and the property tests have to build records
//! and drive the state machine directly. They turn on the feature `__internals` and find what they
//! need here. Nothing in this module is part of the public API, and any release may change it.

#[cfg(feature = "__http")]
pub use crate::storage::cloud::connector::date_of;
pub use crate::storage::conditional_delete::ConditionalDelete;

/// The state machine of one record, and the types of its inputs and outputs.
pub mod machine {
    pub use crate::lease::guard::{LeaseOp, ReleaseKind};
    pub use crate::lease::options::{LeaseConfig, LockOptions};
    pub use crate::machine::*;
    pub use crate::record::salvage::SalvagedFields;
    pub use crate::runtime::rng::Randomness;
    pub use crate::storage::{Read, RetryPolicy, StoreTimeBounds, Version, WriteOutcome};
}

/// The pure decisions of the protocol.
pub mod protocol {
    pub use crate::protocol::*;
}

/// The format of records.
pub mod record {
    pub use crate::record::*;
}
