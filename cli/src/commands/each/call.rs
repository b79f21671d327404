//! One call of `each`, from opening the store to shutting it down.

use std::convert::Infallible;
use std::slice;
use std::time::Duration;

use futures::future::join_all;
use leaselock::each::{Batch, Each, Items};
use leaselock::{Holding, Store};

use crate::acquire::{nested, request, wait};
use crate::clock;
use crate::commands::each::display::Display;
use crate::commands::each::item_loop::ItemLoop;
use crate::commands::each::slot::{Listeners, Slot};
use crate::commands::each::tally::Tally;
use crate::commands::each::{estimates, progress};
use crate::output::exit::CliError;
use crate::supervisor::job::Job;
use crate::sys::signals::Signals;

/// How long reading the failures' output may delay the summary.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(10);

/// The options that `each` has in addition to those of `run`.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchOptions {
    pub(super) waits: bool,
    pub(super) max_failures: Option<u32>,
}

pub(super) struct Call<'a> {
    pub(super) job: &'a Job<'a>,
    pub(super) options: BatchOptions,
    pub(super) items: &'a Items,
    pub(super) slots: &'a [Slot],
    pub(super) display: &'a Display,
}

impl BatchOptions {
    pub(super) fn each(self, job: &Job<'_>, store: &Store) -> Each {
        let mut each = request::each(job.args, &job.name, store).wait(self.waits);
        leaselock::set_given!(each: max_failures(self.max_failures));
        each
    }
}

impl Call<'_> {
    /// Processes the items, and notes in `tally` how that ended.
    pub(super) async fn run(&self, listeners: Listeners, tally: &mut Tally) {
        let Listeners { of_call: mut signals, of_slots } = listeners;
        let (store, each, batches) = tokio::select! {
            biased;
            signal = signals.termination_signal() => return tally.on_signal(signal),
            opened = self.open() => match opened {
                Ok(opened) => opened,
                Err(error) => return tally.on_error(error),
            },
        };

        let Self { job, display, .. } = *self;
        let mut loops = Vec::new();
        for ((slot, batch), signals) in self.slots.iter().zip(batches).zip(of_slots) {
            let job = job.for_slot(slot.number);
            loops.push(ItemLoop::new(job, &store, slot, display, batch, signals).run());
        }
        // The library also reads `LEASELOCK_HELD`, but would miss an outer command on the other side
        // of `sudo`.
        let outer_locks = Holding::new().inherited(nested::outer_locks());
        let estimating =
            estimates::run(&store, each.estimator(self.items), display.has_bar, &display.gauge);
        let endings = tokio::select! {
            // Take a signal before the slots can end because of it. If it were still pending, it
            // would abort the shutdown.
            biased;
            never = note_signals(&mut signals, tally) => match never {},
            endings = outer_locks.scope(Box::pin(join_all(loops))) => endings,
            never = estimating, if !job.global.quiet => match never {},
            never = progress::print_lines(job, &display.gauge), if !display.has_bar => match never {},
        };
        for ending in endings {
            tally.on_slot_ended(ending);
        }

        if job.keeps_stderr
            && let Some(report) = tally.report_mut()
        {
            tokio::select! {
                _ = clock::timeout(OUTPUT_TIMEOUT, each.read_last_lines(&mut report.failures)) => {}
                _ = signals.termination_signal() => {}
            }
        }

        // Shut down, so that an early claim or one in flight doesn't block its item until it expires.
        // This never releases the item of a dead watchdog, whose processes may have survived.
        wait::shut_down(slice::from_ref(&store), &mut signals, wait::WITHDRAWAL_TIMEOUT).await;
    }

    async fn open(&self) -> Result<(Store, Each, Vec<Batch>), CliError> {
        let store = self.job.open_stores().await?.remove(0);
        let gauge = self.display.gauge.clone();
        let each = self.options.each(self.job, &store);
        let each = each.on_progress(move |progress| gauge.lock().on_progress(progress));
        let batches = each.start_many(self.items, self.slots.len())?;
        Ok((store, each, batches))
    }
}

/// Notes termination signals until the future is dropped. Waiting for them also reaps our children.
async fn note_signals(signals: &mut Signals, tally: &mut Tally) -> Infallible {
    loop {
        tally.on_signal(signals.termination_signal().await);
    }
}
