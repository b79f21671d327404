//! Signal handling on Windows, where Ctrl-C and Ctrl-Break are the only signals.
//!
//! By default either would kill us, leaving our lock or our place in its queue taken until the
//! lease expires. So we catch them. We get no such chance if the console is closed or the process
//! is terminated from outside. As with `kill -9`, the lease is then left to expire.

use std::io;
use std::task::{Context, Poll};

use tokio::signal::windows::{CtrlBreak, CtrlC, ctrl_break, ctrl_c};

/// The Windows C runtime's signal numbers for Ctrl-C and Ctrl-Break. As on Unix, our exit code is
/// 128 plus the number.
const SIGINT: i32 = 2;
const SIGBREAK: i32 = 21;

/// Returns whether this signal unambiguously asks the whole job to end, which both do.
pub(crate) fn asks_to_end(_signal: i32) -> bool {
    true
}

/// Returns the signal's name, for messages.
pub(crate) fn name(signal: i32) -> String {
    if signal == SIGINT { "Ctrl-C".to_owned() } else { "Ctrl-Break".to_owned() }
}

/// The signals that we catch.
#[derive(Debug)]
pub(super) struct Handlers {
    ctrl_c: CtrlC,
    ctrl_break: CtrlBreak,
}

impl Handlers {
    pub(super) fn install() -> io::Result<Self> {
        Ok(Self { ctrl_c: ctrl_c()?, ctrl_break: ctrl_break()? })
    }

    /// Polls for Ctrl-C or Ctrl-Break. Both are termination signals.
    pub(super) fn poll_termination(&mut self, cx: &mut Context<'_>) -> Poll<i32> {
        if self.ctrl_c.poll_recv(cx).is_ready() {
            return Poll::Ready(SIGINT);
        }
        self.ctrl_break.poll_recv(cx).map(|_| SIGBREAK)
    }
}
