//! An `each` worker: a supervisor that claims items one at a time and runs the child for each.
//!
//! The library's [`Batch`] picks the items. Once claimed, an item runs as a [`Term`], just like
//! `run --once`: it has the same watchdog, and success is decided and recorded in the same way.

use std::io::{self, PipeReader, PipeWriter};
use std::slice;
use std::time::Duration;

use leaselock::each::{Batch, Claim, Each, Estimate, Items, Progress, Report};
use leaselock::{Holding, Store};
use nix::libc::{SIGINT, SIGPIPE};
use nix::sys::signal::{Signal, raise};
use serde::{Deserialize, Serialize};

use crate::acquire::guard::AnyGuard;
use crate::acquire::work_end::WorkEnd;
use crate::acquire::{nested, request, wait};
use crate::clock;
use crate::commands::each::attempt::{Attempt, AttemptEnd};
use crate::commands::each::estimates::Estimates;
use crate::commands::each::tag::Marker;
use crate::commands::each::team::SharedState;
use crate::commands::each::template;
use crate::commands::run;
use crate::output::exit::{self, CliError};
use crate::output::{format, stdout};
use crate::supervisor::job::Job;
use crate::supervisor::report::RunOutcome;
use crate::supervisor::term::{Summary, Term, TermEnd};
use crate::sys::runtime::block_on;
use crate::sys::signals::Signals;
use crate::sys::terminal::{self, CtrlC};
use crate::watchdog::handle::WatchdogHandle;
use crate::watchdog::protocol::{self, Item, Receiver, ToWatchdog};
use crate::watchdog::{self, Role};

/// A worker's connections to the parent process.
pub(super) struct Parent {
    pub(super) to_parent: PipeWriter,
    /// Reaches EOF when the parent dies.
    pub(super) lifeline: PipeReader,
    pub(super) shared: SharedState,
    /// This worker's index in the shared state.
    pub(super) number: usize,
}

/// What the workers must do so that the parent can show their work.
pub(super) struct Watching {
    /// Set with `--tag`.
    pub(super) marker: Option<Marker>,
    /// `None` if no progress is shown.
    pub(super) estimates: Option<Estimates>,
}

/// The options that `each` has in addition to those of `run`.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchOptions {
    pub(super) waits: bool,
    pub(super) max_failures: Option<u32>,
}

/// A message from a worker to the parent. Unless the worker is killed, its last message is
/// `Finished`, `Interrupted` or `Error`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum FromWorker {
    Progress(Progress),
    Estimate(Estimate),
    Started(Attempt),
    Ended(AttemptEnd),
    Finished(Report),
    Interrupted(i32),
    Error(CliError),
}

impl BatchOptions {
    pub(super) fn each(self, job: &Job<'_>, store: &Store) -> Each {
        let each = request::each(job.args, &job.name, store).wait(self.waits);
        match self.max_failures {
            Some(limit) => each.max_failures(limit),
            None => each,
        }
    }
}

/// The worker's main function. Forks the watchdog, and returns in both processes.
///
/// Both exit codes are meaningless: the parent relies on the worker's messages instead.
pub(super) fn run(
    mut job: Job<'_>,
    options: BatchOptions,
    items: &Items,
    parent: &Parent,
    watching: &Watching,
) -> Result<u8, CliError> {
    // The parent chose one directory for all workers, so derive our own from it.
    job.done_directory = job.done_directory.numbered(parent.number as u64);

    let mut ctrl_c = None;
    let end = match watchdog::fork(job.keeps_stderr) {
        Ok(Role::Watchdog(watchdog)) => return block_on(run::run_watchdog(&job, &watchdog)),
        Ok(Role::Supervisor(watchdog)) => {
            let end = block_on(async {
                tokio::select! {
                    biased;
                    error = parent.die_with_parent() => Err(run::watchdog_error(error)),
                    end = work(&job, options, items, &watchdog, parent, watching, &mut ctrl_c) => end,
                }
            });
            watchdog.kill_and_reap();
            end
        }
        Err(error) => Err(run::watchdog_error(error)),
    };

    parent.send(&end.unwrap_or_else(FromWorker::Error));

    // A child that prompts for a password takes over the terminal, so ^C reaches only that child.
    // Pass it on, because the user wants to stop the parent and the other workers too.
    if let Some(CtrlC::ToChild) = ctrl_c {
        terminal::die_of(CtrlC::ToChild);
    }
    Ok(0)
}

