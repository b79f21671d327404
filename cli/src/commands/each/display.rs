//! Everything that a call shows while it runs: the children's output, the [progress](super::progress)
//! and the [job log](super::joblog).

use std::future::pending;
use std::io;

use leaselock::each::Report;

use crate::commands::each::attempt::{Attempt, AttemptEnd};
use crate::commands::each::gauge::SharedGauge;
use crate::commands::each::joblog::{JobLog, LogFile};
use crate::commands::each::printer::{Losses, Printer};
use crate::commands::each::progress::Bar;
use crate::commands::each::relay::Relay;
use crate::commands::each::tag::Marker;
use crate::output::spinner::Spinner;
use crate::supervisor::job::Job;

/// The part of the [`Display`] that must exist before the forks, and so has no threads.
pub(super) struct Layout {
    /// `None` if the children write directly.
    relay: Option<Relay>,
    has_bar: bool,
    log: Option<LogFile>,
}

/// Only [`finish`](Self::finish) blocks.
pub(super) struct Display {
    pub(super) gauge: SharedGauge,
    pub(super) has_bar: bool,
    printer: Option<Printer>,
    /// The job log, unless the printer writes it.
    log: Option<JobLog>,
}

impl Layout {
    pub(super) fn choose(
        job: &Job<'_>,
        slots: usize,
        has_tags: bool,
        log: Option<LogFile>,
    ) -> Self {
        // We can't erase the bar for rows that another program prints.
        let logs_to_terminal = log.as_ref().is_some_and(LogFile::may_reach_terminal);
        let has_bar = !job.global.quiet && Spinner::is_possible() && !logs_to_terminal;

        let logs_to_output = log.as_ref().and_then(LogFile::shared_output).is_some();
        let keeps_lines_whole = slots > 1 || has_tags || logs_to_output;
        let relay = (has_bar || keeps_lines_whole)
            .then(|| Relay::new(keeps_lines_whole.then(|| Marker::new(has_tags))));
        Self { relay, has_bar, log }
    }

    pub(super) fn relay(&mut self) -> Option<&mut Relay> {
        self.relay.as_mut()
    }
}

impl Display {
    /// Starts the threads for a list of `total` items.
    pub(super) fn start(layout: Layout, total: usize) -> io::Result<Self> {
        let Layout { relay, has_bar, mut log } = layout;
        let gauge = SharedGauge::new(total);
        let log_on_output = log.take_if(|log| log.shared_output().is_some());
        let log = log.map(JobLog::start).transpose()?;

        let bar = has_bar.then(|| Bar::new(gauge.clone()));
        let printer = relay.map(|relay| Printer::start(relay, bar, log_on_output)).transpose()?;
        Ok(Self { gauge, has_bar, printer, log })
    }

    pub(super) fn on_attempt_ended(&self, slot: usize, attempt: Attempt, end: AttemptEnd) {
        self.gauge.lock().on_attempt_ended(slot, &end);
        if let Some(log) = &self.log {
            log.add(attempt.clone(), end.clone());
        }
        if let Some(printer) = &self.printer {
            printer.on_attempt_ended(slot, attempt, end);
        }
    }

    /// Whether we have failed to forward a child's stdout.
    pub(super) fn has_stdout_failed(&self) -> bool {
        self.printer.as_ref().is_some_and(|printer| printer.stdout_failure().initialized())
    }

    /// Waits until we have failed to forward a child's stdout.
    pub(super) async fn stdout_failed(&self) {
        let Some(printer) = &self.printer else { return pending().await };
        printer.stdout_failure().wait().await;
    }

    /// Waits until everything is written, and returns what was lost. `report` is the call's, if it
    /// has one.
    pub(super) fn finish(self, report: Option<&Report>) -> Losses {
        let has_log_failed = self.log.is_some_and(JobLog::finish);
        let last_reading = report.and_then(|report| self.gauge.lock().last_reading(report));
        let mut losses = self.printer.map_or_default(|it| it.finish(last_reading));
        losses.has_log_failed |= has_log_failed;
        losses
    }
}
