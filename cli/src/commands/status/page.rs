//! `status --html`: a self-contained page with the status table and a timeline. It loads no
//! resources, and its only script reveals a warning once the page is old.
//!
//! Any client of the store can write names, hosts and output, so all of them go through [`escape`].

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leaselock::inspect::{EndReason, Kind, LockState};
use leaselock::status::{JobStatus, LockHealth, Overview, PeriodOutcome};

use crate::commands::status::table;
use crate::output::format;
use crate::output::times::rfc3339;

const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");
/// Lets [`SCRIPT`] run, and no other script. After changing it, update this with the output of
/// `openssl dgst -sha256 -binary page.js | base64`.
const SCRIPT_HASH: &str = "SyyEkZ97QYMHM2NwBEz5LFcIfSqBsUr5KWhQClNxgJg=";

/// The age at which the page warns that it's old. The alert `LeaselockStatusStale` uses the same.
const MAX_AGE: Duration = Duration::from_mins(20);

/// The timeline has a grid line at each quarter. Must match the style sheet.
const TICKS: u32 = 4;

/// One hold, as drawn on the timeline.
struct Bar {
    from: SystemTime,
    to: SystemTime,
    /// The bar's CSS class.
    class: &'static str,
    description: String,
}

/// The time range that the timeline shows.
#[derive(Clone, Copy)]
struct Window {
    start: SystemTime,
    length: Duration,
}

pub(super) fn render(overview: &Overview, store: &str, now: SystemTime) -> String {
    let tally = table::tally(overview);
    let (store, time, old_from) = (escape(store), rfc3339(now), rfc3339(now + MAX_AGE));
    let minutes = MAX_AGE.as_secs() / 60;
    let (jobs, locks) = (job_table(&overview.jobs), lock_table(overview));
    let runs = runs(&overview.jobs, now);

    // If we ever missed escaping a string, the Content Security Policy would stop it from running a
    // script or loading anything.
    format!(
        r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'; script-src 'sha256-{SCRIPT_HASH}'">
<meta name="viewport" content="width=device-width">
<title>{tally}</title>
<style>
{STYLE}</style>
<h1>{tally}</h1>
<p>{store} at {time}</p>
<p id="old" role="alert" data-from="{old_from}" hidden>This page is over {minutes} minutes old.
If reloading doesn't help, check the job that writes it.</p>
{jobs}{locks}{runs}<script>{SCRIPT}</script>
</html>"#
    )
}

fn job_table(jobs: &[JobStatus]) -> String {
    if jobs.is_empty() {
        return String::new();
    }
    let rows: String = jobs.iter().map(job_row).collect();
    let legend = [
        (PeriodOutcome::Succeeded, "succeeded"),
        (PeriodOutcome::Failed, "failed"),
        (PeriodOutcome::Running, "running"),
        (PeriodOutcome::Missed, "not run"),
    ];
    let legend = legend.map(|(outcome, word)| format!("{}&nbsp;{word}", period_cell(outcome)));
    let legend = legend.join(" ");
    format!(
        r#"<table id="jobs">
<thead><tr><th>Job<th>State<th>Periods<th>Last success<th>Next due (UTC)<th>Why</thead>
{rows}</table>
<p class="strip">{legend}</p>
"#
    )
}

fn job_row(job: &JobStatus) -> String {
    let [name, state, _, age, why] = table::cells(job).map(|cell| escape(&cell));
    let class = row_class(job.is_ok);
    let strip: String = job.periods.iter().map(|period| period_cell(period.outcome)).collect();
    let due = job.next_due_at.map_or("-".to_owned(), |time| rfc3339(time).replace('T', " "));
    let due = due.trim_end_matches('Z');
    let schedule = escape(job.schedule.as_deref().unwrap_or_default());
    let output = job.output.as_deref().map(|text| format!("<pre>{}</pre>", output_tail(text)));
    let output = output.unwrap_or_default();
    format!(
        r#"<tr class="{class}"><td class="name">{name}<td class="state {state}">{state}<td class="strip">{strip}<td class="age">{age}<td class="due"><time>{due}</time> <small class="schedule">{schedule}</small><td class="why">{why}{output}
"#
    )
}

