//! The test harness: starts the writers, injects faults, audits the table, and draws a timeline of
//! partition ownership.

pub(crate) mod audit;
pub(crate) mod options;
pub(crate) mod process;
pub(crate) mod supervisor;
pub(crate) mod timeline;

use std::time::Duration;

use leaselock::clock::{Clock, SystemClock};

/// Returns the time on the boot clock, which all processes on this host share.
pub(crate) fn now() -> Duration {
    SystemClock.now().boot.since_origin()
}

pub(crate) async fn sleep(time: Duration) {
    SystemClock.sleep_until(SystemClock.now().boot.plus(time)).await;
}
