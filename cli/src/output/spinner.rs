//! A moving line on stderr. Those of other crates would wait for the terminal after Ctrl-S.

use std::io::{self, IsTerminal};
use std::time::Duration;

use nix::unistd::{getpgrp, tcgetpgrp};
use rustix::termios::tcgetwinsize;

use crate::output::format;
use crate::output::stderr;

/// Shorter waits show nothing.
pub(crate) const DELAY: Duration = Duration::from_millis(500);
/// The time between two frames.
pub(crate) const TICK: Duration = Duration::from_millis(125);
const FRAMES: [char; 4] = ['⠋', '⠙', '⠴', '⠦'];
const CLEAR: &str = "\r\x1b[2K";

/// Dropping it removes the line.
#[derive(Debug, Default)]
pub(crate) struct Spinner {
    frames: usize,
}

impl Spinner {
    /// Whether stderr is a free terminal. If this process is in the background, the shell's prompt is there.
    pub(crate) fn is_possible() -> bool {
        std::env::var_os("TERM").is_some_and(|name| name != "dumb")
            && io::stderr().is_terminal()
            // An error means that the terminal does not control this process.
            && tcgetpgrp(io::stderr()).map_or(true, |group| group == getpgrp())
    }

    /// Draws the next frame. Returns whether that was possible.
    pub(crate) fn draw(&mut self, text: &str) -> bool {
        if !Self::is_possible() {
            return false;
        }
        self.frames += 1;
        let line = format!("{} {text}", FRAMES[self.frames % FRAMES.len()]);
        let line = format::cut(line, tcgetwinsize(io::stderr()).map_or(0, |size| size.ws_col));
        // The cursor goes back: at the right edge, the terminal would print ^C on a new line.
        stderr::write(format!("{CLEAR}{line}\x1b[4D"));
        true
    }
}

impl Drop for Spinner {
    fn drop(&mut self) {
        if self.frames > 0 && Self::is_possible() {
            stderr::write(CLEAR.to_owned());
        }
    }
}