fn period_cell(outcome: PeriodOutcome) -> String {
    let class = match outcome {
        PeriodOutcome::Succeeded => "succeeded",
        PeriodOutcome::Failed => "failed",
        PeriodOutcome::Running => "running",
        _ => "missed",
    };
    format!(r#"<i class="{class}">{}</i>"#, escape(&table::symbol(outcome).to_string()))
}

/// Renders the locks that were checked, followed by the other locks that jobs are waiting for.
fn lock_table(overview: &Overview) -> String {
    let mut blocked_jobs: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut unchecked = BTreeMap::new();
    for job in &overview.jobs {
        for wait in &job.waiting_for {
            blocked_jobs.entry(&wait.name).or_default().push(&job.name);
            if !overview.locks.iter().any(|lock| lock.name == wait.name) {
                let cells = [wait.name.clone(), LockHealth::Held.to_string(), wait.why.clone()];
                unchecked.insert(&wait.name, (true, cells));
            }
        }
    }

    let checked = overview.locks.iter().map(|lock| (lock.is_ok, table::lock_cells(lock)));
    let mut rows = String::new();
    for (is_ok, cells) in checked.chain(unchecked.into_values()) {
        let blocks = blocked_jobs.get(cells[0].as_str()).map(|jobs| escape(&jobs.join(", ")));
        let (class, blocks) = (row_class(is_ok), blocks.unwrap_or_default());
        let [name, state, why] = cells.map(|cell| escape(&cell));
        rows += &format!(
            r#"<tr class="{class}"><td class="name">{name}<td class="state {state}">{state}<td class="blocks">{blocks}<td class="why">{why}
"#
        );
    }
    if rows.is_empty() {
        return rows;
    }
    format!(
        r#"<h2>Locks</h2>
<table id="locks">
<thead><tr><th>Lock<th>State<th>Blocks<th>Why</thead>
{rows}</table>
"#
    )
}

fn row_class(is_ok: bool) -> &'static str {
    if is_ok { "fine" } else { "attention" }
}

fn runs(jobs: &[JobStatus], now: SystemTime) -> String {
    if jobs.is_empty() {
        return String::new();
    }
    let timeline = timeline(jobs, now);
    format!(
        r#"<h2>Runs, by job and host</h2>
<p>This page monitors jobs, not hosts: a host that stops running them is just missing here.<br>
Times are in UTC. The bar of a run that died ends where another host noticed that.<br>
<i class="succeeded"></i>&nbsp;succeeded <i class="failed"></i>&nbsp;failed <i class="died"></i>&nbsp;died
<i class="running"></i>&nbsp;running <i class="waiting"></i>&nbsp;waiting <i class="paused"></i>&nbsp;paused</p>
{timeline}"#
    )
}

/// Formats the last lines of `output` as HTML. They usually include the cause of a failure.
fn output_tail(output: &str) -> String {
    let lines: Vec<_> = table::last_lines(output).iter().map(|line| escape(line)).collect();
    lines.join("\n")
}

fn timeline(jobs: &[JobStatus], now: SystemTime) -> String {
    let lanes: Vec<_> = jobs.iter().map(|job| bars_by_host(job, now)).collect();
    let window = Window::around(&lanes, now);

    let mut html = lane("", "", &window.ticks());
    for (job, hosts) in jobs.iter().zip(lanes) {
        html += "<div class=\"job\">\n";
        let mut name = Some(job.name.as_str());
        for (host, bars) in hosts {
            let track: String = bars.iter().filter_map(|bar| window.draw(bar)).collect();
            if !track.is_empty() {
                html += &lane(name.take().unwrap_or_default(), &host, &track);
            }
        }
        // A job with no runs in the window still gets an empty lane.
        if let Some(name) = name {
            html += &lane(name, "", "");
        }
        html += "</div>\n";
    }
    html
}

fn lane(name: &str, host: &str, track: &str) -> String {
    let (name, host) = (escape(name), escape(host));
    format!(
        "<div class=\"lane\"><b>{name}</b><span>{host}</span><div class=\"track\">{track}</div></div>\n"
    )
}

