//! Clock and lease fixtures for this module's unit tests. All times are whole seconds.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use leaselock_io::runtime::clock::{BootTime, Clock, ClockReading, WallTime};
use leaselock_io::runtime::mutex::Mutex;
use proto::types::holder::HolderId;
use proto::types::token::FencingToken;

use crate::lease::options::LockOptions;
use crate::lease::state::lease_state::LeaseState;

pub(crate) fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Returns a reading in which both clocks show `second`.
pub(crate) fn at(second: u64) -> ClockReading {
    clocks(second, second)
}

/// Returns a reading with separate monotonic and wall clock times.
pub(crate) fn clocks(boot: u64, wall: u64) -> ClockReading {
    ClockReading {
        boot: BootTime::new(seconds(boot)),
        wall: WallTime::default().plus(seconds(wall)),
    }
}

pub(crate) fn id(number: u128) -> HolderId {
    HolderId::from_random(number)
}

/// A clock that the test sets manually. Its sleeps never complete.
#[derive(Debug)]
pub(crate) struct ManualClock {
    now: Mutex<ClockReading>,
}

impl ManualClock {
    pub(crate) fn new(now: ClockReading) -> Arc<Self> {
        Arc::new(Self { now: Mutex::new(now) })
    }

    pub(crate) fn set(&self, now: ClockReading) {
        *self.now.lock() = now;
    }

    /// Creates a lease that was acquired at `acquired`, with the default TTL of 30 s. It is at risk
    /// after 15 s and ends after 27 s.
    pub(crate) fn lease(self: &Arc<Self>, id: HolderId, acquired: ClockReading) -> LeaseState {
        let config = Arc::new(LockOptions::default().check().expect("the defaults are valid"));
        let token = FencingToken::ZERO.next();
        LeaseState::new("lock", id, token, acquired, &config, self.clone())
    }
}

impl Clock for ManualClock {
    fn now(&self) -> ClockReading {
        *self.now.lock()
    }

    fn sleep_until(&self, _: BootTime) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }
}
