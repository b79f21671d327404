//! A spinner that counts the records read so far, for commands that may have to read millions.

use std::pin::pin;

use leaselock::Store;

use crate::clock::{self, Timestamp};
use crate::output::spinner::{DELAY, Spinner, TICK};

/// A progress line, drawn only on a terminal and erased on drop.
pub(crate) struct ReadProgress<'a> {
    text: Box<dyn Fn() -> String + 'a>,
    quiet: bool,
    spinner: Spinner,
    next_frame: Timestamp,
}

impl<'a> ReadProgress<'a> {
    /// `noun` is what the command calls the records, such as "locks".
    pub(crate) fn new(store: &'a Store, noun: &'static str, quiet: bool) -> Self {
        Self::with_text(move || format!("{} {noun} read", store.records_inspected()), quiet)
    }

    /// Shows `text` instead of the count.
    pub(crate) fn with_text(text: impl Fn() -> String + 'a, quiet: bool) -> Self {
        let next_frame = Timestamp::now().plus(DELAY);
        Self { text: Box::new(text), quiet, spinner: Spinner::default(), next_frame }
    }

    /// Shows progress until `reading` completes, then erases the line.
    pub(crate) async fn until<T>(mut self, reading: impl Future<Output = T>) -> T {
        self.during(reading).await
    }

    /// Shows progress during one of many steps, and leaves the line on screen for the next.
    pub(crate) async fn during<T>(&mut self, step: impl Future<Output = T>) -> T {
        let mut step = pin!(step);
        loop {
            // `next_frame` limits the frame rate, so that fast steps don't redraw for every record.
            if !self.quiet && self.next_frame.reached(Timestamp::now()) {
                self.spinner.draw(&(self.text)());
                self.next_frame = Timestamp::now().plus(TICK);
            }
            // The timeout only keeps the spinner moving. It doesn't cancel the step's in-flight
            // requests.
            if let Some(outcome) = clock::timeout(TICK, &mut step).await {
                return outcome;
            }
        }
    }

    /// Erases the spinner so that other output can be printed. It reappears only after another
    /// `DELAY`, so that it doesn't flicker between lines printed in quick succession.
    pub(crate) fn hide(&mut self) {
        // Dropping the old spinner erases its line.
        self.spinner = Spinner::default();
        self.next_frame = Timestamp::now().plus(DELAY);
    }
}
