//! The options with which a store is opened.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::runtime::clock::{Clock, SystemClock};
use crate::runtime::rng::{Randomness, SystemRandomness};
use crate::storage::conditional_delete::ConditionalDelete;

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
    /// The conditional delete of the caller's own store. Only simulations and the fake store have one.
    pub(crate) conditional_delete: Option<Arc<dyn ConditionalDelete>>,
    #[cfg_attr(not(feature = "__http"), allow(dead_code))]
    pub(crate) credentials: OwnCredentials,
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
            conditional_delete: None,
            credentials: OwnCredentials::default(),
            may_share_client: false,
        }
    }
}

/// Credentials that the program provides itself, for each kind of store. They override all others.
/// With `None`, they are looked for in the options, the environment and the provider's usual
/// places.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnCredentials {
    #[cfg(feature = "aws-base")]
    pub(crate) aws: Option<object_store::aws::AwsCredentialProvider>,
    #[cfg(feature = "azure-base")]
    pub(crate) azure: Option<object_store::azure::AzureCredentialProvider>,
    #[cfg(feature = "gcp-base")]
    pub(crate) gcp: Option<object_store::gcp::GcpCredentialProvider>,
    #[cfg_attr(not(feature = "__http"), allow(dead_code))]
    pub(crate) on_refusal: Option<RefusalHook>,
    /// The program's name for these providers. Equal names promise equal credentials.
    #[cfg_attr(not(feature = "__http"), allow(dead_code))]
    pub(crate) name: Option<String>,
}

#[cfg(feature = "__http")]
impl OwnCredentials {
    /// A text that is equal only for the same providers.
    ///
    /// Without a name we compare their addresses. A client keeps the provider that it uses alive,
    /// so no other provider can get that address while the client can be shared.
    pub(super) fn identity(&self) -> String {
        if let Some(name) = &self.name {
            return format!("named {name}");
        }
        let addresses: &[Option<*const ()>] = &[
            #[cfg(feature = "aws-base")]
            self.aws.as_ref().map(|provider| Arc::as_ptr(provider).cast()),
            #[cfg(feature = "azure-base")]
            self.azure.as_ref().map(|provider| Arc::as_ptr(provider).cast()),
            #[cfg(feature = "gcp-base")]
            self.gcp.as_ref().map(|provider| Arc::as_ptr(provider).cast()),
            self.on_refusal.as_ref().map(|hook| Arc::as_ptr(&hook.0).cast()),
        ];
        format!("at {addresses:?}")
    }
}

/// Tells the program that the store has refused the credentials of its provider.
#[derive(Clone)]
#[cfg_attr(not(feature = "__http"), allow(dead_code))]
pub(crate) struct RefusalHook(Arc<dyn Fn() + Send + Sync>);

#[cfg(feature = "__http")]
impl RefusalHook {
    pub(crate) fn new(hook: impl Fn() + Send + Sync + 'static) -> Self {
        Self(Arc::new(hook))
    }

    pub(crate) fn call(&self) {
        (self.0)();
    }
}

impl fmt::Debug for RefusalHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RefusalHook")
    }
}
