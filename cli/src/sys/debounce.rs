//! Tells a repeated request to end from a duplicate of the first one, on Unix and on Windows.

use std::time::Duration;

use crate::clock::Timestamp;

/// Signals within this time count as one request. One request often arrives several times:
/// `timeout` signals its command and then its whole group, a service manager signals every process,
/// and a program that is told to end often tells its children too. The value is a judgment: a
/// shorter time lets more duplicates through, and a longer one ignores a user who really asks
/// twice.
pub(crate) const SIGNAL_DEBOUNCE: Duration = Duration::from_secs(1);

/// The time after a termination signal in which a further one is a duplicate.
#[derive(Debug, Default)]
pub(super) struct Debounce {
    started: Option<Timestamp>,
}

impl Debounce {
    /// Begins that time anew.
    pub(super) fn restart(&mut self) {
        self.started = Some(Timestamp::now());
    }

    /// Whether a signal that arrives now is a duplicate. The caller must not restart the time for
    /// one, or a user who keeps pressing ^C would never get through.
    pub(super) fn is_duplicate(&self) -> bool {
        self.started.is_some_and(|start| !start.plus(SIGNAL_DEBOUNCE).reached(Timestamp::now()))
    }
}
