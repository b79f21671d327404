//! The summary of a `run` or `elect`, which `--json` prints at the end.
//!
//! It goes to stderr, because stdout belongs to the child. Scripts depend on its keys and on the
//! names of the outcomes, which `docs/reference/json.md` lists.

use std::time::Duration;

use leaselock::FencingToken;
use serde::Serialize;
use serde_json::{Value, json};

use crate::acquire::guard::Tokens;
use crate::acquire::work_end::WorkEnd;
use crate::output::stderr;

/// How a job ended. An exit code cannot always tell, since the child may exit with any code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RunOutcome {
    /// An error that has no outcome of its own, such as a store that cannot be reached.
    #[default]
    Failed,
    /// The child ran under the lock until it ended, with whatever exit code.
    Completed,
    /// The lock was taken, and we were told not to wait. With `--skip-if-busy`, the work for which
    /// it is kept has not succeeded.
    Busy,
    /// The lock was still taken when `--wait` was over.
    TimedOut,
    /// The lock was taken, and `--skip-if-busy` makes that a success.
    Skipped,
    /// An earlier run of `--once` has succeeded.
    AlreadyDone,
    /// A signal ended the wait for the lock.
    Interrupted,
    /// We had the lock, but could not start the child.
    NotStarted,
    /// The child was stopped because of the lease, or the watchdog died.
    Lost,
    /// The child ended by itself, but the lease had been lost by then.
    Overrun,
    /// The child exited with 0 under a `--once`, ours or an outer one, but may not have finished.
    Unfinished,
    /// The child of `--once` succeeded, but we do not know whether the store has recorded that.
    Unrecorded,
}

/// An election can run the child many times. The outcome and the tokens are the latest ones, and
/// the times are sums.
#[derive(Debug, Default)]
pub(crate) struct Report {
    outcome: RunOutcome,
    work_end: WorkEnd,
    /// Whether this run has recorded a success of `--once`, which its exit code need not show.
    is_recorded: bool,
    /// The fencing token, if one lock was acquired.
    token: Option<u64>,
    /// The tokens by name, if several were.
    tokens: Option<Value>,
    waited: Duration,
    held: Duration,
}

impl Report {
    pub(crate) fn outcome(&self) -> RunOutcome {
        self.outcome
    }

    pub(crate) fn set_outcome(&mut self, outcome: RunOutcome) {
        self.outcome = outcome;
    }

    pub(crate) fn work_end(&self) -> &WorkEnd {
        &self.work_end
    }

    pub(crate) fn set_work_end(&mut self, end: WorkEnd) {
        self.work_end = end;
    }

    pub(crate) fn is_recorded(&self) -> bool {
        self.is_recorded
    }

    pub(crate) fn set_recorded(&mut self) {
        self.is_recorded = true;
    }

    /// Notes the fencing tokens of the latest acquisition. A single lock fills `token`, several
    /// fill `tokens`, and the other field is cleared.
    pub(crate) fn set_tokens(&mut self, tokens: &Tokens) {
        self.token = tokens.one().map(FencingToken::get);
        self.tokens = tokens.to_json();
    }

    pub(crate) fn add_wait(&mut self, time: Duration) {
        self.waited += time;
    }

    pub(crate) fn add_hold(&mut self, time: Duration) {
        self.held += time;
    }

    /// Writes the report to stderr as one line of JSON. `exit_code` is that of `leaselock`, which
    /// differs from the child's after a lost lease, for example.
    pub(crate) fn print(&self, exit_code: u8) {
        stderr::write(format!("{}\n", self.to_json(exit_code)));
    }

    fn to_json(&self, exit_code: u8) -> Value {
        let mut object = json!({
            "outcome": self.outcome,
            "token": self.token,
            "exit_code": exit_code,
            "waited_ms": millis(self.waited),
            "held_ms": millis(self.held),
        });
        // Only a run with several locks has this key. Its `token` is null.
        if let Some(tokens) = &self.tokens {
            object["tokens"] = tokens.clone();
        }
        if self.is_recorded {
            object["recorded"] = true.into();
        }
        if let Some((ended, reason)) = self.work_end.trouble() {
            object["ended"] = ended.as_str().into();
            object["reason"] = reason.into();
        }
        object
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_is_a_failure_until_something_else_is_known() {
        assert_eq!(Report::default().to_json(69)["outcome"], "failed");
    }

    #[test]
    fn waits_are_added_up() {
        let mut report = Report::default();
        report.add_wait(Duration::from_millis(200));
        report.add_wait(Duration::from_secs(1));
        report.set_outcome(RunOutcome::TimedOut);

        let expected = json!({
            "outcome": "timed_out",
            "token": null,
            "exit_code": 75,
            "waited_ms": 1200,
            "held_ms": 0,
        });
        assert_eq!(report.to_json(75), expected);
    }
}
