//! Sums up what the workers of `each` report, for the last message, `--json` and the exit code.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use crate::commands::each::worker::{Failure, FromWorker, Progress};
use crate::output::exit::{self, CliError};
use crate::output::{format, stderr};
use crate::supervisor::job::Job;
use crate::sys::signals;

#[derive(Debug, Default)]
pub(super) struct Tally {
    /// The number of items.
    total: usize,
    /// The latest estimate of each worker.
    estimates: BTreeMap<usize, Progress>,
    /// How many successes our workers have recorded.
    ran_here: usize,
    /// The items that are not done, once a worker has seen the list to its end. One such worker is
    /// enough, because it has waited for the items of all others.
    failures: Option<Vec<Failure>>,
    /// The first signal that the parent or a worker has got.
    signal: Option<i32>,
    errors: Vec<CliError>,
}

impl Tally {
    /// `total` may still count duplicates, which the first report of a worker corrects.
    pub(super) fn new(total: usize) -> Self {
        Self { total, ..Self::default() }
    }

    /// The estimate of the worker that has seen most.
    pub(super) fn progress(&self) -> Progress {
        let best = self.estimates.values().max_by_key(|known| known.done + known.failed);
        let Progress { done, failed, .. } = best.copied().unwrap_or_default();
        // A worker learns of the other workers' successes later than we do.
        let done = done.max(self.ran_here).min(self.total - failed);
        Progress { total: self.total, done, failed }
    }

    pub(super) fn on_signal(&mut self, signal: i32) {
        self.signal.get_or_insert(signal);
    }

    pub(super) fn on_message(&mut self, worker: usize, message: FromWorker) {
        match message {
            FromWorker::Progress(progress) => {
                self.total = progress.total;
                self.estimates.insert(worker, progress);
            }
            FromWorker::Succeeded => self.ran_here += 1,
            FromWorker::Finished(mut failures) => {
                // One worker may succeed with an item after another has given it up.
                if let Some(earlier) = &self.failures {
                    let earlier: BTreeSet<_> = earlier.iter().map(|failed| &failed.item).collect();
                    failures.retain(|failure| earlier.contains(&failure.item));
                }
                self.failures = Some(failures);
            }
            FromWorker::Interrupted(signal) => self.on_signal(signal),
            FromWorker::Error(error) => {
                // Wrong credentials, for example, end every worker in the same way.
                if self.errors.iter().all(|known| known.message != error.message) {
                    self.errors.push(error);
                }
            }
        }
    }

    /// Tells the user how the list stands, and returns the exit code. It waits for the reader,
    /// because the names of the failures must not be lost, and no lease depends on this process.
    pub(super) fn print(&self, job: &Job<'_>) -> u8 {
        for error in &self.errors {
            error.print();
        }
        let exit_code = self.exit_code();

        let mut text = String::new();
        if exit_code != 0 || !job.global.quiet {
            for line in self.lines(job) {
                text.push_str(&format!("leaselock: {}\n", format::printable(&line)));
            }
        }
        if job.args.json {
            let failures = self.failures.iter().flatten().map(|failure| &failure.json);
            let report = json!({
                "total": self.total,
                "done": self.done(),
                "ran_here": self.ran_here,
                "failures": failures.collect::<Vec<_>>(),
                "exit_code": exit_code,
            });
            text.push_str(&format!("{report}\n"));
        }
        stderr::write_all(text.as_bytes());
        exit_code
    }

    /// How many items are done, which is only certain once the list has been seen to its end.
    fn done(&self) -> Option<usize> {
        Some(self.total - self.failures.as_ref()?.len())
    }

    fn exit_code(&self) -> u8 {
        match (&self.failures, self.signal, self.errors.first()) {
            (Some(failures), ..) if failures.is_empty() => 0,
            (Some(_), ..) => exit::GAVE_UP,
            (None, Some(signal), _) => exit::for_signal(signal),
            (None, None, Some(error)) => error.code,
            // Every worker was killed.
            (None, None, None) => exit::LOST,
        }
    }

    fn lines(&self, job: &Job<'_>) -> Vec<String> {
        let prefix = &job.name;
        let Self { ran_here, .. } = self;
        let total = format::counted(self.total, "item", "items");

        let (Some(failures), Some(done)) = (&self.failures, self.done()) else {
            let cause = match self.signal {
                Some(signal) => format!("stopped by {}", signals::name(signal)),
                None if self.errors.is_empty() => "every worker was killed".to_owned(),
                // The error has said it all.
                None => return Vec::new(),
            };
            return vec![
                format!("{prefix}: {cause}, with {ran_here} of {total} done here"),
                "hint: repeat the command to go on".to_owned(),
            ];
        };

        let mut lines: Vec<_> =
            failures.iter().map(|failure| format!("{prefix}: gave up {}", failure.text)).collect();
        let mut summary = format!("{prefix}: {done} of {total} done, {ran_here} of them here");
        if !failures.is_empty() {
            summary.push_str(&format!(", {} failed", failures.len()));
        }
        lines.push(summary);
        if !failures.is_empty() && job.args.max_attempts.is_some() {
            lines.push(format!(
                "hint: to try again, raise --max-attempts, or `forget` the keys that \
                 `leaselock ls --failed {prefix}/` shows"
            ));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finished(items: &[&str]) -> FromWorker {
        let failure = |item: &&str| Failure {
            item: item.to_string(),
            text: String::new(),
            json: json!(item),
        };
        FromWorker::Finished(items.iter().map(failure).collect())
    }

    #[test]
    fn item_has_failed_only_if_no_worker_has_seen_its_success() {
        let mut tally = Tally::new(5);
        tally.on_message(0, finished(&["a", "b"]));
        tally.on_message(1, finished(&["b", "c"]));

        assert_eq!(tally.done(), Some(4));
        assert_eq!(tally.exit_code(), exit::GAVE_UP);
    }

    #[test]
    fn only_a_worker_that_has_finished_makes_a_success() {
        let mut tally = Tally::new(1);
        tally.on_message(0, FromWorker::Succeeded);
        assert_eq!(tally.exit_code(), exit::LOST);

        tally.on_message(0, FromWorker::Error(CliError::new(exit::UNAVAILABLE, "no answer")));
        assert_eq!(tally.exit_code(), exit::UNAVAILABLE);

        tally.on_message(1, finished(&[]));
        assert_eq!(tally.exit_code(), 0);
    }
}
