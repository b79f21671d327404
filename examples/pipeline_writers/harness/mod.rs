//! Starts the writers, injects faults, checks the table, and draws who had which partition.

pub(crate) mod audit;
pub(crate) mod options;
pub(crate) mod process;
pub(crate) mod supervisor;
pub(crate) mod timeline;

use std::time::Duration;

use leaselock::clock::{Clock, SystemClock};

/// The time on a clock that all processes of this host share.
pub(crate) fn now() -> Duration {
    SystemClock.now().boot.since_origin()
}

pub(crate) async fn sleep(time: Duration) {
    SystemClock.sleep_until(SystemClock.now().boot.plus(time)).await;
}
