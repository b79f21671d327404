//! The loop of one slot, which claims items one at a time, and runs the child for each.
//!
//! The library's [`Batch`] picks the items. Once claimed, an item runs as a [`Term`], just like
//! `run --once`: it has the same watchdog, and success is decided and recorded in the same way.

use std::time::Duration;
use std::{io, slice};

use leaselock::Store;
use leaselock::each::{Batch, Claim, Report};
use nix::libc::SIGINT;
use nix::sys::signal::{Signal, raise};

use crate::acquire::guard::AnyGuard;
use crate::acquire::work_end::WorkEnd;
use crate::commands::each::attempt::{Attempt, AttemptEnd};
use crate::commands::each::display::Display;
use crate::commands::each::slot::Slot;
use crate::commands::each::{printer, tag, template};
use crate::output::exit::{self, CliError};
use crate::output::{descriptor, format};
use crate::supervisor::job::Job;
use crate::supervisor::report::RunOutcome;
use crate::supervisor::term::{Summary, Term, TermEnd};
use crate::sys::signals::Signals;
use crate::sys::terminal::{self, CtrlC};
use crate::watchdog::protocol::{Item, ToWatchdog};

pub(super) struct ItemLoop<'a> {
    job: Job<'a>,
    store: &'a Store,
    slot: &'a Slot,
    display: &'a Display,
    batch: Batch,
    signals: Signals,
    /// Set if the user killed the child by typing ^C.
    ctrl_c: Option<CtrlC>,
}

/// How a slot has ended.
pub(super) struct Ending {
    /// At most one slot gets the call's report.
    pub(super) result: Result<Option<Report>, Stop>,
    /// How many items had succeeded in the whole call by then.
    pub(super) ran_here: usize,
    pub(super) ctrl_c: Option<CtrlC>,
}

/// Why a slot stopped early. Unless it has retired, the others start no more items.
pub(super) enum Stop {
    Signal(i32),
    /// We failed to forward a child's stdout.
    StdoutFailed,
    Error(CliError),
    /// This slot can't run children: its watchdog is dead, or the host has no room for another.
    Retired(CliError),
}

impl<'a> ItemLoop<'a> {
    pub(super) fn new(
        job: Job<'a>,
        store: &'a Store,
        slot: &'a Slot,
        display: &'a Display,
        batch: Batch,
        signals: Signals,
    ) -> Self {
        Self { job, store, slot, display, batch, signals, ctrl_c: None }
    }

    /// Runs the child for each item in turn. On return the batch is dropped, so the other slots
    /// don't wait for this one, and an item that it had claimed ahead is released.
    pub(super) async fn run(mut self) -> Ending {
        let result = self.run_items().await;
        let ran_here = self.batch.progress().ran_here;
        let result = match result {
            Ok(()) => Ok(self.batch.into_report()),
            Err(stop @ Stop::Retired(_)) => {
                self.batch.retire();
                Err(stop)
            }
            Err(stop) => Err(stop),
        };
        Ending { result, ran_here, ctrl_c: self.ctrl_c }
    }

    async fn run_items(&mut self) -> Result<(), Stop> {
        let mut runs = 0;
        loop {
            // A signal that we forwarded to the child was meant to stop the whole batch.
            let signal = self.signals.last_termination_signal();
            if let Some(signal) = signal.or(self.ctrl_c.map(|_| SIGINT)) {
                return Err(Stop::Signal(signal));
            }

            let claim = tokio::select! {
                biased;
                signal = self.signals.termination_signal() => return Err(Stop::Signal(signal)),
                () = self.display.stdout_failed() => return Err(Stop::StdoutFailed),
                claim = self.batch.next() => claim.map_err(|error| Stop::Error(error.into()))?,
            };

            let Some(claim) = claim else { return Ok(()) };
            runs += 1;
            self.run_item(claim, runs).await?;
        }
    }

