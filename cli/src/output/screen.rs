//! Detects the terminal's width, and whether we can draw on it.
//!
//! A Windows console only handles escape sequences if it's been configured to. We leave its
//! settings alone and print plain lines, as we would to a log.

use std::io;

/// Returns the terminal's width, or 0 if `stream` isn't a terminal or doesn't report one.
#[cfg(unix)]
pub(crate) fn columns(stream: impl std::os::fd::AsFd) -> u16 {
    rustix::termios::tcgetwinsize(stream).map_or(0, |size| size.ws_col)
}

#[cfg(windows)]
pub(crate) fn columns(_stream: impl io::Write) -> u16 {
    0
}

/// Whether stderr is a terminal that we can draw on. Returns false if:
///
/// - `TERM` is `dumb` or unset. The terminal would, or might, print escape sequences literally.
/// - stderr is a file or pipe. Every frame would end up in the log.
/// - We're in the background. We'd overwrite the shell's prompt.
#[cfg(unix)]
pub(crate) fn may_draw_on_stderr() -> bool {
    use std::io::IsTerminal;

    use nix::unistd::{getpgrp, tcgetpgrp};

    std::env::var_os("TERM").is_some_and(|name| name != "dumb")
        && io::stderr().is_terminal()
        // An error means that this isn't our controlling terminal, so we can't be in its
        // background.
        && tcgetpgrp(io::stderr()).map_or(true, |group| group == getpgrp())
}

#[cfg(windows)]
pub(crate) fn may_draw_on_stderr() -> bool {
    false
}
