//! Options for opening a store.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::types::error::{Error, ErrorKind, Result};
use proto::types::rng::Randomness;

use crate::backend::Backend;
use crate::backend::delete::ConditionalDelete;
use crate::backend::limit::{MIN_SLOTS, RequestLimiter, max_in_flight};
#[cfg(feature = "__http")]
use crate::config::credentials::Callback;
use crate::runtime::clock::{Clock, SystemClock};
use crate::runtime::rng::SystemRandomness;
use crate::runtime::variables::Variables;

/// The name of the store option that limits the number of requests in flight.
const MAX_REQUESTS: &str = "max_requests";
/// The maximum for `max_requests`. It's far more than the clouds can serve under one prefix.
const MAX_SLOTS: usize = 4096;

/// A server that a setting has chosen in place of the provider's default.
#[derive(Debug, serde::Serialize)]
pub struct Endpoint {
    /// The server's address, without any part that may hold a secret.
    pub url: String,
    /// Where it was set, as in "the environment variable AWS_ENDPOINT_URL".
    pub origin: String,
}

/// The configuration collected by a `StoreBuilder`.
#[derive(Debug)]
pub struct OpenOptions {
    /// The host's clocks, or those of a test.
    pub clock: Arc<dyn Clock>,
    /// The source of nonces, ids and jitter.
    pub rng: Arc<dyn Randomness>,
    #[cfg_attr(not(feature = "__http"), allow(dead_code))]
    /// The environment variables that the store sees.
    pub variables: Variables,
    /// PEM-encoded certificates to trust in addition to the system's.
    pub root_certificates: Vec<Vec<u8>>,
    /// Backend settings by name, such as `aws_region`.
    pub store_options: BTreeMap<String, String>,
    /// The validated `max_requests` store option. Set by
    /// [`take_max_requests`](Self::take_max_requests).
    pub max_requests: Option<usize>,
    /// Whether slow requests are hedged. Only tests disable this.
    pub hedges: bool,
    /// A path to append to the prefix in the URL.
    pub prefix: Option<String>,
    /// Whether to run the store check, which verifies that conditional writes are enforced. If not,
    /// the user vouches for the store. A store that ignores conditions could give a lock two
    /// holders.
    pub check: bool,
    /// Whether a user-supplied store uses the check cache. Only set when simulating a bucket.
    pub simulates_bucket: bool,
    /// The kind of backend to treat a user-supplied store as. Only the simulation changes this.
    pub own_backend: Backend,
    /// The conditional delete for a user-supplied store. Only simulations and the fake store have
    /// one.
    pub conditional_delete: Option<Arc<dyn ConditionalDelete>>,
    /// The user's credentials callback, which overrides all other sources. Without it, credentials
    /// come from the options, the environment or the provider's default locations.
    #[cfg(feature = "__http")]
    pub credentials: Option<Callback>,
    /// Whether the store may share credentials and connections with an identically configured
    /// store.
    #[cfg_attr(not(feature = "__http"), allow(dead_code))]
    pub may_share_client: bool,
}

impl Default for OpenOptions {
    fn default() -> Self {
        Self {
            clock: Arc::new(SystemClock),
            rng: Arc::new(SystemRandomness),
            variables: Variables::default(),
            root_certificates: Vec::new(),
            store_options: BTreeMap::new(),
            max_requests: None,
            hedges: true,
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

impl OpenOptions {
    /// Validates `max_requests` and moves it out of the store options, since no backend recognises
    /// it.
    ///
    /// `descriptors` is the process's file descriptor limit. Pass it if each request needs a
    /// descriptor.
    ///
    /// # Errors
    /// Fails if the value isn't an integer or is out of range.
    pub fn take_max_requests(&mut self, descriptors: Option<u64>) -> Result<()> {
        let Some(text) = self.store_options.remove(MAX_REQUESTS) else { return Ok(()) };
        let limit = text.trim().parse().ok().filter(|it| (MIN_SLOTS..=MAX_SLOTS).contains(it));
        let Some(limit) = limit else {
            let message = format!(
                "the store option {MAX_REQUESTS} must be an integer from {MIN_SLOTS} to {MAX_SLOTS}"
            );
            return Err(Error::new(ErrorKind::InvalidUrl, message));
        };
        if let Some(descriptors) = descriptors
            && limit as u64 >= descriptors
        {
            let message = format!(
                "the store option {MAX_REQUESTS} is {limit}, but each request needs a file \
                 descriptor, and this process may only have {descriptors}"
            );
            let hint = "lower the option, or raise the limit with `ulimit -n`";
            return Err(Error::new(ErrorKind::InvalidUrl, message).with_hint(hint));
        }
        self.max_requests = Some(limit);
        Ok(())
    }

    /// Returns the maximum number of requests that the store may have in flight.
    pub(crate) fn max_in_flight(&self) -> usize {
        self.max_requests.unwrap_or_else(max_in_flight)
    }

    /// Creates a limiter for a new client's in-flight requests.
    pub fn new_limiter(&self) -> Arc<RequestLimiter> {
        Arc::new(RequestLimiter::new(self.max_in_flight()))
    }

    /// Treats a caller-supplied store as a bucket, for the simulation.
    #[cfg(feature = "__internals")]
    pub fn simulate_cloud(&mut self, has_digest_etags: bool) {
        self.own_backend = Backend::Cloud { has_digest_etags };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn max_requests_must_fit_into_the_descriptors() {
        let take = |descriptors| {
            let store_options = [(MAX_REQUESTS.to_owned(), "300".to_owned())].into();
            let mut options = OpenOptions { store_options, ..OpenOptions::default() };
            options.take_max_requests(Some(descriptors)).map(|()| options.max_in_flight())
        };
        assert_eq!(take(1024).unwrap(), 300);
        assert!(take(256).unwrap_err().message().contains("may only have 256"));
    }
}
