//! Tells a repeated request to end from a duplicate of the first one, on Unix and on Windows.

use std::time::Duration;

use crate::clock::Timestamp;

/// Signals within this time count as one request. One request often arrives several times:
/// `timeout` signals its command and then its whole group, a service manager signals every process,
/// and a program that is told to end often tells its children too. The value is a judgment: a
/// shorter time lets more duplicates through, and a longer one ignores a user who really asks
/// twice.
pub(crate) const SIGNAL_DEBOUNCE: Duration = Duration::from_secs(1);

/// Remembers when the last termination signal that counted has arrived.
#[derive(Debug, Default)]
pub(super) struct Debounce {
    last_counted: Option<Timestamp>,
}

impl Debounce {
    /// Counts a signal that arrives now.
    pub(super) fn count(&mut self) {
        self.last_counted = Some(Timestamp::now());
    }

    /// Whether a signal that arrives now belongs to the last one that was counted. The caller must
    /// not count a duplicate, or a user who keeps pressing ^C would never get through.
    pub(super) fn is_duplicate(&self) -> bool {
        self.last_counted.is_some_and(|last| !last.plus(SIGNAL_DEBOUNCE).reached(Timestamp::now()))
    }
}
