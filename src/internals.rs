//! The inside of the library, for the project's own verifiers.
//!
//! The model checker, the simulation, the fuzz targets and the property tests have to build records
//! and drive the state machine directly. They turn on the feature `__internals` and find what they
//! need here. Nothing in this module is part of the public API, and any release may change it.

use std::sync::Arc;

use object_store::ObjectStore;
use object_store::path::Path;

use crate::record::Kind;
#[cfg(feature = "__http")]
pub use crate::storage::cloud::connector::date_of;
pub use crate::storage::conditional_delete::ConditionalDelete;
use crate::storage::open;
#[cfg(feature = "__http")]
pub use crate::storage::response_watch::ResponseWatch;
pub use crate::storage::simulated_connector::SimulatedConnector;
use crate::types::error::Result;
use crate::types::holder::HolderId;
use crate::types::token::FencingToken;

/// The client that the library builds for `url`, and the prefix that the URL names.
///
/// Tests use it to send raw requests to a real bucket, because `object_store` alone lacks some
/// logins and forms of URLs. The client has no timeouts, and repeats no request that was answered.
///
/// # Errors
/// The URL or one of its options is invalid.
pub fn raw_client(url: &str) -> Result<(Arc<dyn ObjectStore>, Path)> {
    let (store, _) = open::url(url, open::OpenOptions::default())?;
    Ok((store.raw_client(), store.prefix.clone()))
}

/// The id that the library makes of these random bits.
pub const fn id_from_random(bits: u128) -> HolderId {
    HolderId::from_random(bits)
}

/// The id of the entry that the ticket `id` gets with `token`, or of the ticket of the entry `id`.
pub fn id_at_token(id: HolderId, token: FencingToken) -> HolderId {
    id.at_token(token)
}

/// Whether the same name leads to the same object on the store for both kinds.
pub fn share_keys(one: Kind, other: Kind) -> bool {
    one.shares_keys_with(other)
}

/// The state machine of one record, and the types of its inputs and outputs.
pub mod machine {
    pub use crate::lease::guard::{LeaseOp, ReleaseKind};
    pub use crate::lease::options::LeaseConfig;
    use crate::lease::options::LockOptions;
    pub use crate::machine::*;
    pub use crate::record::salvage::SalvagedFields;
    pub use crate::runtime::rng::Randomness;
    pub use crate::storage::{Read, RetryPolicy, StoreTimeBounds, Version, WriteOutcome};
    use crate::types::error::Result;

    /// The config that an acquisition with these options gives to its machine.
    ///
    /// # Errors
    /// An option is out of bounds.
    pub fn lease_config(options: &LockOptions) -> Result<LeaseConfig> {
        options.check()
    }
}

/// The pure decisions of the protocol.
pub mod protocol {
    pub use crate::protocol::*;
}

/// The format of records.
pub mod record {
    pub use crate::record::*;
}
