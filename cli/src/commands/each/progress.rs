//! Shows how far `each` has got: in a bar on a terminal, and otherwise in a line now and then.
//! Both count only this call, because counting the items of others would take a read for each.
//!
//! A child that wrote to the terminal would continue the line of the bar, and the next frame would
//! erase an unfinished line of the child. So while there is a bar, all output goes through the
//! [`Relay`]. A thread of its own passes it on and draws the bar, because a write can block.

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

/// How often we print the progress without a bar. Each time adds a line to someone's log.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The width of the bar, in characters.
const BAR_WIDTH: usize = 24;

pub(super) struct Display {
    /// When the last line was printed. `None` if there is a bar.
    last_line: Option<Timestamp>,
    /// What the bar shows. `None` tells the thread to end.
    latest: Arc<Mutex<Option<Progress>>>,
    thread: Option<JoinHandle<Option<CliError>>>,
}

impl Display {
    /// A bar needs a `relay`.
    pub(super) fn start(relay: Option<Relay>, has_bar: bool) -> io::Result<Self> {
        let latest = Arc::new(Mutex::new(Some(Progress::default())));
        let mut thread = None;
        if let Some(relay) = relay {
            let latest = Arc::clone(&latest);
            thread = Some(thread::Builder::new().spawn(move || pass_on(relay, has_bar, &latest))?);
        }
        Ok(Self { last_line: (!has_bar).then(Timestamp::now), latest, thread })
    }

    /// Call it at every change, and at least once in a [`TICK`].
    pub(super) fn update(&mut self, job: &Job<'_>, progress: Progress) {
        self.set_latest(Some(progress));
        if self.last_line.is_some_and(|printed| printed.elapsed() >= LOG_INTERVAL) {
            self.last_line = Some(Timestamp::now());
            job.inform(&counts(progress));
        }
    }

    /// Passes the last output on, and removes the bar. Returns why some output was lost, if it was.
    pub(super) fn finish(self) -> Option<CliError> {
        self.set_latest(None);
        self.thread?.join().ok()?
    }

    fn set_latest(&self, progress: Option<Progress>) {
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = progress;
    }
}

/// The main function of the thread.
fn pass_on(mut relay: Relay, has_bar: bool, latest: &Mutex<Option<Progress>>) -> Option<CliError> {
    let started = Timestamp::now();
    let mut spinner = Spinner::default();
    let mut is_at_start_of_line = true;

    loop {
        // We ask before the read, so that the last one finds all that the workers have written.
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

/// `[######------]`. An item that was given up counts, since no more time is spent on it.
fn bar(progress: Progress) -> String {
    let settled = progress.ran_here + progress.failed;
    let filled = (settled * BAR_WIDTH).checked_div(progress.total).unwrap_or(0);
    format!("[{:-<BAR_WIDTH$}]", "#".repeat(filled))
}

/// `120 of 2000 succeeded in this call, 3 failed`
fn counts(progress: Progress) -> String {
    let mut text = format!("{} of {} succeeded in this call", progress.ran_here, progress.total);
    if progress.failed > 0 {
        text.push_str(&format!(", {} failed", progress.failed));
    }
    text
}