    /// Runs the child for one item and records the outcome. `number` counts this slot's runs.
    ///
    /// # Errors
    /// Fails if this slot shouldn't start any more items. A failing child isn't a reason to stop.
    async fn run_item(&mut self, claim: Claim, number: u64) -> Result<(), Stop> {
        let Claim { item, key, run, .. } = claim;
        let misreader = template::misreader_of(&item, &self.job.args.command);
        let item = Item {
            key,
            command: template::command_for(&item, &self.job.args.command),
            text: item,
            number,
        };
        let job = self.job.for_item(&item);

        let is_interrupted = misreader.is_none() && !self.set_tag(&item.text).await;
        if is_interrupted || self.display.has_stdout_failed() {
            // The call's shutdown waits for this release.
            drop(run.release_unused());
            return Ok(());
        }
        let attempt = Attempt::starting(&item.text, &item.key, run.attempt());
        self.display.gauge.lock().on_attempt_started(self.slot.number, attempt.clone());

        let mut summary = Summary::default();
        let mut term = Term {
            job: &job,
            stores: slice::from_ref(self.store),
            permits: None,
            signals: &mut self.signals,
            watchdog: &self.slot.watchdog,
            summary: &mut summary,
        };
        if let Some(runner) = misreader {
            let reason = runner.refusal();
            job.inform(&reason);
            let problem = Some(reason.clone());
            let end = AttemptEnd { duration: Duration::ZERO, exit_code: exit::USAGE, problem };
            self.display.on_attempt_ended(self.slot.number, attempt, end);
            // No work has started, so it doesn't matter if the lease was lost.
            term.release(AnyGuard::Run(run), WorkEnd::Failed(reason)).await;
            return Ok(());
        }

        let tag = self.slot.marker.as_ref().map_or_default(|it| it.tag_of(&item.text));
        self.slot.watchdog.send(&ToWatchdog::Item(item));
        let work = terminal::SLOT.scope(self.slot.number, Box::pin(term.run(AnyGuard::Run(run))));
        let end = tag::OF_MESSAGES.scope(tag, work).await;

        self.ctrl_c = summary.ctrl_c;
        // A child that prompts takes over the terminal, so ^C reaches only that child. Pass it on,
        // because the user wants to stop the other slots too.
        if let Some(CtrlC::ToChild) = self.ctrl_c {
            let _ = raise(Signal::SIGINT);
        }
        let number = attempt.number;
        self.display.on_attempt_ended(self.slot.number, attempt, AttemptEnd::of(&end, &summary));
        self.set_tag("").await;

        match end {
            Ok(TermEnd::WatchdogDied) => {
                let message = "a job stopped because its watchdog is dead";
                Err(Stop::Retired(CliError::new(exit::LOST, message)))
            }
            Ok(_) => {
                let Some((ended, reason)) = summary.report.work_end().failure_reason() else {
                    return Ok(());
                };
                job.inform(&format::printable(&format!("attempt {number} {ended}: {reason}")));
                // After `| head` exits, every remaining item would fail partway and use up its
                // attempts.
                if self.slot.shares_stdout && descriptor::is_closed_pipe(io::stdout()) {
                    return Err(Stop::Error(printer::closed_pipe()));
                }
                Ok(())
            }
            // The remaining items would go unrecorded too, and so would be run again later.
            Err(error) if summary.report.outcome() == RunOutcome::Unrecorded => {
                Err(Stop::Error(error))
            }
            Err(error) if error.code == exit::INTERNAL => {
                job.alert(&format!("this job starts no more items: {}", error.message));
                Err(Stop::Retired(error))
            }
            Err(error) if job.would_fail_for_every_item(&error) => Err(Stop::Error(error)),
            Err(error) => {
                job.inform(&error.message);
                Ok(())
            }
        }
    }

    /// Attributes the slot's further output to `item`, or to no item if it's empty.
    /// Returns `false` if a signal ended the wait for a slow reader.
    async fn set_tag(&mut self, item: &str) -> bool {
        let Slot { marker: Some(marker), pipes: Some(pipes), .. } = self.slot else { return true };
        let was_signalled = self.signals.last_termination_signal().is_some();
        tokio::select! {
            biased;
            () = marker.write(item, pipes.stdout.iter().chain([&pipes.stderr])) => true,
            () = std::future::ready(()), if was_signalled => false,
            _ = self.signals.termination_signal() => false,
        }
    }
}