impl Parent {
    fn send(&self, message: &FromWorker) {
        protocol::send(&self.to_parent, message);
    }

    /// Kills this process when the parent dies. The watchdog then stops the child and frees its
    /// item, just as when `run` is killed.
    ///
    /// Returns only if the parent can't be monitored.
    async fn die_with_parent(&self) -> io::Error {
        let mut lifeline = match Receiver::<()>::new(&self.lifeline) {
            Ok(lifeline) => lifeline,
            Err(error) => return error,
        };
        lifeline.next().await;

        // Don't return: that would drop the guard and release the item while the child is still
        // running.
        let _ = raise(Signal::SIGKILL);
        std::future::pending().await
    }
}

/// Opens the store, processes the items and cleans up. Returns the final message for the parent.
async fn work(
    job: &Job<'_>,
    options: BatchOptions,
    items: &Items,
    watchdog: &WatchdogHandle,
    parent: &Parent,
    watching: &Watching,
    ctrl_c: &mut Option<CtrlC>,
) -> Result<FromWorker, CliError> {
    let mut signals = job.listen(watchdog)?;
    // On ^C we get SIGINT twice: once from the terminal and once from the parent.
    signals.drop_duplicates();

    let store = tokio::select! {
        biased;
        signal = signals.termination_signal() => return Ok(FromWorker::Interrupted(signal)),
        stores = job.open_stores() => stores?.remove(0),
    };

    let to_parent = parent.to_parent.try_clone().map_err(run::watchdog_error)?;
    let each = options.each(job, &store).on_progress(move |progress| {
        protocol::send(&to_parent, &FromWorker::Progress(progress));
    });
    let batch = each.start_in(items, parent.shared.team_of(parent.number))?;

    let estimating = async {
        let Some(estimates) = watching.estimates else { return std::future::pending().await };
        let send = |estimate| parent.send(&FromWorker::Estimate(estimate));
        estimates.run(parent.number, &store, each.estimator(items), send).await
    };

    let marker = watching.marker.as_ref();
    let store = store.clone();
    let mut worker = Worker { job, store, batch, signals, watchdog, parent, marker, ctrl_c: None };
    // The library also reads `LEASELOCK_HELD`, but would miss an outer command on the other side of
    // `sudo`.
    let outer_locks = Holding::new().inherited(nested::outer_locks());
    let end = tokio::select! {
        biased;
        end = outer_locks.scope(Box::pin(worker.run_items())) => end,
        never = estimating => match never {},
    };
    *ctrl_c = worker.ctrl_c;

    // Shut down so that a claim still in flight doesn't block its item until it expires. But if the
    // watchdog is dead, some of the child's processes may have survived, so we have to let the
    // lease expire instead.
    if watchdog.is_alive() {
        wait::shut_down(
            slice::from_ref(&worker.store),
            &mut worker.signals,
            wait::WITHDRAWAL_TIMEOUT,
        )
        .await;
    }
    end
}

struct Worker<'a> {
    job: &'a Job<'a>,
    store: Store,
    batch: Batch,
    signals: Signals,
    watchdog: &'a WatchdogHandle,
    parent: &'a Parent,
    marker: Option<&'a Marker>,
    /// Set if the user killed the child by typing ^C.
    ctrl_c: Option<CtrlC>,
}

