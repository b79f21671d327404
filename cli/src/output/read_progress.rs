//! A spinner with the number of records that have been read, for commands that may have to read millions.

use std::pin::pin;

use leaselock::Store;

use crate::clock::{self, Timestamp};
use crate::output::spinner::{DELAY, Spinner, TICK};

/// It draws only on a terminal. Dropping it removes its line.
pub(crate) struct ReadProgress<'a> {
    store: &'a Store,
    /// What the command calls the records, such as "locks".
    noun: &'static str,
    quiet: bool,
    spinner: Spinner,
    next_frame: Timestamp,
}

impl<'a> ReadProgress<'a> {
    pub(crate) fn new(store: &'a Store, noun: &'static str, quiet: bool) -> Self {
        let next_frame = Timestamp::now().plus(DELAY);
        Self { store, noun, quiet, spinner: Spinner::default(), next_frame }
    }

    /// Shows the progress until `reading` has ended, and then removes it.
    pub(crate) async fn until<T>(mut self, reading: impl Future<Output = T>) -> T {
        self.during(reading).await
    }

    /// Shows the progress during one of many steps, and leaves it on the screen for the next.
    pub(crate) async fn during<T>(&mut self, step: impl Future<Output = T>) -> T {
        let mut step = pin!(step);
        loop {
            // `next_frame` keeps quick steps from redrawing for each record.
            if !self.quiet && self.next_frame.reached(Timestamp::now()) {
                let count = self.store.records_inspected();
                self.spinner.draw(&format!("{count} {} read", self.noun));
                self.next_frame = Timestamp::now().plus(TICK);
            }
            // The timeout only keeps the spinner moving. The step keeps its requests in flight.
            if let Some(outcome) = clock::timeout(TICK, &mut step).await {
                return outcome;
            }
        }
    }

    /// Makes room for other output. The spinner returns only after another delay, so that it does
    /// not flicker between lines that come quickly.
    pub(crate) fn hide(&mut self) {
        // Dropping the old spinner erases its line.
        self.spinner = Spinner::default();
        self.next_frame = Timestamp::now().plus(DELAY);
    }
}
