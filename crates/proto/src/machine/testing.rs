//! Fixtures and a minimal `Environment` for the machine's unit tests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::lease::{LeaseConfig, LossReason};
use crate::machine::context::{Environment, StoreProfile};
use crate::machine::io::{AcquireRequest, Role, Update, Wait};
use crate::machine::op::OpId;
use crate::machine::snapshot::Snapshot;
use crate::protocol::admission::Access;
use crate::record::{Kind, Record};
use crate::storage::{Read, Version};
use crate::types::error::{Error, ErrorKind, Result};
use crate::types::holder::HolderId;
use crate::types::rng::{Always, Randomness, SeededRandomness};
use crate::types::time::{BootTime, ClockReading, WallTime};
use crate::types::token::FencingToken;

pub(super) const TTL: Duration = Duration::from_secs(30);

/// The time at which each test begins.
pub(super) const START: ClockReading = ClockReading {
    boot: BootTime::new(Duration::from_secs(1000)),
    wall: WallTime::from_micros(1_800_000_000_000_000),
};

pub(super) const UPDATE: Update = Update {
    needs_fresh_read: true,
    doubts_bare_404: false,
    may_take_priority: false,
    request_timeout: TTL,
    total_timeout: TTL,
};

/// Returns the clock reading `time` after [`START`].
pub(super) fn later(time: Duration) -> ClockReading {
    ClockReading { boot: START.boot.plus(time), wall: START.wall.plus(time) }
}

pub(super) fn id(number: u128) -> HolderId {
    HolderId::from_random(number << 64)
}

pub(super) fn token(value: u64) -> FencingToken {
    FencingToken::new(value).unwrap()
}

pub(super) fn version(number: u64) -> Version {
    Version::from_e_tag(&number.to_string())
}

pub(super) fn unavailable() -> Error {
    Error::new(ErrorKind::Unavailable, "no answer")
}

/// Returns a request for a simple lock, with default options and the id `number`.
pub(super) fn request(number: u128, wait: Wait) -> AcquireRequest {
    AcquireRequest {
        id: id(number),
        kind: Kind::Lock,
        access: Access::EXCLUSIVE,
        config: Arc::new(LeaseConfig::new(TTL, None).unwrap()),
        role: Role::Single,
        since: START,
        wait,
        has_just_read: false,
    }
}

/// Returns a read that found `record` at version `number`.
pub(super) fn found(record: Record, number: u64) -> Read {
    Read { record: Some(record.into()), version: Some(version(number)), ..absent() }
}

/// Returns a read that found no record.
pub(super) fn absent() -> Read {
    Read { received: START.boot, ..Read::default() }
}

/// A test environment. It starts with no tickets and a store that has passed the store check.
pub(super) struct TestEnv {
    rng: Box<dyn Randomness>,
    /// The tickets that the process holds, each with the time of its last renewal.
    pub(super) tickets: BTreeMap<HolderId, ClockReading>,
    /// Clear this to make the machine request a store check before it writes.
    pub(super) is_store_verified: bool,
    /// Set this to make all guards report that their lease has expired.
    pub(super) has_expired: bool,
    /// Asking this guard about a loss panics, simulating a faulty user-supplied clock.
    pub(super) panicking_guard: Option<OpId>,
}

impl TestEnv {
    pub(super) fn new() -> Self {
        Self {
            rng: Box::new(SeededRandomness::new(1)),
            tickets: BTreeMap::new(),
            is_store_verified: true,
            has_expired: false,
            panicking_guard: None,
        }
    }

    /// Creates an environment in which every random delay takes its maximum value.
    pub(super) fn with_longest_delays() -> Self {
        Self { rng: Box::new(Always(u128::MAX)), ..Self::new() }
    }
}

impl Environment for TestEnv {
    fn rng(&self) -> &dyn Randomness {
        &*self.rng
    }

    fn store(&self) -> StoreProfile {
        StoreProfile { is_verified: self.is_store_verified, ..StoreProfile::default() }
    }

    fn loss(&self, guard: OpId) -> Option<LossReason> {
        assert_ne!(Some(guard), self.panicking_guard, "on purpose, in a test");
        self.has_expired.then_some(LossReason::Expired)
    }

    fn ticket_end(&self, ticket: HolderId) -> Option<BootTime> {
        self.ticket_valid_from(ticket).map(|from| from.boot.plus(TTL))
    }

    fn ticket_valid_from(&self, ticket: HolderId) -> Option<ClockReading> {
        self.tickets.get(&ticket).copied()
    }

    /// Every update writes the record back as it is.
    fn apply_update(
        &mut self,
        _: OpId,
        snapshot: &Snapshot,
        _: ClockReading,
    ) -> Result<Option<Record>> {
        Ok(snapshot.record().cloned())
    }
}
