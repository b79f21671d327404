//! A line on stderr that is redrawn in place while the user waits.
//!
//! We draw it ourselves, through [`stderr`], because the spinners of other crates block when the
//! terminal is paused with Ctrl-S.

use std::io;
use std::time::Duration;

use crate::output::format;
use crate::output::screen;
use crate::output::stderr;

/// How long to wait before the first frame, so that quick commands do not flicker.
pub(crate) const DELAY: Duration = Duration::from_millis(500);
/// The time between two frames.
pub(crate) const TICK: Duration = Duration::from_millis(125);
const FRAMES: [char; 4] = ['⠋', '⠙', '⠴', '⠦'];
/// Moves the cursor to the start of the line, and erases the line.
const CLEAR: &str = "\r\x1b[2K";

/// Dropping it removes the line.
#[derive(Debug, Default)]
pub(crate) struct Spinner {
    /// How many frames have been drawn.
    frames: usize,
}

impl Spinner {
    /// Whether stderr is a terminal that we may draw on.
    pub(crate) fn is_possible() -> bool {
        screen::may_draw_on_stderr()
    }

    /// Draws the next frame with `text`. Returns false, and draws nothing, if that is not possible.
    /// The user may have moved us to the background since the last frame, so we ask each time. The
    /// caller then stops spinning.
    pub(crate) fn draw(&mut self, text: &str) -> bool {
        if !Self::is_possible() {
            return false;
        }
        self.frames += 1;
        let line = format!("{} {text}", FRAMES[self.frames % FRAMES.len()]);

        // If the line wrapped, the next frame would erase only its last row. A width of 0 means
        // unknown, for which we assume 80 columns.
        let columns = screen::columns(io::stderr());
        let line = format::cut_before_times(line, columns);

        // We move the cursor back, because at the right edge the terminal would print ^C on a new
        // line.
        stderr::write(format!("{CLEAR}{line}\x1b[4D"));
        true
    }
}

impl Drop for Spinner {
    fn drop(&mut self) {
        // Otherwise the current line is not ours to erase. Either we have drawn nothing, or we are
        // in the background by now and would erase the shell's prompt.
        if self.frames > 0 && Self::is_possible() {
            stderr::write(CLEAR.to_owned());
        }
    }
}
