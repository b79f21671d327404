//! A line on stderr that is redrawn in place while the user waits.
//!
//! We draw it ourselves, through [`stderr`], because other crates' spinners block when the terminal
//! is paused with Ctrl-S.

use std::io;
use std::time::Duration;

use crate::output::{layout, screen, stderr};

/// Delay before the first frame, so that quick commands don't flicker.
pub(crate) const DELAY: Duration = Duration::from_millis(500);
/// Interval between frames.
pub(crate) const TICK: Duration = Duration::from_millis(125);
const FRAMES: [char; 4] = ['⠋', '⠙', '⠴', '⠦'];
/// Moves the cursor to the start of the line, and erases the line.
const CLEAR: &str = "\r\x1b[2K";
/// The width of a progress bar, in characters.
const BAR_WIDTH: usize = 12;

/// Renders a progress bar, such as `[######------]`.
pub(crate) fn bar(done: usize, total: usize) -> String {
    let filled = (done * BAR_WIDTH).checked_div(total).unwrap_or(BAR_WIDTH);
    format!("[{:-<BAR_WIDTH$}]", "#".repeat(filled))
}

/// An animated status line, which is erased on drop.
#[derive(Debug, Default)]
pub(crate) struct Spinner {
    /// How many frames have been drawn.
    frames: usize,
}

impl Spinner {
    /// Whether stderr is a terminal that we can draw on.
    pub(crate) fn is_possible() -> bool {
        screen::may_draw_on_stderr()
    }

    /// Draws the next frame with `text`.
    ///
    /// Returns false without drawing if we can't use the terminal, in which case the caller stops
    /// spinning. We check on every frame, because the user may have moved us to the background.
    pub(crate) fn draw(&mut self, text: &str) -> bool {
        if !Self::is_possible() {
            return false;
        }
        self.frames += 1;
        let line = format!("{} {text}", FRAMES[self.frames % FRAMES.len()]);

        // Truncate the line: if it wrapped, the next frame would erase only its last row. A width
        // of 0 means unknown, and is treated as 80 columns.
        let columns = screen::columns(io::stderr());
        let line = layout::cut_before_times(line, columns);

        // Move the cursor back, because at the right edge the terminal would echo ^C on a new line.
        stderr::write(format!("{CLEAR}{line}\x1b[4D"));
        true
    }
}

impl Drop for Spinner {
    fn drop(&mut self) {
        // Only erase a line that is ours. We may not have drawn anything, or we may now be in the
        // background, where we'd erase the shell's prompt.
        if self.frames > 0 && Self::is_possible() {
            stderr::write(CLEAR.to_owned());
        }
    }
}