fn bars_by_host(job: &JobStatus, now: SystemTime) -> BTreeMap<String, Vec<Bar>> {
    let mut hosts: BTreeMap<String, Vec<Bar>> = BTreeMap::new();
    let kind = job.kind.unwrap_or(Kind::Lock);

    for hold in &job.history {
        let class = match &hold.ended {
            // No work ran under these holds.
            EndReason::Abandoned | EndReason::Forgotten | EndReason::Reset => continue,
            _ if !hold.counts_for(kind) => "paused",
            EndReason::Expired => "died",
            ended if ended.may_be_half_done() => "failed",
            _ => "succeeded",
        };
        let reason = hold.reason.as_ref().map_or_default(|reason| format!(": {reason}"));
        let bar =
            Bar { from: hold.from, to: hold.to, class, description: format!("{class}{reason}") };
        hosts.entry(hold.owner.host.clone()).or_default().push(bar);
    }

    for holder in &job.holders {
        let (class, to) = match job.state {
            _ if !holder.counts_for(kind) => ("paused", holder.expires_at.min(now)),
            LockState::Expired => ("died", holder.expires_at),
            _ => ("running", now),
        };
        let bars = hosts.entry(holder.owner.host.clone()).or_default();
        bars.push(Bar { from: holder.acquired_at, to, class, description: class.to_owned() });
        for wait in &job.waiting_for {
            let description = format!("waiting for {}", wait.name);
            bars.push(Bar { from: wait.since, to, class: "waiting", description });
        }
    }
    hosts
}

impl Window {
    /// Chooses one time axis for all jobs, so that simultaneous failures line up.
    ///
    /// The axis goes back as far as the median job's history, so that a single monthly job doesn't
    /// squeeze all the others into a sliver.
    fn around(lanes: &[BTreeMap<String, Vec<Bar>>], now: SystemTime) -> Self {
        let oldest_of = |hosts: &BTreeMap<String, Vec<Bar>>| {
            hosts.values().flatten().map(|bar| bar.from.max(UNIX_EPOCH)).min()
        };
        let mut starts: Vec<_> = lanes.iter().filter_map(oldest_of).collect();
        starts.sort_unstable();

        let typical = starts.get(starts.len().saturating_sub(1) / 2).copied().unwrap_or(now);
        let start = typical.min(now - Duration::from_secs(60));
        Self { start, length: now.duration_since(start).unwrap_or_default() }
    }

    fn ticks(self) -> String {
        // Byte ranges within a timestamp such as `2026-12-30T09:06:56Z`.
        let shown = match self.length.as_secs() {
            ..3600 => 11..19,
            3600..86_400 => 11..16,
            _ => 5..16,
        };
        let tick = |number: u32| {
            let time = rfc3339(self.start + self.length / TICKS * number);
            let text = time[shown.clone()].replace('T', " ");
            format!("<time style=\"left:{}%\">{text}</time>", 100 / TICKS * number)
        };
        (0..TICKS).map(tick).collect()
    }

    /// Renders `bar` as HTML, or returns `None` if it ended before the window starts.
    fn draw(self, bar: &Bar) -> Option<String> {
        if bar.to < self.start {
            return None;
        }
        let left = self.percent(bar.from);
        let width = (self.percent(bar.to) - left).max(0.0);
        let (class, title) =
            (bar.class, escape(&format!("{} {}", rfc3339(bar.from), bar.description)));
        // Bars are at least 4px wide, so clamp `left` to keep one that has only just started from
        // overflowing the edge.
        let style = format!("left:min({left:.2}%,100% - 4px);width:{width:.2}%");
        Some(format!("<i class=\"{class}\" style=\"{style}\" title=\"{title}\"></i>"))
    }

    fn percent(self, time: SystemTime) -> f64 {
        let offset = time.duration_since(self.start).unwrap_or_default();
        (100.0 * offset.div_duration_f64(self.length)).min(100.0)
    }
}

/// Escapes `text` for use as element content or as a double-quoted attribute value.
fn escape(text: &str) -> String {
    let text = format::printable(text);
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
