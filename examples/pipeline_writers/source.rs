//! The source of the rows. It stands in for a log or queue that can redeliver unacknowledged
//! messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leaselock::FencingToken;
use rustix::process::{Signal, getpid, kill_process};
use serde::{Deserialize, Serialize};

use crate::harness::supervisor::Event;
use crate::harness::{now, sleep};
use crate::seats::Partition;

/// The number of rows in a batch.
pub(crate) const ROWS: u64 = 100;

#[derive(Clone, Debug, Default)]
pub(crate) struct Source {
    /// Set by `--chaos` to make this process freeze before its next write.
    pub(crate) freeze: Arc<AtomicBool>,
}

/// The rows of one batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rows {
    pub(crate) partition: u32,
    pub(crate) number: u64,
    pub(crate) token: FencingToken,
    /// When a worker read the rows, according to the clock that all processes share.
    pub(crate) read_at: Duration,
}

/// Returns the rows of batch `number`, one per line. The result is deterministic.
pub(crate) fn text(number: u64) -> String {
    (number * ROWS..(number + 1) * ROWS).map(|row| format!("{row}\n")).collect()
}

impl Rows {
    pub(crate) fn text(&self) -> String {
        text(self.number)
    }
}

impl Source {
    /// Waits for batch `number` to arrive, and returns its rows.
    pub(crate) async fn read(&self, partition: &Partition, number: u64) -> Rows {
        sleep(Duration::from_millis(fastrand::u64(100..300))).await;
        let token = partition.guard.token();
        let rows = Rows { partition: partition.number, number, token, read_at: now() };
        if self.freeze.swap(false, Ordering::Relaxed) {
            Event::Frozen { at: now() }.report();
            let _ = kill_process(getpid(), Signal::STOP);
        }
        rows
    }

    /// Acknowledges the rows, which allows the source to discard them.
    pub(crate) fn acknowledge(&self, rows: Rows) {
        Event::Acknowledged(rows).report();
    }
}
