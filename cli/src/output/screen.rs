//! What we know about the terminal that shows our output.
//!
//! A console of Windows obeys escape sequences only if it has been set up for them. We leave its
//! settings alone, and print plain lines there, as we do into a log.

use std::io;

/// The width of the terminal. It is 0 if `stream` is no terminal, or one that does not report it.
#[cfg(unix)]
pub(crate) fn columns(stream: impl std::os::fd::AsFd) -> u16 {
    rustix::termios::tcgetwinsize(stream).map_or(0, |size| size.ws_col)
}

#[cfg(windows)]
pub(crate) fn columns(_stream: impl io::Write) -> u16 {
    0
}

/// Whether stderr is a terminal that we may draw on. A dumb one would print the escape sequences.
/// If we are in the background, we would overwrite the shell's prompt. Without `TERM` we do not know
/// that it understands them, and in a file or a pipe each frame would stay in the log.
#[cfg(unix)]
pub(crate) fn may_draw_on_stderr() -> bool {
    use std::io::IsTerminal;

    use nix::unistd::{getpgrp, tcgetpgrp};

    std::env::var_os("TERM").is_some_and(|name| name != "dumb")
        && io::stderr().is_terminal()
        // An error means that it is not our controlling terminal, so we cannot be in its background.
        && tcgetpgrp(io::stderr()).map_or(true, |group| group == getpgrp())
}

#[cfg(windows)]
pub(crate) fn may_draw_on_stderr() -> bool {
    false
}
