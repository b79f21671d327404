//! Distinguishes a deliberate second termination signal from a duplicate of the first, on Unix and
//! Windows.

use std::time::Duration;

use crate::clock::Timestamp;

/// Signals within this window count as one request.
///
/// A single request often arrives several times: `timeout` signals its command and then the whole
/// process group, a service manager signals every process, and many programs forward the signal to
/// their children. The value is a judgment call. A shorter window lets more duplicates through, and
/// a longer one ignores a user who really does ask twice.
pub(crate) const SIGNAL_DEBOUNCE: Duration = Duration::from_secs(1);

/// Tracks the window after a termination signal in which another one counts as a duplicate.
#[derive(Debug, Default)]
pub(super) struct Debounce {
    started: Option<Timestamp>,
}

impl Debounce {
    /// Starts a new window.
    pub(super) fn restart(&mut self) {
        self.started = Some(Timestamp::now());
    }

    /// Returns whether a signal arriving now is a duplicate. The caller must not restart the window
    /// for a duplicate, or a user who keeps pressing ^C would never get through.
    pub(super) fn is_duplicate(&self) -> bool {
        self.started.is_some_and(|start| !start.plus(SIGNAL_DEBOUNCE).reached(Timestamp::now()))
    }
}
