//! `status --prometheus`: the verdicts as gauges, in the text format of Prometheus.
//!
//! The gauges are times, which the alerts in `docs/alerts/` compare with the clock of Prometheus. A
//! plain "ok" would stay true for ever if `status` stopped running.

use std::time::{SystemTime, UNIX_EPOCH};

use leaselock::status::Overview;

const LAST_SUCCESS: &str = "leaselock_check_last_success_timestamp_seconds";
const SUCCEEDED_WITHIN: &str = "leaselock_check_succeeded_within_seconds";
const JOBS: &str = "leaselock_check_jobs";
const TIMESTAMP: &str = "leaselock_check_timestamp_seconds";

/// `names` are those that `status` was asked for.
pub(super) fn render(
    overview: &Overview,
    store: &str,
    names: &[String],
    now: SystemTime,
) -> String {
    let mut lines = vec![header(LAST_SUCCESS, "When the job last succeeded, or 0.")];
    for job in &overview.jobs {
        let time = job.succeeded_at.map_or(0.0, timestamp);
        lines.push(format!("{LAST_SUCCESS}{{lock={}}} {time}", quoted(&job.name)));
    }

    lines.push(header(SUCCEEDED_WITHIN, "How old the job's last success may become."));
    for job in &overview.jobs {
        let limit = job.within.as_secs_f64();
        lines.push(format!("{SUCCEEDED_WITHIN}{{lock={}}} {limit}", quoted(&job.name)));
    }

    // A host may publish the files of several calls, and the exporter drops a series that repeats.
    let labels = format!("store={},names={}", quoted(store), quoted(&names.join(" ")));
    lines.push(header(JOBS, "How many jobs were found."));
    lines.push(format!("{JOBS}{{{labels}}} {}", overview.jobs.len()));
    lines.push(header(TIMESTAMP, "When the store was read."));
    lines.push(format!("{TIMESTAMP}{{{labels}}} {}", timestamp(now)));
    lines.join("\n")
}

fn header(gauge: &str, help: &str) -> String {
    format!("# HELP {gauge} {help}\n# TYPE {gauge} gauge")
}

fn timestamp(time: SystemTime) -> f64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

/// The value of a label. The format has only these three escapes.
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
