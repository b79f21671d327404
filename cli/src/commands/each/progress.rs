//! Progress display for `each`: a bar on a terminal, and a periodic log line otherwise. Both count
//! only this call's items, because counting those of other calls would take one read per item.
//!
//! If a child wrote directly to the terminal, its output would be appended to the bar's line, and
//! the next redraw would erase any line that it hadn't finished. So while the bar is shown, all
//! output goes through the [`Relay`]. Writes can block, so a dedicated thread forwards the output
//! and draws the bar.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use leaselock::each::Progress;

use crate::clock::Timestamp;
use crate::commands::each::relay::{Relay, Target};
use crate::output::exit::CliError;
use crate::output::format;
use crate::output::spinner::{DELAY, Spinner, TICK};
use crate::supervisor::job::Job;

/// How often to print progress when there's no bar. Each report adds a line to the user's log.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The width of the bar, in characters.
const BAR_WIDTH: usize = 24;

pub(super) struct Display {
    /// When the last progress line was printed. `None` if there's a bar.
    last_line: Option<Timestamp>,
    /// The progress for the bar to show. `None` tells the thread to exit.
    latest: Arc<Mutex<Option<Progress>>>,
    thread: Option<JoinHandle<Option<CliError>>>,
}

impl Display {
    /// Starts the output thread if there's a `relay`. `has_bar` requires one.
    pub(super) fn start(relay: Option<Relay>, has_bar: bool) -> io::Result<Self> {
        let latest = Arc::new(Mutex::new(Some(Progress::default())));
        let mut thread = None;
        if let Some(relay) = relay {
            let latest = Arc::clone(&latest);
            thread = Some(thread::Builder::new().spawn(move || pass_on(relay, has_bar, &latest))?);
        }
        Ok(Self { last_line: (!has_bar).then(Timestamp::now), latest, thread })
    }

    /// Updates the display. Call this on every change, and at least once per [`TICK`].
    pub(super) fn update(&mut self, job: &Job<'_>, progress: Progress) {
        self.set_latest(Some(progress));
        if self.last_line.is_some_and(|printed| printed.elapsed() >= LOG_INTERVAL) {
            self.last_line = Some(Timestamp::now());
            job.inform(&counts(progress));
        }
    }

    /// Flushes the remaining output and removes the bar. Returns the error if any output was lost.
    pub(super) fn finish(self) -> Option<CliError> {
        self.set_latest(None);
        self.thread?.join().ok()?
    }

    fn set_latest(&self, progress: Option<Progress>) {
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = progress;
    }
}

/// The output thread's main loop. Returns the error if any output was lost.
fn pass_on(mut relay: Relay, has_bar: bool, latest: &Mutex<Option<Progress>>) -> Option<CliError> {
    let started = Timestamp::now();
    let mut spinner = Spinner::default();
    let mut is_at_start_of_line = true;

    loop {
        // Check for the exit request before reading, so that the final read sees everything that
        // the workers wrote.
        let progress = *latest.lock().unwrap_or_else(PoisonError::into_inner);
        let timeout = if progress.is_some() { TICK } else { Duration::ZERO };
        for (target, bytes) in relay.read(timeout, progress.is_none()) {
            if target == Target::Stderr {
                // Dropping the spinner erases its line.
                spinner = Spinner::default();
                is_at_start_of_line = bytes.ends_with(b"\n");
            }
            relay.write(target, &bytes);
        }

        let Some(progress) = progress else { return relay.into_error() };
        if has_bar && is_at_start_of_line && started.elapsed() >= DELAY {
            let time = format::duration(started.elapsed());
            spinner.draw(&format!("{} {}, {time}", bar(progress), counts(progress)));
        }
    }
}

/// Renders a bar such as `[######------]`. Items that were given up count as progress, since they
/// take no more time.
fn bar(progress: Progress) -> String {
    let settled = progress.ran_here + progress.failed;
    let filled = (settled * BAR_WIDTH).checked_div(progress.total).unwrap_or(0);
    format!("[{:-<BAR_WIDTH$}]", "#".repeat(filled))
}

/// Formats the counts, such as `120 of 2000 succeeded in this call, 3 failed`.
fn counts(progress: Progress) -> String {
    let mut text = format!("{} of {} succeeded in this call", progress.ran_here, progress.total);
    if progress.failed > 0 {
        text.push_str(&format!(", {} failed", progress.failed));
    }
    text
}
