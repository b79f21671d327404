//! Counts the events in one CLI process's output: its `debug` log and the final JSON object.

use serde_json::Value;

/// The events found in one CLI process's stderr.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommandLog {
    pub(crate) acquired: u64,
    pub(crate) takeovers: u64,
    pub(crate) losses: u64,
    /// Leases that were lost because the store had lost the record.
    pub(crate) records_deleted: u64,
    /// Writes that got no conclusive response.
    pub(crate) ambiguous: u64,
    /// The value of `ambiguous` at the most recent acquisition.
    settled: u64,
    /// Whether the CLI ran its worker to completion and released the lock.
    pub(crate) completed: bool,
}

impl CommandLog {
    pub(crate) fn parse(text: &str) -> Self {
        let mut log = Self::default();
        for line in text.lines() {
            if line.contains(": acquired lock=") {
                log.acquired += 1;
                log.settled = log.ambiguous;
            } else if line.contains(": took over an expired lease ") {
                log.takeovers += 1;
            } else if line.contains(": the lease is lost ") {
                log.losses += 1;
                log.records_deleted += u64::from(line.contains("its record was deleted"));
            } else if line.contains(": a write was not acknowledged ") {
                log.ambiguous += u64::from(line.contains("failure=Indeterminate("));
            } else if line.starts_with('{') {
                let object: Value = serde_json::from_str(line).unwrap_or_default();
                log.completed = object["outcome"] == "completed";
            }
        }
        log
    }

    /// Returns how many ambiguous writes the CLI resolved, as shown by a later acquisition or
    /// release.
    pub(crate) fn resolved(&self) -> u64 {
        if self.completed { self.ambiguous } else { self.settled }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_counted() {
        let text = "\
2026-11-21T06:47:30Z DEBUG acquire{lock=a}: leaselock::store: a write was not acknowledged key=a.lock attempt=1 failure=Indeterminate(\"x\")
2026-11-21T06:47:30Z DEBUG acquire{lock=a}: leaselock::store: a write was not acknowledged key=a.lock attempt=1 failure=NotApplied(\"x\")
2026-11-21T06:47:30Z  INFO acquire{lock=a}: leaselock::acquire: took over an expired lease lock=a rule=\"observation\"
2026-11-21T06:47:30Z  INFO acquire{lock=a}: leaselock::acquire: acquired lock=a token=17 holder=9f
2026-11-21T06:47:31Z DEBUG lease{lock=a}: leaselock::store: a write was not acknowledged key=a.lock attempt=1 failure=Indeterminate(\"x\")
2026-11-21T06:47:33Z  WARN lease{lock=a}: leaselock::hold: the lease is lost lock=a token=17 reason=its record was deleted
{\"exit_code\":120,\"held_ms\":2885,\"outcome\":\"lost\",\"token\":17,\"waited_ms\":2113}";
        let log = CommandLog::parse(text);
        assert_eq!((log.acquired, log.takeovers, log.losses), (1, 1, 1));
        assert_eq!((log.ambiguous, log.resolved()), (2, 1));
        assert!(!log.completed);
        assert_eq!(log.records_deleted, 1);
        assert!(CommandLog::parse(&text.replace("\"lost\"", "\"completed\"")).completed);
    }
}
