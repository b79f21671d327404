//! The options with which a store is opened.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::runtime::clock::{Clock, SystemClock};
use crate::runtime::rng::{Randomness, SystemRandomness};
use crate::storage::backend::Backend;
use crate::storage::conditional_delete::ConditionalDelete;
#[cfg(feature = "__http")]
use crate::storage::credentials::Callback;

/// What a [`StoreBuilder`](crate::StoreBuilder) has collected.
#[derive(Debug)]
pub(crate) struct OpenOptions {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) rng: Arc<dyn Randomness>,
    /// Settings of the backend by name, such as `aws_region`.
    pub(crate) store_options: BTreeMap<String, String>,
    /// A path to append to the prefix in the URL.
    pub(crate) prefix: Option<String>,
    /// Whether to verify that the store honours conditional writes. If not, the user vouches for
    /// it, and a store that ignores them could give a lock two holders.
    pub(crate) check: bool,
    /// Whether the caller's own store uses the check cache. Only simulations of a bucket set this.
    pub(crate) simulates_bucket: bool,
    /// What the caller's own store counts as. Only the simulation changes this.
    pub(crate) own_backend: Backend,
    /// The conditional delete of the caller's own store. Only simulations and the fake store have one.
    pub(crate) conditional_delete: Option<Arc<dyn ConditionalDelete>>,
    /// The program's own source of credentials, which overrides all others. Without it, they are
    /// looked for in the options, the environment and the cloud's usual places.
    #[cfg(feature = "__http")]
    pub(crate) credentials: Option<Callback>,
    /// Whether the store may use the credentials and connections of an equal one.
    #[cfg_attr(not(feature = "__http"), allow(dead_code))]
    pub(crate) may_share_client: bool,
}

impl Default for OpenOptions {
    fn default() -> Self {
        Self {
            clock: Arc::new(SystemClock),
            rng: Arc::new(SystemRandomness),
            store_options: BTreeMap::new(),
            prefix: None,
            check: true,
            simulates_bucket: false,
            own_backend: Backend::Custom,
            conditional_delete: None,
            #[cfg(feature = "__http")]
            credentials: None,
            may_share_client: false,
        }
    }
}

#[cfg(feature = "__internals")]
impl OpenOptions {
    pub(crate) fn simulate_cloud(&mut self, has_digest_etags: bool) {
        self.own_backend = Backend::Cloud { has_digest_etags };
    }
}
