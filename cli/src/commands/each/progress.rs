//! Progress display for `each`: a bar on a terminal, and a periodic log line otherwise. Both show
//! the whole batch's progress, as the [gauge](super::gauge) reports it.
//!
//! If a child wrote directly to the terminal, its output would be appended to the bar's line, and
//! the next redraw would erase any line that it hadn't finished. So while the bar is shown, all
//! output goes through the [`Relay`]. Writes can block, so a dedicated thread forwards the output
//! and draws the bar.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use unicode_width::UnicodeWidthStr;

use crate::clock::Timestamp;
use crate::commands::each::gauge::Reading;
use crate::commands::each::relay::{Relay, Target};
use crate::output::exit::CliError;
use crate::output::spinner::{self, DELAY, Spinner, TICK};
use crate::output::{layout, screen, stderr};
use crate::supervisor::job::Job;

/// How often to print progress when there's no bar. Each report adds a line to the user's log.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Display {
    /// When the last progress line was printed. `None` if there's a bar.
    last_line: Option<Timestamp>,
    /// What the thread should show next.
    frame: Arc<Mutex<Frame>>,
    thread: Option<JoinHandle<Option<CliError>>>,
}

#[derive(Clone)]
enum Frame {
    Live(Reading),
    /// Tells the thread to exit, leaving this line, if any, in place of the bar.
    Last(Option<Reading>),
}

impl Display {
    /// Starts the output thread if there's a `relay`. `has_bar` requires one.
    pub(super) fn start(relay: Option<Relay>, has_bar: bool) -> io::Result<Self> {
        let frame = Arc::new(Mutex::new(Frame::Live(Reading::default())));
        let mut thread = None;
        if let Some(relay) = relay {
            let frame = Arc::clone(&frame);
            thread = Some(thread::Builder::new().spawn(move || pass_on(relay, has_bar, &frame))?);
        }
        Ok(Self { last_line: (!has_bar).then(Timestamp::now), frame, thread })
    }

    /// Updates the display. Call this on every change, and at least once per [`TICK`].
    pub(super) fn update(&mut self, job: &Job<'_>, read: impl FnOnce() -> Reading) {
        match self.last_line {
            None => self.set_frame(Frame::Live(read())),
            Some(printed) if printed.elapsed() >= LOG_INTERVAL => {
                self.last_line = Some(Timestamp::now());
                job.inform(&read().text);
            }
            Some(_) => {}
        }
    }

    /// Flushes the remaining output. Leaves the bar at the `last` reading, or removes it if there
    /// is none. Returns the error if any output was lost.
    pub(super) fn finish(self, last: Option<Reading>) -> Option<CliError> {
        self.set_frame(Frame::Last(last));
        self.thread?.join().ok()?
    }

    fn set_frame(&self, frame: Frame) {
        *self.frame.lock().unwrap_or_else(PoisonError::into_inner) = frame;
    }
}

/// The output thread's main loop. Returns the error if any output was lost.
fn pass_on(mut relay: Relay, has_bar: bool, next_frame: &Mutex<Frame>) -> Option<CliError> {
    let started = Timestamp::now();
    let mut spinner = Spinner::default();
    let mut is_at_start_of_line = true;

    loop {
        // Check for the exit request before reading, so that the final read sees everything that
        // the workers wrote.
        let frame = next_frame.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let is_last = matches!(frame, Frame::Last(_));
        for (target, bytes) in relay.read(if is_last { Duration::ZERO } else { TICK }, is_last) {
            if target == Target::Stderr {
                // Dropping the spinner erases its line.
                spinner = Spinner::default();
                is_at_start_of_line = bytes.ends_with(b"\n");
            }
            relay.write(target, &bytes);
        }

        let may_draw = has_bar && is_at_start_of_line && started.elapsed() >= DELAY;
        // The spinner takes two columns.
        let width = || layout::columns_or_default(screen::columns(io::stderr())).saturating_sub(2);
        match frame {
            Frame::Live(reading) if may_draw => {
                spinner.draw(&bar(&reading, width()));
            }
            Frame::Live(_) => {}
            Frame::Last(reading) => {
                drop(spinner);
                if let Some(reading) = reading
                    && may_draw
                    && Spinner::is_possible()
                {
                    stderr::write_all(format!("{}\n", bar(&reading, width())).as_bytes());
                }
                return relay.into_error();
            }
        }
    }
}

/// Renders a line such as `[######------] 5 of 10 done`. Failed items fill the bar too, so that it
/// ends full.
///
/// To fit `width`, drops the bar and then whole parts of the text, because a cut number would lie.
fn bar(reading: &Reading, width: usize) -> String {
    let line = format!("{} {}", spinner::bar(reading.ended, reading.total), reading.text);
    if line.width() <= width {
        return line;
    }
    let mut text = reading.text.as_str();
    while text.width() > width
        && let Some((start, _)) = text.rsplit_once(", ")
    {
        text = start;
    }
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn narrow_line_loses_the_bar_and_then_whole_parts() {
        let text = "150 of 300 done, 2 failed, 2.8/s, ETA 53s";
        let reading = Reading { ended: 152, total: 300, text: text.to_owned() };
        assert_eq!(bar(&reading, 78), format!("[######------] {text}"));
        assert_eq!(bar(&reading, 48), text);
        assert_eq!(bar(&reading, 28), "150 of 300 done, 2 failed");
    }
}
