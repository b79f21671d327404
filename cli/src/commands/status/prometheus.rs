//! `status --prometheus`: the health of jobs and locks as gauges, in the Prometheus text format.
//!
//! The output sits in a file for minutes, during which a frequent job will succeed again. The
//! alerts in `docs/alerts/` therefore compare a job's deadline with the time of this check, not
//! with the current time. Only the time of the check is compared with Prometheus's clock, to detect
//! that `status` has stopped running.

use std::time::{SystemTime, UNIX_EPOCH};

use leaselock::status::{Health, JobStatus, LockHealth, LockStatus, Overview};

use crate::args::StatusArgs;

const LAST_SUCCESS: &str = "leaselock_check_last_success_timestamp_seconds";
const SUCCEEDED_WITHIN: &str = "leaselock_check_succeeded_within_seconds";
const JOBS: &str = "leaselock_check_jobs";
const HELD: &str = "leaselock_check_held_seconds";
const HELD_AT_MOST: &str = "leaselock_check_held_at_most_seconds";
const HAS_LEADER: &str = "leaselock_check_has_leader";
const TIMESTAMP: &str = "leaselock_check_timestamp_seconds";

/// The longest `names` label, in bytes. Every sample repeats the label, so without a limit the
/// output would grow with the square of the number of names.
const MAX_NAMES: usize = 256;
/// How many bytes of a longer list we keep, for people to recognise it by.
const KEPT_NAMES: usize = 40;

pub(super) fn render(
    overview: &Overview,
    store: &str,
    args: &StatusArgs,
    asked_at: SystemTime,
) -> String {
    // A host may publish files from several `status` calls. These labels match each job to the
    // timestamp of the call that reported it, and keep the calls' series distinct.
    let mut names = args.names.clone();
    for (lock, limit) in &args.held_at_most {
        names.push(format!("--held-at-most {lock}={}s", limit.as_secs_f64()));
    }
    names.extend(args.has_leader.iter().map(|election| format!("--has-leader {election}")));
    let labels = format!("store={},names={}", quoted(store), quoted(&shortened(names.join(" "))));

    let mut lines = Vec::new();
    // A count of zero jobs raises an alert, so omit it if no job was asked for.
    if args.checks_jobs() {
        lines.extend(job_lines(&overview.jobs, &labels));
    }
    lines.extend(lock_lines(&overview.locks, &labels));
    lines.push(header(TIMESTAMP, "When the store was read."));
    lines.push(format!("{TIMESTAMP}{{{labels}}} {}", timestamp(asked_at)));
    lines.join("\n")
}

/// Replaces a long list with its start and a digest, which keeps different lists distinct.
fn shortened(names: String) -> String {
    // The escaped form of so long a text ends in its SHA-256 digest.
    match leaselock::escape(&names) {
        Ok(escaped) if names.len() > MAX_NAMES => {
            let start = &names[..names.floor_char_boundary(KEPT_NAMES)];
            format!("{start}... {}", &escaped[escaped.len() - 16..])
        }
        _ => names,
    }
}

fn job_lines(jobs: &[JobStatus], labels: &str) -> Vec<String> {
    let mut lines = vec![header(LAST_SUCCESS, "When the job last succeeded, or 0.")];
    for job in jobs {
        let time = job.succeeded_at.map_or(0.0, timestamp);
        lines.push(sample(LAST_SUCCESS, &job.name, labels, time));
    }

    lines.push(header(SUCCEEDED_WITHIN, "How old the job's last success may become."));
    for job in jobs {
        lines.push(sample(SUCCEEDED_WITHIN, &job.name, labels, job.within.as_secs_f64()));
    }

    let found = jobs.iter().filter(|job| job.health != Health::Absent).count();
    lines.push(header(JOBS, "How many jobs were found."));
    lines.push(format!("{JOBS}{{{labels}}} {found}"));
    lines
}

fn lock_lines(locks: &[LockStatus], labels: &str) -> Vec<String> {
    let (mut ages, mut limits, mut leaders) = (Vec::new(), Vec::new(), Vec::new());
    for lock in locks {
        let Some(limit) = lock.held_at_most else {
            leaders.push(sample(HAS_LEADER, &lock.name, labels, u8::from(lock.is_ok).into()));
            continue;
        };
        limits.push(sample(HELD_AT_MOST, &lock.name, labels, limit.as_secs_f64()));
        // Without a readable record the age is unknown, and 0 would make the lock look healthy.
        if !matches!(lock.health, LockHealth::Absent | LockHealth::Unreadable) {
            let age = lock.held_for.unwrap_or_default();
            ages.push(sample(HELD, &lock.name, labels, age.as_secs_f64()));
        }
    }

    let mut lines = Vec::new();
    for (gauge, help, samples) in [
        (HELD, "The age of the lock's longest current hold, or 0.", ages),
        (HELD_AT_MOST, "How long the lock may be held.", limits),
        (HAS_LEADER, "1 if the election has a leader, or 0.", leaders),
    ] {
        if !samples.is_empty() {
            lines.push(header(gauge, help));
            lines.extend(samples);
        }
    }
    lines
}

fn sample(gauge: &str, lock: &str, labels: &str, value: f64) -> String {
    format!("{gauge}{{lock={},{labels}}} {value}", quoted(lock))
}

fn header(gauge: &str, help: &str) -> String {
    format!("# HELP {gauge} {help}\n# TYPE {gauge} gauge")
}

fn timestamp(time: SystemTime) -> f64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

/// Quotes a label value. The format defines only these three escapes.
fn quoted(text: &str) -> String {
    let escaped = text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    format!("\"{escaped}\"")
}

#[cfg(test)]
mod tests {
    #[test]
    fn label_stays_within_its_quotes_and_its_line() {
        assert_eq!(super::quoted("a \"b\"\\\né"), r#""a \"b\"\\\né""#);
    }
}
