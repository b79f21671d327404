//! The successes of `once` whose callers have not learned whether they are recorded.
//!
//! The library goes on recording after a caller is cancelled. If the interpreter exited meanwhile,
//! the next caller would repeat the work, and nobody would know why. So the exit waits for these,
//! and names those that it has to give up.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, join_all};
use leaselock::ErrorKind;
use pyo3::prelude::*;

use crate::calls::wait;
use crate::interpreter::forks::ForkLocal;

/// A cancelled caller leaves its entry behind. Each time that this many have been inserted, we
/// remove those that are settled.
const SWEEP_INTERVAL: u64 = 256;

/// Only threads with the GIL lock the map, so it is never locked when Python forks.
static RECORDINGS: Mutex<BTreeMap<u64, ForkLocal<Recording>>> = Mutex::new(BTreeMap::new());

type Outcome = Shared<BoxFuture<'static, leaselock::Result<()>>>;

#[derive(Clone)]
struct Recording {
    key: String,
    outcome: Outcome,
}

impl Recording {
    /// Whether the success is recorded, or another run has taken its place.
    fn is_settled(&self) -> bool {
        match self.outcome.clone().now_or_never() {
            Some(Ok(())) => true,
            Some(Err(error)) => matches!(error.kind(), ErrorKind::ResultMissing | ErrorKind::Lost),
            None => false,
        }
    }
}

/// Lists the success of `key`, and returns the number with which to [`remove`] it.
pub(crate) fn insert(key: &str, outcome: Outcome) -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);

    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    if number.is_multiple_of(SWEEP_INTERVAL) {
        for (settled, _) in snapshot().iter().filter(|(_, recording)| recording.is_settled()) {
            remove(*settled);
        }
    }
    lock().insert(number, ForkLocal::new(Recording { key: key.to_owned(), outcome }));
    number
}

pub(crate) fn remove(number: u64) {
    // We unlock first, because dropping a store can run Python code.
    let removed = lock().remove(&number);
    drop(removed);
}

/// Waits for at most `timeout`, and reports each success that is still not recorded.
///
/// # Errors
/// The exception that interrupts the wait, such as Ctrl-C. The report is made all the same.
pub(crate) fn finish_at_exit(py: Python<'_>, timeout: Duration) -> PyResult<()> {
    let recordings = snapshot();
    let outcomes = join_all(recordings.iter().map(|(_, recording)| recording.outcome.clone()));
    let waited = wait::block_thread(py, outcomes, timeout);

    for (_, recording) in recordings.iter().filter(|(_, recording)| !recording.is_settled()) {
        // Python's `logging` has shut down by now.
        let _ = writeln!(
            io::stderr(),
            "leaselock: the work of {:?} was done, but this process exits before the store has \
             confirmed its success, so the next caller may run it again",
            recording.key
        );
    }
    waited.map(drop)
}

/// The entries of this process.
fn snapshot() -> Vec<(u64, Recording)> {
    lock().iter().filter_map(|(number, entry)| Some((*number, entry.get()?.clone()))).collect()
}

fn lock() -> MutexGuard<'static, BTreeMap<u64, ForkLocal<Recording>>> {
    RECORDINGS.lock().unwrap_or_else(PoisonError::into_inner)
}
