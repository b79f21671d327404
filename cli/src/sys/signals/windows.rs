//! Windows, where Ctrl-C and Ctrl-Break are the only signals.
//!
//! By default either would end us, and a ticket or a lock would stay until its lease expires. So we
//! catch them. Windows gives no such chance when the console is closed or the process is ended from
//! outside. That is like `kill -9`, and the lease expires.

use std::io;
use std::task::{Context, Poll};

use tokio::signal::windows::{CtrlBreak, CtrlC, ctrl_break, ctrl_c};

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

    /// Returns a signal that has arrived. Both are termination signals.
    pub(super) fn poll_termination(&mut self, cx: &mut Context<'_>) -> Poll<i32> {
        if self.ctrl_c.poll_recv(cx).is_ready() {
            return Poll::Ready(SIGINT);
        }
        self.ctrl_break.poll_recv(cx).map(|_| SIGBREAK)
    }
}
