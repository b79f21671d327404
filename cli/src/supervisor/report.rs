//! The summary that `--json` prints at the end of `run` or `elect`.
//!
//! It goes to stderr, because stdout belongs to the child. Scripts depend on its keys and outcome
//! names, which are listed in `docs/reference/json.md`.

use std::time::Duration;

use leaselock::FencingToken;
use serde::Serialize;
use serde_json::{Value, json};

use crate::acquire::guard::Tokens;
use crate::acquire::work_end::WorkEnd;
use crate::output::stderr;

/// How a job ended. Our exit code alone can be ambiguous, since the child may exit with any code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RunOutcome {
    /// Any error without a more specific outcome, such as an unreachable store.
    #[default]
    Failed,
    /// The child ran to its end under the lock, with any exit code.
    Completed,
    /// The lock was busy, and the user asked us not to wait.
    Busy,
    /// The lock was still busy when `--wait` expired.
    TimedOut,
    /// The lock was busy, which `--skip-if-busy` treats as a success.
    Skipped,
    /// An earlier `--once` run already succeeded.
    AlreadyDone,
    /// A signal ended the wait for the lock.
    Interrupted,
    /// We acquired the lock, but couldn't start the child.
    NotStarted,
    /// The child was stopped because of the lease, or the watchdog died.
    Lost,
    /// The child ended by itself, but the lease had been lost by then.
    Overrun,
    /// The child exited with 0, but we had to stop its background work. Under a `--once`, ours or
    /// an outer one, any other doubt that the work is finished counts too.
    Unfinished,
    /// The child of `--once` succeeded, but we don't know whether the store recorded the success.
    Unrecorded,
}

/// The data for the summary. An election can run the child many times, in which case the outcome
/// and tokens are from the latest term, and the durations are totals.
#[derive(Debug, Default)]
pub(crate) struct Report {
    outcome: RunOutcome,
    work_end: WorkEnd,
    /// Whether this run recorded a `--once` success. The exit code doesn't always show that.
    is_recorded: bool,
    /// The fencing token, if one lock was acquired.
    token: Option<u64>,
    /// The tokens by lock name, if several locks were acquired.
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

    /// Records the fencing tokens of the latest acquisition. Sets `token` for a single lock or
    /// `tokens` for several, and clears the other.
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

    /// Writes the report to stderr as one line of JSON. `exit_code` is our own exit code, which can
    /// differ from the child's, for example after a lost lease.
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
        // This key is present only with several locks, in which case `token` is null.
        if let Some(tokens) = &self.tokens {
            object["tokens"] = tokens.clone();
        }
        if self.is_recorded {
            object["recorded"] = true.into();
        }
        if let Some((ended, reason)) = self.work_end.failure_reason() {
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
