//! The object that `run --json` and `elect --json` print at the end.

use std::time::Duration;

use nix::libc::SIGINT;
use serde_json::{Value, json};

use crate::output::exit;
use crate::output::stderr;
use crate::sys::terminal::{CtrlC, Terminal};

#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) outcome: &'static str,
    pub(crate) token: Option<u64>,
    /// The tokens of several locks by their names.
    pub(crate) tokens: Option<Value>,
    pub(crate) waited: Duration,
    pub(crate) held: Duration,
    /// A typed ^C that ended the command. It is not printed.
    pub(crate) ctrl_c: Option<CtrlC>,
}

impl Default for Report {
    fn default() -> Self {
        let none = Duration::ZERO;
        Self {
            outcome: "failed",
            token: None,
            tokens: None,
            waited: none,
            held: none,
            ctrl_c: None,
        }
    }
}

impl Report {
    /// Notes that a signal ended the wait. Returns the exit code.
    pub(crate) fn interrupted(&mut self, signal: i32) -> u8 {
        if signal == SIGINT && Terminal::find().is_ours() {
            self.ctrl_c = Some(CtrlC::ToJob);
        }
        self.outcome = "interrupted";
        exit::of_signal(signal)
    }

    pub(crate) fn print(&self, code: u8) {
        let mut object = json!({
            "outcome": self.outcome,
            "token": self.token,
            "exit_code": code,
            "waited_ms": millis(self.waited),
            "held_ms": millis(self.held),
        });
        if let Some(tokens) = &self.tokens {
            object["tokens"] = tokens.clone();
        }
        stderr::write(format!("{object}\n"));
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