impl Worker<'_> {
    /// Runs the child for each item in turn, until there are none left or a signal arrives.
    async fn run_items(&mut self) -> Result<FromWorker, CliError> {
        let mut runs = 0;
        loop {
            // A signal that we forwarded to the child was meant to stop the whole batch.
            let signal = self.signals.last_termination_signal();
            if let Some(signal) = signal.or(self.ctrl_c.map(|_| SIGINT)) {
                return Ok(FromWorker::Interrupted(signal));
            }

            let claim = tokio::select! {
                biased;
                signal = self.signals.termination_signal() => {
                    return Ok(FromWorker::Interrupted(signal));
                }
                claim = self.batch.next() => claim?,
            };

            let Some(claim) = claim else { break };
            runs += 1;
            self.run_item(claim, runs).await?;
        }

        Ok(FromWorker::Finished(self.batch.report()))
    }

    /// Runs the child for one item and records the outcome. `number` counts this worker's runs.
    ///
    /// # Errors
    /// Fails if this worker shouldn't start any more items. A failing child isn't a reason to stop.
    async fn run_item(&mut self, claim: Claim, number: u64) -> Result<(), CliError> {
        let Claim { item, key, run, .. } = claim;
        let attempt = run.attempt();
        let misreader = template::misreader_of(&item, &self.job.args.command);
        let item = Item {
            key,
            command: template::command_for(&item, &self.job.args.command),
            text: item,
            number,
        };
        let job = self.job.for_item(&item);

        if misreader.is_none() && !self.set_tag(&item.text).await {
            // If the release fails, the lease expires.
            let _ = clock::timeout(wait::WITHDRAWAL_TIMEOUT, run.release_unused()).await;
            return Ok(());
        }
        self.parent.send(&FromWorker::Started(Attempt::starting(&item.text, attempt)));

        let mut summary = Summary::default();
        let mut term = Term {
            job: &job,
            stores: slice::from_ref(&self.store),
            permits: None,
            signals: &mut self.signals,
            watchdog: self.watchdog,
            summary: &mut summary,
        };
        if let Some(runner) = misreader {
            let reason = runner.refusal();
            job.inform(&reason);
            self.parent.send(&FromWorker::Ended(AttemptEnd {
                duration: Duration::ZERO,
                exit_code: Some(exit::USAGE),
                problem: Some(reason.clone()),
            }));
            // No work has started, so it doesn't matter if the lease was lost.
            term.release(AnyGuard::Run(run), WorkEnd::Failed(reason)).await;
            return Ok(());
        }

        self.watchdog.send(&ToWatchdog::Item(item));
        let end = term.run(AnyGuard::Run(run)).await;
        self.ctrl_c = summary.ctrl_c;
        self.parent.send(&FromWorker::Ended(AttemptEnd::of(&end, &summary)));
        self.set_tag("").await;

        match end {
            Ok(TermEnd::WatchdogDied) => {
                Err(CliError::new(exit::LOST, "a worker stopped because its watchdog is dead"))
            }
            Ok(_) => {
                let Some((ended, reason)) = summary.report.work_end().failure_reason() else {
                    return Ok(());
                };
                job.inform(&format::printable(&format!("attempt {attempt} {ended}: {reason}")));
                // After `| head` exits, every remaining item would fail partway and use up its
                // attempts.
                if stdout::has_lost_its_reader() {
                    let message = "the output pipe is closed, so no further item starts";
                    return Err(CliError::new(exit::for_signal(SIGPIPE), message));
                }
                Ok(())
            }
            // The remaining items would go unrecorded too, and so would be run again later.
            Err(error) if summary.report.outcome() == RunOutcome::Unrecorded => Err(error),
            Err(error) if job.would_fail_for_every_item(&error) => Err(error),
            Err(error) => {
                job.inform(&error.message);
                Ok(())
            }
        }
    }

    /// With `--tag`, attributes our further output to `item`, or to no item if it's empty. Returns
    /// `false` if a signal ended the wait for a slow reader.
    async fn set_tag(&mut self, item: &str) -> bool {
        let Some(marker) = self.marker else { return true };
        let was_signalled = self.signals.last_termination_signal().is_some();
        tokio::select! {
            biased;
            () = marker.write(item) => true,
            () = std::future::ready(()), if was_signalled => false,
            _ = self.signals.termination_signal() => false,
        }
    }
}
