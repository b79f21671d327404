//! What stays the same throughout one acquisition of a quorum lock.

use std::sync::Arc;

use proto::lease::LeaseConfig;

use crate::driver::client::Client;
use crate::runtime::clock::Clock;

/// The lock, its stores and its options, shared by all rounds and by the resulting lease.
#[derive(Debug)]
pub(super) struct QuorumContext {
    pub(super) name: String,
    /// Never empty. A member is identified by its index here.
    pub(super) members: Arc<[Arc<Client>]>,
    pub(super) majority: usize,
    /// For the composite lease, which the user's guard shows.
    pub(super) config: Arc<LeaseConfig>,
    /// For the lease at each member.
    pub(super) member_config: Arc<LeaseConfig>,
}

impl QuorumContext {
    pub(super) fn new(
        name: String,
        members: Arc<[Arc<Client>]>,
        majority: usize,
        config: LeaseConfig,
    ) -> Self {
        // `max_hold` is measured from the acquisition of the majority. Members are acquired at
        // other times, and the earliest ones would end too soon if each had that limit.
        let member_config = Arc::new(LeaseConfig { max_hold: None, ..config.clone() });
        Self { name, members, majority, config: Arc::new(config), member_config }
    }

    /// The client that lends its clock, randomness and tasks to whatever concerns no single store.
    /// It has no other privilege.
    pub(super) fn coordinator(&self) -> &Arc<Client> {
        &self.members[0]
    }

    pub(super) fn clock(&self) -> &Arc<dyn Clock> {
        &self.coordinator().store.clock
    }
}
