//! `leaselock check`: fails if a job has not succeeded recently. The library decides that.

use std::time::UNIX_EPOCH;

use leaselock::check::Verdict;
use leaselock::inspect::{Kind, LockState};

use crate::args::{CheckArgs, GlobalArgs};
use crate::config::open;
use crate::metrics;
use crate::output::exit::{self, CliError};
use crate::output::{format, stdout};

pub(crate) async fn check(global: &GlobalArgs, args: &CheckArgs) -> Result<u8, CliError> {
    metrics::start(global, &args.name);
    // This comes first, so that the alert also fires if no check ever reaches the store.
    metrics::set(metrics::SUCCESS_LIMIT, args.succeeded_within.as_secs_f64());

    let store = open::open(global).await?;
    let verdict = store.check(&args.name).succeeded_within(args.succeeded_within).await?;

    let timestamp = verdict.succeeded_at.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    metrics::set(metrics::LAST_SUCCESS, timestamp.unwrap_or_default().as_secs_f64());

    if let Some(warning) = &verdict.warning {
        format::print_status(&format::printable(warning));
    }
    // Under cron, `--quiet` then sends a mail only if something is wrong.
    if args.json {
        stdout::print_json_line(&verdict)?;
    } else if !verdict.is_ok || !global.quiet {
        stdout::print(&describe(&verdict, store.url()))?;
    }
    Ok(if verdict.is_ok { 0 } else { exit::LATE })
}

/// The verdict in one line, and for a job that is late, what has happened instead.
fn describe(verdict: &Verdict, store: &str) -> String {
    let name = format::printable(&verdict.name);
    // A wrong name or store looks just the same, so we name both.
    if verdict.state == LockState::Absent {
        return format!("{name} has never started: there is no such lock or key in {store}");
    }

    let within = format::exact_duration(verdict.within);
    let counts = verdict.batch.as_ref().map(|batch| format!("\nits latest list: {batch}"));
    let counts = counts.unwrap_or_default();
    let mut text = match verdict.succeeded_at.zip(verdict.age) {
        None => format!("{name} has no success on record"),
        Some((at, age)) => {
            let at = humantime::format_rfc3339_seconds(at);
            let when = format!("{} ago, at {at}", format::duration(age));
            if verdict.is_ok {
                return format!("{name} succeeded {when}{counts}");
            }
            format!("{name} has not succeeded within {within}: its last success was {when}")
        }
    };

    text += &counts;

    let success_token = verdict.last_success.as_ref().map(|success| success.token);
    if let Some(failure) = &verdict.last_failure
        && Some(failure.token) > success_token
    {
        text += &format!(
            "\nthe run of {} by {} has ended as {}",
            humantime::format_rfc3339_seconds(failure.from),
            format::owner(&failure.owner),
            format::ending(failure)
        );
    }
    let is_key = verdict.kind == Some(Kind::Once);
    let plain_holder = verdict.holders.iter().find(|holder| is_key && !holder.is_run);
    match (verdict.state, plain_holder) {
        (LockState::Held, Some(holder)) => {
            text += &format!("\nit is held back by {}", format::owner(&holder.owner));
            if let Some(note) = &holder.owner.note {
                text += &format!(": {}", format::printable(note));
            }
        }
        (LockState::Held, None) => text += "\nit is running now",
        (LockState::Expired, None) => {
            text += "\nits last run has stopped renewing its lease, as after a crash"
        }
        _ => {}
    }
    text
}
