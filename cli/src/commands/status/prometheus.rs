//! `status --prometheus`: job health as gauges, in the Prometheus text format.
//!
//! The output sits in a file for minutes, during which a frequent job will succeed again. The
//! alerts in `docs/alerts/` therefore compare a job's deadline with the time of this check, not
//! with the current time. Only the time of the check is compared with Prometheus's clock, to detect
//! that `status` has stopped running.

use std::time::{SystemTime, UNIX_EPOCH};

use leaselock::status::{Health, Overview};

const LAST_SUCCESS: &str = "leaselock_check_last_success_timestamp_seconds";
const SUCCEEDED_WITHIN: &str = "leaselock_check_succeeded_within_seconds";
const JOBS: &str = "leaselock_check_jobs";
const TIMESTAMP: &str = "leaselock_check_timestamp_seconds";

/// Renders the gauges. `names` are the names that were passed to `status`.
pub(super) fn render(
    overview: &Overview,
    store: &str,
    names: &[String],
    asked_at: SystemTime,
) -> String {
    // A host may publish files from several `status` calls. These labels match each job to the
    // timestamp of the call that reported it.
    let labels = format!("store={},names={}", quoted(store), quoted(&names.join(" ")));

    let mut lines = vec![header(LAST_SUCCESS, "When the job last succeeded, or 0.")];
    for job in &overview.jobs {
        let time = job.succeeded_at.map_or(0.0, timestamp);
        lines.push(format!("{LAST_SUCCESS}{{lock={},{labels}}} {time}", quoted(&job.name)));
    }

    lines.push(header(SUCCEEDED_WITHIN, "How old the job's last success may become."));
    for job in &overview.jobs {
        let limit = job.within.as_secs_f64();
        lines.push(format!("{SUCCEEDED_WITHIN}{{lock={},{labels}}} {limit}", quoted(&job.name)));
    }

    let found = overview.jobs.iter().filter(|job| job.health != Health::Absent).count();
    lines.push(header(JOBS, "How many jobs were found."));
    lines.push(format!("{JOBS}{{{labels}}} {found}"));
    lines.push(header(TIMESTAMP, "When the store was read."));
    lines.push(format!("{TIMESTAMP}{{{labels}}} {}", timestamp(asked_at)));
    lines.join("\n")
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
