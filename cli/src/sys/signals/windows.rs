//! Takes the place of `signals.rs` on Windows, where Ctrl-C and Ctrl-Break are the only signals.
//!
//! By default either would end us, and a ticket or a lock would stay until its lease expires. So we
//! catch them. Windows gives no such chance when the console is closed or the process is ended from
//! outside. That is like `kill -9`, and the lease expires.

use tokio::signal::windows::{CtrlBreak, CtrlC, ctrl_break, ctrl_c};

use crate::output::exit::{self, CliError};
use crate::sys::debounce::Debounce;

/// The numbers that the C runtime of Windows has for Ctrl-C and Ctrl-Break. Our exit code is 128
/// more, as on Unix.
const SIGINT: i32 = 2;
const SIGBREAK: i32 = 21;

/// Whether the sender of this signal certainly wants the whole job to end. Both say so.
pub(crate) fn asks_to_end(_signal: i32) -> bool {
    true
}

/// The name for messages.
pub(crate) fn name(signal: i32) -> String {
    if signal == SIGINT { "Ctrl-C".to_owned() } else { "Ctrl-Break".to_owned() }
}

/// Receives signals, and remembers whether one has arrived.
#[derive(Debug)]
pub(crate) struct Signals {
    ctrl_c: CtrlC,
    ctrl_break: CtrlBreak,
    asked_to_end: bool,
    /// Restarts with each signal that we return.
    debounce: Debounce,
}

impl Signals {
    /// Installs the handlers. A signal then has an effect only when the caller waits for it.
    pub(crate) fn listen() -> Result<Self, CliError> {
        let failed =
            |error| CliError::new(exit::INTERNAL, format!("cannot handle signals: {error}"));
        Ok(Self {
            ctrl_c: ctrl_c().map_err(failed)?,
            ctrl_break: ctrl_break().map_err(failed)?,
            asked_to_end: false,
            debounce: Debounce::default(),
        })
    }

    /// Whether any signal has arrived so far.
    pub(crate) fn asked_to_end(&self) -> bool {
        self.asked_to_end
    }

    /// Waits for a signal.
    ///
    /// # Cancel safety
    /// No signal is lost if the future is dropped.
    pub(crate) async fn termination_signal(&mut self) -> i32 {
        let signal = self.receive().await;
        self.debounce.restart();
        signal
    }

    /// Waits for a signal by which the user gives up on a clean-up. The very first one counts, and
    /// a later one only if `SIGNAL_DEBOUNCE` has passed since the last that we returned.
    ///
    /// # Cancel safety
    /// Only duplicates are lost if the future is dropped.
    pub(crate) async fn repeated_termination_signal(&mut self) -> i32 {
        loop {
            let signal = self.receive().await;
            if !self.debounce.is_duplicate() {
                self.debounce.restart();
                return signal;
            }
        }
    }

    async fn receive(&mut self) -> i32 {
        let signal = tokio::select! {
            _ = self.ctrl_c.recv() => SIGINT,
            _ = self.ctrl_break.recv() => SIGBREAK,
        };
        self.asked_to_end = true;
        signal
    }
}
