//! The state that stays constant throughout one acquisition of a quorum lock.

use std::sync::Arc;

use leaselock_io::runtime::clock::Clock;
use proto::lease::LeaseConfig;

use crate::driver::client::Client;

/// The lock's name, stores and options, shared by all rounds and by the resulting lease.
#[derive(Debug)]
pub(super) struct QuorumContext {
    pub(super) name: String,
    /// Never empty. Members are identified by their index in this slice.
    pub(super) members: Arc<[Arc<Client>]>,
    pub(super) majority: usize,
    /// The config of the composite lease, which backs the user's guard.
    pub(super) config: Arc<LeaseConfig>,
    /// The config of each member's lease.
    pub(super) member_config: Arc<LeaseConfig>,
}

impl QuorumContext {
    pub(super) fn new(
        name: String,
        members: Arc<[Arc<Client>]>,
        majority: usize,
        config: LeaseConfig,
    ) -> Self {
        // `max_hold` is measured from when the majority is acquired, so it applies only to the
        // composite lease. Members are acquired at different times, and the earliest would end too
        // soon if each had its own limit.
        let member_config = Arc::new(LeaseConfig { max_hold: None, ..config.clone() });
        Self { name, members, majority, config: Arc::new(config), member_config }
    }

    /// Returns the client whose clock, RNG and tasks are used for anything that isn't specific to
    /// one store. It has no other special role.
    pub(super) fn coordinator(&self) -> &Arc<Client> {
        &self.members[0]
    }

    pub(super) fn clock(&self) -> &Arc<dyn Clock> {
        &self.coordinator().store.clock
    }
}
