//! Progress display for `each`: a bar on a terminal, and a periodic log line otherwise. Both show
//! the whole batch's progress, as the [gauge](super::gauge) reports it.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use unicode_width::UnicodeWidthStr;

use crate::clock::{self, Timestamp};
use crate::commands::each::gauge::{Reading, SharedGauge};
use crate::output::spinner::{self, DELAY, Spinner};
use crate::output::{layout, screen, stderr};
use crate::supervisor::job::Job;

/// How often to print progress when there's no bar. Each report adds a line to the user's log.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The bar on stderr. It must be erased before anything else is printed on the terminal.
pub(super) struct Bar {
    gauge: SharedGauge,
    started: Timestamp,
    spinner: Spinner,
}

impl Bar {
    pub(super) fn new(gauge: SharedGauge) -> Self {
        Self { gauge, started: Timestamp::now(), spinner: Spinner::default() }
    }

    pub(super) fn draw(&mut self) {
        if self.started.elapsed() >= DELAY {
            let reading = self.gauge.lock().reading();
            self.spinner.draw(&bar(&reading, width()));
        }
    }

    pub(super) fn erase(&mut self) {
        // Dropping the spinner erases its line.
        self.spinner = Spinner::default();
    }

    /// Replaces the bar with a permanent line for the `last` reading.
    pub(super) fn leave_at(&mut self, last: &Reading) {
        self.erase();
        if self.started.elapsed() >= DELAY && Spinner::is_possible() {
            stderr::write_all(format!("{}\n", bar(last, width())).as_bytes());
        }
    }
}

/// Prints the progress once per [`LOG_INTERVAL`], until the future is dropped.
pub(super) async fn print_lines(job: &Job<'_>, gauge: &SharedGauge) -> Infallible {
    loop {
        clock::sleep(LOG_INTERVAL).await;
        let reading = gauge.lock().reading();
        job.inform(&reading.text);
    }
}

/// Returns the columns that are left beside the spinner, which takes two.
fn width() -> usize {
    layout::columns_or_default(screen::columns(io::stderr())).saturating_sub(2)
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
